//! Tracks which segments can be deleted, and how many bytes of the log no snapshot covers.

use std::collections::VecDeque;

use quorate_raft::{Index, Position};

/// The most *runs* (groups of consecutive records) for each segment. Records are counted in runs to save
/// memory.
const RUNS_PER_SEGMENT: u64 = 1024;

/// An earlier segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Older {
    pub(crate) number: u64,
    /// Size of its file.
    pub(crate) bytes: u64,
    /// The last position that the header of the next segment names. Once a snapshot covers that position,
    /// this segment and all earlier segments can be deleted: entries above that position were written later,
    /// and the header repeats the hard state.
    pub(crate) last: Position,
}

/// How many of the oldest segments can be deleted if a snapshot covers everything up to `through`.
pub(crate) fn deletable(older: &VecDeque<Older>, through: Index) -> usize {
    older.iter().rposition(|segment| segment.last.index <= through).map_or(0, |at| at + 1)
}

/// Counts the bytes of the records that no snapshot covers.
#[derive(Clone, Debug)]
pub(crate) struct Usage {
    /// For each run: the highest last index of the log after any of its records, and its size in bytes.
    runs: VecDeque<(Index, u64)>,
    /// A run grows until it reaches this size.
    run_bytes: u64,
    bytes: u64,
    /// The latest argument of [`Usage::cover`], if no record at or below it was added since.
    covered: Option<Index>,
}

impl Usage {
    pub(crate) fn new(segment_bytes: u64) -> Self {
        Self { runs: VecDeque::new(), run_bytes: segment_bytes / RUNS_PER_SEGMENT, bytes: 0, covered: None }
    }

    /// Adds a record. `last` is the last index of the log after it.
    pub(crate) fn add(&mut self, last: Index, bytes: u64) {
        self.bytes += bytes;
        self.covered.take_if(|covered| last <= *covered);
        match self.runs.back_mut() {
            Some(run) if run.1 < self.run_bytes => *run = (run.0.max(last), run.1 + bytes),
            Some(_) | None => self.runs.push_back((last, bytes)),
        }
    }

    /// Stops counting the records that a snapshot up to `index` covers.
    pub(crate) fn cover(&mut self, index: Index) {
        // A long log is shortened in many steps with the same snapshot.
        if self.covered.replace(index) == Some(index) {
            return;
        }
        self.runs.retain(|run| run.0 > index);
        self.bytes = self.runs.iter().map(|run| run.1).sum();
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_snapshot_covers_is_not_counted() {
        let mut usage = Usage::new(1024);
        for index in 1..=10 {
            usage.add(Index(index), 100);
        }
        // The log was truncated to index 4, and then continued.
        usage.add(Index(5), 100);
        assert_eq!(usage.bytes(), 1100);
        usage.cover(Index(4));
        assert_eq!(usage.bytes(), 700);
        usage.cover(Index(5));
        assert_eq!(usage.bytes(), 500, "what was cut off lies behind it and still takes its place");
        usage.cover(Index(10));
        assert_eq!(usage.bytes(), 0);
    }

    #[test]
    fn memory_is_bounded_by_runs_and_they_count_late_rather_than_early() {
        let mut usage = Usage::new(64 << 20);
        for index in 1..=100_000 {
            usage.add(Index(index), 100);
        }
        assert!(usage.runs.len() < 200);
        assert_eq!(usage.bytes(), 10_000_000);
        usage.cover(Index(50_000));
        assert!((5_000_000..5_100_000).contains(&usage.bytes()));
    }

    #[test]
    fn a_truncated_end_does_not_hold_up_what_is_before_it() {
        let older = |number, index| Older {
            number,
            bytes: 1024,
            last: Position::new(quorate_raft::Term(1), Index(index)),
        };
        let segments = VecDeque::from([older(1, 10), older(2, 30), older(3, 20), older(4, 40)]);
        for (through, count) in [(9, 0), (10, 1), (19, 1), (20, 3), (39, 3), (40, 4)] {
            assert_eq!(deletable(&segments, Index(through)), count, "{through}");
        }
    }
}
