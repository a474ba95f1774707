//! Changes of many items at once. Building a collection again is quicker than changing most of its items one by one.

use std::ops::Range;

use super::{Collection, HASH_BYTES, Kind, SCORE_BYTES, digest_of, score_to_bytes, with_hash};
use crate::costs::{CHANGED_SCORE_NS, KEPT_ITEM_NS, SORTED_KEY_NS};
use crate::data_budget::pay_ns;
use crate::tree::Tree;

/// A larger collection is not built a second time.
const REFILLED_BYTES_MAX: usize = 64 << 10;

impl Collection {
    /// After a command has added most items one by one. That leaves a third of each leaf empty, and many collections never change again.
    pub(crate) fn fill_leaves(&mut self) {
        if matches!(self.kind, Kind::Hash | Kind::Set | Kind::SortedSet)
            && self.pairs.bytes() <= REFILLED_BYTES_MAX
        {
            for tree in [Some(&mut self.pairs), self.scores.as_deref_mut()].into_iter().flatten() {
                *tree = Tree::of(tree.between(0..tree.len()));
            }
        }
    }

    /// Adds different members to an empty set.
    pub(crate) fn fill(&mut self, members: &[&[u8]]) {
        let pairs = members.iter().map(|member| (with_hash(self.seed, member), &b""[..])).collect();
        self.fill_pairs(pairs);
    }

    /// Adds different members to an empty sorted set.
    pub(crate) fn fill_scored(&mut self, members: &[(Vec<u8>, f64)]) {
        // The second tree needs another order.
        pay_ns(members.len() as u64 * SORTED_KEY_NS);
        let pair =
            |(member, score): &(Vec<u8>, f64)| ([&score_to_bytes(*score), &member[..]].concat(), &b""[..]);
        self.fill_pairs(members.iter().map(pair).collect());
    }

    fn fill_pairs(&mut self, pairs: Vec<(Vec<u8>, &[u8])>) {
        debug_assert!(self.is_empty(), "what was there is lost");
        let filled = Self::of_pairs(Self::new(self.kind, self.seed), pairs);
        *self = filled.expect("the items are different");
    }

    /// Removes the members at these places from a sorted set.
    pub(crate) fn remove_places(&mut self, places: Range<usize>) {
        assert!(self.kind == Kind::SortedSet, "only a sorted set has an order of its own");
        let (removed, all) = (places.len() as u64, self.len() as u64);
        if removed * CHANGED_SCORE_NS <= all * KEPT_ITEM_NS {
            let members: Vec<Vec<u8>> = self.scored(places).map(|(member, _)| member.to_vec()).collect();
            return members.iter().for_each(|member| {
                self.remove(member);
            });
        }
        if !pay_ns(all * KEPT_ITEM_NS) {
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
