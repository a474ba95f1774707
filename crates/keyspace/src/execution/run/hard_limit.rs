//! The *hard limit* lies above the memory limit, and applies to every write.
//!
//! Above the memory limit, only the commands with [`Flags::GROWS`](crate::execution::flags::Flags::GROWS) are
//! refused. Others add bytes too, such as `XREADGROUP` and `EXPIRE`, and must still run there, so that
//! workers can drain a queue. So a write is undone if it has added bytes, and ends above the hard limit.
//!
//! **The numbers in this file are part of the log format.** Change them only for a new format level.

use crate::basics::data_budget::BYTES_MAX;
use crate::basics::error::CommandError;
use crate::cluster::levels::LEVEL_OF_HARD_LIMITS;
use crate::databases::keyspace::Keyspace;
use crate::execution::view::Context;

/// A command that adds or returns more bytes keeps undo records, or checks the hard limit in advance.
pub(crate) const UNDONE_FROM_BYTES: u64 = 1 << 20;
/// Any other command adds less than this, so it needs undo records only this near to a hard limit.
const NEAR_BYTES: u64 = 4 * UNDONE_FROM_BYTES;
/// The hard limit of a database exceeds its limit by this fraction (1/n), and has room for the largest value.
const DATABASE_MARGIN_PART: u64 = 8;
const DATABASE_MARGIN_BYTES_MIN: u64 = 32 << 20;

impl Keyspace {
    /// The hard limit of a database that has a limit. Below [`LEVEL_OF_HARD_LIMITS`], it applies only to
    /// scripts and to the commands that a full memory refuses.
    pub(crate) fn hard_limit_of(&self, database: u8, context: &Context) -> u64 {
        let limit = self.share_of_limit(database);
        limit.saturating_add(match context.has_level(LEVEL_OF_HARD_LIMITS) {
            true => (limit / DATABASE_MARGIN_PART).clamp(DATABASE_MARGIN_BYTES_MIN, BYTES_MAX),
            false => BYTES_MAX,
        })
    }

    /// Fails if the group exceeds its hard limit with `more_bytes`.
    #[inline]
    pub(crate) fn check_hard_limit(&self, more_bytes: u64, context: &Context) -> Result<(), CommandError> {
        sabotage!(check_hard_limit());
        let Some(limit) = context.hard_bytes_max else { return Ok(()) };
        let used = (self.used_by(context) + context.limits.other_bytes).saturating_add(more_bytes);
        if used > limit { Err(CommandError::OutOfMemory { used, limit }) } else { Ok(()) }
    }

    /// Whether this database exceeds its hard limit with `more_bytes`, at [`LEVEL_OF_HARD_LIMITS`].
    #[inline]
    pub(crate) fn exceeds_hard_limit_of(&self, database: u8, more_bytes: u64, context: &Context) -> bool {
        self.limit_table().capped().contains(database)
            && context.has_level(LEVEL_OF_HARD_LIMITS)
            && self.bytes_of(database) + more_bytes > self.hard_limit_of(database, context)
    }

    /// Whether a small command in this database can exceed a hard limit. Another database takes a key only
    /// while it is below its limit, and so far from its hard limit.
    #[inline]
    pub(super) fn is_near_hard_limit(&self, database: u8, context: &Context) -> bool {
        self.check_hard_limit(NEAR_BYTES, context).is_err()
            || self.exceeds_hard_limit_of(database, NEAR_BYTES, context)
    }
}
