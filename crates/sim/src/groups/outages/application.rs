//! An application with one connection, and the two promises about its commands:
//!
//! - **Every command is answered within its time limit**, if only with an error.
//! - **A command for a healthy group on an idle connection never fails**, whatever has happened before. It
//!   does not wait for other groups either.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use quorate_resp::{ReplyDecoder, ReplyLimits, encode_command};
use quorate_routing::GroupSet;

use super::faults::{Needs, Record, State};
use super::group::servers_of;
use super::network::{Network, Process, Socket};
use super::package::Package;
use super::workload::{Expected, Request, Workload};
use super::{Settings, proxies};
use crate::world::schedule::{MS, Micros, SECOND};

/// The allowance on top of a time limit. It covers two delays: the limit begins only when the failure is
/// noticed, and the last attempt can begin just before the limit ends.
const NOTICING: Micros = 6 * SECOND;
/// A command for a healthy group gets its answer within this time, even if one server or proxy fails
/// meanwhile.
const FAILOVER: Micros = 5 * SECOND;
/// The time for a second round of health checks. A client library leaves a frozen proxy only for a proxy that
/// answers its health check. If a group has failed, no proxy answers until it has noticed that failure, so
/// the client library may need a second round.
const SECOND_ROUND: Micros = 4 * SECOND;

pub(super) struct Application {
    own: Process,
    pub(super) workload: Workload,
    /// The processes to which the application can connect.
    peers: Vec<Process>,
    /// `retry_for` of the application's client library. With `None`, the application uses an ordinary Redis
    /// library and one proxy.
    retry_for: Option<Micros>,
    time_limit: Micros,
    connection: Option<Connection>,
    unanswered: VecDeque<Request>,
    /// When the oldest unanswered command became the oldest. Its time limit begins then, because before that
    /// it was waiting behind earlier commands.
    first_since: Micros,
    /// When the connection was last idle, and the groups of all commands since then.
    busy_since: Micros,
    busy_groups: GroupSet,
    /// One of the peers was down when the last commands were sent.
    lacked_peer: bool,
    /// The groups of this simulation.
    all_groups: GroupSet,
    /// If the last answer was for a subscriber command: when the connection was last idle before that
    /// command.
    subscribed_since: Option<Micros>,
    next_commands_at: Micros,
    /// How likely the application is to pause for longer than the TTL of its session.
    idleness: f64,
    /// How likely the application is to use a new connection for its next commands.
    restlessness: f64,
}

enum Connection {
    Plain(Socket, BytesMut),
    Package(Box<Package>),
}

impl Application {
    pub(super) fn new(place: usize, settings: Settings, network: &mut Network) -> Self {
        let (prng, proxies) = (&mut network.prng, proxies());
        let (peers, retry_for, time_limit) = match prng.below(5) {
            0 | 1 => (vec![proxies[place % proxies.len()]], None, settings.wait),
            2 | 3 if settings.groups == 1 => {
                (servers_of(1).into(), Some(settings.retry_for), settings.retry_for)
            }
            // The client library learns of a failed group when the proxy gives up.
            _ => (proxies, Some(settings.retry_for), settings.wait + settings.retry_for),
        };
        Self {
            own: Process::Application(place),
            workload: Workload::new(place, settings, retry_for.is_some(), prng),
            peers,
            retry_for,
            time_limit,
            connection: None,
            unanswered: VecDeque::new(),
            first_since: 0,
            busy_since: 0,
            busy_groups: GroupSet::default(),
            lacked_peer: false,
            all_groups: (1..=settings.groups).collect(),
            subscribed_since: None,
            next_commands_at: prng.below(10 * SECOND),
            idleness: if prng.chance(0.4) { 0.2 } else { 0.0 },
            restlessness: if prng.chance(0.4) { 0.4 } else { 0.0 },
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.unanswered.is_empty()
    }

    /// Makes the application send its next commands at once, unless it is in a long pause.
    pub(super) fn hurry(&mut self, now: Micros) {
        if self.next_commands_at < now + 2 * SECOND {
            self.next_commands_at = now;
        }
    }

    pub(super) fn work(
        &mut self,
        may_send: bool,
        record: &Record,
        network: &mut Network,
    ) -> Result<(), String> {
        self.read(record, network)?;
        if may_send && self.is_idle() && network.now() >= self.next_commands_at {
            if self.workload.may_reconnect() && network.prng.chance(self.restlessness) {
                self.disconnect(record, network)?;
            }
            if let Some(Connection::Package(package)) = &mut self.connection
                && !self.workload.continues()
                && package.has_ended_after_subscribing(network)
            {
                self.disconnect(record, network)?;
            }
            self.lacked_peer = !record.all_run_since(network.now(), &self.peers);
            self.send(network);
            self.read(record, network)?;
        }
        self.check_time_limit(record, network.now())
    }

    /// Closes the connection at the end of the run.
    pub(super) fn leave(&mut self, network: &mut Network) {
        match self.connection.take() {
            Some(Connection::Plain(socket, _)) => network.close(socket),
            Some(Connection::Package(mut package)) => package.close(true, network),
            None => {}
        }
    }

    fn send(&mut self, network: &mut Network) {
        let mut requests = Vec::new();
        if self.connection.is_none() {
            self.connection = match self.retry_for {
                Some(retry_for) => Some(Connection::Package(Box::new(Package::new(
                    self.own,
                    self.peers.clone(),
                    retry_for,
                    network,
                )))),
                None => network
                    .connect(self.own, self.peers[0], true)
                    .map(|it| Connection::Plain(it, BytesMut::new())),
            };
            requests.extend(self.workload.preparation());
        }
        let Some(connection) = &mut self.connection else { return };
        self.first_since = network.now();
        // Subscriptions, and a session that was opened for `ONCE`, can end in any outage since they began. So
        // `busy_since` stays while they continue.
        if !self.workload.continues() {
            (self.busy_since, self.busy_groups) = (network.now(), GroupSet::default());
        }
        requests.extend(self.workload.next(&mut network.prng));
        let mut commands = Vec::new();
        for request in requests {
            let mut bytes = BytesMut::new();
            encode_command(&mut bytes, &request.command.split(' ').collect::<Vec<_>>());
            commands.push(bytes.freeze());
            network.note(format_args!("{:?} calls {}", self.own, request.command));
            self.busy_groups = self.busy_groups.iter().chain(request.groups.iter()).collect();
            self.unanswered.push_back(request);
        }
        match connection {
            Connection::Plain(socket, _) => {
                commands.into_iter().for_each(|bytes| network.send(*socket, &mut bytes.into()));
            }
            Connection::Package(package) => package.commands(commands, network),
        }
    }

    fn read(&mut self, record: &Record, network: &mut Network) -> Result<(), String> {
        let (mut replies, is_open) = match &mut self.connection {
            Some(Connection::Plain(socket, input)) => {
                let is_open = network.receive(*socket, input).is_ok();
                (input.split(), is_open)
            }
            Some(Connection::Package(package)) if !self.unanswered.is_empty() => {
                (package.work(network).iter().flat_map(Bytes::as_ref).collect(), !package.relay.is_over())
            }
            Some(Connection::Package(_)) | None => return Ok(()),
        };
        while !replies.is_empty() {
            let answer = ReplyDecoder::new(ReplyLimits::default()).decode(&mut replies);
            let answer = answer.ok().flatten().ok_or("a reply is malformed or incomplete")?;
            network.note(format_args!("{:?} gets {answer:?}", self.own));
            let request =
                self.unanswered.pop_front().ok_or_else(|| format!("{answer:?} answers no command"))?;
            self.subscribed_since = (request.expected == Expected::Subscriber).then_some(self.busy_since);
            if !self.workload.answered(&request, &answer)? {
                self.check_failure(&request, &format!("{answer:?}"), record)?;
            }
            self.pause(network);
        }
        if is_open { Ok(()) } else { self.disconnect(record, network) }
    }

    fn disconnect(&mut self, record: &Record, network: &mut Network) -> Result<(), String> {
        match self.connection.take() {
            Some(Connection::Plain(socket, _)) => network.close(socket),
            Some(Connection::Package(mut package)) => package.close(false, network),
            None => {}
        }
        network.note(format_args!("{:?} is disconnected", self.own));
        self.workload.disconnected();
        let subscribed_since = self.subscribed_since.take();
        let Some(request) = std::mem::take(&mut self.unanswered).pop_front() else { return Ok(()) };
        self.pause(network);
        // A subscriber is disconnected when its server fails, because it may have missed messages.
        let subscribed_since =
            subscribed_since.or((request.expected == Expected::Subscriber).then_some(self.busy_since));
        if subscribed_since.is_some_and(|since| record.last_change(self.everything()) + NOTICING > since) {
            return Ok(());
        }
        self.check_failure(&request, "the end of its connection", record)
    }

    fn pause(&mut self, network: &mut Network) {
        let is_long = network.prng.chance(self.idleness) && !self.workload.continues();
        let least = if is_long { Settings::SESSION_LIFE } else { 0 };
        self.first_since = network.now();
        self.next_commands_at =
            network.now() + least + network.prng.below(if is_long { 5 * SECOND } else { 2_000 * MS });
    }

    fn needs(&self) -> Needs<'_> {
        Needs { groups: self.busy_groups, peers: &self.peers }
    }

    /// All groups and peers. A client library changes to another proxy if that proxy reaches more groups, so
    /// the failure of any group can end the connection.
    fn everything(&self) -> Needs<'_> {
        Needs { groups: self.all_groups, peers: &self.peers }
    }

    fn check_failure(&self, request: &Request, failure: &str, record: &Record) -> Result<(), String> {
        // The time limit counts from the first failure that no answer has followed. For a blocking command,
        // that can be a peer that was down already, so one further failure is the second one.
        let has_failed_twice = matches!(request.expected, Expected::Timeout(_))
            && self.lacked_peer
            && record.last_change(self.needs()) > self.busy_since;
        if !has_failed_twice && record.is_healthy_since(self.busy_since, self.needs()) {
            return Err(format!(
                "{} on an idle connection fails with {failure}, although its group is healthy",
                request.command
            ));
        }
        Ok(())
    }

    fn check_time_limit(&self, record: &Record, now: Micros) -> Result<(), String> {
        let Some(request) = self.unanswered.front().filter(|_| now > self.first_since + FAILOVER) else {
            return Ok(());
        };
        // A blocking command can end late, because its retry needs a server. Even the failure of an unrelated
        // group can cause a retry, because the proxy then disconnects client libraries that have used that
        // group.
        let (timeout, since) = if let Expected::Timeout(timeout) = request.expected {
            (timeout, self.first_since.max(record.last_change(self.everything()) + self.time_limit))
        } else {
            (0, self.first_since)
        };
        let waited = (now - self.first_since) / MS;
        let second_round = if record.all_run_since(self.first_since, &self.peers) { 0 } else { SECOND_ROUND };
        if now > since + timeout + FAILOVER + second_round
            && record.is_healthy_since(self.busy_since, self.needs())
        {
            return Err(format!(
                "{} has no answer after {waited} ms, although its group is healthy",
                request.command
            ));
        }
        // An ordinary library cannot do anything about a frozen proxy.
        let is_helpless = self.retry_for.is_none() && record.state(self.peers[0]) == State::Frozen;
        // The limit restarts if the group answers in between.
        let limit = timeout + self.time_limit;
        if is_helpless || now <= since.max(record.last_change(self.needs())) + limit + NOTICING {
            return Ok(());
        }
        Err(format!(
            "{} has no answer after {waited} ms, and its time limit is {} ms",
            request.command,
            limit / MS
        ))
    }
}
