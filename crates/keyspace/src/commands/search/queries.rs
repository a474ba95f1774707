//! `FT.SEARCH`.

use quorate_search::{Hit, Returned, Search, number_text};

use super::stored::Stored;
use super::{Failure, Request, SearchResult, indexes_to_read};
use crate::basics::costs::{charge_for, charged};
use crate::basics::data_budget::charge_bytes;
use crate::basics::error::{CommandError, ErrorText};
use crate::commands::shown;
use crate::databases::indexes::entry::METER;
use crate::databases::indexes::index::Index;
use crate::execution::view::View;
use crate::values::hits::Hits;
use crate::values::reply::Reply;

/// The cost and the memory of a hit in the reply, besides its values.
pub(super) const HIT_NS: u64 = 600;
pub(super) const HIT_BYTES: usize = 384;
/// The cost of a field that `RETURN` names, besides its lookup and its value.
const RETURNED_FIELD_NS: u64 = 250;

/// The index that the first argument names.
pub(super) fn index_to_search<'a>(view: &View<'a>, request: Request<'_>) -> SearchResult<&'a Index> {
    let indexes = indexes_to_read(view)?;
    let name = request.args[0];
    let Some(index) = request.find(view, indexes, name)?.map(|place| &indexes[place]) else {
        return Err(Failure::Text(format!("ERR {}: no such index", shown(view.context, name))));
    };
    view.context.note_refusal(match index.is_built() {
        true => ErrorText::SearchTooLong.into(),
        false => CommandError::IndexNotBuilt { percent: (index.progress() * 100.0) as u64 },
    });
    Ok(index)
}

/// The number of all hits, and the hits on the page.
pub(super) fn find_hits<'a>(
    view: &View<'a>,
    index: &'a Index,
    search: &Search<'_>,
) -> SearchResult<(usize, Vec<Hit<'a>>)> {
    let state = view.state()?;
    Ok(index.search((view, state.source(view.database), state.now_ms()), search)?)
}

pub(super) fn search(view: &View<'_>, request: Request<'_>) -> SearchResult {
    let index = index_to_search(view, request)?;
    let search = Search::parse(index.definition(), &request.args[1..], METER)?;
    let (total, hits) = find_hits(view, index, &search)?;
    charged(charge_for(hits.len() as u64 * HIT_NS, 0) && charge_bytes(hits.len() * HIT_BYTES))?;
    let mut reply = Box::new(Hits { total, page: Vec::with_capacity(hits.len()) });
    for hit in &hits {
        let sort_key = || hit.sort_key().map_or(Reply::Nil, |it| Reply::bytes(&it));
        reply.push([
            ("id", Some(Reply::bytes(hit.key))),
            ("score", search.extras.has_scores.then(|| Reply::double(hit.score))),
            ("sortkey", search.extras.has_sort_keys.then(sort_key)),
            ("extra_attributes", search.content.as_ref().map(|it| content_of(view, hit, it)).transpose()?),
        ]);
    }
    Ok(Reply::Hits(reply))
}

fn content_of(view: &View<'_>, hit: &Hit<'_>, content: &[Returned<'_>]) -> SearchResult {
    let Some(stored) = Stored::of(view, hit.key)? else { return Ok(Reply::Nil) };
    let mut pairs = Vec::with_capacity(2 * content.len());
    for part in content {
        charged(charge_for(RETURNED_FIELD_NS, 0))?;
        let (name, value): (&[u8], _) = match part {
            Returned::All => {
                stored.append_all(&mut pairs);
                continue;
            }
            Returned::Key(name) => (name, Some(Reply::bytes(hit.key))),
            Returned::Distance(name, at) => {
                (name, hit.distance(*at).map(|it| Reply::bytes(number_text(it, false).as_bytes())))
            }
            Returned::Field(name, source) => (name, stored.reply(source)?),
            Returned::Other(name, source) => (name, stored.reply(source)?),
        };
        pairs.extend(value.into_iter().flat_map(|it| [Reply::bytes(name), it]));
    }
    Ok(Reply::Pairs(pairs))
}
