//! How a command changes search indexes.

use std::sync::Arc;

use super::{Edit, Undo};
use crate::costs::CHANGED_KEY_NS;
use crate::discarded::Discarded;
use crate::error::CommandError;
use crate::indexes::Indexes;
use crate::keyspace::Keyspace;
use crate::spec::CommandResult;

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
        }
        state.replace_indexes(database, new.map(Arc::new));
        old.iter().for_each(|old| state.discard(Discarded::indexes(Arc::clone(old))));
        self.undo
            .as_mut()
            .expect("the commands on indexes keep undo records")
            .push(Undo::Indexes { database, old });
        Ok(())
    }

    /// Lets the indexes follow the changes of a command or transaction, just before [`Edit::end`]. If that
    /// exceeds the budget, `result` becomes an error.
    #[inline(always)]
    pub(crate) fn update_indexes(&mut self, result: &mut CommandResult) {
        if self.state.as_ref().is_some_and(|state| state.has_indexes()) {
            self.update_existing_indexes(result);
        }
    }

    #[cold]
    fn update_existing_indexes(&mut self, result: &mut CommandResult) {
        if (result.is_ok() || self.undo.is_none())
            && let Err(error) = self.state().and_then(Keyspace::update_indexes)
        {
            *result = Err(error);
        }
    }
}
