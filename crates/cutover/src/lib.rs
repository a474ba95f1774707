//! Moves data from an old server into the cluster, and back, so that no write is lost and none runs twice.
//!
//! The cluster keeps a [`Migration`] for each old server, with its [`Phase`], as a part of the replicated state. **The side that gives up closes first, the
//! log decides, and the other side opens last.** So for a moment no one may accept writes, but never both.
//!
//! A [`Run`] is one execution of a command, such as `quorate import --switch`. It may crash, sleep or be repeated at any time, and several may run
//! at once. So it guesses nothing: it asks the cluster for the phase, and plans from there. Each step names the run and the phase that it expects,
//! and the log refuses it if another run has come between.
//!
//! Nothing here asks a server, reads a clock or waits: [`Run::next_act`] says what to do, and [`Run::answered`] and [`Run::failed`] tell what has
//! happened. `quorate import` does it with real servers, and the simulator with simulated ones.

#![forbid(unsafe_code)]

#[cfg(feature = "sabotage")]
macro_rules! sabotage {
    ($wrong:ident($($argument:expr),*)) => {
        if let Some(wrong) = crate::sabotage::$wrong($($argument),*) {
            return wrong;
        }
    };
}

#[cfg(not(feature = "sabotage"))]
macro_rules! sabotage {
    ($wrong:ident($($argument:expr),*)) => {};
}

mod groups;
mod phase;
mod plan;
mod run;
#[cfg(feature = "sabotage")]
mod sabotage;
mod users;

pub use groups::{GroupStep, OutOfStep, Progress};
pub use phase::{Migration, Phase};
pub use plan::{Act, Command};
pub use run::{Answer, Ending, Run};
pub use users::{UserScope, UserStep, UserVersions};
