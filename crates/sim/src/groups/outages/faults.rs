//! The faults of a run, and which processes have been running since when.

use std::collections::BTreeMap;

use quorate_routing::GroupSet;

use super::group::{GROUP_SIZE, servers_of};
use super::network::{Happening, Network, Process};
use super::{Settings, proxies};
use crate::world::prng::Prng;
use crate::world::schedule::{MS, Micros, SECOND};

/// No outage begins before this time, so that the groups can be founded first.
const FIRST_FAULT_AT: Micros = 4 * SECOND;
/// No outage begins after this time.
const LAST_OUTAGE_AT: Micros = 45 * SECOND;
/// After a fault or a repair, a group has elected a leader within this time, and the proxies have noticed the
/// new leader.
pub(super) const SETTLING: Micros = 4 * SECOND;
/// How long a series of broken connections can last.
pub(super) const BREAKS_FOR: Micros = SECOND;

#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    /// `SIGKILL`: the kernel closes the connections, and refuses new ones. Half of the time, the disk of a
    /// server also loses unsynced data.
    Kill(Process),
    /// `SIGSTOP`: the kernel keeps the connections, and accepts new ones.
    Freeze(Process),
    /// The disk of a server fails in a way that the main simulation knows.
    Damage(Process, Damage),
    /// The process starts again, or continues.
    Repair(Process),
    /// The applications send commands, so that the next fault hits commands in flight.
    Rush,
    /// The shared connections of this proxy break this many times in a row, whenever they carry a write.
    Break(Process, u64),
    /// One shared connection of this proxy carries nothing any more, and neither end is told.
    Stall(Process),
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Damage {
    /// A synced bit flips. If the server finds that, it never starts again.
    Rot,
    FailedSync,
}

/// Schedules the faults of shared connections.
pub(super) fn plan_for_shared_connections(network: &mut Network) {
    let mut prng = network.prng.fork();
    let mut at = FIRST_FAULT_AT + prng.below(3 * SETTLING);
    while at < LAST_OUTAGE_AT {
        let proxy = *prng.pick(&proxies()).expect("there are proxies");
        let fault =
            if prng.chance(0.5) { Fault::Break(proxy, prng.between(1, 5)) } else { Fault::Stall(proxy) };
        network.schedule.at(at, Happening::Fault(fault));
        network.schedule.at(
            at - network.latency_max + prng.below(2 * network.latency_max),
            Happening::Fault(Fault::Rush),
        );
        at += prng.below(5 * SETTLING);
    }
}

/// Schedules commands for the moment at which a split is committed, and often the short failure of a proxy or
/// of a server in one of these groups.
pub(super) fn plan_for_commit(settings: Settings, [parent, child]: [u8; 2], network: &mut Network) {
    let (prng, latency) = (&mut network.prng, network.latency_max);
    let mut faults = vec![(prng.below(latency), Fault::Rush), (prng.below(8 * latency), Fault::Rush)];
    if !settings.is_calm && prng.chance(0.7) {
        let processes =
            [&proxies()[..], &servers_of(parent), &servers_of(parent), &servers_of(child)].concat();
        let (process, at) = (*prng.pick(&processes).expect("there are processes"), prng.below(6 * latency));
        let fault = if prng.chance(0.7) { Fault::Kill(process) } else { Fault::Freeze(process) };
        faults.extend([(at, fault), (at + prng.below(3 * SECOND), Fault::Repair(process))]);
    }
    for (after, fault) in faults {
        network.schedule.after(after, Happening::Fault(fault));
    }
}

/// Schedules the faults of a run. Returns the time of the last repair.
pub(super) fn plan(settings: Settings, network: &mut Network) -> Micros {
    let mut prng = network.prng.fork();
    let (mut begin, mut last_repair) = (FIRST_FAULT_AT, 0);
    while begin < LAST_OUTAGE_AT {
        let mut end = begin;
        for (process, from, until) in outage(settings, &mut prng) {
            let fault = if from.is_freeze { Fault::Freeze(process) } else { Fault::Kill(process) };
            let (from, until) = (begin + from.after, begin + until);
            if prng.chance(0.6) {
                network
                    .schedule
                    .at(from - prng.below(6 * network.latency_max), Happening::Fault(Fault::Rush));
            }
            if matches!(process, Process::Server(..)) && prng.chance(0.15) {
                let damage = if prng.chance(0.5) { Damage::Rot } else { Damage::FailedSync };
                network
                    .schedule
                    .at(from - prng.below(SECOND), Happening::Fault(Fault::Damage(process, damage)));
            }
            network.schedule.at(from, Happening::Fault(fault));
            network.schedule.at(until, Happening::Fault(Fault::Repair(process)));
            end = end.max(until);
        }
        last_repair = last_repair.max(end);
        begin = if prng.chance(0.3) { prng.between(begin, end) } else { end + prng.below(2 * SETTLING) };
    }
    last_repair
}

/// How and when a process fails, counted from the beginning of its outage.
struct Failure {
    after: Micros,
    is_freeze: bool,
}

/// The processes of one outage, each with its failure and the time of its repair.
fn outage(settings: Settings, prng: &mut Prng) -> Vec<(Process, Failure, Micros)> {
    let group = prng.between(1, settings.groups.into()) as u8;
    let mut processes = if prng.chance(0.3) { proxies() } else { servers_of(group).into() };
    prng.shuffle(&mut processes);
    if prng.chance(0.25) {
        let turn = prng.between(SECOND, 3 * SECOND);
        let restart =
            |(at, process)| (process, Failure { after: at * turn, is_freeze: false }, at * turn + turn / 3);
        return (0..).zip(processes).map(restart).collect();
    }
    processes.truncate(prng.between(1, processes.len() as u64) as usize);
    let limits = settings.wait + settings.retry_for;
    let length = match prng.below(4) {
        0 => prng.between(100 * MS, settings.wait),
        1 => prng.between(settings.wait, limits),
        2 => limits + prng.between(0, 15 * SECOND),
        _ => Settings::SESSION_LIFE + prng.between(SECOND, 10 * SECOND),
    };
    let (freezes, spread) =
        ([0.0, 0.5, 1.0, 1.0][prng.below(4) as usize], [0, 90 * MS][prng.below(2) as usize]);
    let fail = |process| {
        let failure = Failure { after: prng.between(0, spread), is_freeze: prng.chance(freezes) };
        (process, failure, length + prng.between(0, spread))
    };
    processes.into_iter().map(fail).collect()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Running,
    Frozen,
    Dead,
}

/// The history of failures of the servers and proxies. Only the checks can read it; the processes must detect
/// failures themselves.
#[derive(Default)]
pub(super) struct Record {
    /// The state of each process, and since when it has been in that state.
    states: BTreeMap<Process, (State, Micros)>,
    /// The times at which processes were killed or frozen, or shared connections of a proxy have failed.
    failures: Vec<(Micros, Process)>,
    /// When each process was last killed.
    killed_at: BTreeMap<Process, Micros>,
    /// When the last fault of a shared connection has ended, or was noticed.
    disturbed_until: Micros,
    /// Nothing fails in this run.
    is_calm: bool,
    /// When the last split has ended. Before that, a command can depend on any group.
    split_until: Micros,
}

/// The processes that commands depend on.
#[derive(Clone, Copy)]
pub(super) struct Needs<'a> {
    /// The commands need a majority in each of these groups.
    pub(super) groups: GroupSet,
    /// The processes to which the application can connect. The commands need one of them.
    pub(super) peers: &'a [Process],
}

impl Needs<'_> {
    fn contains(&self, process: Process) -> bool {
        self.peers.contains(&process) || self.groups.iter().any(|group| servers_of(group).contains(&process))
    }
}

impl Record {
    pub(super) fn new(settings: Settings) -> Self {
        let split_until = if settings.splits > 0 { Micros::MAX } else { 0 };
        Self { is_calm: settings.is_calm, split_until, ..Self::default() }
    }

    /// Records that a server has applied the `Commit` of a split, which ends subscriptions and restarts the
    /// time limits of refused commands.
    pub(super) fn note_split(&mut self, now: Micros) {
        self.disturbed_until = self.disturbed_until.max(now);
    }

    pub(super) fn end_splits(&mut self, now: Micros) {
        self.split_until = now;
        self.note_split(now);
    }

    pub(super) fn state(&self, process: Process) -> State {
        self.states.get(&process).map_or(State::Dead, |(state, _)| *state)
    }

    pub(super) fn set(&mut self, process: Process, state: State, now: Micros) {
        self.states.insert(process, (state, now));
        self.killed_at.extend((state == State::Dead).then_some((process, now)));
        if now < self.split_until {
            self.note_split(now);
        }
        self.failures.extend((state != State::Running).then_some((now, process)));
    }

    /// Records a fault of the shared connections of this proxy. No command may fail because of it alone.
    pub(super) fn disturb(&mut self, proxy: Process, now: Micros) {
        self.failures.push((now, proxy));
        self.disturbed_until = now + BREAKS_FOR;
    }

    /// Whether everything has been running, without any fault or repair, since well before this time.
    pub(super) fn is_calm_since(&self, begin: Micros) -> bool {
        let is_calm = |(state, since): &(State, Micros)| *state == State::Running && since + SETTLING < begin;
        self.states.values().all(is_calm)
            && self.disturbed_until + SETTLING < begin
            && self.split_until < begin
    }

    /// The time of the latest fault or repair of one of these processes, or of any shared connection.
    pub(super) fn last_change(&self, needs: Needs<'_>) -> Micros {
        let changes = self.states.iter().filter(|(process, _)| needs.contains(**process));
        changes.map(|(_, (_, since))| *since).fold(self.disturbed_until, Micros::max)
    }

    pub(super) fn was_killed_since(&self, begin: Micros, process: Process) -> bool {
        self.killed_at.get(&process).is_some_and(|at| *at >= begin)
    }

    /// Whether all these processes have been running without a break since this time.
    pub(super) fn all_run_since(&self, begin: Micros, processes: &[Process]) -> bool {
        processes.iter().all(|process| self.runs_since(begin, *process))
    }

    fn runs_since(&self, begin: Micros, process: Process) -> bool {
        self.states.get(&process).is_some_and(|(state, since)| *state == State::Running && *since <= begin)
    }

    /// Whether commands that began at `begin` have had everything they need since then. Groups that the
    /// commands do not need may fail in any way. A process that the commands need may fail too, if that is
    /// the only failure.
    pub(super) fn is_healthy_since(&self, begin: Micros, needs: Needs<'_>) -> bool {
        let Some(settled) = begin.checked_sub(SETTLING) else { return false };
        if self.is_calm || settled < self.split_until {
            return self.is_calm;
        }
        let runs = |process: &&Process| self.runs_since(settled, **process);
        let has_majority = |group| servers_of(group).iter().filter(runs).count() > GROUP_SIZE / 2;
        let failures = || self.failures.iter().filter(|(at, _)| *at > settled);
        let is_spared = failures().count() <= 1 || !failures().any(|(_, process)| needs.contains(*process));
        needs.groups.iter().all(has_majority) && needs.peers.iter().any(|peer| runs(&peer)) && is_spared
    }
}
