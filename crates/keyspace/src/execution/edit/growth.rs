//! How far one command, transaction or script may take the data over the memory limit of the group or of a
//! database.
//!
//! The limit is checked before a command runs, so the command itself may exceed it. Its budget bounds what it
//! allocates, but not what it shares: a copy of a key needs no memory until a server loads it from a
//! snapshot. So the accounted memory is bounded too.

use super::Edit;
use crate::basics::data_budget::BYTES_MAX;
use crate::basics::error::{CommandError, ErrorText};
use crate::basics::limits::FULL_DISK;
use crate::cluster::levels::{LEVEL_OF_BOUNDED_GROWTH, LEVEL_OF_HARD_LIMITS};
use crate::databases::keyspace::Keyspace;
use crate::execution::command::Command;
use crate::execution::flags::Flags;
use crate::execution::run::UNDONE_FROM_BYTES;
use crate::execution::spec::{CommandResult, Spec};
use crate::execution::view::Context;
use crate::values::collection::Collection;
use crate::values::record::Record;

/// The bytes by which a database with a limit exceeds its hard limit.
fn excess_of(state: &Keyspace, database: u8, context: &Context) -> u64 {
    state.bytes_of(database).saturating_sub(state.hard_limit_of(database, context))
}

/// The sum of [`excess_of`] for all databases with a limit.
#[inline(never)]
pub(super) fn excess_of_databases(state: &Keyspace, context: &Context) -> u64 {
    state.limit_table().capped().numbers().map(|database| excess_of(state, database, context)).sum()
}

impl Edit<'_> {
    /// Fails if the memory limit of the group is exceeded, or a disk is full.
    pub(crate) fn check_memory(&self) -> Result<(), CommandError> {
        self.view().state()?.check_memory(self.context)
    }

    /// Like [`Self::check_memory`], and also fails if this database exceeds its own limit.
    pub(crate) fn check_memory_of(&self, database: u8) -> Result<(), CommandError> {
        self.check_memory()?;
        self.view().state()?.check_database(database, 0)
    }

    /// Fails if this command in this database can add data for which there is no room.
    pub(crate) fn check_memory_for(&self, spec: &Spec, database: u8) -> Result<(), CommandError> {
        if !spec.has(Flags::GROWS) {
            return Ok(());
        }
        self.check_memory()?;
        self.view().state()?.check_database_for(spec, database)
    }

    /// Fails if the database `to` has no room for a value that is moved or copied there. A value that could
    /// take it over its hard limit must fit below the limit.
    pub(crate) fn admit_to(&self, to: u8, value: Record<'_>) -> Result<(), CommandError> {
        let state = self.view().state()?;
        if !state.limit_table().capped().contains(to) {
            return Ok(());
        }
        let bytes = value.used_bytes(self.context.level());
        // Sums over the databases would hide the growth of `to` if the value comes from a full database.
        let margin = state.hard_limit_of(to, self.context) - state.share_of_limit(to);
        self.expect_growth(bytes)?;
        state.check_database(to, if bytes > margin { bytes } else { 0 })
    }

    /// Fails if the copy of a value is larger than the budget for memory, and does not fit below the memory
    /// limit. A single `COPY` has no undo records, so it must fail before its change.
    pub(crate) fn admit_copy(&self, value: Record<'_>) -> Result<(), CommandError> {
        let (limits, bytes) = (self.context.limits, value.used_bytes(self.context.level()));
        self.expect_growth(bytes)?;
        let must_fit = value.unpacked().is_some_and(Collection::is_huge)
            || bytes > BYTES_MAX && self.context.has_level(LEVEL_OF_BOUNDED_GROWTH);
        if limits.memory_bytes_max == 0 || !must_fit {
            return Ok(());
        }
        match self.view().state()?.used_by(self.context) + limits.other_bytes + bytes {
            used if used > limits.memory_bytes_max => {
                Err(CommandError::OutOfMemory { used, limit: limits.memory_bytes_max })
            }
            _ => self.check_memory(),
        }
    }

    /// Fails if this many zeros would exceed a hard limit. Undo records would copy each changed chunk, so a
    /// single command has none. A transaction or script is checked at its end.
    pub(super) fn admit_gap(&self, bytes: u64) -> Result<(), CommandError> {
        if !self.is_large(bytes) || self.undo.is_some() {
            return Ok(());
        }
        // The key needs memory too.
        let (state, bytes, database) = (self.view().state()?, bytes + UNDONE_FROM_BYTES, self.database);
        if state.exceeds_hard_limit_of(database, bytes, self.context) {
            return Err(CommandError::DatabaseFull { database, limit: state.share_of_limit(database) });
        }
        state.check_hard_limit(bytes, self.context)
    }

    /// Whether a command that adds this many bytes can exceed a hard limit that is not near.
    #[inline]
    fn is_large(&self, bytes: u64) -> bool {
        bytes > UNDONE_FROM_BYTES && self.context.has_level(LEVEL_OF_HARD_LIMITS)
    }

    /// Call this before the first change of a command that adds bytes without allocating them.
    pub(super) fn expect_growth(&self, bytes: u64) -> Result<(), CommandError> {
        if self.is_large(bytes) && self.undo.is_none() { self.keep_undo_records() } else { Ok(()) }
    }

    /// Fails if the changes and a stored reply of this size have added bytes above the group's hard limit.
    pub(super) fn check_hard_limit(&self, reply_bytes: u64) -> Result<(), CommandError> {
        let state = self.view().state()?;
        let after = state.used_by(self.context);
        let before = if self.undo.is_some() { self.used_before } else { after };
        if after + reply_bytes > before { state.check_hard_limit(reply_bytes, self.context) } else { Ok(()) }
    }

    /// Returns the result of a finished command or transaction, or an error that undoes it if the data has
    /// grown too far. Only the end counts, so a script can move data however full the memory is.
    #[inline]
    pub(crate) fn bounded(&self, command: &Command, result: CommandResult) -> CommandResult {
        match self.undo {
            Some(_) => result.and_then(|reply| self.check_growth(command).map(|()| reply)),
            None => result,
        }
    }

    fn check_growth_of_databases(&self) -> Result<(), CommandError> {
        let state = self.view().state()?;
        if excess_of_databases(state, self.context) <= self.excess_before {
            return Ok(());
        }
        let fullest =
            state.limit_table().capped().numbers().max_by_key(|it| excess_of(state, *it, self.context));
        let database = fullest.unwrap_or(self.database);
        Err(CommandError::DatabaseFull { database, limit: state.share_of_limit(database) })
    }

    /// Not inlined, so that [`Self::bounded`] stays small enough to be inlined into each write.
    #[inline(never)]
    fn check_growth(&self, command: &Command) -> Result<(), CommandError> {
        let (limit, may_grow) =
            (self.context.limits.memory_bytes_max, command.grows() || command.runs_script());
        let is_bounded = may_grow && self.context.has_level(LEVEL_OF_BOUNDED_GROWTH);
        if is_bounded || self.context.has_level(LEVEL_OF_HARD_LIMITS) {
            self.check_growth_of_databases()?;
            self.check_hard_limit(0)?;
        }
        if !is_bounded || limit == 0 {
            return Ok(());
        }
        let after = self.view().state()?.used_by(self.context);
        let (growth, used) =
            (after.saturating_sub(self.used_before), after + self.context.limits.other_bytes);
        match limit {
            // The log entry does not contain the real limit, so the data counts as being at that limit.
            FULL_DISK if growth > BYTES_MAX => Err(ErrorText::DiskFull.into()),
            _ if growth > 0 && used > limit.saturating_add(BYTES_MAX) => {
                Err(CommandError::OutOfMemory { used, limit })
            }
            _ => Ok(()),
        }
    }
}
