//! Sends health checks, and chooses a proxy's server by their results. A health check is a single command on
//! a separate connection. This is a model of `upstream.rs` in `quorate-client`, and of `health.rs` in
//! `quorate-proxy`.

use bytes::BytesMut;
use quorate_client::relay::{RawReplies, Relay, Reply as _};
use quorate_client::upstream;
use quorate_resp::encode_command;

use super::network::{Network, Process, Socket};
use super::scout::Scout;
use super::server::servers_of;
use crate::world::schedule::{MS, Micros};

/// How long a server or proxy may take to answer a health check.
pub(super) const SILENCE: Micros = upstream::SILENCE.as_micros() as Micros;
/// The time between two health checks by a proxy.
const CHECK_EVERY: Micros = 500 * MS;
/// How long the server in use may take to answer a health check before the proxy checks all servers.
const PATIENCE: Micros = 400 * MS;
/// The command of a health check. A server needs a majority to answer it, and a proxy that cannot reach one
/// of its groups answers at once with an error.
pub(super) const QUESTION: &[&str] = &["DBSIZE"];
const NEEDS_ALL_GROUPS: &[u8] = b"CLUSTERDOWN this command needs all groups";

/// The result of a health check, from the worst to the best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Condition {
    Unwell,
    /// A proxy works, but cannot reach all of its groups.
    LacksGroups,
    Well,
}

/// A health check that is under way.
pub(super) struct Probe {
    peer: Process,
    /// `None` if the connection was refused.
    socket: Option<Socket>,
    input: BytesMut,
    deadline: Micros,
}

impl Probe {
    pub(super) fn new(
        (own, peer): (Process, Process),
        question: &[&str],
        patience: Micros,
        network: &mut Network,
    ) -> Self {
        let (socket, mut bytes) = (network.connect(own, peer, false), BytesMut::new());
        encode_command(&mut bytes, question);
        socket.into_iter().for_each(|socket| network.send(socket, &mut bytes));
        Self { peer, socket, input: BytesMut::new(), deadline: network.now() + patience }
    }

    /// Removes the checks that have ended, and returns the best of their results with its peer.
    pub(super) fn best(probes: &mut Vec<Self>, network: &mut Network) -> Option<(Process, Condition)> {
        let mut results = Vec::new();
        probes.retain_mut(|probe| {
            let result = probe.result(network);
            results.extend(result.map(|condition| (probe.peer, condition)));
            result.is_none()
        });
        results.into_iter().max_by_key(|(_, condition)| *condition)
    }

    fn result(&mut self, network: &mut Network) -> Option<Condition> {
        let is_open = self.socket.is_some_and(|socket| network.receive(socket, &mut self.input).is_ok());
        let condition = match RawReplies::default().decode(&mut self.input) {
            Ok(Some(reply)) => match reply.error() {
                Some(error) if error.starts_with(NEEDS_ALL_GROUPS) => Condition::LacksGroups,
                Some(error) if Relay::is_temporary(error) => Condition::Unwell,
                Some(_) | None => Condition::Well,
            },
            Ok(None) if is_open && network.now() < self.deadline => return None,
            Ok(None) | Err(_) => Condition::Unwell,
        };
        self.cancel(network);
        Some(condition)
    }

    pub(super) fn cancel(&mut self, network: &mut Network) {
        self.socket.take().into_iter().for_each(|socket| network.close(socket));
    }
}

/// What one proxy knows about one group.
pub(super) struct Health {
    proxy: Process,
    group: u8,
    /// The server to use.
    pub(super) server: Process,
    /// The time since which no server has answered; `None` while a server is healthy.
    pub(super) down_since: Option<Micros>,
    /// The checks in progress: first the check of the server in use, and if that fails, the checks of all
    /// servers.
    probes: Vec<Probe>,
    asks_all: bool,
    next_check_at: Micros,
    /// When the check in progress has begun.
    begun_at: Micros,
    /// When the last check that the server in use has passed has begun, and when it has ended.
    passed: (Micros, Micros),
    /// Whether the first check has ended.
    pub(super) is_checked: bool,
    pub(super) scout: Scout,
    /// The group has just come from a split. Until this time, it counts as serving and is checked often.
    pub(super) young_until: Micros,
}

impl Health {
    /// Creates the state of a proxy that has not reached this group yet.
    pub(super) fn new(proxy: Process, group: u8, network: &mut Network) -> Self {
        let server = *network.prng.pick(&servers_of(group)).expect("a group has servers");
        let down_since = Some(network.now());
        Self {
            proxy,
            group,
            server,
            down_since,
            probes: Vec::new(),
            asks_all: false,
            next_check_at: 0,
            begun_at: 0,
            passed: (0, 0),
            is_checked: false,
            scout: Scout::default(),
            young_until: 0,
        }
    }

    pub(super) fn is_well(&self) -> bool {
        self.down_since.is_none()
    }

    /// Whether the server in use has passed a check within this period.
    pub(super) fn has_passed_between(&self, begin: Micros, end: Micros) -> bool {
        self.is_well() && begin <= self.passed.0 && self.passed.1 <= end
    }

    /// Makes the next check begin at once, because a client has lost its connection.
    pub(super) fn hurry(&mut self) {
        self.next_check_at = 0;
    }

    pub(super) fn work(&mut self, network: &mut Network) {
        let (now, proxy) = (network.now(), self.proxy);
        if self.probes.is_empty() && now >= self.next_check_at {
            self.begun_at = now;
            self.probes.push(Probe::new((proxy, self.server), QUESTION, PATIENCE, network));
        }
        match Probe::best(&mut self.probes, network) {
            Some((server, Condition::Well)) => self.choose(server, None, network),
            Some(_) if !self.asks_all => {
                let ask = |server| Probe::new((proxy, server), QUESTION, SILENCE, network);
                (self.asks_all, self.probes) = (true, servers_of(self.group).map(ask).into());
            }
            Some(_) if self.probes.is_empty() => {
                self.choose(self.server, self.down_since.or(Some(now)), network);
            }
            Some(_) | None => {}
        }
    }

    fn choose(&mut self, server: Process, down_since: Option<Micros>, network: &mut Network) {
        if (server, down_since) != (self.server, self.down_since) {
            let choice = down_since.is_none().then_some(server);
            network.note(format_args!("{:?} chooses {choice:?} for group {}", self.proxy, self.group));
        }
        self.probes.drain(..).for_each(|mut probe| probe.cancel(network));
        (self.server, self.down_since, self.is_checked) = (server, down_since, true);
        self.passed = (self.begun_at, network.now());
        self.young_until *= Micros::from(down_since.is_some());
        let pause = if network.now() < self.young_until { 0 } else { CHECK_EVERY };
        (self.asks_all, self.next_check_at) = (false, network.now() + pause);
    }
}
