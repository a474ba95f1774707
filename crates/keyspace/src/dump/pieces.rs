//! Turns a `DUMP` payload into commands that build the value piece by piece, for values that are too large
//! for one command.

use std::borrow::Cow;

use super::load::{Content, load, load_part, long_string};
use super::{ModuleValue, load_module};
use crate::bloom::DUMPED_BYTES_MAX;
use crate::collection::{Collection, Id, Kind};

/// The most elements in one command. Far more would keep the servers busy for too long.
const ELEMENTS_MAX: usize = 10_000;

/// The most bytes of a string in one command.
const STRING_PIECE_BYTES: usize = 8 << 20;

/// A command with its arguments.
type Words = Vec<Vec<u8>>;

/// The commands that create a key from a payload of `DUMP`. Each command has at most about `bytes_max` bytes,
/// unless a single element is larger, or the value is no collection. `None` if the payload is malformed.
pub fn commands(key: &[u8], payload: &[u8], bytes_max: usize) -> Option<Vec<Words>> {
    if let Some(value) = load_module(payload) {
        return Some(commands_of_module(key, value.ok()?));
    }
    let collection =
        match long_string(payload).map(Content::String).or_else(|| load(payload, 0, true).ok())? {
            Content::String(text) => {
                let (first, rest) = text.split_at(text.len().min(STRING_PIECE_BYTES));
                let command = |name: &[u8], piece: &[u8]| vec![name.to_vec(), key.to_vec(), piece.to_vec()];
                let rest = rest.chunks(STRING_PIECE_BYTES).map(|piece| command(b"APPEND", piece));
                return Some([command(b"SET", first)].into_iter().chain(rest).collect());
            }
            Content::Collection(collection) => collection,
        };
    let mut pieces = Pieces { key, bytes_max, commands: vec![vec![b"DEL".to_vec(), key.to_vec()]] };
    pieces.items(&collection);
    if collection.kind() == Kind::Stream {
        pieces.state(&collection);
    }
    Some(pieces.commands)
}

/// A document is one command. A filter has the chunks of `BF.SCANDUMP`, so that they can be compared.
fn commands_of_module(key: &[u8], value: ModuleValue) -> Vec<Words> {
    let mut pieces = Pieces { key, bytes_max: 0, commands: Vec::new() };
    pieces.command(&[b"DEL", key]);
    match value {
        ModuleValue::Document(text) => pieces.command(&[b"JSON.SET", key, b"$", &text]),
        ModuleValue::Filter(filter, bits) => {
            let mut iterator = 1;
            pieces.command(&[b"BF.LOADCHUNK", key, &number(&iterator), &filter.heads()]);
            for chunk in bits.iter().flat_map(|layer| layer.chunks(DUMPED_BYTES_MAX)) {
                iterator += chunk.len();
                pieces.command(&[b"BF.LOADCHUNK", key, &number(&iterator), chunk]);
            }
        }
    }
    pieces.commands
}

/// The commands that add one part of a large collection to a key. A part is a payload with some of the items.
/// Only the last part of a stream has what follows the entries. `None` if the payload is malformed.
pub fn commands_of_part(key: &[u8], payload: &[u8], is_last: bool, bytes_max: usize) -> Option<Vec<Words>> {
    let Content::Collection(collection) = load_part(payload).ok()? else { return None };
    let mut pieces = Pieces { key, bytes_max, commands: Vec::new() };
    pieces.items(&collection);
    if collection.kind() == Kind::Stream && is_last {
        pieces.state(&collection);
    }
    Some(pieces.commands)
}

/// The commands that set what [`Dialect::Common`](super::Dialect::Common) leaves out: the TTLs of hash
/// fields, and the counters of streams. Older versions of Redis do not know these commands.
pub fn details(key: &[u8], payload: &[u8]) -> Vec<Words> {
    let mut pieces = Pieces { key, bytes_max: 0, commands: Vec::new() };
    match load(payload, 0, true) {
        Ok(Content::Collection(hash)) if hash.kind() == Kind::Hash => pieces.deadlines(&hash),
        Ok(Content::Collection(stream)) if stream.kind() == Kind::Stream => {
            pieces.counts(&stream);
            for (name, group) in stream.groups() {
                let read = group.read.map_or_else(|| b"-1".to_vec(), |read| number(&read));
                pieces.command(&[b"XGROUP", b"SETID", key, name, &id(group.last), b"ENTRIESREAD", &read]);
            }
        }
        _ => {}
    }
    pieces.commands
}

fn number(number: &impl ToString) -> Vec<u8> {
    number.to_string().into_bytes()
}

fn id(id: Id) -> Vec<u8> {
    format!("{}-{}", id.ms, id.seq).into_bytes()
}

struct Pieces<'a> {
    key: &'a [u8],
    bytes_max: usize,
    commands: Vec<Words>,
}

impl Pieces<'_> {
    fn command(&mut self, words: &[&[u8]]) {
        self.commands.push(words.iter().map(|word| word.to_vec()).collect());
    }

    /// Adds commands with this name, each with as many elements as fit.
    fn add<const N: usize>(&mut self, name: &str, elements: impl Iterator<Item = [Vec<u8>; N]>) {
        let mut bytes = 0;
        for (number, element) in elements.enumerate() {
            let length: usize = element.iter().map(Vec::len).sum();
            bytes += length;
            if number % ELEMENTS_MAX == 0 || bytes > self.bytes_max {
                self.command(&[name.as_bytes(), self.key]);
                bytes = length;
            }
            self.commands.last_mut().expect("one was added above").extend(element);
        }
    }

    /// Adds the commands that set the deadlines of the fields of a hash.
    fn deadlines(&mut self, hash: &Collection) {
        for (field, _) in hash.names(0..hash.len()) {
            if let Some(deadline_ms) = hash.deadline(field) {
                self.command(&[b"HPEXPIREAT", self.key, &number(&deadline_ms), b"FIELDS", b"1", field]);
            }
        }
    }

    /// Adds the command that sets the last id and the counters of a stream.
    fn counts(&mut self, stream: &Collection) {
        let state = stream.state();
        let (last, added, deleted) = (id(state.last), number(&state.added), id(state.deleted));
        self.command(&[b"XSETID", self.key, &last, b"ENTRIESADDED", &added, b"MAXDELETEDID", &deleted]);
    }

    /// Adds the commands that add the items of a collection.
    fn items(&mut self, collection: &Collection) {
        let all = 0..collection.len();
        match collection.kind() {
            Kind::List => self.add("RPUSH", collection.elements(all).map(|element| [element.to_vec()])),
            Kind::Set => self.add("SADD", collection.names(all).map(|(member, _)| [member.to_vec()])),
            Kind::SortedSet => {
                let scored = collection.scored(all);
                self.add("ZADD", scored.map(|(member, score)| [number(&score), member.to_vec()]));
            }
            Kind::Hash => {
                self.add(
                    "HSET",
                    collection.names(all).map(|(field, value)| [field.to_vec(), value.to_vec()]),
                );
                self.deadlines(collection);
            }
            Kind::Stream => {
                for (at, fields) in collection.entries(all) {
                    self.command(&[b"XADD", self.key, &id(at)]);
                    let command = self.commands.last_mut().expect("one was added above");
                    command.extend(fields.into_iter().map(Cow::into_owned));
                }
            }
            Kind::Json | Kind::Bloom => unreachable!("no collection has this type"),
        }
    }

    /// Adds the commands that give a stream its counters and its consumer groups.
    fn state(&mut self, stream: &Collection) {
        let key = self.key;
        self.counts(stream);
        for (name, group) in stream.groups() {
            let read = group.read.map_or_else(|| b"-1".to_vec(), |read| number(&read));
            self.command(&[b"XGROUP", b"CREATE", key, name, &id(group.last), b"ENTRIESREAD", &read]);
            for (consumer, _) in stream.consumers(&group) {
                self.command(&[b"XGROUP", b"CREATECONSUMER", key, name, consumer]);
            }
            for (at, pending) in stream.pending(&group, Id::default()) {
                let consumer = stream.owner(&group, &pending).map_or(&b""[..], |(name, _)| name);
                let (time, times) = (number(&pending.delivered_ms), number(&pending.times));
                let claim: [&[u8]; 12] = [
                    b"XCLAIM",
                    key,
                    name,
                    consumer,
                    b"0",
                    &id(at),
                    b"TIME",
                    &time,
                    b"RETRYCOUNT",
                    &times,
                    b"FORCE",
                    b"JUSTID",
                ];
                self.command(&claim);
            }
        }
    }
}
