//! Changes a packed hash (a small hash that is stored as one block of bytes) without unpacking it. Unpacking
//! computes the hash code of each field, which would double the time of an `HSET`.
//!
//! Results and costs must equal those of [`Collection::set`](super::Collection::set) and
//! [`Collection::remove`](super::Collection::remove).
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use std::borrow::Cow;
use std::ops::Range;

use smallvec::SmallVec;

use super::packed::{BYTES_MAX, HEAD_BYTES, ITEMS_MAX, head};
use super::{HASH_BYTES, Kind, Packed, digest_of, hash_of, with_hash};
use crate::basics::arguments::Args;
use crate::basics::costs::{CHANGED_ITEM_NS, charge_for};
use crate::basics::hashing::Hasher;
use crate::structures::tree::{Pair, Pairs, pair_bytes, put};

/// The block of a hash while it changes.
struct Fields<'a> {
    block: Cow<'a, [u8]>,
    seed: u64,
}

impl Packed<'_> {
    /// Sets these fields. Returns the resulting block, and how many fields were added. `None` if the hash
    /// could become too large to stay packed.
    pub(crate) fn with_fields(self, seed: u64, pairs: &Args<'_>) -> Option<(Vec<u8>, usize)> {
        let pairs = pairs.as_chunks().0;
        let added: usize =
            pairs.iter().map(|[field, value]| pair_bytes(HASH_BYTES + field.len(), value.len())).sum();
        (self.len() + pairs.len() <= ITEMS_MAX && self.bytes() + added <= BYTES_MAX).then_some(())?;
        let mut fields = Fields { block: Cow::Borrowed(self.block), seed };
        let count = pairs.iter().filter(|[field, value]| fields.set(field, value)).count();
        Some((fields.block.into_owned(), count))
    }

    /// Removes these fields. Returns the resulting block, and how many of the fields existed. `None` if the
    /// hash could become empty.
    pub(crate) fn without_fields(self, seed: u64, names: &Args<'_>) -> Option<(Vec<u8>, usize)> {
        (names.len() < self.len()).then_some(())?;
        let mut fields = Fields { block: Cow::Borrowed(self.block), seed };
        let count = names.iter().filter(|field| fields.remove(field)).count();
        Some((fields.block.into_owned(), count))
    }
}

impl Fields<'_> {
    /// Each field with its value, and the range of bytes that both take up in the block.
    fn places(&self) -> impl Iterator<Item = (Pair<'_>, Range<usize>)> {
        let (mut pairs, all) = (Pairs(&self.block[HEAD_BYTES..]), self.block.len());
        std::iter::from_fn(move || {
            let start = all - pairs.0.len();
            Some((pairs.next()?, start..all - pairs.0.len()))
        })
    }

    fn find(&self, field: &[u8]) -> Option<(&[u8], Range<usize>)> {
        self.places().find(|((other, _), _)| *other == field).map(|((_, value), place)| (value, place))
    }

    /// The offset in the block at which a new field belongs. `key` is the field preceded by its hash.
    fn start_of_new(&self, key: &[u8]) -> usize {
        let hasher = Hasher::new(self.seed);
        let starts: SmallVec<[_; ITEMS_MAX]> =
            self.places().map(|((field, _), place)| (field, place.start)).collect();
        let is_before = |field: &[u8]| (&hash_of(hasher, field)[..], field) < key.split_at(HASH_BYTES);
        starts
            .get(starts.partition_point(|(field, _)| is_before(field)))
            .map_or(self.block.len(), |(_, start)| *start)
    }

    /// Sets a field. Returns whether the field is new.
    fn set(&mut self, field: &[u8], value: &[u8]) -> bool {
        if !charge_for(CHANGED_ITEM_NS, field.len() + value.len()) {
            return false;
        }
        let key = with_hash(self.seed, field);
        let (old, place) = match self.find(field) {
            Some((old, _)) if old == value => return false,
            Some((old, place)) => (Some(old), place),
            None => {
                let start = self.start_of_new(&key);
                (None, start..start)
            }
        };
        let is_new = old.is_none();
        self.block = Cow::Owned(self.changed(place, &key, old, Some(value)));
        is_new
    }

    /// Removes a field. Returns whether the field existed.
    fn remove(&mut self, field: &[u8]) -> bool {
        let found = if charge_for(CHANGED_ITEM_NS, field.len()) { self.find(field) } else { None };
        let Some((old, place)) = found else { return false };
        self.block = Cow::Owned(self.changed(place, &with_hash(self.seed, field), Some(old), None));
        true
    }

    /// A copy of the block in which the field at `place` has the value `new`, or is removed if `new` is
    /// `None`.
    fn changed(&self, place: Range<usize>, key: &[u8], old: Option<&[u8]>, new: Option<&[u8]>) -> Vec<u8> {
        let before = Packed { kind: Kind::Hash, block: &self.block };
        let bytes = |value: Option<&[u8]>| value.map_or(0, |value| pair_bytes(key.len(), value.len()));
        let digest = |value: Option<&[u8]>| value.map_or(0, |value| digest_of(key, value));
        let mut block = Vec::with_capacity(self.block.len() - place.len() + bytes(new));
        block.extend_from_slice(&head(
            before.len() + usize::from(new.is_some()) - usize::from(old.is_some()),
            before.bytes() + bytes(new) - bytes(old),
            before.own_digest().wrapping_add(digest(new)).wrapping_sub(digest(old)),
        ));
        block.extend_from_slice(&self.block[HEAD_BYTES..place.start]);
        if let Some(value) = new {
            put(&mut block, (&key[HASH_BYTES..], value));
        }
        block.extend_from_slice(&self.block[place.end..]);
        block
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::Collection;
    use super::*;

    proptest! {
        /// A field name of 124 to 127 bytes is an edge case: with the hash in front, its length needs one
        /// more byte.
        #[test]
        fn a_block_changes_like_the_opened_hash(
            changes in proptest::collection::vec(
                (any::<bool>(), proptest::collection::vec(("[a-h]{0,2}|a{122,129}", "[xy]{0,2}|x{126,129}"), 1..4)),
                1..80,
            ),
        ) {
            let mut hash = Collection::new(Kind::Hash, 7);
            for (sets, pairs) in changes {
                let Some(before) = hash.pack() else { break };
                let packed = Packed { kind: Kind::Hash, block: &before };
                let pairs: Vec<[&[u8]; 2]> = pairs.iter().map(|(field, value)| [field.as_bytes(), value.as_bytes()]).collect();
                let names: Vec<&[u8]> = pairs.iter().map(|[field, _]| *field).collect();
                let (changed, count) = if sets {
                    let count = pairs.iter().filter(|[field, value]| hash.set(field, value)).count();
                    (packed.with_fields(7, pairs.as_flattened()), count)
                } else {
                    (packed.without_fields(7, &names), names.iter().filter(|name| hash.remove(name)).count())
                };
                prop_assert!(changed.is_some() || !sets || packed.bytes() > BYTES_MAX / 2);
                if let Some(changed) = changed {
                    prop_assert_eq!(Some(changed), hash.pack().map(|block| (block, count)));
                }
            }
        }
    }
}
