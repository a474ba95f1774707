//! Removes keys when the state needs more memory than `--memory-max` allows, or a database more than its own
//! limit, if the policies permit it. The leader writes the names and versions of the keys to evict into the
//! log, before the writes that need the room.
//!
//! The leader sees only the state that it has applied. So it estimates what the entries in progress and the
//! next writes will add, and remembers what the entries in progress will free.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use quorate_keyspace::{Call, DATABASES, DatabaseSet, EvictionPolicy, Flags, Keyspace};
use quorate_raft::Index;

use super::Group;
use super::victims::Victims;
use crate::config::BUNDLE_BYTES_MAX;
use crate::event::Outbox;
use crate::machine::entry::{self, Item};
use crate::machine::replies::REPLY_OVERHEAD_BYTES;
use crate::wire::{READS_REPORTED_MAX, ServiceMessage};

/// The largest factor by which small writes can enlarge the state, relative to their size in the log. Only
/// commands that copy values can exceed this factor; such commands are refused until enough keys are evicted.
const GROWTH_FACTOR: u64 = 5;
/// The most memory that an argument of a write adds besides its bytes.
const ARGUMENT_OVERHEAD_BYTES: u64 = 128;
/// The largest fraction (1/n) of a limit that is kept free for writes in progress whose contents are unknown.
pub(super) const GROWTH_PART: u64 = 8;

/// How one entry changes the memory.
#[derive(Debug, Default)]
pub(super) struct EvictionPlan {
    pub(super) victims: Victims,
    pub(super) growth: Growth,
    /// The writes may fail unless further entries evict more keys first.
    pub(super) is_short: bool,
}

/// An estimate of what the writes of one entry add.
#[derive(Debug, Default)]
pub(super) struct Growth {
    /// For each database. 0 if only the limit of the group applies, and it is far away.
    added_bytes: [u64; DATABASES],
    /// The part of the entry's size that only replaces data.
    replacing_bytes: usize,
    /// The databases and hashes of the keys that are overwritten. Evicting them would free nothing.
    pub(super) overwritten: BTreeSet<(u8, u64)>,
}

/// The leader's record of the evictions that are proposed but not applied.
#[derive(Debug)]
pub(crate) struct Eviction {
    /// The setting `--memory-policy`.
    pub(crate) policy: EvictionPolicy,
    /// The entries that are not applied yet. The next four fields are their sums.
    proposed: VecDeque<(Index, Box<EvictionPlan>)>,
    pub(super) proposed_keys: BTreeSet<(u8, u64)>,
    freed_bytes: [u64; DATABASES],
    added_bytes: [u64; DATABASES],
    /// The bytes of those entries that add nothing.
    harmless_bytes: usize,
    /// The keys that those entries overwrite, each with the index of the last such entry.
    pub(super) overwritten: BTreeMap<(u8, u64), Index>,
    pub(super) random: u64,
}

impl Eviction {
    pub(super) fn new(policy: EvictionPolicy, seed: u64) -> Self {
        Self {
            policy,
            proposed: VecDeque::new(),
            proposed_keys: BTreeSet::new(),
            freed_bytes: [0; DATABASES],
            added_bytes: [0; DATABASES],
            harmless_bytes: 0,
            overwritten: BTreeMap::new(),
            random: seed,
        }
    }

    /// The policy that applies to this database.
    pub(crate) fn policy_of(&self, keyspace: &Keyspace, database: u8) -> EvictionPolicy {
        keyspace.limit_table().of(database).policy.unwrap_or(self.policy)
    }

    /// Whether the policies allow the eviction of any key.
    pub(super) fn has_candidates(&self, keyspace: &Keyspace) -> bool {
        DatabaseSet::ALL.numbers().any(|it| keyspace.evictable_keys(it, self.policy_of(keyspace, it)) > 0)
    }

    /// Forgets the entries up to this index, because they are applied.
    pub(super) fn applied(&mut self, index: Index) {
        while let Some((_, plan)) = self.proposed.pop_front_if(|(proposed, _)| *proposed <= index) {
            for database in 0..DATABASES {
                self.freed_bytes[database] -= plan.victims.freed_bytes[database];
                self.added_bytes[database] -= plan.growth.added_bytes[database];
            }
            self.harmless_bytes -= plan.victims.item_bytes + plan.growth.replacing_bytes;
            for key in &plan.growth.overwritten {
                if self.overwritten.get(key).is_some_and(|last| *last <= index) {
                    self.overwritten.remove(key);
                }
            }
            for key in &plan.victims.keys {
                self.proposed_keys.remove(key);
            }
        }
    }

    /// Forgets all entries after a change of leader, because they may never be committed.
    pub(super) fn forget_proposed(&mut self) {
        *self = Self::new(self.policy, self.random);
    }
}

/// The databases from which the memory is taken when this database is at its own limit.
fn victims_among(database: u8) -> DatabaseSet {
    sabotage!(victims_among());
    DatabaseSet::of(database)
}

impl Group {
    /// An estimate of what these items add. It looks for overwritten keys only in the `full` databases,
    /// because that takes time.
    fn growth_by(&self, items: &[Bytes], full: DatabaseSet) -> Growth {
        let mut growth = Growth::default();
        // The size of all commands, and the part of it that may stay in memory.
        let (mut all_bytes, mut lasting_bytes) = (0, 0);
        let parse = |items| entry::parse_items(items).expect("items that were read before they were staged");
        for item in items.iter().flat_map(parse) {
            let Item::Bundle(bundle) = item else { continue };
            for write in &bundle.writes {
                if write.write.session().is_some() {
                    lasting_bytes += REPLY_OVERHEAD_BYTES.div_ceil(GROWTH_FACTOR);
                }
                for call in write.calls() {
                    all_bytes += call.bytes() as u64;
                    lasting_bytes += self.add_growth(call, full, &mut growth);
                }
            }
        }
        let entry_bytes = items.iter().map(Bytes::len).sum::<usize>() as u64;
        growth.replacing_bytes =
            (entry_bytes * all_bytes.saturating_sub(lasting_bytes) / all_bytes.max(1)) as usize;
        growth
    }

    /// Returns the bytes of the command that may stay in memory.
    fn add_growth(&self, call: &Call, full: DatabaseSet, growth: &mut Growth) -> u64 {
        let mut bytes = call.bytes() as u64;
        if !call.spec.has(Flags::GROWS) && !call.spec.runs_script() {
            return bytes;
        }
        let keyspace = self.machine.keyspace();
        let arguments = call.arguments();
        let keys = || call.spec.keys_in(&arguments).map(|key| (call.database, keyspace.hash(key)));
        if full.contains(call.database)
            && let Some(longer_by) = keyspace.growth_by_overwriting(call)
            && !keys().any(|key| self.eviction.proposed_keys.contains(&key))
        {
            growth.overwritten.extend(keys());
            bytes = longer_by;
        }
        let overhead = ARGUMENT_OVERHEAD_BYTES * arguments.len() as u64;
        // `MOVE` and `COPY` can name another database.
        for database in
            call.spec.databases(call.database, &arguments).and(DatabaseSet::of(call.database)).numbers()
        {
            growth.added_bytes[usize::from(database)] += bytes + overhead.min((GROWTH_FACTOR - 1) * bytes);
        }
        bytes
    }

    /// What the next entry has to evict before these items. `None` if no policy allows evictions.
    pub(super) fn plan_evictions(&mut self, items: &[Bytes]) -> Option<Box<EvictionPlan>> {
        let keyspace = self.machine.keyspace();
        if !self.eviction.policy.evicts() && keyspace.limit_table().is_empty() {
            return None;
        }
        let evicting =
            DatabaseSet::ALL.filter(|database| self.eviction.policy_of(keyspace, database).evicts());
        let capped = keyspace.limit_table().capped();
        let capped = capped.filter(|it| evicting.contains(it) && keyspace.placement().has_database(it));
        let (mut plan, known) = (Box::<EvictionPlan>::default(), (keyspace, &self.gateway.key_uses));
        let entry_bytes: usize = items.iter().map(Bytes::len).sum();
        let full = match self.excess_of_group(entry_bytes) {
            0 => capped.filter(|database| self.excess_of(database, GROWTH_FACTOR * entry_bytes as u64) > 0),
            _ => DatabaseSet::ALL,
        };
        if capped.and(full) != DatabaseSet::NONE {
            plan.growth = self.growth_by(items, full);
        }
        for database in capped.numbers() {
            let added_bytes = plan.growth.added_bytes[usize::from(database)];
            let bytes = self.excess_of(database, added_bytes);
            if bytes > 0 {
                self.eviction.choose(known, victims_among(database), bytes, &mut plan);
                // The writes of other databases need not wait while a lowered limit is reached.
                let is_written = added_bytes > 0 || plan.growth.overwritten.iter().any(|it| it.0 == database);
                plan.is_short |= plan.victims.is_full && is_written;
            }
        }
        let excess = self.excess_of_group(entry_bytes - plan.growth.replacing_bytes);
        let bytes = excess.saturating_sub(plan.victims.freed_bytes.iter().sum());
        if bytes > 0 {
            self.eviction.choose(known, evicting, bytes, &mut plan);
            plan.is_short |= plan.victims.is_full;
        }
        Some(plan)
    }

    /// The memory that this database must free before writes that add `added_bytes` to it.
    fn excess_of(&self, database: u8, added_bytes: u64) -> u64 {
        let (keyspace, at) = (self.machine.keyspace(), usize::from(database));
        let limit = keyspace.share_of_limit(database);
        // This leader has no estimate for the entries of earlier leaders.
        let is_new = self.node.term_at(self.node.applied()) != Some(self.node.term());
        let unknown = if is_new { GROWTH_FACTOR * self.node.unapplied_bytes() as u64 } else { 0 };
        let growth = unknown.min(limit / GROWTH_PART) + self.eviction.added_bytes[at] + added_bytes;
        (keyspace.bytes_of(database)
            + growth
            + self.room_for_indexes(DatabaseSet::of(database), growth, limit))
        .saturating_sub(limit.saturating_add(self.eviction.freed_bytes[at]))
    }

    /// The memory that the group must free before `batch_bytes` of writes.
    fn excess_of_group(&self, batch_bytes: usize) -> u64 {
        let (limit, eviction) = (self.memory_limit.current, &self.eviction);
        if limit == 0 {
            return 0;
        }
        let in_progress = self.node.unapplied_bytes().saturating_sub(eviction.harmless_bytes) as u64;
        // A batch is longer than one bundle's limit only if it contains a large value.
        let small_bytes = batch_bytes.min(BUNDLE_BYTES_MAX) as u64;
        let batch_growth = batch_bytes as u64 + (GROWTH_FACTOR - 1) * small_bytes;
        let growth = (GROWTH_FACTOR * in_progress).min(limit / GROWTH_PART).max(in_progress) + batch_growth;
        let growth = growth + self.room_for_indexes(DatabaseSet::ALL, growth, limit);
        let needed = self.machine.memory().total().saturating_add(growth);
        needed.saturating_sub(limit.saturating_add(eviction.freed_bytes.iter().sum()))
    }

    /// Adapts the record of uses to the policies and the data, and reports the uses on this server.
    pub(super) fn tick_key_uses(&mut self, out: &mut Outbox) {
        let keyspace = self.machine.keyspace();
        let policy = |database| self.eviction.policy_of(keyspace, database);
        let by_time = DatabaseSet::ALL.filter(|database| policy(database).is_lru());
        let by_count = DatabaseSet::ALL.filter(|database| policy(database).is_lfu());
        self.gateway.key_uses.adapt(keyspace, by_time, by_count);
        let hashes = self.gateway.key_uses.take_report(self.uptime_ms);
        for voter in self.node.voters().iter().filter(|voter| **voter != self.node.id()) {
            for part in hashes.chunks(READS_REPORTED_MAX) {
                out.send(*voter, ServiceMessage::KeysRead { hashes: part.to_vec() });
            }
        }
    }

    /// Records the plan of the entry at `index`.
    pub(super) fn note_evictions(&mut self, index: Index, plan: Option<Box<EvictionPlan>>) {
        let Some(mut plan) = plan.filter(|_| index > self.machine.applied()) else { return };
        let eviction = &mut self.eviction;
        plan.victims.items = Vec::new();
        for database in 0..DATABASES {
            eviction.freed_bytes[database] += plan.victims.freed_bytes[database];
            eviction.added_bytes[database] += plan.growth.added_bytes[database];
        }
        eviction.harmless_bytes += plan.victims.item_bytes + plan.growth.replacing_bytes;
        eviction.overwritten.extend(plan.growth.overwritten.iter().map(|key| (*key, index)));
        eviction.proposed_keys.extend(&plan.victims.keys);
        eviction.proposed.push_back((index, plan));
    }
}

/// The items that evict the keys of this plan.
pub(super) fn items_of(plan: Option<&EvictionPlan>) -> &[Bytes] {
    plan.map_or(&[], |plan| &plan.victims.items)
}
