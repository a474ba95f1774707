//! Tests with real processes: the released binary behind relays, with Clerks and plain connections, kills,
//! pauses and broken links. The simulator's checker examines what the clients saw. Real time makes each run
//! different; the seed decides only the faults.
//!
//! To run the test for longer, or again with the same faults:
//!
//! `QUORATE_PROCESSES_SECONDS=600 QUORATE_PROCESSES_SEED=7 cargo test -p quorate-faults --test faults
//! -- --nocapture`

#![allow(clippy::unwrap_used, reason = "helpers of a test may panic")]
#![allow(clippy::print_stdout, reason = "the results are printed")]

mod checker;
#[path = "../../src/clients/mixed.rs"]
mod clients;
mod cluster;
mod command;
mod faults;
#[path = "../../src/schedule/dense.rs"]
mod plan;
#[path = "../../src/forwarders.rs"]
mod relay;
mod run;
mod speed;
mod verdict;

use quorate_faults::{Violation, recorder};
