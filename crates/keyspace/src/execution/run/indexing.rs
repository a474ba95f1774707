//! Lets the search indexes follow the changes of a command, or refuses the command.

use smallvec::SmallVec;

use crate::basics::data_budget::{BYTES_MAX, is_exceeded};
use crate::basics::error::{CommandError, ErrorText};
use crate::cluster::DATABASES;
use crate::databases::keyspace::Keyspace;
use crate::execution::command::{Call, Command};
use crate::execution::flags::Flags;
use crate::execution::view::Context;

/// Why the indexes cannot follow the changes of a command.
pub(crate) enum IndexRefusal {
    Error(CommandError),
    /// The budget is exhausted. This is the name of the index in which a key has needed the most work.
    Costly(Box<[u8]>),
}

impl Keyspace {
    /// Whether this write names a key with the prefix of an index. Its work then depends on the whole value,
    /// however short the command is.
    #[inline]
    pub fn changes_index(&self, call: &Call) -> bool {
        self.has_indexes() && self.names_indexed_key(call)
    }

    fn names_indexed_key(&self, call: &Call) -> bool {
        let own = std::slice::from_ref(self.database(call.database));
        let databases = if call.spec.has(Flags::NAMES_TARGET) { self.databases() } else { own };
        databases
            .iter()
            .filter_map(|database| database.indexes.as_ref())
            .any(|indexes| call.spec.needs(&call.arguments()).iter().any(|(key, _)| indexes.cover(key)))
    }

    /// Updates the entries of all keys that this command has changed. After an error, no entry has changed,
    /// and the caller must undo the changes of the keys.
    pub(crate) fn update_indexes(
        &mut self,
        command: &Command,
        context: &Context,
    ) -> Result<(), IndexRefusal> {
        let mut plans = SmallVec::<[_; 1]>::new();
        let mut all_added_bytes = 0;
        for database in 0..DATABASES as u8 {
            let Some(keys) = self.take_indexed_changes(database) else { continue };
            // A full memory has already refused the commands that add data. The others must still work.
            let may_grow = command.grows()
                || command.runs_script()
                || self.check_memory(context).and_then(|()| self.check_database(database, 0)).is_ok();
            let updates = self.plan_updates(database, keys, may_grow);
            if is_exceeded() {
                let all = self.database(database).all_indexes();
                return Err(match updates.costliest.filter(|_| self.bounds_indexes()) {
                    Some(place) => IndexRefusal::Costly(all[place].head.names[0].clone()),
                    None => IndexRefusal::Error(ErrorText::TooMuchWork.into()),
                });
            }
            let added_bytes: i64 = updates.all.iter().map(|(_, update)| update.added_bytes()).sum();
            self.admit_to_database(database, added_bytes, context).map_err(IndexRefusal::Error)?;
            all_added_bytes += added_bytes;
            plans.push((database, updates));
        }
        self.admit_to_group(all_added_bytes, context).map_err(IndexRefusal::Error)?;
        plans.into_iter().for_each(|(database, updates)| self.apply_updates(database, updates));
        Ok(())
    }

    /// Fails if new entries would take a database over its hard limit.
    fn admit_to_database(
        &self,
        database: u8,
        added_bytes: i64,
        context: &Context,
    ) -> Result<(), CommandError> {
        let limit = self.share_of_limit(database);
        let used = || self.bytes_of(database).saturating_add_signed(added_bytes);
        if self.bounds_indexes()
            && added_bytes > 0
            && limit > 0
            && used() > self.hard_limit_of(database, context)
        {
            return Err(CommandError::DatabaseFull { database, limit });
        }
        Ok(())
    }

    /// Fails if new entries would take the group further over its limit than one command may.
    fn admit_to_group(&self, added_bytes: i64, context: &Context) -> Result<(), CommandError> {
        let limit = context.limits.memory_bytes_max;
        if added_bytes > 0 {
            self.check_hard_limit(added_bytes.unsigned_abs(), context)?;
        }
        if !self.bounds_indexes() || added_bytes <= 0 || limit == 0 {
            return Ok(());
        }
        let used = (self.used_by(context) + context.limits.other_bytes).saturating_add_signed(added_bytes);
        if used > limit.saturating_add(BYTES_MAX) {
            Err(CommandError::OutOfMemory { used, limit })
        } else {
            Ok(())
        }
    }
}
