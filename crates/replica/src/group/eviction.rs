//! Removes keys when the state needs more memory than `--memory-max` allows, or a database more than its own
//! limit, if the policies permit it. The leader writes the names and versions of the keys to evict into the
//! log, before the writes that need the room.
//!
//! The leader sees only the state that it has applied. So it estimates what the entries in progress and the
//! next writes will add, and remembers what the entries in progress will free.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use quorate_keyspace::keyspace::build_reserve;
use quorate_keyspace::{Call, DATABASES, DatabaseSet, EvictionPolicy, Flags, Keyspace};
use quorate_raft::Index;

use super::Group;
use super::victims::Victims;
use crate::config::BUNDLE_BYTES_MAX;
use crate::machine::entry::{self, Item, UserWrite};

/// The largest factor by which small writes can enlarge the state, relative to their size in the log. Only
/// commands that copy values can exceed this factor; such commands are refused until enough keys are evicted.
const GROWTH_FACTOR: u64 = 5;
/// The most memory that an argument of a write adds besides its bytes.
const ARGUMENT_OVERHEAD_BYTES: u64 = 128;
/// The largest fraction (1/n) of a limit that is kept free for writes in progress whose contents are unknown.
const GROWTH_PART: u64 = 8;

/// How one entry changes the memory.
#[derive(Debug, Default)]
pub(super) struct EvictionPlan {
    pub(super) victims: Victims,
    /// An estimate of what the entry's writes add to each database. 0 if no database evicts at its own limit.
    pub(super) added_bytes: [u64; DATABASES],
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
    item_bytes: usize,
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
            item_bytes: 0,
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
                self.added_bytes[database] -= plan.added_bytes[database];
            }
            self.item_bytes -= plan.victims.item_bytes;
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

/// An estimate of what these items add to each database.
fn added_by(items: &[Bytes]) -> [u64; DATABASES] {
    let mut added = [0; DATABASES];
    let parse = |items| entry::parse_items(items).expect("items that were read before they were staged");
    for item in items.iter().flat_map(parse) {
        let Item::Bundle(bundle) = item else { continue };
        let may_add = |call: &&Call| call.spec.has(Flags::GROWS) || call.spec.runs_script();
        for call in bundle.writes.iter().flat_map(UserWrite::calls).filter(may_add) {
            let (bytes, arguments) = (call.bytes() as u64, call.arguments());
            let overhead = ARGUMENT_OVERHEAD_BYTES * arguments.len() as u64;
            // `MOVE` and `COPY` can name another database.
            for database in
                call.spec.databases(call.database, &arguments).and(DatabaseSet::of(call.database)).numbers()
            {
                added[usize::from(database)] += bytes + overhead.min((GROWTH_FACTOR - 1) * bytes);
            }
        }
    }
    added
}

/// The memory that the indexes of these databases need below this limit: for a build, and for their copies of
/// values that add `growth` to the keys.
fn for_indexes(keyspace: &Keyspace, databases: DatabaseSet, growth: u64, limit: u64) -> u64 {
    if !keyspace.has_indexes() {
        return 0;
    }
    let indexes =
        databases.numbers().map(|it| keyspace.index_definitions(it).count() as u64).max().unwrap_or(0);
    let is_building = databases.numbers().any(|it| keyspace.is_building(it));
    (indexes * growth).min(limit / GROWTH_PART) + if is_building { build_reserve(limit) } else { 0 }
}

impl Group {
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
        let (mut plan, known) = (Box::<EvictionPlan>::default(), (keyspace, &self.key_uses));
        if capped != DatabaseSet::NONE {
            plan.added_bytes = added_by(items);
        }
        for database in capped.numbers() {
            let bytes = self.excess_of(database, plan.added_bytes[usize::from(database)]);
            if bytes > 0 {
                self.eviction.choose(known, victims_among(database), bytes, &mut plan.victims);
            }
        }
        let excess = self.excess_of_group(items.iter().map(Bytes::len).sum());
        let bytes = excess.saturating_sub(plan.victims.freed_bytes.iter().sum());
        if bytes > 0 {
            self.eviction.choose(known, evicting, bytes, &mut plan.victims);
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
            + for_indexes(keyspace, DatabaseSet::of(database), growth, limit))
        .saturating_sub(limit.saturating_add(self.eviction.freed_bytes[at]))
    }

    /// The memory that the group must free before `batch_bytes` of writes.
    fn excess_of_group(&self, batch_bytes: usize) -> u64 {
        let (limit, eviction) = (self.memory_limit.current, &self.eviction);
        if limit == 0 {
            return 0;
        }
        let in_progress = self.node.unapplied_bytes().saturating_sub(eviction.item_bytes) as u64;
        // A batch is longer than one bundle's limit only if it contains a large value.
        let small_bytes = batch_bytes.min(BUNDLE_BYTES_MAX) as u64;
        let batch_growth = batch_bytes as u64 + (GROWTH_FACTOR - 1) * small_bytes;
        let growth = (GROWTH_FACTOR * in_progress).min(limit / GROWTH_PART).max(in_progress) + batch_growth;
        let growth = growth + for_indexes(self.machine.keyspace(), DatabaseSet::ALL, growth, limit);
        let needed = self.machine.memory().total().saturating_add(growth);
        needed.saturating_sub(limit.saturating_add(eviction.freed_bytes.iter().sum()))
    }

    /// Records the plan of the entry at `index`.
    pub(super) fn note_evictions(&mut self, index: Index, plan: Option<Box<EvictionPlan>>) {
        let Some(mut plan) = plan.filter(|_| index > self.machine.applied()) else { return };
        let eviction = &mut self.eviction;
        plan.victims.items = Vec::new();
        for database in 0..DATABASES {
            eviction.freed_bytes[database] += plan.victims.freed_bytes[database];
            eviction.added_bytes[database] += plan.added_bytes[database];
        }
        eviction.item_bytes += plan.victims.item_bytes;
        eviction.proposed_keys.extend(&plan.victims.keys);
        eviction.proposed.push_back((index, plan));
    }
}

/// The items that evict the keys of this plan.
pub(super) fn items_of(plan: Option<&EvictionPlan>) -> &[Bytes] {
    plan.map_or(&[], |plan| &plan.victims.items)
}
