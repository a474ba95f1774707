//! Lists. Each element is a pair with an empty key. The digest of a list depends on the order of the
//! elements.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use std::ops::Range;

use super::{Collection, Kind, digest_of};
use crate::basics::costs::{CHANGED_ITEM_NS, FOUND_NS, charge_for};
use crate::basics::data_budget::{charge_bytes, is_exceeded};
use crate::structures::tree::Tree;

/// The digest of an element is multiplied by this number once for each element before it, so that the digest
/// of a list depends on the order.
pub(super) const PLACE_FACTOR: u64 = 0x9e37_79b9_7f4a_7c15;
/// `PLACE_FACTOR * PLACE_FACTOR_INVERSE == 1`, modulo 2^64.
const PLACE_FACTOR_INVERSE: u64 = inverse(PLACE_FACTOR);
/// If more elements than this are removed from the middle of a list, the list is rebuilt.
///
/// **Part of the log format:** removing elements one by one and rebuilding have different costs.
const REMOVED_SINGLY_MAX: usize = 8;
/// A list is rebuilt if more than about 1/16 of its elements are removed from the ends, because rebuilding is
/// then faster. Trimming a stream and removing expired hash fields use this threshold, too.
///
/// **Part of the log format:** removing elements one by one and rebuilding have different costs.
pub(super) const REMOVED_PART: usize = 16;
/// The most elements that a search reads at once. **Part of the log format**, because they are charged.
const SEARCHED_MAX: usize = 1_024;

/// The multiplicative inverse of an odd number, modulo 2^64. Each step doubles the number of correct bits.
const fn inverse(odd: u64) -> u64 {
    let mut result = odd;
    let mut bits = 3;
    while bits < 64 {
        result = result.wrapping_mul(2u64.wrapping_sub(odd.wrapping_mul(result)));
        bits *= 2;
    }
    result
}

/// `base.wrapping_pow`, but for an exponent of any size: a list can have more than 2^32 elements.
fn power(mut base: u64, mut exponent: usize) -> u64 {
    let mut result = 1u64;
    while exponent > 0 {
        if exponent % 2 == 1 {
            result = result.wrapping_mul(base);
        }
        (base, exponent) = (base.wrapping_mul(base), exponent / 2);
    }
    result
}

fn place_factor(place: usize) -> u64 {
    power(PLACE_FACTOR, place)
}

impl Collection {
    /// A list of these elements.
    pub(super) fn list<'a>(seed: u64, elements: impl Iterator<Item = &'a [u8]>) -> Self {
        let mut list = Self::new(Kind::List, seed);
        let (mut digest, mut factor) = (0u64, 1u64);
        list.pairs = Tree::of(elements.map(|element| {
            digest = digest.wrapping_add(digest_of(&[], element).wrapping_mul(factor));
            factor = factor.wrapping_mul(PLACE_FACTOR);
            (&b""[..], element)
        }));
        list.digest = digest;
        list
    }

    /// A list of these elements.
    pub(crate) fn of_elements(seed: u64, elements: &[Vec<u8>]) -> Self {
        Self::list(seed, elements.iter().map(Vec::as_slice))
    }

    /// Appends elements to a list that is empty.
    pub(crate) fn append_elements(&mut self, elements: &[&[u8]]) {
        *self = Self::list(self.seed, elements.iter().copied());
    }

    /// Rebuilds the list, as if `left` was pushed at its left end, and `right` at its right end.
    pub(crate) fn rebuild_between(&mut self, left: &[&[u8]], right: &[&[u8]]) {
        let all = left.iter().rev().copied().chain(self.elements(0..self.len())).chain(right.iter().copied());
        *self = Self::list(self.seed, all);
    }

    pub(crate) fn element(&self, place: usize) -> Option<&[u8]> {
        charge_for(FOUND_NS, 0);
        self.pairs.get(place).map(|(_, element)| element)
    }

    pub(crate) fn elements(&self, places: Range<usize>) -> impl ExactSizeIterator<Item = &[u8]> {
        self.between(places).map(|(_, element)| element)
    }

    /// The places among `places` that have this element, from the first place on or from the last place on.
    /// Reads, and is charged for, only about as many elements as it has to.
    pub(crate) fn places_of_element<'a>(
        &'a self,
        element: &'a [u8],
        places: Range<usize>,
        is_reversed: bool,
    ) -> impl Iterator<Item = usize> + 'a {
        let mut rest = places;
        let mut step = 1;
        // A tree is read forwards, so the search takes parts of growing length.
        let parts = std::iter::from_fn(move || {
            let length = step.min(rest.len());
            step = SEARCHED_MAX.min(2 * step);
            let part =
                if is_reversed { rest.end - length..rest.end } else { rest.start..rest.start + length };
            rest = if is_reversed { rest.start..part.start } else { part.end..rest.end };
            (length > 0 && !is_exceeded()).then_some(part)
        });
        parts.flat_map(move |part| {
            let elements = self.elements(part.clone()).zip(part);
            let mut found: Vec<_> =
                elements.filter(|(other, _)| *other == element).map(|(_, at)| at).collect();
            charge_bytes(found.len() * size_of::<u64>());
            if is_reversed {
                found.reverse();
            }
            found
        })
    }

    /// The part of the digest that belongs to these elements, if the first of them is at this place.
    pub(super) fn digest_of_elements<'a>(place: usize, elements: impl Iterator<Item = &'a [u8]>) -> u64 {
        let mut factor = place_factor(place);
        elements.fold(0u64, |sum, element| {
            let part = digest_of(&[], element).wrapping_mul(factor);
            factor = factor.wrapping_mul(PLACE_FACTOR);
            sum.wrapping_add(part)
        })
    }

    /// The digest of some elements after `count` elements before them were removed.
    pub(super) fn digest_moved_back(digest: u64, count: usize) -> u64 {
        digest.wrapping_mul(power(PLACE_FACTOR_INVERSE, count))
    }

    /// The digest of an element that is removed or replaced.
    fn old_digest(&self, at: usize) -> u64 {
        self.element(at).inspect(|old| self.charge_for_old(old)).map_or(0, |old| digest_of(&[], old))
    }

    /// The part of the digest that belongs to the elements before this place.
    #[inline]
    fn digest_before(&self, place: usize) -> u64 {
        if place == 0 || place == self.len() {
            // Nearly all changes are at an end. The cost equals that of an empty `sum` below.
            charge_for(FOUND_NS, 0);
            return if place == 0 { 0 } else { self.digest };
        }
        let sum = |places: Range<usize>| Self::digest_of_elements(places.start, self.elements(places));
        match place <= self.len() / 2 {
            true => sum(0..place),
            false => self.digest.wrapping_sub(sum(place..self.len())),
        }
    }

    /// Inserts an element before the element at this place.
    pub(crate) fn insert_element(&mut self, at: usize, element: &[u8]) {
        if !charge_for(CHANGED_ITEM_NS, element.len()) {
            return;
        }
        let before = self.digest_before(at);
        let own = digest_of(&[], element).wrapping_mul(place_factor(at));
        let after = self.digest.wrapping_sub(before).wrapping_mul(PLACE_FACTOR);
        self.digest = before.wrapping_add(own).wrapping_add(after);
        self.pairs.insert(at, (&[], element));
    }

    pub(crate) fn replace_element(&mut self, at: usize, element: &[u8]) {
        if !charge_for(CHANGED_ITEM_NS, element.len()) {
            return;
        }
        let old = self.old_digest(at);
        let change = digest_of(&[], element).wrapping_sub(old).wrapping_mul(place_factor(at));
        self.digest = self.digest.wrapping_add(change);
        self.pairs.replace(at, (&[], element));
    }

    pub(crate) fn remove_element(&mut self, at: usize) {
        if !charge_for(CHANGED_ITEM_NS, 0) {
            return;
        }
        let before = self.digest_before(at);
        let own = self.old_digest(at).wrapping_mul(place_factor(at));
        let after = self.digest.wrapping_sub(before).wrapping_sub(own).wrapping_mul(PLACE_FACTOR_INVERSE);
        self.digest = before.wrapping_add(after);
        self.pairs.remove(at);
    }

    /// Removes all elements outside of these places.
    pub(crate) fn keep(&mut self, kept: Range<usize>) {
        if self.are_few_outside(&kept) {
            (kept.end..self.len()).rev().for_each(|place| self.remove_element(place));
            (0..kept.start).for_each(|_| self.remove_element(0));
        } else {
            *self = Self::list(self.seed, self.elements(kept));
        }
    }

    /// The estimated work of [`Collection::keep`].
    pub(crate) fn work_to_keep(&self, kept: &Range<usize>) -> u64 {
        let work =
            if self.are_few_outside(kept) { (self.len() - kept.len()) * REMOVED_PART } else { kept.len() };
        work as u64 + 1
    }

    pub(super) fn are_few_outside(&self, kept: &Range<usize>) -> bool {
        (self.len() - kept.len()) * REMOVED_PART <= kept.len()
    }

    /// Removes the elements at these places, which are in ascending order.
    pub(crate) fn remove_elements(&mut self, places: &[usize]) {
        if places.len() <= REMOVED_SINGLY_MAX || self.is_huge() {
            places.iter().rev().for_each(|place| self.remove_element(*place));
            return;
        }
        let mut removed = places.iter().peekable();
        let all = self.elements(0..self.len()).enumerate();
        let kept = all.filter(|(place, _)| removed.next_if_eq(&place).is_none());
        *self = Self::list(self.seed, kept.map(|(_, element)| element));
    }
}
