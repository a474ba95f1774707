//! Reads the change feed of all databases of a cluster: builds the commands, and parses their replies.

use std::sync::Arc;

use anyhow::Context as _;
use bytes::Bytes;
use quorate_keyspace::DATABASES;
use quorate_resp::Frame;

/// The most changes that are read at once from the feed of each database.
const CHANGES_MAX: usize = 10_000;

/// A database number and a key.
pub(crate) type Name = Arc<(u8, Vec<u8>)>;

/// A change in a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// A key has changed, or no longer exists.
    Key(Name),
    /// All keys of a database were removed.
    Emptied(u8),
}

/// The id of a change in the feed. Ids increase in the order of the changes.
pub(crate) type Position = (u64, u64);

/// The command that asks for the position after the last change in any database. The group must have keys
/// in `database`.
pub(crate) fn question_for_end(database: u8) -> Vec<String> {
    ["XREAD", "STREAMS", &feed(database), "+"].map(str::to_owned).to_vec()
}

/// Parses the reply to [`question_for_end`].
pub(crate) fn end(answer: Frame) -> anyhow::Result<Position> {
    entries(answer).first().map(|(id, ..)| *id).context("the cluster does not say which change was the last")
}

/// The command that asks for the changes after this position. `wait_ms` is how long the cluster blocks if
/// there are none.
pub(crate) fn question(position: Position, wait_ms: Option<&str>) -> Vec<String> {
    question_about(&Vec::from_iter(0..DATABASES as u8), position, wait_ms)
}

/// Like [`question`], for some databases.
pub(crate) fn question_about(
    databases: &[u8],
    (index, number): Position,
    wait_ms: Option<&str>,
) -> Vec<String> {
    let mut words = ["XREAD", "COUNT", &CHANGES_MAX.to_string()].map(str::to_owned).to_vec();
    words.extend(wait_ms.into_iter().flat_map(|ms| ["BLOCK", ms]).chain(["STREAMS"]).map(str::to_owned));
    words.extend(databases.iter().copied().map(feed));
    words.extend(databases.iter().map(|_| format!("{index}-{number}")));
    words
}

/// Parses the reply to [`question`]: the changes, and the position after them. `None` if there are none.
pub(crate) fn changes(answer: Frame) -> Option<(Vec<Change>, Position)> {
    in_order(entries(answer))
}

/// Whether the reply to [`question_about`] has a change that a client has made. Keys and fields also
/// expire while no client writes.
pub(crate) fn has_write(answer: Frame) -> bool {
    let is_write = |event: Bytes| ![&b"mark"[..], b"expired", b"hexpired"].contains(&&event[..]);
    entries(answer).iter().any(|(.., fields)| field(fields, "event").is_some_and(is_write))
}

/// Parses a position such as `4711-2`.
pub(crate) fn parse_position(text: &str) -> Option<Position> {
    let (index, number) = text.split_once('-')?;
    Some((index.parse().ok()?, number.parse().ok()?))
}

fn array(frame: Frame) -> Vec<Frame> {
    if let Frame::Map(pairs) = frame {
        return pairs.into_iter().map(|(name, value)| Frame::Array(vec![name, value])).collect();
    }
    if let Frame::Array(items) = frame { items } else { Vec::new() }
}

/// The name of the feed with the changes of all keys of a database.
fn feed(database: u8) -> String {
    format!("__changes@{database}__:*")
}

/// An entry of a feed: its id, the number of its database, and its fields.
type Entry = (Position, u8, Vec<Frame>);

fn entries(answer: Frame) -> Vec<Entry> {
    let mut all = Vec::new();
    for stream in array(answer) {
        let mut parts = array(stream).into_iter();
        let name = parts.next().and_then(|name| name.as_text().cloned()).unwrap_or_default();
        let Some(database) = (0..DATABASES as u8).find(|number| *feed(*number).as_bytes() == *name) else {
            continue;
        };
        for entry in parts.next().map(array).unwrap_or_default() {
            let mut parts = array(entry).into_iter();
            let id = parts.next().and_then(|id| parse_position(std::str::from_utf8(id.as_text()?).ok()?));
            all.extend(id.map(|id| (id, database, parts.next().map(array).unwrap_or_default())));
        }
    }
    all
}

fn field(fields: &[Frame], name: &str) -> Option<Bytes> {
    let mut pairs = fields.chunks_exact(2);
    let found = pairs.find(|pair| pair[0].as_text().is_some_and(|text| **text == *name.as_bytes()));
    found.and_then(|pair| pair[1].as_text().cloned())
}

/// Merges the changes of all databases into one order. Stops at the last position up to which the reply has
/// all changes of every feed. Also returns the position after the merged changes.
fn in_order(mut entries: Vec<Entry>) -> Option<(Vec<Change>, Position)> {
    let is_mark = |entry: &Entry| field(&entry.2, "event").is_some_and(|event| *event == *b"mark");
    if !entries.iter().all(is_mark) {
        // A mark is an entry that only reports a position. That position may lie beyond changes that did not
        // fit into the reply.
        entries.retain(|entry| !is_mark(entry));
    }
    // A feed that has filled its reply may have more changes, which must come before later changes of other
    // databases.
    let ends = (0..DATABASES as u8).filter_map(|database| {
        let ids = entries.iter().filter(|entry| entry.1 == database).map(|entry| entry.0);
        if ids.clone().count() < CHANGES_MAX { None } else { ids.max() }
    });
    let end = ends.min().unwrap_or((u64::MAX, u64::MAX));
    entries.retain(|entry| entry.0 <= end);
    entries.sort_by_key(|entry| entry.0);
    let position = entries.last()?.0;
    let changes = entries.iter().filter(|entry| !is_mark(entry)).map(|(_, database, fields)| {
        field(fields, "key")
            .map_or(Change::Emptied(*database), |key| Change::Key(Arc::new((*database, key.to_vec()))))
    });
    Some((changes.collect(), position))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(ms: u64, database: u8, fields: &[&'static str]) -> Entry {
        ((ms, 0), database, fields.iter().map(|field| Frame::bulk(*field)).collect())
    }

    fn key(database: u8, name: &str) -> Change {
        Change::Key(Arc::new((database, name.as_bytes().to_vec())))
    }

    #[test]
    fn changes_of_all_databases_have_one_order() {
        let mark = |ms| entry(ms, 5, &["event", "mark"]);
        let changes = vec![
            entry(3, 0, &["event", "set", "key", "a"]),
            mark(9),
            entry(2, 1, &["event", "flushdb"]),
            entry(5, 1, &["event", "del", "key", "b", "type", "none"]),
        ];
        let (found, position) = in_order(changes).unwrap();
        assert_eq!(found, [Change::Emptied(1), key(0, "a"), key(1, "b")]);
        assert_eq!(position, (5, 0));
        assert_eq!(in_order(vec![mark(9), mark(9)]), Some((Vec::new(), (9, 0))));
        assert_eq!(in_order(Vec::new()), None);
    }

    #[test]
    fn a_database_with_more_changes_holds_up_the_others() {
        let many = (1..=CHANGES_MAX as u64).map(|ms| entry(ms, 0, &["event", "set", "key", "a"]));
        let changes = many.chain([entry(7, 1, &["key", "b"]), entry(1 << 40, 1, &["key", "c"])]);
        let (found, position) = in_order(changes.collect()).unwrap();
        assert_eq!((found.len(), position), (CHANGES_MAX + 1, (10_000, 0)));
        assert!(!found.contains(&key(1, "c")));
    }
}
