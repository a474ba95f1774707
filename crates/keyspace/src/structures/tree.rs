//! A sequence of pairs of byte strings, which stores every type of collection. Clones share their memory: a
//! snapshot copies nothing, and the next change copies only the path from the root to one leaf.
//!
//! This is a B+ tree in which each node knows how many pairs are below it, so a pair can also be found by its
//! *place* (its index). The caller decides whether the keys are sorted.

mod builder;
mod pairs;
mod ranges;
mod scan;

use std::fmt;
use std::ops::Range;

use quorate_search::prefetch;
use triomphe::Arc;

pub(crate) use builder::TreeBuilder;
pub(crate) use pairs::{Pairs, pair_bytes, put, put_length, take_length};
use pairs::{digits, head_of};

/// The reference count of an [`Arc`].
const ARC_BYTES: usize = size_of::<usize>();
/// The smallest distance between two size classes of jemalloc.
const SIZE_STEP_BYTES: usize = 16;
/// The most bytes of a leaf with several pairs. With the reference count added, this size and
/// `APPENDED_BYTES_MAX` are size classes of jemalloc, so they waste no memory.
pub(crate) const LEAF_BYTES_MAX: usize = 1_280 - ARC_BYTES;
/// The most bytes of a leaf in a tree whose large pairs are all read again and again. If each pair had a leaf
/// of its own somewhere in memory, that would take a third longer.
pub(crate) const WIDE_LEAF_BYTES_MAX: usize = 14_336 - ARC_BYTES;
/// The last leaf can grow to this size if pairs are appended, which saves memory. Such a leaf is one page,
/// which any size class can reuse. Smaller leaves share their pages until the last of them has moved, so
/// random changes of a long stream would need up to twice its memory for a while.
const APPENDED_BYTES_MAX: usize = 4_096 - ARC_BYTES;
static UNUSED: [u8; APPENDED_BYTES_MAX] = [0; APPENDED_BYTES_MAX];
/// Two leaves next to each other are joined if the result is not larger than this.
const JOINED_BYTES_MAX: usize = LEAF_BYTES_MAX * 7 / 8;
/// The most children of a branch. A larger branch is split.
const CHILDREN_MAX: usize = 32;
const JOINED_CHILDREN_MAX: usize = CHILDREN_MAX * 3 / 4;
const CACHE_LINE_BYTES: usize = 64;

/// A key and a value.
pub(crate) type Pair<'a> = (&'a [u8], &'a [u8]);

/// A B+ tree of pairs of byte strings.
#[derive(Clone, Default)]
pub(crate) struct Tree(Node);

#[derive(Clone)]
struct Node {
    /// The number of pairs below this node.
    pairs: usize,
    /// The number of bytes in all leaves below this node.
    bytes: usize,
    /// The first bytes of the first key. They usually decide a search without looking at the leaf.
    head: u64,
    content: Content,
}

#[derive(Clone)]
enum Content {
    /// Pairs as [`put`] encodes them, followed by spare bytes so that most changes need no allocation.
    Leaf(Arc<[u8]>),
    Branch(Arc<Vec<Node>>),
}

/// A borrowed view of [`Content`].
enum Below<'a> {
    Leaf(&'a [u8]),
    Branch(&'a [Node]),
}

/// An iterator over the pairs in a range of places.
pub(crate) struct Between<'a> {
    tree: &'a Tree,
    places: Range<usize>,
    leaf: Pairs<'a>,
}

/// One change of a leaf.
pub(crate) struct Change<'a> {
    pub(crate) at: usize,
    /// Whether the pair at this place is removed.
    pub(crate) removes: bool,
    pub(crate) put: Option<Pair<'a>>,
    /// The leaf is split if it becomes larger.
    pub(crate) leaf_bytes_max: usize,
}

/// Whether a node is the first or last at its depth. Sorted input fills such nodes completely.
#[derive(Clone, Copy)]
struct Edges {
    is_first: bool,
    is_last: bool,
}

/// The size of a leaf's allocation: jemalloc has four sizes between two powers of two. A leaf with a large
/// pair gets no spare room.
fn room_for(bytes: usize) -> usize {
    if bytes > APPENDED_BYTES_MAX {
        return bytes;
    }
    let all = bytes + ARC_BYTES;
    all.next_multiple_of((all.next_power_of_two() / 8).max(SIZE_STEP_BYTES)) - ARC_BYTES
}

impl Default for Node {
    fn default() -> Self {
        Self::leaf(&[], 0)
    }
}

impl Node {
    fn leaf(bytes: &[u8], pairs: usize) -> Self {
        let head = Pairs(bytes).next().map_or(0, |(key, _)| head_of(key));
        let mut leaf: Arc<[u8]> = match UNUSED.get(..room_for(bytes.len())) {
            Some(unused) => unused.into(),
            None => bytes.into(),
        };
        if let Some(new) = Arc::get_mut(&mut leaf) {
            new[..bytes.len()].copy_from_slice(bytes);
        }
        Self { pairs, bytes: bytes.len(), head, content: Content::Leaf(leaf) }
    }

    fn below(&self) -> Below<'_> {
        match &self.content {
            Content::Leaf(leaf) => Below::Leaf(&leaf[..self.bytes]),
            Content::Branch(children) => Below::Branch(children),
        }
    }

    fn branch(children: Vec<Self>) -> Self {
        let mut node = Self { pairs: 0, bytes: 0, head: 0, content: Content::Branch(Arc::new(children)) };
        node.count();
        node
    }

    /// Updates what a branch knows about its children.
    fn count(&mut self) {
        if let Content::Branch(children) = &self.content {
            self.pairs = children.iter().map(|child| child.pairs).sum();
            self.bytes = children.iter().map(|child| child.bytes).sum();
            self.head = children.first().map_or(0, |child| child.head);
        }
    }

    fn first_key(&self) -> &[u8] {
        match self.below() {
            Below::Leaf(leaf) => Pairs(leaf).next().map_or(&[], |(key, _)| key),
            Below::Branch(children) => children.first().map_or(&[], Self::first_key),
        }
    }

    /// Changes a leaf in place, if its allocation has the right size and is not shared. Returns whether it
    /// did.
    fn change_in_place(&mut self, change: &Change<'_>, old: Range<usize>) -> bool {
        let Content::Leaf(leaf) = &mut self.content else { return false };
        let new = change.put.map_or(0, |(key, value)| pair_bytes(key.len(), value.len()));
        let bytes = self.bytes - old.len() + new;
        if room_for(bytes) != leaf.len() {
            return false;
        }
        let Some(leaf) = Arc::get_mut(leaf) else { return false };
        let place = old.start..old.start + new;
        leaf.copy_within(old.end..self.bytes, place.end);
        if let Some((key, value)) = change.put {
            let (rest, new_value) = leaf[place].split_at_mut(new - value.len());
            let (lengths, new_key) = rest.split_at_mut(rest.len() - key.len());
            lengths
                .iter_mut()
                .zip(digits(key.len()).chain(digits(value.len())))
                .for_each(|(to, it)| *to = it);
            new_key.copy_from_slice(key);
            new_value.copy_from_slice(value);
        }
        self.pairs = self.pairs + usize::from(change.put.is_some()) - usize::from(change.removes);
        self.bytes = bytes;
        if change.at == 0 {
            self.head = head_of(change.put.map_or_else(|| self.first_key(), |(key, _)| key));
        }
        true
    }

    /// The new leaves that replace this leaf after a change.
    fn changed_leaf(&self, change: &Change<'_>, old: Range<usize>, edges: Edges) -> Vec<Self> {
        let Below::Leaf(leaf) = self.below() else { return Vec::new() };
        let Change { at, removes, put: new, leaf_bytes_max } = change;
        let room = new.map_or(0, |(key, value)| key.len() + value.len() + 20);
        let mut bytes = Vec::with_capacity(leaf.len() + room);
        bytes.extend_from_slice(&leaf[..old.start]);
        if let Some(pair) = new {
            put(&mut bytes, *pair);
        }
        let after_new = bytes.len();
        bytes.extend_from_slice(&leaf[old.end..]);
        let pairs = self.pairs - usize::from(*removes) + usize::from(new.is_some());
        // A leaf of appended pairs that does not grow keeps its size class. Its copy can then fill the gap of
        // a leaf that a snapshot has released.
        if bytes.len() <= leaf.len().max(*leaf_bytes_max) || pairs == 1 {
            return vec![Self::leaf(&bytes, pairs)];
        }
        let mut leaves = Vec::new();
        if edges.is_last && at + 1 == pairs && !removes {
            if bytes.len() <= APPENDED_BYTES_MAX {
                return vec![Self::leaf(&bytes, pairs)];
            }
            leaves.push(self.clone());
            leaves.push(Self::leaf(&bytes[old.start..], 1));
        } else if edges.is_first && *at == 0 && new.is_some() {
            cut(&bytes[..after_new], 1, *leaf_bytes_max, &mut leaves);
            cut(&bytes[after_new..], pairs - 1, *leaf_bytes_max, &mut leaves);
        } else {
            cut(&bytes, pairs, *leaf_bytes_max, &mut leaves);
        }
        leaves
    }

    /// Changes one pair. If this node is split, returns the new nodes that follow it.
    fn change(&mut self, change: &Change<'_>, edges: Edges) -> Vec<Self> {
        let children = match &mut self.content {
            Content::Leaf(leaf) => {
                let old = change.old_bytes(&leaf[..self.bytes], self.pairs);
                if self.change_in_place(change, old.clone()) {
                    return Vec::new();
                }
                let mut leaves = self.changed_leaf(change, old, edges).into_iter();
                *self = leaves.next().unwrap_or_default();
                return leaves.collect();
            }
            Content::Branch(children) => Arc::make_mut(children),
        };
        // A new pair between two nodes belongs to the first one.
        let step = usize::from(!change.removes && change.at > 0);
        let (place, at) = child_at(children, self.pairs, change.at - step).expect("the place exists");
        let at = at + step;
        let is_last = place + 1 == children.len();
        let below = Edges { is_first: edges.is_first && place == 0, is_last: edges.is_last && is_last };
        self.bytes -= children[place].bytes;
        let new = children[place].change(&Change { at, ..*change }, below);
        self.bytes += children[place].bytes;
        self.pairs = self.pairs + usize::from(change.put.is_some()) - usize::from(change.removes);
        if !new.is_empty() {
            self.bytes += new.iter().map(|node| node.bytes).sum::<usize>();
            children.splice(place + 1..place + 1, new);
        } else if change.removes {
            join(children, place);
        }
        self.head = children.first().map_or(0, |child| child.head);
        if children.len() <= CHILDREN_MAX {
            return Vec::new();
        }
        let cut = if below.is_last { children.len() - 1 } else { children.len() / 2 };
        let next = Self::branch(children.split_off(cut));
        children.shrink_to_fit();
        self.count();
        vec![next]
    }
}

impl Change<'_> {
    /// The bytes that the change removes from a leaf. For an insertion, an empty range at the new pair's
    /// offset.
    fn old_bytes(&self, leaf: &[u8], pairs: usize) -> Range<usize> {
        if self.at == pairs {
            return leaf.len()..leaf.len();
        }
        if self.at == 0 && !self.removes {
            return 0..0;
        }
        let old = Pairs(leaf).bytes_of(self.at);
        old.start..if self.removes { old.end } else { old.start }
    }
}

/// Finds the pair at `place` in a branch with `pairs` pairs. Returns the index of its child, and its place in
/// that child. The search begins at the nearer end, because queues use both ends.
#[inline]
fn child_at(children: &[Node], pairs: usize, place: usize) -> Option<(usize, usize)> {
    if place <= pairs / 2 {
        let mut end = 0;
        let index = children.iter().position(|child| {
            end += child.pairs;
            place < end
        })?;
        return Some((index, place + children[index].pairs - end));
    }
    let mut start = pairs;
    let index = children.iter().rposition(|child| {
        start -= child.pairs;
        start <= place
    })?;
    (place < pairs).then_some((index, place - start))
}

/// Divides pairs into leaves that are not too large.
fn cut(bytes: &[u8], pairs: usize, bytes_max: usize, leaves: &mut Vec<Node>) {
    if bytes.len() <= bytes_max || pairs == 1 {
        leaves.push(Node::leaf(bytes, pairs));
        return;
    }
    let mut rest = Pairs(bytes);
    let ends = (1..pairs).map(|count| {
        rest.next();
        (count, bytes.len() - rest.0.len())
    });
    let middle = ends.min_by_key(|(_, end)| end.abs_diff(bytes.len() / 2));
    let (count, end) = middle.expect("there are at least two pairs");
    cut(&bytes[..end], count, bytes_max, leaves);
    cut(&bytes[end..], pairs - count, bytes_max, leaves);
}

/// Removes the child at this place if it has become empty, or joins it with a neighbour if both fit.
fn join(children: &mut Vec<Node>, place: usize) {
    if children[place].pairs == 0 {
        children.remove(place);
        return;
    }
    for first in [place, place.wrapping_sub(1)] {
        let Some([one, other]) = children.get(first..).and_then(|from| from.first_chunk()) else { continue };
        let joined = match (one.below(), other.below()) {
            (Below::Leaf(a), Below::Leaf(b)) if a.len() + b.len() <= JOINED_BYTES_MAX => {
                Node::leaf(&[a, b].concat(), one.pairs + other.pairs)
            }
            (Below::Branch(a), Below::Branch(b)) if a.len() + b.len() <= JOINED_CHILDREN_MAX => {
                Node::branch(a.iter().chain(b.iter()).cloned().collect())
            }
            _ => continue,
        };
        children[first] = joined;
        children.remove(first + 1);
        return;
    }
}

impl Tree {
    /// A tree of encoded pairs that fit in one leaf.
    pub(crate) fn of_small(bytes: &[u8], pairs: usize) -> Self {
        debug_assert!(bytes.len() <= APPENDED_BYTES_MAX, "a small collection has one leaf");
        Self(Node::leaf(bytes, pairs))
    }

    /// Appends all encoded pairs.
    pub(crate) fn write_to(&self, out: &mut Vec<u8>) {
        let (start, mut piece) = (out.len(), self.piece_at(0));
        while !piece.is_empty() {
            out.extend_from_slice(piece);
            piece = self.piece_at(out.len() - start);
        }
    }

    /// The number of pairs.
    pub(crate) fn len(&self) -> usize {
        self.0.pairs
    }

    /// Bytes of all pairs with their lengths.
    pub(crate) fn bytes(&self) -> usize {
        self.0.bytes
    }

    /// The encoded pairs from the byte `offset` to the end of the leaf that contains that byte.
    pub(crate) fn piece_at(&self, mut offset: usize) -> &[u8] {
        let mut node = &self.0;
        loop {
            match node.below() {
                Below::Leaf(leaf) => return leaf.get(offset..).unwrap_or_default(),
                Below::Branch(children) => {
                    let mut children = children.iter();
                    let Some(next) = children.find(|child| {
                        let is_here = offset < child.bytes;
                        offset -= if is_here { 0 } else { child.bytes };
                        is_here
                    }) else {
                        return &[];
                    };
                    node = next;
                }
            }
        }
    }

    /// The place of a key among sorted keys: `Ok` if it exists, otherwise `Err` with the place where it
    /// belongs.
    pub(crate) fn find(&self, key: &[u8]) -> Result<usize, usize> {
        self.search(key).map(|(place, _)| place)
    }

    /// Like `find`, but also returns the value.
    pub(crate) fn search(&self, key: &[u8]) -> Result<(usize, &[u8]), usize> {
        let (mut node, mut before, head) = (&self.0, 0, head_of(key));
        loop {
            match node.below() {
                Below::Leaf(leaf) => {
                    // Otherwise the search would wait for one cache line after the other.
                    leaf.iter().step_by(CACHE_LINE_BYTES).for_each(|byte| prefetch(Some(byte)));
                    let mut pairs = Pairs(leaf);
                    let passed = pairs.pass_short(|_, start| start < head);
                    let found = (passed..).zip(pairs).find(|(_, (other, _))| {
                        head_of(other).cmp(&head).then_with(|| other.cmp(&key)).is_ge()
                    });
                    return match found {
                        Some((place, (other, value))) if other == key => Ok((before + place, value)),
                        Some((place, _)) => Err(before + place),
                        None => Err(before + node.pairs),
                    };
                }
                Below::Branch(children) => {
                    let begins_before =
                        |child: &Node| child.head < head || child.head == head && child.first_key() <= key;
                    let place = children.partition_point(begins_before).saturating_sub(1);
                    before += children[..place].iter().map(|child| child.pairs).sum::<usize>();
                    node = &children[place];
                }
            }
        }
    }

    /// The value of a key among sorted keys.
    pub(crate) fn value(&self, key: &[u8]) -> Option<&[u8]> {
        self.search(key).ok().map(|(_, value)| value)
    }

    /// The pair at a place.
    pub(crate) fn get(&self, place: usize) -> Option<Pair<'_>> {
        self.pairs_from(place).next()
    }

    /// The rest of a leaf, beginning with the pair at this place.
    fn pairs_from(&self, mut place: usize) -> Pairs<'_> {
        let mut node = &self.0;
        loop {
            match node.below() {
                Below::Leaf(leaf) => {
                    let mut pairs = Pairs(leaf);
                    pairs.pass(place);
                    return pairs;
                }
                Below::Branch(children) => {
                    let Some((index, inner)) = child_at(children, node.pairs, place) else {
                        return Pairs::default();
                    };
                    (node, place) = (&children[index], inner);
                }
            }
        }
    }

    /// The pairs at these places.
    pub(crate) fn between(&self, places: Range<usize>) -> Between<'_> {
        let places = places.start..places.end.min(self.len());
        Between { tree: self, places, leaf: Pairs::default() }
    }

    /// Inserts a pair before the one at this place.
    pub(crate) fn insert(&mut self, at: usize, pair: Pair<'_>) {
        self.change(&Change { at, removes: false, put: Some(pair), leaf_bytes_max: LEAF_BYTES_MAX });
    }

    /// Replaces the pair at this place.
    pub(crate) fn replace(&mut self, at: usize, pair: Pair<'_>) {
        self.change(&Change { at, removes: true, put: Some(pair), leaf_bytes_max: LEAF_BYTES_MAX });
    }

    /// Removes the pair at this place.
    pub(crate) fn remove(&mut self, at: usize) {
        self.change(&Change { at, removes: true, put: None, leaf_bytes_max: LEAF_BYTES_MAX });
    }

    pub(crate) fn change(&mut self, change: &Change<'_>) {
        assert!(change.at + usize::from(change.removes) <= self.len(), "there is no such place");
        let mut new = self.0.change(change, Edges { is_first: true, is_last: true });
        if !new.is_empty() {
            new.insert(0, std::mem::take(&mut self.0));
            self.0 = Node::branch(new);
        }
        self.lower_root();
    }

    /// Replaces a root that has only one child by that child.
    fn lower_root(&mut self) {
        while let Content::Branch(children) = &self.0.content
            && children.len() <= 1
        {
            self.0 = children.first().cloned().unwrap_or_default();
        }
    }
}

impl<'a> Iterator for Between<'a> {
    type Item = Pair<'a>;

    #[inline]
    fn next(&mut self) -> Option<Pair<'a>> {
        if self.places.is_empty() {
            return None;
        }
        if self.leaf.0.is_empty() {
            self.leaf = self.tree.pairs_from(self.places.start);
        }
        self.places.start += 1;
        self.leaf.next()
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.places.len(), Some(self.places.len()))
    }
}

impl ExactSizeIterator for Between<'_> {}

impl fmt::Debug for Tree {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} pairs", self.len())
    }
}

#[cfg(test)]
mod tests;
