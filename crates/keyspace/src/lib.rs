//! Keys, values and commands as pure data structures.
//!
//! **The rule of this crate: it knows nothing about Raft, sessions, servers, clocks, sockets or sources of
//! randomness. Equal commands with equal times, limits and seeds produce equal states and replies.** That is
//! why all servers that apply the same log have the same data.
//!
//! To add a command, write its function and its row of the command table (a `Spec`) in one of the files in
//! `commands/`, add its number to `tests/command_numbers.txt`, and run
//! `UPDATE_README=1 cargo test -p quorate-server commands`.
//! Dispatch, `COMMAND`, the documentation, key lookup and memory limits follow from the row.
//!
//! # Costs are part of the log format
//!
//! Every command runs under a budget for work and memory. The data structures charge that budget themselves,
//! so a new command cannot forget to. A command that exceeds its budget or the memory limit fails and changes
//! nothing. Costs, limits and the formulas of accounted memory therefore decide the effect of a log entry,
//! and so does every threshold that chooses between two ways with different costs.
//!
//! Such a number may change only with a new *format level*: the version of the log's format and of the effect
//! of its entries. The code keeps the behaviour of each lower level, and asks [`Context`] which level
//! applies.
//!
//! # Layers
//!
//! Each layer is a directory, and imports only from the layers below it in this table. The comment of each
//! layer, such as that of `values.rs`, lists its modules.
//!
//! | layer | what it holds | begin with |
//! |---|---|---|
//! | `sabotage` | Deliberate bugs for the simulator | |
//! | [`commands`] | The command table, one file for each family of commands, and the scripts that call commands | `strings.rs` |
//! | `execution` | What a command is, and how any command runs: reading, writing, undo and transactions | `run.rs` |
//! | `databases` | The state: keys, deadlines, search indexes, stored scripts, and the history of changes | `keyspace.rs` |
//! | `values` | Strings, collections and Bloom filters, their sizes and payloads, and replies | `record.rs` |
//! | `structures` | Data structures that know nothing of keys: the B+ tree, patterns and geohashes | `tree.rs` |
//! | `basics` | What all higher layers use: the budget, costs, limits and errors | `data_budget.rs` |
//! | `cluster` | What servers, proxies and tools must agree on: format levels, and the formula of sharding | `levels.rs` |
//!
//! A test in `crates/tidy/src/layers.rs` keeps this order, and gives the reason for each exception. Code in
//! this crate names the layer in each import, as in `crate::values::reply::Reply`. The shorter paths that
//! this file exports are for other crates.

#![forbid(unsafe_code)]

/// Lets a deliberate bug replace the result of a function. Without the feature `sabotage`, it does nothing.
macro_rules! sabotage {
    ($wrong:ident($($argument:expr),*)) => {
        #[cfg(feature = "sabotage")]
        if let Some(wrong) = crate::sabotage::$wrong($($argument),*) {
            return wrong;
        }
    };
}

mod basics;
mod cluster;
pub mod commands;
mod databases;
mod execution;
#[cfg(feature = "sabotage")]
mod sabotage;
mod structures;
mod values;

pub use basics::error;
pub use basics::error::{CommandError, ErrorText};
pub use basics::hashing::mix;
pub use cluster::slots::{GroupReply, Home, Placement, Sharding};
pub use cluster::{DATABASES, levels, slots};
pub use commands::waiting::followers::Followers;
pub use commands::waiting::wanted_entries::WantedEntries;
pub use databases::database_set::DatabaseSet;
pub use databases::eviction_policy::EvictionPolicy;
pub use databases::keyspace::{DatabaseLimits, Keyspace, LimitTable};
pub use databases::news::{Changed, Events, Message, Published, Route, Wanted};
pub use databases::{KEY_TABLES, history, indexes, keyspace, load, news};
pub use execution::categories::Categories;
pub use execution::command::{Call, Command, Malformed, Transaction, WatchedKey};
pub use execution::flags::Flags;
pub use execution::run::PREFETCHED_MAX;
pub use execution::spec::{Access, Keys, Spec};
pub use execution::view::{Context, Limits, Permissions};
pub use execution::{command, edit, feed, long_strings, spec, view};
pub use quorate_lua::REDIS_VERSION;
pub use structures::glob::{beginning, matches, steps_max, steps_per_byte};
pub use structures::patterns::Patterns;
pub use structures::prefixes::Prefixes;
pub use values::collection::{Collection, Kind};
pub use values::record::Record;
pub use values::reply::Reply;
pub use values::value::{Meta, Value};
pub use values::{collection, dump, encoded_list, hits, reply, value};

/// Lua scripts and libraries of functions: those that the servers know, and the rules for running them.
pub mod scripts {
    pub use crate::commands::scripts::{is_for_server, scope, trace};
    pub use crate::databases::scripts::*;
}
