//! Turns a `DUMP` payload into commands that build the value piece by piece, for values that are too large
//! for one command.

use std::borrow::Cow;
use std::collections::BTreeSet;

use super::load::{Content, load, load_part, long_string};
use super::{ModuleValue, load_module, stream_state};
use crate::cluster::levels::LEVEL_MAX;
use crate::values::bloom::DUMPED_BYTES_MAX;
use crate::values::collection::{Collection, Id, Kind};

/// The most elements in one command. Far more would keep the servers busy for too long.
const ELEMENTS_MAX: usize = 10_000;

/// The most bytes of a string in one command.
const STRING_PIECE_BYTES: usize = 8 << 20;

/// A command with its arguments.
type Words = Vec<Vec<u8>>;

/// Which commands a server knows for building a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Receiver {
    /// The server has `RESTORE … MERGE`, so the stream is as after one `RESTORE` of its payload.
    Merging,
    /// Redis since version 7.0, Valkey, or a cluster below
    /// [`LEVEL_OF_WHOLE_STREAMS`](crate::cluster::levels::LEVEL_OF_WHOLE_STREAMS). Their commands cannot set
    /// the ids of producers, and the times at which consumers were seen. A stream in parts also loses the
    /// pending entries that were trimmed or deleted.
    Plain,
}

/// The commands that create a key from a payload of `DUMP`. Each command has at most about `bytes_max` bytes,
/// unless a single element is larger, or the value is no collection. `None` if the payload is malformed.
pub fn pieces(key: &[u8], payload: &[u8], bytes_max: usize, receiver: Receiver) -> Option<Vec<Words>> {
    split(key, payload, bytes_max, |pieces, stream| match receiver {
        Receiver::Merging => {
            pieces.items(stream);
            pieces.merges(stream);
        }
        Receiver::Plain => pieces.plain_stream(stream),
    })
}

/// Describes a value by commands, so that values can be compared. The commands are those of [`pieces`],
/// except for a stream: its entries, its counters and its groups follow each other, with one `XCLAIM` for
/// each pending entry. `None` if the payload is malformed.
pub fn commands(key: &[u8], payload: &[u8], bytes_max: usize) -> Option<Vec<Words>> {
    split(key, payload, bytes_max, |pieces, stream| {
        pieces.items(stream);
        pieces.counts(stream);
        pieces.groups(stream);
    })
}

fn split(
    key: &[u8],
    payload: &[u8],
    bytes_max: usize,
    add_stream: impl FnOnce(&mut Pieces<'_>, &Collection),
) -> Option<Vec<Words>> {
    if let Some(value) = load_module(payload) {
        return Some(commands_of_module(key, value.ok()?));
    }
    let collection =
        match long_string(payload).map(Content::String).or_else(|| load(payload, 0, LEVEL_MAX).ok())? {
            Content::String(text) => {
                let (first, rest) = text.split_at(text.len().min(STRING_PIECE_BYTES));
                let command = |name: &[u8], piece: &[u8]| vec![name.to_vec(), key.to_vec(), piece.to_vec()];
                let rest = rest.chunks(STRING_PIECE_BYTES).map(|piece| command(b"APPEND", piece));
                return Some([command(b"SET", first)].into_iter().chain(rest).collect());
            }
            Content::Collection(collection) => collection,
        };
    let mut pieces = Pieces { key, bytes_max, commands: vec![vec![b"DEL".to_vec(), key.to_vec()]] };
    if collection.kind() == Kind::Stream {
        add_stream(&mut pieces, &collection);
    } else {
        pieces.items(&collection);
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
pub fn pieces_of_part(
    key: &[u8],
    payload: &[u8],
    is_last: bool,
    bytes_max: usize,
    receiver: Receiver,
) -> Option<Vec<Words>> {
    let Content::Collection(collection) = load_part(payload).ok()? else { return None };
    let mut pieces = Pieces { key, bytes_max, commands: Vec::new() };
    pieces.items(&collection);
    if collection.kind() == Kind::Stream && is_last {
        match receiver {
            Receiver::Merging => pieces.merges(&collection),
            Receiver::Plain => {
                pieces.counts(&collection);
                pieces.groups(&collection);
                pieces.settings(&collection);
            }
        }
    }
    Some(pieces.commands)
}

/// The commands that set what [`Dialect::Common`](super::Dialect::Common) leaves out: the TTLs of hash
/// fields, and the counters of streams. Older versions of Redis do not know these commands.
pub fn details(key: &[u8], payload: &[u8]) -> Vec<Words> {
    let mut pieces = Pieces { key, bytes_max: 0, commands: Vec::new() };
    match load(payload, 0, LEVEL_MAX) {
        Ok(Content::Collection(hash)) if hash.kind() == Kind::Hash => pieces.deadlines(&hash),
        Ok(Content::Collection(stream)) if stream.kind() == Kind::Stream => pieces.all_counts(&stream),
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

    /// Like [`Pieces::counts`], and also sets how many entries each group has read.
    fn all_counts(&mut self, stream: &Collection) {
        self.counts(stream);
        for (name, group) in stream.groups() {
            let read = group.read.map_or_else(|| b"-1".to_vec(), |read| number(&read));
            self.command(&[b"XGROUP", b"SETID", self.key, name, &id(group.last), b"ENTRIESREAD", &read]);
        }
    }

    /// Adds the command that sets how a stream remembers the ids of producers. Only payloads of servers that
    /// know this command have such settings.
    fn settings(&mut self, stream: &Collection) {
        if let Some(producers) = stream.producers() {
            let (seconds, ids_max) = (number(&producers.seconds), number(&producers.ids_max));
            self.command(&[b"XCFGSET", self.key, b"IDMP-DURATION", &seconds, b"IDMP-MAXSIZE", &ids_max]);
        }
    }

    /// Adds the commands that give a stream everything but its entries.
    fn merges(&mut self, stream: &Collection) {
        for payload in stream_state::payloads(stream, self.bytes_max) {
            self.command(&[b"RESTORE", self.key, b"0", &payload, b"MERGE"]);
        }
    }

    /// Adds the commands that build a whole stream without `RESTORE`. `XCLAIM` ignores an entry that does not
    /// exist. So a pending entry that was trimmed or deleted gets a stand-in, which is removed afterwards.
    fn plain_stream(&mut self, stream: &Collection) {
        let pending = stream.groups().flat_map(|(_, group)| stream.pending(&group, Id { ms: 0, seq: 1 }));
        let mut gone: BTreeSet<Id> =
            pending.map(|(at, _)| at).filter(|at| stream.entry_place(*at).is_none()).collect();
        let first = stream.id_at(0);
        if first.is_none() && gone.is_empty() {
            // Only an entry creates a stream without groups.
            gone.insert(Id { ms: 0, seq: 1 });
        }
        let stand_in = || vec![Cow::Borrowed(&b""[..]); 2];
        let mut later = gone.iter().copied().peekable();
        for (at, fields) in stream.entries(0..stream.len()) {
            while let Some(before) = later.next_if(|gone| *gone < at) {
                self.entry(before, stand_in());
            }
            self.entry(at, fields);
        }
        later.for_each(|at| self.entry(at, stand_in()));
        self.groups(stream);
        // Unlike `XDEL`, trimming leaves the highest deleted id as it is.
        let trimmed = first.map_or(gone.len(), |first| gone.range(..first).count());
        for done in (0..trimmed).step_by(ELEMENTS_MAX) {
            let left = stream.len() + gone.len() - trimmed.min(done + ELEMENTS_MAX);
            self.command(&[b"XTRIM", self.key, b"MAXLEN", &number(&left)]);
        }
        self.add("XDEL", gone.into_iter().skip(trimmed).map(|at| [id(at)]));
        self.all_counts(stream);
        self.settings(stream);
    }

    fn entry(&mut self, at: Id, fields: Vec<Cow<'_, [u8]>>) {
        let head = [b"XADD".to_vec(), self.key.to_vec(), id(at)];
        self.commands.push(head.into_iter().chain(fields.into_iter().map(Cow::into_owned)).collect());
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
            Kind::Stream => collection.entries(all).for_each(|(at, fields)| self.entry(at, fields)),
            Kind::Json | Kind::Bloom => unreachable!("no collection has this type"),
        }
    }

    /// Adds the commands that give a stream its consumer groups.
    fn groups(&mut self, stream: &Collection) {
        let key = self.key;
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
