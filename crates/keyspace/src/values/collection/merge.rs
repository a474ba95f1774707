//! `RESTORE … MERGE`: adds a piece of what a stream keeps besides its entries. A stream that is too large for
//! one command is restored as its entries, and then as such pieces.

use super::streams::State;
use super::{Collection, Consumer, Group, Id};

impl Collection {
    /// Takes over the counters and settings of the stream `piece`, and adds its groups, consumers, pending
    /// entries and remembered ids. The entries of `piece` are ignored.
    pub(crate) fn merge_state(&mut self, piece: &Self) {
        let (own, State { last, added, deleted, .. }) = (self.state(), piece.state());
        self.set_state(State { last: last.max(own.last), added, deleted, ..own });
        for (name, group) in piece.groups() {
            self.merge_group(name, piece, &group);
        }
        let Some(producers) = piece.producers() else { return };
        self.configure_producers(Some(producers.seconds), Some(producers.ids_max));
        for (producer, given, id) in piece.remembered_ids() {
            self.remember(producer, given, id, id.ms);
        }
        self.raise_producer_counts([producers.added, producers.duplicates]);
    }

    /// Ends early if the budget is exhausted.
    fn merge_group(&mut self, name: &[u8], piece: &Self, given: &Group) -> Option<()> {
        if self.group(name).is_none() {
            self.create_group(name, given.last, given.read);
        }
        let mut group = self.group(name)?;
        for (name, Consumer { seen_ms, active_ms, .. }) in piece.consumers(given) {
            let known = self.consumer(&group, name);
            let mut own = known.unwrap_or_else(|| self.create_consumer(&mut group, name, seen_ms));
            (own.seen_ms, own.active_ms) = (seen_ms, active_ms);
            self.set_consumer(&group, name, &own);
        }
        for (id, mut pending) in piece.pending(given, Id::default()) {
            if self.pending_entry(&group, id).is_some() {
                continue;
            }
            if let Some((name, _)) = piece.owner(given, &pending) {
                let mut own = self.consumer(&group, name)?;
                own.pending += 1;
                self.set_consumer(&group, name, &own);
                pending = own.gets(pending.delivered_ms, pending.times);
            }
            self.set_pending(&group, id, &pending);
            group.pending += 1;
        }
        group.oldest_ms = 0;
        self.set_group(name, &group);
        Some(())
    }
}
