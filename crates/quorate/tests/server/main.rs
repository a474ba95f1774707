//! Tests with real servers as child processes. `./check --all` runs them with the programs that they need.

#![allow(clippy::unwrap_used, reason = "a helper of a test may fail as the test itself may")]

mod backup;
mod clients;
mod cluster;
mod commands;
mod failures;
mod frameworks;
mod limits;
mod machines;
mod migration;
mod operation;
mod packaging;
mod security;
mod sharding;
mod support;
