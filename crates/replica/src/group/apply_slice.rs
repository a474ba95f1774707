//! Limits the apply slice: the part of the log that one step applies.
//!
//! Heartbeats and answers leave only between two steps, and a single write can take 0.6 s. So a step stops
//! applying when its slice is full. After a long slice, the next step applies nothing, which lets ticks,
//! messages and clients catch up.
//!
//! The commit index also leaves only between two steps. So a leader applies a slow write one step after it
//! has committed the write. Otherwise, the followers could only begin when the leader has finished.
//!
//! While slow writes pass through the log, a step also stops applying as soon as a reply waits. Otherwise,
//! the reply to a quick write would wait for the slow write behind it.
//!
//! No step applies anything during a pause ([`Event::PauseApplying`](crate::Event::PauseApplying)).

use quorate_raft::{Entry, Index, Input};

use super::Group;
use crate::event::Outbox;

/// Applying this many bytes of small commands takes as long as one unit of work
/// ([`WORK_NS`](quorate_keyspace::view::WORK_NS)).
const BYTES_PER_WORK: u64 = 10;
/// A slice counts as long at this multiple of its usual size. That is about 10 ms, after which ticks are
/// late.
const LONG_WORK: u64 = 16;
/// For this many milliseconds after a slow write, the next entry may be slow too.
const AFTER_SLOW_MS: u64 = 250;

/// Measures how much the current step has applied.
#[derive(Debug)]
pub(super) struct ApplySlice {
    /// The bytes after which a slice ends ([`Config::apply_bytes_max`](crate::Config)).
    bytes_max: u64,
    /// Committed entries wait in memory to be applied.
    pub(super) has_more: bool,
    /// The bytes that this step has applied, plus their work converted to bytes.
    bytes: u64,
    /// This step applies nothing more.
    rests: bool,
    /// The latest entry that this server has proposed together with a slow write.
    pub(super) slow_until: Index,
    /// The commit index at the beginning of this step, if this leader may commit a slow write in it.
    commit_before: Option<Index>,
    /// Until this uptime, the server expects further slow writes.
    expects_slow_until_ms: u64,
}

impl ApplySlice {
    pub(super) fn new(bytes_max: u64) -> Self {
        Self {
            bytes_max,
            has_more: false,
            bytes: 0,
            rests: false,
            slow_until: Index(0),
            commit_before: None,
            expects_slow_until_ms: 0,
        }
    }

    fn is_long(&self) -> bool {
        self.bytes >= LONG_WORK * self.bytes_max
    }

    /// Whether this amount of work fits into one slice.
    pub(super) fn is_short(&self, work: u64) -> bool {
        work * BYTES_PER_WORK <= self.bytes_max
    }

    fn is_over(&self) -> bool {
        self.rests || self.bytes >= self.bytes_max
    }
}

impl Group {
    /// Begins the slice of a step.
    pub(super) fn begin_slice(&mut self, out: &mut Outbox) {
        self.apply_slice.rests = self.apply_slice.is_long();
        self.apply_slice.bytes = 0;
        if self.node.commit() < self.apply_slice.slow_until && self.is_leader() {
            self.apply_slice.commit_before = Some(self.node.commit());
            self.step(Input::AnnounceCommit, out);
        }
    }

    /// Adds an applied entry and its work to the slice.
    pub(super) fn note_work(&mut self, entry: &Entry, out: &mut Outbox) {
        sabotage!(note_work());
        let work = self.machine.take_work();
        self.apply_slice.bytes += entry.cost() as u64 + work * BYTES_PER_WORK;
        self.gateway.long_reads.note_applied(entry.cost() as u64, work);
        if work >= self.lanes.slow_work() {
            self.apply_slice.expects_slow_until_ms = self.uptime_ms + AFTER_SLOW_MS;
        }
        if self.apply_slice.is_long() {
            // Stop applying explicitly. Otherwise, the next event of this step could apply another entry.
            self.step(Input::ApplyLater, out);
        } else if self.uptime_ms < self.apply_slice.expects_slow_until_ms && !self.gateway.answers.is_empty()
        {
            self.apply_slice.rests = true;
            self.step(Input::AnnounceCommit, out);
        }
    }

    /// Applies committed entries until this step has done enough.
    pub(super) fn apply_more(&mut self, out: &mut Outbox) {
        if self.apply_slice.commit_before.take().is_some_and(|before| before < self.node.commit()) {
            self.apply_slice.rests = true;
            self.step(Input::AnnounceCommit, out);
        }
        while self.can_apply_more() && !self.apply_slice.is_over() && out.actions.halt.is_none() {
            self.step(Input::ApplyMore, out);
        }
    }

    /// Whether a further step would apply entries.
    pub(super) fn can_apply_more(&self) -> bool {
        self.apply_slice.has_more && !self.transfers.pauses_applying()
    }

    /// Begins or ends a pause of applying. The server still votes, stores entries and commits them.
    pub(crate) fn pause_applying(&mut self, is_paused: bool, out: &mut Outbox) {
        self.transfers.pause_applying(is_paused);
        if self.transfers.pauses_applying() {
            self.step(Input::ApplyLater, out);
        }
    }
}
