//! Servers that are far behind. The leader keeps its log for a follower that receives a snapshot or works
//! through a backlog; otherwise, the follower would find that the entries after its snapshot are gone, and
//! would start again.
//!
//! Clients are slowed down only for a server that has just joined or started (`pacing.rs`).
//! If a server cannot catch up, the reason is reported as a [`Shortfall`].

use std::collections::BTreeMap;

use quorate_raft::{Index, NodeId, Outline, Progress, ProgressState};

use super::Group;
use crate::event::TICK_MS;
use crate::status::Shortfall;

/// Milliseconds of silence after which the leader no longer keeps entries for a follower.
const SILENT_MS: u64 = 1_000;
/// Milliseconds for which a follower that catches up after a snapshot may stall. Long enough for a restart.
const STALL_MS: u64 = 30_000;
/// A follower requests no piece of a snapshot while the leader writes or verifies the file, and while the
/// follower loads the rest. The leader waits as long as these steps would take at this speed, in bytes of
/// data per millisecond.
const SLOW_BYTES_PER_MS: u64 = 10_000;
/// The length of a *window*, in milliseconds: the period over which the speed of a server is compared with
/// the rate of the clients' writes.
const WINDOW_MS: u64 = 5_000;

/// What this server knows about followers that are behind, and about its own backlog.
#[derive(Debug, Default)]
pub(super) struct CatchUps {
    /// Empty unless this server leads.
    followers: BTreeMap<NodeId, Follower>,
    /// When the current window began, and the last index of the log at that time.
    window: (u64, Index),
    own: OwnBacklog,
}

#[derive(Debug, Default)]
struct Follower {
    /// The log keeps the entries after this index for the follower.
    needed_after: Option<Index>,
    /// A snapshot before this index is not sent. Decided when the follower first asks for a snapshot.
    snapshot_min: Option<Index>,
    transfer: Option<Transfer>,
    /// The fewest bytes by which the follower was behind since its last transfer.
    least_behind: u64,
    /// Bytes by which the follower was behind when the window began.
    behind_before: u64,
    shortfall: Option<Shortfall>,
}

/// The snapshot that a follower is receiving or loading.
#[derive(Clone, Copy, Debug)]
struct Transfer {
    snapshot: Index,
    /// The highest offset that the follower has requested, and when it first did so.
    offset: u64,
    moved_ms: u64,
}

/// The committed entries that this server had not applied when the window began.
#[derive(Debug, Default)]
struct OwnBacklog {
    applied: Index,
    /// The replicated time of the state at `applied`.
    time_ms: u64,
    bytes: u64,
    shortfall: Option<Shortfall>,
}

/// The log and the limits with which the leader compares the progress of each follower.
struct Yardstick<'a> {
    outline: &'a Outline,
    now_ms: u64,
    now_tick: u64,
    /// The longest pause of a transfer, in milliseconds.
    patience_ms: u64,
    /// A backlog up to this size is normal.
    usual_bytes: u64,
    held_bytes_max: u64,
    room_bytes: u64,
    /// Bytes of entries that were added in the window that has just ended; `None` within a window.
    written_bytes: Option<u64>,
}

impl CatchUps {
    /// The index after which followers need the log.
    pub(super) fn needed_after(&self) -> Option<Index> {
        self.followers.values().filter_map(|follower| follower.needed_after).min()
    }

    /// The indexes of the snapshots of this leader that followers are receiving or loading.
    pub(super) fn transfers(&self) -> impl Iterator<Item = Index> {
        let served = self.followers.values().filter(|follower| follower.needed_after.is_some());
        served.filter_map(|follower| Some(follower.transfer?.snapshot))
    }

    /// The index of the snapshot that this follower is receiving or loading.
    pub(super) fn transfer_to(&self, id: NodeId) -> Option<Index> {
        let follower = self.followers.get(&id)?;
        follower.needed_after.and(follower.transfer).map(|transfer| transfer.snapshot)
    }

    /// Why a server cannot catch up, if there is such a server.
    pub(super) fn shortfall(&self) -> Option<Shortfall> {
        self.own.shortfall.or_else(|| self.followers.values().find_map(|follower| follower.shortfall))
    }

    /// Records that a follower requests a piece of the snapshot at this index.
    pub(super) fn fetches(&mut self, id: NodeId, snapshot: Index, offset: u64, now_ms: u64) {
        let Some(follower) = self.followers.get_mut(&id) else { return };
        if follower.transfer.is_none_or(|before| before.snapshot != snapshot || before.offset < offset) {
            follower.transfer = Some(Transfer { snapshot, offset, moved_ms: now_ms });
            (follower.needed_after, follower.least_behind) = (Some(snapshot), u64::MAX);
        }
    }
}

impl Follower {
    fn tick(&mut self, server: NodeId, progress: &Progress, by: &Yardstick<'_>) {
        let start = by.outline.start().index;
        let is_cut_off = self.needed_after.is_some_and(|after| after < start);
        let log_bytes = by.outline.bytes_after(start);
        // If the log is far below its size limit, then damage has removed the entries, not a lack of space.
        if is_cut_off && self.least_behind > by.usual_bytes && log_bytes >= by.room_bytes / 2 {
            self.shortfall = Some(Shortfall::Room { server, log_bytes, room_bytes: by.room_bytes });
        }
        let needed_after = match progress.state() {
            ProgressState::Snapshot => {
                let moving = self.transfer.filter(|transfer| by.now_ms - transfer.moved_ms < by.patience_ms);
                moving.map(|transfer| transfer.snapshot)
            }
            ProgressState::Probe | ProgressState::Replicate => self.follow_log(server, progress, by),
        };
        self.needed_after = needed_after.filter(|after| *after >= start);
    }

    /// Judges a follower that gets entries, and returns the index after which they are kept. A follower that
    /// keeps losing ground is given up once a new snapshot would be cheaper.
    fn follow_log(&mut self, server: NodeId, progress: &Progress, by: &Yardstick<'_>) -> Option<Index> {
        let behind = by.outline.bytes_after(progress.match_index());
        (self.snapshot_min, self.transfer) = (None, None);
        self.least_behind = self.least_behind.min(behind);
        let silent_ms_max = if self.least_behind > by.usual_bytes { STALL_MS } else { SILENT_MS };
        let is_heard = (by.now_tick - progress.heard_tick()) * TICK_MS < silent_ms_max;
        if let Some(written) = by.written_bytes {
            let is_known = is_heard && progress.state() == ProgressState::Replicate;
            let before = std::mem::replace(&mut self.behind_before, if is_known { behind } else { 0 });
            self.shortfall = (is_known && before > by.usual_bytes && behind > before).then(|| {
                let taken = written.saturating_sub(behind - before);
                Shortfall::speed(server, behind, (taken, WINDOW_MS), (written, WINDOW_MS))
            });
        }
        (is_heard && behind - self.least_behind <= by.held_bytes_max).then(|| progress.match_index())
    }
}

impl Group {
    /// Updates what the followers need, and whether they and this server catch up. Called on each tick.
    pub(super) fn tick_catch_ups(&mut self) {
        let (outline, now_ms) = (self.node.outline(), self.uptime_ms);
        let (since_ms, last_before) = self.catch_ups.window;
        let by = Yardstick {
            outline,
            now_ms,
            now_tick: self.node.ticks(),
            patience_ms: STALL_MS + self.data_bytes() / SLOW_BYTES_PER_MS,
            usual_bytes: self.usual_backlog_bytes(),
            held_bytes_max: self.held_bytes_max(),
            room_bytes: self.log_room_bytes(),
            written_bytes: (now_ms - since_ms >= WINDOW_MS).then(|| outline.bytes_after(last_before)),
        };
        let (all, followers) = (self.node.progress(), &mut self.catch_ups.followers);
        followers.retain(|id, _| all.is_some_and(|all| all.contains_key(id)));
        for (id, progress) in all.into_iter().flatten() {
            followers.entry(*id).or_default().tick(*id, progress, &by);
        }
        if by.written_bytes.is_some() {
            self.catch_ups.window = (now_ms, self.node.last().index);
            self.judge_own_backlog();
        }
    }

    pub(super) fn usual_backlog_bytes(&self) -> u64 {
        self.retention.memory_bytes
    }

    /// Checks whether this server applies the log more slowly than clients write it. The leader cannot see
    /// that, because the server acknowledges entries as soon as it has stored them. The timestamps show it: a
    /// server is too slow if it needs five seconds to apply what clients wrote in four.
    fn judge_own_backlog(&mut self) {
        let (outline, before) = (self.node.outline(), &self.catch_ups.own);
        let (applied, time_ms) = (self.machine.applied(), self.machine.now_ms());
        let bytes = outline.bytes_after(applied).saturating_sub(outline.bytes_after(self.node.commit()));
        let taken = outline.bytes_after(before.applied).saturating_sub(outline.bytes_after(applied));
        let advanced_ms = time_ms.saturating_sub(before.time_ms);
        let has_grown = before.bytes > self.usual_backlog_bytes() && bytes > before.bytes;
        let shortfall = (has_grown && (1..WINDOW_MS).contains(&advanced_ms))
            .then(|| Shortfall::speed(self.node.id(), bytes, (taken, WINDOW_MS), (taken, advanced_ms)));
        self.catch_ups.own = OwnBacklog { applied, time_ms, bytes, shortfall };
    }

    /// Whether a follower that asks for the snapshot at this index must wait for a newer snapshot, which is
    /// then requested. A follower waits for at most one snapshot, and not for a snapshot that has failed.
    pub(super) fn awaits_new_snapshot(&mut self, id: NodeId, snapshot: Index) -> bool {
        let next = self.transfers.taking().unwrap_or(self.machine.applied());
        let wanted = if self.is_snapshot_too_old() { next } else { Index::ZERO };
        let Some(follower) = self.catch_ups.followers.get_mut(&id) else { return false };
        if snapshot >= *follower.snapshot_min.get_or_insert(wanted) || follower.transfer.is_some() {
            return false;
        }
        let may_take = self.transfers.may_take(self.uptime_ms);
        if may_take && snapshot == self.node.snapshot().index {
            self.transfers.ask();
        }
        may_take || self.transfers.taking().is_some()
    }
}
