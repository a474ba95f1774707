//! What a node knows about its log without the entries: their terms, and roughly their sizes. An outline is
//! small, so it stays in memory even if the log has many gigabytes. It consists of *marks*: a sample of the
//! positions in the log, each with the size of the log up to there.

use std::collections::VecDeque;

use crate::types::{Entry, Index, Position, Term};

/// The distance between two marks is about this fraction (1/n) of the log.
const MARKS_PER_LOG: u64 = 1_024;

/// The positions of consecutive entries, from the position before the first entry to the last entry.
///
/// Invariants:
/// - There is at least one mark. The first mark is the start, and the last mark is the last entry.
/// - Indexes ascend, and neither terms nor bytes decrease.
/// - The last entry of each term has a mark. So an entry has the term of the first mark that is not before
///   it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outline {
    marks: VecDeque<Mark>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Mark {
    position: Position,
    /// The size of the log up to this entry ([`Entry::cost`]), counted from an arbitrary origin.
    bytes: u64,
}

impl Outline {
    /// The outline of an empty log whose first entry will follow `start`.
    pub fn new(start: Position) -> Self {
        Self { marks: VecDeque::from([Mark { position: start, bytes: 0 }]) }
    }

    /// The position before the first entry.
    pub fn start(&self) -> Position {
        self.marks[0].position
    }

    /// The position of the last entry, or the start of an empty log.
    pub fn last(&self) -> Position {
        self.last_mark().position
    }

    fn last_mark(&self) -> Mark {
        self.marks[self.marks.len() - 1]
    }

    /// The term of the entry at `index`. Also known for the start.
    pub fn term_at(&self, index: Index) -> Option<Term> {
        self.mark_at(index).map(|mark| mark.position.term)
    }

    /// Whether the log contains this position. True for the start.
    pub fn holds(&self, position: Position) -> bool {
        self.term_at(position.index) == Some(position.term)
    }

    /// The size of the entries after `index`. Between two marks, the size is estimated.
    pub fn bytes_after(&self, index: Index) -> u64 {
        let last = self.last_mark();
        self.mark_at(index.max(self.start().index)).map_or(0, |mark| last.bytes - mark.bytes)
    }

    /// The lowest marked index after which at most `bytes` follow.
    pub fn tail_start(&self, bytes: u64) -> Index {
        let before = self.last_mark().bytes.saturating_sub(bytes);
        self.marks[self.marks.partition_point(|mark| mark.bytes < before)].position.index
    }

    /// The highest position whose index and term are not above those of `ceiling`; `None` if even the start
    /// is above `ceiling`. After a rejected append, leader and follower use this function to skip whole terms
    /// (thesis §5.3).
    pub(crate) fn highest_not_above(&self, ceiling: Position) -> Option<Position> {
        let by_term = self.marks.partition_point(|mark| mark.position.term <= ceiling.term).checked_sub(1)?;
        self.mark_at(self.marks[by_term].position.index.min(ceiling.index)).map(|mark| mark.position)
    }

    /// Adds the next entry.
    ///
    /// # Panics
    /// If the entry leaves a gap, or its term is zero or lower than the previous term.
    pub fn push(&mut self, entry: &Entry) {
        let (last, position) = (self.last_mark(), entry.position);
        assert!(
            position.index == last.position.index.next(),
            "{position} after {} leaves a gap",
            last.position
        );
        assert!(position.term >= last.position.term, "{position} after {}: terms fall", last.position);
        assert!(position.term > Term::ZERO, "an entry of term zero");
        let step_bytes = (last.bytes - self.marks[0].bytes) / MARKS_PER_LOG;
        let previous = self.marks.len().checked_sub(2).map(|at| self.marks[at]);
        let is_close = previous.is_some_and(|previous| last.bytes - previous.bytes < step_bytes);
        if is_close && position.term == last.position.term {
            self.marks.pop_back();
        }
        self.marks.push_back(Mark { position, bytes: last.bytes + entry.cost() as u64 });
    }

    /// Removes the entries from `first` on.
    ///
    /// # Panics
    /// If `first` is not after the start.
    pub fn truncate_from(&mut self, first: Index) {
        assert!(first > self.start().index, "truncation from {first} of a log after {}", self.start());
        if let Some(last) = self.mark_at(first.previous()) {
            self.marks.truncate(self.marks_before(last.position.index));
            self.marks.push_back(last);
        }
    }

    /// Removes the entries up to `through`, if the log contains that index.
    pub(crate) fn discard(&mut self, through: Index) {
        if let Some(start) = self.mark_at(through) {
            self.marks.drain(..self.marks_before(through.next()));
            self.marks.push_front(start);
        }
    }

    /// The number of marks below `index`.
    fn marks_before(&self, index: Index) -> usize {
        self.marks.partition_point(|mark| mark.position.index < index)
    }

    /// The mark that `index` has or would have; `None` outside of the log.
    fn mark_at(&self, index: Index) -> Option<Mark> {
        let at = self.marks_before(index);
        let next = *self.marks.get(at)?;
        if next.position.index == index {
            return Some(next);
        }
        let previous = self.marks[at.checked_sub(1)?];
        let entry_bytes =
            (next.bytes - previous.bytes) / next.position.index.distance_from(previous.position.index);
        let bytes = previous.bytes + entry_bytes * index.distance_from(previous.position.index);
        Some(Mark { position: Position::new(next.position.term, index), bytes })
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::types::{ENTRY_OVERHEAD_BYTES, Payload};

    const ENTRY_BYTES: u64 = 100;

    /// The term changes after every 10,007 entries.
    fn term_of(index: u64) -> Term {
        Term(1 + index / 10_007)
    }

    fn filled(last: u64) -> Outline {
        let payload = Payload::Data(Bytes::from(vec![0; 100 - ENTRY_OVERHEAD_BYTES]));
        let mut outline = Outline::new(Position::ZERO);
        for index in 1..=last {
            let position = Position::new(term_of(index), Index(index));
            outline.push(&Entry { position, payload: payload.clone() });
        }
        outline
    }

    #[test]
    fn a_long_log_needs_few_marks_and_knows_every_term() {
        let outline = filled(200_000);
        assert!(outline.marks.len() < 8_000, "{}", outline.marks.len());
        assert!((1..=200_000).all(|index| outline.term_at(Index(index)) == Some(term_of(index))));
        assert_eq!((outline.term_at(Index::ZERO), outline.term_at(Index(200_001))), (Some(Term::ZERO), None));
    }

    #[test]
    fn both_ends_can_be_cut_between_two_marks() {
        let mut outline = filled(200_000);
        outline.truncate_from(Index(190_140));
        outline.discard(Index(150_104));
        assert_eq!(outline.start(), Position::new(term_of(150_104), Index(150_104)));
        assert_eq!(outline.last(), Position::new(term_of(190_139), Index(190_139)));
        assert!((150_104..190_140).all(|index| outline.term_at(Index(index)) == Some(term_of(index))));
        assert_eq!(outline.term_at(Index(150_103)), None);
        assert_eq!(outline.bytes_after(Index::ZERO), (190_139 - 150_104) * ENTRY_BYTES);
    }

    #[test]
    fn a_tail_has_almost_the_requested_size() {
        let outline = filled(200_000);
        for bytes in [0, 1_000_000, 19_000_000] {
            let kept = outline.bytes_after(outline.tail_start(bytes));
            assert!(
                kept <= bytes && bytes - kept <= 200_000 * ENTRY_BYTES / MARKS_PER_LOG,
                "{kept} of {bytes}"
            );
        }
        assert_eq!(outline.tail_start(u64::MAX), Index::ZERO);
    }
}
