//! Tests with real servers that run on any Linux machine, in `./check` and in plain `cargo test`.
//!
//! They need no other program and no privileges, and must pass with a binary that has neither optimisations
//! nor jemalloc. All other tests with servers belong to `tests/server`.

#![allow(clippy::unwrap_used, reason = "a helper of a test may fail as the test itself may")]

#[path = "../server/support/appends.rs"]
mod appends;
mod backups;
mod failover;
mod golden_scripts;
#[path = "../server/support/lines.rs"]
mod lines;
mod reference;
mod splitting;
