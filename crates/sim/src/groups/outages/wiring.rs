//! Gives the real [`Forwarder`](quorate_forwarding::Forwarder) of a simulated proxy its clock and sockets.

use std::task::Poll;

use bytes::BytesMut;
use quorate_client::failover::{Aftermath, Choice, Uplink};
use quorate_client::relay::{Output, RawReply, Relay};
use quorate_forwarding::{CLOSED_WAIT_MS, Connected, Doubts, GroupConnection};
use quorate_keyspace::Sharding;
use quorate_multiplex::Ending;
use quorate_resp::encode_command;
use quorate_routing::Router;

use super::network::{Network, Process, Wire};
use super::proxy::Groups;
use crate::world::outside::SESSION_FACTOR;
use crate::world::schedule::MS;

/// A proxy, as its clients see it.
pub(super) struct Turn<'a> {
    pub(super) groups: &'a mut Groups,
    pub(super) network: &'a mut Network,
}

pub(super) struct Wiring {
    /// The index of the group.
    at: usize,
    splits: u8,
    wire: Option<Wire>,
    /// The server of the latest connection.
    pub(super) peer: Process,
    /// When the attempt in progress may connect.
    attempt_at_ms: Option<u64>,
    /// During an inquiry: whether the server had crashed, and when the inquiry has begun.
    inquiry: Option<(bool, u64)>,
}

impl quorate_forwarding::Process for Turn<'_> {
    type Wiring = Wiring;

    fn now_ms(&self) -> u64 {
        self.network.now_ms()
    }

    fn session_time_ms(&self, now_ms: u64) -> u64 {
        now_ms * SESSION_FACTOR
    }

    fn doubts(&self) -> &Doubts {
        &self.groups.doubts
    }

    fn tell_router(&self, router: &mut Router, out: &mut quorate_routing::Output) {
        self.groups.sharding.into_iter().for_each(|sharding| router.learn_sharding(sharding));
        router.set_parallel_groups(self.groups.settings.is_parallel);
        router.serving(self.groups.serving, out);
    }

    fn founding_sharding(&self) -> Option<Sharding> {
        self.groups.sharding.map(Sharding::at_founding)
    }

    fn open(&mut self, at: usize, splits: u8) -> GroupConnection<Wiring> {
        let (settings, now_ms, prng) = (self.groups.settings, self.now_ms(), &mut self.network.prng);
        let relay = Relay::new(prng.between(3, 100)).with_pool().behind_router(settings.groups > 1);
        let peer = self.groups.health[at].prober.chosen();
        let wiring = Wiring { at, splits, wire: None, peer, attempt_at_ms: None, inquiry: None };
        GroupConnection::new(wiring, relay, settings.wait / MS, now_ms, prng.draw())
    }

    fn close(&mut self, connection: GroupConnection<Wiring>, finishes: bool) {
        self.groups.closing.push((connection, finishes, self.network.now_ms() + CLOSED_WAIT_MS));
    }

    fn choice(&self, wiring: &Wiring) -> Choice {
        self.groups.health[wiring.at].prober.chooser.choice()
    }

    fn down_since_ms(&self, wiring: &Wiring) -> Option<u64> {
        self.groups.health[wiring.at]
            .prober
            .chooser
            .down_since_ms()
            .filter(|_| self.groups.settings.groups > 1)
    }

    fn trouble(&self, _: &Wiring) -> String {
        "no server answers".to_owned()
    }

    fn is_known_split(&mut self, wiring: &Wiring, groups: u8) -> bool {
        let (settings, is_known) = (self.groups.settings, usize::from(groups) <= self.groups.health.len());
        if !is_known {
            self.groups.health[wiring.at].scout.hurry();
        }
        is_known && groups > settings.groups - settings.splits + wiring.splits
    }

    fn inquire(&mut self, wiring: &mut Wiring, ending: Ending) -> Poll<Aftermath> {
        let (health, network) = (&mut self.groups.health[wiring.at], &mut *self.network);
        let (has_crashed, since_ms) = *wiring.inquiry.get_or_insert_with(|| {
            health.hurry(network);
            (!network.is_listening(wiring.peer), network.now_ms())
        });
        let is_chosen = health.is_well() && health.prober.chosen() == wiring.peer;
        match health.last_round_ms.0 >= since_ms {
            true => Poll::Ready(Aftermath::of(has_crashed, is_chosen, ending == Ending::Closed)),
            false => Poll::Pending,
        }
    }

    fn connect(
        &mut self,
        wiring: &mut Wiring,
        _: &Relay,
        uplink: &mut Uplink,
    ) -> Poll<Result<Connected, String>> {
        let (own, health, network) =
            (self.groups.own, &mut self.groups.health[wiring.at], &mut *self.network);
        let peer = health.prober.chosen();
        let at_ms = *wiring.attempt_at_ms.get_or_insert_with(|| network.now_ms() + uplink.pause_ms());
        if network.now_ms() < at_ms || !health.is_well() || !network.can_connect(own, peer) {
            return Poll::Pending;
        }
        wiring.attempt_at_ms = None;
        let Some(socket) = network.open_virtual(own, peer).or_else(|| network.connect(own, peer, true))
        else {
            health.hurry(network);
            return Poll::Ready(Err("no connection".to_owned()));
        };
        (wiring.wire, wiring.peer) = (Some(Wire::new(socket)), peer);
        let mut expect = BytesMut::new();
        encode_command(&mut expect, &["GROUP", "EXPECT", &wiring.splits.to_string()]);
        let first = Vec::from_iter((self.groups.settings.splits > 0).then(|| expect.freeze()));
        Poll::Ready(Ok(Connected { server: health.prober.chooser.choice().server, first }))
    }

    fn disconnect(&mut self, wiring: &mut Wiring) {
        wiring.wire.take().into_iter().for_each(|wire| self.network.close(wire.socket));
        (wiring.attempt_at_ms, wiring.inquiry) = (None, None);
    }

    fn server_name(&self, wiring: &Wiring) -> String {
        format!("{:?}", wiring.peer)
    }

    fn is_virtual(&self, wiring: &Wiring) -> bool {
        wiring.wire.as_ref().is_some_and(Wire::is_virtual)
    }

    fn read(&mut self, wiring: &mut Wiring) -> Result<bool, Ending> {
        wiring.wire.as_mut().map_or(Ok(false), |wire| wire.read(self.network))
    }

    fn next_reply(&mut self, wiring: &mut Wiring) -> Result<Option<RawReply>, Ending> {
        Ok(wiring.wire.as_mut().and_then(Wire::next_reply))
    }

    fn write(&mut self, wiring: &mut Wiring, bytes: &mut BytesMut) -> Result<(), Ending> {
        wiring.wire.iter().for_each(|wire| self.network.send(wire.socket, bytes));
        Ok(())
    }

    fn say_farewell(&mut self, wiring: &mut Wiring, has_sent_all: bool) {
        wiring.wire.iter().for_each(|wire| self.network.say_farewell(wire.socket, has_sent_all));
    }

    fn exchange_sessions(&mut self, wiring: &mut Wiring, relay: &mut Relay, out: &mut Output<RawReply>) {
        // The clients of the main simulation have spare sessions.
        if relay.wants_session() {
            relay.offer_session(None, out);
        }
        self.network.report_sessions(relay, (self.groups.own, wiring.peer));
    }

    /// Every tick polls all group connections.
    fn wake_at(&mut self, _: &mut Wiring, _: Option<u64>) -> bool {
        false
    }
}
