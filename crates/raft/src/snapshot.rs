//! Snapshots replace the start of the log, and followers that are too far behind get one instead of entries
//! (thesis §5, figure 5.3). This module handles only their positions; the caller stores and transfers the
//! data.

use std::sync::Arc;

use crate::effects::Fetch;
use crate::membership::Membership;
use crate::node::Node;
use crate::node_state::NodeState;
use crate::role::{Role, RoleState};
use crate::types::{Index, NodeId, Position, Term};
use crate::verdict::{DropReason, Verdict};

/// How a snapshot relates to this log.
enum Relation {
    /// Everything in the snapshot is already committed here.
    Old,
    /// The log contains the snapshot's last entry, so everything up to that entry is committed.
    Held,
    /// The log ends before the snapshot, or contains another entry at its position. The log must be replaced.
    Ahead,
}

/// Compares a snapshot with this log.
fn compare(node: &NodeState, last: Position) -> Relation {
    if last.index <= node.log.commit() {
        Relation::Old
    } else if node.log.holds(last) {
        Relation::Held
    } else {
        Relation::Ahead
    }
}

/// The leader no longer has the next entries and offers a snapshot that ends at `last`. If this log already
/// contains that position, the follower acknowledges it.
pub(crate) fn on_offer(node: &mut NodeState, from: NodeId, last: Position) -> Verdict {
    let is_possible = last.term > Term::ZERO && last.index > Index::ZERO && last.index.0 < u64::MAX;
    if !is_possible {
        return Err(DropReason::BeyondLog);
    }
    if last.term > node.term() {
        return Err(DropReason::TermAhead);
    }
    match compare(node, last) {
        Relation::Old => {
            if node.log.term_at(last.index).is_some_and(|term| term != last.term) {
                return Err(DropReason::ContradictsCommitted);
            }
            node.acknowledge(from, node.log.commit());
        }
        Relation::Held => {
            node.log.commit_to(last.index);
            node.acknowledge(from, last.index);
        }
        Relation::Ahead => node.effects.fetch = Some(Fetch { from, last }),
    }
    Ok(())
}

impl Node {
    /// Removes the entries up to `through`, because the caller has taken a snapshot.
    pub(crate) fn compact(&mut self, snapshot: Position, through: Index) {
        let node = &mut self.state;
        assert!(snapshot.index <= node.applied(), "a snapshot of {snapshot}, which was never applied");
        assert!(through <= snapshot.index, "entries up to {through} for a snapshot of {snapshot}");
        // A newer snapshot may have been installed while this one was written.
        if snapshot.index >= node.log.snapshot().index {
            node.log.cover(snapshot);
            node.log.compact(through);
            // A follower may be waiting for this snapshot.
            if let RoleState::Leader(leader) = &mut self.role {
                leader.advance(node);
            }
        }
    }

    /// Removes entries from memory that are committed and durable.
    pub(crate) fn forget(&mut self, through: Index) {
        let node = &mut self.state;
        let durable = node.writes.durable();
        assert!(through <= durable, "entries up to {through} are forgotten, durable up to {durable}");
        node.log.forget(through);
    }

    /// Limits how far the state machine may apply, for [`crate::Input::ApplyUntil`].
    pub(crate) fn set_apply_until(&mut self, index: Option<Index>) {
        if self.state.apply_until.is_none() && index.is_some() {
            self.stop_leading();
        }
        self.state.apply_until = index;
    }

    /// Installs a snapshot from the leader, which the caller has made durable.
    pub(crate) fn install(&mut self, last: Position, membership: Option<Arc<Membership>>) {
        sabotage!(install(self, last, membership.as_ref()));
        let node = &mut self.state;
        assert!(last.term <= node.term(), "a snapshot of {last}, which no leader has offered");
        let is_needed = node.apply_until.is_some() && last.index > node.applied() && node.log.holds(last);
        match compare(node, last) {
            Relation::Old | Relation::Held if is_needed => node.skip_to(last),
            Relation::Old => return,
            Relation::Held => {
                node.log.commit_to(last.index);
                node.log.cover(last);
            }
            // A leader already has every committed entry, so this snapshot is wrong.
            Relation::Ahead if self.role.role() == Role::Leader => return,
            Relation::Ahead => node.install(last, membership),
        }
        if let Some(leader) = self.state.leader.filter(|&leader| leader != self.state.id) {
            self.state.acknowledge(leader, last.index);
        }
    }
}
