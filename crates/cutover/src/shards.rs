//! The rules for a source that is a Redis Cluster. Each master that has slots is a *shard*, with its own
//! replication stream, and the streams of two shards have no common order.
//!
//! 1. **A shard changes only the keys of its own slots.** So the order between the streams does not matter:
//!    the copy of each slot is what its master has.
//! 2. **A position in a stream belongs to one set of slots.** A master whose slots have changed is copied
//!    again.
//! 3. **Each slot has exactly one master, which answers**, and no slot is moving. If the operator declares a
//!    master lost, and no replica is left, its slots keep their last copy.
//! 4. **The cutover closes every node**, because any replica can be promoted. Afterwards it checks that all
//!    nodes still have the roles and the slots that they had when the streams began.

use std::fmt;

/// The number of slots in a Redis Cluster.
const SLOTS: u16 = 16_384;

/// A set of slots.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Slots {
    /// The first and the last slot of each range. The ranges are in order, and do not touch each other.
    ranges: Vec<(u16, u16)>,
}

impl Slots {
    /// The slots of these ranges, each with its first and its last slot. Ranges that contain no slot are
    /// left out.
    pub fn new(ranges: impl IntoIterator<Item = (u16, u16)>) -> Self {
        let mut given: Vec<_> =
            ranges.into_iter().map(|(first, last)| (first, last.min(SLOTS - 1))).collect();
        given.retain(|(first, last)| first <= last);
        given.sort_unstable();
        let mut ranges: Vec<(u16, u16)> = Vec::new();
        for (first, last) in given {
            match ranges.last_mut() {
                Some((_, end)) if first <= *end + 1 => *end = last.max(*end),
                _ => ranges.push((first, last)),
            }
        }
        Self { ranges }
    }

    /// Whether the set has no slot.
    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// Whether the set has every slot.
    pub fn is_all(&self) -> bool {
        self.ranges == [(0, SLOTS - 1)]
    }

    /// Whether the set has this slot.
    pub fn contains(&self, slot: u16) -> bool {
        let place = self.ranges.partition_point(|(_, last)| *last < slot);
        self.ranges.get(place).is_some_and(|(first, _)| *first <= slot)
    }

    /// Whether the stream of the shard with these slots may change a key of `slot`. A master also has keys
    /// of other slots while those slots move. Their deletion can arrive after their new master has written
    /// them.
    pub fn may_change(&self, slot: u16) -> bool {
        sabotage!(may_change());
        self.contains(slot)
    }

    /// Whether `FLUSHALL` in the stream of the shard with these slots deletes the keys of `slot`.
    pub fn flushes(&self, slot: u16) -> bool {
        sabotage!(flushes());
        self.contains(slot)
    }

    /// The name under which the cluster stores the position of the shard with these slots.
    pub fn position_name(&self) -> String {
        sabotage!(position_name(self));
        self.to_string()
    }
}

/// Formats the slots as Redis does, for example `0-99 200`.
impl fmt::Display for Slots {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = |&(first, last): &(u16, u16)| {
            if first == last { first.to_string() } else { format!("{first}-{last}") }
        };
        f.write_str(&self.ranges.iter().map(text).collect::<Vec<_>>().join(" "))
    }
}

/// The stored positions that must be deleted before anything is copied, because no shard has their slots any
/// more. If the slots moved back later, such a position would describe keys that another shard has replaced.
pub fn outdated_positions(stored: Vec<String>, current: &[String]) -> Vec<String> {
    sabotage!(outdated_positions());
    stored.into_iter().filter(|name| !current.contains(name)).collect()
}

/// One node of a Redis Cluster. A node that answers describes itself. Any other node is described by the
/// nodes that know it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SourceNode {
    /// The node id.
    pub id: String,
    /// `HOST:PORT`
    pub address: String,
    /// Why the node cannot be used, or `None` if it answers.
    pub silence: Option<String>,
    /// Another node cannot reach this node either. Otherwise a silent node is running.
    pub is_suspected: bool,
    /// The operator has declared that this silent node will never come back.
    pub is_lost: bool,
    /// Whether the node is a master. A master can have no slots.
    pub is_master: bool,
    /// The id of the master that a replica follows.
    pub follows: Option<String>,
    /// The slots of a master.
    pub slots: Slots,
    /// The configuration epoch of a master. It grows if the master gains a slot, so it also reveals a slot
    /// that has moved away and back.
    pub epoch: u64,
    /// A slot that this node is giving away or receiving.
    pub moving: Option<u16>,
}

impl SourceNode {
    /// Whether this node answers, and is a master with slots.
    pub fn is_shard(&self) -> bool {
        self.silence.is_none() && self.is_master && !self.slots.is_empty()
    }
}

/// Why a migration cannot go on with a Redis Cluster as it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LayoutFlaw {
    /// This master has slots, and does not answer.
    SilentMaster(Box<SourceNode>),
    /// This node does not answer, so it cannot be closed or opened.
    SilentNode(Box<SourceNode>),
    /// No master has these slots.
    Uncovered(Slots),
    /// Two masters have this slot.
    Contested(u16),
    /// This slot is moving.
    Moving(u16),
    /// The node with this address is new, or its role or its slots have changed.
    Changed(String),
}

/// All nodes of a Redis Cluster at one time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Layout {
    /// The nodes, in any order.
    pub nodes: Vec<SourceNode>,
}

impl Layout {
    /// Marks the nodes with these addresses or ids as lost, unless they are evidently running.
    pub fn declare_lost(&mut self, names: &[String]) {
        for node in &mut self.nodes {
            let is_named = names.contains(&node.address) || names.contains(&node.id);
            node.is_lost = is_named && node.silence.is_some() && node.is_suspected;
        }
    }

    /// The lost masters whose slots no other node has, or can take over. The copy is all that is left of
    /// their keys.
    pub fn abandoned(&self) -> Vec<&SourceNode> {
        let is_replaced = |lost: &SourceNode| {
            let has_slots =
                |node: &SourceNode| lost.slots.ranges.iter().any(|(first, _)| node.slots.contains(*first));
            self.nodes.iter().any(|node| node.is_shard() && has_slots(node))
        };
        let is_candidate = |node: &&SourceNode| node.is_lost && !node.slots.is_empty();
        self.nodes
            .iter()
            .filter(is_candidate)
            .filter(|lost| !is_replaced(lost) && !self.has_replica(lost))
            .collect()
    }

    /// Whether this master has a replica that answers. That replica may have confirmed writes that the copy
    /// lacks.
    fn has_replica(&self, master: &SourceNode) -> bool {
        sabotage!(has_replica());
        self.nodes.iter().any(|node| node.silence.is_none() && node.follows.as_ref() == Some(&master.id))
    }

    /// The masters that have slots and answer, in the order of their slots.
    ///
    /// # Errors
    /// Unless each slot has exactly one master that answers or is [abandoned](Self::abandoned).
    pub fn shards(&self) -> Result<Vec<&SourceNode>, LayoutFlaw> {
        let mut shards: Vec<&SourceNode> = self.nodes.iter().filter(|node| node.is_shard()).collect();
        shards.sort_by_key(|node| &node.slots);
        let mut ranges: Vec<(u16, u16)> = shards.iter().flat_map(|node| node.slots.ranges.clone()).collect();
        if !shards.is_empty() {
            ranges.extend(self.abandoned().iter().flat_map(|node| node.slots.ranges.clone()));
        }
        ranges.sort_unstable();
        let (mut next, mut gaps) = (0, Vec::new());
        for (first, last) in ranges.into_iter().chain([(SLOTS, SLOTS)]) {
            if first < next {
                return Err(LayoutFlaw::Contested(first));
            }
            gaps.extend((first > next).then(|| (next, first - 1)));
            next = last + 1;
        }
        self.check_covered(Slots::new(gaps)).map(|()| shards)
    }

    fn check_covered(&self, gaps: Slots) -> Result<(), LayoutFlaw> {
        let Some((first, _)) = gaps.ranges.first() else { return Ok(()) };
        let silent = self.nodes.iter().find(|node| node.silence.is_some() && node.slots.contains(*first));
        sabotage!(check_covered(silent.is_some()));
        Err(silent.cloned().map(Box::new).map_or(LayoutFlaw::Uncovered(gaps), LayoutFlaw::SilentMaster))
    }

    /// Checks that no slot is moving. The keys of such a slot are on two masters.
    ///
    /// # Errors
    /// If a slot is moving.
    pub fn check_settled(&self) -> Result<(), LayoutFlaw> {
        sabotage!(check_settled());
        self.nodes.iter().find_map(|node| node.moving).map_or(Ok(()), |slot| Err(LayoutFlaw::Moving(slot)))
    }

    /// Checks that every node can be closed or opened.
    ///
    /// # Errors
    /// If a node does not answer, and was not declared lost.
    pub fn check_reachable(&self) -> Result<(), LayoutFlaw> {
        sabotage!(check_reachable());
        let silent = self.nodes.iter().find(|node| node.silence.is_some() && !node.is_lost);
        silent.map_or(Ok(()), |node| Err(LayoutFlaw::SilentNode(Box::new(node.clone()))))
    }

    /// Checks that `now` has the nodes, roles and slots of this layout. A node that did not answer in this
    /// layout is left out.
    ///
    /// # Errors
    /// If anything has changed, or a slot is moving.
    pub fn check_unchanged(&self, now: &Self) -> Result<(), LayoutFlaw> {
        now.check_settled()?;
        for node in &now.nodes {
            let before = self.nodes.iter().find(|before| before.id == node.id);
            if !before.is_some_and(|before| before.silence.is_some() || is_unchanged(before, node)) {
                return Err(LayoutFlaw::Changed(before.unwrap_or(node).address.clone()));
            }
        }
        Ok(())
    }
}

fn is_unchanged(before: &SourceNode, now: &SourceNode) -> bool {
    sabotage!(is_unchanged(before, now));
    let has_same_slots = before.slots == now.slots && (before.slots.is_empty() || before.epoch == now.epoch);
    now.silence.is_none() && before.is_master == now.is_master && has_same_slots
}

#[cfg(test)]
mod tests {
    use super::*;

    fn master(id: &str, ranges: &[(u16, u16)]) -> SourceNode {
        let slots = Slots::new(ranges.iter().copied());
        SourceNode {
            id: id.to_owned(),
            address: format!("{id}:1"),
            is_master: true,
            slots,
            ..SourceNode::default()
        }
    }

    #[test]
    fn ranges_are_joined_and_clipped() {
        let slots = Slots::new([(200, 200), (50, 99), (0, 49), (9, 3), (16_000, u16::MAX), (20_000, 20_001)]);
        assert_eq!(slots.to_string(), "0-99 200 16000-16383");
        let found: Vec<u16> =
            [0, 99, 100, 199, 200, 201, 16_383].into_iter().filter(|it| slots.contains(*it)).collect();
        assert_eq!(found, [0, 99, 200, 16_383]);
        assert!(Slots::new([(7, 16_383), (0, 8)]).is_all());
    }

    #[test]
    fn each_slot_needs_one_master_that_answers() {
        let flaw = |nodes: &[SourceNode]| Layout { nodes: nodes.to_vec() }.shards().err();
        let (low, high) = (master("a", &[(0, 99)]), master("b", &[(100, 16_383)]));
        assert_eq!(flaw(&[high.clone(), master("c", &[]), low.clone()]), None);
        assert_eq!(flaw(std::slice::from_ref(&low)), Some(LayoutFlaw::Uncovered(high.slots.clone())));
        assert_eq!(
            flaw(&[low.clone(), high.clone(), master("c", &[(7, 7)])]),
            Some(LayoutFlaw::Contested(7))
        );
        let silent = SourceNode { silence: Some("refused".to_owned()), ..low.clone() };
        assert_eq!(
            flaw(&[silent.clone(), high.clone()]),
            Some(LayoutFlaw::SilentMaster(Box::new(silent.clone())))
        );
        // A replica has taken its place.
        assert_eq!(flaw(&[silent, high, master("c", &[(0, 99)])]), None);
    }

    #[test]
    fn a_master_can_be_given_up_only_if_it_is_down_and_has_no_replica() {
        let silent = SourceNode { silence: Some("refused".to_owned()), ..master("a", &[(0, 99)]) };
        let replica =
            SourceNode { id: "r".to_owned(), follows: Some("a".to_owned()), ..SourceNode::default() };
        let is_given_up = |is_suspected, replica: Option<&SourceNode>| {
            let nodes = [SourceNode { is_suspected, ..silent.clone() }, master("b", &[(100, 16_383)])];
            let mut layout = Layout { nodes: nodes.into_iter().chain(replica.cloned()).collect() };
            layout.declare_lost(&["a:1".to_owned()]);
            layout.shards().is_ok()
        };
        assert!(is_given_up(true, None));
        assert!(!is_given_up(false, None) && !is_given_up(true, Some(&replica)));
    }

    #[test]
    fn a_new_node_and_a_slot_that_has_come_back_are_changes() {
        let before = Layout { nodes: vec![master("a", &[(0, 16_383)])] };
        assert_eq!(before.check_unchanged(&before), Ok(()));
        let mut now = before.clone();
        now.nodes[0].epoch += 2;
        assert_eq!(before.check_unchanged(&now), Err(LayoutFlaw::Changed("a:1".to_owned())));
        now.nodes = vec![before.nodes[0].clone(), master("b", &[])];
        assert_eq!(before.check_unchanged(&now), Err(LayoutFlaw::Changed("b:1".to_owned())));
    }
}
