//! Decides for each message whether its sender is a member with the right data directory, and reacts when
//! other servers reject this one. A *boot* is one start of a server's process. Servers remember each other's
//! boots, to recognise an old copy of a data directory.

use std::collections::BTreeMap;

#[cfg(feature = "sabotage")]
use quorate_raft::Role;
use quorate_raft::{Body, Index, Message, NodeId};
use quorate_storage::{Boot, Incarnation};

use super::exclusion::Cause;
use super::stale_peers::Screening;
use super::{Replica, Stage};
use crate::cluster::member_info::incarnation_of;
use crate::cluster::members::servers_flag;
use crate::event::Heard;
use crate::wire::{IdentityMessage, PeerEnvelope, PeerMessage, ServiceMessage};

/// Another member says that this server was removed.
pub(super) struct Removal {
    /// The highest index of a membership without this server, according to other members.
    index: Index,
    /// When this server was first told.
    told_tick: u64,
}

impl Replica {
    /// Every message from another server passes here first.
    pub(super) fn receive(&mut self, envelope: PeerEnvelope) {
        let PeerEnvelope { from, to, .. } = envelope;
        if to != self.config.id || from == to {
            self.dropped_messages += 1;
            return;
        }
        match &envelope.message {
            PeerMessage::Identity(message) => {
                let message = message.clone();
                self.receive_identity(message, envelope);
            }
            PeerMessage::Raft(_) | PeerMessage::Service(_) => self.receive_from_cluster(envelope),
        }
    }

    fn receive_identity(&mut self, message: IdentityMessage, envelope: PeerEnvelope) {
        let PeerEnvelope { cluster, from, incarnation, .. } = envelope;
        let is_same_cluster = cluster.is_some() && cluster == self.outbox.cluster;
        match message {
            IdentityMessage::Announce { id, incarnation, address } => {
                self.on_announce(from, (id, incarnation), address);
            }
            IdentityMessage::Refused { incarnation, known } => self.on_refused(incarnation, known),
            IdentityMessage::Unknown { incarnation } => self.on_unknown(incarnation),
            IdentityMessage::Founded { members } => self.on_founded(&members),
            IdentityMessage::Welcome { incarnation, founders } => {
                self.on_welcome(cluster, incarnation, &founders);
            }
            // A server without a cluster answers, too: it may have crashed while the cluster was being
            // founded.
            IdentityMessage::Introduce if is_same_cluster || self.outbox.cluster.is_none() => {
                let earlier = self.identity.nonces.iter().skip(1).copied().collect();
                self.outbox.send(from, IdentityMessage::Introduction { earlier });
            }
            IdentityMessage::Outdated { boot, known } if is_same_cluster => {
                self.on_outdated(from, boot, known);
            }
            IdentityMessage::Removed { incarnation, index } if is_same_cluster => {
                self.on_removed(incarnation, index);
            }
            IdentityMessage::Introduce
            | IdentityMessage::Outdated { .. }
            | IdentityMessage::Removed { .. } => {
                self.dropped_messages += 1;
            }
            IdentityMessage::Founding { origin, seen } if !matches!(self.stage, Stage::Member(_)) => {
                self.on_founding((from, incarnation), origin, seen);
            }
            // The sender does not know yet that the cluster is founded. Its directory may be a copy from
            // before that.
            IdentityMessage::Founding { .. } if self.known_incarnation(from) == Some(incarnation) => {
                self.screen(envelope);
            }
            IdentityMessage::Introduction { .. }
                if cluster.is_none() && self.known_incarnation(from) == Some(incarnation) =>
            {
                self.screen(envelope);
            }
            IdentityMessage::Founding { .. } => self.take(envelope),
            IdentityMessage::Introduction { .. } | IdentityMessage::Started => {
                self.receive_from_cluster(envelope);
            }
        }
    }

    /// Handles a message that only members of the same cluster send each other.
    fn receive_from_cluster(&mut self, envelope: PeerEnvelope) {
        sabotage!(receive_from_cluster(self, &envelope));
        if matches!(self.stage, Stage::Member(_)) && envelope.cluster == self.outbox.cluster {
            self.screen(envelope);
        } else {
            self.dropped_messages += 1;
        }
    }

    /// Takes a message only if its sender does not run on an old copy of its data directory.
    fn screen(&mut self, envelope: PeerEnvelope) {
        let (from, boot) = (envelope.from, envelope.boot);
        let (stage, founding) = (&self.stage, &self.identity.founding);
        let is_needed = |node, incarnation| {
            let named = match stage {
                Stage::Member(member) => incarnation_of(member.group.node().membership(), node),
                Stage::Founding { .. } | Stage::Joining(_) | Stage::Refused { .. } => None,
            };
            named == Some(incarnation)
                || founding.iter().any(|founder| founder.id == node && founder.incarnation == incarnation)
        };
        match self.peer_boots.screen(envelope, self.ticks, is_needed) {
            Screening::Accept(envelope) => self.take(envelope),
            Screening::Wait(None) => {}
            Screening::Wait(store @ Some(_)) => self.outbox.actions.store_boots = store,
            Screening::Drop => self.dropped_messages += 1,
            Screening::Ask { is_suspicious } => {
                self.dropped_messages += 1;
                self.outbox.send(from, IdentityMessage::Introduce);
                if is_suspicious {
                    let (id, address) = (from.get(), "HOST:PORT");
                    let servers = servers_flag(&self.config.client_address);
                    let command = match self.config.machine {
                        Some(_) => "quorate machines replace OLD-HOST NEW-HOST".to_owned(),
                        None => format!("quorate members set-address {id} {address}{servers}"),
                    };
                    self.outbox.warn(format!(
                        "messages from server {id} are ignored: another process answers at the address of server {id}, or \
                         none. Either they come from a copy of its data folder that was started elsewhere: stop that \
                         process. Or server {id} has moved: run `{command}`"
                    ));
                }
            }
            Screening::Outdated { known } => {
                self.dropped_messages += 1;
                self.outbox.send(from, IdentityMessage::Outdated { boot, known });
            }
        }
    }

    /// Handles a message whose sender does not run on an old copy of its data directory.
    ///
    /// Some messages are accepted even from a server that is not a known member, because a member that lags
    /// must follow a leader that it does not know yet ([`is_allowed_from_non_members`]). All other messages
    /// are accepted only if this server's latest membership lists the sender with that data directory.
    pub(crate) fn take(&mut self, envelope: PeerEnvelope) {
        let PeerEnvelope { from, incarnation, message, .. } = envelope;
        #[cfg(feature = "sabotage")]
        let boot = envelope.boot;
        let is_named = self.known_incarnation(from) == Some(incarnation);
        if let PeerMessage::Identity(IdentityMessage::Founding { origin, seen }) = message {
            self.on_founding((from, incarnation), origin, seen);
            return;
        }
        if !is_named
            && matches!(
                message,
                PeerMessage::Identity(IdentityMessage::Started)
                    | PeerMessage::Identity(IdentityMessage::Introduction { .. })
            )
        {
            self.tell_removed(from, incarnation);
            return;
        }
        if !counts(&message, is_named) {
            self.dropped_messages += 1;
            return;
        }
        #[cfg(feature = "sabotage")]
        if matches!(message, PeerMessage::Raft(_))
            && !is_allowed_from_non_members(&message)
            && !self.is_unasked_answer(&message)
        {
            self.counted.push((from, incarnation, boot));
        }
        if let Stage::Member(member) = &mut self.stage
            && !member.is_plausible(from, &message, &mut self.outbox)
        {
            self.dropped_messages += 1;
            return;
        }
        self.with_member(|member, out| member.receive(from, message, out));
    }

    /// Whether consensus ignores this answer, because this process has not asked for it. An earlier process
    /// may have asked.
    #[cfg(feature = "sabotage")]
    fn is_unasked_answer(&self, message: &PeerMessage) -> bool {
        let (PeerMessage::Raft(Message { term, body }), Some(node)) = (message, self.raft()) else {
            return false;
        };
        let (asker, asked) = match body {
            Body::PreVoteReply { granted: true } => (Role::PreCandidate, node.term().next()),
            Body::PreVoteReply { granted: false } => (Role::PreCandidate, Some(node.term())),
            Body::VoteReply { .. } => (Role::Candidate, Some(node.term())),
            Body::Appended { .. } | Body::Rejected { .. } | Body::HeartbeatReply { .. } => {
                (Role::Leader, Some(node.term()))
            }
            Body::PreVote { .. }
            | Body::Vote { .. }
            | Body::Append { .. }
            | Body::Heartbeat { .. }
            | Body::InstallSnapshot { .. }
            | Body::TimeoutNow => return false,
        };
        node.role() != asker || asked != Some(*term)
    }

    /// The senders of all consensus replies that counted since the last call, so that the simulator can check
    /// that no sender has lost a vote or an acknowledged entry.
    #[cfg(feature = "sabotage")]
    pub fn take_counted(&mut self) -> Vec<(NodeId, Incarnation, Boot)> {
        std::mem::take(&mut self.counted)
    }

    pub(super) fn link_up(&mut self, node: NodeId) {
        self.meet_again(node);
        self.leadership.link_up(node);
        if let Stage::Member(member) = &mut self.stage {
            member.link_up(node, &mut self.outbox);
            self.outbox.send(node, IdentityMessage::Started);
            // A restarted server takes part as soon as it has introduced itself.
            self.outbox.send(node, IdentityMessage::Introduce);
        }
        self.look_for_neighbours();
    }

    /// Reports a reconnection to the frontend. If the end of the last connection went unnoticed, the new
    /// connection may belong to another process. That process has lost what this server's frontend had told
    /// its predecessor. It may be unable to report the loss, because it may not be a member.
    fn meet_again(&mut self, node: NodeId) {
        sabotage!(meet_again());
        if self.neighbours.contains_key(&node) {
            self.outbox.actions.heard.push(Heard::Connected(node, self.outbox.boot.number));
        }
    }

    pub(super) fn link_down(&mut self, node: NodeId) {
        self.leadership.link_down(node);
        self.look_for_neighbours();
        self.with_member(|member, out| member.link_down(node, out));
    }

    /// Tells the frontend which members it can talk to. Called after everything that can change them, and at
    /// every tick.
    pub(super) fn look_for_neighbours(&mut self) {
        let can_talk = |id: &NodeId| self.leadership.is_connected(*id) && self.program(*id).is_some();
        let neighbours: BTreeMap<NodeId, Incarnation> = match &self.stage {
            Stage::Member(member) => {
                let membership = member.group.node().membership();
                let others = membership.others(self.config.id).into_iter().filter(can_talk);
                others.filter_map(|id| Some((id, incarnation_of(membership, id)?))).collect()
            }
            Stage::Founding { .. } | Stage::Joining(_) | Stage::Refused { .. } => BTreeMap::new(),
        };
        if neighbours == self.neighbours {
            return;
        }
        let before = std::mem::replace(&mut self.neighbours, neighbours);
        let now = &self.neighbours;
        let gone = before.iter().filter(|(id, directory)| now.get(id) != Some(directory));
        let new = now.iter().filter(|(id, directory)| before.get(id) != Some(directory));
        let boot = self.outbox.boot.number;
        let heard = gone.map(|(id, _)| Heard::Disconnected(*id));
        self.outbox.actions.heard.extend(heard.chain(new.map(|(id, _)| Heard::Connected(*id, boot))));
    }

    /// Announces this boot to all members, so that each member can later recognize an older copy of this data
    /// directory. Without the announcement, only the leader would know a follower's boot, and the leader may
    /// be down when such a copy starts.
    pub(super) fn tell_started(&mut self) {
        let Some(node) = self.raft() else { return };
        for to in node.membership().others(self.config.id) {
            self.outbox.send(to, IdentityMessage::Started);
        }
    }

    /// The incarnation of a member's data directory, according to this server's latest membership.
    pub(super) fn known_incarnation(&self, id: NodeId) -> Option<Incarnation> {
        incarnation_of(self.raft()?.membership(), id)
    }

    /// Handles `Outdated`: another server knows a later boot of this directory. So this directory is an old
    /// copy, and lacks votes and acknowledged entries.
    fn on_outdated(&mut self, from: NodeId, refused: Boot, known: Boot) {
        // The message may be meant for an earlier process, or for one on another copy of the directory.
        if refused == self.outbox.boot {
            self.leave(Cause::OldCopy { known_by: from, known: known.number, own: refused.number });
        }
    }

    /// Tells a server that it is not a member, because it sends messages as if it were one.
    fn tell_removed(&mut self, to: NodeId, incarnation: Incarnation) {
        let Some(node) = self.raft() else { return };
        if !node.is_change_pending() {
            let index = node.membership_index();
            self.outbox.send(to, IdentityMessage::Removed { incarnation, index });
        }
    }

    /// Handles `Removed`: another member says that this server is missing from its membership. That counts
    /// only if this server knows no later membership that includes it. The other member may itself be behind,
    /// and a later membership may add this server again. So the removal takes effect only after an election
    /// timeout, and only until the log contradicts it. A server that no membership has named yet has just
    /// joined, and waits for the log.
    fn on_removed(&mut self, removed: Incarnation, index: Index) {
        let Stage::Member(member) = &self.stage else { return };
        let node = member.group.node();
        let known = node.membership_index();
        let is_news = if self.is_named_in(node.membership()) { index > known } else { index >= known };
        if removed == self.identity.incarnation && is_news && self.was_named && !member.group.is_leader() {
            let told_tick = self.ticks;
            let removal = self.removal.get_or_insert(Removal { index, told_tick });
            removal.index = removal.index.max(index);
        }
    }

    /// Whether this server believes that it was removed. It still votes, because it may be wrong, but it
    /// serves no clients.
    pub(super) fn is_removed(&self) -> bool {
        self.ticks_since_removal() >= u64::from(self.config.raft.election_ticks_max)
    }

    fn ticks_since_removal(&self) -> u64 {
        self.removal.as_ref().map_or(0, |removal| self.ticks - removal.told_tick)
    }

    /// In each tick: once this server believes that it was removed, it refuses all waiting requests.
    pub(super) fn tick_removal(&mut self) {
        if self.ticks_since_removal() == u64::from(self.config.raft.election_ticks_max) {
            let why = self.exclusion(Cause::Removed).to_string();
            self.with_member(|member, out| member.group.refuse_all(&why, out));
            self.outbox.warn(why);
        }
    }

    /// After each step: if this server's own log says that it was removed, it asks the other servers to
    /// confirm that, because a later entry may add it again.
    pub(super) fn look_for_removal(&mut self) {
        self.look_for_return();
        let Stage::Member(member) = &self.stage else { return };
        // A leader hands over first. Otherwise the cluster would have no leader for an election timeout.
        if member.group.is_leader() {
            return;
        }
        let node = member.group.node();
        let seen = Some((node.membership_index(), node.is_change_pending()));
        if std::mem::replace(&mut self.seen_membership, seen) == seen {
            return;
        }
        if self.is_named_in(node.membership()) {
            self.was_named = true;
        } else if self.was_named && !node.is_change_pending() {
            self.tell_started();
        }
    }

    /// Forgets the removal if a later membership names this server again.
    fn look_for_return(&mut self) {
        let (Some(removal), Stage::Member(member)) = (&self.removal, &self.stage) else { return };
        let node = member.group.node();
        let is_back = self.is_named_in(node.membership()) && node.membership_index() > removal.index;
        if !is_back && !member.group.is_leader() {
            return;
        }
        if self.is_removed() {
            self.outbox.inform(format!("server {} is a member again", self.config.id.get()));
        }
        self.removal = None;
    }

    /// Stops taking part, refuses all waiting requests, and waits until the cluster accepts this server with
    /// a new directory.
    fn leave(&mut self, cause: Cause) {
        let why = self.exclusion(cause);
        let Stage::Member(member) = &mut self.stage else { return };
        let text = why.to_string();
        member.group.refuse_all(&text, &mut self.outbox);
        self.outbox.warn(text);
        self.stage = Stage::Refused { why, fresh: Some(self.config.fresh_incarnation) };
    }
}

/// Whether a message counts. `is_named`: the latest membership names its sender with the same directory.
fn counts(message: &PeerMessage, is_named: bool) -> bool {
    sabotage!(counts());
    is_named || is_allowed_from_non_members(message)
}

/// Whether a server that is not in this server's latest membership may send this message. This server may
/// lag: the sender may be a new member, or even the leader.
fn is_allowed_from_non_members(message: &PeerMessage) -> bool {
    match message {
        PeerMessage::Raft(Message { body, .. }) => match body {
            Body::PreVote { .. }
            | Body::Vote { .. }
            | Body::Append { .. }
            | Body::Heartbeat { .. }
            | Body::InstallSnapshot { .. }
            | Body::TimeoutNow => true,
            Body::PreVoteReply { .. }
            | Body::VoteReply { .. }
            | Body::Appended { .. }
            | Body::Rejected { .. }
            | Body::HeartbeatReply { .. } => false,
        },
        // The replies come from a leader that this server may not know as a member yet.
        PeerMessage::Service(message) => matches!(
            message,
            ServiceMessage::FetchSnapshot { .. }
                | ServiceMessage::SnapshotChunk { .. }
                | ServiceMessage::ReadIndexReply { .. }
        ),
        PeerMessage::Identity(_) => false,
    }
}
