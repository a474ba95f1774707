//! What the machines decide in the split of a group.
//!
//! The parent's log has the whole state of a split: the attempt, the machines that found the child, and the
//! child that was chosen. The machines learn it from the reports of the parent's servers. A report can be
//! old, but it shows only committed entries, so a decision that follows from any one report is safe.

pub mod takeover;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::map::{GroupMap, Map};
use crate::plan::Layout;
use crate::succession::Succession;

/// Groups that share a machine must be able to grow by this fraction (1/n). A child lowers their memory
/// limits, and that must cause no eviction.
const GROWTH_PART: u64 = 8;

/// One attempt to split a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Split {
    /// The number of the group that is split.
    pub parent: u8,
    /// The cluster id of that group.
    pub cluster: String,
    /// The index of the log entry that has begun the attempt.
    pub attempt: u64,
    /// The number of the new group.
    pub child: u8,
    /// The machines that get the new group. The first one fetches the data for all of them.
    pub founders: Vec<u64>,
}

/// What the state of one server says about splits.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct SplitState {
    /// The index of the last entry that the server has applied.
    pub applied: u64,
    /// The number of groups after the latest split of this group, or at its founding.
    pub groups: u8,
    /// In a parent: the attempt that is under way.
    pub split: Option<Split>,
    /// In a parent: the cluster id of the child, from the commit of that attempt on.
    pub chosen: Option<String>,
    /// In a child that has not taken over: the index of the last entry that it has from its parent.
    pub followed: Option<u64>,
    /// The group is removing the keys of the other half.
    pub is_trimming: bool,
}

/// What becomes of a child.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// That is not decided, or not known here.
    Open,
    /// The child is the new group.
    Chosen,
    /// The child has never served, and never will, so its data can be deleted.
    Cancelled,
    /// A restore or a recovery has given the child's keys to another cluster. The child may have newer
    /// writes, so its data is set aside.
    Orphaned,
}

impl Split {
    /// The fate of the child with this cluster id, or of a child that is not founded yet. `parent` is the
    /// report of any server of the cluster that has begun this attempt.
    pub fn fate(&self, child: Option<&str>, parent: Option<&SplitState>, map: &Map) -> Fate {
        let by_name = |chosen: &str| if child == Some(chosen) { Fate::Chosen } else { Fate::Cancelled };
        let is_retired = |cluster: &str| map.retired.contains_key(cluster);
        match map.cluster_of(self.child) {
            Some(known) if child == Some(known) => return Fate::Chosen,
            _ if child.is_some_and(is_retired) => return Fate::Orphaned,
            None if is_retired(&self.cluster) && child.is_some() && self.outlives_parent(map) => {
                return Fate::Open;
            }
            _ if is_retired(&self.cluster) => return Fate::Orphaned,
            Some(_) | None => {}
        }
        let Some(parent) = parent.filter(|parent| self.is_known_to(parent)) else { return Fate::Open };
        match &parent.chosen {
            chosen if parent.split.as_ref() == Some(self) => chosen.as_deref().map_or(Fate::Open, by_name),
            _ if self.was_never_committed(parent) => Fate::Cancelled,
            // The parent no longer knows which attempt has succeeded, and after a restore, nor does the map.
            _ if self.is_child_replaced(map) => Fate::Orphaned,
            _ => map.cluster_of(self.child).map_or(Fate::Open, by_name),
        }
    }

    /// Whether the successor of the parent leaves the upper half to a child too.
    fn outlives_parent(&self, map: &Map) -> bool {
        sabotage!(outlives_parent());
        map.groups.get(&self.parent).is_none_or(|successor| successor.groups >= Some(self.child))
    }

    fn is_child_replaced(&self, map: &Map) -> bool {
        map.successions.get(&self.child).is_some_and(|it| it.successor.is_some())
    }

    fn is_known_to(&self, parent: &SplitState) -> bool {
        sabotage!(is_known_to());
        parent.applied >= self.attempt
    }

    fn was_never_committed(&self, parent: &SplitState) -> bool {
        sabotage!(was_never_committed());
        parent.groups < self.child
    }

    /// Whether the parent may remove the child's keys, by this report of a server of the child.
    pub fn may_release(&self, child: &SplitState) -> bool {
        sabotage!(may_release());
        child.followed.is_none() && child.groups >= self.child
    }
}

impl Map {
    /// Records that the parent has chosen this child.
    pub fn add_child(&mut self, split: &Split, child: &GroupMap) {
        if let Some(parent) = self.groups.get_mut(&split.parent).filter(|it| it.cluster == split.cluster) {
            parent.groups = parent.groups.max(Some(split.child));
        }
        // A machine that learned only now that a restore has dropped this group would retire the child.
        if let Some(dropped) = self.successions.get_mut(&split.child).filter(|it| it.is_dropped) {
            *dropped = Succession {
                successor: Some(child.clone()),
                is_dropped: false,
                may_start: true,
                ..dropped.clone()
            };
        }
        self.merge_group(split.child, child);
    }
}

/// Chooses the founders of a child that needs `bytes` of memory. `held` has the candidates, each with the
/// sizes of its groups. The result has fewer than `copies` machines if the others have no room.
pub fn place_child(layout: &Layout, held: &BTreeMap<u64, Vec<u64>>, bytes: u64, copies: usize) -> Vec<u64> {
    let has_room = |id: &u64| {
        let growth = |size: u64| if held[id].is_empty() { 0 } else { size / GROWTH_PART };
        let sizes: Vec<u64> =
            held[id].iter().chain([&bytes]).map(|size| size.saturating_add(growth(*size))).collect();
        layout.machines.get(id).is_some_and(|host| host.room.fits(&sizes))
    };
    let mut founders = Vec::new();
    for _ in 0..copies {
        let free = held.keys().copied().filter(|id| !founders.contains(id)).filter(has_room);
        let best = free.min_by_key(|id| (layout.in_zone_of(*id, founders.iter().copied()), held[id].len()));
        founders.extend(best);
    }
    founders
}
