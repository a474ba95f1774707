//! Simulates a cluster whose groups move between machines. Several `quorate machines` commands run at once,
//! and can be killed at every step. Their requests arrive late, maps arrive late and out of order, and
//! machines go down or lose their disks.
//!
//! All decisions are made by the real code in [`quorate_layout`]. The groups are models: a change of members
//! is proposed, and then committed or lost. The main simulation covers how consensus does that.
//!
//! | module | contents |
//! |---|---|
//! | `world` | the machines, and the faults |
//! | `cluster` | the members of one group |
//! | `commands` | the runs of `quorate machines` |
//! | `proxies` | proxies that follow the groups |
//! | `health` | a separate scenario: the verdict on a cluster with faults |
//! | `restores` | a separate scenario: operators restore and recover a group, and undo that |
//! | `rollout` | a separate scenario: an orchestrator restarts the machines one after the other |
//! | `splits` | a separate scenario: an operator repairs the groups in every phase of a split |

mod cluster;
mod commands;
mod health;
mod proxies;
mod restores;
mod rollout;
mod splits;
mod world;

use crate::migrations::Violation;

/// Runs one seed of all scenarios. Returns the number of changes of members that were committed.
///
/// # Errors
/// If a property does not hold.
pub fn run(seed: u64) -> Result<u64, Violation> {
    rollout::run(seed)
        .and_then(|()| health::run(seed))
        .map_err(|what| Violation { what, trace: Vec::new() })?;
    restore(seed)?;
    splits::run(seed)?;
    world::World::new(seed).run()
}

/// Runs one seed of the scenario with restores. Returns how often a command has told a machine its decision.
///
/// # Errors
/// If a property does not hold.
pub fn restore(seed: u64) -> Result<u64, Violation> {
    restores::World::new(seed).run()
}
