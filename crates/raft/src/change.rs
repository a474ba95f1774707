//! How a leader changes the membership (thesis §4).
//!
//! A change of voters takes two entries: a joint configuration, in which the old and the new voters must both
//! agree, and after its commit, the new configuration. The second entry is appended by the node that is the
//! leader at that time, so a crash cannot leave a change half done. One change runs at a time. Learners and
//! member infos (the data that the caller stores for each member) do not affect majorities, so changing only
//! these takes one entry.

use std::sync::Arc;

use crate::effects::Refusal;
use crate::leader::Leader;
use crate::limits::Limits;
use crate::membership::Membership;
use crate::node_state::NodeState;
use crate::progress::Progress;
use crate::types::{NodeId, Payload, Position};

impl Leader {
    /// Starts a change of the membership towards `target`.
    pub(crate) fn reconfigure(
        &mut self,
        node: &mut NodeState,
        target: &Membership,
    ) -> Result<Position, Refusal> {
        assert!(!target.is_joint(), "a joint configuration is nothing to aim at");
        if !self.is_ready(node) || !self.has_asked_for_time(node) {
            return Err(Refusal::NotReady);
        }
        if node.is_change_pending() {
            return Err(Refusal::ChangePending);
        }
        if self.transfer.is_some() {
            return Err(Refusal::Busy);
        }
        let next = node.membership().next_towards(target);
        let position = self.change(node, next);
        self.advance(node);
        Ok(position)
    }

    /// Takes the next step of a change: ends a committed joint configuration, or promotes a learner that has
    /// caught up. A leader that is no longer a voter transfers the leadership.
    pub(crate) fn advance_change(&mut self, node: &mut NodeState) {
        sabotage!(advance_change(node));
        let latest = node.memberships.latest_index();
        if !self.is_ready(node) || latest > node.log.commit() || self.transfer.is_some() {
            return;
        }
        if !self.has_asked_for_time(node) {
            return;
        }
        let now = node.membership();
        if now.is_joint() {
            let next = now.settled();
            if self.keeps_time(node, &next) {
                self.change(node, next);
            }
        } else if !now.is_voter(node.id) {
            self.start_transfer(node, None);
        } else if let Some(id) = now.joining().keys().copied().find(|id| self.has_caught_up(*id)) {
            let next = now.next_towards(&now.promoted(id));
            self.change(node, next);
        }
    }

    /// Records the commit index once in each heartbeat interval, so that a learner can be compared with an
    /// earlier commit index.
    pub(crate) fn note_commit(&mut self, node: &NodeState) {
        let Limits { heartbeat_ticks, election_ticks_max, .. } = node.limits;
        // The commit index of a new leader may be far behind, so a learner must not be compared with it.
        if !node.ticks.is_multiple_of(heartbeat_ticks.into()) || !self.is_ready(node) {
            return;
        }
        if self.recent_commits.len() > (election_ticks_max / heartbeat_ticks) as usize {
            self.recent_commits.pop_front();
        }
        self.recent_commits.push_back(node.log.commit());
    }

    /// Whether the learner is at most the longest election timeout behind (thesis §4.2.1). A stricter rule
    /// would never admit a distant server while clients write, because its answers are always a round trip
    /// old.
    fn has_caught_up(&self, id: NodeId) -> bool {
        let matched = self.progress.get(&id).map(Progress::match_index);
        self.recent_commits.front().is_some_and(|commit| matched >= Some(*commit))
    }

    fn change(&mut self, node: &mut NodeState, next: Membership) -> Position {
        let before = Arc::clone(node.memberships.latest());
        let position = self.append(node, Payload::Membership(Arc::new(next)));
        let now = node.membership();
        self.peers = now.others(node.id).into();
        // A member with a new info is a different server, which holds nothing yet.
        self.progress.retain(|id, _| now.contains(*id) && before.info(*id) == now.info(*id));
        for id in self.peers.iter() {
            self.progress.entry(*id).or_insert_with(|| Progress::new(position.index, node.ticks));
        }
        self.advance_commit(node);
        position
    }

    /// Returns whether this node may continue as leader. A leader that is no longer a voter stops when no
    /// transfer is running.
    pub(crate) fn tick_leaving(&mut self, node: &NodeState) -> bool {
        let is_given_up = self.tick_transfer();
        let is_out = !node.is_change_pending() && !node.membership().is_voter(node.id);
        !(is_out && (is_given_up || self.transfer.is_none()))
    }
}
