//! Signs of life. While its caller works on one entry for long, a node answers nothing, and the others could take it for dead. So another
//! thread speaks for it. What it says confirms no read and no new entry: it only keeps a leader in office, and a follower in contact.

use std::sync::Arc;

use crate::message::{Body, Envelope, LogSlice, Message};
use crate::node::Node;
use crate::role::RoleState;
use crate::types::{Index, NodeId, Position, Round, Term};

/// What a node is to the others, from which its keepalives follow.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Keepalive {
    /// It leads these followers.
    Leads {
        /// Its term.
        term: Term,
        /// All other members.
        followers: Arc<[NodeId]>,
    },
    /// It follows this leader.
    Follows {
        /// The leader's term.
        term: Term,
        /// The leader.
        leader: NodeId,
    },
    /// No other node needs to hear from it.
    #[default]
    Silent,
}

impl Node {
    /// What the node is to the others at this moment.
    pub fn keepalive(&self) -> Keepalive {
        let term = self.state.term();
        match (&self.role, self.state.leader) {
            (RoleState::Leader(leader), _) => Keepalive::Leads { term, followers: Arc::clone(&leader.peers) },
            // Before that, it may forget the term.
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
    /// The messages of a node that is working on this committed entry. Those of a leader also say that it is committed, so that all nodes work on
    /// it at the same time, and not one after the other.
    ///
    /// This may be the standing of the node before the step in which it applies the entry. If it was deposed in that step, the entry can be that
    /// of another leader, so only the position says which one is committed.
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

    /// Otherwise, a follower that has not heard of the new leader would commit another entry with this index.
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
