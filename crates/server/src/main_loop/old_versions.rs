//! Bounds the memory of old versions. While a snapshot is written, each change of the state copies what the
//! snapshot still needs: one `SPOP` frees a few bytes, and copies a kilobyte. The memory limit does not count
//! those copies, because they differ between the servers.
//!
//! So a snapshot gets *room*: the bytes by which the process may grow until the snapshot ends. The server
//! pauses applying the log while it has grown by more than it may. Half of the room is allowed at once, and
//! the other half in step with the snapshot. So the pauses are short, unless one write copies very much.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crate::server::Server;
use crate::system_memory::{SystemMemory, allocated_bytes, resident_bytes};
use crate::watch::memory::GROWTH_BYTES_PER_MS;

/// A server is *short* if its headroom is below this fraction (1/n) of the memory. Old versions stay away
/// from that, because overwrites are refused without headroom.
const MARGIN_PART: u64 = 32;
/// Old versions are expected to fill this fraction of the gaps in the allocator. Earlier snapshots have
/// usually left those gaps.
const GAPS_PART: (u64, u64) = (3, 4);
/// The shortest time between two looks at the allocator, each of which takes some microseconds.
const LOOK_MS_MIN: u64 = 1;

/// How much a process may have allocated while it writes a snapshot.
#[derive(Clone, Copy, Debug)]
struct Allowance {
    /// The allocated bytes when the snapshot began.
    before_bytes: u64,
    room_bytes: u64,
    /// The expected size of the snapshot.
    snapshot_bytes: u64,
}

impl Allowance {
    /// The most allocated bytes when this much of the snapshot is written.
    fn bytes(self, written_bytes: u64) -> u64 {
        let half = self.room_bytes / 2;
        let progress = (written_bytes as f64 / self.snapshot_bytes.max(1) as f64).min(1.0);
        self.before_bytes + half + (half as f64 * progress) as u64
    }
}

/// The room of a snapshot, if the server has this headroom and these gaps. A server that is short still
/// gets some, or it could not delete.
fn room_bytes(margin_bytes: u64, left_bytes: u64, gap_bytes: u64) -> u64 {
    if left_bytes < margin_bytes {
        return margin_bytes / 2;
    }
    (left_bytes + gap_bytes / GAPS_PART.1 * GAPS_PART.0)
        .saturating_sub(2 * margin_bytes)
        .max(margin_bytes / 2)
}

/// Watches the memory during one snapshot.
#[derive(Debug)]
pub(super) struct OldVersions {
    allowance: Allowance,
    /// The headroom below which the server is short. `None` once the allowance is that of a short server.
    margin_bytes: Option<u64>,
    next_look: Instant,
    /// During a pause: the time of the last look.
    paused_at: Option<Instant>,
}

impl OldVersions {
    /// `None` if this server does not watch the memory of its machine.
    pub(super) fn begin(server: &Server, snapshot_bytes: u64) -> Option<Self> {
        let memory = (server.memory_bytes_max() != 0).then(SystemMemory::read)?;
        // The servers of the other groups on this machine may write their snapshots at the same time.
        let groups = u64::from(server.process.groups_here.get());
        let left_bytes = memory.left_bytes()? / groups;
        let margin_bytes = memory.total_bytes() / MARGIN_PART / groups;
        let before_bytes = allocated_bytes();
        let gap_bytes = resident_bytes().saturating_sub(server.process.resident_at_start + before_bytes);
        let room_bytes = room_bytes(margin_bytes, left_bytes, gap_bytes);
        Some(Self {
            allowance: Allowance { before_bytes, room_bytes, snapshot_bytes },
            margin_bytes: (left_bytes >= margin_bytes).then_some(margin_bytes),
            next_look: Instant::now(),
            paused_at: None,
        })
    }

    /// Called before each step. Returns whether applying must pause, if that has changed.
    pub(super) fn look(&mut self, server: &Server) -> Option<bool> {
        let now = Instant::now();
        // The gaps have not fitted, or other processes have taken the memory.
        let left_bytes = server.process.memory_left.get().unwrap_or(u64::MAX);
        if let Some(margin_bytes) = self.margin_bytes.take_if(|margin_bytes| left_bytes < *margin_bytes) {
            self.allowance.before_bytes = allocated_bytes();
            self.allowance.room_bytes = room_bytes(margin_bytes, left_bytes, 0);
            self.next_look = now;
        }
        if now < self.next_look {
            return None;
        }
        let allowed = self.allowance.bytes(server.replica.snapshot_written.load(Ordering::Relaxed));
        let unused = allowed.saturating_sub(allocated_bytes());
        self.next_look = now + Duration::from_millis((unused / GROWTH_BYTES_PER_MS / 2).max(LOOK_MS_MIN));
        let must_pause = unused == 0;
        let before = std::mem::replace(&mut self.paused_at, must_pause.then_some(now));
        if let Some(since) = before {
            let paused_us = &server.figures.counters.snapshot_paused_us;
            paused_us.set(paused_us.get() + (now - since).as_micros() as u64);
        }
        (must_pause != before.is_some()).then_some(must_pause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_room_leaves_some_headroom_and_counts_gaps_unless_the_server_is_short() {
        assert_eq!([1_000, 150, 0].map(|left| room_bytes(100, left, 0)), [800, 50, 50]);
        assert_eq!([1_000, 150, 99].map(|left| room_bytes(100, left, 400)), [1_100, 250, 50]);
    }

    #[test]
    fn half_of_the_room_is_allowed_at_once_and_the_rest_as_the_snapshot_advances() {
        let allowance = Allowance { before_bytes: 5_000, room_bytes: 800, snapshot_bytes: 4_000 };
        assert_eq!([0, 1_000, 4_000, 9_000].map(|it| allowance.bytes(it)), [5_400, 5_500, 5_800, 5_800]);
        assert_eq!(Allowance { snapshot_bytes: 0, ..allowance }.bytes(0), 5_400);
    }
}
