//! How much of the log one step applies. Heartbeats and answers leave only between two steps, and a write can take 0.2 s.
//! So after long work, the next step applies nothing, and lets all others have their turn.

use quorate_raft::{Entry, Input};

use super::Group;
use crate::event::Outbox;

/// Bytes of small commands that take as long as one unit of [`WORK_MAX`](quorate_keyspace::view::WORK_MAX).
const BYTES_PER_WORK: u64 = 10;
/// Ticks are late after this many times the work that a step usually does, which is about 10 ms.
const LONG_WORK: u64 = 16;

/// See the module.
#[derive(Debug)]
pub(super) struct ApplySlice {
    /// [`Config::apply_bytes_max`](crate::Config).
    bytes_max: u64,
    /// There are committed entries that are not applied yet: after a start, perhaps the whole log.
    pub(super) has_more: bool,
    /// What this step has applied.
    bytes: u64,
    /// This step applies nothing.
    rests: bool,
}

impl ApplySlice {
    pub(super) fn new(bytes_max: u64) -> Self {
        Self { bytes_max, has_more: false, bytes: 0, rests: false }
    }

    /// The next step begins.
    pub(super) fn pass(&mut self) {
        self.rests = self.is_long();
        self.bytes = 0;
    }

    fn is_long(&self) -> bool {
        self.bytes >= LONG_WORK * self.bytes_max
    }

    /// Whether this work is less than a step usually does.
    pub(super) fn is_short(&self, work: u64) -> bool {
        work * BYTES_PER_WORK <= self.bytes_max
    }

    fn is_over(&self) -> bool {
        self.rests || self.bytes >= self.bytes_max
    }
}

impl Group {
    /// An entry was applied.
    pub(super) fn note_work(&mut self, entry: &Entry, out: &mut Outbox) {
        sabotage!(note_work());
        self.apply_slice.bytes += entry.cost() as u64 + self.machine.take_work() * BYTES_PER_WORK;
        if self.apply_slice.is_long() {
            // Otherwise, the next event of this step could bring another entry.
            self.step(Input::ApplyLater, out);
        }
    }

    /// Applies committed entries until this step has done enough.
    pub(super) fn apply_more(&mut self, out: &mut Outbox) {
        while self.apply_slice.has_more && !self.apply_slice.is_over() && out.actions.halt.is_none() {
            self.step(Input::ApplyMore, out);
        }
    }
}
