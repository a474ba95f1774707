//! How long log entries stay in memory and on disk.
//!
//! - **The disk** keeps all entries that no snapshot covers, and a tail before the newest snapshot. A
//!   snapshot is taken when the uncovered entries are too large, or when a restart would take too long to
//!   apply them.
//! - **Memory** keeps the entries that are not applied or not durable here, and a tail for followers that are
//!   slightly behind.
//! - **On a leader**, disk and memory also keep what connected followers still need. Otherwise, a follower
//!   that has just received a snapshot would find that the log after it is gone, and would start again,
//!   forever. [`HELD_LOGS_MAX`] and [`HELD_PART`] limit this.
//!
//! If a follower needs an entry that has left memory, it gets a snapshot. If no snapshot covers everything
//! that has left memory, a new snapshot is taken at once.
//!
//! Entries leave memory in slices, a limited portion in each tick. Freeing a gigabyte at once would block the
//! main loop for as long as an election takes.

use std::collections::{BTreeMap, VecDeque};

use quorate_raft::{
    Body, Entry, Envelope, Index, Input, NodeId, Position, Progress, ProgressState, Restored, WriteId,
};

use super::Group;
use super::log_marks::LogMarks;
use crate::config::Config;
use crate::event::{Compaction, Outbox, TICK_MS};
use crate::transfer::LogCost;

/// While the disk is full, a snapshot is taken after this fraction (1/n) of the usual log size, to free
/// space.
const LOG_PART_WHEN_SHORT: u64 = 8;
/// A snapshot is worth its cost only when applying the log needs at least one unit of work for each
/// `DATA_BYTES_PER_WORK` bytes of the state. Writing the snapshot takes about a tenth of that work, so a
/// large state is not written too often.
const DATA_BYTES_PER_WORK: u64 = 5;
/// The most multiples of `--log-max` (plus the tail) to which a leader's log may grow while a follower needs
/// that log. A snapshot is taken whenever the log has grown by `--log-max`, so a follower has between one and
/// two such intervals to catch up.
const HELD_LOGS_MAX: u64 = 2;
/// The leader's log may also grow to this fraction (1/n) of the accounted memory: the larger the snapshot,
/// the more is written while a follower receives it.
const HELD_PART: u64 = 8;
/// If a transfer was useless because the leader kept too little log, the log may grow twice as large during
/// the next transfer, up to this fraction (1/n) of the accounted memory. Without a limit, a follower that is
/// always too slow would exhaust the leader's memory.
const HELD_PART_AT_LAST: u64 = 2;
/// Milliseconds of silence after which a follower no longer holds back entries.
const SILENT_MS: u64 = 1_000;
/// Milliseconds of silence after which a follower that is receiving a snapshot no longer holds back entries.
/// Long enough for a restart, after which the transfer continues.
const FETCHING_SILENT_MS: u64 = 30_000;
/// The most entries that leave memory in one tick.
const SLICE_ENTRIES_MAX: usize = 4_096;
/// The most bytes of entries that leave memory in one tick. A single larger entry is allowed.
const SLICE_BYTES_MAX: usize = 8 << 20;

const _: () = assert!(SILENT_MS <= FETCHING_SILENT_MS);

/// Decides which log entries may leave memory and the disk.
#[derive(Debug)]
pub(super) struct LogRetention {
    pub(super) marks: LogMarks,
    /// Bytes of committed entries that stay in memory.
    memory_bytes: u64,
    /// Raises `memory_bytes` to this fraction (1/n) of the state's memory, if that is more.
    memory_part: u64,
    /// Bytes of the log after which a snapshot is taken.
    log_bytes_max: u64,
    /// The work of applying the log after which a snapshot is taken ([`Config::replay_work_max`]).
    replay_work_max: u64,
    bytes_max: u64,
    /// The disk of this server is full, so it keeps no log for other servers.
    is_disk_short: bool,
    /// The writes that the disk has not synced yet, with the bytes of their entries, and the sum of those
    /// bytes.
    unsynced: VecDeque<(WriteId, u64)>,
    unsynced_bytes: u64,
    /// The applied index at the end of the last step. Entries of the current step stay in memory, so that an
    /// observer can see everything that was committed since the last step.
    pub(super) applied_before: Index,
    removal: Option<Removal>,
    /// For each follower that needs a snapshot, the index of the snapshot that it is receiving or was
    /// offered.
    fetched: BTreeMap<NodeId, Index>,
    vain: VainTransfers,
}

/// Snapshots that were of no use for a follower, because the entries after the snapshot were gone before the
/// follower had received it. Such snapshots are counted until all followers have caught up.
#[derive(Debug, Default)]
struct VainTransfers {
    count: u32,
    /// The newest of these snapshots.
    last: Index,
}

/// Entries that may leave, because a snapshot covers them.
#[derive(Clone, Copy, Debug)]
struct Removal {
    compaction: Compaction,
    /// The index up to which the disk was told to delete entries.
    on_disk: Option<Index>,
}

impl LogRetention {
    pub(super) fn new(config: &Config, restored: &Restored) -> Self {
        let Config { log_bytes_max, log_tail_bytes, log_memory_bytes, log_memory_part, .. } = *config;
        let replay_work_max = config.replay_work_max;
        let mut marks = LogMarks::new(log_tail_bytes, log_bytes_max, restored.base.index);
        let is_covered = |index: Index| index <= restored.snapshot.index;
        let covered = restored.entries.iter().take_while(|entry| is_covered(entry.position.index));
        covered.for_each(|entry| marks.add(entry.position.index, entry.cost()));
        Self {
            marks,
            memory_bytes: log_memory_bytes.max(log_tail_bytes),
            memory_part: log_memory_part.max(1),
            log_bytes_max,
            replay_work_max,
            bytes_max: log_bytes_max.saturating_mul(HELD_LOGS_MAX).saturating_add(log_tail_bytes),
            is_disk_short: false,
            unsynced: VecDeque::new(),
            unsynced_bytes: 0,
            applied_before: restored.snapshot.index,
            removal: None,
            fetched: BTreeMap::new(),
            vain: VainTransfers::default(),
        }
    }

    /// The size and work of the log after which a snapshot is taken. `data` is the accounted memory.
    fn log_max(&self, data: u64) -> LogCost {
        let part = if self.is_disk_short { LOG_PART_WHEN_SHORT } else { 1 };
        let work = self.replay_work_max.max(data / DATA_BYTES_PER_WORK);
        LogCost { bytes: self.log_bytes_max / part, work }
    }

    /// Records that this write is handed to the disk.
    pub(super) fn given(&mut self, write: WriteId, entries: &[Entry]) {
        let bytes = entries.iter().map(|entry| entry.cost() as u64).sum();
        // Writes without entries would pile up here while the disk hangs.
        if bytes > 0 {
            self.unsynced.push_back((write, bytes));
            self.unsynced_bytes += bytes;
        }
    }

    /// Records that this write and all earlier writes are synced.
    pub(super) fn synced(&mut self, write: WriteId) {
        while let Some((_, bytes)) = self.unsynced.pop_front_if(|(given, _)| *given <= write) {
            self.unsynced_bytes -= bytes;
        }
    }

    pub(super) fn applied(&mut self, index: Index, bytes: usize) {
        self.marks.add(index, bytes);
    }

    /// Records that a follower is receiving the snapshot of this index.
    pub(super) fn fetches(&mut self, follower: NodeId, snapshot: Index) {
        self.fetched.insert(follower, snapshot);
    }

    /// Counts a useless transfer: a follower has requested this snapshot, but the log after the snapshot is
    /// already gone.
    pub(super) fn refused(&mut self, snapshot: Index) {
        if snapshot > self.vain.last {
            self.vain = VainTransfers { count: self.vain.count + 1, last: snapshot };
        }
    }

    /// The most bytes to which the log may grow for followers. `data` is the memory of the state, and
    /// `data_max` its limit; 0 = none.
    fn held_bytes_max(&self, data: u64, data_max: u64) -> u64 {
        let part = HELD_PART.checked_shr(self.vain.count).unwrap_or(0).max(HELD_PART_AT_LAST);
        // A server with full memory has room only for the usual fraction, `HELD_PART`.
        let room =
            if data_max == 0 { u64::MAX } else { (data_max + data_max / HELD_PART).saturating_sub(data) };
        self.bytes_max.max(data / HELD_PART).max((data / part).min(room))
    }

    /// The index before the first entry that this follower still needs, if it is known. A follower that needs
    /// a snapshot needs the entries after that snapshot. The snapshot that the follower is receiving counts
    /// if it is still useful, and otherwise the snapshot that will be offered.
    fn needed_after(
        &self,
        (id, progress): (NodeId, &Progress),
        now_tick: u64,
        (base, offered): (Index, Option<Index>),
    ) -> Option<Index> {
        match progress.state() {
            ProgressState::Snapshot => {
                let fetched = self.fetched.get(&id).copied().filter(|fetched| *fetched >= base);
                let index = fetched.or(offered)?;
                is_heard(progress, now_tick, FETCHING_SILENT_MS).then_some(index)
            }
            ProgressState::Probe | ProgressState::Replicate => {
                is_heard(progress, now_tick, SILENT_MS).then_some(progress.match_index())
            }
        }
    }
}

fn is_heard(progress: &Progress, now_tick: u64, silent_ms: u64) -> bool {
    (now_tick - progress.heard_tick()) * TICK_MS < silent_ms
}

impl Group {
    /// The size and work of the log after which a snapshot is taken.
    pub(super) fn log_max(&self) -> LogCost {
        let LogCost { bytes, work } = self.retention.log_max(self.machine.memory().total());
        // A snapshot during the replay of the log would only slow the replay down.
        LogCost { bytes, work: if self.has_caught_up() { work } else { u64::MAX } }
    }

    /// Records whether the disk of this server is full.
    pub(crate) fn note_disk(&mut self, is_short: bool) {
        if std::mem::replace(&mut self.retention.is_disk_short, is_short) && !is_short {
            self.transfers.space_freed();
        }
    }

    /// Bytes of committed entries that this server's disk has not synced.
    pub(crate) fn unsynced_bytes(&self) -> u64 {
        self.retention.unsynced_bytes.saturating_sub(self.node.uncommitted_bytes() as u64)
    }

    /// Records that a snapshot is offered to a follower. A follower that is already receiving a snapshot
    /// finishes that snapshot first.
    pub(super) fn note_offer(&mut self, envelope: &Envelope) {
        let Body::InstallSnapshot { last } = &envelope.message.body else { return };
        let base = self.node.base().index;
        let held = self.retention.fetched.entry(envelope.to).or_insert(last.index);
        if *held < base {
            *held = last.index;
        }
    }

    /// Begins to remove the entries that a durable snapshot covers, except for the tail and what followers
    /// need.
    pub(super) fn compact(&mut self, snapshot: Position, out: &mut Outbox) {
        let tail = self.retention.marks.tail_start(snapshot.index);
        // On a full disk, no tail is kept. Followers that are slightly behind get a snapshot instead.
        let through = if self.retention.is_disk_short { snapshot.index } else { tail };
        let covered = self.node.base().index.min(snapshot.index);
        self.step(Input::Compact { snapshot, through: covered }, out);
        let compaction = Compaction { snapshot, through };
        self.retention.removal = Some(Removal { compaction, on_disk: None });
        self.trim(out);
    }

    /// Removes one slice of the entries that a snapshot covers from memory. When all covered entries have
    /// left memory, the disk may delete them too.
    pub(super) fn trim(&mut self, out: &mut Outbox) {
        let Some(Removal { compaction: Compaction { snapshot, through: all }, on_disk }) =
            self.retention.removal
        else {
            return;
        };
        let base = self.node.base().index;
        // On a full disk, nothing is kept for followers either.
        let floor = if self.retention.is_disk_short { all } else { self.floor() };
        let goal = all.min(floor).max(base);
        let through = self.slice(base, goal, u64::MAX);
        if through > base {
            self.step(Input::Compact { snapshot, through }, out);
        }
        if through < goal {
            return;
        }
        // More entries may have left memory than the disk may delete.
        let through = through.min(all);
        if on_disk != Some(through) {
            out.actions.compact = Some(Compaction { snapshot, through });
        }
        self.retention.removal = (goal < all)
            .then_some(Removal { compaction: Compaction { snapshot, through: all }, on_disk: Some(through) });
    }

    /// Removes one slice of entries from memory that are applied and durable, but keeps the tail and what
    /// followers need. Does nothing while this server does not know whether its state is correct: it sends no
    /// snapshots then, so followers need the log.
    pub(super) fn forget(&mut self, out: &mut Outbox) {
        let committed = self.node.log_bytes() - self.node.uncommitted_bytes();
        let kept =
            self.retention.memory_bytes.max(self.machine.memory().total() / self.retention.memory_part);
        let excess = (committed as u64).saturating_sub(kept);
        if excess == 0 || self.is_in_doubt() && !self.has_diverged() {
            return;
        }
        let base = self.node.base().index;
        let goal = self.applied_and_durable().min(self.floor()).max(base);
        let through = self.slice(base, goal, excess);
        if through > base {
            self.step(Input::Forget { through }, out);
        }
    }

    fn applied_and_durable(&self) -> Index {
        sabotage!(applied_and_durable(self.retention.applied_before));
        self.retention.applied_before.min(self.node.durable())
    }

    /// Requests a snapshot if a connected follower needs entries that have left memory, and no snapshot
    /// covers all of them.
    pub(super) fn snapshot_for_lagging(&mut self) {
        sabotage!(snapshot_for_lagging());
        let is_covered = self.node.snapshot().index >= self.node.base().index;
        if is_covered || !self.transfers.may_take_for_laggard(self.uptime_ms) {
            return;
        }
        let Some(followers) = self.node.progress() else { return };
        let now_tick = self.node.ticks();
        let waits =
            |of: &Progress| of.state() == ProgressState::Snapshot && is_heard(of, now_tick, SILENT_MS);
        if followers.values().any(waits) {
            self.transfers.ask();
        }
    }

    /// Resets the count of useless transfers once all followers have caught up. Called on each tick.
    pub(super) fn note_caught_up(&mut self) {
        if self.retention.vain.count == 0 {
            return;
        }
        let (commit, now_tick) = (self.node.commit(), self.node.ticks());
        let lags = |of: &Progress| {
            let has_all = of.state() == ProgressState::Replicate && of.next_index() > commit;
            !has_all && is_heard(of, now_tick, FETCHING_SILENT_MS)
        };
        if !self.node.progress().is_some_and(|followers| followers.values().any(lags)) {
            self.retention.vain.count = 0;
        }
    }

    /// Entries after this index are kept for followers.
    fn floor(&self) -> Index {
        let all = Index(u64::MAX);
        let bytes_max = self.retention.held_bytes_max(self.machine.memory().total(), self.memory_limit.own);
        let followers = self.node.progress().filter(|_| self.node.log_bytes() as u64 <= bytes_max);
        let Some(followers) = followers else { return all };
        let (base, now_tick) = (self.node.base().index, self.node.ticks());
        let snapshots = [Some(self.node.snapshot().index), self.transfers.taking()];
        let offered = snapshots.into_iter().flatten().find(|&index| index >= base);
        let needed = followers
            .iter()
            .filter_map(|(&id, of)| self.retention.needed_after((id, of), now_tick, (base, offered)));
        // A follower whose next entry is already gone needs a snapshot anyway.
        needed.filter(|&after| after >= base && after > Index::ZERO).min().unwrap_or(all)
    }

    /// The last index of the next slice: after `base`, up to `goal`, and not much more than `enough` bytes.
    fn slice(&self, base: Index, goal: Index, enough: u64) -> Index {
        let (mut through, mut bytes) = (base, 0);
        for entry in self.node.entries_after(base).take(SLICE_ENTRIES_MAX) {
            let is_enough = bytes as u64 >= enough;
            bytes += entry.cost();
            if is_enough || entry.position.index > goal || bytes > SLICE_BYTES_MAX && through > base {
                break;
            }
            through = entry.position.index;
        }
        through
    }
}
