//! Elections: pre-vote, vote, and counting them.

use crate::leader::Leader;
use crate::message::Body;
use crate::node::Node;
use crate::role::{Ballot, RoleState};
use crate::types::{NodeId, Position, Term};
use crate::verdict::{DropReason, Verdict};

impl Node {
    /// Starts a pre-vote, because the election timer has run out. The pre-vote asks whether a campaign could
    /// succeed, so a node that was cut off does not raise its term and disturb the other nodes when it
    /// returns (thesis §9.6).
    pub(crate) fn start_pre_vote(&mut self) {
        let Some(term) = self.state.term().next() else { return };
        self.state.reset_timer();
        self.state.leader = None;
        let mut ballot = Ballot::default();
        if !self.state.is_own_id_reassigned() {
            ballot.grant(self.state.id);
        }
        self.role = RoleState::PreCandidate(ballot);
        let last = self.state.log.last();
        for id in self.state.membership().other_voters(self.state.id) {
            self.state.send_in_term(id, term, Body::PreVote { last });
        }
        self.count_pre_votes();
    }

    /// Handles a closed connection from node `id`. If `id` is the leader, this node forgets the leader and
    /// shortens its election timeout. Without a known leader, this node also grants pre-votes. If the leader
    /// is alive, its next heartbeat undoes both changes.
    pub(crate) fn unreachable(&mut self, id: NodeId) {
        sabotage!(unreachable(self, id));
        if matches!(self.role, RoleState::Follower) && self.state.leader == Some(id) {
            self.state.leader = None;
            self.state.shorten_timeout();
        }
    }

    /// Enters the next term and requests votes. The requests, and this node's own vote, wait until the vote
    /// is durable: a node that forgets its vote could vote twice.
    pub(crate) fn start_campaign(&mut self, is_transfer: bool) {
        let Some(term) = self.state.term().next() else { return };
        self.state.enter_term(term);
        self.state.reset_timer();
        self.state.vote_for(self.state.id);
        self.role = RoleState::Candidate(Ballot::default());
        let last = self.state.log.last();
        for id in self.state.membership().other_voters(self.state.id) {
            self.state.promise(id, Body::Vote { last, is_transfer });
        }
    }

    /// Whether a candidate's log is at least as complete as this node's log (thesis §3.6.1).
    fn is_complete(&self, last: Position) -> bool {
        last >= self.state.log.last()
    }

    /// Says whether this node would vote for the sender, and changes nothing. A refusal carries this node's
    /// term, so that a candidate with an old term can catch up.
    pub(crate) fn on_pre_vote(&mut self, from: NodeId, term: Term, last: Position) -> Verdict {
        if self.has_leader_other_than(from) {
            return Err(DropReason::LeaderIsAlive);
        }
        if term > self.state.term() && self.is_complete(last) && !self.is_ahead_of_rival(from, term, last) {
            self.state.send_in_term(from, term, Body::PreVoteReply { granted: true });
        } else {
            self.state.promise(from, Body::PreVoteReply { granted: false });
        }
        Ok(())
    }

    /// Whether this node refuses the pre-vote of a rival, and continues with its own pre-vote. Two nodes that
    /// ask for pre-votes at the same time would both win, and then split the votes. The longer the network
    /// delay, the more often that happens. So one node abandons its pre-vote: the node with the shorter log,
    /// or with the higher id if the logs are equal.
    fn is_ahead_of_rival(&mut self, rival: NodeId, term: Term, last: Position) -> bool {
        sabotage!(is_ahead_of_rival());
        let is_asking = matches!(self.role, RoleState::PreCandidate(_));
        let has_vote = self.state.membership().other_voters(self.state.id).contains(&rival);
        if !is_asking || !has_vote || self.state.term().next() != Some(term) {
            return false;
        }
        let is_ahead = last == self.state.log.last() && self.state.id < rival;
        if !is_ahead {
            self.become_follower(None);
            self.state.reset_timer();
        }
        is_ahead
    }

    pub(crate) fn on_pre_vote_granted(&mut self, from: NodeId, term: Term) -> Verdict {
        let asked = self.state.term().next();
        match &mut self.role {
            RoleState::PreCandidate(ballot) if asked == Some(term) => ballot.grant(from),
            RoleState::PreCandidate(_)
            | RoleState::Follower
            | RoleState::Candidate(_)
            | RoleState::Leader(_) => return Err(DropReason::NotAsked),
        }
        self.count_pre_votes();
        Ok(())
    }

    fn count_pre_votes(&mut self) {
        if let RoleState::PreCandidate(ballot) = &self.role
            && ballot.is_won(self.state.membership())
        {
            self.start_campaign(false);
        }
    }

    pub(crate) fn on_vote(&mut self, from: NodeId, last: Position) {
        let is_free = match self.state.vote() {
            Some(vote) => vote == from,
            // This term has a leader, so another vote would be useless.
            None => self.state.leader.is_none(),
        };
        let granted = is_free && self.is_complete(last);
        if granted && self.state.vote().is_none() {
            self.state.vote_for(from);
            // If this node were asking for pre-votes, it could depose the candidate that it just voted for.
            self.become_follower(None);
            self.state.reset_timer();
        }
        self.state.promise(from, Body::VoteReply { granted });
    }

    pub(crate) fn on_vote_reply(&mut self, from: NodeId, granted: bool) -> Verdict {
        let RoleState::Candidate(ballot) = &mut self.role else { return Err(DropReason::NotAsked) };
        if granted {
            ballot.grant(from);
        } else if self.is_first_try() {
            self.state.shorten_timeout();
        }
        self.count_votes();
        Ok(())
    }

    /// Whether this is the first election since the last leader, as far as the log shows. If that election
    /// fails, the votes were probably split between two nodes that noticed the loss at the same time, so the
    /// election is repeated soon. Later elections use the full timeout, because on a slow network a short
    /// timeout may be the reason why they fail.
    fn is_first_try(&self) -> bool {
        self.state.log.last().term.next() == Some(self.state.term())
    }

    /// Makes a candidate the leader if it has a majority. A candidate wins only after its own vote is
    /// durable, because that vote is a promise not to vote for another node.
    pub(crate) fn count_votes(&mut self) {
        let RoleState::Candidate(ballot) = &mut self.role else { return };
        if !self.state.is_hard_state_durable() {
            return;
        }
        if !self.state.is_own_id_reassigned() {
            ballot.grant(self.state.id);
        }
        if ballot.is_won(self.state.membership()) {
            self.role = RoleState::Leader(Box::new(Leader::begin(&mut self.state)));
        }
    }
}
