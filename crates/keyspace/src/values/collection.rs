//! The values of hashes, sets, sorted sets, lists and streams.
//!
//! A collection keeps its items as pairs of byte strings in a B+ tree. A *place* is the index of an item in
//! that tree, counted from 0. Each access to the items is charged to the budget of the running command. If
//! the budget is exhausted, lookups find nothing and changes are skipped.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

mod builder;
mod bulk_changes;
mod charged;
mod compact;
mod deadlines;
mod fields;
mod found;
mod groups;
mod large;
mod lists;
mod merge;
mod packed;
mod producers;
mod streams;

use std::ops::Range;

use crate::basics::costs::{
    CHANGED_ITEM_NS, CHANGED_SCORE_NS, FOUND_NS, SMALL_SET_NS, SORTED_KEY_NS, charge_for, charge_for_next,
};
use crate::basics::data_budget::charge_ns;
use crate::basics::hashing::{Hasher, mix};
use crate::structures::tree::{Pair, Pairs, Tree, TreeBuilder, pair_bytes, put_length};
use crate::values::collection::charged::Charged;
pub use builder::{BuiltCollection, CollectionBuilder};
pub(crate) use deadlines::DEADLINE_MS_MAX;
pub(crate) use found::Found;
pub use groups::{Consumer, Group, Pending};
pub(crate) use large::{LARGE_BYTES, Portion};
use lists::REMOVED_PART;
pub(crate) use packed::Packed;
pub(crate) use producers::Producers;
pub use streams::Id;

/// The types of keys besides strings. The numbers are part of the snapshot format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Fields with values.
    Hash = 1,
    /// Distinct members.
    Set = 2,
    /// Distinct members with scores.
    SortedSet = 3,
    /// Elements in an order that the clients determine.
    List = 4,
    /// Entries in the order of their ids, and consumer groups.
    Stream = 5,
    /// A JSON document. It is no collection: its value is its compact text, stored like a string.
    Json = 6,
    /// A Bloom filter. It is no collection: its value is plain bytes, stored like a string.
    Bloom = 7,
}

impl Kind {
    const ALL: [Self; 7] =
        [Self::Hash, Self::Set, Self::SortedSet, Self::List, Self::Stream, Self::Json, Self::Bloom];

    /// Whether a value of this type is a [`Collection`]. Any other value is plain bytes.
    #[inline]
    pub fn is_collection(self) -> bool {
        !matches!(self, Self::Json | Self::Bloom)
    }

    /// The name that `TYPE` returns.
    pub fn name(self) -> &'static str {
        match self {
            Self::Hash => "hash",
            Self::Set => "set",
            Self::SortedSet => "zset",
            Self::List => "list",
            Self::Stream => "stream",
            Self::Json => "ReJSON-RL",
            Self::Bloom => "MBbloom--",
        }
    }

    /// The type with this number in snapshots.
    #[inline]
    pub fn from_number(number: u8) -> Option<Self> {
        Self::ALL.get(usize::from(number).wrapping_sub(1)).copied()
    }
}

/// The most bytes that a collection may have below
/// [`LEVEL_OF_LARGE_COLLECTIONS`](crate::cluster::levels::LEVEL_OF_LARGE_COLLECTIONS).
pub const COLLECTION_BYTES_MAX: u64 = 256 << 20;
/// At the same format levels, the most bytes of a stream together with the pending entries of its consumer
/// groups. This limit is higher, so that consumers can still read a full stream.
pub const DELIVERED_BYTES_MAX: u64 = 2 * COLLECTION_BYTES_MAX;
/// The second tree of a sorted set is built in one pass for each this many members, but in at most
/// `PASSES_MAX` passes. A pass needs 24 bytes for each member that it sorts.
const PASS_MEMBERS: usize = if cfg!(test) { 100 } else { 2_000_000 };
const PASSES_MAX: usize = 16;
/// In the tree, each name (a field or member) is preceded by a hash code of this size. The names are
/// therefore sorted by hash code, which can serve as the cursor of a scan.
const HASH_BYTES: usize = 4;
/// Bytes of the score that precedes each member of a sorted set, encoded so that the bytes sort like the
/// numbers.
const SCORE_BYTES: usize = 8;
/// A sorted set with more members or bytes has a second tree, which finds the score of a member.
///
/// **Part of the log format:** `charge_for_order` charges only sorted sets within these limits.
const SMALL_SET_MAX: usize = 128;
const SMALL_SET_BYTES_MAX: usize = 4 << 10;
/// The value of a hash, set, sorted set, list or stream. Clones share their memory.
#[derive(Clone, Debug)]
pub struct Collection {
    kind: Kind,
    /// The secret seed of the cluster, so that clients cannot choose names with equal hashes.
    seed: u64,
    /// The items. All types but lists are sorted by key.
    ///
    /// | type | key | value |
    /// |---|---|---|
    /// | hash | hash, field | value |
    /// | set | hash, member | |
    /// | sorted set | score, member | |
    /// | list | | element |
    /// | stream | id | fields and values |
    pairs: Tree,
    /// The second tree of a large sorted set. It maps each member, preceded by its hash, to its score.
    scores: Option<Box<Tree>>,
    /// The second tree of a stream (everything but the entries) or of a hash (the deadlines of the fields). A
    /// snapshot stores this tree after the pairs.
    more: Option<Box<Tree>>,
    digest: u64,
}

/// The key of a member in the second tree of a sorted set, and the place that it has or would get there.
struct Named {
    key: Vec<u8>,
    at: usize,
}

/// The iterator of [`Collection::names`], over fields or members.
pub(crate) enum Names<'a> {
    /// The pairs of a tree, in which each name is preceded by its hash.
    Tree(Charged<'a>),
    Small(std::vec::IntoIter<Pair<'a>>),
    /// The fields of a packed hash, and how many remain.
    Packed(Pairs<'a>, usize),
}

impl<'a> Iterator for Names<'a> {
    type Item = Pair<'a>;

    #[inline]
    fn next(&mut self) -> Option<Pair<'a>> {
        match self {
            Self::Tree(pairs) => pairs.next().map(|(key, value)| (&key[HASH_BYTES..], value)),
            Self::Small(pairs) => {
                let (member, score) = pairs.next()?;
                // Charge as much as for reading the `scores` tree. Other servers may have that tree for the
                // same set, and all servers must charge the same.
                charge_for_next(HASH_BYTES + member.len() + score.len()).then_some((member, score))
            }
            Self::Packed(pairs, left) => {
                let (field, value) = pairs.next()?;
                *left -= 1;
                charge_for_next(HASH_BYTES + field.len() + value.len()).then_some((field, value))
            }
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        match self {
            Self::Tree(pairs) => pairs.size_hint(),
            Self::Small(pairs) => pairs.size_hint(),
            Self::Packed(_, left) => (*left, Some(*left)),
        }
    }
}

impl ExactSizeIterator for Names<'_> {}

fn digest_of(key: &[u8], value: &[u8]) -> u64 {
    let lengths = (key.len() as u64) << 32 | value.len() as u64;
    // Skip an empty key or value, because a CRC call is slow even for no bytes. Only hashes and streams have
    // both.
    let append = |sum, part: &[u8]| if part.is_empty() { sum } else { crc32c::crc32c_append(sum, part) };
    mix(u64::from(append(append(0, key), value)) ^ mix(lengths))
}

fn hash_of(hasher: Hasher, name: &[u8]) -> [u8; HASH_BYTES] {
    (hasher.hash(name) as u32).to_be_bytes()
}

fn with_hash(seed: u64, name: &[u8]) -> Vec<u8> {
    let mut key = Vec::with_capacity(HASH_BYTES + name.len());
    key.extend_from_slice(&hash_of(Hasher::new(seed), name));
    key.extend_from_slice(name);
    key
}

/// The digest of a whole collection, from the digest of its items.
fn whole_digest(kind: Kind, length: usize, items: u64) -> u64 {
    mix(items ^ mix(kind as u64) ^ (length as u64).rotate_left(32))
}

/// Encodes a score as bytes that sort like the numbers. The score must not be NaN.
fn score_to_bytes(score: f64) -> [u8; SCORE_BYTES] {
    // Adding 0.0 turns -0.0 into 0.0, so that both zeros have equal bytes.
    let bits = (score + 0.0).to_bits();
    let ordered = if bits >> 63 == 0 { bits | 1 << 63 } else { !bits };
    ordered.to_be_bytes()
}

pub(crate) fn score_from_bytes(bytes: &[u8]) -> f64 {
    let ordered = bytes.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes));
    f64::from_bits(if ordered >> 63 == 1 { ordered & !(1 << 63) } else { !ordered })
}

impl Collection {
    /// The accounted memory of an empty collection, see [`Collection::overhead_bytes`].
    pub(crate) const EMPTY_BYTES: usize = 160;

    pub(crate) fn new(kind: Kind, seed: u64) -> Self {
        if kind == Kind::Stream {
            return Self::stream(seed);
        }
        Self { kind, seed, pairs: Tree::default(), scores: None, more: None, digest: 0 }
    }

    /// The type of the collection.
    pub fn kind(&self) -> Kind {
        self.kind
    }

    /// The number of fields, members, elements or entries.
    pub fn len(&self) -> usize {
        self.pairs.len()
    }

    /// Whether the collection has no content, so that its key must not exist. A stream is never empty in this
    /// sense, because it keeps its last id and its groups even without entries.
    pub fn is_empty(&self) -> bool {
        self.len() == 0 && self.kind != Kind::Stream
    }

    /// Accounted memory besides [`Collection::bytes`]. The formula gives an equal result on all servers.
    #[inline]
    pub(crate) fn overhead_bytes(&self) -> usize {
        let scores = match &self.scores {
            Some(scores) => scores.bytes(),
            None if self.kind != Kind::SortedSet => 0,
            None => {
                self.small_set().map(|(_, member)| pair_bytes(HASH_BYTES + member.len(), SCORE_BYTES)).sum()
            }
        };
        Self::EMPTY_BYTES + scores
    }

    /// Bytes of the content, as in a snapshot.
    pub(crate) fn bytes(&self) -> usize {
        self.pairs.bytes() + self.more.as_deref().map_or(0, Tree::bytes)
    }

    pub(crate) fn piece_at(&self, offset: usize) -> &[u8] {
        match (offset.checked_sub(self.pairs.bytes()), &self.more) {
            (Some(offset), Some(state)) => state.piece_at(offset),
            _ => self.pairs.piece_at(offset),
        }
    }

    /// The tree whose keys are the fields or members, each preceded by its hash.
    fn names_tree(&self) -> &Tree {
        self.scores.as_deref().unwrap_or(&self.pairs)
    }

    pub(crate) fn digest(&self) -> u64 {
        whole_digest(self.kind, self.len(), self.digest)
    }

    /// The scores (as bytes) and members of a sorted set that has no second tree, in the order of the scores.
    /// Nothing for other types.
    fn small_set(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let is_small = self.kind == Kind::SortedSet && self.scores.is_none();
        let places = 0..if is_small { self.len() } else { 0 };
        self.pairs.between(places).map(|(key, _)| key.split_at(SCORE_BYTES))
    }

    /// The members of a sorted set without a second tree, in the order that the second tree would have. Each
    /// item is the member preceded by its hash, the member alone, and the score.
    fn small_set_by_hash(&self) -> Vec<(Vec<u8>, &[u8], &[u8])> {
        let members = self.small_set().map(|(score, member)| (with_hash(self.seed, member), member, score));
        let mut sorted: Vec<_> = members.collect();
        sorted.sort_unstable();
        sorted
    }

    /// Whether a sorted set is small enough to do without a second tree. An existing second tree stays until
    /// the set has shrunk to half of the limits.
    fn is_small_set(&self) -> bool {
        self.len() <= SMALL_SET_MAX && self.pairs.bytes() <= SMALL_SET_BYTES_MAX
    }

    /// Creates the second tree of a sorted set that has become large, or removes the tree if the set has
    /// become small.
    fn fit_scores(&mut self) {
        if self.kind != Kind::SortedSet {
            return;
        }
        if self.len() <= SMALL_SET_MAX / 2 && self.pairs.bytes() <= SMALL_SET_BYTES_MAX / 2 {
            self.scores = None;
        } else if self.scores.is_none() && !self.is_small_set() {
            self.scores = Some(Box::new(self.scores_by_member()));
        }
    }

    /// Builds the second tree of a sorted set. Loading a snapshot does that for millions of members, so the
    /// members are not copied, and each pass sorts only those in one range of hashes.
    fn scores_by_member(&self) -> Tree {
        let (hasher, mut scores) = (Hasher::new(self.seed), TreeBuilder::default());
        let passes = self.len().div_ceil(PASS_MEMBERS).min(PASSES_MAX) as u64;
        for pass in 0..passes {
            let keys = self.pairs.between(0..self.len()).map(|(key, _)| key);
            let hashed = keys.map(|key| (u32::from_be_bytes(hash_of(hasher, &key[SCORE_BYTES..])), key));
            let mut sorted: Vec<_> =
                hashed.filter(|(hash, _)| (u64::from(*hash) * passes) >> 32 == pass).collect();
            sorted.sort_unstable_by_key(|(hash, key)| (*hash, &key[SCORE_BYTES..]));
            for (hash, key) in sorted {
                let (score, member) = key.split_at(SCORE_BYTES);
                scores.add(|out| {
                    put_length(out, HASH_BYTES + member.len());
                    put_length(out, SCORE_BYTES);
                    [&hash.to_be_bytes(), member, score].iter().for_each(|part| out.extend_from_slice(part));
                });
            }
        }
        scores.finish()
    }

    /// A hash or a set with these fields or members. `None` if a name occurs twice.
    pub(crate) fn of_names(kind: Kind, seed: u64, names: &[(Vec<u8>, Vec<u8>)]) -> Option<Self> {
        let pairs = names.iter().map(|(name, value)| (with_hash(seed, name), &value[..]));
        Self::of_pairs(Self::new(kind, seed), pairs.collect())
    }

    /// A sorted set with these members. `None` if a member occurs twice.
    pub(crate) fn of_scored(seed: u64, members: &[(Vec<u8>, f64)]) -> Option<Self> {
        let mut names: Vec<&[u8]> = members.iter().map(|(member, _)| &member[..]).collect();
        names.sort_unstable();
        let pairs =
            members.iter().map(|(member, score)| ([&score_to_bytes(*score), &member[..]].concat(), &b""[..]));
        let is_unique = names.windows(2).all(|pair| pair[0] != pair[1]);
        is_unique.then(|| Self::of_pairs(Self::new(Kind::SortedSet, seed), pairs.collect()))?
    }

    fn of_pairs(mut empty: Self, mut pairs: Vec<(Vec<u8>, &[u8])>) -> Option<Self> {
        charge_ns(pairs.len() as u64 * SORTED_KEY_NS);
        pairs.sort_unstable();
        pairs.windows(2).all(|pair| pair[0].0 != pair[1].0).then_some(())?;
        empty.pairs = Tree::of(pairs.iter().map(|(key, value)| (&key[..], *value)));
        empty.digest = pairs.iter().fold(0, |sum, (key, value)| sum.wrapping_add(digest_of(key, value)));
        empty.fit_scores();
        Some(empty)
    }

    /// The pairs at these places. Each pair that is read is charged.
    fn between(&self, places: Range<usize>) -> Charged<'_> {
        Charged::new(self.pairs.between(places), self.is_huge())
    }

    /// Bytes of the items at these places. More bytes than any command may copy are only estimated.
    pub(crate) fn bytes_between(&self, places: Range<usize>) -> usize {
        if self.is_huge() && self.bytes_of(&places) > large::HUGE_BYTES {
            return self.bytes_of(&places);
        }
        self.between(places).map(|(key, value)| key.len() + value.len()).sum()
    }

    // --- hashes and sets ---

    /// The value of a field; empty for a member of a set.
    pub(crate) fn value(&self, name: &[u8]) -> Option<&[u8]> {
        if !charge_for(FOUND_NS, name.len()) {
            return None;
        }
        self.pairs.value(&with_hash(self.seed, name))
    }

    pub(crate) fn contains(&self, name: &[u8]) -> bool {
        match self.kind {
            Kind::Hash | Kind::Set => self.value(name).is_some(),
            Kind::SortedSet => self.score(name).is_some(),
            Kind::List | Kind::Stream | Kind::Json | Kind::Bloom => false,
        }
    }

    /// Sets a field, or adds a member. Returns whether it is new.
    pub(crate) fn set(&mut self, name: &[u8], value: &[u8]) -> bool {
        if !charge_for(CHANGED_ITEM_NS, name.len() + value.len()) {
            return false;
        }
        let key = with_hash(self.seed, name);
        let place = self.pairs.search(&key);
        let is_new = place.is_err();
        match place {
            Ok((at, old)) => {
                if old == value {
                    return false;
                }
                self.charge_for_old(old);
                self.digest = self.digest.wrapping_sub(digest_of(&key, old));
                self.pairs.replace(at, (&key, value));
            }
            Err(at) => self.pairs.insert(at, (&key, value)),
        }
        self.digest = self.digest.wrapping_add(digest_of(&key, value));
        is_new
    }

    /// Removes a field or a member. Returns whether it existed.
    pub(crate) fn remove(&mut self, name: &[u8]) -> bool {
        if self.kind == Kind::SortedSet {
            return self.remove_score(name).is_some();
        }
        if !charge_for(CHANGED_ITEM_NS, name.len()) {
            return false;
        }
        let key = with_hash(self.seed, name);
        let Ok((at, value)) = self.pairs.search(&key) else { return false };
        self.charge_for_old(value);
        self.digest = self.digest.wrapping_sub(digest_of(&key, value));
        self.set_deadline(name, None);
        self.pairs.remove(at);
        true
    }

    /// The items at these places: fields with values, members, or members with scores as bytes. The order is
    /// that of the hashes, and is equal on all servers.
    pub(crate) fn names(&self, places: Range<usize>) -> Names<'_> {
        self.charge_for_order();
        if self.kind == Kind::SortedSet && self.scores.is_none() {
            charge_for(FOUND_NS, 0);
            let all = self.small_set_by_hash();
            let chosen = all.into_iter().skip(places.start).take(places.len());
            return Names::Small(
                chosen.map(|(_, member, score)| (member, score)).collect::<Vec<_>>().into_iter(),
            );
        }
        Names::Tree(Charged::new(self.names_tree().between(places), self.is_huge()))
    }

    /// Charges for sorting a small sorted set by the hashes of its members. A server needs to sort only if
    /// the set has no second tree. Whether that tree exists depends on how large the set once was, which a
    /// server that loaded a snapshot does not know. So every server charges.
    fn charge_for_order(&self) {
        if self.kind == Kind::SortedSet && self.is_small_set() {
            charge_for(self.len() as u64 * SMALL_SET_NS, self.bytes());
        }
    }

    /// One step of a scan. Returns the next cursor, and a range of places in [`Collection::names`] with at
    /// least `count` names, unless the scan ends.
    ///
    /// The cursor is 0 at the beginning and at the end, and otherwise the next hash plus 1. A cursor
    /// therefore stays valid if the collection changes between two calls.
    pub(crate) fn scan(&self, cursor: u64, count: usize) -> (u64, Range<usize>) {
        charge_for(FOUND_NS, 0);
        self.charge_for_order();
        let small;
        let tree = if self.kind == Kind::SortedSet && self.scores.is_none() {
            let names = self.small_set_by_hash();
            small = Tree::of(names.iter().map(|(name, ..)| (&name[..], &b""[..])));
            &small
        } else {
            self.names_tree()
        };
        let hash = match u32::try_from(cursor.saturating_sub(1)) {
            Ok(hash) => hash.to_be_bytes(),
            Err(_) => return (0, 0..0),
        };
        let (Ok(start) | Err(start)) = tree.find(&hash);
        let mut end = start.saturating_add(count).min(tree.len());
        let hash_at = |place| tree.get(place).and_then(|(key, _)| key.first_chunk().copied());
        while let Some(next) = hash_at(end) {
            if end == 0 || hash_at(end - 1) != Some(next) {
                return (u64::from(u32::from_be_bytes(next)) + 1, start..end);
            }
            end += 1;
        }
        (0, start..end)
    }

    // --- sorted sets ---

    pub(crate) fn score(&self, member: &[u8]) -> Option<f64> {
        self.find_score(member)?.0.map(|score| score_from_bytes(&score))
    }

    /// The score of a member if it exists, and the member's place in the second tree if that exists. `None`
    /// if the budget is exhausted.
    #[inline]
    fn find_score(&self, member: &[u8]) -> Option<(Option<[u8; SCORE_BYTES]>, Option<Named>)> {
        charge_for(FOUND_NS, member.len()).then_some(())?;
        let copy = |score: &[u8]| score.first_chunk().copied();
        let Some(scores) = &self.scores else {
            let found = self.small_set().find(|(_, other)| *other == member);
            return Some((found.and_then(|(score, _)| copy(score)), None));
        };
        let key = with_hash(self.seed, member);
        let (at, score) = scores.search(&key).map_or_else(|at| (at, None), |(at, score)| (at, copy(score)));
        Some((score, Some(Named { key, at })))
    }

    /// Adds a member, or changes its score. Returns the old score.
    pub(crate) fn set_score(&mut self, member: &[u8], score: f64) -> Option<f64> {
        if !charge_for(CHANGED_SCORE_NS, member.len()) {
            return None;
        }
        let new = score_to_bytes(score);
        let (old, named) = self.find_score(member)?;
        if old == Some(new) {
            return Some(score_from_bytes(&new));
        }
        // Every format level charges for a second lookup, and for removing the old score.
        if !charge_for(FOUND_NS, member.len()) || old.is_some() && !charge_for(CHANGED_SCORE_NS, member.len())
        {
            return None;
        }
        old.into_iter().for_each(|old| self.remove_scored(old, member));
        let key = [&new, member].concat();
        if let Err(at) = self.pairs.find(&key) {
            self.pairs.insert(at, (&key, &[]));
            self.digest = self.digest.wrapping_add(digest_of(&key, &[]));
        }
        if let Some((scores, Named { key, at })) = self.scores.as_mut().zip(named) {
            if old.is_some() { scores.replace(at, (&key, &new)) } else { scores.insert(at, (&key, &new)) }
        }
        self.fit_scores();
        old.map(|old| score_from_bytes(&old))
    }

    fn remove_score(&mut self, member: &[u8]) -> Option<f64> {
        let (Some(old), named) = self.find_score(member)? else { return None };
        if !charge_for(CHANGED_SCORE_NS, member.len()) {
            return None;
        }
        self.remove_scored(old, member);
        if let Some((scores, Named { at, .. })) = self.scores.as_mut().zip(named) {
            scores.remove(at);
        }
        self.fit_scores();
        Some(score_from_bytes(&old))
    }

    /// Removes a member from the first tree.
    fn remove_scored(&mut self, score: [u8; SCORE_BYTES], member: &[u8]) {
        let key = [&score, member].concat();
        if let Ok(at) = self.pairs.find(&key) {
            self.pairs.remove(at);
            self.digest = self.digest.wrapping_sub(digest_of(&key, &[]));
        }
    }

    /// The place of a member in the order of the scores, and its score.
    pub(crate) fn rank(&self, member: &[u8]) -> Option<(usize, f64)> {
        let score = self.score(member)?;
        let place = self.place_of(score, member).ok()?;
        // Every format level charges for a second lookup of the score.
        charge_for(FOUND_NS, member.len()).then_some((place, score))
    }

    /// The place of a member with this score: `Ok` if it exists, otherwise `Err` with the place where it
    /// belongs. An empty member comes before all others with the same score.
    pub(crate) fn place_of(&self, score: f64, member: &[u8]) -> Result<usize, usize> {
        charge_for(FOUND_NS, member.len());
        self.pairs.find(&[&score_to_bytes(score), member].concat())
    }

    /// The first place behind all members with this score.
    pub(crate) fn place_after(&self, score: f64) -> usize {
        charge_for(FOUND_NS, 0);
        let next = u64::from_be_bytes(score_to_bytes(score)).saturating_add(1);
        let (Ok(place) | Err(place)) = self.pairs.find(&next.to_be_bytes());
        place
    }

    /// Members with their scores, in the order of the scores.
    pub(crate) fn scored(&self, places: Range<usize>) -> impl ExactSizeIterator<Item = (&[u8], f64)> {
        self.between(places).map(|(key, _)| (&key[SCORE_BYTES..], score_from_bytes(key)))
    }
}

#[cfg(test)]
mod tests;
