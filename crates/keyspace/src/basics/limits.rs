//! The limits that decide whether a command runs, and the unit of work.
//!
//! **The limits and units in this file are part of the log format**, because they decide whether a log entry
//! takes effect. Change them only for a new format level.

/// The limits that decide whether a command runs. They are part of the replicated state or of the log entry,
/// so they are the same on all servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The most bytes of a key.
    pub key_bytes_max: u64,
    /// The most bytes of a value.
    pub value_bytes_max: u64,
    /// The most memory of the whole state in bytes; 0 = no limit, [`FULL_DISK`] = a disk is full.
    pub memory_bytes_max: u64,
    /// The part of that memory that is used for things other than keys.
    pub other_bytes: u64,
}

/// A special value of the memory limit: a disk that the group needs is full, so nothing may add data, not
/// even inside scripts. It is used only at format levels whose log can contain scripts.
pub const FULL_DISK: u64 = u64::MAX;

/// The most work that one command or transaction may estimate at format levels below `LEVEL_OF_REAL_WORK`.
/// One unit takes about 0.1 microseconds: a key that is examined, or 100 bytes that are copied or compared.
pub const WORK_MAX: u64 = 2_000_000;
/// Nanoseconds of one unit of work.
pub const WORK_NS: u64 = 100;

/// The most bytes of a value in a command. Its log entry must fit into one record of the log.
pub const VALUE_BYTES_MAX: u64 = 30 << 20;
/// The most bytes of a string that commands such as `SETBIT` and `APPEND` change in place, as in Redis.
pub const STRING_BYTES_MAX: u64 = 512 << 20;
