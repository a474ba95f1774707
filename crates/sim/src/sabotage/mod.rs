//! Tests the simulator itself: deliberate bugs are switched on, one at a time, and each must be found. The
//! normal invariants and checks find them; nothing looks for a particular bug. A bug only chooses the
//! conditions under which it can show.

mod catalog;
pub mod command;
mod conditions;
mod costly_writes;

use std::fmt;

use quorate_storage::DiskBug;

pub use catalog::SABOTAGES;

use crate::invariants::Violation;
use crate::report::trace::Trace;
use crate::run::options::Options;
use crate::run::{Report, run_with};
use crate::world::prng::Prng;

/// Each bug must be found within this many seeds.
pub const SEEDS: u64 = 1_000;

/// How a bug is switched on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// The code under test checks for the bug's name.
    Named,
    /// A bug of the log that the simulated disk imitates.
    Disk(DiskBug),
}

/// A deliberate bug.
#[derive(Clone, Copy)]
pub struct Sabotage {
    pub name: &'static str,
    /// What the bug does wrong.
    pub about: &'static str,
    pub bug: Bug,
    /// Changes the options of a seed so that the bug can show.
    conditions: fn(&mut Options, &mut Prng),
}

#[derive(Debug)]
pub struct Found {
    /// The seed that fails with the bug and passes without it.
    pub seed: u64,
    pub tried: u64,
    /// Seeds that also failed without the bug, and so prove nothing, each with its violation.
    pub void: Vec<(u64, Violation)>,
    pub report: Report,
}

/// Keeps a bug switched on in this thread until this value is dropped.
struct SwitchedOn;

impl SwitchedOn {
    fn new(sabotage: &Sabotage) -> Self {
        match sabotage.bug {
            Bug::Named => quorate_raft::sabotage::turn_on(Some(sabotage.name)),
            // The options already contain the bug.
            Bug::Disk(_) => {}
        }
        Self
    }
}

impl Drop for SwitchedOn {
    fn drop(&mut self) {
        quorate_raft::sabotage::turn_on(None);
    }
}

impl Sabotage {
    pub fn named(name: &str) -> Option<&'static Self> {
        SABOTAGES.iter().find(|sabotage| sabotage.name == name)
    }

    /// The options of a seed under the conditions of the bug, and the random stream for the rest of the run.
    pub fn swarm(&self, seed: u64) -> (Options, Prng) {
        let mut prng = Prng::new(seed);
        // The conditions of some bugs switch membership changes, the zone for leaders and the commands of
        // Redis 8 on again.
        let mut options = Options::swarm(&mut prng).without_changes();
        options.workload.extensions = false;
        (self.conditions)(&mut options, &mut prng);
        (options, prng)
    }

    pub fn run(&self, seed: u64, trace: Trace) -> Report {
        let (options, mut prng) = self.swarm(seed);
        self.run_with(seed, options, &mut prng, trace)
    }

    pub fn run_with(&self, seed: u64, mut options: Options, prng: &mut Prng, trace: Trace) -> Report {
        let _switched_on = SwitchedOn::new(self);
        options.faults.disk_bug = if let Bug::Disk(bug) = self.bug { Some(bug) } else { None };
        run_with(seed, options, prng, trace)
    }

    /// Runs one seed under the same conditions without the bug.
    pub fn run_without(&self, seed: u64, trace: Trace) -> Report {
        let (options, mut prng) = self.swarm(seed);
        run_with(seed, options, &mut prng, trace)
    }

    /// Tries seeds until one finds the bug. A seed counts only if it passes without the bug.
    pub fn hunt(&self, from: u64, seeds: u64) -> Option<Found> {
        let mut void = Vec::new();
        for seed in from..from.saturating_add(seeds) {
            let report = self.run(seed, Trace::default());
            if report.violation.is_none() {
                continue;
            }
            match self.run_without(seed, Trace::default()).violation {
                None => return Some(Found { seed, tried: seed - from + 1, void, report }),
                Some(violation) => void.push((seed, violation)),
            }
        }
        None
    }
}

impl fmt::Display for Sabotage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:<28} {}", self.name, self.about)
    }
}

impl Found {
    /// The violated invariant, and the first line of its details.
    pub fn by(&self) -> (&'static str, &str) {
        self.report.violation.as_ref().map_or(("", ""), |violation| {
            (violation.invariant, violation.details.lines().next().unwrap_or_default())
        })
    }
}
