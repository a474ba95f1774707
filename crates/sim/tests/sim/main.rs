//! The tests of the simulator, and the tests that use it.
//!
//! `cargo test` runs them as threads of one process. They do not disturb each other, because the switch for
//! deliberate bugs and all other state of a run are thread-local.

mod backups;
mod catch_up;
mod checker_tests;
mod corruption;
mod determinism;
mod distance;
mod explore;
mod failing_seed;
mod failover;
mod fuzz_smoke;
mod groups;
mod lab;
mod lab_finds_bugs;
mod last_resort;
mod levels;
mod linearizability;
mod liveness;
mod machines;
mod migrations;
mod sabotage;
mod seeds;
mod shutdown;
mod speed;
mod support;
