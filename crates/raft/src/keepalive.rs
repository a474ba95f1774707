//! Keepalives. While the caller applies one entry for a long time, the node answers nothing, and its peers
//! could consider it dead. So a second thread sends keepalives in the node's name. A keepalive confirms no
//! read and no new entry: it only lets a leader keep its leadership, and keeps a follower in contact.

use std::sync::Arc;

use crate::message::{Body, Envelope, LogSlice, Message};
use crate::node::Node;
use crate::role::RoleState;
use crate::types::{Index, NodeId, Position, Round, Term};

/// A node's relation to its peers, which decides the keepalives that are sent in its name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Keepalive {
    /// The node leads these followers.
    Leads {
        /// The node's term.
        term: Term,
        /// All other members.
        followers: Arc<[NodeId]>,
    },
    /// The node follows this leader.
    Follows {
        /// The leader's term.
        term: Term,
        /// The leader.
        leader: NodeId,
    },
    /// No peer needs keepalives from this node.
    #[default]
    Silent,
}

impl Node {
    /// The node's current relation to its peers, from which a second thread can build keepalives.
    pub fn keepalive(&self) -> Keepalive {
        let term = self.state.term();
        match (&self.role, self.state.leader) {
            (RoleState::Leader(leader), _) => Keepalive::Leads { term, followers: Arc::clone(&leader.peers) },
            // Until the term is durable, the node could forget it in a crash.
            (RoleState::Follower, Some(leader)) if self.state.is_hard_state_durable() => {
                Keepalive::Follows { term, leader }
            }
            (RoleState::Follower | RoleState::PreCandidate(_) | RoleState::Candidate(_), _) => {
                Keepalive::Silent
            }
        }
    }
}

impl Keepalive {
    /// The keepalives of a node that is applying this committed entry. A leader's keepalives also say that
    /// the entry is committed, so that all nodes apply it at the same time, and not one after the other.
    ///
    /// `self` may be from before the step in which the node applies the entry. If the node was deposed in
    /// that step, the entry can be from another leader. So the keepalive names the committed entry by its
    /// position, and not only by its index.
    pub fn while_applying(&self, running: Position) -> Vec<Envelope> {
        let envelope = |to, term, body| Envelope { to, message: Message { term, body } };
        match self {
            Self::Leads { term, followers } => {
                let body = match LogSlice::parse(running, Vec::new()) {
                    Ok(run) if running.term == *term => Body::Append { run, commit: running.index },
                    Ok(_) | Err(_) => Body::Heartbeat { round: Round::default(), commit: Index::ZERO },
                };
                followers.iter().map(|to| envelope(*to, *term, body.clone())).collect()
            }
            Self::Follows { term, leader } => {
                let (round, clock, received) = (Round::NONE, Default::default(), Index::ZERO);
                vec![envelope(*leader, *term, Body::HeartbeatReply { round, clock, received })]
            }
            Self::Silent => Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A keepalive must not announce the commit of another leader's entry. A follower that has not heard of
    /// the new leader would commit a different entry with this index.
    #[test]
    fn a_deposed_leader_does_not_speak_about_the_entries_of_another_one() {
        let followers: Arc<[NodeId]> = vec![NodeId::new(2).unwrap()].into();
        let signs = Keepalive::Leads { term: Term(3), followers };
        let commit = |running: Position| {
            let body = signs.while_applying(running).remove(0).message.body;
            if let Body::Append { run, commit } = body { Some((run.base(), commit)) } else { None }
        };
        let own = Position::new(Term(3), Index(9));
        assert_eq!(commit(own), Some((own, own.index)));
        assert_eq!(commit(Position::new(Term(4), Index(9))), None);
    }
}
