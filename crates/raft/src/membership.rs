//! The members of a cluster, their votes, and the steps from one membership to the next.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::quorum::{joint_majority, majority};
use crate::types::NodeId;

mod encoding;
mod history;

pub use encoding::MalformedMembership;
pub(crate) use history::Memberships;

/// The most members of a cluster, including learners. More than seven voters are rarely useful.
pub const MEMBERS_MAX: usize = 64;
/// The most bytes of one member info, which is the data that the caller stores for a member.
pub const MEMBER_INFO_BYTES_MAX: usize = 512;

/// A configuration of the cluster. A simple configuration has one set of voters. A joint configuration needs
/// a majority of the incoming **and** of the outgoing voters (thesis §4.3). Learners receive the log without
/// a vote.
///
/// Invariants:
/// - There is at least one voter, and there are at most [`MEMBERS_MAX`] members.
/// - An incoming voter is not a learner. An outgoing voter may be a learner: it votes until the joint
///   configuration ends.
/// - A joining member is a learner.
/// - Only members have an info.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Membership {
    voters: BTreeSet<NodeId>,
    /// Empty in a simple configuration.
    outgoing: BTreeSet<NodeId>,
    learners: BTreeSet<NodeId>,
    /// Learners that become voters once they have caught up, each with the member that it replaces.
    joining: BTreeMap<NodeId, Option<NodeId>>,
    infos: BTreeMap<NodeId, Bytes>,
    /// The infos of the outgoing voters, valid until the joint configuration ends.
    outgoing_infos: BTreeMap<NodeId, Bytes>,
}

impl Membership {
    /// Creates a simple configuration.
    ///
    /// # Panics
    /// If `voters` is empty.
    pub fn simple(voters: BTreeSet<NodeId>) -> Self {
        assert!(!voters.is_empty(), "a cluster without voters");
        Self {
            voters,
            outgoing: BTreeSet::new(),
            learners: BTreeSet::new(),
            joining: BTreeMap::new(),
            infos: BTreeMap::new(),
            outgoing_infos: BTreeMap::new(),
        }
    }

    // --- queries ---

    /// The voters; in a joint configuration, the incoming ones.
    pub fn voters(&self) -> &BTreeSet<NodeId> {
        &self.voters
    }

    /// The previous voters of a joint configuration; empty in a simple one.
    pub fn outgoing(&self) -> &BTreeSet<NodeId> {
        &self.outgoing
    }

    /// The members without a vote.
    pub fn learners(&self) -> &BTreeSet<NodeId> {
        &self.learners
    }

    /// Learners that become voters once they have caught up, each with the member that it replaces.
    pub fn joining(&self) -> &BTreeMap<NodeId, Option<NodeId>> {
        &self.joining
    }

    /// Bytes that the caller stores for this member. If a voter is replaced by a new server with the same id,
    /// this is the old info until the joint configuration ends.
    pub fn info(&self, id: NodeId) -> Option<&Bytes> {
        self.outgoing_infos.get(&id).or_else(|| self.infos.get(&id))
    }

    /// Whether this member's info starts with `begins`. True if the member has no info.
    pub(crate) fn has_info(&self, id: NodeId, begins: &Bytes) -> bool {
        self.info(id).is_none_or(|info| info.starts_with(begins))
    }

    /// Whether two sets of voters must agree.
    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Whether this node has a vote.
    pub fn is_voter(&self, id: NodeId) -> bool {
        self.voters.contains(&id) || self.outgoing.contains(&id)
    }

    /// Whether this node is the only voter.
    pub(crate) fn is_sole_voter(&self, id: NodeId) -> bool {
        self.outgoing.is_empty() && self.voters.len() == 1 && self.voters.contains(&id)
    }

    /// Whether this node is a member.
    pub fn contains(&self, id: NodeId) -> bool {
        self.is_voter(id) || self.learners.contains(&id)
    }

    /// All members in ascending order.
    pub fn members(&self) -> BTreeSet<NodeId> {
        let mut all = self.voters.clone();
        all.extend(&self.outgoing);
        all.extend(&self.learners);
        all
    }

    /// All members except `id`, in ascending order.
    pub fn others(&self, id: NodeId) -> Vec<NodeId> {
        self.members().into_iter().filter(|other| *other != id).collect()
    }

    /// All voters except `id`, in ascending order.
    pub(crate) fn other_voters(&self, id: NodeId) -> Vec<NodeId> {
        self.members().into_iter().filter(|other| *other != id && self.is_voter(*other)).collect()
    }

    /// The highest value that a majority has reached, or both majorities of a joint configuration; see
    /// [`majority`].
    pub fn reached<V: Ord + Default>(&self, value_of: impl Fn(NodeId) -> V) -> V {
        sabotage!(reached(self, &value_of));
        if self.is_joint() {
            joint_majority(&self.voters, &self.outgoing, value_of)
        } else {
            majority(&self.voters, value_of)
        }
    }

    // --- changes of a simple configuration ---

    /// Replaces all learners. None of the new learners is joining.
    ///
    /// # Panics
    /// If one of `learners` is a voter.
    #[must_use]
    pub fn with_learners(mut self, learners: BTreeSet<NodeId>) -> Self {
        assert!(learners.iter().all(|&id| !self.voters.contains(&id)), "a learner that votes");
        self.learners = learners;
        self.joining.clear();
        self.infos.retain(|id, _| self.voters.contains(id) || self.learners.contains(id));
        self
    }

    /// Adds `id` as a learner that becomes a voter once it has caught up. `replaced` leaves when `id` becomes
    /// a voter.
    ///
    /// # Panics
    /// If `id` is a voter or replaces itself.
    #[must_use]
    pub fn with_joining(mut self, id: NodeId, replaced: Option<NodeId>) -> Self {
        assert!(!self.voters.contains(&id), "{id} is a voter already");
        assert!(replaced != Some(id), "{id} cannot replace itself");
        self.learners.insert(id);
        self.joining.insert(id, replaced);
        self
    }

    /// Sets the info of a member.
    ///
    /// # Panics
    /// If `id` is not a member, or the info is longer than [`MEMBER_INFO_BYTES_MAX`].
    #[must_use]
    pub fn with_info(mut self, id: NodeId, info: Bytes) -> Self {
        assert!(
            self.voters.contains(&id) || self.learners.contains(&id),
            "{id} has an info but is not a member"
        );
        assert!(info.len() <= MEMBER_INFO_BYTES_MAX, "an info of {} bytes", info.len());
        self.infos.insert(id, info);
        self
    }

    /// Removes `id`.
    ///
    /// # Panics
    /// If `id` is the last voter.
    #[must_use]
    pub fn without(mut self, id: NodeId) -> Self {
        self.voters.remove(&id);
        self.learners.remove(&id);
        self.joining.remove(&id);
        self.infos.remove(&id);
        assert!(!self.voters.is_empty(), "{id} is the last voter");
        self
    }

    /// Turns the voter `id` into a learner.
    ///
    /// # Panics
    /// If `id` is not a voter, or is the last voter.
    #[must_use]
    pub fn with_demoted(mut self, id: NodeId) -> Self {
        assert!(self.voters.remove(&id), "{id} is no voter");
        assert!(!self.voters.is_empty(), "{id} is the last voter");
        self.learners.insert(id);
        self
    }

    /// Turns the learner `id` into a voter, and removes the member that it replaces.
    pub(crate) fn promoted(&self, id: NodeId) -> Self {
        let mut next = self.clone();
        let replaced = next.joining.remove(&id).flatten();
        next.learners.remove(&id);
        next.voters.insert(id);
        match replaced {
            Some(replaced) => next.without(replaced),
            None => next,
        }
    }

    /// The next configuration on the way to `target`: a joint one if the voters differ.
    pub(crate) fn next_towards(&self, target: &Self) -> Self {
        sabotage!(next_towards(target));
        if self.voters == target.voters {
            return target.clone();
        }
        let outgoing_infos = self.infos.clone().into_iter().filter(|(id, _)| self.voters.contains(id));
        Self { outgoing: self.voters.clone(), outgoing_infos: outgoing_infos.collect(), ..target.clone() }
    }

    /// The simple configuration that follows a joint one.
    #[must_use]
    pub fn settled(&self) -> Self {
        Self { outgoing: BTreeSet::new(), outgoing_infos: BTreeMap::new(), ..self.clone() }
    }

    /// The invariant that is broken, if any.
    fn broken(&self) -> Option<&'static str> {
        let is_member = |id: &NodeId| self.voters.contains(id) || self.learners.contains(id);
        let is_info_short = |info: &Bytes| info.len() <= MEMBER_INFO_BYTES_MAX;
        let checks = [
            (!self.voters.is_empty(), "a cluster without voters"),
            (self.members().len() <= MEMBERS_MAX, "too many members"),
            (self.learners.is_disjoint(&self.voters), "a learner that votes"),
            (
                self.joining.keys().all(|id| self.learners.contains(id)),
                "a joining member that is not a learner",
            ),
            (
                self.joining.iter().all(|(id, replaced)| *replaced != Some(*id)),
                "a member that replaces itself",
            ),
            (self.infos.keys().all(is_member), "an info without a member"),
            (
                self.outgoing_infos.keys().all(|id| self.outgoing.contains(id)),
                "an outgoing info without an outgoing voter",
            ),
            (
                self.infos.values().chain(self.outgoing_infos.values()).all(is_info_short),
                "an info that is too long",
            ),
        ];
        checks.into_iter().find(|(holds, _)| !holds).map(|(_, what)| what)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(id: u64) -> NodeId {
        NodeId::new(id).unwrap()
    }

    fn set(ids: &[u64]) -> BTreeSet<NodeId> {
        ids.iter().map(|&id| node(id)).collect()
    }

    fn info(text: &'static str) -> Bytes {
        Bytes::from_static(text.as_bytes())
    }

    #[test]
    fn joint_configuration_needs_both_majorities() {
        let joint = Membership::simple(set(&[3, 4, 5])).next_towards(&Membership::simple(set(&[1, 2, 3])));
        let agree = |ids: &[u64]| {
            let yes = set(ids);
            joint.reached(|id| yes.contains(&id))
        };
        assert!(!agree(&[1, 2]));
        assert!(!agree(&[1, 2, 4]));
        assert!(agree(&[2, 3, 4]));
        assert!(joint.is_joint());
        assert_eq!(joint.settled(), Membership::simple(set(&[1, 2, 3])));
    }

    #[test]
    fn learners_are_members_without_a_vote() {
        let group = Membership::simple(set(&[1, 2, 3])).with_learners(set(&[4]));
        assert!(group.contains(node(4)));
        assert!(!group.is_voter(node(4)));
        assert!(!group.reached(|id| id.get() >= 3));
        assert_eq!(group.others(node(1)), [node(2), node(3), node(4)]);
        assert_eq!(group.other_voters(node(1)), [node(2), node(3)]);
    }

    #[test]
    fn promoted_learner_replaces_a_member() {
        let group = Membership::simple(set(&[1, 2, 3])).with_joining(node(4), Some(node(3)));
        assert_eq!(group.promoted(node(4)), Membership::simple(set(&[1, 2, 4])));
        // The replaced member may already have left.
        let group = group.without(node(3));
        assert_eq!(group.promoted(node(4)), Membership::simple(set(&[1, 2, 4])));
    }

    #[test]
    fn rebuilt_voter_keeps_its_old_info_until_the_change_is_done() {
        let old = Membership::simple(set(&[1, 2, 3])).with_info(node(3), info("old"));
        let target = old.clone().without(node(3)).with_joining(node(3), None).with_info(node(3), info("new"));
        let joint = old.next_towards(&target);
        assert_eq!(joint.info(node(3)), Some(&info("old")));
        assert!(joint.is_voter(node(3)));
        assert_eq!(joint.settled().info(node(3)), Some(&info("new")));
        assert!(!joint.settled().is_voter(node(3)));
    }

    #[test]
    fn change_with_the_same_voters_takes_one_step() {
        let old = Membership::simple(set(&[1, 2]));
        let target = old.clone().with_joining(node(3), None);
        assert_eq!(old.next_towards(&target), target);
    }
}
