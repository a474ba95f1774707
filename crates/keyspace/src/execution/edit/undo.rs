//! The undo records of a command or transaction, and the reversal of its changes.

use std::sync::Arc;

use super::{Edit, is_changed};
use crate::basics::data_budget::seal;
use crate::databases::database::Database;
use crate::databases::discarded::Discarded;
use crate::databases::indexes::Indexes;
use crate::databases::keyspace::LimitsBefore;
use crate::databases::scripts::Scripts;
use crate::values::value::{Meta, Value};

/// How to reverse one change.
pub(super) enum Undo {
    Key { database: u8, key: Box<[u8]>, old: Option<(Value, Meta)> },
    Emptied { database: u8, old: Database },
    Swapped { numbers: [u8; 2], emptied: [u64; 2] },
    Scripts(Arc<Scripts>),
    Limits(LimitsBefore),
    Indexes { database: u8, old: Option<Arc<Indexes>> },
}

impl Edit<'_> {
    /// Adds an undo record for a key before its first change, if the command keeps undo records.
    #[inline]
    pub(super) fn note(&mut self, key: &[u8]) {
        let (Some(undo), Some(state)) = (&mut self.undo, &self.state) else { return };
        let old = state.find(self.database, key);
        if !old.is_some_and(|old| is_changed(old, state)) {
            undo.push(Undo::Key {
                database: self.database,
                key: key.into(),
                old: old.map(|old| (old.value(), old.meta)),
            });
        }
    }

    /// Ends a command or transaction. If it has failed and has undo records, all its changes are reversed.
    #[inline]
    pub(crate) fn end(&mut self, is_successful: bool) {
        match self.undo {
            None if is_successful || self.has_changed => {}
            // The command may have queued messages for subscribers already.
            None => self.forget_messages(),
            Some(_) if is_successful => self.finish(),
            Some(_) => self.reverse(),
        }
    }

    #[cold]
    pub(super) fn reverse(&mut self) {
        // The budget must not interrupt the undoing.
        seal();
        let changes = self.undo.take().unwrap_or_default();
        let state = self.state.as_deref_mut().expect("a transaction runs on a state");
        for change in changes.into_iter().rev() {
            match change {
                Undo::Key { database, key, old } => state.restore(database, &key, old),
                Undo::Emptied { database, old } => drop(state.replace_database(database, old)),
                Undo::Scripts(old) => *state.scripts_mut() = old,
                Undo::Limits(before) => state.limit_table_mut().undo(before),
                Undo::Indexes { database, old } => drop(state.replace_indexes(database, old)),
                Undo::Swapped { numbers, emptied } => {
                    state.swap(numbers, emptied);
                }
            }
        }
        state.forget_indexed_changes();
        state.history_mut().reverse_to(&self.before);
        self.forget_messages();
    }

    fn forget_messages(&mut self) {
        let messages = self.messages;
        if let Some(state) = &mut self.state {
            state.news().published.messages.truncate(messages);
        }
    }

    /// Frees what only [`Edit::reverse`] would have needed.
    #[inline(never)]
    fn finish(&mut self) {
        for change in self.undo.take().unwrap_or_default() {
            if let (Undo::Emptied { old, .. }, Some(state)) = (change, self.state.as_deref_mut()) {
                state.discard(Discarded::database(old));
            }
        }
    }
}
