//! A membership with decoded information about each member. Changes of the members are computed on this form.
//! A roster does not know which members are alive.

use std::collections::{BTreeMap, BTreeSet};

use quorate_raft::{Membership, NodeId};

use super::Neighbour;
use crate::cluster::member_info::{ADDRESS_BYTES_MAX, MemberInfo};

/// A decoded membership. Servers in `joining` are also in `learners`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Roster {
    /// The voters; in a joint membership the incoming ones.
    pub voters: BTreeSet<NodeId>,
    /// The outgoing voters of a joint membership. They also vote until the change is committed.
    pub outgoing: BTreeSet<NodeId>,
    /// Members that receive the log and do not vote.
    pub learners: BTreeSet<NodeId>,
    /// Learners that will vote once they have caught up, each with the voter that it replaces.
    pub joining: BTreeMap<NodeId, Option<NodeId>>,
    /// The data directory and address of each member.
    pub infos: BTreeMap<NodeId, MemberInfo>,
}

impl Roster {
    /// Decodes a membership. If the membership lacks the address of a member, the roster takes the address
    /// that this server uses. The next change then stores that address.
    pub(crate) fn new(membership: &Membership, neighbours: &BTreeMap<NodeId, Neighbour>) -> Self {
        // If a voter is being rebuilt, this is its new directory.
        let settled = membership.settled();
        let info = |id: NodeId| {
            let mut info = MemberInfo::of(&settled, id).or_else(|| MemberInfo::of(membership, id))?;
            let is_told = |neighbour: &&Neighbour| neighbour.dialled.len() <= ADDRESS_BYTES_MAX;
            if let Some(neighbour) = neighbours.get(&id).filter(is_told).filter(|_| info.address.is_empty()) {
                info.address.clone_from(&neighbour.dialled);
            }
            Some((id, info))
        };
        Self {
            voters: membership.voters().clone(),
            outgoing: membership.outgoing().clone(),
            learners: membership.learners().clone(),
            joining: membership.joining().clone(),
            infos: membership.members().into_iter().filter_map(info).collect(),
        }
    }

    /// The members for which this membership has no address, such as the founders before the first change.
    pub(crate) fn unaddressed(membership: &Membership) -> BTreeSet<NodeId> {
        let stored = Self::new(membership, &BTreeMap::new()).infos;
        stored.into_iter().filter(|(_, info)| info.address.is_empty()).map(|(id, _)| id).collect()
    }

    /// Encodes a simple membership for consensus.
    ///
    /// # Panics
    /// If there are no voters, or if a voter is also a learner.
    pub(crate) fn to_membership(&self) -> Membership {
        let mut membership = Membership::simple(self.voters.clone()).with_learners(self.learners.clone());
        for (id, replaced) in &self.joining {
            membership = membership.with_joining(*id, *replaced);
        }
        for (id, info) in self.infos.iter().filter(|(id, _)| self.contains(**id)) {
            membership = membership.with_info(*id, info.to_bytes());
        }
        membership
    }

    /// Whether both the old and the new voters must agree.
    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Whether this server is a member now.
    pub fn contains(&self, id: NodeId) -> bool {
        self.voters.contains(&id) || self.outgoing.contains(&id) || self.learners.contains(&id)
    }

    /// All members.
    pub fn members(&self) -> BTreeSet<NodeId> {
        self.voters.iter().chain(&self.outgoing).chain(&self.learners).copied().collect()
    }

    /// The voters after all joining servers have caught up.
    pub fn final_voters(&self) -> BTreeSet<NodeId> {
        let mut voters = self.voters.clone();
        for (id, replaced) in &self.joining {
            voters.insert(*id);
            replaced.iter().for_each(|replaced| {
                voters.remove(replaced);
            });
        }
        voters
    }

    /// The current change, as a sentence. The change continues automatically.
    pub fn under_way(&self) -> Option<String> {
        if self.is_joint() {
            return Some(format!(
                "the voters change from {} to {}",
                list(self.outgoing.iter().copied()),
                list(self.voters.iter().copied())
            ));
        }
        let (id, replaced) = self.joining.first_key_value()?;
        let place = replaced.map_or_else(String::new, |old| format!(" instead of server {}", old.get()));
        Some(format!("server {} is catching up, and will then vote{place}", id.get()))
    }
}

/// Formats node ids as `1, 2, 3`.
pub(crate) fn list(ids: impl IntoIterator<Item = NodeId>) -> String {
    ids.into_iter().map(|id| id.get().to_string()).collect::<Vec<_>>().join(", ")
}
