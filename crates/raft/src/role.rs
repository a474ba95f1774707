//! The four roles and their state.

use std::collections::BTreeSet;
use std::fmt;

use crate::leader::Leader;
use crate::membership::Membership;
#[cfg(feature = "sabotage")]
use crate::node_state::NodeState;
#[cfg(feature = "sabotage")]
use crate::state_encoder::StateEncoder;
use crate::types::NodeId;

/// The role of a node (thesis §3.3; pre-candidates: §9.6).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// Receives entries from the leader.
    Follower,
    /// Asks whether a campaign could succeed, without entering a new term.
    PreCandidate,
    /// Requests votes in a new term.
    Candidate,
    /// Accepts proposals and decides their order.
    Leader,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Follower => "follower",
            Self::PreCandidate => "pre-candidate",
            Self::Candidate => "candidate",
            Self::Leader => "leader",
        })
    }
}

/// A role and its state, which ends with the role.
#[derive(Clone, Debug)]
pub(crate) enum RoleState {
    Follower,
    PreCandidate(Ballot),
    Candidate(Ballot),
    Leader(Box<Leader>),
}

impl RoleState {
    pub(crate) fn role(&self) -> Role {
        match self {
            Self::Follower => Role::Follower,
            Self::PreCandidate(_) => Role::PreCandidate,
            Self::Candidate(_) => Role::Candidate,
            Self::Leader(_) => Role::Leader,
        }
    }

    #[cfg(feature = "sabotage")]
    pub(crate) fn encode_state(&self, node: &NodeState, out: &mut StateEncoder<'_>) {
        out.number(self.role() as u64);
        match self {
            Self::Follower => {}
            Self::PreCandidate(ballot) | Self::Candidate(ballot) => ballot.encode_state(out),
            Self::Leader(leader) => leader.encode_state(node, out),
        }
    }
}

/// The votes for this node. Refusals are not counted: a lost election ends with the timer or a later term.
#[derive(Clone, Debug, Default)]
pub(crate) struct Ballot {
    granted: BTreeSet<NodeId>,
}

impl Ballot {
    pub(crate) fn grant(&mut self, voter: NodeId) {
        self.granted.insert(voter);
    }

    pub(crate) fn is_won(&self, membership: &Membership) -> bool {
        membership.reached(|voter| self.granted.contains(&voter))
    }

    #[cfg(feature = "sabotage")]
    fn encode_state(&self, out: &mut StateEncoder<'_>) {
        let granted: BTreeSet<NodeId> = self.granted.iter().map(|&id| out.renamed(id)).collect();
        out.length(granted.len());
        granted.iter().for_each(|id| out.number(id.get()));
    }
}
