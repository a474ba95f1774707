//! The limits of values and strings, and the costs of strings that are too long to copy.
//!
//! **Every number and formula in this file is part of the log format**, because they decide whether a log
//! entry takes effect. Change them only for a new format level.

use std::borrow::Cow;

use crate::basics::costs::charged;
use crate::basics::error::CommandError;
pub use crate::basics::limits::{STRING_BYTES_MAX, VALUE_BYTES_MAX};
use crate::cluster::levels::{LEVEL_OF_CHEAPER_WORK, LEVEL_OF_LARGE_VALUES, LEVEL_OF_REAL_WORK};
use crate::execution::view::{BYTES_PER_WORK, Context, ESTIMATED_BYTES_MAX};
use crate::values::record::Record;

/// Below [`VALUE_BYTES_MAX`], a string can grow to this many times the limit of a value.
const STRING_VALUES: u64 = 2;

/// A string above this length is *long*: a command that scans it, or changes a part, is not charged for a
/// copy of the whole string.
const LONG_BYTES: usize = 64 << 20;
/// Bytes of a string whose bits are counted or combined in one nanosecond.
const SCANNED_BYTES_PER_NS: usize = 4;

/// The most bytes of a string that is changed in place, if a value can have `value_bytes_max`.
pub fn string_bytes_max(value_bytes_max: u64) -> u64 {
    let least = if value_bytes_max >= VALUE_BYTES_MAX { STRING_BYTES_MAX } else { 0 };
    value_bytes_max.saturating_mul(STRING_VALUES).max(least)
}

impl Context {
    /// The most bytes of a string that is changed in place.
    pub(crate) fn string_bytes_max(&self) -> u64 {
        let value_bytes_max = self.limits.value_bytes_max;
        match self.level() {
            LEVEL_OF_LARGE_VALUES.. => string_bytes_max(value_bytes_max),
            LEVEL_OF_REAL_WORK.. => value_bytes_max.saturating_mul(STRING_VALUES),
            _ => value_bytes_max,
        }
    }

    /// Whether a string of this length is [long](LONG_BYTES).
    pub(crate) fn is_long(&self, bytes: usize) -> bool {
        bytes > LONG_BYTES && self.has_level(LEVEL_OF_LARGE_VALUES)
    }

    /// Charges for examining the bits of this many bytes, without a copy.
    pub(crate) fn charge_scan(&self, bytes: usize) -> Result<(), CommandError> {
        if !self.is_long(bytes) && !self.has_level(LEVEL_OF_CHEAPER_WORK) {
            return self.charge_bytes(bytes);
        }
        self.charge_ns((bytes / SCANNED_BYTES_PER_NS) as u64)?;
        self.charge((bytes / BYTES_PER_WORK) as u64)
    }

    /// A string in one piece. Fails before the copy if the string is longer than any command may copy.
    pub(crate) fn whole<'a>(&self, string: Record<'a>) -> Result<Cow<'a, [u8]>, CommandError> {
        charged(!self.is_long(string.len()) || string.len() <= ESTIMATED_BYTES_MAX)?;
        Ok(string.to_bytes())
    }
}
