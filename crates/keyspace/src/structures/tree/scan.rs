//! Reads many pairs of a tree quickly. The leaves lie anywhere in memory, so the processor cannot foresee
//! which bytes come next.

use std::hint::select_unpredictable;

use quorate_search::prefetch;

use super::{Below, CACHE_LINE_BYTES, CHILDREN_MAX, LEAF_BYTES_MAX, Node, Pair, Pairs, Tree, head_of};

/// The visit of a pair of up to this many bytes is too short to hide the wait for memory. So the visitor
/// fetches the pair after the next one.
const QUICK_PAIR_BYTES_MAX: usize = 2_560;

impl Tree {
    /// Passes all pairs to `visit` in their order, until it fails. The second argument has bytes that are
    /// read soon, so that `visit` can fetch them into the processor's cache.
    pub(crate) fn try_each<'a, E>(
        &'a self,
        visit: &mut impl FnMut(Pair<'a>, &'a [u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        self.0.try_each(&[], visit)
    }

    /// Among sorted keys: the pairs whose keys begin with one of these big-endian numbers, in any order. The
    /// searches advance in turn, so that their waits for memory overlap.
    pub(crate) fn with_heads(&self, heads: &[u64]) -> Vec<Pair<'_>> {
        let (mut searches, mut found) = (self.leaves_for(heads), Vec::with_capacity(heads.len()));
        while !searches.is_empty() {
            // In a short loop, the processor can look for several pages of memory at once.
            searches.iter().for_each(|(_, rest)| prefetch(rest.0.first()));
            searches.retain_mut(|(head, rest)| {
                let Some(pair) = rest.next().filter(|(key, _)| head_of(key) <= *head) else { return false };
                if head_of(pair.0) == *head {
                    found.push(pair);
                }
                !rest.0.is_empty()
            });
        }
        found
    }

    /// For each head, the leaves that can have keys with it. All searches descend together, level by level.
    fn leaves_for(&self, heads: &[u64]) -> Vec<(u64, Pairs<'_>)> {
        let mut nodes = Vec::from_iter(heads.iter().map(|head| (*head, &self.0)));
        let (mut branches, mut leaves) =
            (Vec::with_capacity(heads.len()), Vec::with_capacity(2 * heads.len()));
        while !nodes.is_empty() {
            for (head, node) in nodes.drain(..) {
                match node.below() {
                    Below::Leaf(leaf) => leaves.push((head, Pairs(leaf))),
                    Below::Branch([]) => {}
                    Below::Branch(children) => branches.push((head, children, 0)),
                }
            }
            // One step of each binary search in turn. No jump depends on a comparison.
            for step in (0..CHILDREN_MAX.ilog2()).rev().map(|bit| 1 << bit) {
                for (head, children, first) in &mut branches {
                    let tried = (*first + step).min(children.len() - 1);
                    *first = select_unpredictable(children[tried].head < *head, tried, *first);
                }
            }
            for (head, children, first) in branches.drain(..) {
                let possible = children[first..].iter().take_while(|child| child.head <= head);
                possible.for_each(|child| nodes.push((head, child)));
            }
        }
        leaves
    }
}

impl Node {
    fn first_leaf(&self) -> &[u8] {
        match self.below() {
            Below::Leaf(leaf) => leaf,
            Below::Branch(children) => children.first().map_or(&[], Self::first_leaf),
        }
    }

    fn try_each<'a, E>(
        &'a self,
        next_leaf: &'a [u8],
        visit: &mut impl FnMut(Pair<'a>, &'a [u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        match self.below() {
            Below::Leaf(leaf) => {
                // Short pairs leave `visit` no time to fetch anything.
                if next_leaf.len() <= LEAF_BYTES_MAX {
                    next_leaf.chunks(CACHE_LINE_BYTES).for_each(|line| prefetch(line.first()));
                }
                let mut rest = Pairs(leaf);
                while let (bytes_before, Some(pair)) = (rest.0.len(), rest.next()) {
                    visit(pair, upcoming(bytes_before - rest.0.len(), rest.0, next_leaf))?;
                }
                Ok(())
            }
            Below::Branch(children) => children.iter().enumerate().try_for_each(|(place, child)| {
                child.try_each(children.get(place + 1).map_or(next_leaf, Self::first_leaf), visit)
            }),
        }
    }
}

/// The bytes to fetch while a pair is visited. This guesses that the next pair has the same size, because
/// reading its size would wait for memory. A wrong guess only costs time.
#[inline]
fn upcoming<'a>(pair_bytes: usize, rest_of_leaf: &'a [u8], next_leaf: &'a [u8]) -> &'a [u8] {
    let skipped = if pair_bytes <= QUICK_PAIR_BYTES_MAX { pair_bytes } else { 0 };
    match rest_of_leaf.len() {
        0 => next_leaf.get(skipped..).unwrap_or(next_leaf),
        // Only one more pair fits.
        left if left <= skipped + skipped / 2 => next_leaf,
        _ => &rest_of_leaf[skipped..],
    }
}
