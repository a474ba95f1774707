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
//! # Modules
//!
//! | module | what it holds |
//! |---|---|
//! | `keyspace` | All databases, and how commands and transactions run on them |
//! | `command` | A command or transaction, and its encoding in the log |
//! | `spec`, `flags`, `categories` | One row of the command table |
//! | `commands` | The command table, with one file for each family of commands |
//! | `view` | The interface for reading, and the limits |
//! | `levels` | All format levels, and what each of them changed |
//! | `extensions` | Whether a command may use the options that come from Redis 8 and Valkey |
//! | `edit` | The interface for writing, with undo |
//! | `reply`, `error` | Replies and errors, and their stored encoding |
//! | `encoded_list` | The reply to a read of a collection, encoded for the client at once |
//! | `data_budget`, `costs` | The budget of a command, and what access to data costs |
//! | `long_strings` | The limits of values and strings, and the costs of strings that are too long to copy |
//! | `sizes` | The formulas of accounted memory |
//! | `database`, `key_tables`, `key_table`, `page` | A database, its hash tables, and their buckets |
//! | `database_set` | Which databases a command uses |
//! | `record`, `slot`, `value` | A key that is read, a key that is changed, and a value outside of a page |
//! | `deadlines` | The keys with a TTL, in the order in which they expire |
//! | `collection`, `tree` | Hashes, sets, sorted sets, lists and streams, and the B+ tree that holds them |
//! | `bloom` | The layout and the mathematics of Bloom filters |
//! | `indexes` | The search indexes of a database: their entries, their build, and the planner |
//! | `hits` | The reply to a search, before its protocol is known |
//! | `discarded` | Emptied databases and large collections, whose memory another thread frees |
//! | `scripts` | Lua scripts and libraries of functions, and the commands inside them |
//! | `slots` | Sharding: which group has a key |
//! | `load` | The keyspace in a snapshot, and loading it |
//! | `dump` | The payloads of `DUMP` and `RESTORE` |
//! | `eviction_policy`, `sample` | The policies for eviction, and its candidates |
//! | `news` | Messages, key events and changed keys for the clients of a server |
//! | `history`, `feed` | The latest changes of all keys, and how clients read them |
//! | `wanted_entries`, `followers` | The entries and changes for which blocked `XREAD` commands wait |
//! | `glob`, `patterns`, `prefixes` | Matching a text against one pattern, many patterns or many prefixes |
//! | `geohash`, `trigonometry`, `hyperloglog` | The mathematics of the geospatial and `HyperLogLog` commands |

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

mod arguments;
mod bloom;
mod categories;
pub mod collection;
pub mod command;
pub mod commands;
mod costs;
mod data_budget;
mod database;
mod database_set;
mod deadlines;
mod discarded;
pub mod dump;
pub mod edit;
pub mod encoded_list;
pub mod error;
mod eviction_policy;
mod extensions;
pub mod feed;
mod flags;
mod followers;
mod geohash;
mod glob;
mod hashing;
pub mod history;
pub mod hits;
mod hyperloglog;
pub mod indexes;
mod key_table;
mod key_tables;
pub mod keyspace;
pub mod levels;
mod limits;
mod list_writer;
pub mod load;
pub mod long_strings;
pub mod news;
mod page;
mod patterns;
mod prefixes;
mod record;
pub mod reply;
mod run;
#[cfg(feature = "sabotage")]
mod sabotage;
mod sample;
pub mod scripts;
mod sizes;
mod slot;
pub mod slots;
pub mod spec;
mod touched;
mod tree;
mod trigonometry;
pub mod value;
pub mod view;
mod wanted_entries;

pub use categories::Categories;
pub use collection::{Collection, Kind};
pub use command::{Call, Command, Malformed, Transaction, WatchedKey};
pub use database_set::DatabaseSet;
pub use error::{CommandError, ErrorText};
pub use eviction_policy::EvictionPolicy;
pub use flags::Flags;
pub use followers::Followers;
pub use glob::{beginning, matches, steps_max, steps_per_byte};
pub use hashing::mix;
pub use keyspace::{DatabaseLimits, Keyspace, LimitTable};
pub use news::{Changed, Events, Message, Published, Route, Wanted};
pub use patterns::Patterns;
pub use prefixes::Prefixes;
pub use quorate_lua::REDIS_VERSION;
pub use record::Record;
pub use reply::Reply;
pub use run::PREFETCHED_MAX;
pub use slots::{GroupReply, Home, Placement, Sharding};
pub use spec::{Access, Keys, Spec};
pub use value::{Meta, Value};
pub use view::{Context, Limits, Permissions};
pub use wanted_entries::WantedEntries;

/// The number of databases that `SELECT` can choose.
pub const DATABASES: usize = 16;
/// The number of key tables (hash tables) into which each database is split. It must be a power of two. A
/// snapshot copies one pointer for each key table, and the next write to a key table copies that table. So
/// more key tables make snapshots slower, and the writes after a snapshot faster.
///
/// **Part of the format of the log and of snapshots:** the digest, the cursor of `SCAN` and the result of
/// `WATCH` depend on the key table of a key.
pub const KEY_TABLES: usize = 16_384;
