//! How this crate charges for work and memory.
//!
//! **The charges in this file are part of the log format.** Change them only for a new edition.

use crate::error::JsonError;

/// A version of the results and costs of this crate. Old log entries are replayed with their own edition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Edition {
    /// Paths have the matches of `RedisJSON` 2.8.3, and each change copies its document.
    First,
    /// Paths have the matches of `RedisJSON` 8.8, most changes copy nothing, and a scan costs less.
    Second,
}

/// The budget of the caller, and the edition that applies. Each function takes a charge, and returns whether
/// the budget sufficed.
#[derive(Clone, Copy, Debug)]
pub struct Meter {
    /// Charges for work, in nanoseconds.
    pub work: fn(u64) -> bool,
    /// Charges for memory, in bytes.
    pub memory: fn(usize) -> bool,
    /// Decides the results and the charges.
    pub edition: Edition,
}

/// Bytes that are copied in one nanosecond, into memory that the process may not have used yet.
const COPIED_BYTES_PER_NS: usize = 2;

impl Meter {
    /// No limit, and the newest edition.
    pub const FREE: Self = Self { work: |_| true, memory: |_| true, edition: Edition::Second };

    #[inline]
    pub(crate) fn is_first_edition(self) -> bool {
        self.edition == Edition::First
    }

    #[inline]
    pub(crate) fn charge(self, work_ns: u64) -> Result<(), JsonError> {
        if (self.work)(work_ns) { Ok(()) } else { Err(JsonError::OverBudget) }
    }

    /// Charges for new memory, and for filling it.
    pub(crate) fn allocate(self, bytes: usize) -> Result<(), JsonError> {
        self.charge((bytes / COPIED_BYTES_PER_NS) as u64)?;
        if (self.memory)(bytes) { Ok(()) } else { Err(JsonError::OverBudget) }
    }

    /// Charges for sorting this many items, whose comparisons read up to `bytes` bytes in each round.
    pub(crate) fn sort(self, items: usize, bytes: usize) -> Result<(), JsonError> {
        const COMPARISON_NS: u64 = 10;
        let rounds = u64::from(items.max(1).ilog2()) + 1;
        self.charge(rounds * (items as u64 * COMPARISON_NS + bytes as u64 / 8))
    }
}
