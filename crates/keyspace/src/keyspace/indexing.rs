//! Keeps the search indexes of all databases up to date.

use std::sync::Arc;

use smallvec::SmallVec;

use super::Keyspace;
use crate::DATABASES;
use crate::command::{Call, Command};
use crate::data_budget::{BYTES_MAX, DataBudget, is_exceeded};
use crate::database::Database;
use crate::error::{CommandError, ErrorText};
use crate::flags::Flags;
use crate::indexes::{ChangedKey, IndexHeads, Indexes, Source, Updates};
use crate::levels::LEVEL_OF_BOUNDED_INDEXES;
use crate::view::Context;

/// Why the indexes cannot follow the changes of a command.
pub(crate) enum IndexRefusal {
    Error(CommandError),
    /// The budget is exhausted. This is the name of the index in which a key has needed the most work.
    Costly(Box<[u8]>),
}

impl Keyspace {
    /// Whether any database has an index.
    #[inline]
    pub fn has_indexes(&self) -> bool {
        self.index_bytes != 0
    }

    /// For each index of a database: its name and aliases, and the arguments of `FT.CREATE` after the name.
    pub fn index_definitions(&self, database: u8) -> impl Iterator<Item = [&[Box<[u8]>]; 2]> {
        self.database(database)
            .all_indexes()
            .iter()
            .map(|index| [&index.head.names[..], &index.definition().words])
    }

    /// The accounted memory that one key needs in indexes.
    pub fn index_bytes_of(&self, database: u8, key: &[u8]) -> u64 {
        self.database(database).indexes.as_ref().map_or(0, |indexes| indexes.bytes_of(self.hash(key), key))
    }

    pub(crate) fn source(&self, database: u8) -> Source<'_> {
        Source {
            database: self.database(database),
            hasher: self.hasher,
            seed: self.seed,
            is_bounded: self.bounds_indexes(),
        }
    }

    pub(crate) fn bounds_indexes(&self) -> bool {
        self.level >= LEVEL_OF_BOUNDED_INDEXES
    }

    pub(super) fn count_index_bytes(&mut self) {
        self.index_bytes = self.databases.iter().map(Database::index_bytes).sum();
    }

    pub(crate) fn replace_indexes(
        &mut self,
        database: u8,
        new: Option<Arc<Indexes>>,
    ) -> Option<Arc<Indexes>> {
        let old = std::mem::replace(&mut self.databases[usize::from(database)].indexes, new);
        self.count_index_bytes();
        old
    }

    pub(super) fn indexes_mut(&mut self, database: u8) -> &mut Indexes {
        Arc::make_mut(
            self.databases[usize::from(database)].indexes.as_mut().expect("the caller has found an index"),
        )
    }

    /// Adds the indexes of a snapshot. A keyspace that was loaded [without its
    /// keys](crate::load::KeyLoader::without_keys) gets only their digests.
    pub fn load_indexes(&mut self, heads: IndexHeads, has_keys: bool) {
        let mut marks = &heads.marks[..];
        for (database, mut indexes) in heads.of_databases {
            if has_keys {
                indexes.fill(self.source(database), &mut marks);
            }
            self.replace_indexes(database, Some(Arc::new(indexes)));
        }
    }

    /// Whether this write names a key with the prefix of an index. Its work then depends on the whole value,
    /// however short the command is.
    #[inline]
    pub fn changes_index(&self, call: &Call) -> bool {
        self.has_indexes() && self.names_indexed_key(call)
    }

    fn names_indexed_key(&self, call: &Call) -> bool {
        let own = std::slice::from_ref(self.database(call.database));
        let databases = if call.spec.has(Flags::NAMES_TARGET) { &self.databases } else { own };
        databases
            .iter()
            .filter_map(|database| database.indexes.as_ref())
            .any(|indexes| call.spec.needs(&call.arguments()).iter().any(|(key, _)| indexes.cover(key)))
    }

    /// Takes the keys that the indexes of a database have noted.
    fn take_indexed_changes(&mut self, database: u8) -> Option<Vec<ChangedKey>> {
        self.database(database).indexes.as_ref().filter(|indexes| !indexes.changed.is_empty())?;
        Some(std::mem::take(&mut self.indexes_mut(database).changed))
    }

    /// Forgets the noted keys after their changes were undone.
    pub(crate) fn forget_indexed_changes(&mut self) {
        (0..DATABASES as u8).for_each(|database| drop(self.take_indexed_changes(database)));
    }

    /// Sets whether the next changes in this database concern only TTLs.
    pub(crate) fn keep_order(&mut self, database: u8, keeps_order: bool) {
        if self.database(database).indexes.is_some() && self.bounds_indexes() {
            self.indexes_mut(database).keeps_order = keeps_order;
        }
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
            self.admit_to_database(database, added_bytes).map_err(IndexRefusal::Error)?;
            all_added_bytes += added_bytes;
            plans.push((database, updates));
        }
        self.admit_to_group(all_added_bytes, context).map_err(IndexRefusal::Error)?;
        plans.into_iter().for_each(|(database, updates)| self.apply_updates(database, updates));
        Ok(())
    }

    /// Fails if new entries would take a database further over its limit than one command may.
    fn admit_to_database(&self, database: u8, added_bytes: i64) -> Result<(), CommandError> {
        let limit = self.share_of_limit(database);
        let used = || self.bytes_of(database).saturating_add_signed(added_bytes);
        if self.bounds_indexes() && added_bytes > 0 && limit > 0 && used() > limit.saturating_add(BYTES_MAX) {
            return Err(CommandError::DatabaseFull { database, limit });
        }
        Ok(())
    }

    /// Fails if new entries would take the group further over its limit than one command may.
    fn admit_to_group(&self, added_bytes: i64, context: &Context) -> Result<(), CommandError> {
        let limit = context.limits.memory_bytes_max;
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

    fn plan_updates(&self, database: u8, keys: Vec<ChangedKey>, may_grow: bool) -> Updates {
        let indexes = self.database(database).indexes.as_ref().expect("the indexes have noted the keys");
        indexes.plan(self.source(database), keys, may_grow)
    }

    fn apply_updates(&mut self, database: u8, updates: Updates) {
        let indexes = self.indexes_mut(database);
        for (place, update) in updates.all {
            indexes.change(place, |index| index.apply(update));
        }
        self.count_index_bytes();
    }

    /// Updates the indexes after an expiry or an eviction. These cannot be refused, so no entry may grow.
    /// Returns the work, in the units of [`WORK_MAX`](crate::view::WORK_MAX).
    pub(super) fn follow_removal(&mut self, database: u8) -> u64 {
        let Some(mut keys) = self.take_indexed_changes(database) else { return 0 };
        keys.iter_mut().for_each(|key| key.written_at = None);
        measured(|| self.apply_updates(database, self.plan_updates(database, keys, false)))
    }
}

/// Does some work without a limit, and returns what it was charged.
pub(super) fn measured(work: impl FnOnce()) -> u64 {
    let budget = DataBudget::endless();
    {
        let _lit = budget.light();
        work();
    }
    budget.charged().0
}
