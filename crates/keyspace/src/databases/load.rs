//! The keyspace in a snapshot, and how to load a keyspace from a snapshot.
//!
//! Loading is faster than setting each key: a snapshot has the keys of a key table together, so each page (a
//! bucket of that hash table) is built only once. Several threads can load at once, each with a [`KeyLoader`]
//! for some of the keys.

use std::sync::Arc;

use crate::basics::hashing::Hasher;
use crate::cluster::DATABASES;
use crate::databases::database::{Account, Database, field_deadline, key_table_of};
use crate::databases::deadlines::Deadlines;
use crate::databases::history::Chunk;
use crate::databases::indexes::{EntriesSnapshot, IndexHeads};
use crate::databases::key_table::KeyTable;
use crate::databases::keyspace::{Keyspace, LimitTable};
use crate::databases::page::{PageBuilder, Place, tag_of};
use crate::databases::scripts::Scripts;
use crate::values::collection::Kind;
use crate::values::record::{Held, Record, key_digest};
pub use crate::values::value::builder::{BuiltValue, ValueBuilder};
use crate::values::value::{Meta, SMALL_BYTES_MAX, Value};

/// Builds key tables from the keys that it gets, in any order.
#[derive(Default)]
pub struct KeyLoader {
    databases: [LoadedDatabase; DATABASES],
    /// The numbers of the database and of the key table that is being collected.
    current: (u8, usize),
    /// The keys that were collected for that key table, and their hashes.
    keys: PageBuilder,
    places: Vec<(u64, Place)>,
    /// Scratch space for building a page. It is a field, so that its memory is reused.
    page: PageBuilder,
    hasher: Option<Hasher>,
    has_key_twice: bool,
    keeps_nothing: bool,
}

/// The part of a database that one loader has built.
#[derive(Default)]
struct LoadedDatabase {
    database: Database,
    /// How many keys have a TTL, and how many have fields with a TTL. The loader only counts these keys, and
    /// builds the lists of deadlines at the end. Lists that grow while the keys arrive would need four times
    /// their memory.
    deadlines: usize,
    field_deadlines: usize,
}

/// The data that a snapshot stores about a database besides its keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DatabaseHead {
    /// The number of the database.
    pub number: u8,
    /// The number of the write command that last emptied or swapped the database.
    pub emptied: u64,
    /// For each key table from which keys were removed: its number, and the highest version of a removed key.
    pub removed: Vec<(u16, u64)>,
}

/// The databases of a snapshot, shared with the state machine.
pub struct KeyspaceSnapshot {
    /// The seed of the hashes.
    pub seed: u64,
    /// The number of write commands so far.
    pub version: u64,
    /// The number of keys.
    pub keys: u64,
    /// Bytes of all keys and values.
    pub data_bytes: u64,
    /// One head for each database that was ever emptied, or from which a key was removed.
    pub heads: Vec<DatabaseHead>,
    /// The scripts that the servers know.
    pub scripts: Arc<Scripts>,
    /// The memory limits and eviction policies of the databases.
    pub limit_table: LimitTable,
    /// The search indexes, for [`IndexHeads::parse`]. Empty if there are none.
    pub indexes: Vec<u8>,
    /// The entries of those indexes, for [`IndexHeads::add_mark`].
    pub entries: Vec<EntriesSnapshot>,
    /// The history of the latest changes.
    pub changes: Vec<Arc<Chunk>>,
    /// The key tables of all databases.
    pub key_tables: Vec<KeyTableSnapshot>,
}

/// A key table in a snapshot. As long as this value exists, a write to the key table has to copy the table
/// first.
pub struct KeyTableSnapshot {
    /// The number of the database.
    pub database: u8,
    /// The seed of the hashes.
    pub seed: u64,
    key_table: triomphe::Arc<KeyTable>,
}

impl KeyTableSnapshot {
    /// All keys but the first `skipped`, in an arbitrary order that never changes.
    pub fn records(&self, skipped: usize) -> impl Iterator<Item = Record<'_>> {
        self.key_table.iter_from(skipped)
    }
}

impl Keyspace {
    /// The current data for a snapshot. Copies only pointers.
    pub fn snapshot(&self) -> KeyspaceSnapshot {
        let (mut heads, mut key_tables) = (Vec::new(), Vec::new());
        for (number, database) in (0..).zip(self.databases()) {
            let removed =
                (0..).zip(database.key_tables.iter()).filter(|(_, key_table)| key_table.removed > 0);
            let removed: Vec<_> = removed.map(|(at, key_table)| (at, key_table.removed)).collect();
            if database.emptied > 0 || !removed.is_empty() {
                heads.push(DatabaseHead { number, emptied: database.emptied, removed });
            }
            let seed = self.seed();
            let snapshot = |key_table: &triomphe::Arc<KeyTable>| KeyTableSnapshot {
                database: number,
                seed,
                key_table: triomphe::Arc::clone(key_table),
            };
            key_tables
                .extend(database.key_tables.iter().filter(|key_table| !key_table.is_empty()).map(snapshot));
        }
        KeyspaceSnapshot {
            seed: self.seed(),
            version: self.version(),
            keys: self.keys_with_foreign(),
            data_bytes: self.data_bytes(),
            heads,
            scripts: Arc::clone(self.scripts()),
            limit_table: *self.limit_table(),
            indexes: IndexHeads::encode(self.databases(), self.bounds_indexes()),
            entries: IndexHeads::entries(self.databases(), self.bounds_indexes()),
            changes: self.history().chunks(),
            key_tables,
        }
    }
}

impl KeyLoader {
    /// A loader that only counts the keys. Its keyspace has the right digest, but no data.
    pub fn without_keys() -> Self {
        Self { keeps_nothing: true, ..Self::default() }
    }

    /// Adds a key. `seed` is the hash seed of the keyspace, and `kind` is `None` for a string. Returns
    /// `false` if the value is malformed.
    #[must_use]
    pub fn add(
        &mut self,
        seed: u64,
        (database, key, meta): (u8, &[u8], Meta),
        kind: Option<Kind>,
        bytes: &[u8],
    ) -> bool {
        let value;
        let held = if !kind.is_some_and(Kind::is_collection) && bytes.len() <= SMALL_BYTES_MAX {
            Held::Borrowed(bytes)
        } else {
            let Some(loaded) = Value::load(kind, seed, bytes) else { return false };
            value = loaded;
            Held::Shared(&value.body)
        };
        self.add_record(seed, database, Record { key, meta, kind, held });
        true
    }

    /// Adds a key whose value has arrived in pieces.
    pub fn add_built(&mut self, seed: u64, (database, key, meta): (u8, &[u8], Meta), built: &BuiltValue) {
        if let Some(value) = &built.value {
            self.add_record(seed, database, Record { key, meta, ..value.record() });
            return;
        }
        assert!(self.keeps_nothing, "a loader that keeps its keys needs their values");
        // An empty string stands in for the value, but the digest is that of the value.
        let empty = Record { key, meta, kind: None, held: Held::Borrowed(&[]) };
        let hash = self.add_record(seed, database, empty);
        let sum = &mut self.databases[usize::from(database)].database.digest;
        *sum = sum.wrapping_sub(empty.digest(hash)).wrapping_add(key_digest(
            hash,
            meta,
            built.digest,
            built.bytes,
        ));
    }

    /// Whether the keyspace of this loader has the data, and not only the digest.
    pub fn keeps_keys(&self) -> bool {
        !self.keeps_nothing
    }

    /// Returns the hash of the key.
    #[inline]
    fn add_record(&mut self, seed: u64, database: u8, record: Record<'_>) -> u64 {
        let key = record.key;
        let hash = self.hasher.get_or_insert_with(|| Hasher::new(seed)).hash(key);
        if self.current != (database, key_table_of(hash)) {
            self.end_key_table();
            self.current = (database, key_table_of(hash));
        }
        self.places.push((hash, self.keys.add(tag_of(hash), record)));
        self.databases[usize::from(database)].count(hash, record);
        hash
    }

    fn end_key_table(&mut self) {
        let Some(hasher) = self.hasher.filter(|_| !self.places.is_empty()) else { return };
        let (database, number) = self.current;
        let own = &mut self.databases[usize::from(database)];
        match KeyTable::of(self.keys.records(), &mut self.places, &mut self.page) {
            None => self.has_key_twice = true,
            Some(_) if self.keeps_nothing => (own.deadlines, own.field_deadlines) = (0, 0),
            Some(key_table) => {
                self.has_key_twice |= !merge(own.database.key_table_mut(number), key_table, hasher);
            }
        }
        self.keys.clear();
        self.places.clear();
    }

    /// Joins the parts of all loaders into a keyspace. `None` if a key occurs twice.
    pub fn join(
        loaders: Vec<Self>,
        (seed, version, now_ms): (u64, u64, u64),
        heads: Vec<DatabaseHead>,
    ) -> Option<Keyspace> {
        let mut all: [LoadedDatabase; DATABASES] = Default::default();
        for mut loader in loaders {
            loader.end_key_table();
            let mut parts = all.iter_mut().zip(loader.databases);
            (!loader.has_key_twice && parts.all(|(all, part)| all.add(part, Hasher::new(seed))))
                .then_some(())?;
        }
        let mut databases: Vec<Database> = all.into_iter().map(|all| all.finish(Hasher::new(seed))).collect();
        for DatabaseHead { number, emptied, removed } in heads {
            let database = &mut databases[usize::from(number)];
            database.emptied = emptied;
            for (key_table, version) in removed {
                database.set_removed(key_table.into(), version);
            }
        }
        Some(Keyspace::of_parts(seed, version, now_ms, databases))
    }
}

/// Adds the keys of another part of the same key table. Returns `false` if a key is in both parts.
fn merge(key_table: &mut KeyTable, mut other: KeyTable, hasher: Hasher) -> bool {
    if other.len() > key_table.len() {
        std::mem::swap(key_table, &mut other);
    }
    other.iter().all(|Record { key, meta, kind, held }| {
        key_table.change((hasher, hasher.hash(key)), key, |slot| {
            let is_new = slot.get().is_none();
            slot.put(kind, held, meta);
            is_new
        })
    })
}

impl LoadedDatabase {
    fn count(&mut self, hash: u64, record: Record<'_>) {
        let Account { sizes, digest, deadline_ms, field_deadline_ms } = Account::of(hash, record);
        self.database.keys += 1;
        self.database.sizes = self.database.sizes + sizes;
        self.database.digest = self.database.digest.wrapping_add(digest);
        self.deadlines += usize::from(deadline_ms != 0);
        self.field_deadlines += usize::from(field_deadline_ms != 0);
    }

    /// Adds the part of another loader. Returns `false` if a key is in both parts.
    fn add(&mut self, Self { database, deadlines, field_deadlines }: Self, hasher: Hasher) -> bool {
        self.database.keys += database.keys;
        self.database.sizes = self.database.sizes + database.sizes;
        self.database.digest = self.database.digest.wrapping_add(database.digest);
        self.deadlines += deadlines;
        self.field_deadlines += field_deadlines;
        let mut key_tables =
            database.key_tables.into_tables().enumerate().filter(|(_, key_table)| !key_table.is_empty());
        key_tables.all(|(number, key_table)| {
            merge(self.database.key_table_mut(number), triomphe::Arc::unwrap_or_clone(key_table), hasher)
        })
    }

    fn finish(self, hasher: Hasher) -> Database {
        let deadlines = self.sorted(self.deadlines, hasher, |record| record.meta.deadline_ms);
        let field_deadlines = self.sorted(self.field_deadlines, hasher, field_deadline);
        Database { deadlines, field_deadlines, ..self.database }
    }

    /// The deadlines of the `count` keys that have one.
    fn sorted(&self, count: usize, hasher: Hasher, deadline_ms: impl Fn(Record<'_>) -> u64) -> Deadlines {
        let records = self.database.key_tables.iter().flat_map(|key_table| key_table.iter());
        let due = records.map(|record| (deadline_ms(record), record.key)).filter(|(due_ms, _)| *due_ms != 0);
        let mut all = Vec::with_capacity(count);
        due.take(count).for_each(|(due_ms, key)| all.push((due_ms, hasher.hash(key))));
        Deadlines::of(all)
    }
}
