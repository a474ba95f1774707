//! How the leader makes log entries from the writes of all gateways, and gives them their timestamps.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use quorate_keyspace::Command;
use quorate_raft::{ENTRY_OVERHEAD_BYTES, Input, NodeId, Refusal};

use super::eviction::{Growth, items_of};
use super::{Group, disk_refusals};
use crate::command::Seq;
use crate::config::{BUNDLE_BYTES_MAX, ITEMS_BYTES_MAX};
use crate::event::Outbox;
use crate::machine::disk_shortage::DiskShortage;
use crate::machine::entry::{self, Bundle, Item, UserWrite};

/// The most bytes of writes that wait at the leader to be proposed. The leader drops further writes from
/// followers, and the followers send those writes again.
const STAGED_BYTES_MAX: usize = 128 << 20;

/// The least time in milliseconds between two entries that only advance the replicated time.
const TIME_ENTRY_MS: u64 = 1_000;

/// The maximum number of extra entries that only evict keys, in one step and in a row. At the second
/// limit, the waiting writes follow, and may get `OOM`.
const EVICTION_ENTRIES_PER_STEP: u32 = 4;
const EVICTION_ENTRIES_MAX: u32 = 32;

/// Limits the potentially long writes, such as scripts, in one entry, because no heartbeat can leave while a
/// server applies an entry. Such a write counts as 1 if it has always been short. If it has been long before,
/// or its duration is unknown, it counts as this whole limit.
const LONG_WRITES_MAX: usize = 16;

/// Items of a gateway that wait to be proposed.
#[derive(Debug)]
struct Staged {
    items: Bytes,
    /// The weight of the potentially long writes in `items`, which is compared with [`LONG_WRITES_MAX`].
    long_writes: usize,
    /// `items` begins with a slow write, which must begin an entry. Replies leave only between two entries,
    /// so those of earlier writes would wait for it.
    is_slow: bool,
}

/// What a leader proposes next, and when it did so last.
#[derive(Debug, Default)]
pub(crate) struct Proposals {
    /// Writes to propose as soon as consensus accepts them. Empty unless this server leads.
    staged: VecDeque<Staged>,
    staged_bytes: usize,
    /// Whether the gateway may hold potentially long writes.
    pub(super) has_long_writes: bool,
    /// Whether a slow write has been staged since all writes were last proposed.
    has_slow_write: bool,
    /// Servers that have forwarded writes since all writes were last proposed: their clients wait for the
    /// commit.
    servers_waiting: BTreeSet<NodeId>,
    uncommitted_bytes_max: usize,
    /// The entries that have only evicted keys since no writes were staged.
    eviction_entries: u32,
    /// When this leader last proposed an entry that advances the replicated time.
    pub(super) latest_ms: u64,
    /// Whether this leader has confirmed reads since the last entry.
    pub(super) has_read: bool,
}

impl Proposals {
    pub(super) fn new(uncommitted_bytes_max: usize) -> Self {
        Self { uncommitted_bytes_max, ..Self::default() }
    }

    pub(crate) fn stage(&mut self, items: Bytes, long_writes: usize) {
        self.push(Staged { items, long_writes, is_slow: false });
    }

    fn push(&mut self, staged: Staged) {
        self.staged_bytes += staged.items.len();
        self.has_slow_write |= staged.is_slow;
        self.staged.push_back(staged);
    }

    /// The staged items that fit into the next entry.
    fn next(&self) -> Vec<Bytes> {
        let (mut bytes, mut long_writes) = (0, 0);
        let fits = |staged: &&Staged| {
            let may_join = !staged.is_slow || bytes == 0;
            bytes += staged.items.len();
            long_writes += staged.long_writes;
            may_join && bytes <= BUNDLE_BYTES_MAX && long_writes <= LONG_WRITES_MAX
        };
        let count = self.staged.iter().take_while(fits).count().max(1);
        self.staged.iter().take(count).map(|staged| staged.items.clone()).collect()
    }

    /// Drops the staged writes, because another server may lead. The gateways send their writes again to the
    /// new leader.
    pub(super) fn clear(&mut self) {
        self.staged.clear();
        self.staged_bytes = 0;
        self.servers_waiting.clear();
    }
}

impl Group {
    /// Queues writes from the clients of another server for a proposal. If the writes are dropped here, that
    /// server sends them again.
    pub(super) fn receive_forward(&mut self, from: NodeId, items: Bytes) {
        self.note_leader();
        let is_small_enough =
            items.len() <= ITEMS_BYTES_MAX && self.proposals.staged_bytes + items.len() <= STAGED_BYTES_MAX;
        if !self.is_leader() || !is_small_enough {
            return;
        }
        if let Some(parsed) = entry::parse_items(&items).ok().filter(|parsed| self.are_from(from, parsed)) {
            self.stage_parts(items, parsed);
            self.proposals.servers_waiting.insert(from);
        }
    }

    /// Whether these items can come from the gateway of the server `from`. The session may be unknown,
    /// because its opening may not be applied here yet.
    fn are_from(&self, from: NodeId, items: &[Item]) -> bool {
        items.iter().all(|item| match item {
            Item::OpenGateway { node, .. } => *node == from,
            Item::Bundle(bundle) => {
                self.machine.sessions().gateway_node(bundle.session).is_none_or(|node| node == from)
            }
            Item::Evict(_) | Item::Check => false,
        })
    }

    /// Proposes all writes of this step together. `is_stuck` forbids all writes, and `shortage` forbids the
    /// writes that add data.
    pub(super) fn propose_all(&mut self, is_stuck: bool, shortage: Option<&DiskShortage>, out: &mut Outbox) {
        self.stage_own();
        if !is_stuck {
            self.propose_staged(shortage, out);
        }
        if self.proposals.staged.is_empty() {
            self.proposals.eviction_entries = 0;
            self.proposals.has_slow_write = false;
            for to in std::mem::take(&mut self.proposals.servers_waiting) {
                self.step(Input::ClientWaiting { to }, out);
            }
        }
    }

    /// The new writes of this server's clients.
    #[inline]
    pub(super) fn items_to_send(&mut self) -> Vec<Bytes> {
        if self.passes_level() { self.gateway.items_to_send() } else { Vec::new() }
    }

    /// Queues the writes of this server's clients for a proposal.
    fn stage_own(&mut self) {
        for items in self.items_to_send() {
            if self.proposals.has_long_writes {
                let parsed = entry::parse_items(&items).expect("the gateway has just made them");
                self.stage_parts(items, parsed);
            } else {
                self.proposals.stage(items, 0);
            }
        }
        self.proposals.has_long_writes &= self.gateway.waiting() > 0;
    }

    /// Whether this write has been slow before, so that it needs the care that `apply_slice.rs` describes.
    fn is_slow(&self, write: &UserWrite) -> bool {
        let command = write.write.command().filter(|command| self.machine.can_be_long(command));
        command.is_some_and(|command| self.past_work(command) >= Some(self.lanes.slow_work()))
    }

    fn past_work(&self, command: &Command) -> Option<u64> {
        self.machine.past_work.most(command, self.machine.keyspace())
    }

    /// What a write adds to [`Staged::long_writes`].
    fn long_writes(&self, write: &UserWrite) -> usize {
        match write.write.command().filter(|command| self.machine.can_be_long(command)) {
            None => 0,
            Some(command) if self.past_work(command).is_some_and(|work| self.apply_slice.is_short(work)) => 1,
            Some(_) => LONG_WRITES_MAX,
        }
    }

    /// Queues items for a proposal, split so that each part has few enough long writes for one entry.
    fn stage_parts(&mut self, items: Bytes, parsed: Vec<Item>) {
        sabotage!(stage_parts(&mut self.proposals, &items));
        let long_writes = parsed.iter().map(|item| match item {
            Item::Bundle(bundle) => bundle.writes.iter().map(|write| self.long_writes(write)).sum::<usize>(),
            Item::OpenGateway { .. } | Item::Evict(_) | Item::Check => 0,
        });
        let long_writes = long_writes.sum::<usize>();
        let is_slow = |item: &Item| matches!(item, Item::Bundle(it) if it.writes.iter().any(|write| self.is_slow(write)));
        if long_writes < LONG_WRITES_MAX || long_writes == LONG_WRITES_MAX && !parsed.iter().any(is_slow) {
            return self.proposals.stage(items, long_writes);
        }
        for item in parsed {
            match item {
                Item::Bundle(bundle) => self.stage_bundle(bundle),
                Item::OpenGateway { .. } | Item::Evict(_) | Item::Check => {
                    self.proposals.stage(disk_refusals::lay_out(&item), 0);
                }
            }
        }
    }

    fn stage_bundle(&mut self, mut bundle: Bundle) {
        while !bundle.writes.is_empty() {
            let (mut count, mut long_writes) = (0, 0);
            for write in &bundle.writes {
                let more = long_writes + self.long_writes(write);
                if more > LONG_WRITES_MAX || count > 0 && self.is_slow(write) {
                    break;
                }
                (count, long_writes) = (count + 1, more);
            }
            let rest = bundle.writes.split_off(count);
            let next = Bundle { first: Seq(bundle.first.0 + count as u64), writes: rest, ..bundle };
            let is_slow = self.is_slow(&bundle.writes[0]);
            let items = disk_refusals::lay_out(&Item::Bundle(bundle));
            self.proposals.push(Staged { items, long_writes, is_slow });
            bundle = next;
        }
    }

    /// Proposes all staged items in as few entries as their size and their long writes allow.
    fn propose_staged(&mut self, shortage: Option<&DiskShortage>, out: &mut Outbox) {
        if self.proposals.staged.is_empty() || !self.has_founding_entry() || self.is_raising_level() {
            return;
        }
        let Some(stamp_ms) = self.next_stamp() else { return };
        while !self.proposals.staged.is_empty()
            && !self.pacing.holds(self.proposals.staged_bytes, self.uptime_ms)
        {
            let items = self.proposals.next();
            let count = items.len();
            let in_progress = self.node.uncommitted_bytes();
            let batch_bytes = items.iter().map(Bytes::len).sum::<usize>();
            if in_progress > 0 && in_progress + batch_bytes > self.proposals.uncommitted_bytes_max {
                // Raft would refuse the entry as busy.
                return;
            }
            let mut plan = self.plan_evictions(&items);
            if let Some(mut plan) =
                plan.take_if(|plan| plan.is_short && self.proposals.eviction_entries < EVICTION_ENTRIES_MAX)
            {
                // To make room for these writes, more keys must be evicted than fit into one entry.
                self.proposals.eviction_entries += 1;
                plan.growth = Growth::default();
                let payload = entry::batch(stamp_ms, self.memory_limit.current, &plan.victims.items);
                let Some(Ok(position)) = self.step(Input::Propose { payload }, out) else { return };
                self.note_evictions(position.index, Some(plan));
                if self.proposals.eviction_entries.is_multiple_of(EVICTION_ENTRIES_PER_STEP) {
                    return;
                }
                continue;
            }
            let items = [items_of(plan.as_deref()), &self.admitted(items, shortage)].concat();
            let payload =
                entry::batch_below(stamp_ms, self.limit_for_scripts(shortage), self.hard_limit(), &items);
            let entry_bytes = payload.len() + ENTRY_OVERHEAD_BYTES;
            match self.step(Input::Propose { payload }, out) {
                Some(Ok(position)) => self.note_evictions(position.index, plan),
                // The next step tries again.
                Some(Err(Refusal::Busy | Refusal::NotLeader { .. })) | None => return,
                Some(Err(Refusal::TooLarge | Refusal::ChangePending | Refusal::NotReady)) => {
                    unreachable!("batches are not refused for these reasons")
                }
            }
            if self.proposals.has_slow_write {
                self.apply_slice.slow_until = self.node.last().index;
            }
            self.pacing.spend(entry_bytes, self.uptime_ms);
            self.proposals.staged.drain(..count);
            self.proposals.staged_bytes -= batch_bytes;
            self.proposals.latest_ms = self.uptime_ms;
            self.proposals.has_read = false;
        }
    }

    /// Advances the replicated time with an empty entry if something should expire and no other entry
    /// advances the time. The empty entry comes after up to a second, so that an idle cluster writes little,
    /// or after one tick if clients are reading.
    pub(super) fn propose_time(&mut self, out: &mut Outbox) {
        if !self.is_leader() || !self.machine.is_founded() {
            return;
        }
        let Some(clock_ms) = self.time_ms() else { return };
        let keyspace = self.machine.keyspace();
        let session_deadline = self.machine.sessions().next_deadline_ms();
        let deadlines = [session_deadline, keyspace.next_deadline_ms()];
        let is_due = deadlines.into_iter().flatten().any(|due| due < clock_ms);
        let is_quiet = self.uptime_ms.saturating_sub(self.proposals.latest_ms) >= TIME_ENTRY_MS;
        // One entry removes only some of the expired keys and sessions.
        let has_expired_keys = keyspace.next_deadline_ms().is_some_and(|due| due <= keyspace.now_ms());
        let has_expired_sessions = session_deadline.is_some_and(|due| due <= self.machine.now_ms());
        let is_read = self.proposals.has_read && keyspace.next_expiry_ms().is_some_and(|due| due < clock_ms);
        let has_split_slices = keyspace.has_slices_left();
        let is_building = keyspace.has_indexes()
            && keyspace.next_build(&self.machine.limits_at(self.memory_limit.current)).is_some();
        // If the memory limit was lowered, keys must be evicted even without writes.
        let is_idle = self.node.commit() == self.node.last().index;
        let must_evict = is_idle && !items_of(self.plan_evictions(&[]).as_deref()).is_empty();
        if (is_due || self.has_memory_again()) && is_quiet
            || has_expired_keys
            || has_expired_sessions
            || is_read
            || must_evict
            || has_split_slices
            || is_building
        {
            self.propose_time_entry(out);
        }
    }

    /// Proposes an empty entry, unless other entries are in progress, which advance the time too.
    pub(super) fn propose_time_entry(&mut self, out: &mut Outbox) {
        if self.node.commit() != self.node.last().index {
            return;
        }
        let Some(stamp_ms) = self.next_stamp() else { return };
        let plan = self.plan_evictions(&[]);
        let payload = entry::batch(stamp_ms, self.memory_limit.current, items_of(plan.as_deref()));
        if let Some(Ok(position)) = self.step(Input::Propose { payload }, out) {
            self.note_evictions(position.index, plan);
            self.proposals.latest_ms = self.uptime_ms;
            self.proposals.has_read = false;
        }
    }
}
