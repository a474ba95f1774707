//! The phases of a split, and the repairs that each phase allows.
//!
//! From the parent's commit until the child serves, the parent may have the only copy of the child's keys.
//! So the parent keeps them until the child or its successor serves, and no command replaces that parent.
//! The opposite does not hold: while the parent keeps the keys, the child may serve behind a partition. So
//! only a restore can found the child again from the parent's copy.

use std::collections::{BTreeMap, BTreeSet};

use super::{Split, SplitState};
use crate::map::Map;
use crate::succession::Succession;

/// How far a split has come, by the reports of the machines that answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The parent serves all keys, and the attempt can be cancelled.
    Copying,
    /// No report shows a commit, but the parent has no leader. Its other servers may have committed.
    InDoubt,
    /// The parent has committed, and no report shows that the child serves.
    Takeover,
    /// The child or its successor serves, so the parent may remove the child's keys.
    Served,
}

impl Split {
    /// `parent` is the latest report of the parent. `led` returns the latest report of a server of this group
    /// and cluster that is in touch with its leader.
    pub fn phase<'a>(
        &self,
        parent: &SplitState,
        map: &Map,
        led: impl Fn(u8, &str) -> Option<&'a SplitState>,
    ) -> Phase {
        let serves = |cluster: &str| {
            !map.retired.contains_key(cluster)
                && led(self.child, cluster).is_some_and(|it| self.may_release(it))
        };
        match self.owner_of_upper_half(parent, map) {
            Some(cluster) if serves(cluster) => Phase::Served,
            Some(_) => Phase::Takeover,
            None if map.groups.get(&self.parent).is_some_and(|it| it.groups >= Some(self.child)) => {
                Phase::Takeover
            }
            None if led(self.parent, &self.cluster).is_some() => Phase::Copying,
            None => Phase::InDoubt,
        }
    }

    fn owner_of_upper_half<'a>(&self, parent: &'a SplitState, map: &'a Map) -> Option<&'a str> {
        sabotage!(owner_of_upper_half(parent));
        map.cluster_of(self.child).or(parent.chosen.as_deref())
    }

    /// Whether a restore, or its undoing, may replace these groups.
    pub fn allows_restore(&self, phase: Phase, map: &Map, groups: &BTreeSet<u8>) -> bool {
        sabotage!(allows_restore());
        match phase {
            Phase::Copying => false,
            // An undo can bring parent and child back together, but only if the map knows both.
            Phase::Takeover if groups.contains(&self.parent) => {
                groups.contains(&self.child) && map.groups.contains_key(&self.child)
            }
            Phase::InDoubt | Phase::Takeover | Phase::Served => true,
        }
    }

    /// Makes the successors of parent and child wait for all founders, if the map does not know the child.
    /// The founders that do not answer may serve its keys.
    pub fn await_founders(&self, map: &Map, successions: &mut BTreeMap<u8, Succession>) {
        sabotage!(await_founders());
        let is_known = map.groups.contains_key(&self.child);
        for (_, succession) in
            successions.iter_mut().filter(|(group, _)| !is_known && [self.parent, self.child].contains(group))
        {
            succession.witnesses.extend(&self.founders);
        }
    }
}

/// Makes all successors wait for the answering machines of the groups that end. A parent that is restored
/// from before its split must not serve the same keys as its child.
pub fn await_dropped(successions: &mut BTreeMap<u8, Succession>, answering: &BTreeSet<u64>) {
    sabotage!(await_dropped());
    let ending = successions.values().filter(|it| it.is_dropped).flat_map(|it| &it.predecessors);
    let members: BTreeSet<u64> = ending.flat_map(|it| it.members.keys().copied()).collect();
    for succession in successions.values_mut().filter(|it| !it.is_dropped) {
        succession.witnesses.extend(members.intersection(answering));
    }
}

impl Map {
    /// Whether this group comes from a split, but no machine that answers knows where it is.
    pub fn has_lost_track_of(&self, group: u8, founding: u8) -> bool {
        sabotage!(has_lost_track_of());
        (founding + 1..=self.count_groups(founding)).contains(&group)
            && !self.groups.contains_key(&group)
            && self.successions.get(&group).is_none_or(|it| it.is_dropped)
    }
}
