//! `FT.AGGREGATE` and `FT.TAGVALS`.

use std::collections::BTreeSet;

use quorate_search::{Aggregation, Datum, FieldType, Row, Search, SearchError, Source};

use super::queries::{HIT_BYTES, HIT_NS, find_hits, index_to_search};
use super::stored::Stored;
use super::{Failure, Request, SearchResult};
use crate::basics::costs::charged;
use crate::basics::data_budget::{charge_bytes, charge_ns};
use crate::commands::shown;
use crate::databases::indexes::entry::METER;
use crate::execution::view::View;
use crate::values::hits::Hits;
use crate::values::reply::Reply;

/// The costs of a tag and of each of its bytes, and the memory of a distinct tag besides its bytes.
const TAG_NS: usize = 250;
const TAG_BYTE_NS: usize = 20;
const TAG_BYTES: usize = 64;
/// The further cost of a tag each time that the number of distinct tags doubles.
const TAG_LEVEL_NS: usize = 60;
/// The cost of waiting for the memory of a key.
const LOADED_KEY_NS: u64 = 500;

pub(super) fn aggregate(view: &View<'_>, request: Request<'_>) -> SearchResult {
    let index = index_to_search(view, request)?;
    let aggregation =
        Aggregation::parse(index.definition(), &request.args[1..], view.context.random(), METER)?;
    let (_, hits) = find_hits(view, index, &aggregation.search)?;
    // Only an exhausted budget hides the key of a hit.
    let read = |key: &[u8], source: &Source| {
        charge_ns(LOADED_KEY_NS);
        Stored::of(view, key).ok().flatten().ok_or(SearchError::OverBudget)?.datum(source)
    };
    let (total, rows) = aggregation.run(&hits, &read, METER)?;
    let mut reply = Box::new(Hits { total, page: Vec::new() });
    for row in rows {
        reply.push([("extra_attributes", Some(reply_of_row(view, &row)?))]);
    }
    let reply = Reply::Hits(reply);
    // A cursor would live on one server, and a retry would skip a page. So the first page has all rows.
    Ok(if aggregation.has_cursor { Reply::Array(vec![reply, Reply::Integer(0)]) } else { reply })
}

fn reply_of_row(view: &View<'_>, row: &Row<'_>) -> SearchResult {
    charged(charge_ns(HIT_NS) && charge_bytes(HIT_BYTES))?;
    let mut pairs =
        Vec::from_iter(row.values.iter().flat_map(|(name, value)| [Reply::bytes(name), reply_of(value)]));
    if let Some(key) = row.whole_key
        && let Some(stored) = Stored::of(view, key)?
    {
        stored.append_all(&mut pairs);
    }
    Ok(Reply::Pairs(pairs))
}

fn reply_of(value: &Datum<'_>) -> Reply {
    if let Datum::List(items) = value {
        return Reply::Array(items.iter().map(reply_of).collect());
    }
    value.text().map_or(Reply::Nil, Reply::bytes)
}

pub(super) fn tag_values(view: &View<'_>, request: Request<'_>) -> SearchResult {
    let index = index_to_search(view, request)?;
    let name = request.args[1];
    let refusal = |why: &str| {
        Failure::Text(format!("ERR {why}: {}. FT.INFO lists the fields", shown(view.context, name)))
    };
    let (number, field) = index.definition().field(name).ok_or_else(|| refusal("No such field"))?;
    if !matches!(field.field_type, FieldType::Tag(_)) {
        return Err(refusal("Not a tag field"));
    }
    let (_, hits) = find_hits(view, index, &Search::for_tags(index.definition(), METER)?)?;
    let mut tags = BTreeSet::new();
    for hit in &hits {
        for tag in hit.tags(number, field, METER)? {
            let levels = (tags.len() + 1).ilog2() as usize;
            charged(charge_ns((TAG_NS + TAG_LEVEL_NS * levels + TAG_BYTE_NS * tag.len()) as u64))?;
            charged(!tags.insert(field.comparable(tag)) || charge_bytes(TAG_BYTES + tag.len()))?;
        }
    }
    Ok(Reply::Set(tags.iter().map(|tag| Reply::bytes(tag)).collect()))
}
