//! The replicated log: its outline, and the entries that are in memory. The module `writes` knows which part
//! of the log is durable.

use std::collections::VecDeque;

use crate::message::LogSlice;
use crate::outline::Outline;
use crate::types::{Entry, Index, Position, Term};

/// The entries of a node, the commit index, and the position of the newest snapshot.
///
/// ```text
///   start       snapshot    base      commit              last
///      │           │          │          │                  │
/// ─ 4@2 │ 5@2  6@3  7@3  8@3 │ 9@3  10@3 │ 11@3  12@5  13@5
///       └─── only on disk ───┴────────── in memory ─────────┘
/// ```
///
/// Entries up to the start are gone. Usually some entries before the snapshot remain, so that a follower that
/// is behind does not need the snapshot. The start is ahead of the snapshot only if the disk has damaged an
/// entry in between; a follower that needs such an entry must wait for a new snapshot.
///
/// Entries up to the base are only on disk. After a restart, they may be uncommitted, and then a leader may
/// replace them.
///
/// Invariants, asserted by the methods:
/// - Indexes have no gaps, and terms never decrease from one entry to the next.
/// - start ≤ `base` ≤ last, and start ≤ `commit` ≤ last. `entries` follow `base`.
/// - `snapshot` ≤ `commit`. The snapshot ends at a position of this log, or before its start.
/// - Start, snapshot and commit index never decrease.
/// - Only entries above the commit index can be removed from the end.
/// - `bytes` is the size of `entries`, and `uncommitted_bytes` of those above the commit index.
#[derive(Clone, Debug)]
pub(crate) struct Log {
    outline: Outline,
    base: Position,
    snapshot: Position,
    entries: VecDeque<Entry>,
    commit: Index,
    bytes: usize,
    uncommitted_bytes: usize,
}

impl Log {
    /// The log after recovery: the entries that are only on disk, and those after them. The commit index is
    /// not stored, so it starts at the snapshot.
    pub(crate) fn new(on_disk: Outline, entries: Vec<Entry>, snapshot: Position) -> Self {
        let (start, base) = (on_disk.start(), on_disk.last());
        let mut log = Self {
            outline: on_disk,
            base,
            snapshot,
            entries: VecDeque::new(),
            commit: start.index,
            bytes: 0,
            uncommitted_bytes: 0,
        };
        log.append(entries);
        assert!(log.holds(snapshot), "a log from {start} to {} beside a snapshot of {snapshot}", log.last());
        log.commit_to(snapshot.index);
        log
    }

    /// The terms and sizes of all entries.
    pub(crate) fn outline(&self) -> &Outline {
        &self.outline
    }

    /// The position before the first entry.
    pub(crate) fn start(&self) -> Position {
        self.outline.start()
    }

    /// The position before the first entry in memory.
    pub(crate) fn base(&self) -> Position {
        self.base
    }

    /// The position of the newest durable snapshot.
    pub(crate) fn snapshot(&self) -> Position {
        self.snapshot
    }

    /// The position of the last entry, or the base of an empty log.
    pub(crate) fn last(&self) -> Position {
        self.entries.back().map_or(self.base, |entry| entry.position)
    }

    /// The commit index.
    pub(crate) fn commit(&self) -> Index {
        self.commit
    }

    /// The size of the entries in memory.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The size of the entries in memory that are above the commit index.
    pub(crate) fn uncommitted_bytes(&self) -> usize {
        self.uncommitted_bytes
    }

    /// The number of entries up to `index`; `None` below the base.
    fn offset(&self, index: Index) -> Option<usize> {
        let offset = index.0.checked_sub(self.base.index.0)?;
        usize::try_from(offset).ok()
    }

    /// The entry at `index`, if it is in memory.
    pub(crate) fn entry(&self, index: Index) -> Option<&Entry> {
        self.entries.get(self.offset(index)?.checked_sub(1)?)
    }

    /// The term at `index`. Also known for the start.
    pub(crate) fn term_at(&self, index: Index) -> Option<Term> {
        self.entry(index).map(|entry| entry.position.term).or_else(|| self.outline.term_at(index))
    }

    /// The position at `index`, which must be the start or an entry of this log.
    pub(crate) fn position_at(&self, index: Index) -> Position {
        Position::new(self.term_at(index).expect("an index that this log holds"), index)
    }

    /// Whether the log contains this position. True for the start.
    pub(crate) fn holds(&self, position: Position) -> bool {
        self.term_at(position.index) == Some(position.term)
    }

    /// The entries in memory after `after`, up to `last`.
    pub(crate) fn between(&self, after: Index, last: Index) -> impl Iterator<Item = &Entry> {
        let last = last.min(self.last().index).max(self.base.index);
        let after = after.max(self.base.index).min(last);
        let from = self.offset(after).expect("clamped to the log");
        let to = self.offset(last).expect("clamped to the log");
        self.entries.range(from..to)
    }

    /// The entries after `after`, up to `last` and `bytes_max`, but at least one entry if there is any.
    /// Empty if the first of them is only on disk. Payloads are shared, not copied.
    pub(crate) fn run_between(&self, after: Index, last: Index, bytes_max: usize) -> LogSlice {
        let last = if after < self.base.index { after } else { last };
        let mut bytes = 0;
        let mut entries = Vec::new();
        for entry in self.between(after, last) {
            bytes += entry.cost();
            if bytes > bytes_max && !entries.is_empty() {
                break;
            }
            entries.push(entry.clone());
        }
        LogSlice::parse(self.position_at(after), entries).expect("our own log is well-formed")
    }

    /// Adds entries at the end.
    pub(crate) fn append(&mut self, entries: Vec<Entry>) {
        for entry in entries {
            self.outline.push(&entry);
            self.bytes += entry.cost();
            self.uncommitted_bytes += entry.cost();
            self.entries.push_back(entry);
        }
    }

    /// Removes the entries from `first` on.
    pub(crate) fn truncate_from(&mut self, first: Index) {
        assert!(first > self.commit, "truncation from {first} would lose commit {}", self.commit);
        while let Some(entry) = self.entries.back()
            && entry.position.index >= first
        {
            self.bytes -= entry.cost();
            self.uncommitted_bytes -= entry.cost();
            self.entries.pop_back();
        }
        self.outline.truncate_from(first);
        if first <= self.base.index {
            self.base = self.outline.last();
        }
    }

    /// Records that a newer snapshot is durable. Removes no entries.
    pub(crate) fn cover(&mut self, snapshot: Position) {
        assert!(snapshot.index >= self.snapshot.index, "the snapshot would fall to {snapshot}");
        assert!(snapshot.index <= self.commit, "a snapshot of {snapshot}, which is not committed");
        let is_gone = snapshot.index < self.start().index;
        assert!(is_gone || self.holds(snapshot), "a snapshot of {snapshot}, which is not of this log");
        self.snapshot = snapshot;
    }

    /// Removes entries that the snapshot covers.
    pub(crate) fn compact(&mut self, through: Index) {
        assert!(through <= self.snapshot.index, "entries up to {through}: no snapshot stands for them");
        self.discard(through);
    }

    /// Removes committed entries from the log.
    pub(crate) fn discard(&mut self, through: Index) {
        self.forget(through);
        self.outline.discard(through);
    }

    /// Removes committed entries from memory. They remain on disk.
    pub(crate) fn forget(&mut self, through: Index) {
        assert!(
            through <= self.commit,
            "entries up to {through} are forgotten, committed up to {}",
            self.commit
        );
        while let Some(entry) = self.entries.front()
            && entry.position.index <= through
        {
            self.base = entry.position;
            self.bytes -= entry.cost();
            self.entries.pop_front();
        }
        // Do not shrink after each call: entries leave in many small portions, and shrinking copies the rest.
        if self.entries.capacity() / 4 > self.entries.len() {
            self.entries.shrink_to(self.entries.len() * 2);
        }
    }

    /// Removes all entries and starts again at a snapshot. Not allowed if the log contains the snapshot's
    /// position, because the entries after it are still valid.
    pub(crate) fn reset(&mut self, snapshot: Position) {
        assert!(snapshot.index > self.commit, "a snapshot of {snapshot} over commit {}", self.commit);
        assert!(!self.holds(snapshot), "a snapshot of {snapshot} over a log that holds it");
        *self = Self::new(Outline::new(snapshot), Vec::new(), snapshot);
    }

    /// Marks all entries up to `index` as committed.
    pub(crate) fn commit_to(&mut self, index: Index) {
        assert!(index >= self.commit, "the commit index would fall from {} to {index}", self.commit);
        assert!(index <= self.last().index, "commit {index} of entries that are not here");
        let released: usize = self.between(self.commit, index).map(Entry::cost).sum();
        self.uncommitted_bytes -= released;
        self.commit = index;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;
    use crate::types::Payload;

    fn entry(term: u64, index: u64, length: usize) -> Entry {
        let payload = Payload::Data(Bytes::from(vec![b'.'; length]));
        Entry { position: Position::new(Term(term), Index(index)), payload }
    }

    fn filled(terms: &[u64]) -> Log {
        let entries = terms.iter().zip(1..).map(|(&term, index)| entry(term, index, 1)).collect();
        Log::new(Outline::new(Position::ZERO), entries, Position::ZERO)
    }

    /// An operation on a log. The test adjusts the numbers so that they are valid.
    #[derive(Clone, Debug)]
    enum Change {
        Append { term_step: u64, length: usize },
        Truncate { kept: u64 },
        Commit { more: u64 },
        Compact { back: u64, kept: u64 },
        Forget { back: u64 },
        Reset { more: u64, term_step: u64 },
    }

    fn change() -> impl Strategy<Value = Change> {
        prop_oneof![
            4 => (0..2_u64, 0..50_usize).prop_map(|(term_step, length)| Change::Append { term_step, length }),
            1 => (0..6_u64).prop_map(|kept| Change::Truncate { kept }),
            1 => (0..4_u64).prop_map(|more| Change::Commit { more }),
            1 => (0..3_u64, 0..4_u64).prop_map(|(back, kept)| Change::Compact { back, kept }),
            1 => (0..3_u64).prop_map(|back| Change::Forget { back }),
            1 => (1..9_u64, 0..2_u64).prop_map(|(more, term_step)| Change::Reset { more, term_step }),
        ]
    }

    proptest! {
        /// Compares the log with a plain vector.
        #[test]
        fn log_behaves_like_a_vector(
            base_index in 0..3_u64,
            changes in proptest::collection::vec(change(), 0..40),
            ceiling in (0..12_u64, 0..40_u64),
            bytes_max in 0..200_usize,
        ) {
            let mut base = if base_index == 0 { Position::ZERO } else { Position::new(Term(1), Index(base_index)) };
            let mut snapshot = base;
            let mut start = base;
            let mut log = Log::new(Outline::new(base), Vec::new(), base);
            let mut model: Vec<Entry> = Vec::new();
            let mut commit = base_index;
            // The last position at each index, including removed entries.
            let mut all_time = BTreeMap::from([(base.index, base)]);
            for change in changes {
                let last = model.last().map_or(base, |entry| entry.position);
                match change {
                    Change::Append { term_step, length } => {
                        let added = entry((last.term.0 + term_step).max(1), last.index.0 + 1, length);
                        all_time.insert(added.position.index, added.position);
                        model.push(added.clone());
                        log.append(vec![added]);
                    }
                    Change::Truncate { kept } => {
                        let first = commit + 1 + kept;
                        model.retain(|entry| entry.position.index.0 < first);
                        log.truncate_from(Index(first));
                    }
                    Change::Commit { more } => {
                        commit = (commit + more).min(last.index.0);
                        log.commit_to(Index(commit));
                    }
                    Change::Compact { back, kept } => {
                        let covered = Index(commit.saturating_sub(back).max(snapshot.index.0));
                        snapshot = if covered == snapshot.index { snapshot } else { all_time[&covered] };
                        let through = Index(snapshot.index.0.saturating_sub(kept));
                        log.cover(snapshot);
                        log.compact(through);
                        if through > start.index {
                            start = all_time[&through];
                        }
                        if through > base.index {
                            base = all_time[&through];
                            model.retain(|entry| entry.position.index > through);
                        }
                    }
                    Change::Forget { back } => {
                        let through = Index(commit.saturating_sub(back));
                        log.forget(through);
                        if through > base.index {
                            base = all_time[&through];
                            model.retain(|entry| entry.position.index > through);
                        }
                    }
                    Change::Reset { more, term_step } => {
                        let position = Position::new(Term(last.term.0.max(1) + term_step), Index(commit + more));
                        if !log.holds(position) {
                            (start, base, snapshot, commit) = (position, position, position, position.index.0);
                            all_time.insert(position.index, position);
                            model.clear();
                            log.reset(position);
                        }
                    }
                }
                prop_assert_eq!(log.start(), start);
                prop_assert_eq!((log.base(), log.snapshot(), log.commit()), (base, snapshot, Index(commit)));
            }
            let all: Vec<Entry> = log.between(Index::ZERO, Index(u64::MAX)).cloned().collect();
            prop_assert_eq!(&all, &model);
            let tail = model.iter().filter(|entry| entry.position.index.0 > commit);
            prop_assert_eq!(log.uncommitted_bytes(), tail.map(Entry::cost).sum::<usize>());
            prop_assert_eq!(log.bytes(), all.iter().map(Entry::cost).sum::<usize>());
            for index in 0..50 {
                let known = model.iter().find(|entry| entry.position.index.0 == index);
                prop_assert_eq!(log.entry(Index(index)), known);
            }
            let ceiling = Position::new(Term(ceiling.0), Index(ceiling.1));
            let is_below = |at: &Position| at.term <= ceiling.term && at.index <= ceiling.index;
            let highest = all_time.range(start.index..=log.last().index).map(|(_, at)| *at).rfind(is_below);
            prop_assert_eq!(log.outline().highest_not_above(ceiling), highest);
            let run = log.run_between(base.index, log.last().index, bytes_max);
            let cost: usize = run.entries().iter().map(Entry::cost).sum();
            prop_assert!(cost <= bytes_max || run.entries().len() == 1);
            prop_assert!(model.is_empty() || !run.entries().is_empty());
        }
    }

    #[test]
    fn hint_skips_whole_terms() {
        let log = filled(&[1, 1, 4, 4, 4, 6, 6]);
        let at = |term, index| Position::new(Term(term), Index(index));
        assert_eq!(log.outline().highest_not_above(at(5, 7)), Some(at(4, 5)));
        assert_eq!(log.outline().highest_not_above(at(3, 7)), Some(at(1, 2)));
        assert_eq!(log.outline().highest_not_above(at(9, 4)), Some(at(4, 4)));
        assert_eq!(log.outline().highest_not_above(at(0, 4)), Some(Position::ZERO));
    }

    #[test]
    fn removed_entries_have_no_term() {
        let at = |term, index| Position::new(Term(term), Index(index));
        let mut log = filled(&[1, 1, 4, 4, 6]);
        log.commit_to(Index(5));
        log.cover(at(4, 4));
        log.compact(Index(3));
        assert_eq!((log.base(), log.snapshot(), log.last()), (at(4, 3), at(4, 4), at(6, 5)));
        assert_eq!((log.term_at(Index(2)), log.term_at(Index(3))), (None, Some(Term(4))));
        assert_eq!(log.outline().highest_not_above(at(4, 3)), Some(at(4, 3)));
        assert_eq!(log.outline().highest_not_above(at(4, 2)), None);
        assert_eq!(log.outline().highest_not_above(at(3, 9)), None);
    }

    #[test]
    #[should_panic(expected = "over commit 2")]
    fn snapshot_cannot_undo_a_commit() {
        let mut log = filled(&[1, 1]);
        log.commit_to(Index(2));
        log.reset(Position::new(Term(1), Index(2)));
    }

    #[test]
    #[should_panic(expected = "no snapshot stands for them")]
    fn only_entries_in_a_snapshot_are_compacted() {
        let mut log = filled(&[1, 1]);
        log.commit_to(Index(2));
        log.cover(Position::new(Term(1), Index(1)));
        log.compact(Index(2));
    }

    #[test]
    fn entries_that_are_only_on_disk_keep_their_terms() {
        let at = |term, index| Position::new(Term(term), Index(index));
        let mut log = filled(&[1, 1, 4, 4, 6]);
        log.commit_to(Index(4));
        log.forget(Index(4));
        log.cover(at(1, 2));
        log.compact(Index(2));
        assert_eq!((log.start(), log.base(), log.last()), (at(1, 2), at(4, 4), at(6, 5)));
        assert_eq!((log.term_at(Index(1)), log.term_at(Index(3))), (None, Some(Term(4))));
        assert_eq!(log.entry(Index(3)), None);
        assert_eq!(log.run_between(Index(2), Index(5), usize::MAX).entries(), []);
    }

    #[test]
    fn uncommitted_entries_on_disk_can_be_replaced() {
        let on_disk = filled(&[1, 1, 4, 4]).outline;
        let mut log = Log::new(on_disk, vec![entry(4, 5, 1)], Position::ZERO);
        log.truncate_from(Index(3));
        assert_eq!((log.base(), log.uncommitted_bytes()), (Position::new(Term(1), Index(2)), 0));
        log.append(vec![entry(5, 3, 1)]);
        assert_eq!((log.entry(Index(3)), log.term_at(Index(4))), (Some(&entry(5, 3, 1)), None));
    }

    #[test]
    #[should_panic(expected = "committed up to 1")]
    fn uncommitted_entries_stay_in_memory() {
        let mut log = filled(&[1, 1]);
        log.commit_to(Index(1));
        log.forget(Index(2));
    }

    #[test]
    #[should_panic(expected = "would lose commit")]
    fn committed_entries_are_never_truncated() {
        let mut log = filled(&[1, 1]);
        log.commit_to(Index(2));
        log.truncate_from(Index(2));
    }

    #[test]
    #[should_panic(expected = "terms fall")]
    fn terms_never_decrease() {
        filled(&[2, 1]);
    }

    #[test]
    #[should_panic(expected = "leaves a gap")]
    fn indexes_have_no_gaps() {
        filled(&[1]).append(vec![entry(1, 3, 0)]);
    }
}
