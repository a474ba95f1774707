//! Tests the simulator itself: deliberate bugs are switched on, one at a time, and each must be found. The
//! normal invariants and checks find them; nothing looks for a particular bug. A bug only chooses the
//! conditions under which it can show.

mod catalog;
mod conditions;
mod costly_writes;

use std::fmt;

use quorate_storage::DiskBug;

pub use catalog::SABOTAGES;

use crate::report::trace::Trace;
use crate::run::options::Options;
use crate::run::{Report, run_with};
use crate::world::prng::Prng;
use crate::{groups, machines, migrations};

/// Each bug must be found within this many seeds.
pub const SEEDS: u64 = 1_000;

/// How a bug is switched on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// The code under test asks at run time whether the bug with this name is switched on.
    Named,
    /// A bug of the log that the simulated disk imitates.
    Disk(DiskBug),
}

/// Changes the options of a seed so that a bug can show.
pub type Conditions = fn(&mut Options, &mut Prng);

/// The simulation that must find a bug.
#[derive(Clone, Copy)]
pub enum Simulation {
    /// The main simulation, of whole clusters.
    Clusters(Conditions),
    Groups(groups::Scenario),
    Machines,
    Moves(migrations::Scenario),
}

impl Simulation {
    /// The subcommand of `quorate-sim` that runs this simulation.
    pub fn subcommand(self) -> &'static str {
        match self {
            Self::Clusters(_) => "seeds",
            Self::Groups(_) => "groups",
            Self::Machines => "machines",
            Self::Moves(_) => "moves",
        }
    }
}

/// A deliberate bug.
#[derive(Clone, Copy)]
pub struct Sabotage {
    pub name: &'static str,
    /// What the bug does wrong, or the harm that it causes.
    pub about: &'static str,
    pub bug: Bug,
    pub simulation: Simulation,
    /// A seed that finds the bug, and that the tests run.
    pub seed: Option<u64>,
}

#[derive(Debug)]
pub struct Found {
    /// The seed that fails with the bug and passes without it.
    pub seed: u64,
    /// The first line of the violation.
    pub by: String,
    /// Seeds that also failed without the bug, and so prove nothing, each with its violation.
    pub void: Vec<(u64, String)>,
}

/// Calls `run` while the bug with this name is switched on in this thread.
pub fn with_bug<R>(name: &'static str, run: impl FnOnce() -> R) -> R {
    /// Switches the bug off again, also after a panic.
    struct SwitchedOn;

    impl Drop for SwitchedOn {
        fn drop(&mut self) {
            quorate_raft::sabotage::turn_on(None);
        }
    }

    quorate_raft::sabotage::turn_on(Some(name));
    let _switched_on = SwitchedOn;
    run()
}

impl Sabotage {
    /// The bug of the main simulation that has this name.
    pub fn named(name: &str) -> Option<&'static Self> {
        SABOTAGES.iter().find(|it| it.name == name && matches!(it.simulation, Simulation::Clusters(_)))
    }

    /// The options of a seed of the main simulation under the conditions of the bug, and the random stream
    /// for the rest of the run.
    pub(crate) fn swarm(&self, seed: u64) -> (Options, Prng) {
        let mut prng = Prng::new(seed);
        // The conditions of some bugs switch membership changes, the zone for leaders, the commands of
        // Redis 8 and the clients with known replies on again.
        let mut options = Options::swarm(&mut prng).without_changes();
        (options.workload.extensions, options.workload.known_replies) = (false, 0);
        if let Simulation::Clusters(conditions) = self.simulation {
            conditions(&mut options, &mut prng);
        }
        (options, prng)
    }

    /// Runs the main simulation with the bug.
    pub(crate) fn run_with(&self, seed: u64, mut options: Options, prng: &mut Prng, trace: Trace) -> Report {
        options.faults.disk_bug = if let Bug::Disk(bug) = self.bug { Some(bug) } else { None };
        with_bug(self.name, || run_with(seed, options, prng, trace))
    }

    /// What a seed violates if the bug is switched on.
    fn violation_with(&self, seed: u64) -> Option<String> {
        let Simulation::Clusters(_) = self.simulation else {
            return with_bug(self.name, || self.violation(seed));
        };
        let (options, mut prng) = self.swarm(seed);
        self.run_with(seed, options, &mut prng, Trace::default()).violation.map(|it| it.to_string())
    }

    /// What a seed violates under the conditions of the bug. This does not switch the bug on.
    pub fn violation(&self, seed: u64) -> Option<String> {
        match self.simulation {
            Simulation::Clusters(_) => {
                let (options, mut prng) = self.swarm(seed);
                run_with(seed, options, &mut prng, Trace::default()).violation.map(|it| it.to_string())
            }
            Simulation::Groups(scenario) => scenario(seed).err(),
            Simulation::Machines => machines::run(seed).err().map(|it| it.what),
            Simulation::Moves(scenario) => scenario(seed).err().map(|it| it.what),
        }
    }

    /// Tries these seeds until one finds the bug. A seed counts only if it passes without the bug.
    pub fn hunt(&self, seeds: impl IntoIterator<Item = u64>) -> Option<Found> {
        let first_line = |text: String| text.lines().next().unwrap_or_default().to_owned();
        let mut void = Vec::new();
        for seed in seeds {
            let Some(by) = self.violation_with(seed) else { continue };
            match self.violation(seed) {
                None => return Some(Found { seed, by: first_line(by), void }),
                Some(violation) => void.push((seed, first_line(violation))),
            }
        }
        None
    }
}

impl fmt::Display for Sabotage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:<32} {:<8} {}", self.name, self.simulation.subcommand(), self.about)
    }
}
