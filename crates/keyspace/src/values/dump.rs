//! The format of Redis for single values (`DUMP` and `RESTORE`), with which tools can copy keys between Redis
//! and Quorate. A payload consists of a type, the content, a version (2 bytes) and a checksum (8 bytes).
//!
//! [`dump()`] writes the plain encodings, which Redis 5.0 and later can read. A stream needs Redis 7, and a
//! hash with field TTLs needs Redis 7.4, unless the payload is written for another [`Dialect`]. `RESTORE`
//! also reads the compact encodings that Redis writes. A JSON document and a Bloom filter need a server that
//! has the module for their type.

mod fingerprint;
mod load;
mod modules;
mod packed;
mod pieces;
mod stream_state;
mod streams;

use std::ops::Range;

use crate::cluster::levels::LEVEL_MAX;
use crate::values::collection::{Collection, Kind};
use crate::values::record::Record;
pub use fingerprint::Fingerprint;
pub use load::is_stream;
pub(crate) use load::{Content, Fault, load};
use load::{OLD_STREAM, VALKEY_HASH, VALKEY_VERSION};
pub use modules::{ModuleType, of_document};
pub(crate) use modules::{ModuleValue, load_module};
pub use pieces::{Receiver, commands, details, pieces, pieces_of_part};

const STRING: u8 = 0;
const LIST: u8 = 1;
const SET: u8 = 2;
const HASH: u8 = 4;
const SORTED_SET: u8 = 5;
const STREAM: u8 = 19;
/// A hash whose fields expire.
const EXPIRING_HASH: u8 = 24;

/// The payload versions for the plain forms, for streams, and for hashes whose fields expire.
const VERSIONS: [u16; 3] = [9, 10, 12];
/// The bytes of the version and the checksum at the end of a payload.
pub const FOOTER_BYTES: usize = 2 + 8;

/// [`write_in_pieces`] passes on about this many bytes at once.
const PIECE_BYTES: usize = 256 << 10;

/// Can take the bytes that were written so far out of the buffer. Is called after each item.
type Spill<'a> = Option<&'a mut dyn FnMut(&mut Vec<u8>)>;

/// Which servers must be able to read a payload. The dialects differ in streams, and in hashes with field
/// TTLs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Dialect {
    /// Every server since Redis 5.0. The payload omits the TTLs of fields and the counters of streams, which
    /// [`details`] adds.
    Common,
    /// Redis since version 7.0, or 7.4 if fields expire.
    #[default]
    Redis,
    /// Valkey since version 9.
    Valkey,
}

/// The polynomial of the checksum, with the lowest bit first.
const POLYNOMIAL: u64 = 0x95ac_9329_ac4b_c9b5;

/// Lookup tables for the checksum: what a byte contributes if 0 to 7 bytes follow it. With these tables, each
/// step processes eight bytes.
static CHECKSUMS: [[u64; 256]; 8] = {
    let mut tables = [[0; 256]; 8];
    let mut place = 0;
    while place < 8 * 256 {
        let (others, byte) = (place / 256, place % 256);
        let mut sum = if others == 0 { byte as u64 } else { tables[others - 1][byte] };
        let mut bit = 0;
        while bit < 8 {
            sum = if sum & 1 == 1 { sum >> 1 ^ POLYNOMIAL } else { sum >> 1 };
            bit += 1;
        }
        tables[others][byte] = sum;
        place += 1;
    }
    tables
};

/// CRC-64 as Redis computes it.
fn checksum(bytes: &[u8]) -> u64 {
    checksum_after(0, bytes)
}

/// Continues a checksum: `before` is the checksum of everything before these bytes.
pub fn checksum_after(before: u64, bytes: &[u8]) -> u64 {
    let (words, rest) = bytes.as_chunks::<8>();
    let sum = words.iter().fold(before, |sum: u64, word| {
        let mixed = (sum ^ u64::from_le_bytes(*word)).to_le_bytes();
        let parts = mixed.iter().zip(CHECKSUMS.iter().rev()).map(|(byte, table)| table[usize::from(*byte)]);
        parts.fold(0, |sum, part| sum ^ part)
    });
    rest.iter().fold(sum, |sum, byte| CHECKSUMS[0][usize::from(sum as u8 ^ byte)] ^ sum >> 8)
}

/// Appends a length. Its first two bits say how many bytes it has.
pub fn put_length(out: &mut Vec<u8>, length: u64) {
    match length {
        0..0x40 => out.push(length as u8),
        0x40..0x4000 => out.extend_from_slice(&(length as u16 | 0x4000).to_be_bytes()),
        0x4000..=0xffff_ffff => {
            out.push(0x80);
            out.extend_from_slice(&(length as u32).to_be_bytes());
        }
        _ => {
            out.push(0x81);
            out.extend_from_slice(&length.to_be_bytes());
        }
    }
}

/// Appends a text, preceded by its length.
pub fn put_text(out: &mut Vec<u8>, text: &[u8]) {
    put_length(out, text.len() as u64);
    out.extend_from_slice(text);
}

/// The payload of `DUMP`. `seed` is the hash seed of the keyspace.
pub fn dump(value: Record<'_>, seed: u64) -> Vec<u8> {
    dump_for(Dialect::Redis, value, seed)
}

/// The payload of `DUMP` in this dialect. `seed` is the hash seed of the keyspace.
pub fn dump_for(dialect: Dialect, value: Record<'_>, seed: u64) -> Vec<u8> {
    let mut out = Vec::with_capacity(value.len() + value.len() / 8 + 32);
    let version = match value.collection(seed) {
        None => {
            match value.kind() {
                None => {
                    out.push(STRING);
                    put_text(&mut out, &value.to_bytes());
                }
                Some(_) => modules::put(&mut out, value, &mut |_| {}),
            }
            VERSIONS[0]
        }
        Some(collection) => put_collection(&mut out, &collection, dialect, None),
    };
    seal(&mut out, version);
    out
}

/// Passes the payload of [`dump_for`] without its footer to `write`, in pieces. No piece is empty. The memory
/// that this needs does not grow with the value.
pub fn write_in_pieces(dialect: Dialect, value: Record<'_>, seed: u64, mut write: impl FnMut(&[u8])) {
    let mut out = Vec::new();
    let mut spill = |out: &mut Vec<u8>| {
        if out.len() >= PIECE_BYTES {
            write(out);
            out.clear();
        }
    };
    if let Some(collection) = value.collection(seed) {
        put_collection(&mut out, &collection, dialect, Some(&mut spill));
    } else if value.kind().is_some() {
        modules::put(&mut out, value, &mut spill);
    } else {
        out.push(STRING);
        put_range(&mut out, value, 0..value.len(), &mut spill);
    }
    if !out.is_empty() {
        write(&out);
    }
}

/// Appends a range of plain bytes as a text. Calls `spill` after each piece.
fn put_range(out: &mut Vec<u8>, value: Record<'_>, range: Range<usize>, spill: &mut dyn FnMut(&mut Vec<u8>)) {
    put_length(out, range.len() as u64);
    for piece in value.pieces(range.start, range.end) {
        out.extend_from_slice(piece);
        spill(out);
    }
}

/// The payload of `DUMP` for a string.
pub fn of_string(text: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(text.len() + 32);
    out.push(STRING);
    put_text(&mut out, text);
    seal(&mut out, VERSIONS[0]);
    out
}

/// Converts a payload of [`dump()`] to another dialect. `None` if the payload is equal in all dialects.
pub fn converted(payload: &[u8], dialect: Dialect) -> Option<Vec<u8>> {
    if !matches!(payload.first(), Some(&(STREAM | EXPIRING_HASH))) {
        return None;
    }
    let Ok(Content::Collection(collection)) = load(payload, 0, LEVEL_MAX) else { return None };
    let mut out = Vec::with_capacity(payload.len());
    let version = put_collection(&mut out, &collection, dialect, None);
    seal(&mut out, version);
    Some(out)
}

/// Appends version and checksum to a type and its content.
pub fn seal(payload: &mut Vec<u8>, version: u16) {
    payload.extend_from_slice(&version.to_le_bytes());
    let checksum = checksum(payload);
    payload.extend_from_slice(&checksum.to_le_bytes());
}

/// Decodes a text in the encoding of payloads, which can be a number or compressed. `None` if it is
/// malformed.
pub fn text(bytes: &[u8]) -> Option<Vec<u8>> {
    load::Reader::new(bytes).text()
}

/// The elements of a listpack, in which Redis packs short texts. `None` if it is malformed.
pub fn listpack(bytes: &[u8]) -> Option<Vec<Vec<u8>>> {
    packed::listpack(bytes)
}

/// The version that the payload of this value has in this dialect.
pub fn version(dialect: Dialect, value: Record<'_>, seed: u64) -> u16 {
    let expires = || value.collection(seed).is_some_and(|hash| hash.next_deadline().is_some());
    match (value.kind(), dialect) {
        (_, Dialect::Common) => VERSIONS[0],
        (Some(Kind::Stream), _) => VERSIONS[1],
        (Some(Kind::Hash), Dialect::Redis) if expires() => VERSIONS[2],
        (Some(Kind::Hash), Dialect::Valkey) if expires() => VALKEY_VERSION,
        _ => VERSIONS[0],
    }
}

/// Appends the type and the content of a collection. Returns the version that the payload needs.
fn put_collection(out: &mut Vec<u8>, collection: &Collection, dialect: Dialect, mut spill: Spill<'_>) -> u16 {
    let (all, length) = (0..collection.len(), collection.len() as u64);
    // Appends the texts of one item, and the bytes that follow them.
    let mut item = |out: &mut Vec<u8>, texts: &[&[u8]], end: &[u8]| {
        texts.iter().for_each(|text| put_text(out, text));
        out.extend_from_slice(end);
        spill.iter_mut().for_each(|spill| spill(out));
    };
    match collection.kind() {
        Kind::List => {
            out.push(LIST);
            put_length(out, length);
            collection.elements(all).for_each(|element| item(out, &[element], &[]));
        }
        Kind::Set => {
            out.push(SET);
            put_length(out, length);
            collection.names(all).for_each(|(member, _)| item(out, &[member], &[]));
        }
        Kind::Hash if collection.next_deadline().is_some() && dialect == Dialect::Valkey => {
            out.push(VALKEY_HASH);
            put_length(out, length);
            collection.names(all).for_each(|(field, value)| {
                item(out, &[field, value], &collection.deadline(field).unwrap_or(u64::MAX).to_le_bytes());
            });
            return VALKEY_VERSION;
        }
        Kind::Hash if let (Some(first_ms), Dialect::Redis) = (collection.next_deadline(), dialect) => {
            out.push(EXPIRING_HASH);
            out.extend_from_slice(&first_ms.to_le_bytes());
            put_length(out, length);
            collection.names(all).for_each(|(field, value)| {
                // Each deadline is stored relative to the earliest, plus 1. A field without a TTL gets 0.
                put_length(out, collection.deadline(field).map_or(0, |ms| ms - first_ms + 1));
                item(out, &[field, value], &[]);
            });
            return VERSIONS[2];
        }
        Kind::Hash => {
            out.push(HASH);
            put_length(out, length);
            collection.names(all).for_each(|(field, value)| item(out, &[field, value], &[]));
        }
        Kind::SortedSet => {
            out.push(SORTED_SET);
            put_length(out, length);
            collection.scored(all).for_each(|(member, score)| item(out, &[member], &score.to_le_bytes()));
        }
        Kind::Stream if dialect == Dialect::Common => {
            out.push(OLD_STREAM);
            streams::put(out, collection, false, spill);
        }
        Kind::Stream => {
            out.push(STREAM);
            streams::put(out, collection, true, spill);
            return VERSIONS[1];
        }
        Kind::Json | Kind::Bloom => unreachable!("no collection has this type"),
    }
    VERSIONS[0]
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::values::collection::Id;
    use crate::values::value::Value;

    fn of(collection: Collection) -> Value {
        Value::of_collection(collection)
    }

    fn examples() -> Vec<Value> {
        let texts =
            ["", "a", "-17", "123456", "a rather long text, so that its length needs more than one byte"];
        let long = "x".repeat(20_000);
        let texts = || texts.iter().copied().chain([&*long]).map(str::as_bytes);
        let mut all: Vec<Value> = texts().map(Value::copy_from).collect();
        for kind in [Kind::Hash, Kind::Set, Kind::SortedSet, Kind::List] {
            let mut collection = Collection::new(kind, 7);
            for (place, text) in texts().enumerate() {
                match kind {
                    Kind::SortedSet => drop(collection.set_score(text, place as f64 / 3.0 - 1.0)),
                    Kind::List => collection.insert_element(place, text),
                    Kind::Hash => drop(collection.set(text, text)),
                    Kind::Set | Kind::Stream | Kind::Json | Kind::Bloom => drop(collection.set(text, b"")),
                }
            }
            all.push(of(collection));
        }
        let mut hash = Collection::new(Kind::Hash, 7);
        for text in texts() {
            hash.set(text, b"value");
        }
        hash.set_deadline(b"a", Some(50_000));
        hash.set_deadline(b"123456", Some(40_000));
        all.push(of(hash));
        let mut stream = Collection::new(Kind::Stream, 7);
        for number in 0..300u64 {
            let names: [&[u8]; 2] = if number % 7 == 0 { [b"a", b"b"] } else { [b"a", b"c"] };
            let value = number.to_string();
            stream.add_entry(
                Id { ms: 5 + number / 3, seq: number % 3 + 1 },
                &[names[0], value.as_bytes(), names[1], b"v"],
            );
        }
        stream.remove_entry(100);
        stream.create_group(b"group", Id { ms: 9, seq: 1 }, Some(28));
        let mut group = stream.group(b"group").unwrap();
        let mut consumer = stream.create_consumer(&mut group, b"consumer", 77);
        stream.set_pending(&group, Id { ms: 9, seq: 1 }, &consumer.gets(1_234, 5));
        (consumer.pending, group.pending) = (1, 1);
        stream.set_consumer(&group, b"consumer", &consumer);
        stream.set_group(b"group", &group);
        all.push(of(stream));
        all
    }

    fn loaded(payload: &[u8]) -> Result<Value, Fault> {
        Ok(match load(payload, 7, LEVEL_MAX)? {
            Content::String(bytes) => Value::copy_from(&bytes),
            Content::Collection(collection) => of(*collection),
        })
    }

    #[test]
    fn a_value_comes_back_as_it_was() {
        for value in examples() {
            let found = loaded(&dump(value.record(), 7)).unwrap();
            assert_eq!(dump(found.record(), 7), dump(value.record(), 7));
            if value.kind != Some(Kind::Stream) {
                assert_eq!(found.record().digest(1), value.record().digest(1));
            }
        }
    }

    #[test]
    fn other_servers_get_what_they_know() {
        let kinds = |value: &Value| {
            let value = value.record();
            let payloads = [Dialect::Common, Dialect::Redis, Dialect::Valkey]
                .map(|dialect| converted(&dump(value, 7), dialect).unwrap_or_else(|| dump(value, 7)));
            for (payload, dialect) in payloads.iter().zip([Dialect::Common, Dialect::Redis, Dialect::Valkey])
            {
                let version = payload[payload.len() - FOOTER_BYTES..].first_chunk().unwrap();
                assert_eq!(u16::from_le_bytes(*version), super::version(dialect, value, 7));
                // Only the lengths are compared, because the order of the fields may differ.
                assert_eq!(payload.len(), dump_for(dialect, value, 7).len());
                let found = loaded(payload).unwrap();
                // The entries of a stream may be packed in another way.
                let is_exact = dialect != Dialect::Common && value.kind != Some(Kind::Stream);
                assert!(!is_exact || found.record().digest(1) == value.digest(1));
                assert_eq!(found.record().items(), value.items());
            }
            payloads.map(|payload| payload[0])
        };
        let found: std::collections::BTreeSet<[u8; 3]> = examples().iter().map(kinds).collect();
        let plain = [STRING, LIST, SET, HASH, SORTED_SET].map(|kind| [kind; 3]);
        let own = [[HASH, EXPIRING_HASH, VALKEY_HASH], [OLD_STREAM, STREAM, STREAM]];
        assert_eq!(found, plain.into_iter().chain(own).collect());
    }

    #[test]
    fn a_value_can_be_built_in_pieces() {
        let limits = crate::execution::view::Limits {
            key_bytes_max: 1_000,
            value_bytes_max: 1 << 20,
            memory_bytes_max: 0,
            other_bytes: 0,
        };
        for value in examples() {
            let payload = dump(value.record(), 7);
            for bytes_max in [1, 50_000] {
                let mut keyspace = crate::databases::keyspace::Keyspace::new(7);
                for words in commands(b"key", &payload, bytes_max).unwrap() {
                    let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
                    let command = crate::execution::command::Command::of(&words).unwrap();
                    let reply =
                        keyspace.write(&command, &crate::execution::view::Context::new(limits, 10_000, 1));
                    assert!(
                        !matches!(reply, crate::values::reply::Reply::Error(_)),
                        "{command:?}: {reply:?}"
                    );
                }
                // No command can set when a consumer was last seen.
                let built = dump(keyspace.get(0, b"key").unwrap(), 7);
                let is_equal = commands(b"key", &built, 1_000) == commands(b"key", &payload, 1_000);
                assert!(is_equal, "{:?}", value.kind);
            }
        }
        assert!(commands(b"key", b"\0no payload", 1_000).is_none());
    }

    /// The payload is as Redis 8.8 writes it.
    #[test]
    fn refused_entries_of_a_stream_can_be_claimed() {
        let id = [5u64.to_be_bytes(), 1u64.to_be_bytes()].concat();
        let mut packed = packed::Listpack::default();
        [1, 0, 1].into_iter().for_each(|number| packed.number(number));
        packed.text(b"f");
        [0, 2, 0, 0].into_iter().for_each(|number| packed.number(number));
        packed.text(b"v");
        packed.number(4);
        let mut payload = vec![27, 1];
        put_text(&mut payload, &id);
        put_text(&mut payload, &packed.finish());
        // The stream's length, its last id, its first id, its last deleted id, and the number of added
        // entries. Then one consumer group, with its last id and one pending entry.
        payload.extend([1, 5, 1, 5, 1, 0, 0, 1, 1, 1, b'g', 5, 1, 1, 1]);
        payload.extend([&id[..], &1_234u64.to_le_bytes(), &[2, 0, 1], &id].concat());
        payload.extend([0; 5]);
        seal(&mut payload, 14);
        let built = commands(b"k", &payload, 1_000).unwrap();
        let claim =
            ["XCLAIM", "k", "g", "", "0", "5-1", "TIME", "1234", "RETRYCOUNT", "2", "FORCE", "JUSTID"];
        assert_eq!(*built.last().unwrap(), claim.map(|word| word.as_bytes().to_vec()));
    }

    /// The payloads are as Redis 8.10 writes them.
    #[test]
    fn hashes_with_a_template_become_plain() {
        let packed = |words: &[&[u8]]| {
            let mut packed = packed::Listpack::default();
            words.iter().for_each(|word| packed.text(word));
            packed.finish()
        };
        let mut values = Vec::new();
        put_text(&mut values, &packed(&[b"7", b"x", b"y"]));
        let mut in_one_piece = vec![29, 0];
        put_text(&mut in_one_piece, &packed(&[b"a", b"bc"]));
        in_one_piece.extend_from_slice(&values);
        let one_by_one = [b"\x1d\x01\x02\x01a\x02bc", &values[..]].concat();
        let not_packed = b"\x1f\x01\x02\x01a\x02bc\x01x\x01y".to_vec();
        for mut payload in [in_one_piece, one_by_one, not_packed.clone()] {
            seal(&mut payload, 15);
            let words = commands(b"k", &payload, 1_000).unwrap();
            assert_eq!(words[1], [&b"HSET"[..], b"k", b"bc", b"y", b"a", b"x"]);
        }
        let mut incomplete = not_packed[..not_packed.len() - 2].to_vec();
        seal(&mut incomplete, 15);
        assert!(loaded(&incomplete).is_err());
    }

    /// The next entry or delivery would make these numbers too large.
    #[test]
    fn counts_that_cannot_grow_are_refused() {
        let mut stream = Collection::new(Kind::Stream, 7);
        stream.add_entry(Id { ms: 1, seq: 1 }, &[b"f", b"v"]);
        let state = stream.state();
        let mut full = state;
        full.added = u64::MAX;
        stream.set_state(full);
        assert_eq!(loaded(&dump(of(stream.clone()).record(), 7)), Err(Fault::Content));
        stream.set_state(state);
        stream.create_group(b"g", state.last, Some(1));
        let mut group = stream.group(b"g").unwrap();
        let mut consumer = stream.create_consumer(&mut group, b"c", 1);
        stream.set_pending(&group, state.last, &consumer.gets(1, u64::MAX));
        (consumer.pending, group.pending) = (1, 1);
        stream.set_consumer(&group, b"c", &consumer);
        stream.set_group(b"g", &group);
        assert_eq!(loaded(&dump(of(stream).record(), 7)), Err(Fault::Content));
        let mut hash = Collection::new(Kind::Hash, 7);
        hash.set(b"f", b"v");
        hash.set_deadline(b"f", Some(u64::MAX));
        assert_eq!(loaded(&dump(of(hash).record(), 7)), Err(Fault::Content));
    }

    /// The example of the specification of this checksum.
    #[test]
    fn the_checksum_is_that_of_redis() {
        assert_eq!(checksum(b"123456789"), 0xe9c6_d914_c4b8_d9ca);
    }

    /// The payload with a correct checksum, as a client could send it.
    fn resealed(mut payload: Vec<u8>) -> Vec<u8> {
        let end = payload.len() - 8;
        let sum = checksum(&payload[..end]);
        payload[end..].copy_from_slice(&sum.to_le_bytes());
        payload
    }

    proptest! {
        #[test]
        fn a_damaged_payload_does_not_panic(
            example in any::<prop::sample::Index>(), changes in prop::collection::vec((any::<usize>(), any::<u8>()), 1..4),
        ) {
            let examples = examples();
            let mut payload = dump(example.get(&examples).record(), 7);
            assert!(loaded(&payload[1..]).is_err());
            for (at, byte) in changes {
                let at = at % (payload.len() - FOOTER_BYTES).min(400);
                payload[at] = byte;
            }
            if let Ok(value) = loaded(&resealed(payload)) {
                dump(value.record(), 7);
            }
        }

        #[test]
        fn any_bytes_do_not_panic(kind in 0..30u8, mut bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            bytes.insert(0, kind);
            bytes.extend_from_slice(&[9, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
            if let Ok(value) = loaded(&resealed(bytes)) {
                dump(value.record(), 7);
            }
        }
    }
}
