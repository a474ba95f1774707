//! Applies the evictions that a leader has written into the log.

use super::Keyspace;
use crate::databases::news::Events;

impl Keyspace {
    /// Whether the settings of a database still allow the eviction of this key. The leader has chosen the key
    /// by the database's own policy, or else by `--memory-policy`, and the settings may have changed since.
    pub fn allows_eviction(&self, database: u8, key: &[u8], is_by_own_policy: bool) -> bool {
        let has_ttl = || self.find(database, key).is_some_and(|value| value.meta().deadline_ms != 0);
        match self.limit_table.of(database).policy {
            None => !is_by_own_policy,
            Some(policy) => policy.evicts() && (!policy.is_volatile() || has_ttl()),
        }
    }

    /// Removes a key if it still has this version.
    pub fn evict(&mut self, database: u8, key: &[u8], version: u64) -> bool {
        let is_same = self.find(database, key).is_some_and(|value| value.meta().version == version)
            && !self.imported.contains(database);
        let is_removed = is_same && self.remove(database, key).is_some();
        self.follow_removal(database);
        if is_removed && !self.is_foreign(database, key) {
            self.evicted[usize::from(database)] += 1;
            self.history.add(self.version, database, Some(key), "evicted", true);
            self.news.happens(Events::EVICTED, "evicted", database, key);
        }
        is_removed
    }

    /// How many keys have expired and were evicted since this server has loaded its state.
    pub fn removed(&self) -> (u64, u64) {
        (self.expired, self.evicted.iter().sum())
    }

    /// How many keys of this database were evicted since this server has loaded its state.
    pub fn evicted_from(&self, database: u8) -> u64 {
        self.evicted[usize::from(database)]
    }
}
