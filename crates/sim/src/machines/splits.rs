//! One group is split, while machines lose power or their disks, supervisors freeze, and the network splits.
//! In every phase, an operator restores, undoes, recovers and rebuilds whatever the commands allow.
//!
//! - **No repair destroys the last copy** of the upper half, unless the operator has chosen older data for
//!   it.
//! - **Never two clusters** serve the upper half, except on machines that were declared switched off.
//! - **The advice leads out**: when the faults end, all keys are served, and the parent is released.

mod operator;
mod supervisor;

use std::collections::BTreeMap;

use quorate_layout::map::{GroupMap, Map};
use quorate_layout::splits::{Split, SplitState};

use super::restores::members;
use crate::migrations::Violation;
use crate::world::prng::Prng;
use supervisor::Report;

const PARENT: u8 = 1;
const CHILD: u8 = 2;
const MACHINES: std::ops::RangeInclusive<u64> = 1..=BYSTANDER;
/// A machine that holds neither the parent nor the child.
const BYSTANDER: u64 = 7;
/// The cluster id of the parent before any repair. Only that cluster begins a split.
const FIRST: &str = "first";
/// A split ends quickly, so each seed has this many.
const RUNS: u64 = 4;
/// The events of one run, before the faults end.
const EVENTS: u64 = 500;
/// The last events that a violation shows.
const TRACE_LINES: usize = 40;

/// The state of a group after one log entry.
#[derive(Clone, Debug)]
struct State {
    splitting: SplitState,
    /// The state has the keys of the upper half, and they do not come from an old backup.
    has_upper: bool,
}

impl State {
    fn without_split(groups: u8, has_upper: bool) -> Self {
        Self { splitting: SplitState { groups, ..SplitState::default() }, has_upper }
    }

    fn follows(&self) -> bool {
        self.splitting.followed.is_some()
    }
}

struct Cluster {
    group: u8,
    members: GroupMap,
    /// The state after each committed entry.
    log: Vec<State>,
    /// The cluster is a child that its parent has not chosen.
    is_unborn: bool,
}

impl Cluster {
    fn latest(&self) -> &State {
        self.log.last().expect("a cluster has a first state")
    }
}

#[derive(Clone, Debug)]
struct DataDirectory {
    cluster: String,
    /// The place of the applied state in the cluster's log.
    applied: usize,
    /// An operator has declared the machine switched off.
    is_excused: bool,
}

impl DataDirectory {
    fn new(cluster: &str) -> Self {
        Self { cluster: cluster.to_owned(), applied: 0, is_excused: false }
    }
}

#[derive(Clone, Default)]
struct Machine {
    is_off: bool,
    is_frozen: bool,
    /// The side of a split network.
    side: bool,
    map: Map,
    /// The attempt and the cluster id of the child that the machine founds.
    child: Option<(Split, String)>,
    directories: BTreeMap<u8, DataDirectory>,
    /// Received backups, and directories that were set aside.
    spares: Vec<DataDirectory>,
    /// For each group: the time of the latest succession in which the machine has done its part.
    settled: BTreeMap<u8, u64>,
    /// The latest reports of the other machines.
    heard: BTreeMap<u64, Report>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    SwitchedOff,
    /// Only the supervisor is frozen.
    Frozen,
    CutOff,
    Wiped,
    Healed,
}

/// How far the split has come in truth.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Prepared,
    Following,
    Committed,
    TakenOver,
    Released,
}

struct World {
    prng: Prng,
    now: u64,
    machines: BTreeMap<u64, Machine>,
    clusters: BTreeMap<String, Cluster>,
    founders: Vec<u64>,
    /// The split reaches this stage before the first fault.
    rough_from: Stage,
    stage: Stage,
    /// The parent had no room for its log, and the commit has come late. So the child cannot take over.
    is_log_dropped: bool,
    /// What the operator has decided, whether the machines know it or not.
    decided: Map,
    /// The operator has chosen older data for the upper half.
    is_given_up: bool,
    trace: Vec<String>,
}

pub(super) fn run(seed: u64) -> Result<(), Violation> {
    let mut prng = Prng::new(seed);
    (0..RUNS).try_for_each(|_| {
        let mut world = World::new(prng.fork());
        let ran = (0..EVENTS).try_for_each(|_| world.event()).and_then(|()| world.follow_advice());
        let trace = world.trace.split_off(world.trace.len().saturating_sub(TRACE_LINES));
        ran.map_err(|what| Violation { what, trace })
    })
}

impl World {
    fn new(mut prng: Prng) -> Self {
        use Stage::{Committed, Following, Prepared, Released, TakenOver};
        let first_founder = [1, 2, 4, 4][prng.index(4)];
        let mut world = Self {
            now: 0,
            machines: MACHINES.map(|id| (id, Machine::default())).collect(),
            clusters: BTreeMap::new(),
            founders: (first_founder..first_founder + 3).collect(),
            rough_from: [
                Prepared, Following, Committed, Committed, Committed, TakenOver, TakenOver, Released,
            ][prng.index(8)],
            stage: Prepared,
            is_log_dropped: prng.chance(0.1),
            decided: Map::default(),
            is_given_up: false,
            trace: Vec::new(),
            prng,
        };
        let first = world.create(FIRST, PARENT, &[1, 2, 3], State::without_split(1, true));
        for (id, machine) in &mut world.machines {
            machine.map.merge_group(PARENT, &first);
            machine
                .directories
                .extend(first.members.contains_key(id).then(|| (PARENT, DataDirectory::new(FIRST))));
        }
        world.prepare();
        world
    }

    fn note(&mut self, what: std::fmt::Arguments<'_>) {
        self.trace.push(format!("{:5} {what}", self.now));
    }

    fn machine(&mut self, id: u64) -> &mut Machine {
        self.machines.get_mut(&id).expect("a machine")
    }

    fn create(&mut self, name: &str, group: u8, ids: &[u64], first: State) -> GroupMap {
        let groups = (group == CHILD || first.splitting.groups == CHILD).then_some(CHILD);
        let members = GroupMap { groups, ..members(name, ids.iter().map(|id| (*id, 0))) };
        let cluster =
            Cluster { group, members: members.clone(), is_unborn: first.follows(), log: vec![first] };
        self.clusters.insert(name.to_owned(), cluster);
        members
    }

    fn commit_entry(&mut self, name: &str, change: impl FnOnce(&mut State)) {
        let cluster = self.clusters.get_mut(name).expect("a cluster");
        let mut state = cluster.latest().clone();
        state.splitting.applied += 1;
        change(&mut state);
        cluster.log.push(state.clone());
        self.note(format_args!("{name} commits {state:?}"));
    }

    fn state_of(&self, directory: &DataDirectory) -> &State {
        &self.clusters[&directory.cluster].log[directory.applied]
    }

    fn has_majority(&self, name: &str, counts: impl Fn(&Machine, &DataDirectory) -> bool) -> bool {
        let Cluster { group, members, .. } = &self.clusters[name];
        let runs = |machine: &&Machine| {
            !machine.is_off
                && machine.directories.get(group).is_some_and(|it| it.cluster == name && counts(machine, it))
        };
        2 * self.machines.values().filter(runs).count() > members.members.len()
    }

    /// Whether this cluster has a leader on the side of this machine.
    fn is_led(&self, name: &str, id: u64) -> bool {
        let own = &self.machines[&id];
        !own.is_off && self.has_majority(name, |machine, _| machine.side == own.side)
    }

    /// Whether the supervisor of `to` answers a process on the machine `from`.
    fn reaches(&self, from: u64, to: u64) -> bool {
        let [from, to] = [from, to].map(|id| &self.machines[&id]);
        !from.is_off && !to.is_off && !to.is_frozen && from.side == to.side
    }

    fn catch_up(&mut self, id: u64) {
        for (group, directory) in self.machines[&id].directories.clone() {
            if self.is_led(&directory.cluster, id) {
                let applied = self.clusters[&directory.cluster].log.len() - 1;
                self.machine(id).directories.insert(group, DataDirectory { applied, ..directory });
            }
        }
    }

    fn event(&mut self) -> Result<(), String> {
        self.now += 1;
        let [id, other] = [(); 2].map(|()| self.prng.between(1, *MACHINES.end()));
        let was_rough = self.stage >= self.rough_from;
        match self.prng.below(100) {
            0..25 => self.catch_up(id),
            25..55 => self.supervise(id),
            55..90 => self.exchange(id, other),
            90..95 if was_rough => self.operate(id),
            _ if was_rough => {
                let fault = self.choose_fault(0.6);
                self.fail(id, fault);
            }
            _ => {}
        }
        if !was_rough && self.stage >= self.rough_from {
            self.strike();
        }
        self.check()
    }

    /// Chooses one fault for each of the two groups, and applies it to most machines of that group.
    fn strike(&mut self) {
        for ids in [self.founders.clone(), vec![1, 2, 3]] {
            let fault = self.choose_fault(0.3);
            for id in ids {
                if self.prng.chance(0.5) {
                    self.catch_up(id);
                }
                if self.prng.chance(0.3) && self.reaches(id, id) {
                    self.reconcile(id);
                    self.exchange(id, BYSTANDER);
                }
                if self.prng.chance(0.85) {
                    self.fail(id, fault);
                }
            }
        }
        // Later faults heal the machines, so some commands come at once.
        for _ in 0..self.prng.below(4) {
            self.operate(BYSTANDER);
        }
    }

    fn choose_fault(&mut self, healing: f64) -> Fault {
        match self.prng.chance(healing) {
            true => Fault::Healed,
            false => [Fault::SwitchedOff, Fault::Frozen, Fault::CutOff, Fault::Wiped][self.prng.index(4)],
        }
    }

    fn fail(&mut self, id: u64, fault: Fault) {
        let before = self.machines[&id].clone();
        let machine = self.machine(id);
        match fault {
            Fault::SwitchedOff => machine.is_off = true,
            Fault::Frozen => machine.is_frozen = true,
            Fault::CutOff => machine.side = true,
            Fault::Wiped => *machine = Machine::default(),
            Fault::Healed => {
                *machine = Machine { is_off: false, is_frozen: false, side: false, ..before.clone() }
            }
        }
        if fault == Fault::Wiped && self.was_indispensable(&before) {
            self.machines.insert(id, before);
        } else {
            self.note(format_args!("machine {id} is {fault:?}"));
        }
    }

    /// Whether no repair could make up for this lost disk. Only a child that has never served may lose all
    /// its copies. Lost decisions are left to the scenario `restores`.
    fn was_indispensable(&self, lost: &Machine) -> bool {
        let was_last = |(group, it): (&u8, &DataDirectory)| {
            let mut left = self.machines.values().filter_map(|machine| machine.directories.get(group));
            !self.clusters[&it.cluster].latest().follows() && left.all(|other| other.cluster != it.cluster)
        };
        lost.directories.iter().any(was_last) || self.check().is_err() || !self.decided.successions.is_empty()
    }

    /// Whether a directory that is in use, or is about to be, has the keys of the upper half.
    fn has_upper(&self) -> bool {
        let counts = |it: &DataDirectory| {
            !self.clusters[&it.cluster].is_unborn
                && !self.decided.retired.contains_key(&it.cluster)
                && self.state_of(it).has_upper
        };
        let is_awaited = |it: &&DataDirectory| self.decided.is_successor(CHILD, &it.cluster);
        self.machines
            .values()
            .any(|it| it.directories.values().chain(it.spares.iter().filter(is_awaited)).any(counts))
    }

    fn check(&self) -> Result<(), String> {
        let serves_upper = |(name, cluster): &(&String, &Cluster)| {
            // A machine sends no client to a child once it knows that the parent has all keys again.
            let is_used = |Machine { map, .. }: &Machine| {
                cluster.group <= map.count_groups(1) || !map.successions.contains_key(&PARENT)
            };
            let has_majority = |side| {
                self.has_majority(name, |machine, it| {
                    machine.side == side && !it.is_excused && is_used(machine)
                })
            };
            cluster.latest().splitting.groups == cluster.group && [false, true].into_iter().any(has_majority)
        };
        if let [(one, _), (other, _), ..] = Vec::from_iter(self.clusters.iter().filter(serves_upper))[..] {
            return Err(format!("two clusters accept writes to the upper half: {one} and {other}"));
        }
        match self.is_given_up || self.has_upper() {
            true => Ok(()),
            false => Err("the last copy of the upper half is gone".to_owned()),
        }
    }
}
