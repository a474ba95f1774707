//! Reads all pairs of a tree quickly. The leaves lie anywhere in memory, so the processor cannot foresee
//! which bytes come next.

use super::{Below, Node, Pair, Pairs, Tree};

impl Tree {
    /// Passes all pairs to `visit` in their order, until it fails. The second argument has bytes that are
    /// read soon, so that `visit` can fetch them into the processor's cache.
    pub(crate) fn try_each<'a, E>(
        &'a self,
        visit: &mut impl FnMut(Pair<'a>, &'a [u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        self.0.try_each(&[], visit)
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
            Below::Leaf(leaf) => Pairs(leaf).try_for_each(|pair| visit(pair, next_leaf)),
            Below::Branch(children) => children.iter().enumerate().try_for_each(|(place, child)| {
                // Finding the page of an address takes longer than reading one leaf.
                quorate_search::prefetch(
                    children.get(place + 3).and_then(|later| later.first_leaf().first()),
                );
                child.try_each(children.get(place + 1).map_or(next_leaf, Self::first_leaf), visit)
            }),
        }
    }
}
