//! How the founding members of a new cluster agree on the list of members. Does not involve consensus.
//!
//! Each new data directory has a random number, its *incarnation*. The members send each other the
//! incarnations that they have seen. A member accepts the list when **every** other member has reported
//! exactly the same list. From then on its directory belongs to that cluster permanently.
//!
//! Two different lists can never both be accepted by a majority. For that, some member would have to report
//! one list and accept the other list, which requires that a data directory was replaced in between. To rule
//! this out, an incarnation that was replaced by a newer one is never accepted again.
//!
//! Directories that were restored from a backup also name the backup. All members must start from the same
//! backup, or all from empty directories.

use std::collections::{BTreeMap, BTreeSet};

use quorate_raft::NodeId;
use quorate_storage::{Founder, Incarnation, Origin};

/// What a founding member knows about the others.
#[derive(Debug)]
pub(crate) struct Founding {
    id: NodeId,
    members: BTreeSet<NodeId>,
    /// The backup that this directory was restored from.
    origin: Option<Origin>,
    /// The backup that each other member was restored from.
    origins: BTreeMap<NodeId, Option<Origin>>,
    seen: BTreeMap<NodeId, Incarnation>,
    replaced: BTreeSet<(NodeId, Incarnation)>,
    reports: BTreeMap<NodeId, Vec<(NodeId, Incarnation)>>,
}

impl Founding {
    pub(crate) fn new(
        (id, incarnation): (NodeId, Incarnation),
        origin: Option<Origin>,
        members: BTreeSet<NodeId>,
    ) -> Self {
        let seen = BTreeMap::from([(id, incarnation)]);
        let (origins, reports) = (BTreeMap::new(), BTreeMap::new());
        Self { id, members, origin, origins, seen, replaced: BTreeSet::new(), reports }
    }

    /// The backup that this directory was restored from.
    pub(crate) fn origin(&self) -> Option<Origin> {
        self.origin
    }

    /// The members that this server has seen, including itself, in ascending order.
    pub(crate) fn seen(&self) -> Vec<(NodeId, Incarnation)> {
        self.seen.iter().map(|(id, incarnation)| (*id, *incarnation)).collect()
    }

    /// The members that were not seen yet, or have not reported the same list.
    pub(crate) fn missing(&self) -> Vec<NodeId> {
        let seen = self.seen();
        let has_agreed =
            |id: &NodeId| *id == self.id || self.reports.get(id) == Some(&seen) && self.has_same_origin(*id);
        self.members.iter().filter(|id| !self.seen.contains_key(id) || !has_agreed(id)).copied().collect()
    }

    fn has_same_origin(&self, id: NodeId) -> bool {
        self.origins.get(&id) == Some(&self.origin)
    }

    /// Why this cluster cannot be founded: two members do not start from the same state.
    pub(crate) fn conflict(&self) -> Option<String> {
        let (other, theirs) = self.origins.iter().find(|(id, _)| !self.has_same_origin(**id))?;
        let describe = |origin: &Option<Origin>| match origin {
            None => "started with an empty data directory".to_owned(),
            Some(origin) => format!("was restored from {origin}"),
        };
        Some(format!(
            "server {} {}, but server {} {}. Restore all members of a new cluster from the same backup, each \
             into an empty data directory, or none",
            other.get(),
            describe(theirs),
            self.id.get(),
            describe(&self.origin),
        ))
    }

    /// Records another member's report of the members that it has seen.
    pub(crate) fn on_report(
        &mut self,
        (from, incarnation): (NodeId, Incarnation),
        origin: Option<Origin>,
        seen: Vec<(NodeId, Incarnation)>,
    ) {
        if self.replaced.contains(&(from, incarnation)) {
            return;
        }
        if let Some(old) = self.seen.insert(from, incarnation).filter(|old| *old != incarnation) {
            self.replaced.insert((from, old));
        }
        self.origins.insert(from, origin);
        self.reports.insert(from, seen);
    }

    /// The list of members, once all of them have reported it.
    pub(crate) fn agreed(&self) -> Option<Vec<Founder>> {
        let is_complete = self.seen.keys().eq(self.members.iter()) && self.missing().is_empty();
        is_complete.then(|| to_founders(&self.seen()))
    }

    /// Adopts the list that another member has already accepted, if the list names this data directory. In
    /// that case an earlier process on this directory has reported the list.
    pub(crate) fn adopt(&self, members: &[(NodeId, Incarnation)]) -> Option<Vec<Founder>> {
        sabotage!(adopt(self, (self.id, self.seen[&self.id]), members));
        let ids_agree = members.iter().map(|(id, _)| id).eq(self.members.iter());
        let own = self.seen.get(&self.id).copied();
        let names_this = members.iter().any(|(id, incarnation)| *id == self.id && Some(*incarnation) == own);
        (ids_agree && names_this).then(|| to_founders(members))
    }
}

fn to_founders(list: &[(NodeId, Incarnation)]) -> Vec<Founder> {
    list.iter().map(|(id, incarnation)| Founder { id: *id, incarnation: *incarnation }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u64) -> NodeId {
        NodeId::new(number).unwrap()
    }

    fn member(number: u64, incarnation: u64) -> (NodeId, Incarnation) {
        (id(number), Incarnation(incarnation))
    }

    fn founding() -> Founding {
        Founding::new(member(1, 10), None, BTreeSet::from([id(1), id(2), id(3)]))
    }

    #[test]
    fn members_agree_only_when_each_of_them_reports_the_whole_list() {
        let mut founding = founding();
        let all = vec![member(1, 10), member(2, 20), member(3, 30)];
        founding.on_report(member(2, 20), None, all.clone());
        assert_eq!(founding.missing(), [id(2), id(3)]);
        founding.on_report(member(3, 30), None, vec![member(1, 10), member(3, 30)]);
        assert_eq!((founding.agreed(), founding.missing()), (None, vec![id(3)]));
        founding.on_report(member(3, 30), None, all.clone());
        assert_eq!(founding.agreed(), Some(to_founders(&all)));
    }

    #[test]
    fn a_replaced_incarnation_is_never_accepted_again() {
        let mut founding = founding();
        let old = vec![member(1, 10), member(2, 20), member(3, 30)];
        founding.on_report(member(2, 20), None, old.clone());
        founding.on_report(member(2, 21), None, vec![member(2, 21)]);
        founding.on_report(member(2, 20), None, old.clone());
        founding.on_report(member(3, 30), None, old);
        assert_eq!(founding.agreed(), None);
    }

    fn origin(digest: u64) -> Origin {
        let position = quorate_raft::Position::new(quorate_raft::Term(1), quorate_raft::Index(2));
        Origin { cluster: quorate_storage::ClusterId::new(9).unwrap(), position, digest }
    }

    #[test]
    fn members_with_different_origins_never_agree() {
        let all = vec![member(1, 10), member(2, 20)];
        let members = BTreeSet::from([id(1), id(2)]);
        for (ours, theirs) in
            [(Some(origin(5)), None), (None, Some(origin(5))), (Some(origin(5)), Some(origin(6)))]
        {
            let mut founding = Founding::new(member(1, 10), ours, members.clone());
            founding.on_report(member(2, 20), theirs, all.clone());
            assert_eq!((founding.agreed(), founding.missing()), (None, vec![id(2)]));
            assert!(founding.conflict().is_some_and(|text| text.contains("server 2 ")));
            // Server 2 gets a new directory.
            founding.on_report(member(2, 21), ours, vec![member(1, 10), member(2, 21)]);
            assert_eq!(founding.conflict(), None);
            assert!(founding.agreed().is_some());
        }
    }

    #[test]
    fn a_list_without_this_directory_is_not_adopted() {
        let founding = founding();
        assert_eq!(founding.adopt(&[member(1, 11), member(2, 20), member(3, 30)]), None);
        assert_eq!(founding.adopt(&[member(1, 10), member(2, 20)]), None);
        assert!(founding.adopt(&[member(1, 10), member(2, 20), member(3, 30)]).is_some());
    }

    #[test]
    fn a_single_member_agrees_with_itself() {
        assert!(Founding::new(member(1, 1), None, BTreeSet::from([id(1)])).agreed().is_some());
    }
}
