//! Lua 5.1 for scripts that every server of a cluster runs itself, as Redis 7.0 offers it.
//!
//! The same script gives the same result, the same order of tables and the same count of steps on every machine. Nothing that a script
//! does can end the process, use more than its [`Budget`], or read what another script has left: there is no `unsafe` code, no collector
//! and no address. All that a script creates is in vectors that are cut back after it.
//!
//! The crate knows neither keys nor servers. A script reaches them through a [`Host`].

#![allow(
    clippy::wildcard_enum_match_arm,
    reason = "nearly every instruction and library function concerns one or two of eleven kinds of values"
)]

mod compiler;
mod data_budget;
mod edition;
mod lexer;
mod library;
mod machine;
mod number;
mod opcode;
mod strings;
mod table;
mod value;

/// The version of Redis that clients and scripts see.
pub const REDIS_VERSION: &str = "7.4.0";

pub use compiler::compile;
pub use edition::Edition;
pub use library::FLAGS;
pub use machine::{Budget, Function, Host, LIBRARY, Left, Machine, Outcome, Reply, Stopped};
pub use opcode::Program;
