//! Simulates migrations between a source and a cluster, and checks that no confirmed write is lost or
//! duplicated. At every step, `quorate import` and `quorate export` can crash, sleep or be started again, and
//! their requests can arrive late. Meanwhile, applications write unique numbers to the side that accepts
//! writes.
//!
//! The order of steps is the real one ([`quorate_cutover`]), and so is the state machine of the cluster. The
//! source, its replica and the copying of data are simulated. After each event, at most one side may accept
//! writes. At the end, each confirmed number is there once.
//!
//! A second scenario ([`run_shared`]) has two sources that compete for the same databases. It also migrates
//! their users. In a third scenario ([`run_sharded`]), the source is a Redis Cluster.

mod applications;
pub(crate) mod cluster;
mod runs;
mod scenario;
mod sharded;
mod shared;
mod source;

use std::fmt;

use crate::sabotage::SEEDS;

/// The deliberate bugs that these runs must find, and the losses that they cause.
pub const BUGS: [(&str, &str); 12] = [
    ("step-without-phase", "a late step deletes live data"),
    ("old-run-connected", "a run that has slept lets the source accept writes again"),
    ("opened-after-last-step", "both sides accept writes, because the last step was only late"),
    ("end-before-closing", "the last writes before the source is closed are lost"),
    ("restart-of-source-unnoticed", "the source has restarted, and accepts writes"),
    ("replica-left-open", "a replica takes the place of the source, and accepts writes"),
    ("position-apart", "changes run twice, because the position is stored after them"),
    ("emptied-first", "a source that has lost its data deletes the last copy"),
    (
        "counted-by-wait",
        "a write is confirmed because the import has it, and a replica without it takes over",
    ),
    ("link-suffices", "a source that does not follow takes over without the last writes"),
    ("replica-behind", "the source takes over, and then a replica that lacks the last changes"),
    ("unpaused-first", "writes that have waited since the cutover run in the source"),
];

/// The deliberate bugs that [`run_shared`] must find, and what they cause.
pub const SHARED_BUGS: [(&str, &str); 5] = [
    ("taken-with-keys", "an import deletes the keys of another source"),
    ("begun-twice", "a first step that comes after the cutover brings back deleted keys"),
    (
        "move-forgotten",
        "a repeated import brings back deleted keys, because another migration had taken their database",
    ),
    ("user-of-old-run", "a run that has slept through the cutover brings back an old password"),
    ("deleted-user-stays", "a user that the source has deleted can log in to the cluster"),
];

/// The deliberate bugs that [`run_sharded`] must find, and what they cause.
pub const SHARDED_BUGS: [(&str, &str); 12] = [
    (
        "foreign-slot-changed",
        "a slot has moved, and its deletion on one master arrives after its arrival on another",
    ),
    ("position-of-other-slots", "a master gains a slot, and the keys of that slot are not copied again"),
    ("outdated-position-kept", "a slot moves away and back, and changes run twice"),
    ("moving-slot-ignored", "the cluster takes over without the keys that have already left their master"),
    ("moved-slots-unnoticed", "a slot moves during the cutover, and its keys are lost"),
    (
        "copy-ahead-of-promoted",
        "a master fails over during the copy, and the first writes of its replica are skipped",
    ),
    ("failover-unnoticed", "a replica is promoted during the cutover, and its writes are lost"),
    ("silent-node-skipped", "a node that was cut off accepts writes after the cutover"),
    ("flush-of-all-slots", "FLUSHALL on one master deletes the keys of all masters"),
    ("silent-master-skipped", "the cluster takes over without the writes of a master that does not answer"),
    (
        "replica-of-lost-master-ignored",
        "the cluster takes over with the copy of a dead master, whose replica has more",
    ),
    ("uncovered-slots-ignored", "the cluster takes over without the keys of slots that have no master"),
];

/// A property that does not hold, and the last events before that.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    pub what: String,
    pub trace: Vec<String>,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.trace.iter().try_for_each(|line| writeln!(f, "{line}"))?;
        f.write_str(&self.what)
    }
}

/// How much has happened in a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// How many writes of applications were confirmed. The next two fields count the cutovers in each
    /// direction.
    pub confirmed: usize,
    pub taken_over: usize,
    pub given_back: usize,
    /// How often a migration has taken a database from another migration.
    pub handed_over: usize,
}

/// Runs one seed.
///
/// # Errors
/// If a property does not hold.
pub fn run(seed: u64) -> Result<Summary, Violation> {
    scenario::Scenario::new(seed).run()
}

/// Runs one seed with two sources.
///
/// # Errors
/// If a property does not hold.
pub fn run_shared(seed: u64) -> Result<Summary, Violation> {
    shared::Scenario::new(seed).run()
}

/// Runs one seed with a Redis Cluster as the source.
///
/// # Errors
/// If a property does not hold.
pub fn run_sharded(seed: u64) -> Result<Summary, Violation> {
    sharded::Scenario::new(seed).run()
}

/// Tries seeds with a Redis Cluster until one fails with the bug and passes without it.
pub fn hunt_sharded(bug: &'static str, from: u64) -> Option<u64> {
    hunt_in(run_sharded, bug, from)
}

/// Tries seeds until one fails with the bug and passes without it.
pub fn hunt(bug: &'static str, from: u64) -> Option<u64> {
    hunt_in(run, bug, from)
}

/// Tries seeds with two sources until one fails with the bug and passes without it.
pub fn hunt_shared(bug: &'static str, from: u64) -> Option<u64> {
    hunt_in(run_shared, bug, from)
}

fn hunt_in(run: fn(u64) -> Result<Summary, Violation>, bug: &'static str, from: u64) -> Option<u64> {
    (from..from + SEEDS).find(|seed| {
        quorate_raft::sabotage::turn_on(Some(bug));
        let with = run(*seed);
        quorate_raft::sabotage::turn_on(None);
        with.is_err() && run(*seed).is_ok()
    })
}
