//! Keeps the search indexes of all databases up to date, and builds new ones.
//!
//! **The numbers in this file are part of the log format.**

use std::sync::Arc;

use smallvec::SmallVec;

use super::Keyspace;
use crate::DATABASES;
use crate::command::Call;
use crate::costs::charged;
use crate::data_budget::{DataBudget, is_exceeded};
use crate::database::Database;
use crate::error::CommandError;
use crate::flags::Flags;
use crate::indexes::{IndexHeads, Indexes, Source};
use crate::view::{FULL_DISK, Limits};

/// A slice of a build runs in the first log entry of each such period of the replicated time.
const SLICE_EVERY_MS: u64 = 8;
/// The work of such a slice. Even a slow server must finish it well within the period, or writes would queue
/// up behind the slices.
const SLICE_NS: u64 = 750_000;
/// The bounds of [`build_reserve`]: in bytes, and as a fraction (1/n) of the limit.
const RESERVE_BYTES_MAX: u64 = 16 << 20;
const RESERVE_PART: u64 = 16;
/// A slice ends when it has used this fraction (1/n) of the reserve.
const SLICE_PART: u64 = 8;

/// The memory below this limit that eviction keeps free while an index is built. The build waits if less
/// than half of that is free, so that it does not take the memory that the next writes need.
pub fn build_reserve(limit: u64) -> u64 {
    (limit / RESERVE_PART).min(RESERVE_BYTES_MAX)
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
        Source { database: self.database(database), hasher: self.hasher, seed: self.seed }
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

    fn indexes_mut(&mut self, database: u8) -> &mut Indexes {
        Arc::make_mut(
            self.databases[usize::from(database)].indexes.as_mut().expect("the caller has found an index"),
        )
    }

    /// Adds the indexes of a snapshot. A keyspace that was loaded [without its
    /// keys](crate::load::KeyLoader::without_keys) gets only their digests.
    pub fn load_indexes(&mut self, heads: IndexHeads, has_keys: bool) {
        for (database, mut indexes) in heads.0 {
            if has_keys {
                indexes.fill(self.source(database));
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
    fn take_indexed_changes(&mut self, database: u8) -> Option<Vec<Box<[u8]>>> {
        self.database(database).indexes.as_ref().filter(|indexes| !indexes.changed.is_empty())?;
        Some(std::mem::take(&mut self.indexes_mut(database).changed))
    }

    /// Forgets the noted keys after their changes were undone.
    pub(crate) fn forget_indexed_changes(&mut self) {
        (0..DATABASES as u8).for_each(|database| drop(self.take_indexed_changes(database)));
    }

    /// Updates the entries of all changed keys. If that exceeds the budget, no entry changes, and the caller
    /// must undo the changes of the keys.
    pub(crate) fn update_indexes(&mut self) -> Result<(), CommandError> {
        let mut plans = SmallVec::<[_; 1]>::new();
        for database in 0..DATABASES as u8 {
            let Some(mut keys) = self.take_indexed_changes(database) else { continue };
            keys.sort_unstable();
            keys.dedup();
            plans.extend(
                self.database(database)
                    .indexes
                    .as_ref()
                    .map(|it| (database, it.plan(self.source(database), &keys))),
            );
            charged(!is_exceeded())?;
        }
        for (database, updates) in plans {
            let indexes = self.indexes_mut(database);
            updates
                .into_iter()
                .for_each(|(place, update)| indexes.change(place, |index| index.apply(update)));
            self.count_index_bytes();
        }
        Ok(())
    }

    /// Updates the indexes after a change outside of a command. Returns the work, in the units of
    /// [`WORK_MAX`](crate::view::WORK_MAX).
    pub(super) fn follow_removal(&mut self) -> u64 {
        if self.has_indexes() {
            measured(|| self.update_indexes().expect("the budget is endless"))
        } else {
            0
        }
    }

    /// Whether an index of this database is not built yet.
    pub fn is_building(&self, database: u8) -> bool {
        self.database(database).all_indexes().iter().any(|index| !index.is_built())
            && self.placement.has_database(database)
    }

    /// The memory that a slice may use in this database. `None` if a build has to wait for memory.
    pub(crate) fn room_to_build(&self, database: u8, limits: &Limits) -> Option<u64> {
        let room = |used: u64, limit: u64| match limit {
            0 => Some(RESERVE_BYTES_MAX),
            _ => Some(build_reserve(limit)).filter(|reserve| used + reserve / 2 <= limit),
        };
        let used = self.used_bytes(self.level).iter().sum::<u64>() + limits.other_bytes;
        let in_group = room(used, Some(limits.memory_bytes_max).filter(|limit| *limit != FULL_DISK)?)?;
        Some(in_group.min(room(self.bytes_of(database), self.share_of_limit(database))?) / SLICE_PART)
    }

    /// The first database whose build can continue, and the memory for the next slice.
    pub fn next_build(&self, limits: &Limits) -> Option<(u8, u64)> {
        let mut building = (0..DATABASES as u8).filter(|database| self.is_building(*database));
        building.find_map(|database| Some((database, self.room_to_build(database, limits)?)))
    }

    /// Runs a slice of a build at the end of a log entry, if one is due. `before_ms` is the replicated time
    /// before that entry. Returns the work, in the units of [`WORK_MAX`](crate::view::WORK_MAX).
    pub fn continue_build(&mut self, before_ms: u64, limits: &Limits) -> u64 {
        let is_due = before_ms / SLICE_EVERY_MS != self.now_ms / SLICE_EVERY_MS;
        let Some((database, bytes_max)) = is_due.then(|| self.next_build(limits)).flatten() else { return 0 };
        measured(|| {
            let mut indexes = self.database(database).all_indexes().iter().enumerate();
            let (place, index) =
                indexes.find(|(_, index)| !index.is_built()).expect("the database is building");
            let slice =
                index.plan_slice(self.source(database), SLICE_NS, bytes_max).expect("the budget is endless");
            self.indexes_mut(database).change(place, |index| index.apply_slice(slice));
            self.count_index_bytes();
        })
    }
}

/// Does some work without a limit, and returns what it was charged.
fn measured(work: impl FnOnce()) -> u64 {
    let budget = DataBudget::endless();
    {
        let _lit = budget.light();
        work();
    }
    budget.charged().0
}
