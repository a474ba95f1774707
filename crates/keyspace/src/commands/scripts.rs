//! Runs scripts and functions, and the commands inside them. Scripts and commands call each other, so they
//! are in the same layer. The texts of the scripts are [part of the state](crate::databases::scripts).
//!
//! **The limits and costs in `scripts/` are part of the log format** (except in `trace.rs`). They decide
//! whether a script exceeds its budget. Change them only for a new format level.

pub(crate) mod inside;
pub(crate) mod replies;
pub(crate) mod run;
pub mod scope;
pub mod trace;

pub use inside::is_for_server;
