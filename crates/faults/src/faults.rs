//! Applies the faults of a schedule to the machines, and records what really happened.

use std::time::Duration;

use anyhow::Result;
use quorate_sim::world::prng::Prng;
use quorate_sim::world::schedule::{MS, Micros, SECOND};
use rustix::process::Signal;
use serde::Serialize;

use crate::forwarders::Paths;
use crate::machines::{Machines, holds};
use crate::recorder::Recorder;
use crate::schedule::{self, FaultKind, PlannedFault, Target};

/// The most machines on the small side of a partition. With more, the large side of a sharded cluster would
/// often lack the majority for a failover.
const MINORITY_MAX: usize = 2;

/// A fault as it has happened.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Fault {
    pub(crate) kind: FaultKind,
    /// The killed or frozen machines, the small side of a partition, both ends of a link, or the machine
    /// whose connections are affected.
    pub(crate) machines: Vec<usize>,
    /// Whether the first of the machines was a leader when the fault began.
    pub(crate) has_hit_leader: bool,
    pub(crate) from: Micros,
    pub(crate) until: Micros,
}

struct Injector<'a, 'b> {
    machines: &'a mut Machines<'b>,
    /// The clock of the history.
    recorder: &'a Recorder,
    prng: Prng,
    /// `until` is the planned end of these faults.
    active: Vec<Fault>,
    ended: Vec<Fault>,
}

/// Applies the faults of a seed. Returns them in the order of their beginnings, after all have ended.
pub(crate) fn inject(machines: &mut Machines<'_>, recorder: &Recorder, seed: u64) -> Result<Vec<Fault>> {
    let mut prng = Prng::new(seed);
    let plan = schedule::draw(machines.setup, &mut prng);
    let end = recorder.now() + machines.setup.schedule.seconds() * SECOND;
    let mut injector = Injector { machines, recorder, prng, active: Vec::new(), ended: Vec::new() };
    for planned in plan {
        let due = recorder.now() + planned.after_ms * MS;
        injector.end_all_until(due)?;
        injector.sleep_until(due);
        injector.begin(planned)?;
    }
    injector.end_all_until(Micros::MAX)?;
    injector.sleep_until(end);
    injector.ended.sort_by_key(|fault| fault.from);
    Ok(injector.ended)
}

impl Injector<'_, '_> {
    /// A schedule consists of times, so this sleeps instead of waiting for a condition.
    fn sleep_until(&self, due: Micros) {
        std::thread::sleep(Duration::from_micros(due.saturating_sub(self.recorder.now())));
    }

    fn end_all_until(&mut self, limit: Micros) -> Result<()> {
        self.active.sort_by_key(|fault| fault.until);
        while let Some(first) = self.active.first().filter(|fault| fault.until <= limit) {
            self.sleep_until(first.until);
            let fault = self.active.remove(0);
            self.end(fault)?;
        }
        Ok(())
    }

    fn begin(&mut self, planned: PlannedFault) -> Result<()> {
        let (mut chosen, is_leader) = self.candidates(planned.target);
        let all = self.machines.setup.machines;
        chosen.truncate(match planned.kind {
            FaultKind::Connections { paths: Paths::OfClient(_), .. } => 0,
            FaultKind::CutLink | FaultKind::Connections { paths: Paths::Link, .. } => 2,
            FaultKind::Kill | FaultKind::Freeze | FaultKind::Connections { .. } => 1,
            FaultKind::KillAll => all,
            FaultKind::Partition => MINORITY_MAX.min((all - 1) / 2),
        });
        let has_hit_leader = is_leader && !chosen.is_empty();
        let from = self.recorder.now();
        let until = from + planned.length_ms * MS;
        let fault = Fault { kind: planned.kind, machines: chosen, has_hit_leader, from, until };
        let taken = self.active.extract_if(.., |other| fault.takes_over(other));
        self.ended.extend(taken.map(|other| Fault { until: from, ..other }));
        if fault.stops_machines() && self.is_stopped(fault.machines[0]) {
            // The machine is down already, or frozen already.
            return Ok(());
        }
        match fault.kind {
            FaultKind::Kill | FaultKind::KillAll => self.machines.kill(&fault.machines)?,
            FaultKind::Freeze => drop(self.machines.signal(&fault.machines, Signal::STOP)?),
            FaultKind::Partition | FaultKind::CutLink => {
                for (one, other) in fault.links(all) {
                    self.machines.network.block(one, other)?;
                }
            }
            FaultKind::Connections { trouble, paths } => {
                self.machines.forwarders().begin(trouble, paths, &fault.machines);
            }
        }
        self.active.push(fault);
        Ok(())
    }

    fn end(&mut self, fault: Fault) -> Result<()> {
        match fault.kind {
            FaultKind::Kill | FaultKind::KillAll => {
                fault.machines.iter().try_for_each(|machine| self.machines.start(*machine))?;
            }
            FaultKind::Freeze => drop(self.machines.signal(&fault.machines, Signal::CONT)?),
            FaultKind::Partition | FaultKind::CutLink => {
                for (one, other) in fault.links(self.machines.setup.machines) {
                    self.machines.network.unblock(one, other)?;
                }
            }
            FaultKind::Connections { trouble, paths } => {
                self.machines.forwarders().end(trouble, paths, &fault.machines);
            }
        }
        self.ended.push(Fault { until: self.recorder.now(), ..fault });
        Ok(())
    }

    fn is_stopped(&self, machine: usize) -> bool {
        self.active.iter().any(|fault| fault.stops_machines() && fault.machines.contains(&machine))
    }

    /// All machines in the order in which a fault takes them: the target, and then the others at random. Also
    /// returns whether the first machine leads.
    fn candidates(&mut self, target: Target) -> (Vec<usize>, bool) {
        let mut order: Vec<usize> = self.machines.all().collect();
        self.prng.shuffle(&mut order);
        if target != Target::Any {
            order.sort_by_key(|machine| self.is_stopped(*machine));
        }
        let leads = |it: &usize| !self.is_stopped(*it) && holds(&self.machines.setup.leader, *it);
        let leader = order[..if target == Target::Leader { order.len() } else { 1 }].iter().position(leads);
        order.swap(0, leader.unwrap_or(0));
        (order, leader.is_some())
    }
}

impl Fault {
    fn stops_machines(&self) -> bool {
        matches!(self.kind, FaultKind::Kill | FaultKind::KillAll | FaultKind::Freeze)
    }

    /// Whether this fault ends the other one early, because it kills the machines that the other has stopped.
    fn takes_over(&self, other: &Self) -> bool {
        match self.kind {
            FaultKind::KillAll => other.stops_machines(),
            FaultKind::Kill => other.kind == FaultKind::Freeze && other.machines == self.machines,
            FaultKind::Freeze | FaultKind::Partition | FaultKind::CutLink | FaultKind::Connections { .. } => {
                false
            }
        }
    }

    /// The pairs of machines that this fault separates, in a cluster of `all` machines.
    fn links(&self, all: usize) -> Vec<(usize, usize)> {
        if self.kind == FaultKind::CutLink {
            return vec![(self.machines[0], self.machines[1])];
        }
        let others = (1..=all).filter(|machine| !self.machines.contains(machine));
        others.flat_map(|other| self.machines.iter().map(move |one| (*one, other))).collect()
    }
}
