//! The lab tests of MIT's distributed systems course (6.824 / 6.5840), in virtual time. Each test has the
//! servers, clients, faults and limits of the original, and also our own stricter limits. The tests follow a
//! script; the seed only decides what the script leaves open.
//!
//! - `raft`: parts 2A to 2D, with real consensus nodes on the network of the course
//! - `service`: parts 3A and 3B and the additions of 2025, with whole servers and Clerks of the
//!   [`crate::world`]
//!
//! These are the differences from the course:
//!
//! - **Time.** A message takes 1 ms and a sync 0.1 ms. On an *unreliable* network, each request is delayed by
//!   up to 26 ms, and 10 % of requests and replies are lost. With *long reordering*, two thirds of the
//!   replies arrive 0.2 to 2.2 s late. These are the values of the course.
//! - **Crashes** in parts 2A to 2D lose what was not synced. In the course, nothing that was saved is lost.
//! - **Counting.** The no-op entry of a new leader has no index in these tests. An RPC is a request with its
//!   reply. Bytes include all headers.
//! - **Clients** in parts 3A, 3B and `rsm` use real connections. Instead of losing a message between client
//!   and server, as the course does, the connection breaks, before the request arrives or after it has run.
//! - **Log size** in part 3B and `rsm` counts the records that no snapshot covers. The course measures it at
//!   the end of a round. Our limit applies to the longest log at any time.
//! - **Submits**, the requests of the `rsm` (replicated state machine) tests, survive the loss of a leader,
//!   because the server resends them to the next leader. So in `rsm-LeaderPartition4A` no submit returns
//!   while its server is cut off, and all return soon afterwards, each executed once.

mod figures;
mod list;
pub(crate) mod raft;
pub mod service;

use std::fmt;
use std::panic::{self, AssertUnwindSafe};

pub use figures::Figure;
pub use list::SCENARIOS;

use crate::invariants::Violation;
use crate::world::schedule::{Micros, SECOND};

/// The measured values of a test, or what failed.
pub(crate) type Verdict = Result<Figures, Violation>;

#[derive(Debug, Default)]
pub struct Figures {
    pub list: Vec<Figure>,
    /// How long the test took, in virtual time.
    pub took: Micros,
}

/// The time limit of the course for each test. Here it applies to virtual time.
const SCENARIO_MAX: Micros = 120 * SECOND;

#[derive(Debug)]
pub struct Scenario {
    /// The name in the course, without `Test`.
    pub name: &'static str,
    pub servers: usize,
    pub details: &'static str,
    /// Runs the test. The seed decides what the script leaves open.
    pub(crate) script: fn(u64) -> Verdict,
}

#[derive(Debug)]
pub enum Outcome {
    Passed(Figures),
    Failed(Violation),
}

impl Scenario {
    /// Runs the test. A panic of the code under test counts as a failure.
    pub fn run(&self, seed: u64) -> Outcome {
        match panic::catch_unwind(AssertUnwindSafe(|| (self.script)(seed))) {
            Ok(Ok(figures)) => figures.judged(),
            Ok(Err(violation)) => Outcome::Failed(violation),
            Err(payload) => Outcome::Failed(Violation::of_panic(&*payload)),
        }
    }
}

impl Figures {
    fn judged(self) -> Outcome {
        if let Some(figure) = self.list.iter().find(|figure| !figure.is_within()) {
            return Outcome::Failed(Violation { invariant: "lab limit", details: figure.to_string() });
        }
        if self.took > SCENARIO_MAX {
            let details = format!("it took {} virtual seconds", self.took / SECOND);
            return Outcome::Failed(Violation { invariant: "lab limit", details });
        }
        Outcome::Passed(self)
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, servers, details, .. } = self;
        write!(f, "{name}  servers {servers}: {details}")
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Passed(Figures { list, took }) => {
                write!(f, "passed in {:.1} virtual s", *took as f64 / SECOND as f64)?;
                list.iter().try_for_each(|figure| write!(f, "; {figure}"))
            }
            Self::Failed(violation) => write!(f, "FAILED {violation}"),
        }
    }
}
