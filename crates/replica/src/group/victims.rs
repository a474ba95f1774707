//! Chooses the keys that one entry evicts.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::vec;

use bytes::Bytes;
use quorate_keyspace::{DATABASES, DatabaseSet, EvictionPolicy, Keyspace, Record, mix};

use super::eviction::{Eviction, EvictionPlan};
use crate::gateway::key_uses::KeyUses;
use crate::machine::entry::Victim;

/// The most bytes of eviction items in one entry. Each such item removes one key. A single longer item is
/// allowed.
const ITEM_BYTES_MAX: usize = 512 << 10;
/// The most memory in search indexes that one entry frees, because removing each posting takes time.
const INDEX_BYTES_MAX: u64 = 1 << 20;
/// The number of random keys from which the least used one is picked, as in Redis.
const SAMPLES: usize = 5;
/// The maximum number of random keys that are examined for one limit in one entry, so that the search takes
/// only a few milliseconds. A larger eviction takes several entries.
const SAMPLES_PER_ENTRY: usize = 20_000;
/// The maximum number of random picks in a row that may hit already chosen keys. At this limit the search
/// stops, because few keys are left.
const REPEATS_MAX: usize = 50;

/// The keys that one entry removes.
#[derive(Debug, Default)]
pub(super) struct Victims {
    /// The items for the log.
    pub(super) items: Vec<Bytes>,
    pub(super) item_bytes: usize,
    /// The part of the freed memory that is in search indexes.
    index_bytes: u64,
    /// The databases and hashes of the keys.
    pub(super) keys: BTreeSet<(u8, u64)>,
    /// The memory that removing the keys frees in each database.
    pub(super) freed_bytes: [u64; DATABASES],
    /// More keys may have to go, but the entry has no room for them.
    pub(super) is_full: bool,
}

/// The databases that have one policy. Their keys compete with each other by that policy.
struct Pool<'a> {
    policy: EvictionPolicy,
    databases: DatabaseSet,
    /// The number of keys that the policy can evict. 0 once the pool has given all of them.
    keys: u64,
    /// With `volatile-ttl`: the keys in the order of their deadlines.
    next: vec::IntoIter<(u8, Record<'a>)>,
}

impl Eviction {
    /// Adds keys of these databases that free at least `bytes` bytes, if there are enough. Each policy gives
    /// keys in proportion to the number of keys that it can evict.
    pub(super) fn choose(
        &mut self,
        (keyspace, uses): (&Keyspace, &KeyUses),
        among: DatabaseSet,
        mut bytes: u64,
        EvictionPlan { victims, growth, .. }: &mut EvictionPlan,
    ) {
        let used: u64 = among.numbers().map(|database| keyspace.bytes_of(database)).sum();
        let keys: u64 = among.numbers().map(|database| keyspace.keys_in(database)).sum();
        let wanted = usize::try_from(bytes / (used / keys.max(1)).max(1)).unwrap_or(usize::MAX);
        let taken =
            self.proposed_keys.len() + victims.keys.len() + self.overwritten.len() + growth.overwritten.len();
        // Take twice the estimated number of keys, because values differ in size.
        let mut pools =
            self.pools(keyspace, among, wanted.saturating_mul(2).min(SAMPLES_PER_ENTRY) + 1 + taken);
        let (mut examined, mut repeats) = (0, 0);
        while bytes > 0 && !victims.is_full && repeats < REPEATS_MAX {
            let Some(pool) = pick(&mut pools, self.draw()) else { return };
            let is_taken = |(database, value): &(u8, Record<'_>), own: &Self| {
                let key = (*database, keyspace.hash(value.key()));
                own.proposed_keys.contains(&key)
                    || victims.keys.contains(&key)
                    || own.overwritten.contains_key(&key)
                    || growth.overwritten.contains(&key)
            };
            let samples = if pool.policy.is_lru() || pool.policy.is_lfu() { SAMPLES } else { 1 };
            let candidate = if pool.policy == EvictionPolicy::VolatileTtl {
                pool.next.find(|candidate| !is_taken(candidate, self))
            } else {
                self.least_used((keyspace, uses), pool, samples)
            };
            examined += samples;
            match candidate {
                None => pool.keys = 0,
                Some(candidate) if is_taken(&candidate, self) => repeats += 1,
                Some((database, value)) => {
                    (bytes, repeats) = (bytes.saturating_sub(victims.add(keyspace, database, value)), 0);
                }
            }
            victims.is_full |= bytes > 0 && examined >= SAMPLES_PER_ENTRY;
        }
    }

    /// `next_count` is the number of keys of each database that a pool with `volatile-ttl` can give.
    fn pools<'a>(&self, keyspace: &'a Keyspace, among: DatabaseSet, next_count: usize) -> Vec<Pool<'a>> {
        let mut pools: Vec<Pool<'a>> = Vec::new();
        for first in among.numbers() {
            let policy = self.policy_of(keyspace, first);
            if pools.iter().all(|pool| pool.policy != policy) {
                let databases = among.filter(|database| self.policy_of(keyspace, database) == policy);
                let keys = databases.numbers().map(|it| keyspace.evictable_keys(it, policy)).sum();
                let count = if policy == EvictionPolicy::VolatileTtl { next_count } else { 0 };
                let next = keyspace.next_expiring_keys(databases, count).into_iter();
                pools.push(Pool { policy, databases, keys, next });
            }
        }
        pools
    }

    fn least_used<'a>(
        &mut self,
        (keyspace, uses): (&'a Keyspace, &KeyUses),
        Pool { policy, databases, .. }: &Pool<'_>,
        samples: usize,
    ) -> Option<(u8, Record<'a>)> {
        let random_key =
            if policy.is_volatile() { Keyspace::random_expiring_key } else { Keyspace::random_key };
        let samples = (0..samples).filter_map(|_| random_key(keyspace, *databases, self.draw()));
        samples.min_by_key(|(database, value)| {
            let count = if policy.is_lfu() { uses.count(keyspace, *database, *value) } else { 0 };
            (count, Reverse(uses.age(keyspace, *database, *value)))
        })
    }

    fn draw(&mut self) -> u64 {
        self.random = mix(self.random.wrapping_add(1));
        self.random
    }
}

/// A pool, with a probability that is proportional to its keys.
fn pick<'p, 'a>(pools: &'p mut [Pool<'a>], random: u64) -> Option<&'p mut Pool<'a>> {
    let mut place = random.checked_rem(pools.iter().map(|pool| pool.keys).sum())?;
    pools.iter_mut().find(|pool| {
        let is_here = place < pool.keys;
        place = place.saturating_sub(pool.keys);
        is_here
    })
}

impl Victims {
    /// Adds a key, and returns the memory that this frees.
    fn add(&mut self, keyspace: &Keyspace, database: u8, value: Record<'_>) -> u64 {
        let (key, version) = (Bytes::copy_from_slice(value.key()), value.meta().version);
        let is_by_own_policy = keyspace.limit_table().of(database).policy.is_some();
        let item = Victim { database, key, version, is_by_own_policy }.encode();
        let in_indexes = keyspace.index_bytes_of(database, value.key());
        let freed = value.used_bytes(keyspace.level()) + in_indexes;
        self.index_bytes += in_indexes;
        self.keys.insert((database, keyspace.hash(value.key())));
        self.freed_bytes[usize::from(database)] += freed;
        self.item_bytes += item.len();
        self.is_full = self.item_bytes >= ITEM_BYTES_MAX || self.index_bytes >= INDEX_BYTES_MAX;
        self.items.push(item);
        freed
    }
}
