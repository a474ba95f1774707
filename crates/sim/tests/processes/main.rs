//! Tests with real processes: the released binary behind relays, with Clerks and plain connections, kills,
//! pauses and broken links. The simulator's checker examines what the clients saw. Real time makes each run
//! different; the seed decides only the faults.
//!
//! The test is in this crate because no other crate may depend on the simulator. To run it for longer, or
//! again with the same faults:
//!
//! `QUORATE_PROCESSES_SECONDS=600 QUORATE_PROCESSES_SEED=7 cargo test -p quorate-sim --test processes --
//! --nocapture`

#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "real processes need real time")]
#![allow(clippy::unwrap_used, reason = "helpers of a test may panic")]
#![allow(clippy::print_stdout, reason = "the results are printed")]

mod checker_tests;
mod clients;
mod cluster;
mod faults;
mod plan;
#[path = "../../../quorate/tests/server/support/ports.rs"]
mod ports;
mod recorder;
mod relay;
mod run;
mod speed;
mod verdict;

use bytes::Bytes;

/// A property that does not hold.
#[derive(Debug)]
pub(crate) struct Violation {
    pub(crate) property: &'static str,
    /// The key whose operations show it.
    pub(crate) key: Option<Bytes>,
    pub(crate) details: String,
}

impl Violation {
    pub(crate) fn new(property: &'static str, details: String) -> Self {
        Self { property, key: None, details }
    }
}
