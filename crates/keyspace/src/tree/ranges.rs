//! Measures and cuts out a range of places in logarithmic time, however many pairs the range has.

use std::ops::Range;

use super::{Below, Node, Pairs, Tree};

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
}
