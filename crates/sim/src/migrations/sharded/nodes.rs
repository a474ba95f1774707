//! A simulated Redis Cluster, with only as much of Redis as a migration needs. A simulated *slot* stands for
//! a range of real slots, and has one key: a list of unique numbers.

use std::collections::{BTreeMap, BTreeSet};

use quorate_cutover::{Layout, Slots, SourceNode};

use crate::world::prng::Prng;

/// Node `n` and node `n + SHARDS` are a master and its replica, or the other way round.
const SHARDS: usize = 3;
pub(super) const NODES: usize = 2 * SHARDS;
/// Shard `n` always has slot `n`. The other slots move, and they are few so that they often move back.
pub(super) const SLOTS: u8 = 4;
const REAL_SLOTS: u16 = 16_384 / SLOTS as u16;

/// The first real slot of a simulated slot.
pub(super) fn real(slot: u8) -> u16 {
    u16::from(slot) * REAL_SLOTS
}

/// A command in the replication stream.
#[derive(Clone, Debug)]
pub(super) enum Write {
    Push(u8, u64),
    Restore(u8, Vec<u64>),
    Delete(u8),
    Flush,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Node {
    pub(super) stream: Vec<Write>,
    pub(super) keys: BTreeMap<u8, Vec<u64>>,
    /// The replication id. `before` is the previous id, with the length of the stream that both share.
    pub(super) history: u64,
    pub(super) before: Option<(u64, usize)>,
    pub(super) is_master: bool,
    slots: BTreeSet<u8>,
    epoch: u64,
    /// The node is a replica with the data of its master, so it can be promoted.
    has_followed: bool,
    /// The node has been replaced, and does not know it yet.
    is_stale: bool,
    /// No importer reaches the node.
    is_cut_off: bool,
    is_dead: bool,
    pub(super) is_closed: bool,
    /// The runs that have a connection to the node.
    pub(super) connections: Vec<u64>,
}

impl Node {
    pub(super) fn answers(&self) -> bool {
        !self.is_dead && !self.is_cut_off
    }

    /// All numbers that this node has ever had.
    fn written(&self) -> Vec<u64> {
        let numbers = |write: &Write| match write {
            Write::Push(_, number) => vec![*number],
            Write::Restore(_, numbers) => numbers.clone(),
            Write::Delete(_) | Write::Flush => Vec::new(),
        };
        self.stream.iter().flat_map(numbers).collect()
    }

    fn apply(&mut self, write: Write) {
        match &write {
            Write::Push(slot, number) => self.keys.entry(*slot).or_default().push(*number),
            Write::Restore(slot, numbers) => drop(self.keys.insert(*slot, numbers.clone())),
            Write::Delete(slot) => drop(self.keys.remove(slot)),
            Write::Flush => self.keys.clear(),
        }
        self.stream.push(write);
    }
}

/// A slot that moves key by key.
#[derive(Clone, Copy)]
struct Moving {
    slot: u8,
    from: usize,
    to: usize,
    has_key_moved: bool,
}

#[derive(Default)]
pub(super) struct Nodes {
    pub(super) all: Vec<Node>,
    moving: Option<Moving>,
    /// A slot that was taken from this master, and that no master serves.
    unassigned: Option<(u8, usize)>,
    /// The source of replication ids, epochs and the numbers of connections.
    last_number: u64,
    pub(super) has_lost_shard: bool,
    pub(super) confirmed: BTreeSet<u64>,
    pub(super) flushed: BTreeSet<u64>,
}

fn partner(node: usize) -> usize {
    (node + SHARDS) % NODES
}

impl Nodes {
    pub(super) fn new() -> Self {
        let node = |place: usize| {
            let slots = (0..SLOTS).filter(|slot| usize::from(*slot) % SHARDS == place).collect();
            let (history, is_master) = ((place % SHARDS) as u64, place < SHARDS);
            Node { history, is_master, slots, has_followed: !is_master, ..Node::default() }
        };
        Self { all: (0..NODES).map(node).collect(), last_number: NODES as u64, ..Self::default() }
    }

    pub(super) fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// The layout as an importer sees it if it reaches these nodes.
    pub(super) fn layout(&self, reaches: impl Fn(usize) -> bool) -> Layout {
        let described = |(place, node): (usize, &Node)| SourceNode {
            id: place.to_string(),
            address: place.to_string(),
            silence: (!reaches(place)).then(String::new),
            is_suspected: node.is_dead,
            is_lost: false,
            is_master: node.is_master,
            follows: (!node.is_master).then(|| partner(place).to_string()),
            slots: Slots::new(node.slots.iter().map(|slot| (real(*slot), real(*slot) + REAL_SLOTS - 1))),
            epoch: node.epoch,
            moving: self
                .moving
                .filter(|it| reaches(place) && [it.from, it.to].contains(&place))
                .map(|it| real(it.slot)),
        };
        Layout { nodes: self.all.iter().enumerate().map(described).collect() }
    }

    /// The nodes that an operator would declare lost.
    pub(super) fn lost(&self) -> Vec<String> {
        (0..NODES).filter(|node| self.all[*node].is_dead).map(|node| node.to_string()).collect()
    }

    /// A master that accepts writes.
    pub(super) fn open_master(&self) -> Option<usize> {
        self.all.iter().position(|node| node.is_master && !node.is_dead && !node.is_closed)
    }

    fn is_serving(&self, node: usize) -> bool {
        let node = &self.all[node];
        node.is_master && !node.is_stale && !node.is_dead
    }

    fn accepts(&self, node: usize) -> bool {
        self.is_serving(node) && !self.all[node].is_closed
    }

    fn owner(&self, slot: u8) -> Option<usize> {
        (0..NODES).find(|node| self.is_serving(*node) && self.all[*node].slots.contains(&slot))
    }

    /// An application writes a number. The number is confirmed once no failover can lose it, as with
    /// `WAIT 1`.
    pub(super) fn write(&mut self, slot: u8, number: u64) -> Option<String> {
        let redirected = self.moving.filter(|it| it.slot == slot && it.has_key_moved).map(|it| it.to);
        let master = redirected.or(self.owner(slot)).filter(|master| self.accepts(*master))?;
        self.all[master].apply(Write::Push(slot, number));
        if !self.all[partner(master)].has_followed {
            self.confirmed.insert(number);
        }
        None
    }

    /// Brings the replica of this master up to date.
    pub(super) fn replicate(&mut self, master: usize) -> Option<String> {
        let replica = &self.all[partner(master)];
        if self.is_serving(master) && !replica.is_master && !replica.is_dead {
            let Node { stream, keys, history, before, .. } = self.all[master].clone();
            self.confirmed.extend(keys.values().flatten());
            let replica = &mut self.all[partner(master)];
            (replica.stream, replica.keys, replica.history, replica.before) = (stream, keys, history, before);
            replica.has_followed = true;
        }
        None
    }

    /// Applies a write that no failover may lose, because the oracle could not tell what is left.
    fn apply_on_both(&mut self, master: usize, write: Write) {
        self.all[master].apply(write);
        self.replicate(master);
    }

    pub(super) fn fault(&mut self, prng: &mut Prng) -> Option<String> {
        let node = prng.index(NODES);
        let slot = prng.between(SHARDS as u64, u64::from(SLOTS) - 1) as u8;
        let is_busy = self.moving.is_some() || self.unassigned.is_some();
        match prng.below(20) {
            0..8 if !is_busy => self.move_slot(slot, node, prng.chance(0.6)),
            8 | 9 if !is_busy => self.promote(node, prng.chance(0.5)),
            10..13 if !is_busy => self.promote(node, false),
            13 if !is_busy && self.accepts(node) => {
                let gone: Vec<u64> = self.all[node].keys.values().flatten().copied().collect();
                self.confirmed.retain(|number| !gone.contains(number));
                self.flushed.extend(gone);
                self.apply_on_both(node, Write::Flush);
                Some(format!("node {node} is emptied"))
            }
            14 if !is_busy => {
                let owner = self.owner(slot)?;
                self.all[owner].slots.remove(&slot);
                self.unassigned = Some((slot, owner));
                Some(format!("slot {slot} has no master"))
            }
            15 if !is_busy
                && self.lost().is_empty()
                && self.all[node].has_followed != self.all[partner(node)].has_followed =>
            {
                let dead = &mut self.all[node];
                (dead.is_dead, dead.has_followed) = (true, false);
                dead.connections.clear();
                Some(format!("node {node} dies"))
            }
            // The second node of a shard dies too, so the copy is all that is left of their keys.
            15 if !is_busy
                && self.all[partner(node)].is_dead
                && !self.all[node].is_dead
                && prng.chance(0.3) =>
            {
                let dead = &mut self.all[node];
                (dead.is_dead, dead.has_followed) = (true, false);
                dead.connections.clear();
                self.has_lost_shard = true;
                // The migration cannot be blamed for the writes that the copy lacks, nor for a missed flush.
                let gone: BTreeSet<u64> =
                    [node, partner(node)].iter().flat_map(|it| self.all[*it].written()).collect();
                self.confirmed.retain(|number| !gone.contains(number));
                self.flushed.retain(|number| !gone.contains(number));
                Some(format!("node {node} dies after its partner"))
            }
            16..19 => {
                self.all[node].is_cut_off = true;
                self.all[node].connections.clear();
                Some(format!("node {node} is cut off"))
            }
            19 => {
                self.all[node].connections.clear();
                Some(format!("node {node} restarts"))
            }
            _ => None,
        }
    }

    fn move_slot(&mut self, slot: u8, to: usize, is_atomic: bool) -> Option<String> {
        let to = if self.is_serving(to) { to } else { partner(to) };
        let from = self.owner(slot).filter(|from| *from != to && self.accepts(*from) && self.accepts(to))?;
        self.moving = Some(Moving { slot, from, to, has_key_moved: false });
        while is_atomic && self.moving.is_some() {
            self.go_on_moving();
        }
        Some(format!(
            "slot {slot} moves from node {from} to node {to}{}",
            if is_atomic { " at once" } else { "" }
        ))
    }

    fn go_on_moving(&mut self) -> Option<String> {
        let moving @ Moving { slot, from, to, has_key_moved } = self.moving?;
        if has_key_moved {
            self.all[from].slots.remove(&slot);
            self.all[to].slots.insert(slot);
            (self.all[to].epoch, self.moving) = (self.next_number(), None);
            return Some(format!("slot {slot} has moved"));
        }
        if self.accepts(from) && self.accepts(to) {
            let numbers = self.all[from].keys.get(&slot).cloned().unwrap_or_default();
            self.apply_on_both(to, Write::Restore(slot, numbers));
            self.apply_on_both(from, Write::Delete(slot));
            self.moving = Some(Moving { has_key_moved: true, ..moving });
        }
        None
    }

    /// Promotes a replica. With `is_unnoticed`, its former master still believes that it is a master.
    fn promote(&mut self, node: usize, is_unnoticed: bool) -> Option<String> {
        if !self.all[node].has_followed {
            return None;
        }
        let (number, slots) = (self.next_number(), self.all[partner(node)].slots.clone());
        let replica = &mut self.all[node];
        replica.before = Some((replica.history, replica.stream.len()));
        (replica.history, replica.epoch, replica.slots) = (number, number, slots);
        (replica.is_master, replica.has_followed) = (true, false);
        self.all[partner(node)].is_stale = true;
        if !is_unnoticed {
            self.demote(partner(node));
        }
        Some(format!("node {node} is promoted"))
    }

    fn demote(&mut self, node: usize) {
        let node = &mut self.all[node];
        (node.is_master, node.is_stale) = (false, false);
        node.slots.clear();
    }

    /// Takes one step towards a healthy cluster.
    pub(super) fn recover(&mut self, prng: &mut Prng) -> Option<String> {
        let node = prng.index(NODES);
        if self.all[node].is_stale {
            self.demote(node);
            return Some(format!("node {node} becomes a replica"));
        }
        if std::mem::take(&mut self.all[node].is_cut_off) {
            return Some(format!("node {node} answers again"));
        }
        if self.all[node].is_dead && self.all[node].is_master && self.moving.is_none() {
            return self.promote(partner(node), false);
        }
        match self.unassigned.take_if(|(_, owner)| *owner == node) {
            Some((slot, _)) => {
                self.all[node].slots.insert(slot);
                Some(format!("slot {slot} has its master again"))
            }
            None if node < 2 => self.go_on_moving(),
            None => None,
        }
    }
}
