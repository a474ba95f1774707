//! `FT.SEARCH`, and its replies in both protocols.

use std::borrow::Cow;

use quorate_json::JsonType;
use quorate_search::{Hit, Returned, Search, Source};

use super::{Failure, Request, SearchResult, indexes_to_read, named};
use crate::collection::Found;
use crate::costs::{charge_for, charged};
use crate::data_budget::charge_bytes;
use crate::error::{CommandError, ErrorText, shown};
use crate::indexes::entry::METER;
use crate::reply::Reply;
use crate::view::View;

/// The cost and the memory of a hit in the reply, besides its values.
const HIT_NS: u64 = 600;
const HIT_BYTES: usize = 384;

pub(super) fn search(view: &View<'_>, request: Request<'_>) -> SearchResult {
    let (indexes, name, state) = (indexes_to_read(view)?, request.args[0], view.state()?);
    let Some(index) = request.find(view, indexes, name)?.map(|place| &indexes[place]) else {
        return Err(Failure::Text(format!("ERR {}: no such index", shown(view.context, name))));
    };
    view.context.note_refusal(match index.is_built() {
        true => ErrorText::SearchTooLong.into(),
        false => CommandError::IndexNotBuilt { percent: (index.progress() * 100.0) as u64 },
    });
    let search = Search::parse(index.definition(), &request.args[1..], METER)?;
    let (total, hits) = index.search((view, state.source(view.database), state.now_ms()), &search)?;
    charged(charge_for(hits.len() as u64 * HIT_NS, 0) && charge_bytes(hits.len() * HIT_BYTES))?;
    let parts_of_hit = 1 + usize::from(search.has_scores) + usize::from(search.content.is_some());
    let (mut flat, mut results) =
        (Vec::with_capacity(1 + hits.len() * parts_of_hit), Vec::with_capacity(hits.len()));
    flat.push(Reply::count(total));
    for hit in &hits {
        let mut pairs = Vec::with_capacity(2 * (parts_of_hit + 1));
        let mut add = |name: &str, part: Reply| {
            flat.push(part.clone());
            pairs.extend([Reply::other_status(name), part]);
        };
        add("id", Reply::bytes(hit.key));
        if search.has_scores {
            add("score", Reply::double(hit.score));
        }
        if let Some(content) = &search.content {
            add("extra_attributes", content_of(view, hit, content)?);
        }
        pairs.extend([Reply::other_status("values"), Reply::Array(Vec::new())]);
        results.push(Reply::Pairs(pairs));
    }
    let in_resp3 = named(vec![
        ("attributes", Reply::Array(Vec::new())),
        ("total_results", Reply::count(total)),
        ("format", Reply::other_status("STRING")),
        ("results", Reply::Array(results)),
        ("warning", Reply::Array(Vec::new())),
    ]);
    Ok(Reply::by_protocol(Reply::Array(flat), in_resp3))
}

/// The value of a hit's key.
enum Stored<'a> {
    Hash(Found<'a>),
    Json(Cow<'a, [u8]>),
}

impl Stored<'_> {
    /// The first value at this place. As in Redis, a string has no quotes, and a boolean is 1 or 0.
    fn value(&self, source: &Source) -> SearchResult<Option<Reply>> {
        let first = match (self, &source.path) {
            (Self::Hash(hash), _) => return Ok(hash.value(&source.identifier).map(Reply::bytes)),
            (Self::Json(text), Some(path)) => path.select(text, METER)?.first().copied(),
            (Self::Json(_), None) => None,
        };
        let Some(node) = first else { return Ok(None) };
        Ok(Some(match node.json_type() {
            JsonType::Null => Reply::Nil,
            JsonType::Boolean => Reply::bytes(if node.is_true() { b"1" } else { b"0" }),
            JsonType::String => Reply::bytes(&node.string(METER)?.unwrap_or_default()),
            JsonType::Number | JsonType::Array | JsonType::Object => {
                let text = node.text(METER)?;
                Reply::bytes(text.strip_suffix(b".0").unwrap_or(text))
            }
        }))
    }
}

fn content_of(view: &View<'_>, hit: &Hit<'_>, content: &[Returned<'_>]) -> SearchResult {
    let Some(record) = view.get(hit.key)? else { return Ok(Reply::Nil) };
    let stored = view.unexpired_fields(record)?.map_or_else(|| Stored::Json(record.to_bytes()), Stored::Hash);
    let mut pairs = Vec::with_capacity(2 * content.len());
    let mut add = |name: &[u8], value: Option<Reply>| {
        pairs.extend(value.into_iter().flat_map(|it| [Reply::bytes(name), it]));
    };
    for part in content {
        charged(charge_for(HIT_NS / 10, 0))?;
        match (part, &stored) {
            (Returned::All, Stored::Hash(hash)) => {
                hash.fields().for_each(|(name, value)| add(name, Some(Reply::bytes(value))));
            }
            (Returned::All, Stored::Json(text)) => add(b"$", Some(Reply::bytes(text))),
            (Returned::Distance(name), _) => add(name, hit.distance.map(distance_reply)),
            (Returned::Field(name, source), _) => add(name, stored.value(source)?),
            (Returned::Other(name, source), _) => add(name, stored.value(source)?),
        }
    }
    Ok(Reply::Pairs(pairs))
}

/// A distance with twelve significant digits, as in Redis.
fn distance_reply(distance: f64) -> Reply {
    let rounded: f64 = format!("{distance:.11e}").parse().unwrap_or(distance);
    let text = format!("{rounded:?}");
    Reply::bytes(text.strip_suffix(".0").unwrap_or(&text).as_bytes())
}
