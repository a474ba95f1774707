//! A client library of Quorate (`Package`): a model of its sockets and health checks, around the real relay
//! and the real time limit. Like the client library for Python, the model reads its socket only while the
//! application waits for an answer.

use bytes::Bytes;
use quorate_raft::sabotage::is_on;

use super::health::{Condition, Probe, QUESTION, SILENCE};
use super::network::{Network, Process};
use super::uplink::{End, Reading, Uplink};
use crate::world::schedule::{MS, Micros};

pub(super) struct Package {
    own: Process,
    uplink: Uplink,
    /// The proxies, or the servers of the only group. The first peer is in use.
    peers: Vec<Process>,
    /// The time since which the peer in use has been silent although it owes an answer. The start of a health
    /// check resets this time.
    silent_since: Micros,
    /// The health checks in progress: first the check of the silent peer, then the checks of the other peers.
    probes: Vec<Probe>,
    /// The result of the silent peer's health check.
    condition: Option<Condition>,
    /// Behind a load balancer: the peer to which it leads new connections, including those of health checks.
    pub(super) balanced_to: Option<Process>,
}

impl Package {
    pub(super) fn new(
        own: Process,
        mut peers: Vec<Process>,
        retry_for: Micros,
        network: &mut Network,
    ) -> Self {
        network.prng.shuffle(&mut peers);
        let uplink = Uplink::new(own, retry_for, network);
        Self { own, uplink, peers, silent_since: 0, probes: Vec::new(), condition: None, balanced_to: None }
    }

    pub(super) fn is_over(&self) -> bool {
        self.uplink.relay.is_over()
    }

    /// Whether the relay has ended the connection after the last subscription. The connection pool of a
    /// library checks a connection before reusing it, and replaces a connection that has ended.
    pub(super) fn has_ended_after_subscribing(&mut self, network: &mut Network) -> bool {
        if self.uplink.relay.is_waiting() {
            self.uplink.read(network);
        }
        self.is_over()
    }

    pub(super) fn close(&mut self, network: &mut Network) {
        self.end_silence(network);
        self.uplink.finish(network);
    }

    /// Closes the session behind the last command, and then the connection. Without faults, the session ends.
    pub(super) fn close_with_session(&mut self, network: &mut Network) {
        if self.uplink.read(network) == Reading::Closed {
            self.uplink.end_link(End::Left, network);
        }
        self.uplink.relay.close_session(&mut self.uplink.out);
        self.uplink.flush(network);
        self.close(network);
    }

    /// Takes these commands from the application. All earlier commands must have been answered.
    pub(super) fn commands(&mut self, commands: Vec<Bytes>, network: &mut Network) {
        // Look for a closed connection first. A command that is written to a closed connection would count as
        // an attempt that may have run.
        if !is_on("idle-connection-trusted") && self.uplink.read(network) == Reading::Closed {
            self.uplink.end_link(End::Left, network);
        }
        self.end_silence(network);
        self.uplink.restart();
        self.uplink.commands(commands, network);
        self.uplink.flush(network);
    }

    /// Reads, connects and sends as far as possible. Returns the replies for the application.
    pub(super) fn work(&mut self, network: &mut Network) -> Vec<Bytes> {
        let reading = self.uplink.read(network);
        if !self.uplink.out.client.is_empty() {
            self.uplink.restart();
        }
        match reading {
            Reading::Nothing => self.look_after_peer(network),
            Reading::Replies => self.end_silence(network),
            Reading::Unusable => self.leave(End::Refused, network),
            Reading::Closed => self.leave(End::Closed, network),
        }
        if self.uplink.relay.needs_connection() && self.uplink.limit.is_over(network.now() / MS) {
            self.uplink.give_up(network);
        } else if self.uplink.may_connect(network) {
            self.silent_since = network.now();
            if !self.uplink.connect(self.balanced_to.unwrap_or(self.peers[0]), network) {
                self.peers.rotate_left(1);
            }
        }
        self.uplink.flush(network);
        self.uplink.take_replies()
    }

    fn end_silence(&mut self, network: &mut Network) {
        self.probes.drain(..).for_each(|mut probe| probe.cancel(network));
        (self.silent_since, self.condition) = (network.now(), None);
    }

    fn leave(&mut self, end: End, network: &mut Network) {
        self.end_silence(network);
        self.peers.rotate_left(1);
        self.uplink.end_link(end, network);
    }

    /// Checks a peer that owes an answer and is silent. Another peer is used only if its condition is better.
    fn look_after_peer(&mut self, network: &mut Network) {
        let now = network.now();
        if self.probes.is_empty() {
            if self.uplink.relay.is_waiting() && now >= self.silent_since + SILENCE {
                (self.silent_since, self.probes) = (now, self.ask(&self.peers[..1], network));
            }
            return;
        }
        let Some((best, condition)) = Probe::best(&mut self.probes, network) else { return };
        match self.condition {
            None => self.peer_has(condition, network),
            Some(own) if condition > own => {
                self.leave(End::Left, network);
                let place = self.peers.iter().position(|peer| *peer == best).expect("it was asked");
                self.peers.rotate_left(place);
            }
            Some(_) if !self.probes.is_empty() => {}
            Some(_) if self.uplink.limit.is_over(now / MS) && !is_on("package-waits-for-frozen-servers") => {
                self.leave(End::Left, network);
            }
            // No other peer is better. If this round of health checks took longer than `SILENCE`, the next
            // round begins at once.
            Some(_) => self.condition = None,
        }
    }

    fn peer_has(&mut self, condition: Condition, network: &mut Network) {
        // A blocking command may be waiting in a healthy group. If its group has failed, the proxy answers
        // with an error after the proxy's own time limit.
        if condition == Condition::Well
            || condition == Condition::LacksGroups && self.uplink.relay.is_blocked()
        {
            self.uplink.limit.server_is_well();
            if self.uplink.limit.note_silence(self.uplink.relay.is_blocked()) {
                self.end_silence(network);
                self.uplink.close(network);
                return self.uplink.relay.lost(false, &mut self.uplink.out);
            }
        } else {
            self.uplink.limit.server_failed(network.now() / MS);
        }
        if condition == Condition::Well {
            self.end_silence(network);
        } else {
            (self.condition, self.probes) = (Some(condition), self.ask(&self.peers[1..], network));
        }
    }

    fn ask(&self, peers: &[Process], network: &mut Network) -> Vec<Probe> {
        let question = if is_on("health-check-names-key") { &["EXISTS", "health"] } else { QUESTION };
        peers
            .iter()
            .map(|peer| self.balanced_to.unwrap_or(*peer))
            .map(|peer| Probe::new((self.own, peer), question, SILENCE, network))
            .collect()
    }
}
