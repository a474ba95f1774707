//! Remembers when and how often keys were used, for the LRU and LFU policies.
//!
//! A read must not become a write, so this knowledge is not replicated, and only guides the leader's choice.
//! Each server sends the hashes of the keys that its clients use to all voters. So the next leader has the
//! same knowledge, apart from what happened before its start.
//!
//! Both tables store no keys, so keys share cells. Each key has several cells, and the cell that shows the
//! least use is closest to the truth, as in a count-min sketch.

use quorate_keyspace::{Call, Command, DATABASES, DatabaseSet, Keys, Keyspace, Record, mix};

use super::Group;
use crate::event::Outbox;
use crate::wire::{READS_REPORTED_MAX, ServiceMessage};

/// Milliseconds between two reports of a server.
const REPORT_EVERY_MS: u64 = 100;
/// The most uses in one report, which is sent as several messages. Further uses count only on this server.
const REPORTED_MAX: usize = 64 * READS_REPORTED_MAX;
/// The bounds for the number of keys for which a table has room.
const KEYS_MIN: usize = 1 << 12;
const KEYS_MAX: usize = 1 << 27;
/// The number of cells of one key in each table.
const TIMES_PER_KEY: u64 = 2;
const COUNTS_PER_KEY: u64 = 3;
/// The table of counts has this many cells for each key.
const COUNT_CELLS_FACTOR: usize = 8;
/// After this many uses, the next count is halved, so that keys which are no longer used can go. Each count
/// is halved once in 32 to 64 uses for each key.
const USES_PER_HALVING: u64 = 4;

/// The uses of keys that this server knows.
#[derive(Debug, Default)]
pub(crate) struct KeyUses {
    /// The databases with an LRU or LFU policy.
    tracked: DatabaseSet,
    /// The last use, as the version of the keyspace, which counts writes. Empty without an LRU policy.
    times: Vec<u32>,
    /// Empty without an LFU policy.
    counts: Vec<u8>,
    counted: u64,
    unreported: Vec<u64>,
    reported_ms: u64,
    /// For each database: the number of commands with keys that this server's clients have sent.
    pub(crate) commands: [u64; DATABASES],
}

/// Keeps equal keys of different databases apart.
fn hash_of(keyspace: &Keyspace, database: u8, key: &[u8]) -> u64 {
    keyspace.hash(key) ^ u64::from(database)
}

/// The places of a key in a table whose size is a power of two.
fn cells(hash: u64, count: u64, size: usize) -> impl Iterator<Item = usize> + Clone {
    let count = if size == 0 { 0 } else { count };
    (0..count).map(move |number| mix(mix(hash).wrapping_add(number)) as usize & (size - 1))
}

/// Makes room for the keys of these databases, or frees the table if there are no databases.
fn fit<T: Copy + Default>(table: &mut Vec<T>, keyspace: &Keyspace, databases: DatabaseSet, factor: usize) {
    if databases == DatabaseSet::NONE {
        *table = Vec::new();
        return;
    }
    let keys: u64 = databases.numbers().map(|database| keyspace.own_keys(database)).sum();
    let wanted = usize::try_from(keys).unwrap_or(usize::MAX).clamp(KEYS_MIN, KEYS_MAX) * factor;
    if table.is_empty() {
        *table = vec![T::default(); wanted.next_power_of_two()];
    }
    while table.len() < wanted {
        // In a table of twice the size, a hash maps to its old cell or to the copy of that cell in the upper
        // half.
        table.extend_from_within(..);
    }
}

impl KeyUses {
    /// Records a command of a client of this server.
    #[inline]
    pub(super) fn note_command(&mut self, keyspace: &Keyspace, command: &Command) {
        for call in command.calls().iter().filter(|call| call.spec.keys != Keys::NONE) {
            self.commands[usize::from(call.database)] += 1;
            if self.tracked.contains(call.database) {
                self.note_keys(keyspace, call);
            }
        }
    }

    #[inline(never)]
    fn note_keys(&mut self, keyspace: &Keyspace, call: &Call) {
        for key in call.spec.keys_in(&call.arguments()) {
            let hash = hash_of(keyspace, call.database, key);
            self.note(hash, keyspace.version());
            if self.unreported.len() < REPORTED_MAX {
                self.unreported.push(hash);
            }
        }
    }

    fn note(&mut self, hash: u64, version: u64) {
        cells(hash, TIMES_PER_KEY, self.times.len()).for_each(|cell| self.times[cell] = version as u32);
        let own = cells(hash, COUNTS_PER_KEY, self.counts.len());
        let Some(least) = own.clone().map(|cell| self.counts[cell]).min() else { return };
        // A higher cell also counts other keys, and already covers this use.
        own.for_each(|cell| self.counts[cell] = self.counts[cell].max(least.saturating_add(1)));
        self.counted += 1;
        if self.counted.is_multiple_of(USES_PER_HALVING) {
            let cell = (self.counted / USES_PER_HALVING) as usize % self.counts.len();
            self.counts[cell] /= 2;
        }
    }

    /// How many writes ago the key was last used. A write of the key also shows in its version.
    pub(super) fn age(&self, keyspace: &Keyspace, database: u8, value: Record<'_>) -> u64 {
        let now = keyspace.version();
        let times = cells(hash_of(keyspace, database, value.key()), TIMES_PER_KEY, self.times.len());
        let since = |time: u32| if time == 0 { u64::MAX } else { (now as u32).wrapping_sub(time).into() };
        let since_use = times.map(|cell| since(self.times[cell])).max().unwrap_or(u64::MAX);
        since_use.min(now.saturating_sub(value.meta().version))
    }

    /// How often the key was used recently.
    pub(super) fn count(&self, keyspace: &Keyspace, database: u8, value: Record<'_>) -> u8 {
        let counts = cells(hash_of(keyspace, database, value.key()), COUNTS_PER_KEY, self.counts.len());
        counts.map(|cell| self.counts[cell]).min().unwrap_or(0)
    }
}

impl Group {
    /// Adapts the tables to the policies and the data, and reports the uses on this server.
    pub(super) fn tick_key_uses(&mut self, out: &mut Outbox) {
        let (keyspace, uses) = (self.machine.keyspace(), &mut self.key_uses);
        let policy = |database| self.eviction.policy_of(keyspace, database);
        let by_time = DatabaseSet::ALL.filter(|database| policy(database).is_lru());
        let by_count = DatabaseSet::ALL.filter(|database| policy(database).is_lfu());
        uses.tracked = by_time.and(by_count);
        fit(&mut uses.times, keyspace, by_time, 1);
        fit(&mut uses.counts, keyspace, by_count, COUNT_CELLS_FACTOR);
        if uses.unreported.is_empty() || self.uptime_ms.saturating_sub(uses.reported_ms) < REPORT_EVERY_MS {
            return;
        }
        uses.reported_ms = self.uptime_ms;
        let (hashes, own) = (std::mem::take(&mut uses.unreported), out.id);
        for voter in self.node.voters().iter().filter(|voter| **voter != own) {
            for part in hashes.chunks(READS_REPORTED_MAX) {
                out.send(*voter, ServiceMessage::KeysRead { hashes: part.to_vec() });
            }
        }
    }

    /// Records that the clients of another server have used the keys with these hashes.
    pub(super) fn receive_key_uses(&mut self, hashes: &[u64]) {
        let version = self.machine.keyspace().version();
        hashes.iter().for_each(|hash| self.key_uses.note(*hash, version));
    }
}
