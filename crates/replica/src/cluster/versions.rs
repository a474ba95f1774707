//! The versions of the servers' binaries, and the format level at which the cluster works.
//!
//! Each binary supports a range of [format levels](quorate_keyspace::levels), so that servers can be upgraded
//! one after the other. The level is part of the replicated state.
//!
//! A new cluster begins at the newest format level that all its members support. After that, the level rises
//! beyond that of the previous release only if the operator asks for it
//! ([`crate::cluster::members::MembersAsk::FinishUpgrade`]). Until then, a server can go back to that
//! release.

use std::collections::BTreeMap;

use quorate_keyspace::levels::LEVEL_MIN;
use quorate_raft::NodeId;
use quorate_storage::Incarnation;

use crate::wire::PROTOCOL_VERSION;

/// The most servers whose greetings (handshake messages) are remembered: all members, and room for servers
/// that want to join.
const PROGRAMS_MAX: usize = 64;

/// What a server says about itself when it connects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Greeted {
    /// The server.
    pub node: NodeId,
    /// The incarnation of the server's data directory.
    pub incarnation: Incarnation,
    /// The server's address for other servers, according to itself.
    pub address: Box<str>,
    /// The server's address for clients; empty if unknown.
    pub client_address: Box<str>,
    /// The version of its binary.
    pub program: Box<str>,
    /// The protocol version used with the server.
    pub protocol: u16,
    /// The oldest format level that the server supports.
    pub level_min: u16,
    /// The newest format level that the server supports.
    pub level_max: u16,
}

impl Greeted {
    /// The greeting of a server without addresses, whose binary supports the format levels up to `level_max`.
    /// For simulated servers.
    pub fn simulated(node: NodeId, incarnation: Incarnation, level_max: u16) -> Self {
        Self {
            node,
            incarnation,
            address: Box::default(),
            client_address: Box::default(),
            program: format!("0.{level_max}.0").into(),
            protocol: PROTOCOL_VERSION,
            level_min: LEVEL_MIN,
            level_max,
        }
    }
}

/// The greetings that the other servers have sent since this process started.
#[derive(Debug)]
pub(crate) struct Programs {
    /// The newest format level that this server supports.
    own_level_max: u16,
    by_node: BTreeMap<NodeId, Greeted>,
}

impl Programs {
    /// `own_level_max` is the newest format level that this server supports.
    pub(crate) fn new(own_level_max: u16) -> Self {
        Self { own_level_max, by_node: BTreeMap::new() }
    }

    /// Stores the greeting of a server that has connected. Above the limit, further servers stay unknown.
    /// That is safe, because the format level then stays low.
    pub(crate) fn note(&mut self, greeted: Greeted) {
        if self.by_node.len() < PROGRAMS_MAX || self.by_node.contains_key(&greeted.node) {
            self.by_node.insert(greeted.node, greeted);
        }
    }

    pub(crate) fn of(&self, node: NodeId) -> Option<&Greeted> {
        self.by_node.get(&node)
    }

    /// All greetings, in ascending order of node ids.
    pub(crate) fn all(&self) -> Vec<Greeted> {
        self.by_node.values().cloned().collect()
    }

    /// The newest format level that this server and all of `others` support. `None` if one of `others` has
    /// not connected yet, or only with another data directory, because that server may run an older binary.
    pub(crate) fn level(
        &self,
        others: impl IntoIterator<Item = (NodeId, Option<Incarnation>)>,
    ) -> Option<u16> {
        let mut others = others.into_iter();
        others.try_fold(self.own_level_max, |level, (node, known)| {
            let greeted = self.of(node).filter(|greeted| Some(greeted.incarnation) == known)?;
            Some(level.min(greeted.level_max))
        })
    }

    /// Like [`Self::level`], with whatever data directories `others` have.
    ///
    /// # Errors
    /// The first server that has not connected yet.
    pub(crate) fn level_of_nodes(&self, others: impl IntoIterator<Item = NodeId>) -> Result<u16, NodeId> {
        let mut others = others.into_iter();
        others.try_fold(self.own_level_max, |level, node| Ok(level.min(self.of(node).ok_or(node)?.level_max)))
    }
}

#[cfg(test)]
mod tests {
    use quorate_keyspace::levels::LEVEL_MAX;

    use super::*;

    fn id(number: u64) -> NodeId {
        NodeId::new(number).unwrap()
    }

    fn known(node: u64) -> (NodeId, Option<Incarnation>) {
        (id(node), Some(Incarnation(1)))
    }

    fn greeted(node: u64, (level_min, level_max): (u16, u16)) -> Greeted {
        Greeted { level_min, ..Greeted::simulated(id(node), Incarnation(1), level_max) }
    }

    #[test]
    fn a_cluster_works_at_the_level_of_its_oldest_program() {
        // A later binary.
        let mut programs = Programs::new(3);
        programs.note(greeted(2, (1, 4)));
        assert_eq!(programs.level([known(2)]), Some(3), "this program knows no newer one");
        assert_eq!(programs.level([known(2), known(3)]), None, "3 has not greeted");
        programs.note(greeted(3, (1, 2)));
        assert_eq!(programs.level([known(2), known(3)]), Some(2));
        programs.note(greeted(3, (2, 3)));
        assert_eq!(programs.level([known(2), known(3)]), Some(3), "3 was the last to be upgraded");
        programs.note(greeted(3, (1, 2)));
        assert_eq!(
            programs.level([known(2), known(3)]),
            Some(2),
            "and was started again with the older program"
        );
        assert_eq!(programs.level([known(2)]), Some(3), "and is no member any more");
        let other = (id(2), Some(Incarnation(9)));
        assert_eq!(programs.level([other]), None, "it was another folder that greeted");
    }

    #[test]
    fn the_number_of_remembered_programs_is_limited() {
        let mut programs = Programs::new(LEVEL_MAX);
        for node in 1..=PROGRAMS_MAX as u64 + 1 {
            programs.note(greeted(node, (1, 1)));
        }
        assert!(programs.of(id(1)).is_some() && programs.of(id(PROGRAMS_MAX as u64 + 1)).is_none());
    }
}
