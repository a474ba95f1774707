//! A cluster of Raft nodes (`quorate_raft::Node`) with simple disks and a network, on a virtual clock. Every
//! step checks all `invariants`, and every applied command is compared with the command that the other
//! servers applied at the same index.

use std::collections::{BTreeMap, VecDeque};

use bytes::{Bytes, BytesMut};
use quorate_raft::{
    Body, ClockReading, Config, Effects, Entry, HardState, Input, Limits, Membership, Message, Node, NodeId,
    Payload, Persist, Position, Role, Term,
};
use quorate_replica::replica::{Config as ReplicaConfig, DiskWrite, TICK_MS};
use quorate_replica::wire::{self, PeerEnvelope, PeerMessage, ServiceMessage};
use quorate_storage::{Boot, ClusterId, Incarnation};

use crate::invariants::{Invariants, View, Violation};
use crate::lab::raft::network::{Fate, Network};
use crate::lab::raft::snapshots::SnapshotStore;
use crate::world::host::{host_of, node_id};
use crate::world::prng::Prng;
use crate::world::schedule::{MS, Micros, Schedule};

pub(super) const SYNC: Micros = MS / 10;

/// The place of a command as the MIT course counts it: the first command is 1, and no-ops do not count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Started {
    pub(crate) index: usize,
    pub(crate) term: Term,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Traffic {
    /// The number of requests. Each counts as one RPC of the course, whether or not it gets a reply.
    pub(crate) requests: u64,
    /// The requests that belong to elections.
    pub(crate) campaigns: u64,
    /// Encoded bytes of requests and replies.
    pub(crate) bytes: u64,
    /// Appends that were rejected because the logs differ.
    pub(crate) rejections: u64,
    /// Snapshots that leaders offered to followers.
    pub(crate) offers: u64,
}

pub(super) enum SimEvent {
    Tick {
        server: usize,
        life: u64,
    },
    Synced {
        server: usize,
        life: u64,
    },
    /// `life` is the number of the sender's process.
    Arrival {
        to: usize,
        from: usize,
        life: u64,
        bytes: Bytes,
        is_late: bool,
    },
    /// A snapshot is synced.
    Kept {
        server: usize,
        life: u64,
    },
}

#[derive(Default)]
pub(super) struct Server {
    pub(super) node: Option<Node>,
    /// The number of the current process. Events of earlier processes are ignored.
    pub(super) life: u64,
    pub(super) hard_state: HardState,
    /// The position before the first entry on disk.
    pub(super) base: Position,
    pub(super) entries: Vec<Entry>,
    pub(super) queued: VecDeque<DiskWrite>,
    syncing: usize,
    pub(super) applied: Vec<Bytes>,
    pub(super) digest: u64,
    pub(super) snapshots: SnapshotStore,
}

pub(crate) struct Cluster {
    limits: Limits,
    pub(super) schedule: Schedule<SimEvent>,
    pub(super) servers: Vec<Server>,
    pub(crate) network: Network,
    pub(crate) prng: Prng,
    invariants: Invariants,
    /// The commands in their order, as far as any server has applied them.
    pub(super) agreed: Vec<Bytes>,
    /// How many of the entries up to each index are commands.
    commands_upto: Vec<usize>,
    /// The number of commands between two snapshots of a server; `None` for no snapshots.
    pub(super) snapshot_every: Option<usize>,
    /// The largest log on a disk, if servers take snapshots.
    pub(crate) largest_log: u64,
    pub(crate) traffic: Traffic,
    commands: u64,
    /// The slowest agreement and election so far.
    pub(crate) slowest_agreement: Micros,
    pub(crate) slowest_leader: Micros,
    pub(crate) next_asked: usize,
}

impl Cluster {
    /// New servers on a reliable network.
    pub(crate) fn new(count: usize, seed: u64) -> Result<Self, Violation> {
        Self::with_limits(count, seed, default_limits())
    }

    /// Creates a cluster in which each append carries only one entry. Otherwise a new leader's first append
    /// would carry its no-op and all earlier entries. They would then always commit together, and the case of
    /// figure 8 of the paper could not occur.
    pub(crate) fn of_small_appends(count: usize, seed: u64) -> Result<Self, Violation> {
        Self::with_limits(count, seed, Limits { append_bytes_max: 1, ..default_limits() })
    }

    /// Each server takes a snapshot after every `every` commands.
    pub(crate) fn of_snapshots(count: usize, every: usize, seed: u64) -> Result<Self, Violation> {
        let mut cluster = Self::new(count, seed)?;
        cluster.snapshot_every = Some(every);
        Ok(cluster)
    }

    fn with_limits(count: usize, seed: u64, limits: Limits) -> Result<Self, Violation> {
        let mut prng = Prng::new(seed);
        let network = Network::new(count, prng.fork());
        let mut cluster = Self {
            limits,
            schedule: Schedule::default(),
            servers: (0..count).map(|_| Server::default()).collect(),
            network,
            prng,
            invariants: Invariants::new(count),
            agreed: Vec::new(),
            commands_upto: vec![0],
            snapshot_every: None,
            largest_log: 0,
            traffic: Traffic::default(),
            commands: 0,
            slowest_agreement: 0,
            slowest_leader: 0,
            next_asked: 0,
        };
        (0..count).try_for_each(|server| cluster.start(server))?;
        Ok(cluster)
    }

    pub(crate) fn now(&self) -> Micros {
        self.schedule.now()
    }

    pub(crate) fn count(&self) -> usize {
        self.servers.len()
    }

    /// A unique command of at least `bytes` bytes.
    pub(crate) fn command(&mut self, bytes: usize) -> Bytes {
        self.commands += 1;
        let text = format!("{}.", self.commands);
        Bytes::from(format!("{text}{}", "x".repeat(bytes.saturating_sub(text.len()))))
    }

    // --- processes ---

    /// Starts a process on the server's disk. A running process is killed first.
    pub(crate) fn start(&mut self, server: usize) -> Result<(), Violation> {
        self.crash(server);
        let voters = (0..self.count()).map(node_id).collect();
        let limits = self.limits.clone();
        let config = Config {
            id: node_id(server),
            membership: Membership::simple(voters),
            own_info: Bytes::new(),
            limits,
            seed: self.prng.draw(),
        };
        let place = &mut self.servers[server];
        let restored = place.recover();
        self.invariants.restarted(server, &restored)?;
        place.node = Some(Node::new(config, restored));
        let life = place.life;
        let delay = self.prng.between(0, TICK_MS * MS);
        self.schedule.after(delay, SimEvent::Tick { server, life });
        Ok(())
    }

    /// Kills the process of a server. A random prefix of its unsynced writes survives.
    pub(crate) fn crash(&mut self, server: usize) {
        let place = &mut self.servers[server];
        if place.node.take().is_none() {
            return;
        }
        place.life += 1;
        place.syncing = 0;
        let survive = self.prng.between(0, place.queued.len() as u64) as usize;
        let survivors: Vec<DiskWrite> = place.queued.drain(..).take(survive).collect();
        for write in survivors {
            place.store(write);
        }
        place.applied.clear();
        place.digest = 0;
        let unsynced = place.snapshots.unsynced();
        // Draw a random number only if there is something to decide.
        let survive = if unsynced == 0 { 0 } else { self.prng.between(0, unsynced as u64) as usize };
        place.snapshots.crashed(survive);
    }

    pub(super) fn node(&self, server: usize) -> Option<&Node> {
        self.servers[server].node.as_ref()
    }

    pub(crate) fn is_up(&self, server: usize) -> bool {
        self.servers[server].node.is_some()
    }

    pub(crate) fn disconnect(&mut self, server: usize) {
        self.network.disconnect(server % self.servers.len());
    }

    pub(crate) fn connect(&mut self, server: usize) {
        self.network.connect(server % self.servers.len());
    }

    /// Starts and connects all servers.
    pub(crate) fn restore_all(&mut self) -> Result<(), Violation> {
        (0..self.count()).try_for_each(|server| self.restore(server))
    }

    /// Starts a server if it is down, and connects it.
    pub(crate) fn restore(&mut self, server: usize) -> Result<(), Violation> {
        if !self.is_up(server) {
            self.start(server)?;
        }
        self.connect(server);
        Ok(())
    }

    // --- what a test can ask ---

    pub(crate) fn state(&self, server: usize) -> Option<(Role, Term)> {
        self.servers[server].node.as_ref().map(|node| (node.role(), node.term()))
    }

    /// The course's `Start()`: proposes a command to one server, which accepts it only as leader.
    pub(crate) fn propose(&mut self, server: usize, command: &Bytes) -> Result<Option<Started>, Violation> {
        let proposed = self.step(server, Input::Propose { payload: command.clone() })?;
        let Some(Ok(position)) = proposed else { return Ok(None) };
        let node = self.servers[server].node.as_ref().expect("it has just answered");
        let base = node.base().index;
        let upto = node.entries_after(base).take((position.index.0 - base.0) as usize);
        let commands = upto.filter(|entry| matches!(entry.payload, Payload::Data(_))).count();
        // This server has applied the entries that it has compacted, so `commands_upto` covers them.
        let index = self.commands_upto[base.0 as usize] + commands;
        Ok(Some(Started { index, term: position.term }))
    }

    /// How many servers have applied the command at `index`, and the command.
    pub(crate) fn committed(&self, index: usize) -> (usize, Option<&Bytes>) {
        let count = self.servers.iter().filter(|server| server.applied.len() >= index).count();
        let command = (count > 0).then(|| &self.agreed[index - 1]);
        (count, command)
    }

    // --- time ---

    pub(crate) fn run_for(&mut self, time: Micros) -> Result<(), Violation> {
        let until = self.now() + time;
        while self.schedule.next_at().is_some_and(|at| at <= until) {
            let event = self.schedule.next().expect("there is one");
            self.dispatch(event)?;
        }
        self.schedule.advance(until);
        Ok(())
    }

    fn dispatch(&mut self, event: SimEvent) -> Result<(), Violation> {
        match event {
            SimEvent::Tick { server, life } if self.servers[server].life == life => {
                self.schedule.after(TICK_MS * MS, SimEvent::Tick { server, life });
                self.step(server, Input::Tick)?;
                self.ask_again(server)
            }
            SimEvent::Synced { server, life } if self.servers[server].life == life => self.synced(server),
            SimEvent::Kept { server, life } if self.servers[server].life == life => self.kept(server),
            SimEvent::Tick { .. } | SimEvent::Synced { .. } | SimEvent::Kept { .. } => Ok(()),
            SimEvent::Arrival { to, from, life, bytes, is_late } => {
                // Messages that were sent right before a crash may be lost.
                let is_lost = self.servers[from].life != life && self.prng.chance(0.5);
                if is_lost || (!is_late && !self.network.is_open(from, to)) {
                    return Ok(());
                }
                self.arrival(to, from, &bytes)
            }
        }
    }

    fn arrival(&mut self, to: usize, from: usize, bytes: &Bytes) -> Result<(), Violation> {
        if self.servers[to].node.is_none() {
            return Ok(());
        }
        match wire::decode(bytes).map(|envelope| envelope.message) {
            Ok(PeerMessage::Raft(message)) => {
                self.step(to, Input::Message { from: node_id(from), message }).map(|_| ())
            }
            Ok(PeerMessage::Service(ServiceMessage::FetchSnapshot { last, .. })) => {
                self.serve(to, from, last)
            }
            Ok(PeerMessage::Service(ServiceMessage::SnapshotChunk { last, bytes, .. })) => {
                self.received(to, last, bytes);
                Ok(())
            }
            Ok(_) | Err(_) => {
                let details = format!("n{} cannot read a message from n{}", to + 1, from + 1);
                Err(Violation { invariant: "wire round trip", details })
            }
        }
    }

    /// Gives one input to a node and executes the effects.
    pub(super) fn step(
        &mut self,
        server: usize,
        input: Input,
    ) -> Result<Option<Result<Position, quorate_raft::Refusal>>, Violation> {
        let wall = self.now() / MS;
        let Some(node) = &mut self.servers[server].node else { return Ok(None) };
        node.set_clock(ClockReading { wall, replicated: 0 }, wall);
        let Effects { send_now, persist, apply, more_to_apply, proposed, reads: _, install, fetch, load: _ } =
            node.step(input);
        if let Some(Persist { write, hard_state, entries, send_after, reset_to }) = persist {
            let send_after =
                send_after.into_iter().map(|envelope| raft_enveloped(server, envelope)).collect();
            let write = DiskWrite { write, hard_state, reset_to, entries, send_after };
            self.invariants.wrote(server, &write)?;
            self.servers[server].queued.push_back(write);
            self.sync_soon(server);
        }
        for envelope in send_now {
            self.send(server, &raft_enveloped(server, envelope))?;
        }
        if let Some(position) = install {
            self.install(server, position)?;
        }
        for entry in apply {
            self.apply(server, &entry)?;
        }
        if let Some(fetch) = fetch {
            self.fetch(server, fetch)?;
        }
        let place = &self.servers[server];
        let node = place.node.as_ref().expect("it has just stepped");
        self.invariants.stepped(View::new(server, node, node.applied(), place.digest))?;
        if more_to_apply {
            self.step(server, Input::ApplyMore)?;
        }
        Ok(proposed)
    }

    // --- effects ---

    fn sync_soon(&mut self, server: usize) {
        let place = &mut self.servers[server];
        if place.syncing == 0 && !place.queued.is_empty() {
            place.syncing = place.queued.len();
            let life = place.life;
            self.schedule.after(SYNC, SimEvent::Synced { server, life });
        }
    }

    fn synced(&mut self, server: usize) -> Result<(), Violation> {
        let place = &mut self.servers[server];
        let synced = std::mem::take(&mut place.syncing);
        let writes: Vec<DiskWrite> = place.queued.drain(..synced).collect();
        writes.last().into_iter().for_each(|last| self.invariants.synced(server, last.write));
        let mut promises = Vec::new();
        let mut last = None;
        for mut write in writes {
            promises.append(&mut write.send_after);
            last = Some(write.write);
            self.servers[server].store(write);
        }
        self.compact_disk(server, last);
        if self.snapshot_every.is_some() {
            self.largest_log = self.largest_log.max(self.servers[server].log_bytes());
        }
        for envelope in promises {
            self.send(server, &envelope)?;
        }
        if let Some(write) = last {
            self.step(server, Input::Persisted { write })?;
        }
        self.sync_soon(server);
        Ok(())
    }

    pub(super) fn send(&mut self, from: usize, envelope: &PeerEnvelope) -> Result<(), Violation> {
        self.invariants.sends(from, envelope)?;
        let to = host_of(envelope.to);
        let mut bytes = BytesMut::new();
        wire::encode(envelope, &mut bytes);
        let is_request = self.count_message(envelope, bytes.len() as u64);
        let (delay, is_late) = match self.network.send(from, to, is_request) {
            Fate::Dropped => return Ok(()),
            Fate::Arrives(delay) => (delay, false),
            Fate::ArrivesLate(delay) => (delay, true),
        };
        let life = self.servers[from].life;
        self.schedule.after(delay, SimEvent::Arrival { to, from, life, bytes: bytes.freeze(), is_late });
        Ok(())
    }

    /// Counts a message in the traffic. Returns whether the message is a request.
    fn count_message(&mut self, envelope: &PeerEnvelope, bytes: u64) -> bool {
        self.traffic.bytes += bytes;
        let PeerMessage::Raft(Message { body, .. }) = &envelope.message else {
            let is_request =
                matches!(envelope.message, PeerMessage::Service(ServiceMessage::FetchSnapshot { .. }));
            self.traffic.requests += u64::from(is_request);
            return is_request;
        };
        let is_request = match body {
            Body::PreVote { .. } | Body::Vote { .. } => {
                self.traffic.campaigns += 1;
                true
            }
            Body::InstallSnapshot { .. } => {
                self.traffic.offers += 1;
                true
            }
            Body::Append { .. } | Body::Heartbeat { .. } | Body::TimeoutNow => true,
            Body::Rejected { .. } => {
                self.traffic.rejections += 1;
                false
            }
            Body::PreVoteReply { .. }
            | Body::VoteReply { .. }
            | Body::Appended { .. }
            | Body::HeartbeatReply { .. } => false,
        };
        self.traffic.requests += u64::from(is_request);
        is_request
    }

    /// Applies an entry. Its command must equal the command that other servers applied at the same index.
    fn apply(&mut self, server: usize, entry: &Entry) -> Result<(), Violation> {
        let place = &mut self.servers[server];
        let position = (entry.position.term.0, entry.position.index.0);
        place.digest =
            place.digest.wrapping_mul(0x0100_0000_01B3).wrapping_add(position.0 << 40 ^ position.1);
        let command = match &entry.payload {
            Payload::Data(command) => Some(command),
            Payload::Noop | Payload::Membership(_) => None,
        };
        place.applied.extend(command.cloned());
        if self.commands_upto.len() as u64 == position.1 {
            self.commands_upto.push(place.applied.len());
        }
        let Some(command) = command else { return Ok(()) };
        match self.agreed.get(place.applied.len() - 1) {
            Some(agreed) if agreed == command => {}
            Some(_) => {
                let details =
                    format!("n{} applied a different command at {}", server + 1, place.applied.len());
                return Err(Violation { invariant: "state machine safety", details });
            }
            None => self.agreed.push(command.clone()),
        }
        self.applied(server, entry.position);
        Ok(())
    }
}

/// The normal limits, but followers learn of a commit at once, because the course waits for all servers.
fn default_limits() -> Limits {
    // One step may apply many entries, because applying takes no time in this simulation.
    Limits { notice_ticks: u32::MAX, apply_bytes_max: 64 << 10, ..ReplicaConfig::default_limits() }
}

impl Server {
    fn store(&mut self, write: DiskWrite) {
        if let Some(hard_state) = write.hard_state {
            self.hard_state = hard_state;
        }
        if let Some(position) = write.reset_to {
            self.base = position;
            self.entries.clear();
        }
        if let Some(first) = write.entries.first() {
            self.entries.truncate((first.position.index.previous().0 - self.base.index.0) as usize);
            self.entries.extend(write.entries);
        }
    }
}

fn raft_enveloped(from: usize, envelope: quorate_raft::Envelope) -> PeerEnvelope {
    enveloped(from, envelope.to, PeerMessage::Raft(envelope.message))
}

pub(super) fn enveloped(from: usize, to: NodeId, message: PeerMessage) -> PeerEnvelope {
    let incarnation = Incarnation(from as u64 + 1);
    let boot = Boot::default();
    PeerEnvelope { cluster: ClusterId::new(1), from: node_id(from), to, incarnation, boot, message }
}

/// The roles and terms of all servers, for messages.
pub(crate) fn roles(cluster: &Cluster) -> String {
    let mut roles: BTreeMap<String, usize> = BTreeMap::new();
    for server in 0..cluster.count() {
        let shown = match cluster.state(server) {
            Some((role, term)) => format!("{role}@{term}"),
            None => "down".to_owned(),
        };
        let cut = if cluster.network.is_connected(server) { "" } else { " (cut off)" };
        *roles.entry(format!("{shown}{cut}")).or_default() += 1;
    }
    roles.iter().map(|(role, count)| format!("{count} {role}")).collect::<Vec<_>>().join(", ")
}
