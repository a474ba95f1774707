//! Builds a tree from pairs that arrive in their order, which is much faster than inserting them.

use super::{ARC_BYTES, CHILDREN_MAX, LEAF_BYTES_MAX, Node, Pair, Tree, put};

/// Leaves get these size classes of jemalloc in turn. If all leaves had the same size, the first random
/// changes would move all of them to other classes. No leaf would fill their gaps, and a large collection
/// would need two thirds more memory for a while.
const LEAF_SIZES: [usize; 5] = [LEAF_BYTES_MAX + ARC_BYTES, 1_024, 896, 768, 640];

/// Besides the tree, a builder holds only one unfinished leaf, and one unfinished branch at each height.
#[derive(Default)]
pub(crate) struct TreeBuilder {
    leaf: Vec<u8>,
    /// The number of pairs in `leaf`.
    pairs: usize,
    /// The place in [`LEAF_SIZES`] for `leaf`.
    turn: usize,
    /// The nodes that have no parent yet, by their height. None of the lists is empty.
    nodes: Vec<Vec<Node>>,
}

impl TreeBuilder {
    /// Appends one pair, which `write` encodes as [`put`] does.
    #[inline]
    pub(crate) fn add(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        self.add_within(LEAF_SIZES[self.turn] - ARC_BYTES, write);
    }

    /// Like [`TreeBuilder::add`], with another size of the leaves.
    #[inline]
    pub(crate) fn add_within(&mut self, leaf_bytes_max: usize, write: impl FnOnce(&mut Vec<u8>)) {
        let before = self.leaf.len();
        write(&mut self.leaf);
        if self.leaf.len() > leaf_bytes_max && self.pairs > 0 {
            self.add_node(0, Node::leaf(&self.leaf[..before], self.pairs));
            self.leaf.drain(..before);
            self.pairs = 0;
            self.turn = (self.turn + 1) % LEAF_SIZES.len();
        }
        self.pairs += 1;
    }

    fn add_node(&mut self, height: usize, node: Node) {
        let Some(nodes) = self.nodes.get_mut(height) else { return self.nodes.push(vec![node]) };
        if nodes.len() < CHILDREN_MAX {
            return nodes.push(node);
        }
        let full = std::mem::replace(nodes, vec![node]);
        self.add_node(height + 1, Node::branch(full));
    }

    pub(crate) fn finish(mut self) -> Tree {
        let (mut last, mut height) = (Node::leaf(&self.leaf, self.pairs), 0);
        while height < self.nodes.len() {
            self.add_node(height, last);
            let mut children = std::mem::take(&mut self.nodes[height]);
            children.shrink_to_fit();
            (last, height) = (Node::branch(children), height + 1);
        }
        Tree(last)
    }
}

impl Tree {
    pub(crate) fn of<'a>(pairs: impl Iterator<Item = Pair<'a>>) -> Self {
        let mut builder = TreeBuilder::default();
        pairs.for_each(|pair| builder.add(|out| put(out, pair)));
        builder.finish()
    }
}
