//! The memberships in the log. The latest membership is in effect, committed or not (thesis §4.1).

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use super::Membership;
use crate::types::{Entry, Index, NodeId, Payload};

/// The memberships that are current or may become current again.
///
/// Invariants:
/// - Indexes ascend. The first membership is committed, so it cannot be undone.
/// - Each membership comes from an entry of the log. Only the first may instead come from a snapshot, or be
///   the founding membership at index 0.
#[derive(Clone, Debug)]
pub(crate) struct Memberships {
    /// Used if neither the log nor a snapshot contains a membership.
    founding: Arc<Membership>,
    known: VecDeque<(Index, Arc<Membership>)>,
}

impl Memberships {
    /// Starts after a snapshot at `index`, which may contain a membership.
    pub(crate) fn new(founding: Membership, index: Index, snapshot: Option<Arc<Membership>>) -> Self {
        let founding = Arc::new(founding);
        let mut memberships = Self { founding, known: VecDeque::new() };
        memberships.reset(index, snapshot);
        memberships
    }

    /// Forgets all memberships except that of the snapshot at which the log starts again.
    pub(crate) fn reset(&mut self, index: Index, snapshot: Option<Arc<Membership>>) {
        let first = match snapshot {
            Some(membership) => (index, membership),
            None => (Index::ZERO, Arc::clone(&self.founding)),
        };
        self.known = VecDeque::from([first]);
    }

    /// The current membership.
    pub(crate) fn latest(&self) -> &Arc<Membership> {
        &self.known.back().expect("there is always one").1
    }

    /// The index of the current membership.
    pub(crate) fn latest_index(&self) -> Index {
        self.known.back().expect("there is always one").0
    }

    /// All memberships that can be current: the committed membership, and the later ones.
    pub(crate) fn possible(&self) -> impl Iterator<Item = &Membership> {
        self.known.iter().map(|(_, membership)| &**membership)
    }

    /// Whether `id` is a voter now, or would be again if a pending change were undone. A node that the change
    /// removes must still be able to campaign: if only this node has the entry of the change, no other node
    /// may be able to win an election (thesis §4.2.2, figure 4.6).
    pub(crate) fn has_vote(&self, id: NodeId, info: &Bytes) -> bool {
        sabotage!(has_vote(self, id, info));
        self.known.iter().any(|(_, membership)| membership.is_voter(id) && membership.has_info(id, info))
    }

    /// Records the memberships among entries that were added to the log.
    pub(crate) fn append(&mut self, entries: &[Entry]) {
        for entry in entries {
            if let Payload::Membership(membership) = &entry.payload
                && entry.position.index > self.latest_index()
            {
                self.known.push_back((entry.position.index, Arc::clone(membership)));
            }
        }
    }

    /// Forgets the memberships from index `first` on, because their entries were removed from the log.
    pub(crate) fn truncate_from(&mut self, first: Index) {
        while self.known.len() > 1 && self.latest_index() >= first {
            self.known.pop_back();
        }
        assert!(self.latest_index() < first, "the membership of {} was undone", self.latest_index());
    }

    /// Forgets the memberships that cannot become current again, because all entries up to `commit` are
    /// committed.
    pub(crate) fn committed(&mut self, commit: Index) {
        while self.known.get(1).is_some_and(|(index, _)| *index <= commit) {
            self.known.pop_front();
        }
    }
}
