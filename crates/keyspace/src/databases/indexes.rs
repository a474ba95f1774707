//! The search indexes of one database.
//!
//! An index has one *entry* for each of its keys, with a copy of the indexed values, and *postings*, which
//! find the entries by a tag or a number. A new index is built in slices, up to a *cursor* in the order of
//! `SCAN`.
//!
//! **Invariant: between two commands, each key before the cursor has an entry that follows from its value and
//! from its [`EntryMark`], and there is no other entry.** So snapshots need only the definitions, the cursors
//! and the marks, and the digest shows whether an index that a server has loaded equals that of the other
//! servers.
//!
//! During a command, the database only notes which keys change. At the end, all new entries are computed
//! under the command's budget, and are then stored, which cannot fail. So entries need no undo records.
//!
//! **The limits, costs and sizes in this file and in `indexes/` are part of the log format**, except for
//! those of the planner.

pub(crate) mod build;
mod encoding;
pub(crate) mod entry;
pub(crate) mod extraction;
pub(crate) mod index;
mod marks;
pub(crate) mod planner;

use std::sync::Arc;

use quorate_search::Integers;
use smallvec::SmallVec;

use crate::basics::costs::charge_for;
use crate::basics::data_budget::{charged_ns, is_exceeded};
use crate::basics::hashing::{Hasher, mix};
use crate::databases::database::Database;
use crate::structures::prefixes::Prefixes;
pub use encoding::{INDEX_HEADS_BYTES_MAX, IndexHeads};
use extraction::{Cause, Occasion};
use index::{CURSOR_END, Index, Update};
pub use marks::{EntriesSnapshot, EntryMark};

/// The most indexes of one database.
pub const INDEXES_MAX: usize = 1_024;
/// The most indexes that can have the same key. This bounds the work of removing a key.
pub const INDEXES_OF_KEY_MAX: usize = 32;
/// The most bytes of the names, aliases and definitions of one database's indexes in a snapshot.
pub const DEFINITIONS_BYTES_MAX: usize = 4 << 20;
/// The most aliases of one index.
pub const ALIASES_MAX: usize = 32;
/// The most bytes of a name or an alias.
pub const NAME_BYTES_MAX: usize = 1_024;
/// The cost of each prefix when the list of indexes changes.
const PREFIX_NS: u64 = 2_000;

/// What indexing needs from the keyspace.
#[derive(Clone, Copy)]
pub(crate) struct Source<'a> {
    pub(crate) database: &'a Database,
    pub(crate) hasher: Hasher,
    pub(crate) seed: u64,
    /// The group has [`LEVEL_OF_BOUNDED_INDEXES`](crate::cluster::levels::LEVEL_OF_BOUNDED_INDEXES).
    pub(crate) is_bounded: bool,
}

impl Source<'_> {
    fn integers(self) -> Integers {
        if self.is_bounded { Integers::Exact } else { Integers::Truncated }
    }
}

/// A key that the running command has changed.
#[derive(Clone, Debug)]
pub(crate) struct ChangedKey {
    pub(crate) key: Box<[u8]>,
    /// The place of this change among those of the command. `None` if only TTLs have changed.
    pub(crate) written_at: Option<u16>,
}

/// How the entries of a database must change.
#[derive(Default)]
pub(crate) struct Updates {
    /// Each update has the place of its index.
    pub(crate) all: SmallVec<[(usize, Update); 1]>,
    /// The place of the index in which a key has needed the most work.
    pub(crate) costliest: Option<usize>,
}

/// The replicated times until which a database pauses the work that no command asks for.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Pace {
    pub(crate) next_slice_ms: u64,
    pub(crate) next_expiry_ms: u64,
}

/// The indexes of a database that has at least one. Clones share their entries.
#[derive(Clone, Debug)]
pub(crate) struct Indexes {
    /// In the order of their creation.
    all: Vec<Arc<Index>>,
    /// Places in `all`.
    by_prefix: Arc<Prefixes<Vec<usize>>>,
    /// The keys with one of these prefixes that the running command has changed.
    pub(crate) changed: Vec<ChangedKey>,
    /// The running change concerns only TTLs.
    pub(crate) keeps_order: bool,
    pub(crate) pace: Pace,
    /// The accounted memory of all indexes.
    pub(crate) bytes: u64,
}

impl Indexes {
    /// `None` for an empty list. The error names the limit that these indexes exceed.
    pub(crate) fn of(all: Vec<Arc<Index>>) -> Result<Option<Self>, String> {
        if all.len() > INDEXES_MAX {
            return Err(format!("a database can have {INDEXES_MAX} indexes"));
        }
        if all.iter().map(|index| index.head.encoded.len()).sum::<usize>() > DEFINITIONS_BYTES_MAX {
            return Err(format!(
                "the definitions of a database's indexes can have {DEFINITIONS_BYTES_MAX} bytes"
            ));
        }
        let mut by_prefix = Prefixes::<Vec<usize>>::default();
        for (place, index) in all.iter().enumerate() {
            let mut prefixes: Vec<&[u8]> = index.definition().prefixes.iter().map(|it| &**it).collect();
            prefixes.iter().for_each(|prefix| _ = charge_for(PREFIX_NS, prefix.len()));
            // With only the shortest prefixes, a key finds each index once.
            prefixes.sort_unstable();
            prefixes.dedup_by(|longer, shorter| longer.starts_with(shorter));
            for prefix in prefixes {
                by_prefix.change(prefix, |places| {
                    places.push(place);
                    true
                });
            }
        }
        let bytes = all.iter().map(|index| index.bytes()).sum();
        let indexes = Self {
            all,
            by_prefix: Arc::new(by_prefix),
            changed: Vec::new(),
            keeps_order: false,
            pace: Pace::default(),
            bytes,
        };
        let mut prefixes = indexes.all.iter().flat_map(|index| &index.definition().prefixes);
        if prefixes.any(|prefix| indexes.places_of(prefix).count() > INDEXES_OF_KEY_MAX) {
            return Err(format!("a key can have the prefixes of {INDEXES_OF_KEY_MAX} indexes"));
        }
        Ok(Some(indexes).filter(|indexes| !indexes.all.is_empty()))
    }

    fn places_of(&self, key: &[u8]) -> impl Iterator<Item = usize> {
        self.by_prefix.of(key).flatten().copied()
    }

    /// Whether this key has the prefix of an index.
    pub(crate) fn cover(&self, key: &[u8]) -> bool {
        self.places_of(key).next().is_some()
    }

    /// Notes that a key has changed or was removed.
    #[inline(never)]
    pub(crate) fn note(self: &mut Arc<Self>, key: &[u8]) {
        // The hits of even later writes have the order of their names.
        let place = u16::try_from(self.changed.len()).unwrap_or(u16::MAX);
        let written_at = (!self.keeps_order).then_some(place);
        let repeats =
            |last: &ChangedKey| *last.key == *key && last.written_at.is_some() >= written_at.is_some();
        if !self.changed.last().is_some_and(repeats) && self.cover(key) {
            Arc::make_mut(self).changed.push(ChangedKey { key: key.into(), written_at });
        }
    }

    /// The updates for these keys. They are incomplete if the budget is exhausted.
    pub(crate) fn plan(&self, source: Source<'_>, mut keys: Vec<ChangedKey>, may_grow: bool) -> Updates {
        keys.sort_unstable_by(|one, other| {
            one.key.cmp(&other.key).then(other.written_at.cmp(&one.written_at))
        });
        keys.dedup_by(|earlier, latest| earlier.key == latest.key);
        let mut updates = Updates::default();
        let mut most_ns = 0;
        for ChangedKey { key, written_at } in &keys {
            let hash = source.hasher.hash(key);
            let record = source.database.find(hash, key);
            let places = SmallVec::<[usize; 4]>::from_iter(self.places_of(key));
            let cause = written_at.map_or(Cause::Deadlines, Cause::Write);
            let occasion = Occasion { cause, indexes: places.len() as u64, may_grow };
            let reached = places.iter().copied().filter(|place| self.all[*place].has_reached(hash));
            for place in reached.take_while(|_| !is_exceeded()) {
                let before_ns = charged_ns();
                updates.all.extend(
                    self.all[place].plan(source, (hash, key), record, occasion).map(|it| (place, it)),
                );
                if charged_ns() - before_ns > most_ns {
                    most_ns = charged_ns() - before_ns;
                    updates.costliest = Some(place);
                }
            }
        }
        updates
    }

    /// 0 below format level 14.
    fn pace_digest(&self) -> u64 {
        let unrevised = self.all.iter().map(|index| CURSOR_END - index.revised);
        let numbers = [self.pace.next_slice_ms, self.pace.next_expiry_ms].into_iter().chain(unrevised);
        numbers.filter(|number| *number != 0).fold(0, |sum, number| mix(sum ^ number))
    }

    /// Changes the entries of the index at this place.
    pub(crate) fn change(&mut self, place: usize, change: impl FnOnce(&mut Index)) {
        let index = Arc::make_mut(&mut self.all[place]);
        self.bytes -= index.bytes();
        change(index);
        self.bytes += index.bytes();
    }

    /// The accounted memory of the entries and postings of one key.
    pub(crate) fn bytes_of(&self, hash: u64, key: &[u8]) -> u64 {
        self.places_of(key).map(|place| self.all[place].bytes_of(hash, key)).sum()
    }
}

impl Database {
    /// The indexes in the order of their creation.
    pub(crate) fn all_indexes(&self) -> &[Arc<Index>] {
        self.indexes.as_ref().map_or(&[], |indexes| &indexes.all)
    }

    pub(crate) fn index_bytes(&self) -> u64 {
        self.indexes.as_ref().map_or(0, |indexes| indexes.bytes)
    }

    pub(crate) fn pace(&self) -> Pace {
        self.indexes.as_ref().map(|indexes| indexes.pace).unwrap_or_default()
    }

    /// The digest of the pauses and revisions, which are no part of the data. 0 below format level 14.
    pub(crate) fn pace_digest(&self) -> u64 {
        self.indexes.as_ref().map_or(0, |indexes| indexes.pace_digest())
    }

    /// 0 without indexes, so that such a database has the digest of older versions.
    pub(crate) fn index_digest(&self) -> u64 {
        self.all_indexes().iter().fold(0, |sum, index| mix(sum ^ index.digest()))
    }
}
