//! How large the log may become on this server's disk. Only a snapshot can shorten the log, so the log must
//! never take the space of the next snapshot, or of the entries that arrive while that snapshot is written.

use quorate_raft::{Body, Message};

use super::Group;
use crate::config::Config;
use crate::event::Outbox;

/// At least this fraction (1/n) of the data is expected in new entries while a snapshot is written.
const MEANWHILE_PART: u64 = 4;
/// This fraction (1/n) of `--log-max` is kept free for two segments of the log: the segment that is prepared
/// in advance, and the oldest segment, which can only be deleted whole.
const SEGMENTS_PART: u64 = 4;
/// Milliseconds after the order to delete files until the reports of free space are expected to show that.
const SETTLE_MS: u64 = 1_000;

/// The space that the log and the next snapshot share.
#[derive(Debug)]
pub(super) struct LogRoom {
    /// The free space plus what can be deleted for a snapshot, in bytes: the log, and the replaced snapshots
    /// that backups read. Unlimited until the disk has reported.
    capacity: u64,
    /// Bytes that stay free at any size of the data.
    fixed_bytes: u64,
    /// Bytes of entries that were applied while the latest snapshot was written.
    pub(super) meanwhile_bytes: u64,
    /// Reports before this uptime may still count deleted files.
    settled_ms: u64,
}

impl LogRoom {
    pub(super) fn new(config: &Config) -> Self {
        let fixed_bytes = config.disk_reserve_bytes.saturating_add(config.log_bytes_max / SEGMENTS_PART);
        Self { capacity: u64::MAX, fixed_bytes, meanwhile_bytes: 0, settled_ms: 0 }
    }

    /// Records that files are about to be deleted.
    pub(super) fn settle(&mut self, now_ms: u64) {
        self.settled_ms = now_ms + SETTLE_MS;
    }
}

impl Group {
    /// Records the free space of the disk. A report cannot lower the room while a snapshot is written,
    /// because that snapshot uses the space that was kept for it.
    pub(crate) fn note_free_space(&mut self, free_bytes: u64) {
        let replaced_bytes = self.backups.replaced_bytes(self.node.snapshot());
        let capacity = free_bytes.saturating_add(self.log_disk_bytes() + replaced_bytes);
        let is_steady = self.transfers.taking().is_none() && self.uptime_ms >= self.room.settled_ms;
        self.room.capacity = if is_steady { capacity } else { capacity.max(self.room.capacity) };
    }

    /// Closes replaced snapshots if the next snapshot needs their space. Otherwise that snapshot would fail,
    /// and the log would grow until writes are refused.
    pub(super) fn make_room_for_snapshot(&mut self, out: &mut Outbox) {
        let (log_bytes, room_bytes) = (self.log_disk_bytes(), self.log_room_bytes());
        // A snapshot stays open for some time after its transfer.
        if log_bytes + self.data_bytes() > room_bytes {
            self.transfers.close_served(self.catch_ups.transfers().collect(), out);
        }
        if log_bytes + self.backups.replaced_bytes(self.node.snapshot()) > room_bytes {
            self.end_replaced_backups(out);
        }
    }

    /// Whether this follower must ignore a message until its snapshot is written. The space that is kept for
    /// new entries meanwhile is not enough for a backlog, which arrives faster than clients write. The leader
    /// treats the entries as lost, and sends them again.
    ///
    /// Entries that a client may wait for are never ignored: the latest entries, and all entries while this
    /// server has requests of its own clients.
    pub(super) fn lacks_room_for(&self, message: &Message) -> bool {
        let Body::Append { run, commit } = &message.body else { return false };
        let is_backlog = run.last().index < *commit && !run.entries().is_empty();
        is_backlog
            && self.transfers.taking().is_some()
            && self.log_disk_bytes() > self.log_room_bytes()
            && self.has_nothing_in_flight()
    }

    /// The size of all entries on disk.
    pub(crate) fn log_disk_bytes(&self) -> u64 {
        self.node.outline().bytes_after(self.node.start().index)
    }

    /// The most bytes that the log may have.
    pub(super) fn log_room_bytes(&self) -> u64 {
        let LogRoom { capacity, fixed_bytes, meanwhile_bytes, .. } = self.room;
        let data = self.data_bytes();
        capacity.saturating_sub(fixed_bytes).saturating_sub(data + meanwhile_bytes.max(data / MEANWHILE_PART))
    }
}
