//! The rules for collections with many bytes, and trimming them without copying what stays.
//!
//! | a collection is | above | and then |
//! |---|---|---|
//! | *large* | [`LARGE_BYTES`] | another thread frees its memory, and trimming it copies no items |
//! | *huge* | [`HUGE_BYTES`] | it is never rebuilt, and each byte that a command reads is charged in full |
//!
//! **Every number in this file is part of the log format.** Below
//! [`LEVEL_OF_LARGE_COLLECTIONS`](crate::cluster::levels::LEVEL_OF_LARGE_COLLECTIONS), no collection can be
//! huge, so the rules for huge collections need not ask for the format level.

use std::ops::Range;

use super::{COLLECTION_BYTES_MAX, Collection, Kind, digest_of};
use crate::basics::costs::ns_to_check;
use crate::basics::data_budget::charge_ns;
use crate::structures::tree::Tree;

pub(crate) const LARGE_BYTES: usize = 256 << 10;
/// The size limit of a collection at lower format levels, plus a margin. The margin is for commands such as
/// `HINCRBYFLOAT`, whose result is longer than their arguments.
pub(super) const HUGE_BYTES: usize = COLLECTION_BYTES_MAX as usize + (1 << 20);
/// If a trim removes at most this many items, it removes them one by one.
const TRIMMED_SINGLY_MAX: usize = 8;
/// The cost of building the nodes at the two ends of a trimmed tree.
const SLICE_NS: u64 = 10_000;

/// A *portion* is a number of items and bytes that one command can handle well within its budget.
#[derive(Clone, Copy)]
pub(crate) struct Portion {
    items: usize,
    bytes: usize,
}

impl Portion {
    /// For copying items into a reply or another key, and for removing them one by one.
    pub(crate) const COPIED: Self = Self { items: 50_000, bytes: 32 << 20 };
    /// For trimming a list or a stream.
    pub(crate) const TRIMMED: Self = Self { items: 2_000_000, bytes: 512 << 20 };

    pub(crate) fn items(self) -> usize {
        self.items
    }
}

fn digest_between(tree: &Tree, places: Range<usize>) -> u64 {
    tree.between(places).fold(0, |sum, (key, value)| sum.wrapping_add(digest_of(key, value)))
}

impl Collection {
    #[inline]
    pub(crate) fn is_large(&self) -> bool {
        self.bytes() > LARGE_BYTES
    }

    #[inline]
    pub(crate) fn is_huge(&self) -> bool {
        self.pairs.bytes() > HUGE_BYTES
    }

    /// Charges for the checksum of a value that is removed or replaced. In a collection that is not huge, all
    /// values together are too small to matter.
    #[inline]
    pub(super) fn charge_for_old(&self, value: &[u8]) {
        if self.is_huge() {
            charge_ns(ns_to_check(1, value.len()));
        }
    }

    /// The encoded bytes of the items at these places. Reads no items.
    pub(crate) fn bytes_of(&self, places: &Range<usize>) -> usize {
        self.pairs.bytes_of(places)
    }

    /// How many of the items at these places fit into one portion, whether they are taken from the start or
    /// from the end of the range. At least 1.
    #[inline]
    pub(crate) fn fitting(&self, places: &Range<usize>, portion: Portion) -> usize {
        let fits = |count: usize| {
            let ends = [places.start..places.start + count, places.end - count..places.end];
            self.pairs.bytes() <= portion.bytes || ends.iter().all(|end| self.bytes_of(end) <= portion.bytes)
        };
        let mut count = places.len().min(portion.items);
        while count > 1 && !fits(count) {
            count /= 2;
        }
        count.max(1)
    }

    /// There are two ways to compute the digest after a trim: read the items that are removed, or read
    /// everything that stays. Returns the costs of the two ways.
    fn ways_to_trim(&self, kept: &Range<usize>) -> [u64; 2] {
        let bytes = self.bytes_of(kept);
        let more = self.more.as_deref().map_or(0, |more| ns_to_check(more.len(), more.bytes()));
        let removed = ns_to_check(self.len() - kept.len(), self.pairs.bytes() - bytes);
        [removed, ns_to_check(kept.len(), bytes) + more]
    }

    /// The cost of [`Collection::trim_large`].
    pub(crate) fn trimming_ns(&self, kept: &Range<usize>) -> u64 {
        let [removed, staying] = self.ways_to_trim(kept);
        if self.len() - kept.len() <= TRIMMED_SINGLY_MAX { removed } else { SLICE_NS + removed.min(staying) }
    }

    /// Removes all items of a list or a stream outside of these places. If that frees much memory, returns
    /// the old collection, which another thread must drop.
    #[must_use]
    pub(crate) fn trim_large(&mut self, kept: Range<usize>) -> Option<Self> {
        let (length, is_list) = (self.len(), self.kind == Kind::List);
        if length - kept.len() <= TRIMMED_SINGLY_MAX {
            let remove = if is_list { Self::remove_element } else { Self::remove_entry };
            (kept.end..length).rev().for_each(|place| remove(self, place));
            (0..kept.start).for_each(|_| remove(self, 0));
            return None;
        }
        charge_ns(self.trimming_ns(&kept)).then_some(())?;
        let sum = |places: Range<usize>| match is_list {
            true => Self::digest_of_elements(places.start, self.pairs.between(places).map(|(_, it)| it)),
            false => digest_between(&self.pairs, places),
        };
        let [removed_ns, staying_ns] = self.ways_to_trim(&kept);
        let digest = if removed_ns <= staying_ns {
            self.digest.wrapping_sub(sum(0..kept.start)).wrapping_sub(sum(kept.end..length))
        } else {
            let more = self.more.as_deref().map_or(0, |more| digest_between(more, 0..more.len()));
            sum(kept.clone()).wrapping_add(more)
        };
        let old = self.clone();
        self.digest = if is_list { Self::digest_moved_back(digest, kept.start) } else { digest };
        self.pairs = self.pairs.slice(kept);
        (old.bytes() - self.bytes() > LARGE_BYTES).then_some(old)
    }
}
