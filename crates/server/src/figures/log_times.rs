//! How long writes spend in each stage of the Raft log. After each step of the replica, the main loop records
//! the progress of the log as a *mark*.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::time::{Duration, Instant};

use quorate_raft::{Node, Role};

use crate::figures::latencies::Latency;

/// Marks that are closer together than this are merged.
const MARK_EVERY: Duration = Duration::from_millis(1);
/// The most marks that are kept. They cover at least 10 s, which is longer than a request may take by
/// default.
const MARKS_MAX: usize = 10_000;

/// The progress of this server's log at one point in time, as indexes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Mark {
    at: Instant,
    written: u64,
    synced: u64,
    committed: u64,
    applied: u64,
}

/// The consecutive stages of the time that a write took. Each stage begins when the previous stage ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Parts {
    /// The time until the write was in the log of this server. On a follower, this includes the round trip to
    /// the leader.
    pub(crate) queue: Duration,
    /// The time until this server had synced the write, or the write was committed without this server.
    pub(crate) disk: Duration,
    /// The time until a majority had the write.
    pub(crate) replication: Duration,
    /// The time until the write was executed and answered.
    pub(crate) execution: Duration,
}

/// The recent progress of the log, and a histogram of the time until commit.
#[derive(Debug, Default)]
pub(crate) struct LogTimes {
    marks: RefCell<VecDeque<Mark>>,
    /// The index and the start time of the entry whose commit is being timed. One entry at a time is enough
    /// for a sample.
    measured: Cell<Option<(u64, Instant)>>,
    commits: RefCell<Latency>,
    /// The longest commit since [`LogTimes::take_longest_commit`].
    longest_commit: Cell<Duration>,
}

impl LogTimes {
    /// Records the progress of the log after a step of the replica, which lasted from `begun` to `now`.
    pub(crate) fn note(&self, node: &Node, begun: Instant, now: Instant) {
        let (written, committed) = (node.last().index.0, node.commit().0);
        self.add_step(
            begun,
            Mark { at: now, written, synced: node.durable().0, committed, applied: node.applied().0 },
        );
        match self.measured.get() {
            Some((index, since)) if committed >= index => {
                let took = begun.saturating_duration_since(since);
                self.commits.borrow_mut().note(took);
                self.longest_commit.set(self.longest_commit.get().max(took));
                self.measured.set(None);
            }
            Some(_) if node.role() != Role::Leader => self.measured.set(None),
            None if node.role() == Role::Leader && written > committed => {
                self.measured.set(Some((written, now)));
            }
            Some(_) | None => {}
        }
    }

    /// Adds the marks of one step. The entries that a step applies were committed by the events at its start,
    /// so the duration of a long step counts as execution.
    fn add_step(&self, begun: Instant, mark: Mark) {
        let applied = self.marks.borrow().back().map_or(0, |last| last.applied);
        if mark.at - begun >= MARK_EVERY && mark.applied > applied {
            self.add(Mark { at: begun, applied, ..mark });
        }
        self.add(mark);
    }

    fn add(&self, mark: Mark) {
        let marks = &mut *self.marks.borrow_mut();
        match marks.back_mut() {
            Some(last) if Mark { at: last.at, ..mark } == *last => {}
            Some(last) if mark.at.saturating_duration_since(last.at) < MARK_EVERY => {
                *last = Mark { at: last.at, ..mark }
            }
            _ => {
                if marks.len() >= MARKS_MAX {
                    marks.pop_front();
                }
                marks.push_back(mark);
            }
        }
    }

    /// The time from the arrival of an entry in the leader's log until a majority had it.
    pub(crate) fn commits(&self) -> Latency {
        self.commits.borrow().clone()
    }

    /// The longest of those times since the last call.
    pub(crate) fn take_longest_commit(&self) -> Duration {
        self.longest_commit.take()
    }

    /// Splits the time of a write that is being answered now.
    pub(crate) fn split(&self, arrived: Instant, now: Instant) -> Parts {
        let marks = self.marks.borrow();
        let index = marks.back().map_or(0, |mark| mark.applied);
        let mut from = arrived;
        let mut until = |reached: fn(&Mark) -> u64, latest: Instant| {
            let at = marks.partition_point(|mark| reached(mark) < index);
            let end = marks.get(at).map_or(now, |mark| mark.at).min(latest).max(from);
            end - std::mem::replace(&mut from, end)
        };
        let committed = marks.get(marks.partition_point(|mark| mark.committed < index));
        let committed = committed.map_or(now, |mark| mark.at);
        Parts {
            queue: until(|mark| mark.written, committed),
            disk: until(|mark| mark.synced, committed),
            replication: until(|mark| mark.committed, now),
            execution: now.saturating_duration_since(from),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_of_a_write_is_split_by_the_progress_of_the_log() {
        let (start, ms) = (Instant::now(), Duration::from_millis);
        let times = LogTimes::default();
        let states =
            [(0, 4, 4, 4, 4), (10, 5, 4, 4, 4), (40, 5, 5, 4, 4), (100, 5, 5, 5, 4), (105, 5, 5, 5, 5)];
        for (at, written, synced, committed, applied) in states {
            times.add(Mark { at: start + ms(at), written, synced, committed, applied });
        }
        let parts = times.split(start + ms(3), start + ms(106));
        let expected = Parts { queue: ms(7), disk: ms(30), replication: ms(60), execution: ms(6) };
        assert_eq!(parts, expected);
    }

    #[test]
    fn a_leader_need_not_wait_for_its_own_disk() {
        let (start, ms) = (Instant::now(), Duration::from_millis);
        let times = LogTimes::default();
        for (at, written, synced, committed) in [(0, 4, 4, 4), (10, 5, 4, 4), (50, 5, 4, 5), (90, 5, 5, 5)] {
            times.add(Mark { at: start + ms(at), written, synced, committed, applied: committed });
        }
        let parts = times.split(start, start + ms(50));
        assert_eq!(parts, Parts { queue: ms(10), disk: ms(40), ..Parts::default() });
    }

    /// The time of a long step is not attributed to the disk or the network.
    #[test]
    fn a_long_step_is_the_time_of_the_commands_that_it_runs() {
        let (start, ms) = (Instant::now(), Duration::from_millis);
        let times = LogTimes::default();
        times.add(Mark { at: start, written: 4, synced: 4, committed: 4, applied: 4 });
        times.add(Mark { at: start + ms(2), written: 5, synced: 4, committed: 4, applied: 4 });
        let end = Mark { at: start + ms(505), written: 5, synced: 5, committed: 5, applied: 5 };
        times.add_step(start + ms(5), end);
        let parts = times.split(start, start + ms(505));
        assert_eq!(parts, Parts { queue: ms(2), disk: ms(3), replication: ms(0), execution: ms(500) });
    }

    #[test]
    fn marks_are_limited() {
        let (start, times) = (Instant::now(), LogTimes::default());
        for number in 0..2 * MARKS_MAX as u64 + 2 {
            let at = start + MARK_EVERY * u32::try_from(number).unwrap() / 2;
            times.add(Mark { at, written: number, synced: 0, committed: 0, applied: 0 });
        }
        assert_eq!(times.marks.borrow().len(), MARKS_MAX);
    }
}
