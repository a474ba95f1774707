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
use crate::cluster::levels::LEVEL_OF_BOUNDED_GROWTH;
use crate::databases::keyspace::Keyspace;
use crate::execution::command::Command;
use crate::execution::flags::Flags;
use crate::execution::spec::{CommandResult, Spec};
use crate::values::collection::Collection;
use crate::values::record::Record;

/// The bytes by which a database with a limit is further above that limit than one command may take it.
fn excess_of(state: &Keyspace, database: u8) -> u64 {
    state.bytes_of(database).saturating_sub(state.share_of_limit(database).saturating_add(BYTES_MAX))
}

/// The sum of [`excess_of`] for all databases with a limit.
#[inline(never)]
pub(super) fn excess_of_databases(state: &Keyspace) -> u64 {
    state.limit_table().capped().numbers().map(|database| excess_of(state, database)).sum()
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

    /// Fails if the database `to` has no room for a value that is moved or copied there. A value that is
    /// larger than the budget for memory must fit below the limit.
    pub(crate) fn admit_to(&self, to: u8, value: Record<'_>) -> Result<(), CommandError> {
        let state = self.view().state()?;
        if !state.limit_table().capped().contains(to) {
            return Ok(());
        }
        let bytes = Some(value.used_bytes(self.context.level())).filter(|bytes| *bytes > BYTES_MAX);
        state.check_database(to, bytes.unwrap_or(0))
    }

    /// Fails if the copy of a value is larger than the budget for memory, and does not fit below the memory
    /// limit. A single `COPY` has no undo records, so it must fail before its change.
    pub(crate) fn admit_copy(&self, value: Record<'_>) -> Result<(), CommandError> {
        let (limits, bytes) = (self.context.limits, value.used_bytes(self.context.level()));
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
        if excess_of_databases(state) <= self.excess_before {
            return Ok(());
        }
        let fullest = state.limit_table().capped().numbers().max_by_key(|it| excess_of(state, *it));
        let database = fullest.unwrap_or(self.database);
        Err(CommandError::DatabaseFull { database, limit: state.share_of_limit(database) })
    }

    /// Not inlined, so that [`Self::bounded`] stays small enough to be inlined into each write.
    #[inline(never)]
    fn check_growth(&self, command: &Command) -> Result<(), CommandError> {
        let (limit, may_grow) =
            (self.context.limits.memory_bytes_max, command.grows() || command.runs_script());
        if !may_grow || !self.context.has_level(LEVEL_OF_BOUNDED_GROWTH) {
            return Ok(());
        }
        self.check_growth_of_databases()?;
        if limit == 0 {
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
