//! Migrates a Redis Cluster of three masters and three replicas. Slots move, masters are emptied and fail
//! over, and nodes restart, are cut off or die. Meanwhile, runs of `quorate import` crash and sleep between
//! any two of their requests. A *run* is one execution of that command.
//!
//! The comparison before the cutover is left out, because it would repair the mistakes that this scenario
//! must find. After the cutover, no node may accept writes, and the cluster must have each confirmed number
//! once.

mod importer;
mod nodes;

use std::collections::{BTreeSet, VecDeque};

use quorate_cutover::{Command, Phase};

use super::cluster::{BEGIN_MS, Cluster};
use super::{Summary, Violation};
use crate::world::prng::Prng;
use importer::{Importer, key_of};
use nodes::{NODES, Nodes, SLOTS};

const EVENT_MS: u64 = 100;
/// The most events with faults. The faults begin again after the cutover, for [`LATER_EVENTS`].
const FAULTY_EVENTS: u64 = 2_500;
const LATER_EVENTS: u64 = 200;
const EVENTS_MAX: u64 = 10_000;
/// The most events that the report of a violation shows.
const TRACED: usize = 100;

pub(super) struct Scenario {
    prng: Prng,
    event: u64,
    old: Nodes,
    cluster: Cluster,
    /// Each run, and the event until which it sleeps.
    importers: Vec<(Importer, u64)>,
    /// No cutover begins before this event, so that copies are continued and repeated first.
    first_switch: u64,
    trace: VecDeque<String>,
}

impl Scenario {
    pub(super) fn new(seed: u64) -> Self {
        let mut prng = Prng::new(seed);
        let (first_switch, old, cluster) =
            (prng.below(FAULTY_EVENTS * 2 / 3), Nodes::new(), Cluster::new(BEGIN_MS));
        Self { prng, event: 0, old, cluster, importers: Vec::new(), first_switch, trace: VecDeque::new() }
    }

    fn note(&mut self, text: Option<String>) {
        if let Some(text) = text {
            if self.trace.len() == TRACED {
                self.trace.pop_front();
            }
            self.trace.push_back(format!("{:>6} {text}", self.event));
        }
    }

    pub(super) fn run(mut self) -> Result<Summary, Violation> {
        self.play().map_err(|what| Violation { what, trace: std::mem::take(&mut self.trace).into() })
    }

    fn play(&mut self) -> Result<Summary, String> {
        while !self.cluster.has_taken_over() {
            // Without a copy of a shard that is lost, no cutover is possible.
            if self.event == EVENTS_MAX && self.old.has_lost_shard {
                return Ok(Summary::default());
            }
            if self.event == EVENTS_MAX {
                return Err("no cutover succeeds, although the faults have ended".to_owned());
            }
            self.next_event(self.event < FAULTY_EVENTS);
        }
        for _ in 0..LATER_EVENTS {
            if let Some(node) = self.old.open_master() {
                return Err(format!("node {node} accepts writes after the cutover"));
            }
            self.next_event(true);
        }
        self.judge()
    }

    fn next_event(&mut self, is_faulty: bool) {
        self.event += 1;
        let now_ms = BEGIN_MS + self.event * EVENT_MS;
        // Faults are more frequent during the cutover, when the most can go wrong.
        let is_delicate = self.cluster.state().is_some_and(|it| it.phase == Phase::Switching);
        let place = self.prng.index(self.importers.len().max(1));
        let text = match self.prng.below(if is_delicate { 100 } else { 200 }) {
            0..3 if is_faulty => self.old.fault(&mut self.prng),
            3 if is_faulty && !self.importers.is_empty() => {
                self.importers.remove(place);
                Some(format!("run {place} crashes"))
            }
            4 if is_faulty && !self.importers.is_empty() => {
                self.importers[place].1 = self.event + self.prng.below(300);
                Some(format!("run {place} sleeps"))
            }
            5 if is_faulty => self.start(now_ms, true),
            6..16 => self.old.recover(&mut self.prng),
            16..36 => self.old.write(self.prng.below(SLOTS.into()) as u8, self.event),
            36..46 => self.old.replicate(self.prng.index(NODES)),
            _ if self.importers.is_empty() => self.start(now_ms, is_faulty),
            _ if !is_faulty && self.importers[place].0.command == Command::Import => {
                self.importers.remove(place);
                None
            }
            _ if self.importers[place].1 > self.event => None,
            _ => match self.importers[place].0.step(&mut self.old, &mut self.cluster, now_ms, &mut self.prng)
            {
                Ok(text) => text.map(|text| format!("run {place}: {text}")),
                Err(ending) => {
                    self.importers.remove(place);
                    Some(format!("run {place} ends: {ending:?}"))
                }
            },
        };
        self.note(text);
    }

    fn start(&mut self, now_ms: u64, is_faulty: bool) -> Option<String> {
        let command = match self.prng.below(20) {
            0 if is_faulty => Command::Abort { source_is_lost: false, discards_writes: false },
            choice if is_faulty && (choice < 5 || self.event < self.first_switch) => Command::Import,
            _ => Command::Switch { source_is_lost: false },
        };
        // A supervisor starts no second import while the first one runs.
        if command == Command::Import && self.importers.iter().any(|(other, _)| other.command == command) {
            return None;
        }
        let session = self.cluster.open_session(now_ms);
        self.importers.push((Importer::new(command, self.prng.draw() >> 2, session, self.old.lost()), 0));
        Some(format!("{command:?} begins"))
    }

    fn judge(&self) -> Result<Summary, String> {
        let mut found = BTreeSet::new();
        for number in (0..SLOTS).flat_map(|slot| self.cluster.list(0, &key_of(slot))) {
            if !found.insert(number) {
                return Err(format!("the cluster has {number} twice"));
            }
            if self.old.flushed.contains(&number) {
                return Err(format!("the cluster has {number}, which FLUSHALL has deleted"));
            }
        }
        match self.old.confirmed.difference(&found).next() {
            Some(number) => Err(format!("{number} was confirmed, and the cluster does not have it")),
            None => Ok(Summary { confirmed: self.old.confirmed.len(), taken_over: 1, ..Summary::default() }),
        }
    }
}
