//! How a server becomes a member: it founds a cluster together with others, or a running cluster accepts it.
//!
//! # Stages
//!
//! The boxes are the variants of `Stage`. The labels on the arrows are the messages that cause a transition.
//! A server becomes a member only once its new identity is durable.
//!
//! ```text
//!     empty or restored                         empty directory with --join,
//!     directory                                 or a directory that was reset
//!         │                                                 │
//!         ▼                                                 ▼
//!   ┌──────────┐      Unknown, Refused, Welcome        ┌─────────┐
//!   │ Founding │ ────────────────────────────────────▶ │ Joining │ ◀────────────────┐
//!   └──────────┘                                       └─────────┘                  │
//!         │ Founding from all founders with                 │ Welcome               │
//!         │ the same list, or Founded                       │                       │
//!         ▼                                                 │                       │
//!   ┌──────────┐                                            │       Welcome for a new
//!   │  Member  │ ◀──────────────────────────────────────────┘       incarnation: the
//!   └──────────┘ ◀── directory that belongs to a cluster            directory is reset,
//!         │                                                         and the process
//!         │ Outdated; or Removed, and later                         starts again
//!         ▼ Welcome for a new incarnation                                           │
//!   ┌──────────┐                                                                    │
//!   │ Refused  │ ───────────────────────────────────────────────────────────────────┘
//!   └──────────┘
//! ```
//!
//! A directory that was restored from a backup can only found a cluster. Instead of entering `Joining`, such
//! a server enters `Refused` and stays there.
//!
//! # Messages
//!
//! | message | sender → recipient | meaning |
//! |---|---|---|
//! | `Founding` | founding server → other founders | The founders that the sender has seen, with their incarnations. |
//! | `Founded` | member → founder that missed the founding | The cluster is founded with this list. |
//! | `Announce` | waiting server → all that it reaches; follower → leader | This server wants to become a member. |
//! | `Unknown` | member → waiting server | No member has the recipient's id. The operator must run `members add`. |
//! | `Refused` | member → waiting server | The id belongs to another data directory. The operator must run `members rebuild`. |
//! | `Welcome` | member → waiting server | The latest membership names the recipient with this data directory. |
//!
//! `Founding` and `Announce` are repeated every `ANNOUNCE_TICKS`, so any message may be lost. A member
//! answers a `Founding` from a server that is not a founder with `Unknown`, `Refused` or `Welcome`.
//! `peer_identity.rs` handles `Outdated` and `Removed`.
//!
//! A new server joins like this:
//!
//! ```text
//! new server                    follower                     leader
//!     │ ── Announce ─────────────▶ │ ── Announce ─────────────▶ │ lists the server as waiting
//!     │ ◀──────────────── Unknown ─│                            │
//!     │                            │                            │ ◀── quorate members add
//!     │                            │ ◀──────── new membership ──│
//!     │ ── Announce ─────────────▶ │                            │
//!     │ ◀──────────────── Welcome ─│                            │
//!     │ stores its identity, and receives the log as a learner  │
//! ```

use quorate_raft::{Membership, NodeId, Payload, Restored};
use quorate_storage::{ClusterId, Founder, Identity, Incarnation, Origin};

use super::exclusion::{Cause, Exclusion};
use super::{ConnectionId, Replica, Stage};
use crate::cluster::member_info::{founding_membership, incarnation_of};
use crate::command::{Reply, ReplyError};
use crate::group::Group;
use crate::member::Member;
use crate::wire::{IdentityMessage, PeerMessage};

/// A server that no cluster has accepted yet.
pub(super) struct Joining {
    pub(super) why: Exclusion,
    /// The content of the log: empty, because this server was never a member.
    restored: Restored,
    /// The identity that is being stored.
    storing: Option<Identity>,
}

impl Replica {
    /// Chooses the first stage when the process starts.
    pub(super) fn enter(&mut self) {
        if self.identity.cluster().is_some() {
            self.become_member();
        } else if self.config.joins || self.peer_boots.has_any() {
            // Only members store the boots (process starts) of other servers, so a directory with boots but
            // without a cluster was reset. It must not found a cluster: if all founders were reset, they
            // would found a second cluster with the same node ids.
            self.join(Cause::NoAnswer);
        } else {
            self.finish_founding();
        }
    }

    /// Tells all reachable servers that this server waits to become a member.
    pub(super) fn announce(&mut self) {
        let incarnation = match &self.stage {
            Stage::Founding { founding, .. } => {
                let seen = founding.seen();
                for to in self.config.members.iter().filter(|to| **to != self.config.id) {
                    let (origin, seen) = (founding.origin(), seen.clone());
                    self.outbox.send(*to, IdentityMessage::Founding { origin, seen });
                }
                return;
            }
            Stage::Joining(_) => self.identity.incarnation,
            Stage::Refused { fresh: Some(fresh), .. } => *fresh,
            Stage::Member(_) if self.is_removed() => self.config.fresh_incarnation,
            Stage::Refused { fresh: None, .. } | Stage::Member(_) => return,
        };
        let (id, address) = (self.config.id, self.config.address.clone());
        let message = PeerMessage::Identity(IdentityMessage::Announce { id, incarnation, address });
        let envelope = self.outbox.envelope(id, message);
        self.outbox.actions.announce.push(envelope);
    }

    /// Handles `Founding`: a server of a new cluster reports which founding members it has seen.
    pub(super) fn on_founding(
        &mut self,
        (from, incarnation): (NodeId, Incarnation),
        origin: Option<Origin>,
        seen: Vec<(NodeId, Incarnation)>,
    ) {
        if let Stage::Founding { founding, told, .. } = &mut self.stage {
            if !self.config.members.contains(&from) {
                self.dropped_messages += 1;
                return;
            }
            founding.on_report((from, incarnation), origin, seen);
            let conflict = founding.conflict();
            if *told != conflict {
                told.clone_from(&conflict);
                conflict.into_iter().for_each(|text| self.outbox.warn(text));
            }
            self.finish_founding();
            return;
        }
        if self.is_founder(from, incarnation) {
            let members = self.founders();
            self.outbox.send(from, IdentityMessage::Founded { members });
        } else {
            self.answer_candidate(from, incarnation);
        }
    }

    /// Whether another server is a founder, and still a member with the same directory.
    fn is_founder(&self, id: NodeId, incarnation: Incarnation) -> bool {
        sabotage!(is_founder());
        self.founders().contains(&(id, incarnation)) && self.known_incarnation(id) == Some(incarnation)
    }

    /// Tells a server that wants to become a member whether the cluster knows its id, and with which
    /// directory.
    fn answer_candidate(&mut self, from: NodeId, incarnation: Incarnation) {
        if !matches!(self.stage, Stage::Member(_)) {
            self.dropped_messages += 1;
            return;
        }
        let message = match self.known_incarnation(from) {
            Some(known) if known == incarnation => {
                PeerMessage::Identity(IdentityMessage::Welcome { incarnation, founders: self.founders() })
            }
            Some(known) => PeerMessage::Identity(IdentityMessage::Refused { incarnation, known }),
            None => PeerMessage::Identity(IdentityMessage::Unknown { incarnation }),
        };
        self.outbox.send(from, message);
    }

    fn founders(&self) -> Vec<(NodeId, Incarnation)> {
        self.identity.founding.iter().map(|founder| (founder.id, founder.incarnation)).collect()
    }

    /// Handles the announcement of a server that waits to become a member. The message comes from that
    /// server, or from a follower that passes it on to the leader.
    pub(super) fn on_announce(
        &mut self,
        from: NodeId,
        (id, incarnation): (NodeId, Incarnation),
        address: Box<str>,
    ) {
        let is_named = self.known_incarnation(id) == Some(incarnation);
        if from == id {
            self.answer_candidate(from, incarnation);
        }
        let Stage::Member(member) = &mut self.stage else { return };
        if member.group.is_leader() {
            if !is_named {
                member.hear_candidate(id, incarnation, address);
            }
        } else if let Some(leader) = member.group.node().leader().filter(|leader| from == id && *leader != id)
        {
            self.outbox.send(leader, IdentityMessage::Announce { id, incarnation, address });
        }
    }

    /// Handles `Founded`: the cluster was founded while this founder was away.
    pub(super) fn on_founded(&mut self, members: &[(NodeId, Incarnation)]) {
        if let Stage::Founding { founding, storing: None, .. } = &self.stage
            && let Some(list) = founding.adopt(members)
        {
            self.store_founding(&list);
        }
    }

    pub(super) fn finish_founding(&mut self) {
        if let Stage::Founding { founding, storing: None, .. } = &self.stage
            && let Some(list) = founding.agreed()
        {
            self.store_founding(&list);
        }
    }

    fn store_founding(&mut self, founders: &[Founder]) {
        let identity = self.identity.founded(founders);
        if let Stage::Founding { storing, .. } = &mut self.stage {
            *storing = Some(Box::new(identity.clone()));
        }
        self.outbox.actions.store_identity = Some(identity);
    }

    /// Handles `Refused`: a cluster knows this id with another data directory. A server that belongs to a
    /// cluster ignores the message.
    pub(super) fn on_refused(&mut self, refused: Incarnation, known: Incarnation) {
        if refused == self.identity.incarnation && self.identity.cluster().is_none() {
            self.join(Cause::OtherDirectory { known, own: refused });
        }
    }

    /// Handles `Unknown`: a cluster has no member with this id.
    pub(super) fn on_unknown(&mut self, unknown: Incarnation) {
        if unknown == self.identity.incarnation && self.identity.cluster().is_none() {
            self.join(Cause::NotAdded);
        }
    }

    /// Waits until a cluster accepts this server.
    fn join(&mut self, cause: Cause) {
        if self.identity.origin.is_some() {
            let why = self.exclusion(Cause::Restored { advice: self.config.restore_advice.clone() });
            self.outbox.warn(why.to_string());
            self.stage = Stage::Refused { why, fresh: None };
            return;
        }
        let why = self.exclusion(cause);
        match &mut self.stage {
            Stage::Joining(joining) if joining.why.cause == why.cause => {}
            Stage::Joining(joining) => {
                self.outbox.warn(why.to_string());
                joining.why = why;
            }
            Stage::Founding { storing: None, restored, .. } => {
                self.outbox.warn(why.to_string());
                let restored = std::mem::take(&mut **restored);
                self.stage = Stage::Joining(Box::new(Joining { why, restored, storing: None }));
            }
            Stage::Founding { storing: Some(_), .. } | Stage::Refused { .. } | Stage::Member(_) => {}
        }
    }

    /// Handles `Welcome`: the latest membership of a cluster names this directory, or the new directory that
    /// this server would create.
    pub(super) fn on_welcome(
        &mut self,
        cluster: Option<ClusterId>,
        incarnation: Incarnation,
        founders: &[(NodeId, Incarnation)],
    ) {
        let founders: Vec<Founder> =
            founders.iter().map(|(id, incarnation)| Founder { id: *id, incarnation: *incarnation }).collect();
        if founders.is_empty() || cluster != Some(ClusterId::of(&founders)) {
            self.dropped_messages += 1;
            return;
        }
        if self.is_removed() && incarnation == self.config.fresh_incarnation {
            self.stage = Stage::Refused { why: self.exclusion(Cause::Removed), fresh: Some(incarnation) };
        }
        if let Stage::Refused { fresh, .. } = &mut self.stage {
            if *fresh == Some(incarnation) {
                *fresh = None;
                self.outbox.actions.begin_again = Some(Identity::new(self.config.id, incarnation));
                self.outbox.inform(format!(
                    "the cluster accepts server {} with a new data folder: its old files are renamed to 'before-…'",
                    self.config.id.get()
                ));
            }
            return;
        }
        if incarnation != self.identity.incarnation || self.identity.cluster().is_some() {
            return;
        }
        if self.identity.origin.is_some() || matches!(self.stage, Stage::Founding { .. }) {
            self.join(Cause::Accepted);
        }
        if let Stage::Joining(joining) = &mut self.stage
            && joining.storing.is_none()
        {
            let identity = self.identity.joined(&founders);
            joining.storing = Some(identity.clone());
            self.outbox.actions.store_identity = Some(identity);
        }
    }

    /// The identity is durable. From now on this server may vote, if it is a voter.
    pub(super) fn identity_stored(&mut self) {
        let stored = match &mut self.stage {
            Stage::Founding { storing, .. } => storing.take().map(|identity| *identity),
            Stage::Joining(joining) => joining.storing.take(),
            Stage::Refused { .. } | Stage::Member(_) => None,
        };
        if let Some(identity) = stored {
            self.identity = identity;
            self.has_founded = matches!(self.stage, Stage::Founding { .. });
            self.become_member();
        }
    }

    fn become_member(&mut self) {
        let (restored, machine) = match &mut self.stage {
            Stage::Founding { restored, machine, .. } => (std::mem::take(&mut **restored), machine.take()),
            Stage::Joining(joining) => (std::mem::take(&mut joining.restored), None),
            Stage::Refused { .. } | Stage::Member(_) => return,
        };
        let cluster = self.identity.cluster().expect("a member belongs to a cluster");
        self.outbox.cluster = Some(cluster);
        // A state that was restored from a backup still carries the id of the backup's cluster.
        let is_restored = machine.as_ref().is_some_and(|machine| machine.cluster() != cluster);
        let machine = match machine {
            Some(machine) if is_restored => {
                Some(Box::new(machine.into_cluster_of(cluster, self.config.placement)))
            }
            machine => machine,
        };
        let in_state = machine.as_ref().and_then(|machine| machine.membership());
        let is_named_in_log = restored.known_entries().any(|entry| match &entry.payload {
            Payload::Membership(membership) => self.is_named_in(membership),
            Payload::Noop | Payload::Data(_) => false,
        });
        self.was_named = self.identity.is_founder()
            || is_named_in_log
            || in_state.is_some_and(|membership| self.is_named_in(membership));
        let own = (cluster, self.identity.incarnation);
        let founding = self.first_membership();
        let mut group = Group::new(&self.config, own, founding, restored, machine, self.now);
        if is_restored {
            group.replace_snapshot(&mut self.outbox);
        }
        self.stage = Stage::Member(Box::new(Member::new(&self.config, group)));
        self.entered_tick = self.ticks;
        self.outbox.inform(format!("server {} is a member of cluster {cluster}", self.config.id.get()));
    }

    /// Whether a membership names this server with this data directory.
    pub(super) fn is_named_in(&self, membership: &Membership) -> bool {
        incarnation_of(membership, self.config.id) == Some(self.identity.incarnation)
    }

    /// The membership that applies until the log or a snapshot contains a membership. A server that has
    /// joined later has no vote in it, even if a founder had its node id, because that founder had another
    /// data directory.
    fn first_membership(&self) -> Membership {
        sabotage!(first_membership(&self.identity));
        let founding = founding_membership(&self.identity.founding);
        let own = self.config.id;
        if self.identity.is_founder() || !founding.contains(own) {
            return founding;
        }
        if founding.members().len() > 1 {
            return founding.without(own);
        }
        // No founder is left, because the only one had this server's id. A membership needs at least one
        // voter, so an unused id stands in until the log arrives.
        Membership::simple([NodeId::new(u64::MAX).expect("not zero")].into())
    }

    /// Answers a request that this server cannot serve, because it is not a member.
    pub(super) fn refuse(&mut self, to: (ConnectionId, u64)) {
        let why = self.why_not_member().unwrap_or_else(|| self.exclusion(Cause::Removed).to_string());
        self.outbox.answer(to, Reply::Error(ReplyError::NotServing(why)));
    }

    /// Why this server has not become a member of a cluster; `None` if it has.
    pub fn why_not_member(&self) -> Option<String> {
        Some(match &self.stage {
            Stage::Refused { why, .. } => why.to_string(),
            Stage::Joining(joining) => joining.why.to_string(),
            Stage::Founding { founding, .. } => match founding.conflict() {
                Some(conflict) => format!("starting: the cluster is not founded: {conflict}"),
                None if founding.missing().is_empty() => "starting: the cluster is being created".to_owned(),
                None => {
                    let missing: Vec<String> =
                        founding.missing().iter().map(|id| id.get().to_string()).collect();
                    let advice = self.advice_for_founding().unwrap_or_default();
                    format!(
                        "starting: the cluster is not founded; waiting for server {}{advice}",
                        missing.join(", ")
                    )
                }
            },
            Stage::Member(_) => return None,
        })
    }

    /// A sentence that follows the list of missing founders. After a restore, the settings often still name
    /// the servers of the old cluster.
    pub fn advice_for_founding(&self) -> Option<String> {
        let advice = &self.config.restore_advice;
        self.identity.origin.map(|_| {
            format!(". The data directory was restored from a backup: start the missing servers, or {advice}")
        })
    }
}
