//! Changes of many items at once. Rebuilding a collection is faster than changing most of its items one by
//! one.
//!
//! **This looks like tuning, but is part of the log format.** The two ways have different costs, and the cost
//! decides whether a command exceeds its budget. For example, `remove_places` chooses its way by comparing
//! `CHANGED_SCORE_NS` with `KEPT_ITEM_NS`. After a change of that threshold or of a charge, a server that
//! replays the log could refuse a write that was accepted, and its data would diverge. Make such a change
//! only for a new format level.

use std::ops::Range;

use super::{Collection, HASH_BYTES, Kind, SCORE_BYTES, digest_of, hash_of, score_to_bytes};
use crate::basics::costs::{
    CHANGED_ITEM_NS, CHANGED_SCORE_NS, KEPT_ITEM_NS, SORTED_KEY_NS, ns_to_check, require,
};
use crate::basics::data_budget::{charge_bytes, charge_ns};
use crate::basics::hashing::Hasher;
use crate::structures::tree::{Pair, Tree, TreeBuilder, put_length};

/// The most bytes of a collection that `fill_leaves` rebuilds. Unlike the other thresholds, this limit is not
/// part of the log format: `fill_leaves` charges nothing, and changes only the shape of the trees.
const REFILLED_BYTES_MAX: usize = 64 << 10;

/// The cost of deciding whether a pair is removed, and of copying it otherwise, besides its checksum.
const SIFTED_NS: u64 = 50;

/// The cost of [`sift`].
pub(super) fn sifting_ns(tree: &Tree, places: &Range<usize>) -> u64 {
    CHANGED_SCORE_NS + places.len() as u64 * SIFTED_NS + ns_to_check(places.len(), tree.bytes_of(places))
}

/// Removes the chosen pairs at these places in one pass, and subtracts them from the digest.
pub(super) fn sift(
    (tree, digest): (&mut Tree, &mut u64),
    places: Range<usize>,
    mut is_removed: impl FnMut(Pair<'_>) -> bool,
) {
    if places.is_empty() || !charge_ns(sifting_ns(tree, &places)) {
        return;
    }
    tree.remove_where(places, |(key, value)| {
        let is_removed = is_removed((key, value));
        *digest = digest.wrapping_sub(if is_removed { digest_of(key, value) } else { 0 });
        is_removed
    });
}

impl Collection {
    /// Removes the entries at these ascending places from a stream, one by one or in one pass, whichever
    /// costs less.
    pub(crate) fn remove_entries(&mut self, places: &[usize]) {
        let (Some(&first), Some(&last)) = (places.first(), places.last()) else { return };
        let mut range = first..last + 1;
        if places.len() as u64 * CHANGED_ITEM_NS <= sifting_ns(&self.pairs, &range) {
            return places.iter().rev().for_each(|place| self.remove_entry(*place));
        }
        // The entries that stay are copied.
        if charge_bytes(self.bytes_of(&range)) {
            let mut places = places.iter().peekable();
            sift((&mut self.pairs, &mut self.digest), range.clone(), |_| {
                range.next().is_some_and(|place| places.next_if_eq(&&place).is_some())
            });
        }
    }

    /// Rebuilds the trees with full leaves, after a command has added most items one by one. Single
    /// insertions leave a third of each leaf empty, and many collections never change again.
    pub(crate) fn fill_leaves(&mut self) {
        if matches!(self.kind, Kind::Hash | Kind::Set | Kind::SortedSet)
            && self.pairs.bytes() <= REFILLED_BYTES_MAX
        {
            for tree in [Some(&mut self.pairs), self.scores.as_deref_mut()].into_iter().flatten() {
                *tree = Tree::of(tree.between(0..tree.len()));
            }
        }
    }

    /// Adds distinct members to an empty set.
    pub(crate) fn fill(&mut self, members: &[&[u8]]) {
        debug_assert!(self.is_empty(), "what was there is lost");
        charge_ns(members.len() as u64 * SORTED_KEY_NS);
        let hasher = Hasher::new(self.seed);
        let hashed = members.iter().map(|member| (u32::from_be_bytes(hash_of(hasher, member)), *member));
        let mut sorted = Vec::from_iter(hashed);
        sorted.sort_unstable();
        let mut pairs = TreeBuilder::default();
        for (hash, member) in sorted {
            pairs.add(|out| {
                put_length(out, HASH_BYTES + member.len());
                put_length(out, 0);
                let start = out.len();
                out.extend_from_slice(&hash.to_be_bytes());
                out.extend_from_slice(member);
                self.digest = self.digest.wrapping_add(digest_of(&out[start..], &[]));
            });
        }
        self.pairs = pairs.finish();
    }

    /// Adds distinct members to an empty sorted set.
    pub(crate) fn fill_scored(&mut self, members: &[(Vec<u8>, f64)]) {
        // Charges for sorting the members again, by hash, for the second tree.
        charge_ns(members.len() as u64 * SORTED_KEY_NS);
        let pair =
            |(member, score): &(Vec<u8>, f64)| ([&score_to_bytes(*score), &member[..]].concat(), &b""[..]);
        debug_assert!(self.is_empty(), "what was there is lost");
        let filled = Self::of_pairs(Self::new(self.kind, self.seed), members.iter().map(pair).collect());
        *self = filled.expect("the items are different");
    }

    /// Removes the members at these places from a sorted set, one by one or by rebuilding the set, whichever
    /// costs less.
    pub(crate) fn remove_places(&mut self, places: Range<usize>) {
        assert!(self.kind == Kind::SortedSet, "only a sorted set has an order of its own");
        let (removed, all) = (places.len() as u64, self.len() as u64);
        if self.is_huge() {
            let bytes = self.bytes_of(&places);
            // The names are copied, so the budget must suffice before anything is done.
            if require(removed * CHANGED_SCORE_NS + 2 * bytes as u64).is_err() || !charge_bytes(bytes) {
                return;
            }
        }
        if self.is_huge() || removed * CHANGED_SCORE_NS <= all * KEPT_ITEM_NS {
            let members: Vec<Vec<u8>> = self.scored(places).map(|(member, _)| member.to_vec()).collect();
            return members.iter().for_each(|member| {
                self.remove(member);
            });
        }
        if !charge_ns(all * KEPT_ITEM_NS) {
            return;
        }
        let key_at = |place| self.pairs.get(place).map_or_else(Vec::new, |(key, _)| key.to_vec());
        let (first, last) = (key_at(places.start), key_at(places.end - 1));
        let digests = self.pairs.between(places.clone()).map(|(key, value)| digest_of(key, value));
        self.digest = self.digest.wrapping_sub(digests.fold(0, u64::wrapping_add));
        if let Some(scores) = &mut self.scores {
            let is_kept = |(name, score): &(&[u8], &[u8])| {
                let (first, last) = (first.split_at(SCORE_BYTES), last.split_at(SCORE_BYTES));
                let own = (*score, &name[HASH_BYTES..]);
                own < first || own > last
            };
            **scores = Tree::of(scores.between(0..scores.len()).filter(is_kept));
        }
        let rest = self.pairs.between(0..places.start).chain(self.pairs.between(places.end..self.len()));
        self.pairs = Tree::of(rest);
        self.fit_scores();
    }
}
