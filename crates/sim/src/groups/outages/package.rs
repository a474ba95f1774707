//! A client library of Quorate (`Package`): sockets for the real relay, chooser and uplink. Like the client
//! library for Python, it reads its socket only while the application waits for an answer.

use bytes::Bytes;
use quorate_client::failover::{Aftermath, Chooser, End, Uplink};
use quorate_client::relay::{Answer, Output, RawReply, Relay, Reply as _, UNSENT};
use quorate_client::time_limit::milliseconds;
use quorate_client::upstream::{IDLE_AFTER, SILENCE};
use quorate_raft::sabotage::is_on;

use super::health::Prober;
use super::network::{Network, Process, Wire};
use crate::world::outside::SESSION_FACTOR;
use crate::world::schedule::{MS, Micros};

pub(super) struct Package {
    own: Process,
    pub(super) relay: Relay,
    out: Output<RawReply>,
    uplink: Uplink,
    /// Its peers are the proxies, or the servers of the only group.
    pub(super) prober: Prober,
    wire: Option<Wire>,
    /// The peer of the latest connection.
    peer: Process,
    paused_until_ms: u64,
    /// When the peer has last sent something, or the last round of health checks has begun.
    silent_since_ms: u64,
}

impl Package {
    pub(super) fn new(own: Process, peers: Vec<Process>, retry_for: Micros, network: &mut Network) -> Self {
        Self {
            own,
            relay: Relay::new(network.prng.between(3, 100)),
            out: Output::default(),
            uplink: Uplink::new(retry_for / MS, network.prng.draw()),
            peer: peers[0],
            prober: Prober::new(Chooser::on_demand(peers.len(), network.prng.draw()), own, peers),
            wire: None,
            paused_until_ms: 0,
            silent_since_ms: network.now_ms(),
        }
    }

    /// Whether the relay has ended the connection after the last subscription. The connection pool of a
    /// library checks a connection before reusing it, and replaces a connection that has ended.
    pub(super) fn has_ended_after_subscribing(&mut self, network: &mut Network) -> bool {
        if self.relay.is_waiting() {
            self.read(network);
        }
        self.relay.is_over()
    }

    /// Closes the connection for good. With `closes_session`, `SESSION CLOSE` follows the last command.
    pub(super) fn close(&mut self, closes_session: bool, network: &mut Network) {
        if closes_session {
            self.read(network);
            self.relay.close_session(&mut self.out);
            self.flush(network);
        }
        self.relay.release_session();
        network.report_sessions(&mut self.relay, (self.own, self.peer));
        self.end_silence(network);
        self.disconnect(network);
    }

    /// Takes these commands from the application. All earlier commands must have been answered.
    pub(super) fn commands(&mut self, commands: Vec<Bytes>, network: &mut Network) {
        let idle_ms = network.now_ms() - self.silent_since_ms;
        // Look for a closed connection first. A command that is written to a closed connection would count as
        // an attempt that may have run.
        if !is_on("idle-connection-trusted") {
            self.read(network);
        }
        self.end_silence(network);
        self.uplink.restart();
        self.paused_until_ms = 0;
        self.relay.set_time(network.now_ms() * SESSION_FACTOR);
        if idle_ms > milliseconds(IDLE_AFTER) {
            self.relay.was_idle();
        }
        self.relay.pipeline(commands, &mut self.out);
        self.flush(network);
    }

    /// Reads, connects and sends as far as possible. Returns the replies for the application.
    pub(super) fn work(&mut self, network: &mut Network) -> Vec<Bytes> {
        let now_ms = network.now_ms();
        self.read(network);
        if self.relay.is_waiting() {
            self.watch_silence(network);
        }
        if self.relay.needs_connection() && self.uplink.is_over(now_ms) {
            self.relay.give_up(&mut self.out);
            self.uplink.restart();
        } else if self.relay.needs_connection() && now_ms >= self.paused_until_ms {
            self.connect(network);
        }
        self.flush(network);
        let line = |kind: &[u8], text: &[u8]| Bytes::from([kind, text, b"\r\n"].concat());
        let encoded = |answer| match answer {
            Answer::Reply(RawReply(bytes)) => bytes,
            Answer::Status(text) => line(b"+", text.as_bytes()),
            Answer::Refused(text) => line(b"-", &text),
            Answer::Unknown => line(b"-", b"INDOUBT the command may have run, or may still run"),
            Answer::Unsent => line(b"-", UNSENT.as_bytes()),
            Answer::Forget => unreachable!("no application of this scenario caches keys"),
        };
        self.out.client.drain(..).map(encoded).collect()
    }

    fn connect(&mut self, network: &mut Network) {
        let server = self.prober.chooser.choice().server;
        self.wire = network.connect(self.own, self.prober.chosen(), true).map(Wire::new);
        if self.wire.is_none() {
            return self.fail(server, End::Left, network);
        }
        self.peer = self.prober.chosen();
        self.uplink.connected(server, network.now_ms());
        self.end_silence(network);
        self.relay.set_time(network.now_ms() * SESSION_FACTOR);
        self.relay.connected(&[], &mut self.out);
    }

    fn read(&mut self, network: &mut Network) {
        let (Some(wire), Some(server)) = (&mut self.wire, self.uplink.server()) else { return };
        let is_open = wire.read(network).and_then(|_| wire.read(network)).is_ok();
        self.relay.set_time(network.now_ms() * SESSION_FACTOR);
        while let Some(reply) = self.wire.as_mut().and_then(Wire::next_reply) {
            self.end_silence(network);
            reply.error().into_iter().for_each(|text| self.uplink.note_error(text));
            if self.relay.received(reply, &mut self.out).is_err() {
                return self.fail(server, End::Refused, network);
            }
            if !self.out.client.is_empty() {
                self.uplink.restart();
            }
        }
        if !is_open {
            let has_crashed = self.relay.is_waiting() && !network.is_listening(self.peer);
            self.fail(
                server,
                self.uplink.cause(Aftermath::of(has_crashed, true, false), network.now_ms()),
                network,
            );
        }
    }

    fn watch_silence(&mut self, network: &mut Network) {
        let (now_ms, Some(server)) = (network.now_ms(), self.uplink.server()) else { return };
        if !self.prober.chooser.is_deciding() && now_ms >= self.silent_since_ms + milliseconds(SILENCE) {
            self.silent_since_ms = now_ms;
            self.prober.chooser.begin(now_ms);
        }
        let end =
            self.prober.work(network).and_then(|it| self.uplink.after_silence(&it, self.relay.is_blocked()));
        if let Some(end) = end.or(self.uplink.is_over(now_ms).then_some(End::Left)) {
            self.fail(server, end, network);
        }
    }

    fn end_silence(&mut self, network: &mut Network) {
        self.uplink.server().into_iter().for_each(|server| self.prober.chooser.trust(server));
        self.prober.work(network);
        self.silent_since_ms = network.now_ms();
    }

    fn fail(&mut self, server: usize, end: End, network: &mut Network) {
        if self.uplink.ended(end, self.relay.is_idle(), network.now_ms()) {
            self.prober.chooser.avoid(server);
            self.paused_until_ms = network.now_ms() + self.uplink.pause_ms();
        }
        self.disconnect(network);
        end.tell(&mut self.relay, &mut self.out);
    }

    fn disconnect(&mut self, network: &mut Network) {
        self.wire.take().into_iter().for_each(|wire| network.close(wire.socket));
        self.uplink.closed();
        self.out.server.clear();
    }

    /// Sends what the relay wants to send, or closes a connection that it no longer uses.
    fn flush(&mut self, network: &mut Network) {
        network.report_sessions(&mut self.relay, (self.own, self.peer));
        match &self.wire {
            Some(wire) if self.relay.is_connected() => network.send(wire.socket, &mut self.out.server),
            Some(_) | None => self.disconnect(network),
        }
    }
}
