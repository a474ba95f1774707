//! Removes keys when the state needs more memory than `--memory-max` allows, if the policy permits it. The
//! leader writes the names and versions of the keys to evict into the log. A key that has changed by the time
//! the entry is applied is not removed.
//!
//! For the LRU policies, the leader compares when keys were last used. A write gives a key a new version, so
//! only reads must be remembered. Reads are remembered by the hash of the key in a table that is not
//! replicated. Followers answer reads, too, and send the leader samples of those reads.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use quorate_keyspace::{Command, EvictionPolicy, Record, mix};
use quorate_raft::Index;

use super::Group;
use crate::config::BUNDLE_BYTES_MAX;
use crate::event::Outbox;
use crate::machine::Machine;
use crate::machine::entry;
use crate::wire::{READS_REPORTED_MAX, ServiceMessage};

/// The most bytes of eviction items in one entry. Each such item removes one key. A single longer item is
/// allowed.
const ITEM_BYTES_MAX: usize = 512 << 10;
/// The number of random keys from which the least recently used one is picked, as in Redis.
const SAMPLES: usize = 5;
/// The maximum number of random keys that are examined for one entry, so that the search takes only a few
/// milliseconds.
const SAMPLES_PER_ENTRY: usize = 20_000;
/// The maximum number of random picks in a row that may hit already chosen keys. At this limit the search
/// stops, because few keys are left.
const REPEATS_MAX: usize = 50;
/// The largest factor by which small writes can enlarge the state, relative to their size in the log. Only
/// commands that copy values can exceed this factor; such commands are refused until enough keys are evicted.
const GROWTH_FACTOR: u64 = 5;
/// The largest fraction (1/n) of the limit that is kept free for writes in progress.
const GROWTH_PART: u64 = 8;
/// Milliseconds between two messages in which a follower reports its reads to the leader.
const REPORT_EVERY_MS: u64 = 100;
/// The bounds for the number of cells in the table of reads. The cells are unrelated to hash slots.
const READ_SLOTS_MIN: usize = 1 << 12;
const READ_SLOTS_MAX: usize = 1 << 27;

/// When keys were last read. The unit of time is the version of the keyspace, which counts write commands.
/// Several keys can share a cell of the table; then all of them count as read.
#[derive(Debug, Default)]
struct ReadTimes(Vec<u32>);

impl ReadTimes {
    /// Makes room for the given number of keys.
    fn grow(&mut self, keys: u64) {
        let wanted = usize::try_from(keys).unwrap_or(usize::MAX).clamp(READ_SLOTS_MIN, READ_SLOTS_MAX);
        if self.0.is_empty() {
            self.0 = vec![0; wanted.next_power_of_two()];
        }
        while self.0.len() < wanted {
            // In a table of twice the size, a hash maps to its old cell or to the copy of that cell in the
            // upper half.
            self.0.extend_from_within(..);
        }
    }

    fn note(&mut self, hash: u64, version: u64) {
        let slots = self.0.len();
        if slots > 0 {
            self.0[hash as usize % slots] = version as u32;
        }
    }

    /// How many writes ago the key was used.
    fn age(&self, hash: u64, value: Record<'_>, version: u64) -> u64 {
        let since_write = version - value.meta().version.min(version);
        let Some(read) = self.0.get(hash as usize % self.0.len().max(1)).filter(|read| **read > 0) else {
            return since_write;
        };
        since_write.min(u64::from((version as u32).wrapping_sub(*read)))
    }
}

/// The keys that one entry removes.
#[derive(Debug, Default)]
pub(super) struct Victims {
    /// The items for the log.
    pub(super) items: Vec<Bytes>,
    keys: Vec<(u8, u64)>,
    item_bytes: usize,
    /// The memory that removing the keys frees.
    freed_bytes: u64,
    /// More keys may have to go, but the entry has no room for them.
    pub(super) is_full: bool,
}

/// Chooses the keys to evict, and tracks the evictions that are proposed but not applied.
#[derive(Debug)]
pub(crate) struct Eviction {
    pub(crate) policy: EvictionPolicy,
    reads: ReadTimes,
    /// Hashes of keys that were read here since the last report to the leader.
    unreported: Vec<u64>,
    reported_ms: u64,
    /// Evictions in entries that are not applied yet, and the sums of their bytes.
    proposed: VecDeque<(Index, Victims)>,
    /// The databases and hashes of the keys in `proposed`.
    proposed_keys: BTreeSet<(u8, u64)>,
    freed_bytes: u64,
    item_bytes: usize,
    random: u64,
}

impl Eviction {
    pub(super) fn new(policy: EvictionPolicy, seed: u64) -> Self {
        Self {
            policy,
            reads: ReadTimes::default(),
            unreported: Vec::new(),
            reported_ms: 0,
            proposed: VecDeque::new(),
            proposed_keys: BTreeSet::new(),
            freed_bytes: 0,
            item_bytes: 0,
            random: seed,
        }
    }

    /// Records that clients have read the keys of these commands.
    pub(super) fn note_reads<'a>(&mut self, machine: &Machine, commands: impl Iterator<Item = &'a Command>) {
        if !self.policy.is_lru() {
            return;
        }
        let keyspace = machine.keyspace();
        self.reads.grow(keyspace.keys());
        for call in commands.flat_map(Command::calls) {
            for key in call.spec.keys_in(&call.arguments()) {
                let hash = keyspace.hash(key);
                self.reads.note(hash, keyspace.version());
                if self.unreported.len() < READS_REPORTED_MAX {
                    self.unreported.push(hash);
                }
            }
        }
    }

    /// Forgets the proposed evictions up to this index, because their entries are applied.
    pub(super) fn applied(&mut self, index: Index) {
        while let Some((_, victims)) = self.proposed.pop_front_if(|(proposed, _)| *proposed <= index) {
            self.freed_bytes -= victims.freed_bytes;
            self.item_bytes -= victims.item_bytes;
            for key in &victims.keys {
                self.proposed_keys.remove(key);
            }
        }
    }

    /// Forgets all proposed evictions after a change of leader, because their entries may never be committed.
    pub(super) fn forget_proposed(&mut self) {
        self.proposed.clear();
        self.proposed_keys.clear();
        (self.freed_bytes, self.item_bytes) = (0, 0);
    }

    /// Chooses keys that free at least `bytes` bytes, if there are enough.
    fn choose(&mut self, machine: &Machine, bytes: u64) -> Victims {
        let keyspace = machine.keyspace();
        let is_by_deadline = self.policy == EvictionPolicy::VolatileTtl;
        let key_bytes = (machine.memory().total() / keyspace.keys().max(1)).max(1);
        let wanted = usize::try_from(bytes / key_bytes).unwrap_or(usize::MAX);
        // Take twice the estimated number of keys, because values differ in size.
        let next_count = wanted.saturating_mul(2).min(SAMPLES_PER_ENTRY) + 1 + self.proposed_keys.len();
        let mut next = keyspace.next_expiring_keys(if is_by_deadline { next_count } else { 0 }).into_iter();
        // If many keys must go, the choice is less exact.
        let samples =
            if self.policy.is_lru() { (SAMPLES_PER_ENTRY / wanted.max(1)).clamp(1, SAMPLES) } else { 1 };
        let mut victims = Victims::default();
        let mut chosen = BTreeSet::new();
        let mut repeats = 0;
        let skipped = if is_by_deadline { self.proposed_keys.len() } else { 0 };
        for _ in 0..SAMPLES_PER_ENTRY / samples + skipped {
            victims.is_full = victims.item_bytes >= ITEM_BYTES_MAX;
            if victims.freed_bytes >= bytes || victims.is_full || repeats >= REPEATS_MAX {
                break;
            }
            let candidate = if is_by_deadline { next.next() } else { self.sample(machine, samples) };
            let Some((database, value)) = candidate else { break };
            let key = (database, keyspace.hash(value.key()));
            if self.proposed_keys.contains(&key) || !chosen.insert(key) {
                repeats += usize::from(!is_by_deadline);
                continue;
            }
            repeats = 0;
            let item = entry::evict(database, value.key(), value.meta().version);
            victims.freed_bytes += value.used_bytes(machine.level());
            victims.item_bytes += item.len();
            victims.items.push(item);
        }
        victims.keys = chosen.into_iter().collect();
        victims
    }

    fn sample<'a>(&mut self, machine: &'a Machine, samples: usize) -> Option<(u8, Record<'a>)> {
        let keyspace = machine.keyspace();
        let is_volatile = matches!(self.policy, EvictionPolicy::VolatileLru | EvictionPolicy::VolatileRandom);
        let mut sample = || {
            self.random = mix(self.random.wrapping_add(1));
            if is_volatile {
                keyspace.random_expiring_key(self.random)
            } else {
                keyspace.random_key(self.random)
            }
        };
        if samples == 1 {
            return sample();
        }
        let samples: Vec<(u8, Record<'a>)> = (0..samples).filter_map(|_| sample()).collect();
        let age = |value: Record<'_>| self.reads.age(keyspace.hash(value.key()), value, keyspace.version());
        samples.into_iter().max_by_key(|(_, value)| age(*value))
    }
}

impl Group {
    /// What the next entry has to evict before `batch_bytes` of writes.
    pub(super) fn evictions(&mut self, batch_bytes: usize) -> Victims {
        match self.excess_bytes(batch_bytes) {
            0 => Victims::default(),
            bytes => self.eviction.choose(&self.machine, bytes),
        }
    }

    /// The memory that must be freed before `batch_bytes` of writes.
    pub(super) fn excess_bytes(&self, batch_bytes: usize) -> u64 {
        let (limit, eviction) = (self.memory_limit.current, &self.eviction);
        if limit == 0 || eviction.policy == EvictionPolicy::NoEviction {
            return 0;
        }
        let in_progress = self.node.unapplied_bytes().saturating_sub(eviction.item_bytes) as u64;
        // A batch is longer than one bundle's limit only if it contains a large value.
        let small_bytes = batch_bytes.min(BUNDLE_BYTES_MAX) as u64;
        let batch_growth = batch_bytes as u64 + (GROWTH_FACTOR - 1) * small_bytes;
        let growth = (GROWTH_FACTOR * in_progress).min(limit / GROWTH_PART).max(in_progress) + batch_growth;
        let needed = self.machine.memory().total().saturating_add(growth);
        needed.saturating_sub(limit.saturating_add(eviction.freed_bytes))
    }

    /// Records that the entry at `index` removes these keys.
    pub(super) fn note_evictions(&mut self, index: Index, mut victims: Victims) {
        if victims.keys.is_empty() || index <= self.machine.applied() {
            return;
        }
        victims.items = Vec::new();
        self.eviction.freed_bytes += victims.freed_bytes;
        self.eviction.item_bytes += victims.item_bytes;
        self.eviction.proposed_keys.extend(&victims.keys);
        self.eviction.proposed.push_back((index, victims));
    }

    /// Sends the leader a sample of the keys that were read here.
    pub(super) fn report_reads(&mut self, out: &mut Outbox) {
        let is_due = self.uptime_ms.saturating_sub(self.eviction.reported_ms) >= REPORT_EVERY_MS;
        if !is_due || self.eviction.unreported.is_empty() {
            return;
        }
        self.eviction.reported_ms = self.uptime_ms;
        let hashes = std::mem::take(&mut self.eviction.unreported);
        if let Some(leader) = self.node.leader().filter(|leader| *leader != out.id) {
            out.send(leader, ServiceMessage::KeysRead { hashes });
        }
    }

    /// Records that another server has answered reads of the keys with these hashes.
    pub(super) fn receive_reads(&mut self, hashes: &[u64]) {
        if self.eviction.policy.is_lru() {
            self.eviction.reads.grow(self.machine.keyspace().keys());
            let version = self.machine.keyspace().version();
            hashes.iter().for_each(|hash| self.eviction.reads.note(*hash, version));
        }
    }
}
