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
pub(crate) mod steps;

use std::fmt;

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

/// A function that runs one seed.
pub type Scenario = fn(u64) -> Result<Summary, Violation>;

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
