//! After a start, a server replays the log after its snapshot. That can take seconds, during which the server
//! cannot answer.

use quorate_raft::Index;

use super::Group;
use crate::command::ReplyError;
use crate::event::TICK_MS;

/// The longest replay, in milliseconds, for which requests wait. During a longer replay, clients should use
/// another server at once.
const REPLAY_WAIT_MS: u64 = 500;
/// The most milliseconds by which the latest applied entry may be older than the latest received entry, for a
/// server to count as caught up. Under steady load, some entries are always left.
pub(super) const CAUGHT_UP_MS: u64 = REPLAY_WAIT_MS;

/// The replay of the log.
#[derive(Debug)]
pub(super) struct Replay {
    /// The last entry that the snapshot covers.
    from: Index,
    /// When the replay began.
    since_ms: Option<u64>,
    is_over: bool,
}

impl Replay {
    pub(super) fn new(from: Index) -> Self {
        Self { from, since_ms: None, is_over: false }
    }
}

impl Group {
    /// Whether committed entries wait to be applied, in memory or on disk.
    pub(super) fn has_backlog(&self) -> bool {
        let on_disk = self.node.commit().min(self.node.base().index);
        self.apply_slice.has_more
            || self.node.applied() < on_disk.min(self.node.apply_until().unwrap_or(on_disk))
    }

    /// Tracks the progress of the replay. Called at the end of each step, because a replay is long only if
    /// entries are left then.
    pub(super) fn note_replay(&mut self) {
        // The time for which a child has followed its parent must not make its clients wait afterwards.
        if self.machine.following().is_some() {
            self.replay.from = self.machine.applied();
            return;
        }
        // The other servers have continued while this server applied what was committed before its start.
        self.replay.is_over |= self.is_current()
            && (!self.has_backlog()
                || self.clock.now_ms().saturating_sub(self.machine.now_ms()) <= CAUGHT_UP_MS);
        // The wait for the first entries from the disk says nothing about the speed of the replay.
        if !self.replay.is_over && self.apply_slice.has_more {
            self.replay.since_ms.get_or_insert(self.uptime_ms);
        }
    }

    /// Whether the replay is over, for [`Replica::has_caught_up`](crate::Replica::has_caught_up).
    pub(crate) fn has_caught_up(&self) -> bool {
        self.replay.is_over
    }

    /// How much of the log is applied, in percent; `None` if this server has caught up since its start, does
    /// not know yet what is committed, or has nothing left to apply and waits for a leader.
    pub(crate) fn replay_percent(&self) -> Option<u64> {
        let can_go_on = self.has_backlog() || self.node.leader().is_some();
        self.replay.since_ms.filter(|_| !self.replay.is_over && can_go_on)?;
        let (done, all) = (self.machine.applied(), self.node.commit());
        let percent = done.distance_from(self.replay.from) * 100 / all.distance_from(self.replay.from).max(1);
        Some(percent.min(99))
    }

    /// Why this server cannot answer yet.
    pub(super) fn replaying(&self) -> Option<ReplyError> {
        let since_ms = self.replay.since_ms?;
        let percent = self.replay_percent()?;
        let elapsed_ms = self.uptime_ms - since_ms + TICK_MS;
        let left_ms = elapsed_ms * (100 - percent) / percent.max(1);
        if elapsed_ms + left_ms < REPLAY_WAIT_MS {
            return None;
        }
        Some(ReplyError::Loading(format!("this server applies its log after a start, {percent} %")))
    }
}
