//! The databases into which a migration imports data. Only the import writes to them.
//!
//! Until the import ends, nothing in these databases expires or is evicted, because a command that has
//! extended the TTL of a key on the source may arrive late.

use super::Keyspace;
use crate::command::Command;
use crate::edit::Edit;
use crate::error::{CommandError, ErrorText};
use crate::reply::Reply;
use crate::spec::{Keys, Spec};
use crate::view::Context;

/// A set of databases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Imported(pub u16);

impl Imported {
    /// Whether this database is in the set.
    pub fn contains(self, database: u8) -> bool {
        self.0 >> database & 1 == 1
    }

    /// The numbers of the databases in the set.
    pub fn numbers(self) -> impl Iterator<Item = u8> {
        (0..16).filter(move |database| self.contains(*database))
    }
}

impl Keyspace {
    /// The databases into which an import copies data.
    pub fn imported(&self) -> Imported {
        self.imported
    }

    /// Sets the databases into which an import copies data, when an import begins or ends.
    pub fn set_imported(&mut self, databases: Imported) {
        self.imported = databases;
    }

    /// Runs a command or a transaction from the log.
    ///
    /// `room` is given if memory is full and the reply will be stored. The command then takes effect only if
    /// the data and the reply together need at most `room` bytes more than the data needed before the
    /// command.
    pub fn write_within(&mut self, command: &Command, context: &Context, room: Option<u64>) -> Reply {
        if !context.is_import() {
            return self.run_write(command, context, room);
        }
        // The command runs with the time 0, so that an import sees no key as expired.
        let now_ms = std::mem::take(&mut self.now_ms);
        let reply = self.run_write(command, context, room);
        self.now_ms = now_ms;
        reply
    }
}

impl Edit<'_> {
    /// Whether this deadline has passed, so that its key need not be stored.
    pub(crate) fn is_past(&self, deadline_ms: u64) -> bool {
        deadline_ms == 0 || deadline_ms <= self.now_ms() && !self.context.is_import()
    }

    /// Fails if this command would change a database that only an import may change.
    pub(crate) fn check_import(&self, spec: &Spec, database: u8) -> Result<(), CommandError> {
        // A script passes this check, because reading is allowed, and each command of the script is checked
        // separately. Commands without keys call `check_imported` themselves.
        if self.view().state().is_ok_and(|state| state.imported == Imported::default())
            || !spec.is_write()
            || spec.runs_script()
            || spec.keys == Keys::NONE
        {
            return Ok(());
        }
        self.check_imported(database)
    }

    /// Fails if an import is writing to this database, and the command is not part of the import.
    pub(crate) fn check_imported(&self, database: u8) -> Result<(), CommandError> {
        let is_imported = self.view().state().is_ok_and(|state| state.imported().contains(database));
        if is_imported && !self.context.is_import() { Err(ErrorText::Imported.into()) } else { Ok(()) }
    }
}
