//! All databases, with the replicated time and the number of writes.

mod database_limits;
mod eviction;
mod expiry;
mod import;
mod index_builds;
mod index_status;
mod indexing;
mod own_keys;
mod splits;
mod totals;

use std::sync::Arc;

use crate::basics::hashing::Hasher;
use crate::databases::database::{Database, Hashed, Removed, is_expired};
use crate::databases::history::History;
use crate::databases::news::{Changed, News, Published, Wanted};
use crate::values::record::Record;

use crate::cluster::DATABASES;
use crate::cluster::slots::Placement;
use crate::databases::KEY_TABLES;
pub use crate::databases::discarded::Discarded;
use crate::databases::scripts::Scripts;
use crate::databases::slot::Slot;
use crate::values::value::{Meta, Value};
pub(crate) use database_limits::LimitsBefore;
pub use database_limits::{DatabaseLimits, LimitTable};
pub use import::Imported;
pub use index_builds::build_reserve;
pub use index_status::IndexStatus;
pub use splits::{Halves, SplitProgress, SplitStage};

/// All keys and values.
#[derive(Clone, Debug)]
pub struct Keyspace {
    databases: Vec<Database>,
    /// The databases from this number on have no keys. Each write adds up the memory of the others, and most
    /// clusters use only the first.
    databases_used: usize,
    hasher: Hasher,
    seed: u64,
    /// The number of write commands that have run. Each changed key gets this number as its version.
    version: u64,
    /// The replicated time. Only the timestamps of log entries change it.
    now_ms: u64,
    imported: Imported,
    placement: Placement,
    split_progress: Option<SplitProgress>,
    limit_table: LimitTable,
    /// The accounted memory of all search indexes. 0 only if there is none.
    index_bytes: u64,
    /// The format level of the group, for the replies to reads that other servers must understand.
    level: u16,
    /// How many keys have expired since this server loaded its state. Not replicated.
    expired: u64,
    /// How many keys of each database were evicted since this server loaded its state. Not replicated.
    evicted: [u64; DATABASES],
    discarded: Vec<Discarded>,
    news: News,
    history: History,
    scripts: Arc<Scripts>,
}

impl Keyspace {
    /// An empty keyspace. `seed` is a secret of the cluster, see [`Keyspace::set_seed`].
    pub fn new(seed: u64) -> Self {
        Self {
            databases: vec![Database::default(); DATABASES],
            databases_used: 0,
            hasher: Hasher::new(seed),
            seed,
            version: 0,
            now_ms: 0,
            imported: Imported::default(),
            placement: Placement::ALONE,
            split_progress: None,
            limit_table: LimitTable::default(),
            index_bytes: 0,
            level: 1,
            expired: 0,
            evicted: [0; DATABASES],
            discarded: Vec::new(),
            news: News::default(),
            history: History::default(),
            scripts: Arc::default(),
        }
    }

    pub(crate) fn of_parts(seed: u64, version: u64, now_ms: u64, databases: Vec<Database>) -> Self {
        let databases_used =
            databases.iter().rposition(|database| database.keys > 0).map_or(0, |last| last + 1);
        let mut state = Self { databases, databases_used, version, now_ms, ..Self::new(seed) };
        state.news.published.has_gap = true;
        state
    }

    /// This keyspace with the scripts of a snapshot.
    #[must_use]
    pub fn with_scripts(self, scripts: Arc<Scripts>) -> Self {
        Self { scripts, ..self }
    }

    /// A read-only copy of the state, for any thread. Copies only pointers to the key tables.
    #[must_use]
    pub fn frozen(&self) -> Self {
        let databases = self.databases.iter().map(Database::frozen).collect();
        let (scripts, history) = (Arc::clone(&self.scripts), self.history.clone());
        let Self { databases_used, version, now_ms, placement, split_progress, index_bytes, level, .. } =
            *self;
        Self {
            databases,
            databases_used,
            scripts,
            history,
            version,
            now_ms,
            placement,
            split_progress,
            index_bytes,
            level,
            ..Self::new(self.seed)
        }
    }

    /// The latest changes of all keys, for change feeds. They are not part of the replicated state.
    pub fn history(&self) -> &History {
        &self.history
    }

    /// Mutable access to the history of changes.
    pub fn history_mut(&mut self) -> &mut History {
        &mut self.history
    }

    /// The scripts that the servers know.
    pub fn scripts(&self) -> &Arc<Scripts> {
        &self.scripts
    }

    pub(crate) fn scripts_mut(&mut self) -> &mut Arc<Scripts> {
        &mut self.scripts
    }

    /// The seed that determines the order of `SCAN`.
    pub fn seed(&self) -> u64 {
        self.seed
    }

    /// Sets the secret seed for hashing keys. It comes from the log entry that founds the cluster.
    ///
    /// # Panics
    /// If there are keys already.
    pub fn set_seed(&mut self, seed: u64) {
        assert_eq!(self.keys_with_foreign(), 0, "the seed was changed after the first key");
        (self.seed, self.hasher) = (seed, Hasher::new(seed));
    }

    /// The format level of the group.
    pub fn level(&self) -> u16 {
        self.level
    }

    /// Sets the format level of the group, from a log entry or a snapshot.
    pub fn set_level(&mut self, level: u16) {
        let was_bounded = self.bounds_indexes();
        self.level = level;
        if self.bounds_indexes() && !was_bounded {
            self.begin_revisions();
        }
    }

    /// The number of write commands so far.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// The replicated time in milliseconds since 1970.
    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// Takes the data that was discarded since the last call. Its memory stays in use until then.
    pub fn take_discarded(&mut self) -> Vec<Discarded> {
        std::mem::take(&mut self.discarded)
    }

    /// Takes the messages that were published since the last call.
    pub fn take_published(&mut self) -> Published {
        std::mem::take(&mut self.news.published)
    }

    /// Sets which changes and events are collected for this server's clients.
    pub fn want(&mut self, wanted: Wanted) {
        self.news.wanted = wanted;
    }

    /// Which changes and events are collected for this server's clients.
    pub fn wanted(&self) -> Wanted {
        self.news.wanted
    }

    /// Takes the keys that have changed since the last call. `None` if any key may have changed.
    pub fn take_changed(&mut self) -> Option<Vec<Changed>> {
        self.news.take_changed()
    }

    /// How many messages the next call of [`Keyspace::take_published`] returns.
    pub(crate) fn messages(&self) -> usize {
        self.news.published.messages.len()
    }

    pub(crate) fn news(&mut self) -> &mut News {
        &mut self.news
    }

    // --- reading ---

    pub(crate) fn hasher(&self) -> Hasher {
        self.hasher
    }

    pub(crate) fn databases(&self) -> &[Database] {
        &self.databases
    }

    pub(crate) fn database(&self, number: u8) -> &Database {
        &self.databases[usize::from(number)]
    }

    /// Finds a key, even if it has expired.
    pub(crate) fn find(&self, database: u8, key: &[u8]) -> Option<Record<'_>> {
        self.database(database).find(self.hasher.hash(key), key)
    }

    /// A key, unless it has expired.
    pub fn get(&self, database: u8, key: &[u8]) -> Option<Record<'_>> {
        self.find(database, key).filter(|value| !is_expired(value.meta, self.now_ms))
    }

    // --- writing ---

    /// Counts a write command. The keys that it changes get the new number as their version.
    pub(crate) fn count_write(&mut self) {
        self.version += 1;
    }

    /// Sets the replicated time without expiring anything. Returns the old time.
    pub(crate) fn replace_time(&mut self, now_ms: u64) -> u64 {
        std::mem::replace(&mut self.now_ms, now_ms)
    }

    /// The hash of a key.
    #[inline]
    pub fn hash(&self, key: &[u8]) -> u64 {
        self.hasher.hash(key)
    }

    pub(crate) fn hashed<'k>(&self, key: &'k [u8]) -> Hashed<'k> {
        Hashed { bytes: key, hash: self.hasher.hash(key) }
    }

    /// Changes a key, see [`Database::change`].
    #[inline]
    pub(crate) fn change(
        &mut self,
        database: u8,
        key: Hashed<'_>,
        edit: impl FnOnce(&mut Slot<'_>, u64),
    ) -> Option<bool> {
        self.news.changes(database, key.bytes, self.version);
        let at = (self.hasher, self.now_ms, self.version);
        self.note_used(database);
        self.databases[usize::from(database)].change(at, key, &mut self.discarded, edit)
    }

    fn note_used(&mut self, database: u8) {
        self.databases_used = self.databases_used.max(usize::from(database) + 1);
    }

    /// Removes a key, see [`Database::remove`].
    pub(crate) fn remove(&mut self, database: u8, key: &[u8]) -> Option<Removed> {
        let removed = self.databases[usize::from(database)].remove(self.hasher, key, &mut self.discarded)?;
        self.news.changes(database, key, self.version);
        Some(removed)
    }

    /// Restores the old state of a key when a command undoes a change.
    pub(crate) fn restore(&mut self, database: u8, key: &[u8], old: Option<(Value, Meta)>) {
        self.remove(database, key);
        if let Some((value, meta)) = old {
            self.change(database, self.hashed(key), |slot, _| slot.set(&value, meta));
        }
    }

    /// Takes all keys out of a database.
    pub(crate) fn empty(&mut self, database: u8) -> Database {
        self.history.add(self.version, database, None, "flushdb", true);
        let halves = self.database(database).halves.map(|halves| Halves { upper_keys: 0, ..halves });
        let empty = Database { emptied: self.version, halves, ..Database::default() };
        self.replace_database(database, empty)
    }

    pub(crate) fn replace_database(&mut self, database: u8, new: Database) -> Database {
        self.news.changes_all();
        if new.keys > 0 {
            self.note_used(database);
        }
        let old = std::mem::replace(&mut self.databases[usize::from(database)], new);
        self.count_index_bytes();
        old
    }

    /// Exchanges two databases, and sets their [`Database::emptied`]. Returns the old values of that field.
    pub(crate) fn swap(&mut self, numbers: [u8; 2], emptied: [u64; 2]) -> [u64; 2] {
        self.news.changes_all();
        self.history.forget();
        let old = numbers.map(|number| self.database(number).emptied);
        self.note_used(numbers[0].max(numbers[1]));
        self.databases.swap(numbers[0].into(), numbers[1].into());
        for (number, emptied) in numbers.into_iter().zip(emptied) {
            self.databases[usize::from(number)].emptied = emptied;
        }
        old
    }

    pub(crate) fn discard(&mut self, data: Discarded) {
        self.discarded.push(data);
    }
}

const _: () = assert!(KEY_TABLES.is_power_of_two() && DATABASES <= 16);
