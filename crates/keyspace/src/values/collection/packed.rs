//! Packed collections: a small collection is stored as one block of bytes, and then needs about as much
//! memory as in Redis. A command that changes the collection *opens* (unpacks) the block, and packs it again.
//! Only [hashes](super::fields) can change without being opened.
//!
//! | part | bytes |
//! |---|---|
//! | number of items | 1 |
//! | [`Collection::bytes`] | 2 |
//! | digest | 8 |
//! | items | |
//!
//! An opened collection keeps its items in a B+ tree, as pairs of byte strings. Some also have a *second
//! tree*, for example to find the score of a member. The items of a block are those pairs. Fields are stored
//! without their hashes, which follow from the seed of the cluster. A set or sorted set with few members
//! stores them as [`compact`](super::compact) texts, also without hashes. Each member of a sorted set is
//! preceded by its score.
//!
//! **The limits and the encoding are part of the log format.** The length of a block is accounted memory,
//! which decides whether a write is refused, and opening a block has a cost. Change them only for a new
//! format level.

use std::borrow::Cow;

use super::compact::{Text, put_text};
use super::{
    Collection, HASH_BYTES, Kind, SCORE_BYTES, hash_of, score_from_bytes, score_to_bytes, whole_digest,
};
use crate::basics::costs::OPENED_ITEM_NS;
use crate::basics::hashing::Hasher;
use crate::structures::tree::{Pairs, Tree, put, put_length, take_length};

/// A collection with more items or bytes is not packed.
pub(super) const ITEMS_MAX: usize = 128;
pub(super) const BYTES_MAX: usize = 2_048;
/// A sorted set with a longer member is not packed. The length prefix of such a member could have different
/// sizes in the two trees of the unpacked set, which `Packed::overhead_bytes` does not allow for.
const SCORED_BYTES_MAX: usize = 119;
/// A set with more members does not store them as compact texts, because encoding would take too long.
const COMPACT_MAX: usize = 32;
pub(super) const HEAD_BYTES: usize = 11;
/// 2^53: a float can hold every integer up to this value.
const WHOLE_MAX: f64 = 9_007_199_254_740_992.0;

/// A block that [`Collection::pack`] has written.
#[derive(Clone, Copy)]
pub(crate) struct Packed<'a> {
    pub(crate) kind: Kind,
    pub(crate) block: &'a [u8],
}

fn has_pairs(kind: Kind, length: usize) -> bool {
    match kind {
        Kind::Hash => false,
        Kind::List | Kind::Stream | Kind::Json | Kind::Bloom => true,
        Kind::Set | Kind::SortedSet => length > COMPACT_MAX,
    }
}

/// The first bytes of a block.
pub(super) fn head(length: usize, bytes: usize, digest: u64) -> [u8; HEAD_BYTES] {
    let mut head = [length as u8; HEAD_BYTES];
    head[1..3].copy_from_slice(&(bytes as u16).to_le_bytes());
    head[3..].copy_from_slice(&digest.to_le_bytes());
    head
}

/// Writes a score. An integer needs only a few bytes. Any other score is a zero byte followed by its 8 bytes.
fn put_score(out: &mut Vec<u8>, score: &[u8]) {
    let number = score_from_bytes(score);
    if number.abs() < WHOLE_MAX && number.trunc() == number {
        let whole = number as i64;
        put_length(out, 1 + (whole << 1 ^ whole >> 63) as usize);
    } else {
        out.push(0);
        out.extend_from_slice(score);
    }
}

fn take_score(bytes: &mut &[u8]) -> Option<[u8; SCORE_BYTES]> {
    match take_length(bytes)? {
        0 => {
            let (score, rest) = bytes.split_first_chunk()?;
            *bytes = rest;
            Some(*score)
        }
        code => {
            let code = (code - 1) as u64;
            Some(score_to_bytes(((code >> 1).cast_signed() ^ -(code & 1).cast_signed()) as f64))
        }
    }
}

impl Collection {
    /// Packs the collection into a block. `None` if the collection is too large, or has a second tree for
    /// deadlines or stream state. The result depends only on the content, so it is equal on all servers.
    #[inline]
    pub(crate) fn pack(&self) -> Option<Vec<u8>> {
        let (length, bytes) = (self.len(), self.pairs.bytes());
        if length > ITEMS_MAX || bytes > BYTES_MAX || self.more.is_some() {
            return None;
        }
        let mut out = Vec::with_capacity(HEAD_BYTES + bytes + length);
        out.extend_from_slice(&head(length, bytes, self.digest));
        let keys = || self.pairs.between(0..length).map(|(key, _)| key);
        if self.kind == Kind::SortedSet && keys().any(|key| key.len() > SCORE_BYTES + SCORED_BYTES_MAX) {
            return None;
        }
        if has_pairs(self.kind, length) {
            self.pairs.write_to(&mut out);
        } else if self.kind == Kind::Hash {
            self.pairs.between(0..length).for_each(|(key, value)| put(&mut out, (&key[HASH_BYTES..], value)));
        } else if self.kind == Kind::SortedSet {
            for (score, member) in keys().map(|key| key.split_at(SCORE_BYTES)) {
                put_score(&mut out, score);
                put_text(&mut out, member);
            }
        } else {
            keys().for_each(|key| put_text(&mut out, &key[HASH_BYTES..]));
        }
        Some(out)
    }
}

impl<'a> Packed<'a> {
    /// The number of items.
    pub(crate) fn len(self) -> usize {
        usize::from(self.block[0])
    }

    /// The value of [`Collection::bytes`] for the opened collection.
    pub(crate) fn bytes(self) -> usize {
        usize::from(u16::from_le_bytes([self.block[1], self.block[2]]))
    }

    /// The accounted length of the block at format levels below
    /// [`LEVEL_OF_REAL_MEMORY`](crate::cluster::levels::LEVEL_OF_REAL_MEMORY). Those format levels also count
    /// the hash codes of the fields, although the block does not store them.
    pub(crate) fn counted_bytes(self) -> usize {
        if self.kind == Kind::Hash { HEAD_BYTES + self.bytes() } else { self.block.len() }
    }

    /// The value of [`Collection::overhead_bytes`] for the opened collection.
    pub(crate) fn overhead_bytes(self) -> usize {
        // The second tree has a hash and a score for each member, whereas the first tree has only the score.
        let scores = if self.kind == Kind::SortedSet { self.bytes() + self.len() * HASH_BYTES } else { 0 };
        Collection::EMPTY_BYTES + scores
    }

    pub(crate) fn digest(self) -> u64 {
        whole_digest(self.kind, self.len(), self.own_digest())
    }

    pub(super) fn own_digest(self) -> u64 {
        self.block[3..].first_chunk().map_or(0, |digest| u64::from_le_bytes(*digest))
    }

    fn has_pairs(self) -> bool {
        has_pairs(self.kind, self.len())
    }

    fn items(self) -> &'a [u8] {
        &self.block[HEAD_BYTES..]
    }

    /// The fields of a hash with their values.
    pub(super) fn fields(self) -> Pairs<'a> {
        Pairs(self.items())
    }

    pub(crate) fn opening_ns(self) -> u64 {
        self.len() as u64 * OPENED_ITEM_NS + self.bytes() as u64
    }

    pub(crate) fn open(self, seed: u64) -> Collection {
        let pairs = Tree::of_small(&self.pairs(seed), self.len());
        Collection { kind: self.kind, seed, pairs, scores: None, more: None, digest: self.own_digest() }
    }

    /// The pairs as in a snapshot.
    pub(crate) fn pairs(self, seed: u64) -> Cow<'a, [u8]> {
        if self.has_pairs() {
            return Cow::Borrowed(self.items());
        }
        let hasher = Hasher::new(seed);
        let mut out = Vec::with_capacity(self.bytes() + 1);
        if self.kind == Kind::Hash {
            for (field, value) in self.fields() {
                put_length(&mut out, HASH_BYTES + field.len());
                put_length(&mut out, value.len());
                out.extend_from_slice(&hash_of(hasher, field));
                out.extend_from_slice(field);
                out.extend_from_slice(value);
            }
            return Cow::Owned(out);
        }
        let mut rest = self.items();
        for _ in 0..self.len() {
            self.put_pair(&mut out, &mut rest, hasher).expect("the block was packed here");
        }
        Cow::Owned(out)
    }

    fn put_pair(self, out: &mut Vec<u8>, rest: &mut &[u8], hasher: Hasher) -> Option<()> {
        if self.kind == Kind::SortedSet {
            let (score, member) = (take_score(rest)?, Text::take(rest)?);
            put_length(out, SCORE_BYTES + member.length);
            put_length(out, 0);
            out.extend_from_slice(&score);
            member.write(out);
        } else {
            let member = Text::take(rest)?;
            put_length(out, HASH_BYTES + member.length);
            put_length(out, 0);
            let at = out.len() + HASH_BYTES;
            out.extend_from_slice(&[0; HASH_BYTES]);
            member.write(out);
            let hash = hash_of(hasher, &out[at..]);
            out[at - HASH_BYTES..at].copy_from_slice(&hash);
        }
        Some(())
    }

    /// The score of a member, or `None` if there is no such member. For a plain set, the number means
    /// nothing.
    pub(super) fn score(self, member: &[u8]) -> Option<f64> {
        if self.has_pairs() {
            let name_at = if self.kind == Kind::SortedSet { SCORE_BYTES } else { HASH_BYTES };
            let (key, _) = Pairs(self.items()).find(|(key, _)| &key[name_at..] == member)?;
            return Some(if self.kind == Kind::SortedSet { score_from_bytes(key) } else { 0.0 });
        }
        let mut wanted = Vec::with_capacity(member.len() + 2);
        put_text(&mut wanted, member);
        let mut rest = self.items();
        for _ in 0..self.len() {
            let score = if self.kind == Kind::SortedSet { take_score(&mut rest)? } else { [0; SCORE_BYTES] };
            // Equal texts have equal encodings, so the members need not be decoded.
            if rest.starts_with(&wanted) {
                return Some(score_from_bytes(&score));
            }
            Text::take(&mut rest)?;
        }
        None
    }
}

const _: () = assert!(ITEMS_MAX <= u8::MAX as usize && BYTES_MAX <= u16::MAX as usize);

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::Found;
    use super::*;

    fn texts() -> impl Strategy<Value = Vec<String>> {
        let text = prop_oneof!["[0-9.:-]{0,12}", "[a-z0-9]{0,9}", "[a-z]{110,130}"];
        proptest::collection::vec(text, 1..150)
    }

    proptest! {
        #[test]
        fn an_opened_block_is_the_collection_that_was_packed(
            texts in texts(), numbers in proptest::collection::vec(any::<i32>(), 150), kind in 1..5u8,
        ) {
            let kind = Kind::from_number(kind).unwrap();
            let mut collection = Collection::new(kind, 7);
            for (text, number) in texts.iter().zip(numbers) {
                match kind {
                    Kind::Hash => drop(collection.set(text.as_bytes(), number.to_string().as_bytes())),
                    Kind::Set => drop(collection.set(text.as_bytes(), b"")),
                    Kind::SortedSet => drop(collection.set_score(text.as_bytes(), f64::from(number) / 4.0)),
                    Kind::List | Kind::Stream | Kind::Json | Kind::Bloom => collection.insert_element(0, text.as_bytes()),
                }
            }
            let Some(block) = collection.pack() else {
                prop_assert!(collection.bytes() > BYTES_MAX || collection.len() > ITEMS_MAX || kind == Kind::SortedSet);
                return Ok(());
            };
            let packed = Packed { kind, block: &block };
            let opened = packed.open(7);
            let pairs = |it: &Collection| {
                let mut out = Vec::new();
                it.pairs.write_to(&mut out);
                out
            };
            prop_assert_eq!(pairs(&opened), pairs(&collection));
            let facts = |it: &Collection| (it.len(), it.bytes(), it.overhead_bytes(), it.digest());
            prop_assert_eq!(facts(&opened), facts(&collection));
            prop_assert_eq!(
                (packed.len(), packed.bytes(), packed.overhead_bytes(), packed.digest()),
                facts(&collection)
            );
            prop_assert!(block.len() <= packed.bytes() + packed.overhead_bytes());
            let found = Found::packed(packed, 7);
            for text in texts.iter().map(String::as_bytes).chain([&b"missing"[..]]) {
                prop_assert_eq!(found.contains(text), collection.contains(text));
                match kind {
                    Kind::Hash => prop_assert_eq!(found.value(text), collection.value(text)),
                    Kind::SortedSet => prop_assert_eq!(found.score(text), collection.score(text)),
                    Kind::Set | Kind::List | Kind::Stream | Kind::Json | Kind::Bloom => {}
                }
            }
        }
    }

    #[test]
    fn every_score_is_kept() {
        let scores =
            [0.0, -1.0, 1.0, 0.5, 1e300, -9_007_199_254_740_991.0, 9_007_199_254_740_993.0, f64::INFINITY];
        for score in scores.into_iter().chain([f64::NEG_INFINITY, f64::MIN_POSITIVE, 1.7e12]) {
            let (mut bytes, score) = (Vec::new(), score_to_bytes(score));
            put_score(&mut bytes, &score);
            assert_eq!(take_score(&mut &bytes[..]), Some(score));
        }
    }
}
