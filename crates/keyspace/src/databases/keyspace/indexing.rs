//! Keeps the search indexes of all databases up to date.

use std::sync::Arc;

use super::Keyspace;
use crate::basics::data_budget::DataBudget;
use crate::cluster::DATABASES;
use crate::cluster::levels::LEVEL_OF_BOUNDED_INDEXES;
use crate::databases::database::Database;
use crate::databases::indexes::{ChangedKey, IndexHeads, Indexes, Source, Updates};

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
    /// keys](crate::databases::load::KeyLoader::without_keys) gets only their digests.
    pub fn load_indexes(&mut self, heads: IndexHeads, has_keys: bool) {
        let mut marks = &heads.marks[..];
        for (database, mut indexes) in heads.of_databases {
            if has_keys {
                indexes.fill(self.source(database), &mut marks);
            }
            self.replace_indexes(database, Some(Arc::new(indexes)));
        }
    }

    /// Takes the keys that the indexes of a database have noted.
    pub(crate) fn take_indexed_changes(&mut self, database: u8) -> Option<Vec<ChangedKey>> {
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

    pub(crate) fn plan_updates(&self, database: u8, keys: Vec<ChangedKey>, may_grow: bool) -> Updates {
        let indexes = self.database(database).indexes.as_ref().expect("the indexes have noted the keys");
        indexes.plan(self.source(database), keys, may_grow)
    }

    pub(crate) fn apply_updates(&mut self, database: u8, updates: Updates) {
        let indexes = self.indexes_mut(database);
        for (place, update) in updates.all {
            indexes.change(place, |index| index.apply(update));
        }
        self.count_index_bytes();
    }

    /// Updates the indexes after an expiry or an eviction. These cannot be refused, so no entry may grow.
    /// Returns the work, in the units of [`WORK_MAX`](crate::basics::limits::WORK_MAX).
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
