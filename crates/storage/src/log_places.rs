//! A sparse table from the indexes of log entries to their offsets in the segments.
//!
//! The log only appends, so a replaced entry stays in its segment with a valid checksum. The table leads only
//! to the entries that count: a write that replaces entries removes their marks, and gets a mark itself.

use std::collections::VecDeque;

use quorate_raft::Index;

use crate::record::LogOffset;

/// The usual distance between two marks, in bytes. A read skips at most this much before its first entry.
const MARK_BYTES: u64 = 256 << 10;
/// A segment has about this many marks at least, so that the small segments of tests use the same code as
/// large ones.
const MARKS_PER_SEGMENT: u64 = 4;

/// The offsets of some records, each with the index of its first entry.
///
/// Invariant: indexes and offsets ascend. The entries from one mark up to the next mark are in consecutive
/// records of one segment, which begin at the first mark.
#[derive(Debug)]
pub(crate) struct LogPlaces {
    marks: VecDeque<(Index, LogOffset)>,
    mark_bytes: u64,
}

impl LogPlaces {
    pub(crate) fn new(segment_bytes: u64) -> Self {
        Self { marks: VecDeque::new(), mark_bytes: MARK_BYTES.min(segment_bytes / MARKS_PER_SEGMENT) }
    }

    /// Records a write whose entries begin at index `first`, in a log whose last index was `last`.
    pub(crate) fn wrote(&mut self, at: LogOffset, first: Index, last: Index) {
        sabotage!(note_place(first <= last));
        while self.marks.pop_back_if(|(index, _)| *index >= first).is_some() {}
        let is_near = |(_, mark): &(Index, LogOffset)| {
            mark.segment == at.segment && at.offset - mark.offset < self.mark_bytes
        };
        if first <= last || !self.marks.back().is_some_and(is_near) {
            self.marks.push_back((first, at));
        }
    }

    /// Forgets the segments before this one.
    pub(crate) fn forget_before(&mut self, segment: u64) {
        while self.marks.pop_front_if(|(_, at)| at.segment < segment).is_some() {}
    }

    /// The offset from which the records lead to the entry at `index`, and the last index that counts in
    /// these records. `None` if the entry is before the first segment.
    pub(crate) fn find(&self, index: Index) -> Option<(LogOffset, Index)> {
        let next = self.marks.partition_point(|(first, _)| *first <= index);
        let last = self.marks.get(next).map_or(Index(u64::MAX), |(first, _)| first.previous());
        Some((self.marks[next.checked_sub(1)?].1, last))
    }
}
