//! When a snapshot is due, and how long log entries stay in memory and on disk.
//!
//! **Memory** keeps the entries that are not committed or not durable here, and the latest entries before
//! them. Any other entry is read from the disk when it is needed (`log_reads`).
//!
//! **The disk** keeps all entries that no snapshot covers, and a short tail before the snapshot. As far as it
//! has room (`log_room`), it also keeps covered entries for others:
//!
//! | for | entries |
//! |---|---|
//! | a follower that is away | the end of the log, up to the size of the data. For more, a snapshot is cheaper. Followers keep these entries too, because they may lead next. |
//! | a follower that catches up | what that follower needs (`catch_up`) |
//! | the child of a split | what the child has not followed yet. After the split's `Commit`, even without room |
//! | the archive | what is not stored yet, up to [`Group::held_bytes_max`] |
//!
//! A new server would replay a log that still has its first entry, which takes far longer than loading a
//! snapshot. So that entry is given up as soon as a snapshot covers a long log.
//!
//! A snapshot is due when the uncovered entries are as large as the data, or would take too long to apply
//! after a restart. So a snapshot adds at most one written byte to each byte of the log, at any size.
//!
//! Entries leave in slices. Freeing or deleting gigabytes at once would block the main loop or the syncs of
//! the log.

use std::collections::VecDeque;

use quorate_raft::{Entry, Index, Input, Position, Restored, WriteId};

use super::Group;
use crate::config::Config;
use crate::event::{Compaction, Outbox};
use crate::status::ArchiveStatus;
use crate::transfer::LogCost;

/// While the disk is full, a snapshot is taken after this fraction (1/n) of the usual log size, to free
/// space.
const LOG_PART_WHEN_SHORT: u64 = 8;
/// A snapshot is worth its cost only when applying the log needs at least one unit of work for each
/// `DATA_BYTES_PER_WORK` bytes of the state. Writing the snapshot takes about a tenth of that work, so a
/// large state is not written too often.
const DATA_BYTES_PER_WORK: u64 = 5;
/// A snapshot is quicker than a log that has a unit of work for this many bytes of data. It is measured with
/// large values, whose work is overestimated most.
const WRITTEN_BYTES_PER_WORK: u64 = 20;
/// A new snapshot is not worth its cost before a transfer, or at a stop, if the log has less than this
/// fraction (1/n) of [`Config::replay_work_max`].
const TRANSFER_WORK_PART: u64 = 10;
const STOP_WORK_PART: u64 = 200;
/// With little data, a follower or the archive may still be behind by this multiple of `--log-max`.
const HELD_LOGS_MAX: u64 = 2;
/// Loading a snapshot is about this many times faster than replaying a log of the same size.
const LOADING_SPEEDUP: u64 = 4;
/// The most entries that are dropped from memory in one tick.
const SLICE_ENTRIES_MAX: usize = 4_096;
/// The most bytes of entries that are dropped from memory in one tick. A single larger entry is allowed.
const SLICE_BYTES_MAX: usize = 8 << 20;
/// Milliseconds between two deletions from the disk.
const TRIM_EVERY_MS: u64 = 100;
/// Bytes of entries after which one deletion from the disk ends: a segment of the usual size.
const TRIM_BYTES: u64 = quorate_storage::SEGMENT_BYTES_DEFAULT;
/// Stands for an index after which nothing has to be kept.
const KEEP_NOTHING: Index = Index(u64::MAX);

/// Decides which log entries may be dropped from memory, and which may be deleted from the disk.
#[derive(Debug)]
pub(super) struct LogRetention {
    /// [`Config::log_memory_bytes`].
    pub(super) memory_bytes: u64,
    /// [`Config::log_tail_bytes`].
    tail_bytes: u64,
    /// [`Config::log_bytes_max`].
    log_bytes_max: u64,
    /// [`Config::replay_work_max`].
    replay_work_max: u64,
    /// [`Config::log_grows`].
    log_grows: bool,
    /// [`Config::log_tail_grows`].
    tail_grows: bool,
    /// The disk of this server is full, so it keeps no log for other servers.
    is_disk_short: bool,
    /// The writes that the disk has not synced yet, with the bytes of their entries, and the sum of those
    /// bytes.
    unsynced: VecDeque<(WriteId, u64)>,
    unsynced_bytes: u64,
    /// What the disk was last told to delete, and when that was last considered.
    trimmed: (Compaction, u64),
    archived: Archived,
}

/// Translates the progress of the archive, which is a replicated time, into an index.
#[derive(Debug, Default)]
struct Archived {
    /// The archive contains the entries up to this index.
    index: Index,
    /// A later index and its time. It replaces `index` once the archive has passed that time.
    next: (Index, u64),
}

impl LogRetention {
    pub(super) fn new(config: &Config, restored: &Restored) -> Self {
        let through = restored.start().index;
        Self {
            memory_bytes: config.log_memory_bytes,
            tail_bytes: config.log_tail_bytes,
            log_bytes_max: config.log_bytes_max,
            replay_work_max: config.replay_work_max,
            log_grows: config.log_grows,
            tail_grows: config.log_tail_grows,
            is_disk_short: false,
            unsynced: VecDeque::new(),
            unsynced_bytes: 0,
            trimmed: (Compaction { snapshot: restored.snapshot, through }, 0),
            archived: Archived::default(),
        }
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
}

impl Group {
    /// The accounted memory, which also serves as an estimate for the size of a snapshot.
    pub(crate) fn data_bytes(&self) -> u64 {
        self.machine.memory().total()
    }

    /// The size and work of the log after which a snapshot is taken.
    pub(super) fn log_max(&self) -> LogCost {
        let LogRetention { log_bytes_max, replay_work_max, log_grows, is_disk_short, .. } = self.retention;
        let data = self.data_bytes();
        // The file of a running transfer would stay on disk beside the new snapshot.
        let is_postponed = log_grows && !is_disk_short && self.catch_ups.transfers().next().is_some();
        let bytes = match (is_disk_short, log_grows) {
            (true, _) => log_bytes_max / LOG_PART_WHEN_SHORT,
            (false, false) => log_bytes_max,
            (false, true) if is_postponed => log_bytes_max.max(self.log_room_bytes()),
            (false, true) => log_bytes_max.max(data.min(self.log_room_bytes())),
        };
        // A snapshot during the replay of the log would only slow the replay down.
        let counts_work = self.has_caught_up() && !is_postponed;
        LogCost {
            bytes,
            work: if counts_work { replay_work_max.max(data / DATA_BYTES_PER_WORK) } else { u64::MAX },
        }
    }

    /// Whether a transfer should begin with a new snapshot: the entries after the present one take much of
    /// the disk's room, or the receiver would need much longer for them than this server needs for a
    /// snapshot.
    pub(super) fn is_snapshot_too_old(&self) -> bool {
        let uncovered = self.node.outline().bytes_after(self.node.snapshot().index);
        let is_large = uncovered > self.retention.log_bytes_max.max(self.log_room_bytes() / 2);
        self.retention.log_grows && (is_large || self.is_replay_slow(TRANSFER_WORK_PART))
    }

    /// Whether the next start would take so long that writing a snapshot first saves time.
    pub(super) fn is_start_slow(&self) -> bool {
        self.is_replay_slow(STOP_WORK_PART)
    }

    fn is_replay_slow(&self, part: u64) -> bool {
        let snapshot_work = self.data_bytes() / WRITTEN_BYTES_PER_WORK;
        self.transfers.uncovered_work() > snapshot_work.max(self.retention.replay_work_max / part)
    }

    /// What a stopped server deletes after its last snapshot. It keeps nothing for servers that are away,
    /// because its next start would have to read all of that.
    pub(super) fn last_compaction(&self, snapshot: Position) -> Compaction {
        sabotage!(last_compaction(self.machine.applied_position()));
        let (kept_after, _) = self.kept_after(snapshot.index, None);
        Compaction { snapshot, through: kept_after.min(snapshot.index) }
    }

    /// The most bytes by which the archive or a follower may fall behind before the log stops keeping its
    /// entries.
    pub(super) fn held_bytes_max(&self) -> u64 {
        let LogRetention { log_bytes_max, tail_bytes, .. } = self.retention;
        log_bytes_max.saturating_mul(HELD_LOGS_MAX).saturating_add(tail_bytes).max(self.data_bytes())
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

    /// Begins to remove the entries that a durable snapshot covers.
    pub(super) fn compact(&mut self, snapshot: Position, out: &mut Outbox) {
        self.step(Input::Compact { snapshot, through: Index::ZERO }, out);
        self.room.settle(self.uptime_ms);
        self.trim(out);
    }

    /// Removes one slice of the entries that the snapshot covers, and that no other server needs.
    pub(super) fn trim(&mut self, out: &mut Outbox) {
        let (snapshot, (before, before_ms)) = (self.node.snapshot(), self.retention.trimmed);
        let is_due = snapshot != before.snapshot || self.uptime_ms >= before_ms + TRIM_EVERY_MS;
        // A snapshot from another server can be ahead of the state, if the log had its entries already.
        if !is_due || snapshot.index > self.machine.applied() {
            return;
        }
        self.follow_archive();
        let (outline, start) = (self.node.outline(), self.node.start().index);
        let slice_end = outline.tail_start(outline.bytes_after(start).saturating_sub(TRIM_BYTES));
        let has_others = self.node.membership().members().len() > 1;
        let for_absent =
            (self.retention.tail_grows && has_others).then(|| outline.tail_start(self.data_bytes()));
        let (kept_after, lacks_room) = self.kept_after(snapshot.index, for_absent);
        let through_min = if self.is_snapshot_quicker() { start.max(Index(1)) } else { start };
        let through = kept_after.min(slice_end).max(through_min).min(snapshot.index);
        let compaction = Compaction { snapshot, through };
        self.retention.trimmed = (compaction, self.uptime_ms);
        if compaction != before {
            self.step(Input::Compact { snapshot, through }, out);
            out.actions.compact = Some(deleted(compaction));
            if lacks_room {
                self.room.settle(self.uptime_ms);
            }
        }
    }

    /// Whether a new server would load the snapshot much sooner than it would replay the entries before it.
    fn is_snapshot_quicker(&self) -> bool {
        let outline = self.node.outline();
        let covered =
            outline.bytes_after(self.node.start().index) - outline.bytes_after(self.node.snapshot().index);
        self.retention.tail_grows
            && covered > self.retention.memory_bytes.max(self.data_bytes() / LOADING_SPEEDUP)
    }

    /// The index after which the disk keeps all entries, and whether it would keep more if it had room.
    /// Servers that are away need the entries after `for_absent`.
    fn kept_after(&self, snapshot: Index, for_absent: Option<Index>) -> (Index, bool) {
        let (kept_after, lacks_room) = self.fitting_after(snapshot, for_absent);
        // A child that has not taken over yet could never serve without these entries.
        let is_committed = self.machine.split_attempt().is_some_and(|attempt| attempt.commit.is_some());
        let for_child = self.machine.needed_by_child_after().filter(|_| is_committed);
        (for_child.map_or(kept_after, |needed| needed.min(kept_after)), lacks_room)
    }

    fn fitting_after(&self, snapshot: Index, for_absent: Option<Index>) -> (Index, bool) {
        if self.retention.is_disk_short {
            return (KEEP_NOTHING, true);
        }
        let outline = self.node.outline();
        let uncovered = outline.bytes_after(snapshot);
        let tail = outline.tail_start(uncovered.saturating_add(self.retention.tail_bytes));
        let for_archive = self
            .archived_ms()
            .map(|_| self.retention.archived.index.max(outline.tail_start(self.held_bytes_max())));
        let wanted =
            [for_absent, for_archive, self.catch_ups.needed_after(), self.machine.needed_by_child_after()]
                .into_iter()
                .flatten()
                .min();
        let (wanted, fitting) = (wanted.unwrap_or(KEEP_NOTHING), outline.tail_start(self.log_room_bytes()));
        (tail.min(wanted.max(fitting)), wanted < fitting)
    }

    /// The replicated time up to which the archive is stored; `None` if no archiver follows this cluster.
    fn archived_ms(&self) -> Option<u64> {
        match self.archive_status()? {
            ArchiveStatus::Remembered { stored_ms } | ArchiveStatus::Heard { stored_ms, .. } => {
                Some(stored_ms)
            }
            ArchiveStatus::Inherited => None,
        }
    }

    fn follow_archive(&mut self) {
        let (stored_ms, archived) = (self.archived_ms(), &mut self.retention.archived);
        if stored_ms.is_some_and(|stored_ms| stored_ms > archived.next.1) {
            let next = (self.machine.applied(), self.machine.now_ms());
            *archived = Archived { index: archived.next.0, next };
        }
    }

    /// Removes one slice of the entries from memory that are committed and durable, but keeps the latest
    /// entries.
    pub(super) fn forget(&mut self, out: &mut Outbox) {
        let committed = self.node.log_bytes() - self.node.uncommitted_bytes();
        let excess = (committed as u64).saturating_sub(self.retention.memory_bytes);
        let (base, goal) = (self.node.base().index, self.committed_and_durable());
        let (mut through, mut bytes) = (base, 0);
        for entry in self.node.entries_after(base).take(SLICE_ENTRIES_MAX) {
            let is_enough = bytes as u64 >= excess;
            bytes += entry.cost();
            if is_enough || entry.position.index > goal || bytes > SLICE_BYTES_MAX && through > base {
                break;
            }
            through = entry.position.index;
        }
        if through > base {
            self.step(Input::Forget { through }, out);
        }
    }

    fn committed_and_durable(&self) -> Index {
        sabotage!(committed_and_durable(self.node.commit()));
        self.node.commit().min(self.node.durable())
    }
}

/// What the disk may delete: nothing that consensus still counts as a part of the log.
fn deleted(compaction: Compaction) -> Compaction {
    sabotage!(deleted(compaction));
    compaction
}
