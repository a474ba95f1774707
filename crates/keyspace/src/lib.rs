//! Keys, values and commands as pure data structures.
//!
//! **The rule of this crate: it knows nothing about Raft, sessions, servers, clocks, sockets or sources of
//! randomness. The same commands with the same times, limits and seeds produce the same state and replies.** That is why
//! all servers that apply the same log have the same data.
//!
//! To add a command, write its function and its row of the command table in one of the files in `commands/`,
//! add its number to `tests/command_numbers.txt`, and run `UPDATE_README=1 cargo test -p quorate commands`.
//! Dispatch, `COMMAND`, the documentation, key lookup and memory limits follow from the row.

#![forbid(unsafe_code)]

mod categories;
pub mod collection;
pub mod command;
pub mod commands;
mod costs;
mod data_budget;
mod database;
mod deadlines;
pub mod dump;
pub mod edit;
pub mod error;
pub mod feed;
mod flags;
mod followers;
mod geohash;
mod glob;
pub mod history;
mod hyperloglog;
mod key_table;
pub mod keyspace;
pub mod load;
pub mod news;
mod page;
mod patterns;
mod prefixes;
mod record;
pub mod reply;
mod sample;
pub mod scripts;
mod sizes;
mod slot;
pub mod slots;
pub mod spec;
mod tree;
mod trigonometry;
pub mod value;
pub mod view;
mod wanted_entries;

pub use categories::Categories;
pub use collection::{Collection, Kind};
pub use command::{Call, Command, Malformed, Transaction, WatchedKey};
pub use error::{CommandError, ErrorText};
pub use flags::Flags;
pub use followers::Followers;
pub use glob::{beginning, matches, steps_max, steps_per_byte};
pub use keyspace::Keyspace;
pub use news::{Changed, Events, Message, Published, Route, Wanted};
pub use patterns::Patterns;
pub use prefixes::Prefixes;
pub use quorate_lua::REDIS_VERSION;
pub use record::Record;
pub use reply::Reply;
pub use sizes::LEVEL_OF_REAL_MEMORY;
pub use slots::{Home, Placement};
pub use spec::{Access, Keys, Spec};
pub use value::{Meta, Value, mix};
pub use view::{Context, Limits, Permissions};
pub use wanted_entries::WantedEntries;

/// The number of databases that `SELECT` can choose.
pub const DATABASES: usize = 16;
/// Each database is split into this many hash tables. A power of two. A snapshot copies one pointer for each of
/// them, and the next write to a shard copies that shard. So more shards make snapshots slower, and the writes
/// after them faster.
pub const KEY_TABLES: usize = 16_384;
