//! Charges for a walk through the tree of a collection.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use crate::basics::costs::{FOUND_NS, charge_for_next, ns_to_check};
use crate::basics::data_budget::charge_ns;
use crate::structures::tree::{Between, Pair};

/// An iterator that charges for each pair, and ends early if the budget is exhausted.
pub(crate) struct Charged<'a> {
    pairs: Between<'a>,
    is_huge: bool,
}

impl<'a> Charged<'a> {
    /// Charges for finding the first pair. The pairs of a huge collection cost more.
    pub(crate) fn new(pairs: Between<'a>, is_huge: bool) -> Self {
        charge_ns(FOUND_NS);
        Self { pairs, is_huge }
    }
}

impl<'a> Iterator for Charged<'a> {
    type Item = Pair<'a>;

    #[inline]
    fn next(&mut self) -> Option<Pair<'a>> {
        let (key, value) = self.pairs.next()?;
        let bytes = key.len() + value.len();
        let is_within_budget =
            if self.is_huge { charge_ns(ns_to_check(1, bytes)) } else { charge_for_next(bytes) };
        is_within_budget.then_some((key, value))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.pairs.size_hint()
    }
}

impl ExactSizeIterator for Charged<'_> {}
