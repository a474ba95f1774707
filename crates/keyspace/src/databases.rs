//! The state: all databases with their keys and indexes, and what happens to them without a command, such as
//! expiry, eviction and the split of a group.
//!
//! | module | what it holds |
//! |---|---|
//! | `keyspace` | All databases, with the replicated time |
//! | `database`, `key_tables`, `key_table`, `page` | A database, its hash tables, and their buckets |
//! | `slot` | A key while it is changed |
//! | `deadlines` | The keys with a TTL, in the order in which they expire |
//! | `indexes` | The search indexes of a database: their entries, their build, and the planner |
//! | `scripts` | The Lua scripts and the libraries of functions that the servers know |
//! | `database_set` | A set of databases |
//! | `eviction_policy`, `sample` | The policies for eviction, and its candidates |
//! | `news` | Messages, key events and changed keys for the clients of a server |
//! | `history` | The latest changes of all keys, for change feeds |
//! | `load` | The keyspace in a snapshot, and loading it |
//! | `discarded` | Emptied databases and large collections, whose memory another thread frees |

pub(crate) mod database;
pub(crate) mod database_set;
pub(crate) mod deadlines;
pub(crate) mod discarded;
pub(crate) mod eviction_policy;
pub mod history;
pub mod indexes;
pub(crate) mod key_table;
pub(crate) mod key_tables;
pub mod keyspace;
pub mod load;
pub mod news;
pub(crate) mod page;
pub(crate) mod sample;
pub(crate) mod scripts;
pub(crate) mod slot;

/// The number of key tables (hash tables) into which each database is split. It must be a power of two. A
/// snapshot copies one pointer for each key table, and the next write to a key table copies that table. So
/// more key tables make snapshots slower, and the writes after a snapshot faster.
///
/// **Part of the format of the log and of snapshots:** the digest, the cursor of `SCAN` and the result of
/// `WATCH` depend on the key table of a key.
pub const KEY_TABLES: usize = 16_384;
