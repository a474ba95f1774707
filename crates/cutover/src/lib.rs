//! Decides the steps of a migration from a source into the cluster, and of migrating back, so that no write
//! is lost or duplicated.
//!
//! For each source, the replicated state of the cluster has a [`Migration`] with its [`Phase`]. **The side
//! that hands over stops accepting writes first, then the log decides, and the other side starts accepting
//! writes last.** So for a short time neither side may accept writes, but never both. A side that refuses
//! writes is called *closed*, and a side that accepts them *open*.
//!
//! A [`Run`] is one execution of a command, such as `quorate import --switch`. A run may crash, be suspended
//! or be repeated at any time, and several runs may exist at once. A run therefore assumes nothing: it asks
//! the cluster for the phase, and plans from there. Each step names the run and the phase that it expects.
//! The log refuses the step if another run has superseded this one (fencing).
//!
//! This crate does no I/O, reads no clock and never waits. [`Run::next_act`] says what to do, and the caller
//! reports the outcome with [`Run::answered`] or [`Run::failed`]. `quorate import` performs the steps on real
//! servers, and the simulator on simulated servers.
//!
//! | module | contents |
//! |---|---|
//! | `phase` | the phases, and the state that the cluster stores for a migration |
//! | `plan` | the steps of each command, in the order that protects the data |
//! | `run` | one execution of a command: chooses the plan, and handles failures |
//! | `groups` | keeps the groups of a sharded cluster in the same phase |
//! | `shards` | the rules for a source that is a Redis Cluster |
//! | `users` | which users an import writes or deletes |
//! | `sabotage` | deliberate bugs for the simulator |

#![forbid(unsafe_code)]

/// Lets a deliberate bug replace the result of a function. Without the feature `sabotage`, it does nothing.
macro_rules! sabotage {
    ($wrong:ident($($argument:expr),*)) => {
        #[cfg(feature = "sabotage")]
        if let Some(wrong) = crate::sabotage::$wrong($($argument),*) {
            return wrong;
        }
    };
}

mod groups;
mod phase;
mod plan;
mod run;
#[cfg(feature = "sabotage")]
mod sabotage;
mod shards;
mod users;

pub use groups::{GroupStep, OutOfStep, Progress};
pub use phase::{Migration, Phase};
pub use plan::{Act, Command};
pub use run::{Answer, Ending, Run};
pub use shards::{Layout, LayoutFlaw, Slots, SourceNode, outdated_positions};
pub use users::{UserScope, UserStep, UserVersions};
