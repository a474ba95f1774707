//! Large messages on slow links. A message of 30 MiB needs 25 s on a link of 10 Mbit/s, and every heartbeat,
//! acknowledgement and read in the same direction waits behind it.
//!
//! Only the receiver sees that bytes arrive ([`Event::Arriving`](crate::Event::Arriving)). It takes them as a
//! keepalive. If a single message takes long, the receiver also tells the sender
//! ([`ServiceMessage::InTransit`]). A server whose requests wait for such a message sends no write again, and
//! gives the requests more time.

use std::collections::BTreeMap;

use quorate_raft::{Body, ClockReading, Index, Input, Message, NodeId, Progress, ProgressState, Round, Term};

use super::Group;
use crate::event::{Outbox, TICK_MS};
use crate::wire::ServiceMessage;

/// Milliseconds between two [`Event::Arriving`](crate::Event::Arriving) of one connection.
pub const ARRIVING_EVERY_MS: u64 = 50;
/// Requests may wait this many times their time limit for bytes that are on their way.
pub const TRANSIT_TIMEOUT_FACTOR: u64 = 50;
/// Milliseconds after which a single message counts as slow. A link that is merely busy must not extend time
/// limits, because the clients of a follower that is catching up should learn soon that it cannot answer.
const SLOW_MESSAGE_MS: u64 = 250;
/// Milliseconds for which a link counts as occupied after its last bytes. This covers a lost packet, and the
/// time in which a server writes a large entry to its disk.
const OCCUPIED_MS: u64 = 1_000;
/// A follower that has been silent for this many ticks does not help the leader to commit.
const SILENT_TICKS: u64 = 25;

/// The bytes that are on their way, as far as this server knows. All times are [`Group::uptime_ms`].
#[derive(Debug, Default)]
pub(super) struct SlowLinks {
    /// The latest leader and its term. Raft forgets the leader at an election timeout, which a few lost
    /// packets can cause in the middle of a message.
    leader: Option<(Term, NodeId)>,
    /// On a leader: until when a link to or from each follower is occupied.
    occupied_until_ms: BTreeMap<NodeId, u64>,
    /// Until when the requests of this server's clients wait for bytes.
    waits_until_ms: u64,
}

impl Group {
    /// A part of a message has arrived from this server. Raft gets a keepalive in the sender's name: its
    /// round confirms no read, and its commit index is the one that this server knows already.
    pub(crate) fn bytes_arrive(&mut self, from: NodeId, message_ms: u64, out: &mut Outbox) {
        if !self.leads_or_follows(from) {
            return;
        }
        let body = if self.is_leader() {
            Body::HeartbeatReply { round: Round::NONE, clock: ClockReading::default(), received: Index::ZERO }
        } else {
            Body::Heartbeat { round: Round::NONE, commit: self.node.commit() }
        };
        self.step_keepalive(from, body, out);
        if message_ms >= SLOW_MESSAGE_MS {
            self.note_transit(from);
            out.send(from, ServiceMessage::InTransit);
        }
    }

    fn step_keepalive(&mut self, from: NodeId, body: Body, out: &mut Outbox) {
        sabotage!(step_keepalive());
        self.step(Input::Message { from, message: Message { term: self.node.term(), body } }, out);
    }

    fn leads_or_follows(&self, other: NodeId) -> bool {
        match self.node.progress() {
            Some(followers) => followers.contains_key(&other),
            None => self.slow_links.leader == Some((self.node.term(), other)),
        }
    }

    /// Notes that a slow message is on its way between this server and `other`.
    pub(super) fn note_transit(&mut self, other: NodeId) {
        let until_ms = self.uptime_ms + OCCUPIED_MS;
        match (self.leads_or_follows(other), self.is_leader()) {
            (true, true) => _ = self.slow_links.occupied_until_ms.insert(other, until_ms),
            (true, false) => self.slow_links.waits_until_ms = until_ms,
            (false, _) => {}
        }
    }

    /// Remembers the leader after a change. Returns whether bytes are still on their way between this server
    /// and the leader of this term. The writes that were forwarded to that leader are then not lost.
    pub(super) fn follow_transit(&mut self) -> bool {
        let term = self.node.term();
        let is_same_term = self.slow_links.leader.is_some_and(|(known, _)| known == term);
        if let Some(leader) = self.node.leader() {
            self.slow_links.leader = Some((term, leader));
        }
        is_same_term && self.uptime_ms < self.slow_links.waits_until_ms
    }

    /// Gives the requests more time while they wait for bytes. If the leader waits, all servers do.
    pub(super) fn tick_transit(&mut self, out: &mut Outbox) {
        let now_ms = self.uptime_ms;
        self.slow_links.occupied_until_ms.retain(|_, until_ms| now_ms < *until_ms);
        if self.lacks_free_majority() {
            self.slow_links.waits_until_ms = now_ms + TICK_MS;
            if now_ms.is_multiple_of(ARRIVING_EVERY_MS) {
                self.node
                    .membership()
                    .others(out.id)
                    .into_iter()
                    .for_each(|to| out.send(to, ServiceMessage::InTransit));
            }
        }
        if now_ms < self.slow_links.waits_until_ms {
            self.gateway.put_off_resend();
            if !now_ms.is_multiple_of(TRANSIT_TIMEOUT_FACTOR * TICK_MS) {
                self.gateway.excuse(TICK_MS);
            }
        }
    }

    /// Whether this server leads, and needs an occupied link for a majority.
    fn lacks_free_majority(&self) -> bool {
        let occupied = &self.slow_links.occupied_until_ms;
        let Some(followers) = self.node.progress().filter(|_| !occupied.is_empty()) else { return false };
        let helps = |progress: &Progress| {
            progress.state() == ProgressState::Replicate
                && self.node.ticks() - progress.heard_tick() < SILENT_TICKS
        };
        !self
            .node
            .membership()
            .reached(|id| !occupied.contains_key(&id) && followers.get(&id).is_none_or(helps))
    }
}
