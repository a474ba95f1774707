//! Measures how many bytes the log has up to certain indexes, so that a tail of a given size can be kept on
//! disk although its entries have left memory.

use std::collections::VecDeque;

use quorate_raft::Index;

/// The number of marks in the tail. A mark is an index with the size of the log up to that index.
const TAIL_STEPS: u64 = 64;
/// The number of marks in the longest log. This number limits the memory of the marks even if the tail is
/// very short.
const LOG_STEPS_MAX: u64 = 4_096;

/// Marks along the log: (index, bytes up to there).
///
/// Invariants: indexes and bytes increase, and the tail never begins before the first mark.
#[derive(Debug)]
pub(super) struct LogMarks {
    tail_bytes: u64,
    /// The minimum distance between two marks, in bytes.
    step_bytes: u64,
    /// Bytes of all entries so far.
    total: u64,
    marks: VecDeque<(Index, u64)>,
}

impl LogMarks {
    /// Creates the marks for a log whose first entry follows `base`.
    pub(super) fn new(tail_bytes: u64, log_bytes_max: u64, base: Index) -> Self {
        let step_bytes = (tail_bytes / TAIL_STEPS).max(log_bytes_max / LOG_STEPS_MAX).max(1);
        Self { tail_bytes, step_bytes, total: 0, marks: VecDeque::from([(base, 0)]) }
    }

    /// Adds the next entry, which was applied.
    pub(super) fn add(&mut self, index: Index, bytes: usize) {
        self.total += bytes as u64;
        if self.marks.back().is_none_or(|(_, before)| self.total - before >= self.step_bytes) {
            self.marks.push_back((index, self.total));
        }
    }

    /// Starts the marks again at an installed snapshot.
    pub(super) fn restart(&mut self, snapshot: Index) {
        self.marks = VecDeque::from([(snapshot, self.total)]);
    }

    /// Returns the index just before the longest tail within the limit that ends at this snapshot. The result
    /// never decreases.
    pub(super) fn tail_start(&mut self, snapshot: Index) -> Index {
        // Includes a few more bytes if the next mark is after the snapshot.
        let upto = self.marks.iter().find(|(index, _)| *index >= snapshot).map_or(self.total, |mark| mark.1);
        while let Some(&(index, bytes)) = self.marks.front()
            && index < snapshot
        {
            if upto - bytes <= self.tail_bytes {
                return index;
            }
            self.marks.pop_front();
        }
        snapshot
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Entries of ten bytes each, starting at index 1.
    fn filled(tail_bytes: u64, log_bytes_max: u64, last: u64) -> LogMarks {
        let mut tail = LogMarks::new(tail_bytes, log_bytes_max, Index::ZERO);
        (1..=last).for_each(|index| tail.add(Index(index), 10));
        tail
    }

    #[test]
    fn a_short_log_has_a_mark_at_every_entry() {
        let mut tail = filled(35, 1_000, 20);
        assert_eq!(tail.tail_start(Index(2)), Index::ZERO);
        assert_eq!(tail.tail_start(Index(12)), Index(9));
        assert_eq!(tail.tail_start(Index(12)), Index(9));
        tail.add(Index(21), 1_000);
        assert_eq!(tail.tail_start(Index(20)), Index(17));
        assert_eq!(tail.tail_start(Index(21)), Index(21));
        tail.restart(Index(50));
        assert_eq!(tail.tail_start(Index(50)), Index(50));
        tail.add(Index(51), 10);
        assert_eq!(tail.tail_start(Index(51)), Index(50));
    }

    #[test]
    fn a_tail_of_zero_bytes_is_empty() {
        assert_eq!(filled(0, 1_000, 20).tail_start(Index(12)), Index(12));
    }

    #[test]
    fn a_long_tail_has_almost_the_requested_size() {
        let mut tail = filled(6_400, 40_000, 3_000);
        assert!(tail.marks.len() <= 301);
        for snapshot in (700..3_000).step_by(7) {
            let kept = 10 * (snapshot - tail.tail_start(Index(snapshot)).0);
            assert!((6_200..=6_400).contains(&kept), "{kept} bytes behind {snapshot}");
        }
    }

    #[test]
    fn the_number_of_marks_is_limited_even_for_a_short_tail() {
        let mut tail = filled(1, 4_096_000, 10_000);
        assert!(tail.marks.len() <= 101);
        assert_eq!(tail.tail_start(Index(9_999)), Index(9_999));
    }
}
