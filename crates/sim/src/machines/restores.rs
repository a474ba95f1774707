//! One group is restored, undone and recovered by operators who do not know of each other. Their commands are
//! killed at any step. Supervisors freeze, the network splits, machines lose power and return, and one spare
//! machine has a closed port and another a full disk. Beside all that, three further machines with the same
//! key try a restore.
//!
//! - **Never two clusters** serve, unless an operator has declared a machine switched off that then returns.
//! - **No command makes things worse**: when the faults end, one cluster serves with all its copies, without
//!   any further command. Only if an operator has given up the old data must a restore be continued.
//! - **A trial restore** never stops the cluster.

mod operator;

use std::collections::{BTreeMap, BTreeSet};

use quorate_layout::map::{GroupMap, Map, Place};
use quorate_layout::succession::{Succession, Witness};
use quorate_raft::sabotage::is_on;

use crate::migrations::Violation;
use crate::world::prng::Prng;
use operator::Command;

const GROUP: u8 = 1;
/// The events of one run, before the faults end.
const EVENTS: u64 = 2_500;
/// The machines in the settings of the cluster, all its machines, and the machines of the trial.
const SETTINGS: [u64; 3] = [1, 2, 3];
const LIVE: std::ops::RangeInclusive<u64> = 1..=8;
const TRIAL: [u64; 3] = [9, 10, 11];
/// The spare machine whose port for servers is closed, and the one whose disk is full.
const CLOSED: u64 = 7;
const FULL: u64 = 8;
/// The most commands that an operator tries after the faults. Each one chooses its machines at random.
const CONTINUATIONS_MAX: usize = 50;
/// The last events that a violation shows.
const TRACE_LINES: usize = 40;

#[derive(Clone, Debug, PartialEq, Eq)]
struct DataDirectory {
    incarnation: u64,
    /// `None` for a received backup.
    cluster: Option<String>,
}

#[derive(Clone, Debug, Default)]
struct Machine {
    is_off: bool,
    is_frozen: bool,
    /// The side of a split network.
    side: bool,
    /// An operator has declared the machine switched off at this time, and it has not heard of that yet.
    excused_at: Option<u64>,
    map: Map,
    known_since_ms: BTreeMap<String, u64>,
    /// The time of the latest succession in which the machine has done its part.
    settled: Option<u64>,
    directory: Option<DataDirectory>,
    is_running: bool,
    /// A received backup that any command may replace.
    staged: Option<u64>,
    /// The backups that were kept for a succession, and the directories that were set aside.
    spares: Vec<DataDirectory>,
}

pub(super) struct World {
    prng: Prng,
    now: u64,
    /// The probability that a fault happens when it has a turn.
    roughness: f64,
    /// Some restores find no room for the backup, and the operator gives up the old data.
    is_tight: bool,
    /// A machine has deleted its old data.
    has_deleted: bool,
    machines: BTreeMap<u64, Machine>,
    /// The voters of each cluster that has ever been planned.
    clusters: BTreeMap<String, GroupMap>,
    commands: Vec<Command>,
    /// The machines that are off have all the data, and stay off until an operator has restored the group.
    is_lost: bool,
    /// The machine on which the group was recovered, until an operator has accepted that.
    recovered: Option<u64>,
    decided: u64,
    trace: Vec<String>,
}

fn host(id: u64) -> String {
    format!("host{id}")
}

pub(super) fn members(cluster: &str, directories: impl IntoIterator<Item = (u64, u64)>) -> GroupMap {
    let place = |(id, incarnation): (u64, u64)| {
        (id, Place { incarnation, is_voter: true, peer: format!("{}:1", host(id)), client: String::new() })
    };
    GroupMap {
        cluster: cluster.to_owned(),
        index: 0,
        members: directories.into_iter().map(place).collect(),
        groups: None,
    }
}

fn settings_of(id: u64) -> [u64; 3] {
    if TRIAL.contains(&id) { TRIAL } else { SETTINGS }
}

impl World {
    pub(super) fn new(seed: u64) -> Self {
        let first = members("first", SETTINGS.map(|id| (id, 0)));
        let mut machines = BTreeMap::new();
        for id in LIVE.chain(TRIAL) {
            let mut machine = Machine::default();
            if LIVE.contains(&id) {
                machine.map.merge_group(GROUP, &first);
            }
            let directory = DataDirectory { incarnation: 0, cluster: Some(first.cluster.clone()) };
            (machine.directory, machine.is_running) = (SETTINGS.contains(&id).then_some(directory), id <= 3);
            machine.known_since_ms = settings_of(id).map(|other| (host(other), 0)).into();
            machines.insert(id, machine);
        }
        let (prng, clusters) = (Prng::new(seed), [(first.cluster.clone(), first)].into());
        let (commands, trace) = Default::default();
        Self {
            prng,
            now: 0,
            roughness: [1.0, 0.5, 0.1][(seed % 3) as usize],
            is_tight: seed % 4 == 3,
            has_deleted: false,
            machines,
            clusters,
            commands,
            is_lost: false,
            recovered: None,
            decided: 0,
            trace,
        }
    }

    /// Returns the number of successions that were decided.
    pub(super) fn run(mut self) -> Result<u64, Violation> {
        // A recovery needs a calm cluster, which is rare once the commands have begun.
        if self.prng.chance(0.1) {
            self.recover(SETTINGS[0]);
        }
        let ran = (0..EVENTS).try_for_each(|_| self.event()).and_then(|()| self.settle());
        let trace = self.trace.split_off(self.trace.len().saturating_sub(TRACE_LINES));
        ran.map(|()| self.decided).map_err(|what| Violation { what, trace })
    }

    fn note(&mut self, what: std::fmt::Arguments<'_>) {
        self.trace.push(format!("{:5} {what}", self.now));
    }

    /// Notes what a machine does, unless it belongs to the trial.
    fn note_step(&mut self, id: u64, what: &str) {
        if LIVE.contains(&id) {
            self.note(format_args!("machine {id} {what}"));
        }
    }

    fn machine(&mut self, id: u64) -> &mut Machine {
        self.machines.get_mut(&id).expect("a machine")
    }

    fn event(&mut self) -> Result<(), String> {
        self.now += 1;
        let [id, other] = [(); 2].map(|()| self.prng.between(1, self.machines.len() as u64));
        match self.prng.below(200) {
            0..60 => self.advance_command()?,
            60..120 => self.supervise(id),
            120..186 => self.exchange(id, other),
            186..194 => self.begin_command(id),
            _ if self.prng.chance(self.roughness) => self.fault(self.now % LIVE.end() + 1),
            _ => {}
        }
        self.check()
    }

    /// Whether the supervisor of `to` answers a process on the machine `from`.
    fn reaches(&self, from: u64, to: u64) -> bool {
        let [from, to] = [from, to].map(|id| &self.machines[&id]);
        !from.is_off && !to.is_off && !to.is_frozen && from.side == to.side
    }

    /// Two supervisors exchange their maps. Those of the trial meet the others only by an operator's mistake,
    /// once both know their clusters.
    fn exchange(&mut self, one: u64, other: u64) {
        let knows = |id: u64| !self.machines[&id].map.groups.is_empty();
        let may_meet = settings_of(one) == settings_of(other) || knows(one) && knows(other);
        if may_meet && self.reaches(one, other) && self.reaches(other, one) {
            self.learn(other, &self.machines[&one].map.clone());
            self.learn(one, &self.machines[&other].map.clone());
        }
    }

    fn learn(&mut self, id: u64, map: &Map) {
        let machine = self.machine(id);
        let on_disk = machine.directory.iter().filter_map(|it| Some((GROUP, it.cluster.clone()?)));
        let witness = Witness { known_since_ms: machine.known_since_ms.clone(), clusters: on_disk.collect() };
        machine.map.merge_on_machine(map, &witness);
    }

    /// One step of a supervisor.
    fn supervise(&mut self, id: u64) {
        let (now, machine) = (self.now, self.machine(id));
        if machine.is_off || machine.is_frozen {
            return;
        }
        for host in machine.map.groups.values().flat_map(GroupMap::hosts) {
            machine.known_since_ms.entry(host).or_insert(now);
        }
        let cluster = machine.directory.as_ref().and_then(|it| it.cluster.clone());
        let pending =
            machine.map.successions.get_mut(&GROUP).filter(|it| Some(it.time_ms) != machine.settled);
        let is_replaced = pending.as_ref().is_some_and(|it| it.cluster() != cluster.as_deref());
        if cluster.is_some_and(|cluster| is_replaced || machine.map.retired.contains_key(&cluster)) {
            let deletes = pending.is_some_and(|it| it.deleting.contains(&id));
            machine.spares.extend(machine.directory.take().filter(|_| !deletes));
            machine.is_running = false;
            self.has_deleted |= deletes;
            return self.note_step(id, if deletes { "deletes its data" } else { "sets its data aside" });
        }
        let Some(succession) = pending else {
            machine.is_running = machine.directory.is_some();
            return;
        };
        succession.note_stopped([id]);
        machine.excused_at.take_if(|at| succession.time_ms >= *at);
        if machine.directory.is_some() || succession.may_start {
            machine.settled = Some(succession.time_ms);
            let place = succession.successor.as_ref().and_then(|it| it.members.get(&id));
            let at = machine
                .spares
                .iter()
                .position(|it| place.is_some_and(|place| place.incarnation == it.incarnation));
            if let Some(at) = at {
                let cluster = succession.cluster().map(str::to_owned);
                machine.directory = Some(DataDirectory { cluster, ..machine.spares.swap_remove(at) });
                self.note_step(id, "moves data into place");
            }
        }
    }

    fn fault(&mut self, id: u64) {
        let (kind, may_return) = (self.prng.below(20), !self.is_lost && self.recovered.is_none());
        let machine = self.machine(id);
        match kind {
            0..3 => machine.is_frozen = !machine.is_off,
            3..6 => (machine.is_off, machine.is_running, machine.is_frozen) = (true, false, false),
            6..9 => machine.side = !machine.side,
            9..17 if may_return => self.heal(id),
            17 if may_return => self.lose_all(),
            18 if may_return => self.recover(id),
            _ => self
                .machines
                .values_mut()
                .for_each(|machine| (machine.side, machine.is_frozen) = (false, false)),
        }
        self.note(format_args!("fault {kind} at machine {id}"));
    }

    fn heal(&mut self, id: u64) {
        // An operator does not start a machine while a command runs that has declared it switched off.
        self.commands.retain(|command| !command.relies_on(id));
        let machine = self.machine(id);
        (machine.is_off, machine.is_frozen) = (false, false);
    }

    /// All machines lose power. The operator installs some of them again, among them machine 1.
    fn lose_all(&mut self) {
        self.commands.clear();
        let kept = self.prng.between(4, 6);
        for id in LIVE {
            let (is_wiped, now) = (id == 1 || id != kept && self.prng.chance(0.7), self.now);
            let machine = self.machine(id);
            (machine.is_off, machine.is_running, machine.excused_at) = (true, false, Some(now));
            if is_wiped {
                *machine = Machine {
                    known_since_ms: SETTINGS.map(|it| (host(it), now)).into(),
                    ..Machine::default()
                };
            }
        }
        self.is_lost = true;
    }

    /// The other voters lose their data, and the operator recovers the group from this machine.
    fn recover(&mut self, id: u64) {
        let own = &self.machines[&id];
        let is_calm = LIVE.map(|other| &self.machines[&other]).all(|machine| {
            let latest = machine.map.successions.get(&GROUP).map(|it| it.time_ms);
            machine.map.cluster_of(GROUP) == own.map.cluster_of(GROUP)
                && machine.settled == latest
                && latest == own.settled
        });
        if !is_calm || !own.is_running {
            return;
        }
        self.commands.clear();
        for other in LIVE {
            let machine = self.machine(other);
            (machine.directory, machine.is_running) = (None, false);
        }
        let (cluster, incarnation) = (format!("recovered-{}", self.now), self.now);
        self.clusters.insert(cluster.clone(), members(&cluster, [(id, incarnation)]));
        self.machine(id).directory = Some(DataDirectory { incarnation, cluster: Some(cluster) });
        // The other operators may not even see that machine.
        let is_cut_off = self.prng.chance(0.5);
        self.machine(id).side ^= is_cut_off;
        self.recovered = Some(id);
    }

    /// The voters of this cluster that run, and that can talk to other servers on this side of the network.
    fn working(&self, cluster: &GroupMap, side: bool) -> usize {
        let works = |(id, place): &(&u64, &Place)| {
            let machine = &self.machines[id];
            let directory =
                DataDirectory { incarnation: place.incarnation, cluster: Some(cluster.cluster.clone()) };
            let is_counted = machine.side == side && machine.excused_at.is_none() && **id != CLOSED;
            is_counted && machine.is_running && machine.directory == Some(directory)
        };
        cluster.members.iter().filter(works).count()
    }

    /// The clusters that could acknowledge a write now, without those of the trial.
    fn serving(&self) -> Vec<&GroupMap> {
        let serves =
            |it: &&GroupMap| [false, true].iter().any(|side| 2 * self.working(it, *side) > it.members.len());
        self.clusters.values().filter(|it| !is_trial(it)).filter(serves).collect()
    }

    fn check(&self) -> Result<(), String> {
        if let [one, other, ..] = self.serving()[..] {
            return Err(format!("two clusters accept writes: {} and {}", one.cluster, other.cluster));
        }
        let follows_trial = |id: &u64| self.machines[id].map.groups.values().any(is_trial);
        match LIVE.into_iter().find(follows_trial) {
            Some(id) => Err(format!("a trial restore has taken the cluster from machine {id}")),
            None => Ok(()),
        }
    }

    fn let_supervisors_finish(&mut self) -> Result<(), String> {
        for _ in 0..6 {
            for id in LIVE {
                LIVE.for_each(|other| self.exchange(id, other));
                self.supervise(id);
                self.check()?;
            }
        }
        Ok(())
    }

    /// Ends the faults. The operator only finishes what a disaster has made necessary.
    fn settle(&mut self) -> Result<(), String> {
        self.commands.clear();
        if self.is_lost || self.recovered.is_some() {
            return Ok(());
        }
        for machine in self.machines.values_mut() {
            (machine.is_off, machine.is_frozen, machine.side) = (false, false, false);
        }
        self.let_supervisors_finish()?;
        self.machines.values_mut().for_each(|machine| machine.excused_at = None);
        self.check()?;
        self.is_tight = false;
        for _ in 0..CONTINUATIONS_MAX {
            let latest = self.machines[&1].map.successions.get(&GROUP);
            // An undo may have chosen the data that another operator was just giving up.
            let is_given_up =
                latest.is_some_and(|it| it.successor.is_none() || it.is_undo && self.has_deleted);
            if !is_given_up || !self.serving().is_empty() {
                break;
            }
            self.run_command(1);
            self.let_supervisors_finish()?;
        }
        let latest = self.machines[&1].map.successions.get(&GROUP);
        let Some(cluster) = self.serving().pop() else {
            return Err(format!("no cluster serves: {latest:?}"));
        };
        let is_stale = |id: &u64| {
            let machine = &self.machines[id];
            let on_disk = machine.directory.as_ref().and_then(|it| it.cluster.as_deref());
            on_disk.into_iter().chain(machine.map.cluster_of(GROUP)).any(|other| other != cluster.cluster)
        };
        if let Some(id) = LIVE.into_iter().find(is_stale) {
            return Err(format!("machine {id} has returned, and stays with an old cluster"));
        }
        let is_restored = latest.is_some_and(|it: &Succession| it.backup.is_some());
        match is_restored && self.working(cluster, false) < SETTINGS.len() {
            true => Err(format!("the restored cluster lacks a copy: {cluster:?}")),
            false => Ok(()),
        }
    }
}

fn is_trial(cluster: &GroupMap) -> bool {
    cluster.members.keys().any(|id| TRIAL.contains(id))
}

/// The machines whose supervisors a command on this machine finds.
fn cluster_of(id: u64) -> BTreeSet<u64> {
    if TRIAL.contains(&id) { TRIAL.into() } else { LIVE.collect() }
}

/// Whether a test of this machine fails, so that no command gives it data.
fn fails_inspection(id: u64) -> bool {
    id == CLOSED && !is_on("restored-behind-closed-port")
}
