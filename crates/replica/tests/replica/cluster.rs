//! Replicas in one process, with a network and disks that the tests control.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use quorate_keyspace::{Command, Reply as Data};
use quorate_raft::{Entry, Index, Load, NodeId, Payload, Restored, Role};
use quorate_replica::cluster::versions::Greeted;
use quorate_replica::command::{Operation, Reply, ReplyError, Seq, SessionId};
use quorate_replica::long_read::LongRead;
use quorate_replica::machine::entry::{self, EntryPayload, Item, LoggedWrite, StateLimits};
use quorate_replica::machine::users::Caller;
use quorate_replica::replica::{Compaction, DiskSpace, DiskWrite, Notice, Now};
use quorate_replica::transfer::snapshot_worker::SnapshotWorker;
use quorate_replica::transfer::{SnapshotJob, SnapshotNews};
use quorate_replica::wire::{self, PeerEnvelope, PeerMessage, ServiceMessage};
use quorate_replica::{
    Actions, Answer, Config, ConnectionId, Event, LogDamage, Machine, Replica, Request, Standing,
};
use quorate_storage::{Boot, ClusterId, Identity, Incarnation, KnownBoots, SimDisk};

struct Server {
    replica: Replica,
    identity: Identity,
    boot: Boot,
    /// The newest format level that its binary supports.
    level_max: u16,
    disk: VecDeque<DiskWrite>,
    log: Restored,
    answers: Vec<Answer>,
    notices: Vec<Notice>,
    /// Work on snapshots that has not started.
    jobs: VecDeque<SnapshotJob>,
    snapshot_worker: SnapshotWorker,
    /// The long reads at the thread, if the test decides when they run.
    long_reads: Option<VecDeque<LongRead>>,
    /// The disk with the snapshots.
    files: SimDisk,
    /// The disk cannot return the entries up to this index.
    damaged: Index,
}

impl Server {
    fn read_log(&self, load: &Load) -> Result<Vec<Entry>, LogDamage> {
        if load.first.index <= self.damaged {
            return Err(LogDamage { file: None, why: "a bit has flipped".to_owned() });
        }
        let is_wanted = |entry: &&Entry| (load.first.index..=load.last).contains(&entry.position.index);
        Ok(self.log.entries.iter().filter(is_wanted).take(20).cloned().collect())
    }
}

struct Cluster {
    servers: BTreeMap<NodeId, Server>,
    /// The boots of other servers that each server has stored.
    known_boots: BTreeMap<NodeId, KnownBoots>,
    /// Servers whose directory must be reset to a new identity.
    reset_to: BTreeMap<NodeId, Identity>,
    network: VecDeque<PeerEnvelope>,
    cut: BTreeSet<NodeId>,
    /// Servers that receive nothing, but can send.
    deaf: BTreeSet<NodeId>,
    /// Servers whose forwarded writes and read requests are lost.
    mute: BTreeSet<NodeId>,
    /// Servers whose disk hangs.
    stopped: BTreeSet<NodeId>,
    /// Servers that do one part of a long work at each event.
    busy: BTreeSet<NodeId>,
    /// Servers that run only once in a tick, and what has happened to them since.
    late: BTreeMap<NodeId, Vec<Event>>,
    now_ms: u64,
    /// How far the wall clocks of some servers are ahead.
    ahead_ms: BTreeMap<NodeId, i64>,
    starts: u64,
    /// The offsets of all requested parts of snapshots.
    fetched_offsets: Vec<u64>,
    /// Servers that receive wrong digests from the others.
    misled: BTreeSet<NodeId>,
    /// Limits for servers that start: bytes of the log, of its tail after a snapshot, and of a snapshot in
    /// one message.
    bytes_max: (u64, u64, usize),
    /// Adjusts the configuration of each server that starts.
    configure: fn(&mut Config),
}

pub(crate) fn id(number: u64) -> NodeId {
    NodeId::new(number).unwrap()
}

/// This time on a correct clock.
fn at(ms: u64) -> Now {
    Now { wall_ms: ms, steady_us: ms * 1_000 }
}

pub(crate) fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

impl Cluster {
    fn new(size: u64) -> Self {
        Self::configured(size, |_| {})
    }

    fn configured(size: u64, configure: fn(&mut Config)) -> Self {
        let mut cluster = Self {
            servers: BTreeMap::new(),
            known_boots: BTreeMap::new(),
            reset_to: BTreeMap::new(),
            network: VecDeque::new(),
            cut: BTreeSet::new(),
            deaf: BTreeSet::new(),
            mute: BTreeSet::new(),
            stopped: BTreeSet::new(),
            busy: BTreeSet::new(),
            late: BTreeMap::new(),
            now_ms: 1_000_000_000,
            ahead_ms: BTreeMap::new(),
            starts: 0,
            fetched_offsets: Vec::new(),
            misled: BTreeSet::new(),
            bytes_max: (1 << 30, 0, 100),
            configure,
        };
        for number in 1..=size {
            let identity = Identity::new(id(number), Incarnation(100 + number));
            cluster.start(size, identity, Restored::default());
        }
        cluster
    }

    fn now_of(&self, node: NodeId) -> Now {
        let ahead_ms = self.ahead_ms.get(&node).copied().unwrap_or_default();
        Now { wall_ms: self.now_ms.saturating_add_signed(ahead_ms), ..at(self.now_ms) }
    }

    fn start(&mut self, size: u64, identity: Identity, log: Restored) {
        self.start_on(size, identity, log, SimDisk::new(), None);
    }

    fn start_on(
        &mut self,
        size: u64,
        identity: Identity,
        log: Restored,
        files: SimDisk,
        machine: Option<Box<Machine>>,
    ) {
        self.starts += 1;
        let mut identity = identity;
        identity = identity.booted(self.starts);
        let node = identity.node;
        let boot = identity.boot();
        let known_boots = self.known_boots.entry(node).or_default().clone();
        let members = (1..=size).map(id).collect();
        let mut config = Config::new(node, members, self.starts, self.starts);
        (config.log_bytes_max, config.log_tail_bytes, config.snapshot_chunk_bytes) = self.bytes_max;
        // Most tests do not want to wait for a tick.
        config.raft.defers_entries = false;
        (config.log_grows, config.log_tail_grows) = (false, false);
        (self.configure)(&mut config);
        let level_max = config.level_max;
        let (replica, actions) =
            Replica::new(config, identity.clone(), known_boots, log.clone(), machine, self.now_of(node));
        let server = Server {
            replica,
            identity,
            boot,
            level_max,
            disk: VecDeque::new(),
            log,
            answers: Vec::new(),
            notices: Vec::new(),
            jobs: VecDeque::new(),
            long_reads: None,
            snapshot_worker: crate::worker::worker_on(Arc::new(files.clone())),
            files,
            damaged: Index::ZERO,
        };
        self.servers.insert(node, server);
        self.perform(node, actions);
        for other in Vec::from_iter(self.servers.keys().copied().filter(|other| *other != node)) {
            if !self.cut.contains(&other) {
                self.greet(node, other);
                self.greet(other, node);
            }
        }
    }

    /// The boot of the current process; any, if there is no such server.
    fn boot_of(&self, node: NodeId) -> Boot {
        self.servers.get(&node).map_or(Boot { number: 1, nonce: 1 }, |server| server.boot)
    }

    fn step(&mut self, node: NodeId, event: Event) {
        let mut events = vec![event];
        if let Some(earlier) = self.late.get_mut(&node) {
            earlier.append(&mut events);
            if !matches!(earlier.last(), Some(Event::Tick)) {
                return;
            }
            events.append(earlier);
        }
        self.step_at_once(node, events);
    }

    /// Gives a server all these events in one step, even if it is late.
    fn step_at_once(&mut self, node: NodeId, mut events: Vec<Event>) {
        let now = self.now_of(node);
        let server = self.servers.get_mut(&node).unwrap();
        let actions = server.replica.step(now, &mut events);
        self.perform(node, actions);
    }

    fn perform(&mut self, node: NodeId, actions: Actions) {
        let server = self.servers.get_mut(&node).unwrap();
        assert_eq!(actions.halt, None);
        server.disk.extend(actions.persist);
        let expanded = |reply| if let Reply::Data(data) = reply { data.expanded().into() } else { reply };
        server
            .answers
            .extend(actions.answers.into_iter().map(|it| Answer { reply: expanded(it.reply), ..it }));
        server.notices.extend(actions.notices);
        let mut log_reads = Vec::new();
        for job in actions.snapshot_jobs {
            if let SnapshotJob::ReadLog { load, archiver } = job {
                log_reads.push(SnapshotNews::LogRead { load, archiver, entries: server.read_log(&load) });
            } else {
                server.jobs.push_back(job);
            }
        }
        self.network.extend(actions.send);
        for envelope in actions.announce {
            let others = self.servers.keys().copied().filter(|to| *to != node);
            self.network.extend(others.map(|to| PeerEnvelope { to, ..envelope.clone() }));
        }
        if let Some(identity) = actions.begin_again {
            self.reset_to.insert(node, identity);
        }
        for read in actions.long_reads {
            match &mut self.servers.get_mut(&node).unwrap().long_reads {
                Some(held) => held.push_back(read),
                None => self.step(node, Event::Read(read.run())),
            }
        }
        log_reads.into_iter().for_each(|news| self.step(node, Event::Snapshot(news)));
        if actions.has_more_work && !self.busy.contains(&node) {
            self.step_at_once(node, Vec::new());
        }
        let server = self.servers.get_mut(&node).unwrap();
        if let Some(identity) = actions.store_identity {
            server.identity = identity;
            self.step(node, Event::IdentityStored);
        }
        if let Some(starts) = actions.store_boots {
            self.known_boots.insert(node, starts);
            self.step(node, Event::BootsStored);
        }
        if let Some(compaction) = actions.compact {
            self.compact(node, compaction);
        }
    }

    fn compact(&mut self, node: NodeId, Compaction { snapshot, through }: Compaction) {
        // Earlier writes come first, as on a real disk.
        while self.sync(node) {}
        let server = self.servers.get_mut(&node).unwrap();
        assert!(quorate_storage::snapshot::list(&server.files).unwrap().contains(&snapshot));
        server.log.snapshot = snapshot;
        server.log.entries.retain(|entry| {
            let leaves = entry.position.index <= through;
            server.log.base = if leaves { entry.position } else { server.log.base };
            !leaves
        });
    }

    fn sync(&mut self, node: NodeId) -> bool {
        let server = self.servers.get_mut(&node).unwrap();
        let Some(write) = server.disk.pop_front() else { return false };
        if let Some(hard_state) = write.hard_state {
            server.log.hard_state = hard_state;
        }
        if let Some(position) = write.reset_to {
            (server.log.base, server.log.snapshot) = (position, position);
            server.log.entries.clear();
        }
        if let Some(first) = write.entries.first() {
            server.log.entries.retain(|entry| entry.position.index < first.position.index);
            server.log.entries.extend(write.entries);
        }
        self.network.extend(write.send_after);
        self.step(node, Event::Persisted(write.write));
        true
    }

    /// Delivers messages and syncs disks until nothing is left to do.
    fn settle(&mut self) {
        loop {
            while let Some(envelope) = self.network.pop_front() {
                let is_lost = self.deaf.contains(&envelope.to) || self.cut.contains(&envelope.to);
                let is_lost = is_lost || !self.servers.contains_key(&envelope.to);
                let asks = matches!(
                    envelope.message,
                    PeerMessage::Service(ServiceMessage::Forward { .. })
                        | PeerMessage::Service(ServiceMessage::ReadIndex { .. })
                );
                let is_mute = asks && self.mute.contains(&envelope.from);
                if is_lost || is_mute || self.cut.contains(&envelope.from) {
                    continue;
                }
                let mut frame = BytesMut::new();
                wire::encode(&envelope, &mut frame);
                let mut decoded = wire::decode(&frame.freeze()).unwrap();
                assert_eq!(decoded, envelope);
                if let PeerMessage::Service(ServiceMessage::CheckReport { digest, .. }) = &mut decoded.message
                    && self.misled.contains(&decoded.to)
                {
                    *digest ^= 1;
                }
                if let PeerMessage::Service(ServiceMessage::FetchSnapshot { offset, .. }) = &decoded.message {
                    self.fetched_offsets.push(*offset);
                }
                self.step(decoded.to, Event::Peer(decoded));
            }
            let nodes: Vec<NodeId> = self.servers.keys().copied().collect();
            let mut moved = false;
            for node in nodes.into_iter().filter(|node| !self.stopped.contains(node)).collect::<Vec<_>>() {
                moved |= self.sync(node);
            }
            if !moved && self.network.is_empty() {
                return;
            }
        }
    }

    fn run(&mut self, ticks: u64) {
        for _ in 0..ticks {
            self.now_ms += 10;
            let nodes: Vec<NodeId> = self.servers.keys().copied().collect();
            for node in nodes {
                self.step(node, Event::Tick);
            }
            self.settle();
        }
    }

    fn leader(&self) -> NodeId {
        let leads = |server: &Server| server.replica.raft().is_some_and(|raft| raft.role() == Role::Leader);
        let live = self.servers.iter().filter(|(node, _)| !self.cut.contains(node));
        let mut leaders = live.filter(|(_, server)| leads(server));
        let (leader, _) = leaders.next().expect("no leader");
        assert!(leaders.next().is_none(), "two leaders");
        *leader
    }

    fn follower_and_leader(&self) -> (NodeId, NodeId) {
        let leader = self.leader();
        (others_than(leader)[0], leader)
    }

    fn request(&mut self, node: NodeId, connection: u64, tag: u64, operation: Operation) {
        self.step(node, request_event(connection, tag, operation));
    }

    fn call(&mut self, node: NodeId, operation: Operation) -> Reply {
        self.servers.get_mut(&node).unwrap().answers.clear();
        self.request(node, 1, 7, operation);
        self.settle();
        let mut answers = self.take_answers(node);
        assert_eq!(answers.len(), 1, "{answers:?}");
        answers.remove(0).1
    }

    fn take_answers(&mut self, node: NodeId) -> Vec<(u64, Reply)> {
        let answers = std::mem::take(&mut self.servers.get_mut(&node).unwrap().answers);
        answers.into_iter().map(|answer| (answer.tag, answer.reply)).collect()
    }

    fn take_sorted_answers(&mut self, node: NodeId) -> Vec<(u64, Reply)> {
        let mut answers = self.take_answers(node);
        answers.sort_by_key(|(tag, _)| *tag);
        answers
    }

    fn open_session(&mut self, node: NodeId) -> SessionId {
        let reply = self.call(node, Operation::Write(LoggedWrite::OpenSession { ttl_ms: None }));
        let Reply::Session(session) = reply else { panic!("{reply:?}") };
        session
    }

    /// The arrival of a message from the current process of `from`.
    fn message_event(&self, from: NodeId, to: NodeId, message: PeerMessage) -> Event {
        let (cluster, incarnation) = identity_of(self, from);
        Event::Peer(PeerEnvelope { cluster, from, to, incarnation, boot: self.boot_of(from), message })
    }

    fn deliver(&mut self, from: NodeId, to: NodeId, message: PeerMessage) {
        self.step(to, self.message_event(from, to, message));
    }

    /// Delivers all messages once, even to servers that are cut off, but not those that are sent in response.
    fn deliver_once(&mut self) {
        for envelope in std::mem::take(&mut self.network) {
            self.step(envelope.to, Event::Peer(envelope));
        }
    }

    /// A server connects to another one.
    fn greet(&mut self, node: NodeId, to: NodeId) {
        let Server { identity, level_max, .. } = &self.servers[&node];
        self.step(to, Event::Greeted(Greeted::simulated(node, identity.incarnation, *level_max)));
    }

    fn status(&self, node: NodeId) -> quorate_replica::Status {
        self.servers[&node].replica.status()
    }

    fn digests(&self) -> BTreeSet<u64> {
        self.servers.values().filter_map(|server| server.replica.machine()).map(Machine::digest).collect()
    }
}

fn set(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Command {
    Command::of(&[b"set", key.as_ref(), value.as_ref()]).unwrap()
}

fn add(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Command {
    Command::of(&[b"append", key.as_ref(), value.as_ref()]).unwrap()
}

fn put(key: &str, value: &str) -> Operation {
    plain(set(key, value))
}

fn delete(key: &str) -> Operation {
    plain(Command::of(&[b"del", key.as_bytes()]).unwrap())
}

fn read(words: &[&[u8]]) -> Operation {
    Operation::Read(Command::of(words).unwrap())
}

fn append(key: &str, value: &str) -> Operation {
    plain(add(key, value))
}

fn plain(command: Command) -> Operation {
    Operation::Write(LoggedWrite::Plain(command))
}

fn command_in(database: u8, words: &[&str]) -> Command {
    let spec = quorate_keyspace::commands::find(words).unwrap();
    Command::Single(quorate_keyspace::Call::new(database, spec, &words[spec.names()..]))
}

fn operation_in(database: u8, words: &[&str]) -> Operation {
    let command = command_in(database, words);
    if command.is_write() { plain(command) } else { Operation::Read(command) }
}

fn get(key: &str) -> Operation {
    read(&[b"get", key.as_bytes()])
}

fn value(text: &str) -> Reply {
    Reply::Data(Data::bytes(text.as_bytes()))
}

fn once(session: SessionId, seq: u64, acknowledged: u64, command: Command) -> Operation {
    let write = LoggedWrite::Once {
        session: session.key,
        seq: Seq(seq),
        acknowledged: Seq(acknowledged),
        is_counted: false,
        follows: 0,
        command,
    };
    Operation::InSession(session.cluster, write)
}

fn raft(cluster: &Cluster, node: NodeId) -> &quorate_raft::Node {
    cluster.servers[&node].replica.raft().unwrap()
}

fn nodes() -> impl Iterator<Item = NodeId> {
    (1..=3).map(id)
}

/// The two other servers of three.
fn others_than(node: NodeId) -> [NodeId; 2] {
    let others: Vec<NodeId> = nodes().filter(|other| *other != node).collect();
    others.try_into().unwrap()
}

fn request_event(connection: u64, tag: u64, operation: Operation) -> Event {
    Event::Request(Request {
        connection: ConnectionId(connection),
        tag,
        caller: Caller::default(),
        operation,
    })
}

fn identity_of(cluster: &Cluster, node: NodeId) -> (Option<ClusterId>, Incarnation) {
    let identity = &cluster.servers[&node].identity;
    (identity.cluster(), identity.incarnation)
}

fn founded(size: u64) -> Cluster {
    founded_with(size, |_| {})
}

fn founded_with(size: u64, configure: fn(&mut Config)) -> Cluster {
    let mut cluster = Cluster::configured(size, configure);
    cluster.run(100);
    cluster
}

mod admission;
mod backups;
mod basics;
mod bounds;
mod checks;
mod clocks;
mod eviction;
mod expiry;
mod gateways;
mod impostors;
mod joining;
mod limits;
mod log_memory;
mod long_reads;
mod notices;
mod older_directories;
mod replay;
mod slow_links;
mod snapshots;
mod succession;
mod upgrades;
mod user_shares;
