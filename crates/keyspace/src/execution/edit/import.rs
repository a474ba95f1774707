//! Keeps other commands out of the databases into which a migration imports data.

use super::Edit;
use crate::basics::error::{CommandError, ErrorText};
use crate::databases::keyspace::Imported;
use crate::execution::spec::{Keys, Spec};

impl Edit<'_> {
    /// Whether this deadline has passed, so that its key need not be stored.
    pub(crate) fn is_past(&self, deadline_ms: u64) -> bool {
        deadline_ms == 0 || deadline_ms <= self.now_ms() && !self.context.is_import()
    }

    /// Fails if this command would change a database that only an import may change.
    pub(crate) fn check_import(&self, spec: &Spec, database: u8) -> Result<(), CommandError> {
        // A script passes this check, because reading is allowed, and each command of the script is checked
        // separately. Commands without keys call `check_imported` themselves.
        if self.view().state().is_ok_and(|state| state.imported() == Imported::default())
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
