//! Measures and cuts out a range of places in logarithmic time, however many pairs the range has, and removes
//! pairs from a range in one pass.

use std::ops::Range;

use triomphe::Arc;

use super::{Below, Content, Node, Pair, Pairs, Tree, join, put};

impl Node {
    /// The encoded bytes of the pairs before this place.
    fn bytes_before(&self, mut place: usize) -> usize {
        if place >= self.pairs {
            return self.bytes;
        }
        let children = match self.below() {
            Below::Leaf(leaf) => return Pairs(leaf).bytes_of(place).start,
            Below::Branch(children) => children,
        };
        let mut bytes = 0;
        for child in children {
            bytes += child.bytes_before(place);
            let Some(later) = place.checked_sub(child.pairs) else { break };
            place = later;
        }
        bytes
    }

    /// A node of the same height with the pairs at these places, of which there is at least one.
    fn slice(&self, places: Range<usize>) -> Self {
        if places.len() == self.pairs {
            return self.clone();
        }
        match self.below() {
            Below::Leaf(leaf) => Self::leaf(
                &leaf[self.bytes_before(places.start)..self.bytes_before(places.end)],
                places.len(),
            ),
            Below::Branch(children) => {
                let mut before = 0;
                let kept = children.iter().filter_map(|child| {
                    let own = |place: usize| place.saturating_sub(before).min(child.pairs);
                    let own = own(places.start)..own(places.end);
                    before += child.pairs;
                    (!own.is_empty()).then(|| child.slice(own))
                });
                Self::branch(kept.collect())
            }
        }
    }

    /// The node can become empty, and its parent must then remove it.
    fn remove_where(&mut self, places: Range<usize>, is_removed: &mut dyn FnMut(Pair<'_>) -> bool) {
        let children = match &mut self.content {
            Content::Leaf(leaf) => {
                let pairs = Pairs(&leaf[..self.bytes]).enumerate();
                let kept = pairs.filter(|(place, pair)| !places.contains(place) || !is_removed(*pair));
                let (mut bytes, mut count) = (Vec::with_capacity(self.bytes), 0);
                for (_, pair) in kept {
                    put(&mut bytes, pair);
                    count += 1;
                }
                if count < self.pairs {
                    *self = Self::leaf(&bytes, count);
                }
                return;
            }
            Content::Branch(children) => Arc::make_mut(children),
        };
        let mut before = 0;
        for child in children.iter_mut() {
            let own = |place: usize| place.saturating_sub(before).min(child.pairs);
            let own = own(places.start)..own(places.end);
            before += child.pairs;
            if !own.is_empty() {
                child.remove_where(own, is_removed);
            }
        }
        children.retain(|child| child.pairs > 0);
        // From the end, because a join moves the later children.
        (0..children.len()).rev().for_each(|place| join(children, place));
        self.count();
    }
}

impl Tree {
    /// The encoded bytes of the pairs at these places. The result does not depend on the shape of the tree,
    /// so a cost may depend on it.
    pub(crate) fn bytes_of(&self, places: &Range<usize>) -> usize {
        self.0.bytes_before(places.end).saturating_sub(self.0.bytes_before(places.start))
    }

    /// A tree with the pairs at these places. It shares all nodes but those at its two ends with this tree.
    pub(crate) fn slice(&self, places: Range<usize>) -> Self {
        assert!(places.end <= self.len(), "there is no such place");
        let mut tree = if places.is_empty() { Self::default() } else { Self(self.0.slice(places)) };
        tree.lower_root();
        tree
    }

    /// Passes the pairs at these places to `is_removed` in their order, and removes those that it chooses.
    pub(crate) fn remove_where(
        &mut self,
        places: Range<usize>,
        mut is_removed: impl FnMut(Pair<'_>) -> bool,
    ) {
        self.0.remove_where(places, &mut is_removed);
        self.lower_root();
    }
}
