//! What operators, and the leader's eviction, learn about the search indexes. Nothing here runs in the log.

use super::Keyspace;
use crate::basics::hashing::mix;
use crate::basics::limits::Limits;
use crate::databases::database_set::DatabaseSet;
use crate::databases::eviction_policy::EvictionPolicy;

/// The number of keys from which the size of all keys with a TTL is estimated.
const SAMPLES: u64 = 16;

/// One search index.
#[derive(Clone, Copy, Debug)]
pub struct IndexStatus<'a> {
    /// The number of its database.
    pub database: u8,
    /// Its name.
    pub name: &'a [u8],
    /// The prefixes of its keys.
    pub prefixes: &'a [Box<[u8]>],
    /// The part of the keys that its build has passed, rounded down.
    pub built_percent: u8,
    /// The documents that it has, including the oversized ones.
    pub documents: u64,
    /// The documents that each search must read itself.
    pub oversized: u64,
    /// The keys that no search finds, because they have a value of the wrong type.
    pub failures: u64,
    /// Its accounted memory.
    pub bytes: u64,
}

impl Keyspace {
    /// The indexes of a database of this group, in the order of their creation.
    pub fn index_statuses(&self, database: u8) -> impl ExactSizeIterator<Item = IndexStatus<'_>> {
        let all =
            if self.placement.has_database(database) { self.database(database).all_indexes() } else { &[] };
        all.iter().map(move |index| IndexStatus {
            database,
            name: &index.head.names[0],
            prefixes: &index.definition().prefixes,
            built_percent: (index.progress() * 100.0) as u8,
            documents: index.totals.documents,
            oversized: index.counts()[1] as u64,
            failures: index.totals.failures,
            bytes: index.bytes(),
        })
    }

    /// Whether a build in this database waits for memory, or for room on a disk.
    pub fn lacks_room_to_build(&self, database: u8, limits: &Limits) -> bool {
        self.is_building(database) && self.room_to_build(database, limits).is_none()
    }

    /// An estimate of the memory that the running build of this database has still to add.
    pub fn unbuilt_bytes(&self, database: u8) -> u64 {
        let index = self.database(database).all_indexes().iter().find(|index| !index.is_built());
        let begun = index.filter(|index| index.totals.bytes > 0);
        begun.map_or(0, |index| (index.totals.bytes as f64 * (1.0 / index.progress() - 1.0)) as u64)
    }

    /// An estimate of the part of a database's memory that this policy cannot evict, from 0 to 1.
    pub fn lasting_part(&self, database: u8, policy: EvictionPolicy) -> f64 {
        let evictable = self.evictable_keys(database, policy);
        if evictable == 0 {
            return 1.0;
        } else if evictable == self.database(database).keys {
            return 0.0;
        }
        let samples =
            (1..=SAMPLES).filter_map(|it| self.random_expiring_key(DatabaseSet::of(database), mix(it)));
        let average = samples.map(|(_, record)| record.used_bytes(self.level)).sum::<u64>() / SAMPLES;
        let key_bytes = self.bytes_of(database) - self.database(database).index_bytes();
        (1.0 - average as f64 * evictable as f64 / key_bytes as f64).max(0.0)
    }
}
