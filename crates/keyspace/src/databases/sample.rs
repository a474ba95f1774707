//! Chooses candidates for eviction when memory is full. Only the leader does this, so the choice need not be
//! deterministic.

use crate::basics::hashing::mix;
use crate::databases::KEY_TABLES;
use crate::databases::database::Database;
use crate::databases::database_set::DatabaseSet;
use crate::databases::eviction_policy::EvictionPolicy;
use crate::databases::keyspace::Keyspace;
use crate::values::record::Record;

/// The maximum number of random keys that are examined to find a key with a TTL.
const TRIES: u64 = 16;

impl Keyspace {
    /// The number of keys in this database that the policy can evict.
    pub fn evictable_keys(&self, database: u8, policy: EvictionPolicy) -> u64 {
        match self.database(database) {
            _ if !policy.evicts() || self.imported().contains(database) => 0,
            database if policy.is_volatile() => database.deadlines.len() as u64,
            database => database.keys,
        }
    }

    /// A random key of these databases, with its database.
    pub fn random_key(&self, among: DatabaseSet, random: u64) -> Option<(u8, Record<'_>)> {
        let (number, database) = self.random_database(among, random, EvictionPolicy::AllKeysRandom)?;
        Some((number, random_value(database, random)?))
    }

    /// A random key of these databases that has a TTL, with its database.
    pub fn random_expiring_key(&self, among: DatabaseSet, random: u64) -> Option<(u8, Record<'_>)> {
        let (number, database) = self.random_database(among, random, EvictionPolicy::VolatileRandom)?;
        let is_frequent = database.deadlines.len() as u64 * TRIES >= database.keys;
        let tries = if is_frequent { TRIES } else { 0 };
        let mut values = (0..tries).filter_map(|number| random_value(database, mix(random ^ number)));
        if let Some(value) = values.find(|value| value.meta().deadline_ms != 0) {
            return Some((number, value));
        }
        // Few keys have a TTL, so take the first key that expires after a random time.
        let (first, last) = (database.deadlines.first()?.0, database.deadlines.last()?.0);
        let time = first + mix(random) % (last - first + 1);
        let deadline = database.deadlines.from((time, mix(!random))).next().or(database.deadlines.last());
        Some((number, database.find_deadline(self.hasher(), deadline?)?))
    }

    /// The keys of these databases that expire next, with their databases; at most `count_max` of each.
    pub fn next_expiring_keys(&self, among: DatabaseSet, count_max: usize) -> Vec<(u8, Record<'_>)> {
        let of_database = |(number, database)| {
            let database: &Database = database;
            let next = database.deadlines.from((0, 0)).take(count_max);
            next.filter_map(move |deadline| Some((number, database.find_deadline(self.hasher(), deadline)?)))
        };
        let databases = among.numbers().filter(|number| !self.imported().contains(*number));
        let databases = databases.map(|number| (number, self.database(number)));
        let mut keys: Vec<(u8, Record<'_>)> = databases.flat_map(of_database).collect();
        keys.sort_by_key(|(_, value)| value.meta().deadline_ms);
        keys
    }

    /// One of these databases, with a probability that is proportional to its keys that the policy can evict.
    fn random_database(
        &self,
        among: DatabaseSet,
        random: u64,
        policy: EvictionPolicy,
    ) -> Option<(u8, &Database)> {
        let weight = |number| self.evictable_keys(number, policy);
        let mut place = random.checked_rem(among.numbers().map(weight).sum())?;
        let number = among.numbers().find(|number| {
            let is_here = place < weight(*number);
            place = place.saturating_sub(weight(*number));
            is_here
        })?;
        Some((number, self.database(number)))
    }
}

fn random_value(database: &Database, random: u64) -> Option<Record<'_>> {
    let first = mix(random) as usize;
    let mut key_tables =
        (0..KEY_TABLES).filter_map(|edit| database.key_table(first.wrapping_add(edit) % KEY_TABLES));
    key_tables.find(|key_table| !key_table.is_empty())?.sample(mix(!random))
}
