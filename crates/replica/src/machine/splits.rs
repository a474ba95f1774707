//! The split of a group into a *parent*, which keeps the lower half of its slots, and a *child*.
//!
//! The child is a new Raft group that is founded from a backup of the parent. It then *follows* the parent:
//! each of its log entries applies the next entry of the parent (`splits/child.rs`). So at every entry,
//! the child has the parent's keys, sessions, users, scripts and time. One entry of the parent, `Commit`,
//! divides the keys, and both groups go their own ways from there.
//!
//! ```text
//! parent:  Whole ── Prepare ─► Preparing ── Commit ─► Committed ── Release ─► Whole
//!            ▲─────── Cancel ──────┘
//! child:            founded, following ──── Commit ─► serving
//! ```
//!
//! Invariants:
//! - A key has at most one owner, and only `Commit` changes the owner. Of `Commit` and `Cancel`, the first
//!   counts. A child takes over only if `Commit` names its cluster id.
//! - Until `Release`, the parent keeps the child's keys, and the log that the child may still need.
//! - After `Commit`, the parent runs no command that was routed without knowing of the child
//!   (`splits/fence.rs`).
//!
//! Groups are created in the order of their numbers. A parent cannot see the other groups, so the sender of
//! `Prepare` must know that the group before the child exists.
//!
//! Each step can be repeated, or arrive late. An *attempt* is named by the index of its `Prepare`.

mod child;
mod encoding;
mod fence;
mod offline;
pub(super) mod parent_entry;
pub(super) mod steps;
#[cfg(test)]
mod tests;

use quorate_keyspace::levels::LEVEL_OF_GROUP_SPLITS;
use quorate_keyspace::{Placement, Sharding};
use quorate_layout::splits::{Split, SplitState};
use quorate_raft::{Index, Position};
use quorate_storage::ClusterId;

use super::Machine;
use crate::cluster::members::VOTERS_MAX;
use crate::command::{Reply, ReplyError};
pub(crate) use encoding::{SPLIT_RECORD_BYTES_MAX, SplitRecord, parse_founders, put_founders};

/// The node ids of the machines that get the child. Unused places are 0.
pub type ChildFounders = [u64; VOTERS_MAX];

/// A step of a split, in the log of the parent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SplitStep {
    /// Gives the only group the rules of this sharding, which has one group. The first split makes that
    /// final.
    Choose(Sharding),
    /// Begins an attempt, unless one is under way. The reply is the attempt.
    Prepare {
        /// The sharding after the split. Its last group is the child.
        after: Sharding,
        /// The machines that found the child.
        founders: ChildFounders,
    },
    /// Gives the upper half to the child.
    Commit {
        /// The attempt.
        attempt: Index,
        /// The cluster id of the child.
        cluster: ClusterId,
        /// The child has committed the parent's entries up to this index.
        followed: Index,
    },
    /// Ends an attempt before its `Commit`. Only after `OK` may the child be discarded.
    Cancel {
        /// The attempt.
        attempt: Index,
    },
    /// Lets the parent remove the child's keys. Must come only after the child has taken over.
    Release {
        /// The attempt.
        attempt: Index,
    },
}

/// An attempt to split a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Attempt {
    /// The index of its `Prepare`.
    pub index: Index,
    /// The number of the new group.
    pub child: u8,
    /// The machines that found the child.
    pub founders: ChildFounders,
    /// From `Commit` on: the cluster id of the child, and the index up to which it had followed.
    pub commit: Option<(ClusterId, Index)>,
}

/// How far a child has followed its parent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Following {
    /// The cluster id of the parent.
    pub parent: ClusterId,
    /// The last entry of the parent that the child has applied.
    pub position: Position,
    /// The number of the child.
    pub child: u8,
    /// The parent has cancelled the attempt, or has chosen another child. This group will never serve.
    pub is_abandoned: bool,
}

/// The part that a group has in splits. It is empty if the group never had any.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SplitHistory {
    /// While a child follows, this is the attempt of its parent.
    attempt: Option<Attempt>,
    following: Option<Following>,
    /// The parent, its parent and so on, each with the index of the entry after which their ways have parted.
    ancestors: Vec<(ClusterId, Index)>,
    /// In a child: the index of its own entry with which it has taken over.
    takeover: Option<Index>,
}

const _: () = assert!(quorate_layout::GROUPS_MAX == quorate_keyspace::slots::GROUPS_MAX);

const IMPORTING: &str = "an import is under way: finish it or cancel it first";

fn refused(why: &str) -> Reply {
    Reply::Error(ReplyError::SplitRefused(why.to_owned()))
}

impl Machine {
    /// The split of this group that is under way.
    pub fn split_attempt(&self) -> Option<Attempt> {
        self.split_history.attempt.filter(|_| self.split_history.following.is_none())
    }

    /// What the machines need to know about the splits of this group.
    pub fn split_state(&self) -> SplitState {
        let (placement, attempt) = (self.keyspace.placement(), self.split_attempt());
        SplitState {
            applied: self.applied.index.0,
            groups: placement.groups(),
            split: attempt.map(|Attempt { index, child, founders, .. }| Split {
                parent: placement.group(),
                cluster: self.cluster.to_string(),
                attempt: index.0,
                child,
                founders: founders.into_iter().filter(|id| *id != 0).collect(),
            }),
            chosen: attempt.and_then(|attempt| attempt.commit).map(|(cluster, _)| cluster.to_string()),
            followed: self.split_history.following.map(|following| following.position.index.0),
            is_trimming: self.split_history.attempt.is_none() && self.is_splitting(),
        }
    }

    /// Set while this group is a child that has not taken over.
    pub fn following(&self) -> Option<Following> {
        self.split_history.following
    }

    /// The placement that the settings of this group's servers must name. A following child still has the
    /// keyspace of its parent.
    pub fn own_placement(&self) -> Placement {
        let placement = self.keyspace.placement();
        let as_child = self.split_history.following.and_then(|following| placement.split(following.child));
        as_child.map_or(placement, |[_, child]| child)
    }

    /// Whether a split is under way, or its foreign keys are not removed yet.
    pub fn is_splitting(&self) -> bool {
        self.split_history.attempt.is_some() || self.keyspace.split_progress().is_some()
    }

    /// The index after which a child may still need the entries of this group.
    pub(crate) fn needed_by_child_after(&self) -> Option<Index> {
        sabotage!(needed_by_child_after());
        self.split_attempt().map(|attempt| attempt.commit.map_or(attempt.index, |(_, followed)| followed))
    }

    /// The index of the entry with which this child has taken over. Its archive begins with that entry.
    pub(crate) fn takeover(&self) -> Option<Index> {
        self.split_history.takeover
    }

    /// The digest of the part of the state that is equal in a parent and its following child.
    pub fn inherited_digest(&self) -> u64 {
        self.keyspace.digest() ^ self.sessions.digest().rotate_left(21) ^ self.users.digest().rotate_left(42)
    }

    /// Applies a step of a split, from the entry at `index`.
    pub(super) fn take_split_step(&mut self, index: Index, step: SplitStep) -> Reply {
        let own = |index: Index| self.split_history.attempt.filter(|attempt| is_attempt(*attempt, index));
        match step {
            _ if self.level < LEVEL_OF_GROUP_SPLITS => {
                Reply::Error(ReplyError::NeedsUpgrade { command: "group|split", is_new: false })
            }
            SplitStep::Choose(sharding) => self.choose(sharding),
            SplitStep::Prepare { after, founders } => self.prepare(index, after, founders),
            SplitStep::Commit { attempt, cluster, followed } => match own(attempt) {
                Some(attempt) => self.commit(attempt, (cluster, followed)),
                None => refused("this attempt to split the group has ended"),
            },
            SplitStep::Cancel { attempt } => match own(attempt) {
                Some(attempt) if is_final(attempt) => refused("the group is already split"),
                Some(_) => {
                    self.cancel();
                    Reply::OK
                }
                None => refused("this attempt to split the group has ended"),
            },
            SplitStep::Release { attempt } => match own(attempt) {
                Some(Attempt { commit: None, .. }) => refused("the group is not split yet"),
                Some(_) => {
                    self.release();
                    Reply::OK
                }
                None => Reply::OK,
            },
        }
    }

    fn choose(&mut self, sharding: Sharding) -> Reply {
        let own = self.keyspace.placement();
        match sharding.placement(1).filter(|_| sharding.groups() == 1) {
            Some(chosen) if chosen == own => Reply::OK,
            Some(_) if self.is_importing() => refused(IMPORTING),
            Some(_)
                if own.groups() == 1
                    && !sharding.allows_indexes(0)
                    && self.keyspace.index_definitions(0).next().is_some() =>
            {
                refused(
                    "database 0 has search indexes, so it cannot be spread: choose `whole`, or drop the indexes",
                )
            }
            Some(chosen) if own.groups() == 1 && self.may_choose() => {
                self.keyspace.set_placement(chosen);
                Reply::OK
            }
            Some(_) | None => refused("a split has made the choice for database 0 final"),
        }
    }

    /// The keys are counted by the present choice from `Prepare` on.
    fn may_choose(&self) -> bool {
        sabotage!(may_choose());
        !self.is_splitting()
    }

    /// Whether an import has locked a database of this group.
    pub fn is_importing(&self) -> bool {
        self.keyspace.imported().numbers().next().is_some()
    }

    fn prepare(&mut self, index: Index, after: Sharding, founders: ChildFounders) -> Reply {
        let (placement, child) = (self.keyspace.placement(), after.groups());
        match (self.split_history.attempt, placement.split(child)) {
            _ if placement.sharding().at_founding() != after.at_founding() => {
                refused("the group has not made this choice for database 0")
            }
            (Some(attempt), _) if attempt.child == child => Reply::integer(attempt.index.0.cast_signed()),
            (_, None) => refused(&format!("the next split of {placement} does not create group {child}")),
            _ if self.is_splitting() => refused("the previous split of this group has not ended"),
            _ if self.is_importing() => refused(IMPORTING),
            (_, Some([_, as_child])) => {
                self.split_history.attempt = Some(Attempt { index, child, founders, commit: None });
                self.keyspace.prepare_split(as_child);
                Reply::integer(index.0.cast_signed())
            }
        }
    }

    fn commit(&mut self, attempt: Attempt, (cluster, followed): (ClusterId, Index)) -> Reply {
        match (attempt.commit, self.keyspace.placement().split(attempt.child)) {
            (Some((chosen, _)), _) if chosen == cluster => Reply::OK,
            (Some(_), _) | (_, None) => refused("another cluster has become the new group"),
            _ if !self.keyspace.is_counted() => {
                Reply::Error(ReplyError::NotServing("the group is still counting its keys".to_owned()))
            }
            (None, Some([as_parent, _])) => {
                self.split_history.attempt = Some(Attempt { commit: Some((cluster, followed)), ..attempt });
                sabotage!(hide_foreign_keys(self, as_parent));
                self.keyspace.split(as_parent);
                Reply::OK
            }
        }
    }

    fn cancel(&mut self) {
        self.split_history.attempt = None;
        self.keyspace.set_split_progress(None);
    }

    fn release(&mut self) {
        self.split_history.attempt = None;
        self.keyspace.trim();
    }

    /// Ends a split in a state that a new cluster is restored from. No child follows that cluster, and the
    /// sessions of ancestors end like all others.
    pub(super) fn end_split(&mut self) {
        (self.split_history.ancestors, self.split_history.takeover) = Default::default();
        match (self.split_attempt(), &mut self.split_history.following) {
            (Some(Attempt { commit: None, .. }), _) => self.cancel(),
            (Some(_), _) => self.release(),
            (None, Some(following)) => following.is_abandoned = true,
            (None, None) => {}
        }
    }

    /// The reply to a step of an import or a migration, which must wait until the split has ended.
    pub(super) fn refuse_during_split() -> Reply {
        let why = "this group is being split: try again when `quorate status` shows no split";
        Reply::Error(ReplyError::ImportRefused(why.to_owned()))
    }
}

fn is_attempt(attempt: Attempt, index: Index) -> bool {
    sabotage!(is_attempt());
    attempt.index == index
}

/// Whether the attempt can no longer be cancelled.
fn is_final(attempt: Attempt) -> bool {
    sabotage!(is_final());
    attempt.commit.is_some()
}
