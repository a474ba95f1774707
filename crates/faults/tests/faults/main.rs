//! Tests with real processes. All but the speed tests run `quorate-faults`, which needs Linux namespaces.

#![allow(clippy::unwrap_used, reason = "helpers of a test may panic")]
#![allow(clippy::print_stdout, reason = "the results are printed")]

mod checker;
mod command;
mod program;
mod speed;
mod strict;
