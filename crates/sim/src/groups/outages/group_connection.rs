//! A *group connection*: the connection through which a proxy passes the commands of one client to one group.
//! This is a model of `group_connection.rs` in `quorate-proxy`, around the real relay and the real time
//! limit.

use bytes::Bytes;
use quorate_client::relay::Answer;
use quorate_raft::sabotage::is_on;

use super::Settings;
use super::health::{Health, SILENCE};
use super::network::{Network, Process};
use super::uplink::{End, Fence, Reading, Uplink};
use crate::world::schedule::MS;

pub(super) struct GroupConnection {
    proxy: Process,
    uplink: Uplink,
    has_several_groups: bool,
    /// Commands that the proxy has not read, because it is still connecting for earlier commands.
    unread: Vec<Bytes>,
    /// No server has passed the last health check.
    is_down: bool,
}

impl GroupConnection {
    pub(super) fn new(proxy: Process, (settings, splits): (Settings, u8), network: &mut Network) -> Self {
        let has_several_groups = settings.groups > 1;
        let mut uplink = Uplink::new(proxy, settings.wait, network);
        uplink.relay = std::mem::take(&mut uplink.relay).with_pool().behind_router(has_several_groups);
        let founding = settings.sharding().at_founding();
        let routed = founding.grown_to(founding.groups() + splits).filter(|_| settings.splits > 0);
        uplink.fence = routed.map(|routed| Fence { routed, known: 0, is_outdated: false });
        Self { proxy, uplink, has_several_groups, unread: Vec::new(), is_down: false }
    }

    pub(super) fn command(&mut self, bytes: Bytes) {
        self.unread.push(bytes);
    }

    pub(super) fn is_over(&self) -> bool {
        self.uplink.relay.is_over()
    }

    pub(super) fn close(&mut self, network: &mut Network) {
        self.uplink.finish(network);
    }

    /// Tells the server that the client has left. Returns whether the group connection stays until the server
    /// has closed it, because commands in a virtual connection are not sent, or have no answer. Like the real
    /// proxy, a connection with a socket of its own stays until the relay may hang up.
    pub(super) fn leave(&self, network: &mut Network) -> bool {
        let is_done = self.uplink.relay.is_idle() && self.uplink.out.server.is_empty();
        let link = self.uplink.virtual_link().filter(|_| !is_done);
        link.map(|(at, id)| network.sharing.multiplexer(at).leave(id)).is_some()
            || !is_done && self.uplink.peer().is_some() && !self.uplink.relay.may_hang_up()
    }

    /// Reads, connects and sends as far as possible. Returns the replies for the client.
    pub(super) fn work(
        &mut self,
        (takes_replies, known_groups): (bool, u8),
        health: &mut Health,
        network: &mut Network,
    ) -> Vec<Bytes> {
        self.uplink.fence.iter_mut().for_each(|fence| fence.known = known_groups);
        let awaits_replies = !self.uplink.relay.is_idle() && !self.uplink.relay.is_subscribed();
        let is_held = !takes_replies && self.uplink.virtual_link().is_some() && awaits_replies;
        let reading = if is_held { Reading::Nothing } else { self.uplink.read(network) };
        if self.uplink.out.client.iter().any(|answer| matches!(answer, Answer::Reply(_))) {
            self.uplink.restart();
        }
        if self.uplink.fence.as_mut().is_some_and(|fence| std::mem::take(&mut fence.is_outdated)) {
            health.scout.hurry();
        }
        match reading {
            Reading::Nothing | Reading::Replies => {}
            Reading::Unusable => self.end_link(End::Refused, network),
            Reading::Closed => {
                health.hurry();
                self.end_link(End::Closed, network);
            }
        }
        self.follow_choice(health, network);
        if !self.unread.is_empty() && !self.uplink.relay.needs_connection() && !self.is_over() {
            self.uplink.commands(self.unread.drain(..), network);
        }
        self.check_time(health, network);
        if self.uplink.may_connect(network)
            && health.is_well()
            && network.can_connect(self.proxy, health.server)
            && !self.uplink.connect(health.server, network)
        {
            health.hurry();
        }
        // The main simulation has spare sessions.
        if self.uplink.relay.wants_session() {
            self.uplink.relay.offer_session(None, &mut self.uplink.out);
        }
        self.uplink.flush(network);
        self.uplink.take_replies()
    }

    fn follow_choice(&mut self, health: &Health, network: &mut Network) {
        match self.uplink.peer() {
            Some(server) if health.is_well() && server != health.server => self.end_link(End::Left, network),
            Some(_) if health.is_well() && self.is_down => self.uplink.limit.server_is_well(),
            Some(_) if !health.is_well() => self.credit_link(network),
            Some(_) | None => {}
        }
        self.is_down = !health.is_well();
    }

    /// Records in the client's `TimeLimit` that the server is healthy, if this connection has lasted long
    /// enough for the server to pass a health check.
    fn credit_link(&mut self, network: &Network) {
        if !self.is_down && self.uplink.link_age(network).is_some_and(|age| age > SILENCE) {
            self.uplink.limit.server_is_well();
        }
    }

    fn end_link(&mut self, end: End, network: &mut Network) {
        self.credit_link(network);
        self.uplink.end_link(end, network);
    }

    fn check_time(&mut self, health: &Health, network: &mut Network) {
        let Uplink { relay, limit, .. } = &mut self.uplink;
        if relay.is_idle() && !relay.is_waiting() {
            return limit.restart();
        }
        if relay.is_connected() && is_on("proxy-waits-for-frozen-servers") {
            return;
        }
        if let Some(since) = health.down_since {
            // Commands for other groups wait behind this command, so the time counts from the failure of the
            // group.
            limit.server_failed(if self.has_several_groups { since } else { network.now() } / MS);
        }
        if limit.is_over(network.now() / MS) {
            self.uplink.give_up(network);
        }
    }
}
