//! Which keys a group has, and how it gives up the others in a split.
//!
//! At a split, parent and child both have all keys, and each owns one half. The keys of the other half are
//! *foreign*. No command sees a foreign key, and its removal causes no event. Keys are not stored by slot, so
//! both counting and removing the foreign keys must walk through all keys. Log entries do that in slices.
//!
//! **The sizes of the slices are part of the log format.**

use super::{Discarded, Keyspace};
use crate::cluster::DATABASES;
use crate::cluster::levels::LEVEL_OF_GROUP_SPLITS;
use crate::cluster::slots::{GROUPS_MAX, IMPORT_PART, Placement, Sharding, is_in_each_group, slot_of};
use crate::databases::KEY_TABLES;
use crate::databases::database::{Database, key_table_of};
use crate::values::record::Record;

/// The least replicated time between two slices, in milliseconds.
const SLICE_EVERY_MS: u64 = 10;
/// A slice ends with the key table in which it has counted this many keys. An empty table counts as a key.
const COUNTED_PER_SLICE: usize = 10_000;
/// A slice ends with the key table in which it has examined this many keys for removal.
const TRIMMED_PER_SLICE: usize = 2_000;

/// The number of keys in the upper half of a group's slots. `DBSIZE` needs it from the instant of the split.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Halves {
    /// The first slot of the child.
    pub first_upper_slot: u16,
    /// How many key tables, from the first, are included in `upper_keys`.
    pub counted_tables: u16,
    /// The keys of the upper half in those key tables.
    pub upper_keys: u64,
}

impl Halves {
    fn is_upper(self, key: &[u8]) -> bool {
        let slot = slot_of(key.strip_prefix(IMPORT_PART.as_bytes()).unwrap_or(key));
        slot >= self.first_upper_slot && !is_in_each_group(key)
    }

    /// Notes that a key was added (1) or removed (-1).
    #[cold]
    pub(crate) fn count(&mut self, hash: u64, key: &[u8], change: i64) {
        if key_table_of(hash) < self.counted_tables.into() && self.is_upper(key) {
            self.upper_keys = self.upper_keys.saturating_add_signed(change);
        }
    }
}

/// The progress of a keyspace through a split.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SplitProgress {
    /// What the next slices do.
    pub stage: SplitStage,
    /// The replicated time from which the next slice may run.
    pub next_slice_ms: u64,
}

/// The stages of a [`SplitProgress`], in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SplitStage {
    /// The group still owns all keys, and counts those of the upper half.
    Counting,
    /// The group keeps its foreign keys, because the child may not have taken over yet.
    Keeping,
    /// The group has removed the foreign keys from this many key tables.
    Trimming(u16),
}

impl Keyspace {
    /// Which keys this group has.
    #[inline]
    pub fn placement(&self) -> Placement {
        self.placement
    }

    /// Sets which keys this group has, from the log entry that founds the group, or from a snapshot.
    pub fn set_placement(&mut self, placement: Placement) {
        self.placement = placement;
    }

    /// The progress of a split, and the count of the keys if database 0 is spread.
    pub fn split_progress(&self) -> Option<(SplitProgress, Option<Halves>)> {
        self.split_progress.map(|progress| (progress, self.databases[0].halves))
    }

    /// Sets the result of [`Self::split_progress`], from a snapshot. `None` ends a split that was cancelled.
    pub fn set_split_progress(&mut self, progress: Option<(SplitProgress, Option<Halves>)>) {
        let (progress, halves) = progress.unzip();
        (self.split_progress, self.databases[0].halves) = (progress, halves.flatten());
    }

    /// Begins to count the keys that will belong to this child.
    pub fn prepare_split(&mut self, child: Placement) {
        let halves = Halves { first_upper_slot: *child.slots().start(), counted_tables: 0, upper_keys: 0 };
        let progress = SplitProgress { stage: SplitStage::Counting, next_slice_ms: 0 };
        self.set_split_progress(Some((progress, child.sharding().spreads(0).then_some(halves))));
    }

    /// Whether the keys are counted, so that [`Self::split`] may follow.
    pub fn is_counted(&self) -> bool {
        self.databases[0].halves.is_none_or(|halves| usize::from(halves.counted_tables) >= KEY_TABLES)
    }

    /// Continues as this parent or child. Subscribers, tracking clients and readers of the change feed learn
    /// that they miss something from here on, because half of the keys change in another group.
    pub fn split(&mut self, own: Placement) {
        self.placement = own;
        self.split_progress = Some(SplitProgress { stage: SplitStage::Keeping, next_slice_ms: 0 });
        self.news.published.has_gap = true;
        self.news.changes_all();
        self.history.forget();
    }

    /// Begins to remove the foreign keys. Foreign databases go at once.
    pub fn trim(&mut self) {
        for number in 0..DATABASES as u8 {
            if !self.placement.has_database(number) {
                let foreign = self.replace_database(number, Database::default());
                self.discard(Discarded::database(foreign));
            }
        }
        let trimming = SplitProgress { stage: SplitStage::Trimming(0), next_slice_ms: 0 };
        self.split_progress = self.databases[0].halves.map(|_| trimming);
    }

    /// Continues as this group, and removes all other keys at once. This is for a state outside a server.
    pub fn keep_only(&mut self, own: Placement) {
        self.split(own);
        self.databases[0].halves = None;
        if !own.sharding().allows_indexes(0) {
            // The state can be older than the choice to spread database 0.
            self.replace_indexes(0, None);
        }
        self.trim();
        for table in 0..KEY_TABLES {
            self.remove_from(table, |_, key| !own.has_key(0, key) && !is_in_each_group(key));
        }
    }

    /// Adds the memory of the keys in one slice to the groups that have them in this sharding. The slice
    /// follows the first `tables` key tables. Returns the new number of measured key tables, or `None` at the
    /// end.
    pub fn measure(
        &self,
        sharding: Sharding,
        mut tables: usize,
        bytes: &mut [u64; GROUPS_MAX as usize],
    ) -> Option<usize> {
        let mut add = |group: u8, used: u64| bytes[usize::from(group - 1)] += used;
        for number in (0..DATABASES as u8).filter(|number| tables == 0 && !sharding.spreads(*number)) {
            add(sharding.group_of(number, b""), self.bytes_of(number));
        }
        let mut work = 0;
        while work < COUNTED_PER_SLICE {
            let table = self.databases[0].key_table(tables).filter(|_| sharding.spreads(0))?;
            for record in table.iter() {
                add(sharding.group_of(0, record.key()), record.used_bytes(LEVEL_OF_GROUP_SPLITS));
            }
            (tables, work) = (tables + 1, work + table.len() + 1);
        }
        Some(tables)
    }

    /// Whether further log entries are needed to count or remove keys.
    pub fn has_slices_left(&self) -> bool {
        self.split_progress.is_some_and(|progress| match progress.stage {
            SplitStage::Counting => !self.is_counted(),
            SplitStage::Keeping => false,
            SplitStage::Trimming(_) => true,
        })
    }

    pub(super) fn has_foreign_keys(&self) -> bool {
        self.split_progress.is_some_and(|progress| progress.stage != SplitStage::Counting)
    }

    pub(super) fn owns_upper(&self, halves: Halves) -> bool {
        *self.placement.slots().start() == halves.first_upper_slot
    }

    /// Whether this key belongs to the other group of a split.
    #[inline]
    pub(crate) fn is_foreign(&self, database: u8, key: &[u8]) -> bool {
        self.has_foreign_keys()
            && match self.database(database).halves {
                Some(halves) => halves.is_upper(key) != self.owns_upper(halves),
                None => !self.placement.has_database(database),
            }
    }

    /// Runs the next slice, if one is due.
    #[inline]
    pub(super) fn continue_split(&mut self) {
        if self.split_progress.is_some_and(|progress| progress.next_slice_ms <= self.now_ms)
            && self.has_slices_left()
        {
            self.run_slice();
        }
    }

    #[cold]
    fn run_slice(&mut self) {
        let Some(SplitProgress { mut stage, .. }) = self.split_progress else { return };
        match &mut stage {
            SplitStage::Counting => self.count_slice(),
            SplitStage::Keeping => {}
            SplitStage::Trimming(tables) => {
                *tables = self.trim_slice(*tables);
                if usize::from(*tables) >= KEY_TABLES {
                    return self.set_split_progress(None);
                }
            }
        }
        self.split_progress =
            Some(SplitProgress { stage, next_slice_ms: self.now_ms.saturating_add(SLICE_EVERY_MS) });
    }

    fn count_slice(&mut self) {
        let (Database { key_tables, halves: Some(halves), .. }, mut work) = (&mut self.databases[0], 0)
        else {
            return;
        };
        while work < COUNTED_PER_SLICE && usize::from(halves.counted_tables) < KEY_TABLES {
            if let Some(table) = key_tables.get(usize::from(halves.counted_tables)) {
                let upper = table.iter().filter(|record| halves.is_upper(record.key())).count();
                (halves.upper_keys, work) =
                    (halves.upper_keys.saturating_add(upper as u64), work + table.len());
            }
            (halves.counted_tables, work) = (halves.counted_tables + 1, work + 1);
        }
    }

    /// Removes the foreign keys from the key tables that follow the first `tables`. Returns the new number of
    /// key tables without foreign keys.
    fn trim_slice(&mut self, mut tables: u16) -> u16 {
        let mut work = 0;
        while work < TRIMMED_PER_SLICE && usize::from(tables) < KEY_TABLES {
            work += 1 + self.remove_from(tables.into(), |own, key| own.is_foreign(0, key));
            tables += 1;
        }
        tables
    }

    /// Removes the chosen keys from one key table of database 0. Returns the number of keys that it had.
    fn remove_from(&mut self, table: usize, must_go: impl Fn(&Self, &[u8]) -> bool) -> usize {
        let Some(keys) = self.databases[0].key_table(table) else { return 0 };
        let count = keys.len();
        let chosen: Vec<Vec<u8>> =
            keys.iter().map(Record::key).filter(|key| must_go(self, key)).map(Vec::from).collect();
        for key in chosen {
            self.databases[0].remove(self.hasher, &key, &mut self.discarded);
        }
        count
    }

    /// Lets the next slice run at any time, because the replicated time begins again.
    pub(super) fn forget_slice_time(&mut self) {
        self.split_progress.iter_mut().for_each(|progress| progress.next_slice_ms = 0);
    }
}
