//! How a command changes search indexes.

use std::sync::Arc;

use super::{Edit, Undo};
use crate::basics::costs::CHANGED_KEY_NS;
use crate::basics::error::{CommandError, ErrorText};
use crate::databases::discarded::Discarded;
use crate::databases::indexes::Indexes;
use crate::execution::command::Command;
use crate::execution::run::IndexRefusal;
use crate::execution::spec::CommandResult;
use crate::values::collection::{Collection, Kind};
use crate::values::reply::Reply;

impl Edit<'_> {
    /// Replaces the indexes of the current database.
    pub(crate) fn set_indexes(&mut self, mut new: Option<Indexes>) -> Result<(), CommandError> {
        let database = self.database;
        // The old list stays in memory until the command ends.
        let old = self.view().state()?.database(database).all_indexes();
        self.prepare(CHANGED_KEY_NS, old.iter().map(|index| index.head.listed_bytes()).sum())?;
        let state = self.state()?;
        let mut old = state.replace_indexes(database, None);
        if let (Some(old), Some(new)) = (&mut old, &mut new) {
            new.changed = std::mem::take(&mut Arc::make_mut(old).changed);
            new.pace = old.pace;
        }
        state.replace_indexes(database, new.map(Arc::new));
        old.iter().for_each(|old| state.discard(Discarded::indexes(Arc::clone(old))));
        self.undo
            .as_mut()
            .expect("the commands on indexes keep undo records")
            .push(Undo::Indexes { database, old });
        Ok(())
    }

    /// Runs a change of TTLs, which does not move its key in the order of hits.
    pub(crate) fn keeping_order<R>(
        &mut self,
        change: impl FnOnce(&mut Self) -> Result<R, CommandError>,
    ) -> Result<R, CommandError> {
        let database = self.database;
        self.state()?.keep_order(database, true);
        let result = change(self);
        self.state()?.keep_order(database, false);
        result
    }

    /// Changes the TTLs of a hash's fields.
    pub(crate) fn field_ttls<R>(
        &mut self,
        key: &[u8],
        change: impl FnOnce(&mut Collection) -> R,
    ) -> Result<R, CommandError> {
        self.keeping_order(|edit| edit.collection(key, Kind::Hash, change))
    }

    /// Lets the indexes follow the changes of a command or transaction, just before [`Edit::end`]. If that
    /// exceeds the budget or a memory limit, `result` becomes an error.
    #[inline(always)]
    pub(crate) fn update_indexes(&mut self, command: &Command, result: &mut CommandResult) {
        if self.state.as_ref().is_some_and(|state| state.has_indexes()) {
            self.update_existing_indexes(command, result);
        }
    }

    #[cold]
    fn update_existing_indexes(&mut self, command: &Command, result: &mut CommandResult) {
        let keeps_changes = result.is_ok() || self.undo.is_none();
        let Some(state) = self.state.as_mut().filter(|_| keeps_changes) else { return };
        match state.update_indexes(command, self.context) {
            Ok(()) => {}
            Err(IndexRefusal::Error(error)) => *result = Err(error),
            Err(IndexRefusal::Costly(name)) => {
                // Only a reply can have a name in it, and a reply undoes nothing by itself.
                self.reverse();
                *result = Ok(Reply::other_error(format!(
                    "{}. The budget ran out in the search indexes, of which `{}` needs the most work for a key",
                    CommandError::from(ErrorText::TooMuchWork),
                    name.escape_ascii()
                )));
            }
        }
    }
}
