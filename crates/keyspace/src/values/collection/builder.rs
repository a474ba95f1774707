//! Builds a collection from its bytes in a snapshot. The bytes can arrive in pieces of any length, so loading
//! needs no second copy of a large collection.
//!
//! The bytes are a sequence of *pairs*, each a key and a value, which fill up to two B+ trees. The *first
//! tree* holds the items. The *second tree* holds the TTLs of a hash's fields, or the state and the consumer
//! groups of a stream.

use super::streams::Id;
use super::{Collection, HASH_BYTES, Kind, SCORE_BYTES, digest_of, lists, whole_digest};
use crate::structures::tree::{Pair, Pairs, TreeBuilder, put, take_length};

/// The most bytes of the two lengths at the start of a pair.
const LENGTHS_BYTES_MAX: usize = 20;

/// Checks and collects the pairs of one collection. Cannot be used after a method has returned `None`.
pub struct CollectionBuilder {
    /// Has the first tree as soon as that tree is complete.
    collection: Collection,
    keeps_items: bool,
    /// The tree to which the next pair belongs.
    tree: TreeBuilder,
    /// The last key of the second tree; `None` until that tree begins with its empty key.
    last_key: Option<Vec<u8>>,
    /// The number of pairs in the first tree, and the bytes and the digest of all pairs.
    items: usize,
    bytes: usize,
    digest: u64,
    /// The factor of the next element in the digest of a list.
    factor: u64,
    /// The beginning of a pair that continues in the next piece.
    carry: Vec<u8>,
}

/// The result of a [`CollectionBuilder`].
#[derive(Debug)]
pub struct BuiltCollection {
    /// `None` if the builder has kept no items.
    pub(crate) collection: Option<Collection>,
    /// The values of [`Collection::digest`] and [`Collection::bytes`].
    pub(crate) digest: u64,
    pub(crate) bytes: usize,
}

/// How many bytes are certainly missing from this beginning of a pair. `None` if it is malformed.
fn lacks(pair: &[u8]) -> Option<usize> {
    let mut rest = pair;
    match take_length(&mut rest).zip(take_length(&mut rest)) {
        Some((key, value)) => key.checked_add(value)?.checked_sub(rest.len()),
        None => (pair.len() < LENGTHS_BYTES_MAX).then_some(1),
    }
}

impl CollectionBuilder {
    /// `seed` is the hash seed of the keyspace. Without `keeps_items`, only the digest is computed.
    pub fn new(kind: Kind, seed: u64, keeps_items: bool) -> Self {
        Self {
            collection: Collection { kind, ..Collection::new(Kind::List, seed) },
            keeps_items,
            tree: TreeBuilder::default(),
            last_key: None,
            items: 0,
            bytes: 0,
            digest: 0,
            factor: 1,
            carry: Vec::new(),
        }
    }

    /// Adds the next bytes. `None` if they are malformed.
    #[must_use]
    pub fn add(&mut self, mut piece: &[u8]) -> Option<()> {
        self.bytes += piece.len();
        while !self.carry.is_empty() && !piece.is_empty() {
            let (more, rest) = piece.split_at(lacks(&self.carry)?.min(piece.len()));
            self.carry.extend_from_slice(more);
            piece = rest;
            if lacks(&self.carry)? == 0 {
                let whole = std::mem::take(&mut self.carry);
                self.add_pair(Pairs(&whole).next()?)?;
            }
        }
        let mut pairs = Pairs(piece);
        pairs.try_for_each(|pair| self.add_pair(pair))?;
        self.carry.extend_from_slice(pairs.0);
        Some(())
    }

    #[inline]
    fn add_pair(&mut self, (key, value): Pair<'_>) -> Option<()> {
        let kind = self.collection.kind;
        if self.last_key.is_some() || key.is_empty() && matches!(kind, Kind::Hash | Kind::Stream) {
            return self.add_to_second_tree((key, value));
        }
        let is_valid = match kind {
            Kind::List => key.is_empty(),
            Kind::Hash | Kind::Set => key.len() >= HASH_BYTES,
            Kind::SortedSet => key.len() >= SCORE_BYTES && value.is_empty(),
            Kind::Stream => Id::decode(key).is_some(),
            Kind::Json | Kind::Bloom => false,
        };
        self.items += 1;
        self.digest = self.digest.wrapping_add(digest_of(key, value).wrapping_mul(self.factor));
        if kind == Kind::List {
            self.factor = self.factor.wrapping_mul(lists::PLACE_FACTOR);
        }
        if self.keeps_items {
            self.tree.add(|out| put(out, (key, value)));
        }
        is_valid.then_some(())
    }

    fn add_to_second_tree(&mut self, (key, value): Pair<'_>) -> Option<()> {
        match &mut self.last_key {
            Some(last) if **last < *key => key.clone_into(last),
            Some(_) => return None,
            None => {
                self.end_first_tree();
                self.last_key = Some(Vec::new());
            }
        }
        self.digest = self.digest.wrapping_add(digest_of(key, value));
        match self.collection.kind {
            _ if !self.keeps_items => {}
            Kind::Hash => self.collection.load_deadline((key, value))?,
            Kind::Stream | Kind::Set | Kind::SortedSet | Kind::List | Kind::Json | Kind::Bloom => {
                self.tree.add(|out| put(out, (key, value)));
            }
        }
        Some(())
    }

    fn end_first_tree(&mut self) {
        self.collection.pairs = std::mem::take(&mut self.tree).finish();
        self.collection.digest = self.digest;
    }

    /// Call this after the last piece. `None` if the collection is incomplete.
    pub fn finish(mut self) -> Option<BuiltCollection> {
        let kind = self.collection.kind;
        // A stream always has a second tree. A hash has one only if it has fields.
        let has_second_tree = self.last_key.is_some();
        let is_whole =
            if kind == Kind::Stream { has_second_tree } else { self.items > 0 || !has_second_tree };
        (is_whole && self.carry.is_empty()).then_some(())?;
        if kind == Kind::Stream {
            self.collection.more = Some(Box::new(self.tree.finish()));
            self.collection.digest = self.digest;
        } else if self.last_key.is_none() {
            self.end_first_tree();
        }
        self.collection.fit_scores();
        let (digest, bytes) = (whole_digest(kind, self.items, self.digest), self.bytes);
        Some(BuiltCollection { collection: self.keeps_items.then_some(self.collection), digest, bytes })
    }
}

impl Collection {
    /// Builds a collection from all its bytes in a snapshot. `None` if the bytes are malformed.
    pub(crate) fn load(kind: Kind, seed: u64, bytes: &[u8]) -> Option<Self> {
        let mut builder = CollectionBuilder::new(kind, seed, true);
        builder.add(bytes)?;
        builder.finish()?.collection
    }
}
