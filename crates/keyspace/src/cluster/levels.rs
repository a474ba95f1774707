//! All format levels, and what each of them changed.
//!
//! A **format level** is a version of the contents of the log and of snapshots, and of the effect of log
//! entries. The state machine keeps the behaviour of every lower level, because old logs and archives are
//! replayed. All other code may assume [`LEVEL_SERVED_MIN`]. Only these levels were ever in use:
//!
//! | format level | first written by |
//! |---|---|
//! | 1 | early builds of version 0.1.0 |
//! | 9 | version 0.1.0 |
//! | 10 | early builds of version 0.2.0 |
//! | 11 | version 0.2.0 |
//! | 12 | version 0.3.0 |
//! | 13 | version 0.4.0 |
//! | 14 | version 0.5.0 |
//! | 15 | version 0.6.0 |
//!
//! Each constant `LEVEL_OF_…` is the format level at which the described behaviour begins. A change to the
//! effect of a log entry needs such a constant, with a level that no released version has written.

/// The oldest format level that this binary supports.
pub const LEVEL_MIN: u16 = 1;
/// The newest format level that this binary supports, at which a new cluster begins. A new level needs a new
/// version number of the binary, which a test in `tidy` enforces.
pub const LEVEL_MAX: u16 = 15;
/// The oldest format level at which a cluster serves: that of the previous release, so that the servers can
/// go back to that release until the upgrade is finished. Servers of older releases are refused.
pub const LEVEL_SERVED_MIN: u16 = 14;

const _: () = assert!(0 < LEVEL_MIN && LEVEL_MIN <= LEVEL_SERVED_MIN && LEVEL_SERVED_MIN <= LEVEL_MAX);

/// The format level of a state that does not record a format level.
pub const LEVEL_FIRST: u16 = 1;

/// The log can contain `SPUBLISH`. No cluster ran at this level, so the command arrived with level 9.
pub const LEVEL_OF_SHARD_CHANNELS: u16 = 4;

/// The log can contain scripts, streams, geospatial commands, `HyperLogLog`s, `SORT` and `RESTORE`. Snapshots
/// contain the history of changes, and sorted sets have the results of Redis.
///
/// `SESSION USE` works. A session keeps all replies that fit into its limit, and a command that waits for an
/// element can be retried with the same sequence number.
pub const LEVEL_OF_RELEASE: u16 = 9;

/// The data budget (`data_budget.rs`) stops commands that use too much work or memory.
///
/// This format level also corrects results: a key exists until the end of its last millisecond, scripts have
/// the results of Redis in more cases, and other commands have the results of Redis 7.4.2 in more cases.
pub const LEVEL_OF_DATA_BUDGETS: u16 = 10;
/// A session does not expire while its client waits, and a refusal is final for a command that got its
/// sequence number from a server.
pub const LEVEL_OF_EXTENDED_SESSIONS: u16 = 10;

/// The state records the progress of migrations.
pub const LEVEL_OF_MIGRATIONS: u16 = 11;
/// The accounted memory follows the memory that the data really needs. `scripts/memory` compares the two.
pub const LEVEL_OF_REAL_MEMORY: u16 = 11;
/// The work that a command really does decides whether it exceeds its budget. Its estimate of work no longer
/// does.
pub const LEVEL_OF_REAL_WORK: u16 = 11;

/// The state records that the cluster has an archive, and how far the archive reaches.
pub const LEVEL_OF_ARCHIVES: u16 = 12;
/// There are the extensions from Redis 8 and Valkey, such as `DELEX`, `SET … IFNE`, the name `server` in Lua,
/// and the ACL rule `db=`.
pub const LEVEL_OF_EXTENSIONS: u16 = 12;
/// Only the memory limits the size of a collection, and removing a collection costs the same at every size.
pub const LEVEL_OF_LARGE_COLLECTIONS: u16 = 12;
/// The limits in [`long_strings`](crate::execution::long_strings) apply, and a write is refused if its
/// session cannot store the reply.
pub const LEVEL_OF_LARGE_VALUES: u16 = 12;
/// Keys can be JSON documents and Bloom filters, which Redis has as modules.
pub const LEVEL_OF_MODULE_TYPES: u16 = 12;
/// The log can contain `SCRIPT REMEMBER`, with which a proxy gives a script to the groups of a sharded
/// cluster that have not run it.
pub const LEVEL_OF_REMEMBERED_SCRIPTS: u16 = 12;
/// In a sharded cluster, the rules in [`scope`](crate::commands::scripts::scope) limit the commands of a
/// script on whole databases, and [`WHOLE_GROUP`](crate::commands::scripts::scope::WHOLE_GROUP) is accepted.
pub const LEVEL_OF_SCRIPT_SCOPES: u16 = 12;
/// `SCAN` and `RANDOMKEY` look at a part of a key table, so they cost the same at every size.
pub const LEVEL_OF_SHORT_SCANS: u16 = 12;
/// A single command with [`Flags::DIVISIBLE`](crate::execution::flags::Flags::DIVISIBLE) may use several
/// slots of one group.
pub const LEVEL_OF_DIVIDED_COMMANDS: u16 = 12;
/// A source has at most one migration. That migration stays known even after other migrations have taken over
/// all its databases.
pub const LEVEL_OF_UNIQUE_MIGRATIONS: u16 = 12;

/// No command, transaction or script takes the data further over the memory limit than its budget for memory.
/// `OOM` after the first write of a script undoes the script.
pub const LEVEL_OF_BOUNDED_GROWTH: u16 = 13;
/// Ordinary commands on large values do less work, or are charged only for the work that they do.
pub const LEVEL_OF_CHEAPER_WORK: u16 = 13;
/// JSON paths, and the errors for malformed JSON, have the results of `RedisJSON` 8.8.
pub const LEVEL_OF_JSON_FILTERS: u16 = 13;
/// ACL rules can name all categories of Redis 8.
pub const LEVEL_OF_MORE_CATEGORIES: u16 = 13;
/// The commands of a connection with `SESSION USE` keep their order across retries: a session can store the
/// replies to reads, and a command runs only after the previous one. A session stores the nil of an
/// `XREADGROUP` without `BLOCK`.
pub const LEVEL_OF_ORDERED_RETRIES: u16 = 13;
/// `RESTORE … MERGE` lets a stream that is restored in pieces keep everything. `RESTORE` keeps the settings
/// for producers, and accepts a stored length that is too high.
pub const LEVEL_OF_WHOLE_STREAMS: u16 = 13;
/// A group can be split: the log can contain the steps of a split, the entries with which a new group follows
/// its parent, and the number of splits by which a write was routed.
pub const LEVEL_OF_GROUP_SPLITS: u16 = 13;
/// A database can have a memory limit and an eviction policy of its own.
pub const LEVEL_OF_DATABASE_LIMITS: u16 = 13;
/// A database can have search indexes.
pub const LEVEL_OF_SEARCH: u16 = 13;

/// If a consumer reads its pending entries again, a deleted entry does not count as delivered.
pub const LEVEL_OF_EXACT_DELIVERIES: u16 = 14;
/// A user who may write needs no further permission to open and close a session, or to use up one of its
/// sequence numbers.
pub const LEVEL_OF_IMPLIED_SESSIONS: u16 = 14;
/// The settings of the databases have a version, which `DATABASE SETLIMITS … IFVERSION` checks.
pub const LEVEL_OF_SETTINGS_VERSIONS: u16 = 14;
/// The cluster records the times of its latest complete backup and of its latest verification.
pub const LEVEL_OF_BACKUP_RECORDS: u16 = 14;
/// A transaction in the log can contain `FT.AGGREGATE` and `FT.TAGVALS`.
pub const LEVEL_OF_AGGREGATIONS: u16 = 14;
/// All work of a search index is bounded, also in expiry and builds. Hits keep the order of their writes,
/// whatever happens to their TTLs. The path `$t` and numbers in vectors of integers have corrected results.
pub const LEVEL_OF_BOUNDED_INDEXES: u16 = 14;
/// If a database has a memory limit, the stored replies and the scripts of each user have a limit too.
pub const LEVEL_OF_USER_SHARES: u16 = 14;

/// No write that adds bytes ends above the hard limit of its group or database. A batch can contain the hard
/// limit of the group.
pub const LEVEL_OF_HARD_LIMITS: u16 = 15;
