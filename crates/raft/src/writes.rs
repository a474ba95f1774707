//! Numbers the writes to disk, and tracks which of them, and how much of the log, are durable.

use std::collections::VecDeque;

#[cfg(feature = "sabotage")]
use crate::state_encoder::StateEncoder;
use crate::types::{Index, WriteId};

/// The writes of this process, in order.
///
/// Invariants:
/// - Writes are numbered from 1 without gaps and complete in order.
/// - An entry that was replaced is durable only after its **last** write. Therefore, a write that replaces
///   entries limits what earlier pending writes make durable.
/// - The durable index of pending writes never decreases from one to the next.
#[derive(Clone, Debug)]
pub(crate) struct Writes {
    issued: WriteId,
    synced: WriteId,
    /// The last write that contains term and vote.
    hard_state: WriteId,
    durable: Index,
    pending: VecDeque<Pending>,
}

#[derive(Clone, Copy, Debug)]
struct Pending {
    write: WriteId,
    /// The durable index after this write.
    durable: Index,
}

impl Writes {
    /// The state after a start: the restored log up to `durable` is on disk, and no write is pending.
    pub(crate) fn new(durable: Index) -> Self {
        let none = WriteId::ZERO;
        Self { issued: none, synced: none, hard_state: none, durable, pending: VecDeque::new() }
    }

    /// The last index of the log that is on disk.
    pub(crate) fn durable(&self) -> Index {
        self.durable
    }

    /// The last write that was issued.
    pub(crate) fn issued(&self) -> WriteId {
        self.issued
    }

    /// Whether the last write that contains term and vote is synced.
    pub(crate) fn is_hard_state_durable(&self) -> bool {
        self.hard_state <= self.synced
    }

    /// Records that the entries from `first` on are replaced, so earlier writes no longer make them durable.
    pub(crate) fn rewrite_from(&mut self, first: Index) {
        let kept = first.previous();
        self.durable = self.durable.min(kept);
        sabotage!(limit_pending_writes());
        for pending in &mut self.pending {
            pending.durable = pending.durable.min(kept);
        }
    }

    /// Issues the next write. After it, the log is durable up to `last`.
    pub(crate) fn issue(&mut self, carries_hard_state: bool, last: Index) -> WriteId {
        let before = self.pending.back().map_or(self.durable, |pending| pending.durable);
        assert!(before <= last, "a write that ends before the one ahead of it");
        self.issued = self.issued.next();
        if carries_hard_state {
            self.hard_state = self.issued;
        }
        self.pending.push_back(Pending { write: self.issued, durable: last });
        self.issued
    }

    #[cfg(feature = "sabotage")]
    pub(crate) fn encode_state(&self, out: &mut StateEncoder<'_>) {
        out.number(self.issued.0 - self.synced.0);
        out.number(self.hard_state.0.saturating_sub(self.synced.0));
        out.number(self.durable.0);
        out.length(self.pending.len());
        for pending in &self.pending {
            out.number(pending.write.0 - self.synced.0);
            out.number(pending.durable.0);
        }
    }

    /// Records that this write and all earlier writes are synced. Returns false if that was already known.
    pub(crate) fn complete(&mut self, write: WriteId) -> bool {
        assert!(write <= self.issued, "write {write} completed, but the last one issued is {}", self.issued);
        if write <= self.synced {
            return false;
        }
        self.synced = write;
        while let Some(pending) = self.pending.front().copied()
            && pending.write <= write
        {
            assert!(self.durable <= pending.durable, "a completed write took durable entries away");
            self.durable = pending.durable;
            self.pending.pop_front();
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn completed_write_covers_all_earlier_ones() {
        let mut writes = Writes::new(Index(2));
        assert_eq!(writes.issue(false, Index(3)), WriteId(1));
        assert_eq!(writes.issue(true, Index(3)), WriteId(2));
        assert_eq!(writes.issue(false, Index(5)), WriteId(3));
        assert!(!writes.is_hard_state_durable());
        assert!(writes.complete(WriteId(2)));
        assert_eq!(writes.durable(), Index(3));
        assert!(writes.is_hard_state_durable());
        assert!(!writes.complete(WriteId(1)));
        assert!(writes.complete(WriteId(3)));
        assert_eq!(writes.durable(), Index(5));
    }

    /// Entry 4 is written twice; only the second write makes it durable.
    #[test]
    fn older_write_does_not_make_a_replaced_entry_durable() {
        let mut writes = Writes::new(Index(2));
        writes.issue(false, Index(5));
        writes.rewrite_from(Index(4));
        writes.issue(false, Index(6));
        writes.complete(WriteId(1));
        assert_eq!(writes.durable(), Index(3));
        writes.complete(WriteId(2));
        assert_eq!(writes.durable(), Index(6));
    }

    #[test]
    fn replaced_entries_are_not_durable() {
        let mut writes = Writes::new(Index(9));
        writes.rewrite_from(Index(4));
        assert_eq!(writes.durable(), Index(3));
        writes.issue(false, Index(4));
        writes.complete(WriteId(1));
        assert_eq!(writes.durable(), Index(4));
    }

    #[test]
    #[should_panic(expected = "the last one issued is w0")]
    fn completing_an_unknown_write_panics() {
        Writes::new(Index::ZERO).complete(WriteId(1));
    }
}
