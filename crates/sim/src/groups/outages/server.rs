//! One server of a group: the real [`Replica`] and the real [`Clients`].

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorate_frontend::{Backlog, ClientCommand, Clients, Input, Look, Output, Page, SentCommand, bytes_of};
use quorate_keyspace::Placement;
use quorate_keyspace::levels::LEVEL_MAX;
use quorate_raft::{Limits, NodeId};
use quorate_replica::cluster::versions::Greeted;
use quorate_replica::command::{Operation, Reply, ReplyError};
use quorate_replica::config::ANY_WORK_IN_FLIGHT_NS;
use quorate_replica::event::ChangedKey;
use quorate_replica::machine::users::Caller;
use quorate_replica::replica::{DiskWrite, Now, TICK_MS};
use quorate_replica::wire::PeerEnvelope;
use quorate_replica::{Actions, Config, ConnectionId, Event, Machine, Replica, Request, Standing};
use quorate_resp::{CommandDecoder, CommandLimits, Incoming};
use quorate_storage::{Identity, Incarnation, KnownBoots, Origin};

use super::Settings;
use super::disk::{Disk, Snapshot};
use super::dispatch::{Handling, handling_of};
use super::network::{Happening, Network, Process, Socket};
use crate::groups::text;
use crate::world::host::{host_of, node_id};
use crate::world::schedule::{MS, Micros, SECOND};

/// The number of servers in a group.
pub(super) const GROUP_SIZE: usize = 3;
/// The factor by which a tick is longer than in a real server, because idle ticks are most of the work of a
/// run. The timeouts that count ticks are shortened to match.
const TICK_FACTOR: u64 = 10;
/// The time between two ticks of this simulation.
pub(super) const TICK: Micros = TICK_FACTOR * TICK_MS * MS;
pub(super) const EPOCH_MS: u64 = 1_800_000_000_000;
/// In runs without faults, the wall clocks jump ahead at this time. The replicated time must not follow them.
const CLOCKS_JUMP_AT: Micros = 4 * SECOND;
const JUMP_MS: u64 = 3_600_000;
/// A bound for the work in flight at which most pipelines wait for turns.
const FEW_REQUESTS_NS: u64 = 20_000;
/// The connection of the operator who splits groups.
const OPERATOR: ConnectionId = ConnectionId(u64::MAX);

/// The servers of this group. Groups count from 1.
pub(super) fn servers_of(group: u8) -> [Process; GROUP_SIZE] {
    std::array::from_fn(|at| Process::Server(usize::from(group - 1) * GROUP_SIZE + at))
}

pub(super) struct Server {
    place: usize,
    placement: Placement,
    /// The server shares no connections, like a machine's proxy or a full server.
    is_unshared: bool,
    settings: Settings,
    // These three fields stand for the disk, and survive a crash.
    identity: Identity,
    boots: KnownBoots,
    pub(super) disk: Disk,
    running: Option<Running>,
    /// The answers to the operator, with their tags.
    pub(super) answers: Vec<(u64, Reply)>,
}

/// Everything that a crash destroys.
struct Running {
    own: Process,
    replica: Replica,
    /// Events that the replica has not seen. They pile up while the process is frozen.
    inbox: Vec<Event>,
    /// Writes to the log, with the time at which they are synced.
    unsynced: VecDeque<(Micros, DiskWrite)>,
    clients: Clients,
    connections: BTreeMap<ConnectionId, Connection>,
    accepted: u64,
}

struct Connection {
    socket: Socket,
    input: BytesMut,
    decoder: CommandDecoder,
    /// Answers that wait for the flow control of a virtual connection.
    output: BytesMut,
    /// Commands of this client are queued. A virtual connection is not read meanwhile.
    has_backlog: bool,
}

impl Server {
    pub(super) fn new(
        place: usize,
        placement: Placement,
        incarnation: Incarnation,
        (is_unshared, settings): (bool, Settings),
    ) -> Self {
        let identity = Identity::new(node_id(place % GROUP_SIZE), incarnation);
        Self {
            place,
            placement,
            is_unshared,
            identity,
            boots: KnownBoots::default(),
            disk: Disk::default(),
            running: None,
            answers: Vec::new(),
            settings,
        }
    }

    /// Whether the server has a data directory. That of a child is restored from a backup of its parent.
    pub(super) fn exists(&self) -> bool {
        self.placement.sharding().splits() == 0 || self.identity.origin.is_some()
    }

    /// Gives the server a new data directory, with this backup and its digest if there is one.
    pub(super) fn replace_directory(&mut self, incarnation: Incarnation, backup: Option<(Snapshot, u64)>) {
        (self.identity, self.boots) = (Identity::new(self.node(), incarnation), KnownBoots::default());
        self.identity.origin = backup.as_ref().map(|(it, digest)| Origin {
            cluster: it.cluster,
            position: it.position,
            digest: *digest,
        });
        self.disk = backup.map(|(backup, _)| Disk::restored(backup)).unwrap_or_default();
    }

    /// A request of the operator, who is the owner of the server.
    pub(super) fn request(tag: u64, operation: Operation) -> Event {
        Event::Request(Request { connection: OPERATOR, tag, caller: Caller::owner(), operation })
    }

    fn clocks(&self, network: &Network) -> Now {
        let jump_ms = if self.settings.is_calm && network.now() >= CLOCKS_JUMP_AT { JUMP_MS } else { 0 };
        Now { wall_ms: EPOCH_MS + network.now() / MS + jump_ms, steady_us: network.now() }
    }

    pub(super) fn node(&self) -> NodeId {
        self.identity.node
    }

    pub(super) fn machine(&self) -> Option<&Machine> {
        self.running.as_ref()?.replica.machine()
    }

    /// Describes a client that still occupies this server. A real server notices a stalled connection with
    /// TCP keepalive, which is not simulated.
    pub(super) fn leftover_client(&self, network: &Network) -> Option<&'static str> {
        let Running { clients, connections, .. } = self.running.as_ref()?;
        let mut open = connections.iter().filter(|(_, connection)| !network.is_stalled(connection.socket));
        open.find_map(|(id, _)| {
            let is_in_session = clients.get(*id).is_some_and(|client| client.session().is_some());
            [
                (clients.channels().count(*id) > 0, "a subscriber"),
                (clients.is_waiting(*id), "a blocked client"),
                (is_in_session, "a connection in a session"),
            ]
            .into_iter()
            .find_map(|(is_left, leftover)| is_left.then_some(leftover))
        })
    }

    pub(super) fn start(&mut self, network: &mut Network) -> Result<(), String> {
        let nonce = network.prng.draw();
        self.identity = self.identity.booted(nonce);
        let mut config =
            Config::new(self.node(), (0..GROUP_SIZE).map(node_id).collect(), nonce, network.prng.draw());
        config.placement = self.placement;
        config.election_hold_ms /= TICK_FACTOR;
        config.request_timeout_ms /= TICK_FACTOR;
        config.raft = Limits {
            heartbeat_ticks: 2,
            election_ticks_min: 4,
            election_ticks_max: 7,
            retry_ticks_min: 3,
            retry_ticks_max: 4,
            notice_ticks: 3,
            ..config.raft
        };
        if self.settings.splits > 0 {
            (config.log_bytes_max, config.log_tail_bytes) =
                (1_000 << network.prng.below(5), network.prng.below(1_000));
            (config.log_grows, config.log_tail_grows) = (false, false);
        }
        if self.settings.has_searches {
            config.quick_read_work_max = 0;
            config.work_in_flight_ns = FEW_REQUESTS_NS..=FEW_REQUESTS_NS;
        } else {
            config.work_in_flight_ns = ANY_WORK_IN_FLIGHT_NS;
        }
        if self.settings.is_calm && self.identity.origin.is_some() {
            // A child needs several steps for one piece of its parent's log, as it does under real load.
            (config.apply_bytes_max, config.raft.apply_bytes_max) = (128, 128);
        }
        let (identity, boots, (log, machine)) =
            (self.identity.clone(), self.boots.clone(), self.disk.recover()?);
        let (replica, actions) = Replica::new(config, identity, boots, log, machine, self.clocks(network));
        self.running = Some(Running {
            own: Process::Server(self.place),
            replica,
            inbox: Vec::new(),
            unsynced: VecDeque::new(),
            clients: Clients::default(),
            connections: BTreeMap::new(),
            accepted: 0,
        });
        network.listen(Process::Server(self.place));
        network.sharing.unshared.extend(self.is_unshared.then_some(Process::Server(self.place)));
        self.perform(actions, network)
    }

    /// Crashes the server. The writes that were not synced are lost.
    pub(super) fn kill(&mut self) {
        self.running = None;
    }

    /// The events that another server of the group gets when its connection to this server begins.
    pub(super) fn greeting(&self) -> [Event; 2] {
        let greeted = Greeted::simulated(self.node(), self.identity.incarnation, LEVEL_MAX);
        [Event::Greeted(greeted), Event::LinkUp(self.node())]
    }

    /// Queues an event, which the replica sees in the next [`Self::work`].
    pub(super) fn give(&mut self, event: Event) {
        if let Some(running) = &mut self.running {
            running.inbox.push(event);
        }
    }

    /// Handles everything that has arrived.
    pub(super) fn work(&mut self, network: &mut Network) -> Result<(), String> {
        self.finish_writes(network);
        let Some(running) = &mut self.running else { return Ok(()) };
        running.read_connections(network);
        let (mut has_more_work, now) = (false, self.clocks(network));
        while let Some(running) = self.running.as_mut().filter(|it| has_more_work || !it.inbox.is_empty()) {
            let actions = running.replica.step(now, &mut running.inbox);
            has_more_work = actions.has_more_work;
            self.perform(actions, network)?;
        }
        for connection in self.running.iter_mut().flat_map(|it| it.connections.values_mut()) {
            network.send(connection.socket, &mut connection.output);
        }
        network.send_frames(Process::Server(self.place));
        Ok(())
    }

    fn finish_writes(&mut self, network: &mut Network) {
        let now = network.now();
        while let Some((_, mut write)) =
            self.running.as_mut().and_then(|it| it.unsynced.pop_front_if(|(at, _)| *at <= now))
        {
            self.disk.sync(&mut write);
            write.send_after.into_iter().for_each(|envelope| self.send(envelope, network));
            self.give(Event::Persisted(write.write));
        }
    }

    /// Sends a message to another server. All such messages take the same time, so they keep their order, as
    /// they do with TCP.
    fn send(&self, envelope: PeerEnvelope, network: &mut Network) {
        let to = self.place - self.place % GROUP_SIZE + host_of(envelope.to);
        network.schedule.after(network.latency_max / 2, Happening::ForReplica(to, Event::Peer(envelope)));
    }

    fn perform(&mut self, mut actions: Actions, network: &mut Network) -> Result<(), String> {
        if let Some(why) = actions.halt {
            return Err(format!("server {} stops: {why}", self.place));
        }
        if actions.begin_again.is_some() {
            return Err(format!(
                "server {} wants a new data directory, although its own is intact",
                self.place
            ));
        }
        let is_replaying = |reply: &Reply| matches!(reply, Reply::Error(ReplyError::Loading(why)) if why.contains("after a start"));
        if self.settings.is_calm && actions.answers.iter().any(|answer| is_replaying(&answer.reply)) {
            return Err(format!("server {} refuses a request, although it has caught up", self.place));
        }
        for job in actions.snapshot_jobs {
            self.disk.work(job)?.into_iter().for_each(|news| self.give(Event::Snapshot(news)));
        }
        self.disk.compacted = actions.compact.map_or(self.disk.compacted, |compaction| compaction.through);
        for answer in actions.answers.extract_if(.., |answer| answer.connection == OPERATOR) {
            self.answers.push((answer.tag, answer.reply));
            network.schedule.after(network.latency_max / 2, Happening::Split);
        }
        actions.send.into_iter().for_each(|envelope| self.send(envelope, network));
        for envelope in actions.announce {
            for to in (0..GROUP_SIZE).map(node_id).filter(|to| *to != self.node()) {
                self.send(PeerEnvelope { to, ..envelope.clone() }, network);
            }
        }
        if let Some(identity) = actions.store_identity {
            self.identity = identity;
            self.give(Event::IdentityStored);
        }
        if let Some(boots) = actions.store_boots {
            self.boots = boots;
            self.give(Event::BootsStored);
        }
        let Some(running) = &mut self.running else { return Ok(()) };
        for write in actions.persist {
            let synced_at = network.now() + network.prng.below(network.latency_max);
            running.unsynced.push_back((synced_at, write));
            network.schedule.at(synced_at, Happening::Wake(Process::Server(self.place)));
        }
        running.inbox.extend(actions.long_reads.into_iter().map(|read| Event::Read(read.run())));
        if running.connections.is_empty() && actions.heard.is_empty() {
            return Ok(());
        }
        actions.heard.into_iter().for_each(|heard| running.step_clients(Input::Heard(heard), network));
        running.step_clients(Input::Published(&actions.published), network);
        running.step_clients(Input::Changed(actions.changed.as_deref(), &actions.answers), network);
        actions.answers.into_iter().for_each(|answer| running.step_clients(Input::Answer(answer), network));
        running.look(actions.changed.as_deref(), network);
        running.take_turns(network);
        Ok(())
    }
}

impl Running {
    fn read_connections(&mut self, network: &mut Network) {
        let accepted = [network.accept(self.own), network.receive_frames(self.own)];
        for socket in accepted.into_iter().flatten() {
            self.accepted += 1;
            let (input, decoder) = (BytesMut::new(), CommandDecoder::new(CommandLimits::default()));
            let connection =
                Connection { socket, input, decoder, output: BytesMut::new(), has_backlog: false };
            self.connections.insert(ConnectionId(self.accepted), connection);
            self.step_clients(Input::Connected(ConnectionId(self.accepted)), network);
        }
        let (mut commands, mut ended) = (Vec::new(), Vec::new());
        for (id, Connection { socket, input, decoder, has_backlog, .. }) in &mut self.connections {
            let is_read = !*has_backlog || matches!(socket, Socket::Tcp(_));
            if is_read && network.receive(*socket, input).is_err() {
                ended.push(*id);
            }
            while !input.is_empty()
                && let Some(Incoming::Command(command)) =
                    decoder.decode(input).expect("relays send valid commands")
            {
                commands.push((*id, command.into_arguments()));
            }
        }
        // Commands run even if their client left long ago, for example while this server was frozen.
        for (id, words) in commands {
            let arrived = Duration::from_micros(network.now());
            self.clients.keep(id, SentCommand { words: Ok(words), arrived });
        }
        self.take_turns(network);
        for (id, connection) in
            self.connections.iter_mut().filter(|(_, it)| matches!(it.socket, Socket::Virtual(..)))
        {
            connection.has_backlog = self.clients.end_turn(*id) != Backlog::None;
        }
        ended.into_iter().for_each(|id| self.disconnect(id, network));
    }

    fn disconnect(&mut self, id: ConnectionId, network: &mut Network) {
        if let Some(connection) = self.connections.remove(&id) {
            network.close(connection.socket);
            self.step_clients(Input::Disconnected(id), network);
            self.inbox.push(Event::Disconnected(id));
        }
    }

    fn take_turns(&mut self, network: &mut Network) {
        while let Some(id) = self.clients.begin_turn() {
            while let Some(SentCommand { words: Ok(words), arrived }) = self.clients.next_command(id) {
                self.execute(id, &words, arrived, network);
            }
            if self.clients.end_turn(id) == Backlog::None
                && self.connections.get_mut(&id).is_some_and(|it| std::mem::take(&mut it.has_backlog))
            {
                network.schedule.after(1, Happening::Wake(self.own));
            }
        }
    }

    fn execute(&mut self, from: ConnectionId, words: &[Bytes], arrived: Duration, network: &mut Network) {
        if words[0] == "GROUP" {
            return self.answer_group(from, words.get(2), network);
        }
        let level = self.replica.machine().map_or(0, Machine::level);
        match handling_of(words, &self.clients, from, level) {
            Ok(Handling::Answer(answer)) => self.step_clients(Input::Answered(from, &answer), network),
            Ok(Handling::ClientRequest(order)) => {
                let (bytes, caller) = (bytes_of(words), &Caller::default());
                let command =
                    ClientCommand { from, order, name: "", arguments: words, bytes, caller, arrived };
                self.step_clients(Input::Command(command), network);
                self.look(Some(&[]), network);
            }
            Err(error) => self.step_clients(Input::Refused(from, &error), network),
        }
    }

    /// Answers `GROUP EXPECT <splits>` or `GROUP`, with only the number of groups.
    fn answer_group(&mut self, from: ConnectionId, expected: Option<&Bytes>, network: &mut Network) {
        if let Some(client) = self.clients.get_mut(from) {
            client.splits = expected.and_then(|splits| text(splits).parse().ok());
        }
        let groups = self.replica.machine().map_or(0, |machine| machine.keyspace().placement().groups());
        self.step_clients(Input::Answered(from, format!(":{groups}\r\n").as_bytes()), network);
    }

    /// Resumes the clients that wait for an element, for the end of their timeout, or for other servers.
    fn look(&mut self, changed: Option<&[ChangedKey]>, network: &mut Network) {
        if !self.clients.wants_look() {
            return;
        }
        let machine = self.replica.machine().filter(|_| self.replica.standing() == Standing::Member);
        let (keyspace, sessions) = (machine.map(Machine::keyspace), machine.map(Machine::sessions));
        let now = Duration::from_micros(network.now());
        let is_connected = &|id| match self.connections.get(&id).map(|connection| connection.socket) {
            Some(Socket::Virtual(at, id)) => !network.sharing.has_left(at, id),
            Some(Socket::Tcp(_)) | None => true,
        };
        let look = Look { keyspace, sessions, changed, now, is_leaving: false, is_connected };
        let mut output = Output::default();
        self.clients.step(Input::Look(look), &mut output);
        self.carry_out(output, network);
    }

    fn step_clients(&mut self, input: Input<'_>, network: &mut Network) {
        let mut output = Output::default();
        self.clients.step(input, &mut output);
        self.carry_out(output, network);
    }

    fn carry_out(&mut self, output: Output, network: &mut Network) {
        self.inbox.extend(output.told.into_iter().map(|(to, message)| Event::Tell(to, message)));
        self.inbox.extend(output.wanted.map(Event::Want));
        self.inbox.extend(output.requests.into_iter().map(Event::Request));
        for id in output.answered {
            let Some(connection) = self.connections.get_mut(&id) else { continue };
            let mut page = Page::default();
            // The result matters only for a client that has closed one direction of its connection.
            let _ = self.clients.send(id, |part| page.put(part));
            connection.output.extend_from_slice(&page.read());
            network.send(connection.socket, &mut connection.output);
        }
        output.closed.into_iter().for_each(|(id, _)| self.disconnect(id, network));
    }
}
