//! Stores each state of a node, each message and each `History` (the past leaders and commits) once, and
//! gives each such *item* a number. So the state of the whole cluster is a few numbers. The numbers stand for
//! complete values, not hashes. Each step of a node is executed only once, and its result is cached.

use std::collections::BTreeMap;

use quorate_raft::{NodeId, Position, ReadOutcome};

use super::judge::History;
use super::local::{Act, Local, Outcome, Packet, node_id, place_of};
use super::start::NODES_MAX;
use super::{Bounds, Sabotage};

/// The new index of each node. Such a *renaming* swaps node ids.
pub(super) type Renaming = [usize; NODES_MAX];

/// All permutations of three nodes. The first changes nothing.
const RENAMINGS: [Renaming; 6] =
    [[0, 1, 2, 3, 4], [0, 2, 1, 3, 4], [1, 0, 2, 3, 4], [1, 2, 0, 3, 4], [2, 0, 1, 3, 4], [2, 1, 0, 3, 4]];

/// The renamings that make no difference within these bounds. In a split network, each one does.
pub(super) fn renamings(bounds: &Bounds) -> &'static [Renaming] {
    if bounds.start.is_split() { &RENAMINGS[..1] } else { &RENAMINGS }
}

/// The *names* of an item: for each renaming, a number that identifies the renamed item. Two items are equal
/// after their renamings if these numbers are equal.
pub(super) type Names = [u32; RENAMINGS.len()];

/// An event of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Event {
    Act(Act),
    Deliver(u32),
    /// A message to the node is lost.
    Lose(u32),
}

/// The stored result of a step.
#[derive(Clone, Debug)]
pub(super) struct Step {
    /// The next state of the node.
    pub(super) local: u32,
    /// The messages that the node has sent, including messages that the receiver will ignore.
    pub(super) sent: Vec<u32>,
    /// Finished reads.
    pub(super) reads: Vec<ReadOutcome>,
    pub(super) installed: Option<Position>,
}

/// Items of one kind, each stored once.
struct Table<T> {
    things: Vec<(T, Names)>,
    /// The name of each renamed item, by its words.
    names: BTreeMap<Vec<u64>, u32>,
    /// The number of each item, by its name under the first renaming.
    numbers: BTreeMap<u32, u32>,
}

impl<T> Default for Table<T> {
    fn default() -> Self {
        Self { things: Vec::new(), names: BTreeMap::new(), numbers: BTreeMap::new() }
    }
}

impl<T> Table<T> {
    /// Stores an item and returns its number.
    fn keep(&mut self, thing: T, words: impl Fn(&T, &dyn Fn(NodeId) -> NodeId) -> Vec<u64>) -> u32 {
        let mut name = |renaming: Renaming| {
            let words = words(&thing, &|id| node_id(renaming[place_of(id)]));
            let next = self.names.len() as u32;
            *self.names.entry(words).or_insert(next)
        };
        let own = name(RENAMINGS[0]);
        if let Some(&number) = self.numbers.get(&own) {
            return number;
        }
        let all = RENAMINGS.map(name);
        let number = self.things.len() as u32;
        self.things.push((thing, all));
        self.numbers.insert(own, number);
        number
    }

    fn get(&self, number: u32) -> &(T, Names) {
        &self.things[number as usize]
    }
}

/// All items that the search has found, and the cached results of steps.
#[derive(Default)]
pub(super) struct Catalog {
    sabotage: Option<Sabotage>,
    grants: bool,
    locals: Table<Local>,
    packets: Table<Packet>,
    histories: Table<History>,
    steps: BTreeMap<(u32, Event), Step>,
}

impl Catalog {
    pub(super) fn new(sabotage: Option<Sabotage>, grants: bool) -> Self {
        Self { sabotage, grants, ..Self::default() }
    }

    pub(super) fn keep_local(&mut self, local: Local) -> u32 {
        self.locals.keep(local, |local, rename| local.words(rename))
    }

    fn keep_packet(&mut self, packet: Packet) -> u32 {
        self.packets.keep(packet, |packet, rename| packet.words(rename))
    }

    pub(super) fn keep_history(&mut self, history: History) -> u32 {
        self.histories.keep(history, |history, rename| history.words(rename))
    }

    pub(super) fn local(&self, number: u32) -> &Local {
        &self.locals.get(number).0
    }

    pub(super) fn local_names(&self, number: u32) -> &Names {
        &self.locals.get(number).1
    }

    pub(super) fn packet(&self, number: u32) -> &Packet {
        &self.packets.get(number).0
    }

    pub(super) fn packet_names(&self, number: u32) -> &Names {
        &self.packets.get(number).1
    }

    pub(super) fn history(&self, number: u32) -> &History {
        &self.histories.get(number).0
    }

    pub(super) fn history_names(&self, number: u32) -> &Names {
        &self.histories.get(number).1
    }

    pub(super) fn locals(&self) -> usize {
        self.locals.things.len()
    }

    pub(super) fn packets(&self) -> usize {
        self.packets.things.len()
    }

    /// The result of an event in this state of a node.
    pub(super) fn step(&mut self, local: u32, event: Event) -> Result<Step, String> {
        if let Some(step) = self.steps.get(&(local, event)) {
            return Ok(step.clone());
        }
        let before = self.local(local);
        let outcome = match event {
            Event::Act(act) => before.act(act, self.sabotage, self.grants)?,
            Event::Lose(_) => {
                return Ok(Step { local, sent: Vec::new(), reads: Vec::new(), installed: None });
            }
            Event::Deliver(packet) => before.deliver(self.packet(packet), self.sabotage)?,
        };
        let Outcome { local: after, sent, reads, installed } = outcome;
        let after = self.keep_local(after);
        let sent = sent.into_iter().map(|packet| self.keep_packet(packet)).collect();
        let step = Step { local: after, sent, reads, installed };
        self.steps.insert((local, event), step.clone());
        Ok(step)
    }
}
