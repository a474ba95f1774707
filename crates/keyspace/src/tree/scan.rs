//! Reads all pairs of a tree quickly. The leaves lie anywhere in memory, so the processor cannot foresee
//! which bytes come next.

use quorate_search::prefetch;

use super::{Below, Node, Pair, Pairs, Tree, WIDE_LEAF_BYTES_MAX};

/// The size of a page of virtual memory.
const PAGE_BYTES: usize = 4_096;
/// The number of leaves whose pages are looked up together.
const LEAVES_AHEAD: usize = 8;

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

    /// Finding a page of memory can take longer than reading it. The processor can look for several at once.
    fn prefetch_pages(&self) {
        let leaf = self.first_leaf();
        leaf.iter().take(WIDE_LEAF_BYTES_MAX).step_by(PAGE_BYTES).for_each(|byte| prefetch(Some(byte)));
        prefetch(leaf.last());
    }

    fn try_each<'a, E>(
        &'a self,
        next_leaf: &'a [u8],
        visit: &mut impl FnMut(Pair<'a>, &'a [u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        match self.below() {
            Below::Leaf(leaf) => {
                let mut rest = Pairs(leaf);
                while let Some(pair) = rest.next() {
                    visit(pair, if rest.0.is_empty() { next_leaf } else { rest.0 })?;
                }
                Ok(())
            }
            Below::Branch(children) => children.iter().enumerate().try_for_each(|(place, child)| {
                if place % LEAVES_AHEAD == 0 {
                    children.iter().skip(place + 1).take(LEAVES_AHEAD).for_each(Self::prefetch_pages);
                }
                child.try_each(children.get(place + 1).map_or(next_leaf, Self::first_leaf), visit)
            }),
        }
    }
}
