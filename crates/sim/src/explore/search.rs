//! A breadth-first search through all states of the cluster, so the first violation is reached by the fewest
//! events.

use std::collections::BTreeSet;

use quorate_raft::{Index, Node, ReadOutcome, ReadToken};

use super::catalog::{Catalog, Event, Step, renamings};
use super::judge::History;
use super::local::{Act, Content, Local, node_id, place_of};
use super::start::NODES_MAX;
use super::{Bounds, Report, Sabotage, Start, Violation};
use crate::report::trace_format::BodyText;

/// How many events of each kind may still happen.
#[derive(Clone, Copy, Debug)]
struct Left {
    crashes: u8,
    proposals: u8,
    heartbeats: u8,
    duplicates: u8,
    reads: u8,
    follower_reads: u8,
    replaced_reads: u8,
    compactions: u8,
}

/// A state of the whole cluster, as the numbers under which the `Catalog` stores its parts.
#[derive(Clone, Debug)]
struct World {
    /// Only the first [`Start::nodes`] count.
    locals: [u32; NODES_MAX],
    is_split: bool,
    history: u32,
    left: Left,
    /// Messages in flight, in ascending order.
    flying: Vec<u32>,
}

/// An event of the whole cluster.
#[derive(Clone, Copy, Debug)]
struct Move {
    place: u8,
    event: Event,
    /// The message is duplicated: it arrives, and also stays in flight.
    stays: bool,
}

struct Search<'a> {
    bounds: &'a Bounds,
    catalog: Catalog,
    seen: BTreeSet<u128>,
    /// For each state: the state before it, and the event between them.
    ways: Vec<(u32, Move)>,
    report: Report,
}

/// Searches until all states within the bounds are known, or one violates a property.
pub(super) fn search(bounds: &Bounds, sabotage: Option<Sabotage>) -> Report {
    let mut search = Search {
        bounds,
        catalog: Catalog::new(sabotage, bounds.granted_pre_votes),
        seen: BTreeSet::new(),
        ways: Vec::new(),
        report: Report::default(),
    };
    search.all();
    let Search { catalog, seen, mut report, .. } = search;
    report.states = seen.len();
    report.node_states = catalog.locals();
    report.messages = catalog.packets();
    report
}

impl Search<'_> {
    fn all(&mut self) {
        let root = self.root();
        let name = self.name(&root);
        self.seen.insert(name);
        let mut layer = vec![(root, u32::MAX)];
        while !layer.is_empty() {
            let mut next = Vec::new();
            for (world, number) in &layer {
                for event in self.moves(world) {
                    self.report.transitions += 1;
                    match self.follow(world, event) {
                        Ok(Some(reached)) => self.reach(reached, (*number, event), &mut next),
                        Ok(None) => {}
                        Err(claim) => {
                            let trace = self.trace((*number, event));
                            self.report.violation = Some(Violation { claim, trace });
                            return;
                        }
                    }
                }
                if self.seen.len() >= self.bounds.states_max {
                    return;
                }
            }
            self.report.depth += usize::from(!next.is_empty());
            layer = next;
        }
        self.report.is_complete = true;
    }

    fn root(&mut self) -> World {
        let start = self.bounds.start;
        let mut locals = [0; NODES_MAX];
        for (place, local) in locals.iter_mut().enumerate().take(start.nodes()) {
            *local = self.catalog.keep_local(Local::new(start, node_id(place)));
        }
        let history = self.catalog.keep_history(History::default());
        let bounds = self.bounds;
        let left = Left {
            crashes: bounds.crashes,
            proposals: bounds.proposals,
            heartbeats: bounds.heartbeats,
            duplicates: bounds.duplicates,
            reads: bounds.reads,
            follower_reads: bounds.follower_reads,
            replaced_reads: bounds.replaced_reads,
            compactions: bounds.compactions,
        };
        let mut world = World { locals, is_split: false, history, left, flying: Vec::new() };
        if start != Start::Empty {
            self.settle(&mut world, &[Act::TimeOut, Act::GrantPreVote]);
            world.is_split = start.is_split();
            self.settle(&mut world, &[Act::Reconfigure]);
        }
        world
    }

    /// Lets these things happen at the first node, and then delivers messages until none are left.
    fn settle(&mut self, world: &mut World, acts: &[Act]) {
        let mut acts = acts.iter().map(|act| (0, Event::Act(*act)));
        let first = |search: &Self, world: &World| {
            let packet = *world.flying.first()?;
            Some((place_of(search.catalog.packet(packet).to) as u8, Event::Deliver(packet)))
        };
        while let Some((place, event)) = acts.next().or_else(|| first(self, world)) {
            match self.follow(world, Move { place, event, stays: false }).expect("a calm beginning") {
                Some(after) => *world = after,
                None => world.flying.retain(|packet| Event::Deliver(*packet) != event),
            }
        }
    }

    fn locals<'a>(&self, world: &'a World) -> &'a [u32] {
        &world.locals[..self.bounds.start.nodes()]
    }

    fn reach(&mut self, world: World, way: (u32, Move), next: &mut Vec<(World, u32)>) {
        let is_late = |local: &u32| self.catalog.local(*local).node.term().0 > self.bounds.terms;
        if world.flying.len() > self.bounds.in_flight || self.locals(&world).iter().any(is_late) {
            self.report.cut += 1;
            return;
        }
        let name = self.name(&world);
        if self.seen.insert(name) {
            let number = self.ways.len() as u32;
            self.ways.push(way);
            next.push((world, number));
        }
    }

    /// All possible events.
    fn moves(&self, world: &World) -> Vec<Move> {
        let left = world.left;
        let token = left.reads + left.follower_reads + left.replaced_reads;
        let acts = [
            (true, Act::TimeOut),
            (self.bounds.granted_pre_votes, Act::GrantPreVote),
            (true, Act::Sync),
            (left.heartbeats > 0, Act::Heartbeat),
            (left.proposals > 0, Act::Propose(left.proposals)),
            (left.reads > 0, Act::Read(token)),
            (left.replaced_reads > 0, Act::ReplacedRead(token)),
            (left.crashes > 0, Act::Crash),
            (left.compactions > 0, Act::Compact),
            (true, Act::Install),
        ];
        let asked = 0..self.bounds.start.nodes() as u8;
        let questions = asked.map(|asked| (left.follower_reads > 0, Act::FollowerRead(token, asked)));
        let acts: Vec<_> = acts.into_iter().chain(questions).collect();
        let mut moves = Vec::new();
        for (place, &local) in self.locals(world).iter().enumerate() {
            let local = self.catalog.local(local);
            let possible =
                acts.iter().filter(|(allowed, act)| *allowed && local.can(*act, self.bounds.terms));
            moves.extend(possible.map(|&(_, act)| Move {
                place: place as u8,
                event: Event::Act(act),
                stays: false,
            }));
        }
        for &packet in &world.flying {
            let place = place_of(self.catalog.packet(packet).to) as u8;
            let arrives = Move { place, event: Event::Deliver(packet), stays: false };
            moves.push(arrives);
            if left.duplicates > 0 && matches!(self.catalog.packet(packet).content, Content::Raft(_)) {
                moves.push(Move { stays: true, ..arrives });
            }
            if self.bounds.in_flight < usize::MAX {
                moves.push(Move { event: Event::Lose(packet), ..arrives });
            }
        }
        moves
    }

    /// The state after an event; `None` if the event changes nothing.
    fn follow(&mut self, world: &World, event: Move) -> Result<Option<World>, String> {
        let place = usize::from(event.place);
        let mut after = world.clone();
        if let Event::Lose(packet) = event.event {
            after.flying.retain(|&flying| flying != packet);
            return Ok(Some(after));
        }
        if let Event::Deliver(packet) = event.event
            && !event.stays
        {
            after.flying.retain(|&flying| flying != packet);
        }
        let step = self.catalog.step(world.locals[place], event.event)?;
        let Step { local, mut sent, mut reads, installed } = step;
        self.report.installed += u64::from(installed.is_some());
        after.locals[place] = local;
        while self.catalog.local(after.locals[place]).pending.len() > self.bounds.writes_waiting {
            let synced = self.catalog.step(after.locals[place], Event::Act(Act::Sync))?;
            after.locals[place] = synced.local;
            sent.extend(synced.sent);
            reads.extend(synced.reads);
        }
        let has_sent = self.send(&mut after, sent);
        if after.locals == world.locals && !has_sent && reads.is_empty() {
            return Ok(None);
        }
        let changed = self.catalog.local(after.locals[place]);
        after.flying.retain(|&packet| {
            let packet = self.catalog.packet(packet);
            place_of(packet.to) != place || !packet.is_dead_at(changed, self.bounds)
        });
        spend(&mut after.left, event);
        self.judge(&mut after, event, &reads)?;
        Ok(Some(after))
    }

    /// Puts new messages in flight, unless their receivers would ignore them. Returns whether any was added.
    fn send(&self, world: &mut World, sent: Vec<u32>) -> bool {
        let mut has_sent = false;
        for number in sent {
            let packet = self.catalog.packet(number);
            let receiver = self.catalog.local(world.locals[place_of(packet.to)]);
            let is_cut =
                world.is_split && !self.bounds.start.connects(place_of(packet.from), place_of(packet.to));
            if is_cut || packet.is_dead_at(receiver, self.bounds) {
                continue;
            }
            if let Err(at) = world.flying.binary_search(&number) {
                world.flying.insert(at, number);
                has_sent = true;
            }
        }
        has_sent
    }

    fn judge(&mut self, world: &mut World, event: Move, reads: &[ReadOutcome]) -> Result<(), String> {
        let place = usize::from(event.place);
        let mut history = self.catalog.history(world.history).clone();
        if let Event::Act(Act::Read(token) | Act::FollowerRead(token, _) | Act::ReplacedRead(token)) =
            event.event
        {
            history.read_began(ReadToken(token.into()));
        }
        for read in reads {
            self.report.reads_confirmed += u64::from(history.read_settled(node_id(place), *read)?);
        }
        let nodes: Vec<&Node> =
            self.locals(world).iter().map(|local| &self.catalog.local(*local).node).collect();
        history.judge(&nodes, place)?;
        self.report.terms_led = self.report.terms_led.max(history.terms_led());
        self.report.committed = self.report.committed.max(history.committed());
        world.history = self.catalog.keep_history(history);
        Ok(())
    }

    /// A hash that is equal for states that differ only in the ids of their nodes: the smallest hash under
    /// all renamings. The hash has 128 bits, so among 10^9 states, the probability of a collision is below
    /// 10^-20.
    fn name(&self, world: &World) -> u128 {
        let names = renamings(self.bounds).iter().enumerate().map(|(way, renaming)| {
            let mut locals = [0; NODES_MAX];
            for (&place, &local) in renaming.iter().zip(self.locals(world)) {
                locals[place] = self.catalog.local_names(local)[way];
            }
            let mut flying: Vec<u32> =
                world.flying.iter().map(|&packet| self.catalog.packet_names(packet)[way]).collect();
            flying.sort_unstable();
            let left = [
                world.left.crashes,
                world.left.proposals,
                world.left.heartbeats,
                world.left.duplicates,
                world.left.reads,
                world.left.follower_reads,
                world.left.replaced_reads,
                world.left.compactions,
            ]
            .map(u32::from);
            let history = self.catalog.history_names(world.history)[way];
            let words = locals.into_iter().chain([history]).chain(left).chain(flying);
            words.fold(0x6A09_E667_F3BC_C908_B2FB_1366_EA95_7D3E, mix)
        });
        names.min().unwrap_or_default()
    }

    /// The events that led here, each with the state of its node afterwards.
    fn trace(&mut self, last: (u32, Move)) -> Vec<String> {
        let mut moves = vec![last.1];
        let mut at = last.0;
        while let Some(&(from, event)) = self.ways.get(at as usize) {
            moves.push(event);
            at = from;
        }
        let mut world = self.root();
        let mut lines = Vec::new();
        for event in moves.into_iter().rev() {
            let line = self.line(event);
            match self.follow(&world, event) {
                Ok(Some(after)) => world = after,
                Ok(None) => {}
                Err(_) => {
                    // This event violates a property. The node's own step may still succeed, and then the
                    // trace shows the node's state after that step.
                    if let Ok(step) = self.catalog.step(world.locals[usize::from(event.place)], event.event) {
                        world.locals[usize::from(event.place)] = step.local;
                    }
                }
            }
            let node = &self.catalog.local(world.locals[usize::from(event.place)]).node;
            lines.push(format!("{line:<58} {}", shown(node)));
        }
        lines
    }

    fn line(&self, event: Move) -> String {
        let id = node_id(usize::from(event.place));
        match event.event {
            Event::Act(Act::TimeOut) => format!("{id} times out"),
            Event::Act(Act::GrantPreVote) => format!("{id} gets its pre-votes"),
            Event::Act(Act::Heartbeat) => format!("{id} ticks"),
            Event::Act(Act::Sync) => format!("{id} syncs its oldest write"),
            Event::Act(Act::Crash) => format!("{id} crashes and starts"),
            Event::Act(Act::Propose(number)) => format!("{id} gets proposal {number}"),
            Event::Act(Act::Read(_) | Act::FollowerRead(..)) => format!("{id} gets a read"),
            Event::Act(Act::ReplacedRead(_)) => format!("{id} is asked by a server that was replaced"),
            Event::Act(Act::Reconfigure) => format!("{id} changes the members"),
            Event::Act(Act::Compact) => format!("{id} takes a snapshot"),
            Event::Act(Act::Install) => format!("{id} receives a snapshot"),
            Event::Deliver(packet) | Event::Lose(packet) => {
                let packet = self.catalog.packet(packet);
                let is_lost = matches!(event.event, Event::Lose(_));
                let stays = if is_lost {
                    " (lost)"
                } else if event.stays {
                    " (a copy stays)"
                } else {
                    ""
                };
                let (term, text) = match &packet.content {
                    Content::Raft(message) => (message.term, BodyText(&message.body).to_string()),
                    Content::ReadIndex(_, reader) => (reader.term, "read index?".to_owned()),
                };
                format!("{} → {id} in {term}: {text}{stays}", packet.from)
            }
        }
    }
}

fn spend(left: &mut Left, event: Move) {
    match event.event {
        Event::Act(Act::Heartbeat) => left.heartbeats -= 1,
        Event::Act(Act::Crash) => left.crashes -= 1,
        Event::Act(Act::Propose(_)) => left.proposals -= 1,
        Event::Act(Act::Read(_)) => left.reads -= 1,
        Event::Act(Act::FollowerRead(..)) => left.follower_reads -= 1,
        Event::Act(Act::ReplacedRead(_)) => left.replaced_reads -= 1,
        Event::Act(Act::Compact) => left.compactions -= 1,
        Event::Deliver(_) if event.stays => left.duplicates -= 1,
        Event::Act(Act::TimeOut | Act::GrantPreVote | Act::Sync | Act::Install | Act::Reconfigure)
        | Event::Deliver(_)
        | Event::Lose(_) => {}
    }
}

fn mix(hash: u128, word: u32) -> u128 {
    // The multiplication spreads differences to higher bits, the rotation to lower ones.
    let mixed = (hash ^ u128::from(word)).wrapping_mul(0x2360_ED05_1FC6_5DA4_4385_DF64_9FCC_F645);
    mixed ^ mixed.rotate_right(47) ^ mixed.rotate_left(29)
}

fn shown(node: &Node) -> String {
    let log: Vec<String> =
        node.entries_after(Index::ZERO).map(|entry| entry.position.term.to_string()).collect();
    let vote = node.vote().map_or("-".to_owned(), |id| id.to_string());
    format!(
        "{}@{} {} vote={vote} base={} log=[{}] commit={}",
        node.id(),
        node.term(),
        node.role(),
        node.base(),
        log.join(" "),
        node.commit()
    )
}
