//! The costs of access to data, which are charged to the [data budget](crate::basics::data_budget). The unit
//! is a nanosecond, measured with large collections that are not in the processor's cache.
//!
//! **Every number and formula in this file is part of the log format.** A cost decides whether a command
//! exceeds its budget, and so whether a log entry changes the data. After a change, a server that replays the
//! log could refuse a write that was accepted, or accept a write that was refused. Do not adjust a cost
//! because the code has become faster or slower: keep the cost for the existing format levels, and change it
//! only for a new format level. The test `old_levels` replays the lower format levels.
//!
//! Unless its comment says otherwise, a constant is the cost of the action or item that the comment names.

use std::num::NonZero;

use crate::basics::data_budget::{charge_ns, left_ns};
use crate::basics::error::{CommandError, ErrorText};

/// Finding a key.
pub(crate) const KEY_NS: u64 = 120;
/// Changing a key, including its record in the history of changes and its keyspace notifications.
pub(crate) const CHANGED_KEY_NS: u64 = 600;
/// Finding a key, and changing a key, in a command with many keys. Such keys are not in the processor's
/// cache.
pub(crate) const FAR_KEY_NS: u64 = 300;
pub(crate) const CHANGED_FAR_KEY_NS: u64 = 1_700;
/// Looking at a key table, and sorting one of its keys.
pub(crate) const KEY_TABLE_NS: u64 = 60;
pub(crate) const SORTED_KEY_NS: u64 = 200;
/// Finding and sorting the pages of a key table in which a scan begins and ends.
pub(crate) const PAGE_NS: u64 = 500;
/// Finding a name, a score or an index in a collection.
pub(crate) const FOUND_NS: u64 = 150;
/// Reading the next item of a collection.
const NEXT_NS: u64 = 10;
/// Changing an item of a collection.
pub(crate) const CHANGED_ITEM_NS: u64 = 600;
/// Changing an item that is stored in a second tree. A sorted set has two trees, and a stream or hash can
/// have two.
pub(crate) const CHANGED_SCORE_NS: u64 = 1_150;
/// A field of an entry in a stream.
pub(crate) const FIELD_NS: u64 = 90;
/// Copying an item while a collection is rebuilt.
pub(crate) const KEPT_ITEM_NS: u64 = 150;
/// Sorting a member of a small sorted set by its hash.
pub(crate) const SMALL_SET_NS: u64 = 60;
/// Unpacking one item of a small collection that is stored as one block of bytes.
pub(crate) const OPENED_ITEM_NS: u64 = 30;
/// Changing a few bytes of a large string, which has a checksum for each chunk.
pub(crate) const CHUNK_NS: u64 = 2_000;
/// Emptying a database, and setting up its key tables again when the next key is written.
pub(crate) const EMPTIED_NS: u64 = 300_000;
/// Recording a change for undo, and undoing it.
pub(crate) const UNDO_NS: u64 = 400;
/// A message to subscribers.
pub(crate) const MESSAGE_NS: u64 = 150;
/// Removing an expired field while a hash is rebuilt, and copying a field that stays.
pub(crate) const REMOVED_FIELD_NS: u64 = 450;
pub(crate) const KEPT_FIELD_NS: u64 = 70;
/// A command with more arguments than this is charged `FAR_KEY_NS` for each of its keys.
pub(crate) const FEW_ARGUMENTS: usize = 1_000;
/// An argument of a command.
pub(crate) const ARGUMENT_NS: u64 = 50;
/// Decoding one text of a `RESTORE` payload, and putting it into a collection.
pub(crate) const TEXT_NS: u64 = 170;
/// An item of a reply.
pub(crate) const ITEM_NS: u64 = 170;
/// Reading or writing all registers of a `HyperLogLog`.
pub(crate) const REGISTERS_NS: u64 = 16_000;
/// Computing the distance between two locations: approximately, or exactly to the last digit as in Redis.
pub(crate) const DISTANCE_NS: u64 = 120;
pub(crate) const EXACT_DISTANCE_NS: u64 = 600;

/// Bytes that are read in one nanosecond.
const READ_BYTES_PER_NS: NonZero<usize> = NonZero::new(16).unwrap();
/// The terms of [`ns_to_check`].
const CHECKED_ITEM_NS: u64 = 40;
const CHECKED_BYTES_PER_NS: NonZero<usize> = NonZero::new(3).unwrap();

/// Charges `work_ns`, plus one nanosecond for each of the `bytes` that are hashed, copied or compared.
/// Returns whether the budget sufficed.
#[inline]
pub(crate) fn charge_for(work_ns: u64, bytes: usize) -> bool {
    charge_ns(work_ns + bytes as u64)
}

/// Turns the result of a charge into the error that ends a command whose budget is exhausted.
#[inline]
pub(crate) fn charged(was_enough: bool) -> Result<(), CommandError> {
    if was_enough { Ok(()) } else { Err(ErrorText::TooMuchWork.into()) }
}

/// Fails, and exhausts the budget, if less than `work_ns` is left. Otherwise charges nothing.
pub(crate) fn require(work_ns: u64) -> Result<(), CommandError> {
    charged(work_ns <= left_ns() || charge_ns(work_ns))
}

/// The cost of reading these bytes once.
#[inline]
pub(crate) fn ns_to_read(bytes: usize) -> u64 {
    (bytes / READ_BYTES_PER_NS) as u64
}

/// The cost of reading items that are in no cache of the processor, and computing their checksums.
#[inline]
pub(crate) fn ns_to_check(items: usize, bytes: usize) -> u64 {
    items as u64 * CHECKED_ITEM_NS + (bytes / CHECKED_BYTES_PER_NS) as u64
}

/// Charges for reading these bytes once.
#[inline]
pub(crate) fn charge_to_read(bytes: usize) -> bool {
    charge_ns(ns_to_read(bytes))
}

/// Charges for reading the next key-value pair of a tree, whose size is `bytes`.
#[inline]
pub(crate) fn charge_for_next(bytes: usize) -> bool {
    charge_ns(NEXT_NS + (bytes / READ_BYTES_PER_NS) as u64)
}
