//! The states in which a search can begin. Some bugs need more than three nodes. The search can then cover
//! only a part of the story, so it begins after an election, in a network that stays split.

use std::fmt;

use bytes::Bytes;
use quorate_raft::Membership;

use super::local::node_id;

/// The most nodes of a search.
pub(super) const NODES_MAX: usize = 5;
/// The member info of every node. A server that was replaced has another one.
pub(super) const INFO: Bytes = Bytes::from_static(b"current");

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// Three voters with empty disks.
    Empty,
    /// Three voters. The first leads, and all have its no-op.
    Led,
    /// Five voters. The first leads, and reaches only the second.
    InMinority,
    /// The voters 1, 3 and 4, and the learner 2. The first leads, reaches only the learner, and has begun to
    /// give it the vote of node 4. The two are a majority of the new voters, but not of the old voters.
    InJointMinority,
}

impl Start {
    pub(super) fn nodes(self) -> usize {
        match self {
            Self::Empty | Self::Led => 3,
            Self::InJointMinority => 4,
            Self::InMinority => NODES_MAX,
        }
    }

    pub(super) fn founding(self) -> Membership {
        self.with_learner((self == Self::InJointMinority).then_some(1))
    }

    /// The membership to which the leader begins to change.
    pub(super) fn target(self) -> Option<Membership> {
        (self == Self::InJointMinority).then(|| self.with_learner(Some(3)))
    }

    fn with_learner(self, learner: Option<usize>) -> Membership {
        let voters = (0..self.nodes()).filter(|place| Some(*place) != learner).map(node_id).collect();
        let membership = Membership::simple(voters).with_learners(learner.map(node_id).into_iter().collect());
        (0..self.nodes()).fold(membership, |membership, place| membership.with_info(node_id(place), INFO))
    }

    /// Whether the network is split, with the first two nodes on one side.
    pub(super) fn is_split(self) -> bool {
        matches!(self, Self::InMinority | Self::InJointMinority)
    }

    pub(super) fn connects(self, one: usize, other: usize) -> bool {
        !self.is_split() || (one < 2) == (other < 2)
    }
}

impl fmt::Display for Start {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Empty => "3 nodes",
            Self::Led => "3 nodes with a leader",
            Self::InMinority => "5 nodes with a leader in a minority",
            Self::InJointMinority => "4 nodes with a leader in a minority of the old voters",
        })
    }
}
