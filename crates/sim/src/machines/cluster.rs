//! The members of one group, as its log has them.

use std::collections::BTreeMap;

use quorate_layout::map::{GroupMap, Place};
use quorate_layout::plan::{Change, Vote};
use quorate_raft::sabotage::is_on;

/// The members by their node ids, each with the incarnation of its directory.
pub(super) type Members = BTreeMap<u64, (u64, Vote)>;

#[derive(Clone, Debug)]
pub(super) struct Cluster {
    pub(super) id: String,
    /// The log index of `members`.
    pub(super) index: u64,
    /// The latest committed membership.
    pub(super) members: Members,
    /// A membership that the leader has proposed, and its index.
    pub(super) proposed: Option<(u64, Members)>,
    /// The last index that was used.
    last: u64,
}

impl Cluster {
    pub(super) fn new(id: String, members: Members) -> Self {
        Self { id, index: 0, members, proposed: None, last: 0 }
    }

    pub(super) fn voters(&self) -> impl Iterator<Item = (u64, u64)> {
        voters_of(&self.members)
    }

    /// The member that is catching up, and the voter that it replaces.
    pub(super) fn joiner(&self) -> Option<(u64, Option<u64>)> {
        self.members.iter().find_map(|(id, (_, vote))| match vote {
            Vote::Joining { replaces } => Some((*id, *replaces)),
            Vote::Voter | Vote::Learner => None,
        })
    }

    /// What a server of this cluster reports.
    pub(super) fn map(&self) -> GroupMap {
        let proposed = self.proposed.as_ref().filter(|_| is_on("map-before-commit"));
        let (index, members) =
            proposed.map_or((self.index, &self.members), |(index, members)| (*index, members));
        let place = |(id, (incarnation, vote)): (&u64, &(u64, Vote))| {
            let (incarnation, is_voter) = (*incarnation, *vote == Vote::Voter);
            (*id, Place { incarnation, is_voter, peer: String::new(), client: id.to_string() })
        };
        GroupMap {
            cluster: self.id.clone(),
            index,
            members: members.iter().map(place).collect(),
            groups: None,
        }
    }

    /// The members after this change, unless the leader refuses it. `waiting` is the incarnation of the empty
    /// directory on the machine that would join.
    pub(super) fn after(&self, change: Change, planned_at: u64, waiting: Option<u64>) -> Option<Members> {
        if self.proposed.is_some() || planned_at != self.index && !is_on("step-without-index") {
            return None;
        }
        let (mut members, is_free) = (self.members.clone(), self.joiner().is_none());
        let has = |id: u64| self.members.contains_key(&id);
        match change {
            Change::Replace { old, new } if is_free && has(old) && !has(new) => {
                members.insert(new, (waiting?, Vote::Joining { replaces: Some(old) }))
            }
            Change::Add(id) if is_free && !has(id) => {
                members.insert(id, (waiting?, Vote::Joining { replaces: None }))
            }
            Change::Rebuild(id) if is_free && has(id) => {
                members.insert(id, (waiting?, Vote::Joining { replaces: None }))
            }
            Change::Remove(id) | Change::Cancel(id) if is_free || self.joiner()?.0 == id => {
                Some(members.remove(&id)?)
            }
            Change::Replace { .. }
            | Change::Add(_)
            | Change::Rebuild(_)
            | Change::Remove(_)
            | Change::Cancel(_) => {
                return None;
            }
        };
        Some(members)
    }

    pub(super) fn propose(&mut self, members: Members) {
        self.last += 1;
        self.proposed = Some((self.last, members));
    }

    /// Proposes that the member which has caught up votes.
    pub(super) fn promote(&mut self, id: u64, replaces: Option<u64>) {
        let mut members = self.members.clone();
        members.retain(|other, _| Some(*other) != replaces);
        members.entry(id).and_modify(|(_, vote)| *vote = Vote::Voter);
        self.propose(members);
    }
}

/// The node id and the incarnation of each voter.
pub(super) fn voters_of(members: &Members) -> impl Iterator<Item = (u64, u64)> {
    members
        .iter()
        .filter(|(_, (_, vote))| *vote == Vote::Voter)
        .map(|(id, (incarnation, _))| (*id, *incarnation))
}
