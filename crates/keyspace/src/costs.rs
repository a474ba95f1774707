//! What access to data costs by the count of the [fuse](crate::data_budget), in nanoseconds. Measured with large collections that are not in the
//! processor's cache.

use std::num::NonZero;

use crate::data_budget::{left_ns, pay_ns};
use crate::error::{CommandError, ErrorText};
use crate::spec::{Args, Spec};
use crate::tree::{Between, Pair};

/// Finding a key, …
pub(crate) const KEY_NS: u64 = 120;
/// … and changing one, with its place in the history and what subscribers are told.
pub(crate) const CHANGED_KEY_NS: u64 = 600;
/// The same if there are many, which the processor does not have in its cache.
const FAR_KEY_NS: u64 = 300;
pub(crate) const CHANGED_FAR_KEY_NS: u64 = 1_700;
/// Looking at a shard, and sorting one of its keys.
pub(crate) const KEY_TABLE_NS: u64 = 60;
pub(crate) const SORTED_KEY_NS: u64 = 200;
/// Finding a name, a score or a place in a collection, …
pub(crate) const FOUND_NS: u64 = 150;
/// … reading the next one, …
const NEXT_NS: u64 = 10;
/// … and changing one.
pub(crate) const CHANGED_ITEM_NS: u64 = 600;
/// The same in a sorted set, which has two trees, and in the second tree of a stream.
pub(crate) const CHANGED_SCORE_NS: u64 = 1_150;
/// A field of an entry in a stream.
pub(crate) const FIELD_NS: u64 = 90;
/// Copying an item of a collection that is built again.
pub(crate) const KEPT_ITEM_NS: u64 = 150;
/// Sorting a member of a small sorted set by its hash.
pub(crate) const SMALL_SET_NS: u64 = 60;
/// Opening a small collection, for each of its items.
pub(crate) const OPENED_ITEM_NS: u64 = 30;
/// Changing a few bytes of a large string, which has a checksum for each chunk.
pub(crate) const CHUNK_NS: u64 = 2_000;
/// Emptying a database, with creating it again for the next key.
pub(crate) const EMPTIED_NS: u64 = 300_000;
/// Noting a change, and reversing it.
pub(crate) const UNDO_NS: u64 = 400;
/// A message to subscribers.
pub(crate) const MESSAGE_NS: u64 = 150;
/// Removing a field together with others, and copying one that stays.
pub(crate) const REMOVED_FIELD_NS: u64 = 450;
pub(crate) const KEPT_FIELD_NS: u64 = 70;
/// A command with no more arguments has few keys.
const FEW_ARGUMENTS: usize = 1_000;
/// An argument of a command.
const ARGUMENT_NS: u64 = 50;
/// A text that was packed, until it is in a collection.
pub(crate) const TEXT_NS: u64 = 170;
/// An item of a reply.
pub(crate) const ITEM_NS: u64 = 170;
/// Reading or writing all registers of a `HyperLogLog`.
pub(crate) const REGISTERS_NS: u64 = 16_000;
/// Computing the distance of two places.
pub(crate) const DISTANCE_NS: u64 = 120;
pub(crate) const EXACT_DISTANCE_NS: u64 = 600;

/// Bytes that are read in one nanosecond.
const READ_BYTES_PER_NS: NonZero<usize> = NonZero::new(16).unwrap();

/// Pays for work on a name or a value of this length, which is hashed, or copied and compared: a nanosecond for each byte. Returns
/// whether there was enough.
#[inline]
pub(crate) fn pay_for(work_ns: u64, bytes: usize) -> bool {
    pay_ns(work_ns + bytes as u64)
}

/// The error that ends a command if it could not pay.
#[inline]
pub(crate) fn paid(was_enough: bool) -> Result<(), CommandError> {
    if was_enough { Ok(()) } else { Err(ErrorText::TooMuchWork.into()) }
}

/// Pays for what the arguments alone determine, so that a command that will be too much ends before it has begun.
#[inline]
pub(crate) fn pay_arguments(spec: &Spec, arguments: &Args<'_>, bytes: usize) -> Result<(), CommandError> {
    if arguments.len() > FEW_ARGUMENTS {
        pay_for_keys(spec, arguments)?;
    }
    paid(pay_ns(arguments.len() as u64 * ARGUMENT_NS + ns_to_read(bytes)))
}

#[cold]
fn pay_for_keys(spec: &Spec, arguments: &Args<'_>) -> Result<(), CommandError> {
    let keys = spec.keys_in(arguments).count() as u64;
    if spec.is_write() {
        require(keys * CHANGED_FAR_KEY_NS)?;
    }
    paid(pay_ns(keys * FAR_KEY_NS))
}

/// Ends a command or transaction that will need more than it can pay for.
pub(crate) fn require(work_ns: u64) -> Result<(), CommandError> {
    paid(work_ns <= left_ns() || pay_ns(work_ns))
}

/// The price of bytes that are read once.
#[inline]
fn ns_to_read(bytes: usize) -> u64 {
    (bytes / READ_BYTES_PER_NS) as u64
}

/// Pays for bytes that are read once.
#[inline]
pub(crate) fn pay_to_read(bytes: usize) -> bool {
    pay_ns(ns_to_read(bytes))
}

/// Pays for the next pair, which has this many bytes.
#[inline]
pub(crate) fn pay_for_next(bytes: usize) -> bool {
    pay_ns(NEXT_NS + (bytes / READ_BYTES_PER_NS) as u64)
}

/// Pays for each pair, and ends early if the fuse has blown.
pub(crate) struct Paid<'a>(Between<'a>);

impl<'a> Paid<'a> {
    /// Pays for finding the first pair.
    pub(crate) fn new(pairs: Between<'a>) -> Self {
        pay_ns(FOUND_NS);
        Self(pairs)
    }
}

impl<'a> Iterator for Paid<'a> {
    type Item = Pair<'a>;

    fn next(&mut self) -> Option<Pair<'a>> {
        let (key, value) = self.0.next()?;
        pay_for_next(key.len() + value.len()).then_some((key, value))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.0.size_hint()
    }
}

impl ExactSizeIterator for Paid<'_> {}
