//! Leadership transfer (thesis §3.10).

use crate::leader::Leader;
use crate::message::Body;
use crate::node::Node;
use crate::node_state::NodeState;
use crate::progress::Progress;
use crate::role::RoleState;
#[cfg(feature = "sabotage")]
use crate::state_encoder::StateEncoder;
use crate::types::{NodeId, Position};
use crate::verdict::{DropReason, Verdict};

/// A running transfer. The leader accepts no proposals meanwhile, so the new leader can catch up.
#[derive(Clone, Debug)]
pub(crate) struct Transfer {
    pub(crate) to: NodeId,
    /// The transfer is given up when this reaches 0, because clients are waiting.
    ticks_left: u32,
    /// `TimeoutNow` was sent since the last heartbeat. The message may be lost, so it is repeated with each
    /// heartbeat.
    is_sent: bool,
}

impl Transfer {
    #[cfg(feature = "sabotage")]
    pub(crate) fn encode_state(&self, out: &mut StateEncoder<'_>) {
        out.number(u64::from(self.ticks_left));
        out.number(u64::from(self.is_sent));
    }
}

impl Leader {
    /// Starts a transfer to `to`, or to the reachable voter with the longest log. Does nothing if there is no
    /// such voter or a transfer is already running.
    pub(crate) fn start_transfer(&mut self, node: &mut NodeState, to: Option<NodeId>) {
        if self.transfer.is_some() {
            return;
        }
        let is_candidate = |id: &NodeId| {
            *id != node.id && node.membership().voters().contains(id) && to.is_none_or(|to| to == *id)
        };
        let is_alive = |progress: &Progress| {
            to.is_some() || node.ticks - progress.heard_tick() < u64::from(node.limits.election_ticks_min)
        };
        let candidates = self.progress.iter().filter(|(id, progress)| is_candidate(id) && is_alive(progress));
        let best = candidates.max_by_key(|(id, progress)| (progress.match_index(), std::cmp::Reverse(**id)));
        if let Some((&to, _)) = best {
            let ticks_left = node.limits.election_ticks_max;
            self.transfer = Some(Transfer { to, ticks_left, is_sent: false });
            self.send_timeout_now(node);
        }
    }

    /// Returns whether the transfer is given up at this tick.
    pub(crate) fn tick_transfer(&mut self) -> bool {
        let Some(transfer) = &mut self.transfer else { return false };
        transfer.ticks_left = transfer.ticks_left.saturating_sub(1);
        let is_over = transfer.ticks_left == 0;
        if is_over {
            self.transfer = None;
        }
        is_over
    }

    /// Lets `TimeoutNow` be sent again with the next heartbeat.
    pub(crate) fn mark_timeout_now_unsent(&mut self) {
        if let Some(transfer) = &mut self.transfer {
            transfer.is_sent = false;
        }
    }

    /// Tells the new leader to campaign as soon as it has the whole log. With a shorter log it could lose the
    /// election.
    pub(crate) fn send_timeout_now(&mut self, node: &mut NodeState) {
        let Some(transfer) = self.transfer.as_ref().filter(|transfer| !transfer.is_sent) else { return };
        let to = transfer.to;
        if self.holds_whole_log(node, to) {
            node.send(to, Body::TimeoutNow);
            self.transfer.iter_mut().for_each(|transfer| transfer.is_sent = true);
        }
    }

    fn holds_whole_log(&self, node: &NodeState, id: NodeId) -> bool {
        sabotage!(holds_whole_log());
        self.progress.get(&id).is_some_and(|progress| progress.match_index() == node.log.last().index)
    }
}

impl Node {
    pub(crate) fn start_transfer(&mut self, to: Option<NodeId>) {
        if let RoleState::Leader(leader) = &mut self.role {
            leader.start_transfer(&mut self.state, to);
        }
    }

    /// The node that this leader is transferring leadership to.
    pub fn transfer(&self) -> Option<NodeId> {
        match &self.role {
            RoleState::Leader(leader) => leader.transfer.as_ref().map(|transfer| transfer.to),
            RoleState::Follower | RoleState::PreCandidate(_) | RoleState::Candidate(_) => None,
        }
    }

    /// Campaigns because the leader wants this node to take over. There is no pre-vote: the other nodes still
    /// hear from their leader, and would reject a pre-vote.
    pub(crate) fn on_timeout_now(&mut self, from: NodeId) -> Verdict {
        self.follow(from)?;
        if !self.may_take_over() {
            return Err(DropReason::NotAsked);
        }
        self.start_campaign(true);
        Ok(())
    }

    fn may_take_over(&self) -> bool {
        matches!(self.role, RoleState::Follower)
            && !self.state.is_withdrawn
            && self.state.apply_until.is_none()
            && self.state.may_campaign()
    }

    /// Asks the leader for a vote in the next term, so that it steps down. The request names an empty log, so
    /// it is never granted, and this node promises nothing with it. A real campaign would lose while clients
    /// write, because the others would receive further entries before its requests arrive.
    pub(crate) fn depose(&mut self) {
        if self.may_take_over()
            && let Some(leader) = self.state.leader
            && let Some(term) = self.state.term().next()
        {
            self.state.send_in_term(leader, term, Body::Vote { last: Position::ZERO, is_transfer: true });
        }
    }

    pub(crate) fn campaign(&mut self) {
        if self.may_take_over() {
            self.start_campaign(true);
        }
    }
}
