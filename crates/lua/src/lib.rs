//! A deterministic Lua 5.1 interpreter with the Lua libraries of Redis 7.0. Every server of a group runs each
//! script itself.
//!
//! A script has the same result, the same iteration order of tables and the same number of steps on every
//! server. No script can crash the process, use more than its [`Budget`], or read data that an earlier script
//! has left behind. The crate has no `unsafe` code and no garbage collector, and exposes no memory addresses.
//! Everything that a script creates lives in vectors that are truncated when the script ends.
//!
//! The crate knows neither keys nor servers. A script reaches them through a [`Host`].
//!
//! # Costs are part of the log format
//!
//! A script that exceeds its budget is stopped, and its changes are undone. So every charge and every limit
//! in this crate decides the effect of a log entry, including the plain numbers in calls of `charge` and
//! `burn`. After a change, a server that replays the log could stop a script that once finished, and its data
//! would diverge. Change a cost or a result only for a new [`Edition`].
//!
//! # Modules
//!
//! | module | what it holds |
//! |---|---|
//! | `edition` | The versions of the interpreter's behaviour |
//! | `lexer` | Splits source text into tokens |
//! | `compiler` | Compiles tokens to instructions |
//! | `opcode` | The instructions, and the compiled program |
//! | `constants` | The numbers and strings of a program, prepared for loading |
//! | `machine` | The virtual machine: calls, operators, errors and replies |
//! | `value` | The values of a script |
//! | `strings` | The storage of all strings |
//! | `table` | Tables, with the order and length of Lua 5.1 |
//! | `number` | Parsing and formatting of numbers |
//! | `nan` | The same NaNs on every processor |
//! | `data_budget` | The budget for access to strings and tables |
//! | `library` | The library functions, such as `string.format` and `redis.call` |

#![allow(
    clippy::wildcard_enum_match_arm,
    reason = "nearly every instruction and library function concerns one or two of eleven kinds of values"
)]

mod compiler;
mod constants;
mod data_budget;
mod edition;
mod lexer;
mod library;
mod machine;
mod nan;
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
