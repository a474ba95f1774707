//! Applies the evictions that a leader has written into the log, and helps the leader to plan them.

use super::Keyspace;
use crate::collection::Kind;
use crate::command::Call;
use crate::flags::Flags;
use crate::news::Events;

/// The most arguments of a command that are compared with the data before the command runs.
const COMPARED_ARGUMENTS_MAX: usize = 4_096;

impl Keyspace {
    /// If this command only overwrites values that exist now: the bytes by which the longer ones grow.
    pub fn growth_by_overwriting(&self, call: &Call) -> Option<u64> {
        if !call.spec.has(Flags::SETS_STRINGS.and(Flags::SETS_FIELDS)) || self.changes_index(call) {
            return None;
        }
        let arguments = Some(call.arguments()).filter(|all| all.len() <= COMPARED_ARGUMENTS_MAX)?;
        let (key, rest) = arguments.split_first()?;
        let growth = |old: usize, new: &[u8]| new.len().saturating_sub(old) as u64;
        if call.spec.has(Flags::SETS_FIELDS) {
            let hash =
                self.get(call.database, key)?.collection(self.seed()).filter(|it| it.kind() == Kind::Hash)?;
            return rest.chunks_exact(2).map(|pair| Some(growth(hash.value(pair[0])?.len(), pair[1]))).sum();
        }
        let of_string = |words: &[&[u8]]| {
            // Further words may add a TTL, which needs memory. The value is at most as long as the longest.
            let old = self
                .get(call.database, words[0])
                .filter(|old| words.len() == 2 || old.meta().deadline_ms != 0)?;
            words[1..].iter().map(|word| growth(old.len(), word)).max().filter(|_| old.kind().is_none())
        };
        arguments.chunks(call.spec.words_per_key().unwrap_or(arguments.len())).map(of_string).sum()
    }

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
