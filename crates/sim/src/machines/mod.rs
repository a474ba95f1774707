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
//! | `rollout` | a separate scenario: an orchestrator restarts the machines one after the other |

mod cluster;
mod commands;
mod proxies;
mod rollout;
mod world;

use crate::migrations::Violation;

/// Runs one seed of both scenarios. Returns the number of changes of members that were committed.
///
/// # Errors
/// If a property does not hold.
pub fn run(seed: u64) -> Result<u64, Violation> {
    rollout::run(seed).map_err(|what| Violation { what, trace: Vec::new() })?;
    world::World::new(seed).run()
}
