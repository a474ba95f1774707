//! Simulates a client that rebuilds all keys from the change feed of any server, and checks that its copy
//! equals the real keys. With each batch of changes, the client also reads some keys and compares them. (This
//! `Follower` follows the change feed; it is not the Raft role.)

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use quorate_keyspace::{Call, Command, CommandError, ErrorText, Reply as Data};

use super::transactions::{call, transaction};
use crate::invariants::{Violation, violation};
use crate::world::prng::Prng;

const FEED: &str = "__changes@0__:*";
/// The most keys that are compared at once.
const COMPARED_MAX: usize = 12;

type Key = Vec<u8>;

/// A key, as the reader knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Known {
    /// The command that returns the content.
    reader: &'static str,
    content: Vec<u8>,
    expires: bool,
}

/// The reader of the change feed, with its copy of the keys.
#[derive(Debug, Default)]
pub(super) struct Follower {
    /// The id of the last change that the reader knows; empty before the first one.
    position: String,
    /// Changes were lost, so the reader has to ask for the names of all keys.
    has_lost: bool,
    /// `None` for a key that has to be read again.
    keys: BTreeMap<Key, Option<Known>>,
}

/// What the request in flight asks for.
#[derive(Clone, Debug)]
pub(super) enum Asked {
    /// The changes, the names of all keys, and the values of the keys in `compared`, each with the command
    /// that reads it. If `count` limits the changes, more changes may remain.
    Changes { compared: Vec<(Key, &'static str)>, count: Option<u64> },
    /// The names of all keys, because changes were lost.
    Names,
    /// The values of these keys, which the reader no longer knows.
    Keys(Vec<Key>),
}

fn bytes_of(reply: &Data) -> Vec<u8> {
    if let Data::Value(value) = reply { value.to_bytes().into_owned() } else { Vec::new() }
}

fn list(reply: &Data) -> &[Data] {
    if let Data::Array(items) | Data::Keyed(items) = reply { items } else { &[] }
}

fn read(key: &[u8], reader: &str) -> Call {
    call(&[reader, &String::from_utf8_lossy(key)])
}

impl Follower {
    /// What the next request asks for, and the command of that request.
    pub(super) fn ask(&self, prng: &mut Prng) -> (Asked, Command) {
        let unknown = self.keys.iter().filter(|(_, known)| known.is_none()).map(|(key, _)| key.clone());
        let unknown: Vec<Key> = unknown.take(2 * COMPARED_MAX).collect();
        if self.has_lost {
            return (Asked::Names, Command::Single(call(&["keys", "*"])));
        }
        if !unknown.is_empty() {
            let reads = unknown.iter().flat_map(|key| [read(key, "get"), read(key, "dump")]).collect();
            return (Asked::Keys(unknown), transaction(reads));
        }
        let count = prng.chance(0.3).then(|| prng.between(1, 9));
        let position = if self.position.is_empty() { "0" } else { &self.position };
        let changes = match count {
            Some(count) => call(&["xread", "count", &count.to_string(), "streams", FEED, position]),
            None => call(&["xread", "streams", FEED, position]),
        };
        let start = prng.below(self.keys.len() as u64 + 1) as usize;
        let compared = self
            .keys
            .iter()
            .skip(start)
            .take(COMPARED_MAX)
            .filter_map(|(key, known)| Some((key, known.as_ref()?)));
        let compared: Vec<(&Key, &Known)> = compared.collect();
        let mut commands = vec![changes, call(&["keys", "*"])];
        commands.extend(compared.iter().map(|(key, known)| read(key, known.reader)));
        let compared = compared.into_iter().map(|(key, known)| (key.clone(), known.reader)).collect();
        (Asked::Changes { compared, count }, transaction(commands))
    }

    pub(super) fn answered(&mut self, asked: Asked, reply: &Data) -> Result<(), Violation> {
        match asked {
            Asked::Names => {
                self.keys = list(reply).iter().map(|name| (bytes_of(name), None)).collect();
                self.has_lost = false;
            }
            Asked::Keys(keys) => {
                for (key, found) in keys.into_iter().zip(list(reply).chunks(2)) {
                    let known = match found {
                        [Data::Value(value), _] => Some(("get", value)),
                        [_, Data::Value(value)] => Some(("dump", value)),
                        _ => None,
                    };
                    match known {
                        Some((reader, value)) => {
                            let content = value.to_bytes().into_owned();
                            // The key may have a TTL, which the change feed does not report again.
                            self.keys.insert(key, Some(Known { reader, content, expires: true }));
                        }
                        None => drop(self.keys.remove(&key)),
                    }
                }
            }
            Asked::Changes { compared, count } => {
                let [changes, names, values @ ..] = list(reply) else { return Ok(()) };
                if let Data::Error(CommandError::ChangesLost { ms, seq }) = changes {
                    (self.position, self.has_lost) = (format!("{ms}-{seq}"), true);
                    return Ok(());
                }
                let entries = list(changes).get(1).map_or(&[][..], list);
                entries.iter().for_each(|entry| self.apply(entry));
                if count.is_none_or(|count| (entries.len() as u64) < count) {
                    self.compare(names, compared.iter().zip(values))?;
                }
            }
        }
        Ok(())
    }

    fn apply(&mut self, entry: &Data) {
        let [id, fields] = list(entry) else { panic!("an entry: {entry:?}") };
        self.position = String::from_utf8_lossy(&bytes_of(id)).into_owned();
        let mut fields: BTreeMap<Vec<u8>, Vec<u8>> =
            list(fields).chunks(2).map(|field| (bytes_of(&field[0]), bytes_of(&field[1]))).collect();
        let mut take = |name: &str| fields.remove(name.as_bytes());
        let Some(key) = take("key") else {
            if take("event").is_some_and(|event| event == b"flushdb") {
                self.keys.clear();
            }
            return;
        };
        let (value, dump, expires) = (take("value"), take("dump"), take("expires").is_some());
        match take("type").as_deref() {
            // The entry has no value, because a later change of the key follows.
            None => {}
            Some(b"none") => drop(self.keys.remove(&key)),
            Some(kind) => {
                let reader = match kind {
                    b"ReJSON-RL" => "json.get",
                    _ if value.is_some() => "get",
                    _ => "dump",
                };
                let dump = dump.map(|dump| BASE64.decode(dump).expect("a dump as text"));
                let content = value.or(dump).expect("a small value");
                self.keys.insert(key, Some(Known { reader, content, expires }));
            }
        }
    }

    fn compare<'a>(
        &self,
        names: &Data,
        values: impl Iterator<Item = (&'a (Key, &'static str), &'a Data)>,
    ) -> Result<(), Violation> {
        let names: BTreeSet<Key> = list(names).iter().map(bytes_of).collect();
        let wrong = |key: &Key, what: &str| {
            violation("the feed of changes", format!("at {}, {} {what}", self.position, key.escape_ascii()))
        };
        if let Some(missing) = names.iter().find(|name| !self.keys.contains_key(*name)) {
            return wrong(missing, "exists, but its reader does not know it");
        }
        let lasting =
            self.keys.iter().filter(|(_, known)| known.as_ref().is_some_and(|known| !known.expires));
        if let Some((gone, _)) = lasting.into_iter().find(|(key, _)| !names.contains(*key)) {
            return wrong(gone, "does not exist, but its reader knows it");
        }
        for ((key, reader), value) in values {
            let Some(Some(known)) = self.keys.get(key) else { continue };
            // After lost changes, the reader knows the dump of a document, until a change brings its text.
            if (*reader, known.reader) == ("dump", "json.get") {
                continue;
            }
            // The key may have changed its type, or may have expired.
            let is_other =
                matches!(value, Data::Nil | Data::Error(CommandError::Plain(ErrorText::WrongType)));
            if !is_other && bytes_of(value) != known.content {
                return wrong(key, "has another value than its reader knows");
            }
        }
        Ok(())
    }
}
