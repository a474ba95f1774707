//! Reads [feeds](crate::execution::feed) for `XREAD`.
//!
//! The changes come from the *history*, in which each server remembers the latest changes of all keys. A
//! feed is never read in the log, so the costs in this file can change in any version.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;

use super::id_reply;
use crate::basics::error::CommandError;
use crate::databases::history::Change;
use crate::databases::keyspace::Keyspace;
use crate::execution::edit::ITEM_WORK;
use crate::execution::feed::{CHANGE_VALUE_BYTES_MAX, Feed};
use crate::execution::view::View;
use crate::structures::prefixes::Prefixes;
use crate::values::collection::{Id, Kind};
use crate::values::dump::dump;
use crate::values::reply::Reply;

/// The most changes that a reader gets at once.
const CHANGES_AT_ONCE: usize = 50_000;
/// The approximate limit for the bytes that a reader gets at once. The reader's next command gets the rest.
const REPLY_BYTES_MAX: usize = 8 << 20;
/// Examining this number of changes counts as one unit of estimated work (`Context::charge`).
const CHANGES_PER_WORK: usize = 8;
/// The cost of examining `CHANGES_PER_WORK` changes.
const CHANGES_NS: u64 = 100;

/// One feed that a command reads: the changes after the id `after`.
struct Reading<'a> {
    feed: Feed<'a>,
    after: Id,
    entries: Vec<Reply>,
}

/// An index that finds the feeds that a change concerns. With only a few feeds, no index is built, because
/// asking each feed is faster.
struct Index<'a> {
    keys: BTreeMap<(u8, &'a [u8]), Vec<usize>>,
    prefixes: Prefixes<Vec<usize>>,
}

impl<'a> Index<'a> {
    fn of(feeds: &[Reading<'a>]) -> Self {
        let mut index = Self { keys: BTreeMap::new(), prefixes: Prefixes::default() };
        for (place, Reading { feed, .. }) in feeds.iter().enumerate() {
            let (database, key, has_all) = feed.parts();
            if has_all {
                index.prefixes.change(&[&[database], key].concat(), |places| {
                    places.push(place);
                    true
                });
            } else {
                index.keys.entry((database, key)).or_default().push(place);
            }
        }
        index
    }

    fn places(&self, database: u8, key: &[u8]) -> Vec<usize> {
        let name = [&[database], key].concat();
        let keys = self.keys.get(&(database, key)).into_iter();
        keys.chain(self.prefixes.of(&name)).flatten().copied().collect()
    }
}

/// Returns the changes of each feed after its given id, or `None` if the feed has no changes. For the id `+`,
/// the reply has only the current position. All feeds are read in one pass over the history, so a client can
/// follow thousands of keys.
pub(super) fn read_feeds<'a>(
    view: &View<'_>,
    feeds: impl Iterator<Item = (Feed<'a>, Id)>,
    count: usize,
) -> Result<Vec<Option<Reply>>, CommandError> {
    let state = view.state()?;
    let history = state.history();
    let mut feeds: Vec<Reading<'_>> =
        feeds.map(|(feed, after)| Reading { feed, after, entries: Vec::new() }).collect();
    let lost = || {
        let Id { ms, seq } = history.last();
        CommandError::ChangesLost { ms, seq }
    };
    let starts = feeds.iter().map(|reading| reading.after).filter(|after| *after != Id::MAX);
    if starts.clone().any(|after| !history.knows(after)) {
        return Err(lost());
    }
    let changes = starts.min().map(|first| history.after(first).ok_or_else(lost)).transpose()?;
    let index = (feeds.len() > CHANGES_PER_WORK).then(|| Index::of(&feeds));
    let work = if index.is_some() { CHANGES_PER_WORK as u64 } else { feeds.len() as u64 };
    let mut bytes = 0;
    for (number, change) in changes.into_iter().flatten().enumerate() {
        if number % CHANGES_PER_WORK == 0 {
            view.context.compute(work * CHANGES_NS, work)?;
        }
        let places = match (&index, change.key) {
            (Some(index), Some(key)) => index.places(change.database, key),
            _ => (0..feeds.len()).filter(|place| feeds[*place].feed.has(&change)).collect(),
        };
        let id = history.id(change.place);
        for place in places {
            let Reading { after, entries, .. } = &mut feeds[place];
            if id <= *after || entries.len() >= count.min(CHANGES_AT_ONCE) {
                continue;
            }
            let fields = fields(state, &change);
            let size: usize = fields.iter().map(Vec::len).sum();
            view.context.charge(ITEM_WORK)?;
            view.context.charge_bytes(size)?;
            let fields: Vec<&[u8]> = fields.iter().map(Vec::as_slice).collect();
            entries.push(Reply::Array(vec![id_reply(id), texts(&fields)]));
            bytes += size;
        }
        let is_full = |reading: &Reading<'_>| reading.entries.len() >= count.min(CHANGES_AT_ONCE);
        if bytes > REPLY_BYTES_MAX || feeds.len() == 1 && is_full(&feeds[0]) {
            break;
        }
    }
    let replies = feeds.into_iter().map(|Reading { after, mut entries, .. }| {
        if after == Id::MAX || entries.is_empty() && history.is_old(after) {
            entries = vec![Reply::Array(vec![id_reply(history.last()), texts(&[b"event", b"mark"])])];
        }
        (!entries.is_empty()).then_some(Reply::Array(entries))
    });
    Ok(replies.collect())
}

fn texts(texts: &[&[u8]]) -> Reply {
    Reply::Array(texts.iter().map(|text| Reply::bytes(text)).collect())
}

/// The fields that describe a change to clients. They include the type of the key unless a later change of
/// the key follows, and the value unless it is too large.
fn fields(state: &Keyspace, change: &Change<'_>) -> Vec<Vec<u8>> {
    let mut fields = vec![b"event".to_vec(), change.event.to_vec()];
    let Some(key) = change.key else { return fields };
    let mut add = |name: &str, value: Vec<u8>| fields.extend([name.as_bytes().to_vec(), value]);
    add("key", key.to_vec());
    let value = state.find(change.database, key).filter(|value| value.meta().version == change.version);
    match value {
        _ if change.is_removed => add("type", b"none".to_vec()),
        None => {}
        Some(value) => {
            let kind = value.kind().map_or("string", Kind::name);
            add("type", kind.as_bytes().to_vec());
            let deadline_ms = value.meta().deadline_ms;
            if deadline_ms != 0 {
                add("expires", deadline_ms.to_string().into_bytes());
            }
            match value.kind() {
                _ if value.len() > CHANGE_VALUE_BYTES_MAX => {}
                None | Some(Kind::Json) => add("value", value.to_bytes().into_owned()),
                // The payload is encoded in base64, because many clients expect only text.
                Some(_) => add("dump", BASE64.encode(dump(value, state.seed())).into_bytes()),
            }
        }
    }
    fields
}
