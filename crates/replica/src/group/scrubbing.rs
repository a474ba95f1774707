//! Scrubbing: the server slowly rereads its snapshot and its log, and repairs damage from memory. Otherwise,
//! damage would show only at the next start, when memory no longer has the data.
//!
//! Only entries that are applied and durable are read. So a new snapshot can replace each of them, and no
//! read overtakes its write.

use quorate_raft::{Index, Position};

use super::Group;
use crate::event::Outbox;
use crate::transfer::{ScrubJob, ScrubNews, SnapshotJob};

/// The pause after each read of about 1 MiB, unless the pause between two passes is shorter.
const PAUSE_MS: u64 = 100;

/// How far this process has come with rereading its files.
#[derive(Debug)]
pub(super) struct Scrub {
    /// [`Config::scrub_interval_ms`](crate::Config::scrub_interval_ms).
    interval_ms: u64,
    stage: ScrubStage,
    /// When the next read begins. `None` while one is under way, or if scrubbing is off.
    due_ms: Option<u64>,
    /// The damaged snapshot, until another file has replaced it.
    damaged: Option<Position>,
}

#[derive(Clone, Copy, Debug)]
enum ScrubStage {
    Resting,
    Snapshot(Position),
    /// The entries up to `after` are read, and the pass ends with `last`.
    Log {
        after: Index,
        last: Index,
    },
}

impl Scrub {
    /// The start has just verified all files, so the first pass waits for a whole interval.
    pub(super) fn new(interval_ms: u64) -> Self {
        let due_ms = Some(interval_ms).filter(|ms| *ms > 0);
        Self { interval_ms, stage: ScrubStage::Resting, due_ms, damaged: None }
    }

    /// This server has written a snapshot.
    pub(super) fn taken(&mut self, position: Position) {
        self.damaged.take_if(|damaged| damaged.index <= position.index);
    }
}

impl Group {
    /// Begins the next read, and retries a repair.
    pub(super) fn tick_scrub(&mut self, out: &mut Outbox) {
        let snapshot = self.node.snapshot();
        if self.scrub.damaged == Some(snapshot) && self.machine.applied() >= snapshot.index {
            self.replace_snapshot(out);
        }
        if self.scrub.due_ms.take_if(|due_ms| *due_ms <= self.uptime_ms).is_none() {
            return;
        }
        let start = self.node.start().index;
        let job = match self.scrub.stage {
            ScrubStage::Resting => {
                self.scrub.stage = ScrubStage::Snapshot(snapshot);
                ScrubJob::Snapshot(snapshot)
            }
            ScrubStage::Snapshot(position) => ScrubJob::Snapshot(position),
            ScrubStage::Log { after, last } if after.max(start) < last => {
                ScrubJob::Log { first: after.max(start).next(), last }
            }
            ScrubStage::Log { .. } => {
                self.scrub.stage = ScrubStage::Resting;
                self.scrub.due_ms = Some(self.uptime_ms.saturating_add(self.scrub.interval_ms));
                return;
            }
        };
        out.actions.snapshot_jobs.push(SnapshotJob::Scrub(job));
    }

    /// Handles the result of a read.
    pub(super) fn scrubbed(&mut self, news: ScrubNews, out: &mut Outbox) {
        self.scrub.due_ms = Some(self.uptime_ms + PAUSE_MS.min(self.scrub.interval_ms));
        match news {
            ScrubNews::BlockRead => {}
            ScrubNews::SnapshotRead { position, damage } => {
                if let Some(why) = damage.filter(|_| position == self.node.snapshot()) {
                    self.snapshot_damaged(position, &why, out);
                }
                self.scrub.stage = ScrubStage::Log { after: Index::ZERO, last: self.last_to_scrub() };
            }
            ScrubNews::LogRead { first, last, reached } => {
                // A repair gives up the whole applied log, so the rest need not be read.
                let after = reached.as_ref().map_or(last, |reached| *reached);
                self.scrub.stage = ScrubStage::Log { after, last };
                // A file that compaction has deleted meanwhile is no damage.
                let term = self.node.outline().term_at(first).filter(|_| first > self.node.start().index);
                if let (Err(damage), Some(term)) = (reached, term) {
                    self.log_damaged(Position::new(term, first), damage, out);
                }
            }
        }
    }

    fn snapshot_damaged(&mut self, position: Position, why: &str, out: &mut Outbox) {
        sabotage!(snapshot_damaged());
        if self.scrub.damaged.replace(position) != Some(position) {
            out.warn(format!("{why}. This server still has the data in memory and writes a new snapshot"));
        }
    }

    fn last_to_scrub(&self) -> Index {
        sabotage!(last_to_scrub(&self.node));
        self.node.applied().min(self.node.durable())
    }
}
