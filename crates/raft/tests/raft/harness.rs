//! A cluster in memory. Each node has a disk with a queue of writes. The network delivers only the messages
//! that the test chooses. Every step is checked against the invariants of Raft.

mod check;
pub(crate) mod show;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use quorate_raft::{
    ClockReading, Config, Effects, Entry, Envelope, Fetch, HardState, Index, Input, Limits, Load, Membership,
    Message, Node, NodeId, OnDisk, Outline, Payload, Persist, Position, ReadOutcome, ReadToken, Refusal,
    Restored, Role, Term,
};

use check::Checker;

/// What survives a crash.
#[derive(Clone, Debug, Default)]
pub(crate) struct Disk {
    pub(crate) hard_state: HardState,
    /// The position before the first entry.
    pub(crate) base: Position,
    pub(crate) entries: Vec<Entry>,
    /// The newest snapshot, a separate file; (0, 0) without one.
    pub(crate) snapshot: Position,
    /// The membership in the snapshot.
    pub(crate) membership: Option<Arc<Membership>>,
}

impl Disk {
    fn write(&mut self, persist: &Persist) {
        if let Some(hard_state) = persist.hard_state {
            self.hard_state = hard_state;
        }
        if let Some(base) = persist.reset_to {
            assert!(base.index <= self.snapshot.index, "the log would begin where no snapshot is");
            self.base = base;
            self.entries.clear();
        }
        if let Some(first) = persist.entries.first() {
            let kept = usize::try_from(first.position.index.0 - 1 - self.base.index.0).unwrap();
            assert!(kept <= self.entries.len(), "a write that leaves a gap on the disk");
            self.entries.truncate(kept);
            self.entries.extend_from_slice(&persist.entries);
        }
    }

    pub(crate) fn term_at(&self, index: Index) -> Option<Term> {
        match index.0.checked_sub(self.base.index.0)? {
            0 => Some(self.base.term),
            after => self.entries.get(usize::try_from(after - 1).ok()?).map(|entry| entry.position.term),
        }
    }

    /// Removes the entries up to `through`.
    fn compact(&mut self, through: Index) {
        if let Some(term) = self.term_at(through) {
            self.entries.retain(|entry| entry.position.index > through);
            self.base = Position::new(term, through);
        }
    }

    /// The entries that this disk has now at the indexes of `load`; at most three.
    fn read(&self, load: &Load) -> Vec<Entry> {
        let is_wanted = |entry: &&Entry| (load.first.index..=load.last).contains(&entry.position.index);
        self.entries.iter().filter(is_wanted).take(3).cloned().collect()
    }

    /// The state for a restart, with the last `in_memory` entries. If the log does not contain the snapshot's
    /// position, it starts again at the snapshot.
    fn recover(&mut self, in_memory: usize) -> Restored {
        if self.term_at(self.snapshot.index) != Some(self.snapshot.term) {
            self.base = self.snapshot;
            self.entries.clear();
        }
        let Self { hard_state, base, entries: mut earlier, snapshot, membership } = self.clone();
        let entries = earlier.split_off(earlier.len().saturating_sub(in_memory));
        let mut outline = Outline::new(base);
        earlier.iter().for_each(|entry| outline.push(entry));
        earlier.retain(|entry| matches!(entry.payload, Payload::Membership(_)));
        let base = outline.last();
        let on_disk = Some(OnDisk { outline, memberships: earlier });
        Restored { hard_state, on_disk, base, entries, snapshot, membership }
    }
}

/// One server: its node while it runs, and its disk.
pub(crate) struct Server {
    pub(crate) node: Option<Node>,
    pub(crate) disk: Disk,
    pub(crate) writes: VecDeque<Persist>,
    pub(crate) clock: u64,
    /// Whether the server knows how much time has passed.
    pub(crate) knows_time: bool,
    /// The last snapshot that the node asked for.
    pub(crate) fetch: Option<Fetch>,
    /// Loads that the disk has read, and whose answers have not arrived yet.
    pub(crate) loads: VecDeque<(Load, Vec<Entry>)>,
    starts: u64,
}

/// A message in the network.
#[derive(Clone, Debug)]
pub(crate) struct Flight {
    pub(crate) from: NodeId,
    pub(crate) to: NodeId,
    pub(crate) message: Message,
}

pub(crate) struct Cluster {
    pub(crate) limits: Limits,
    pub(crate) seed: u64,
    /// The founding voters. The other servers are not members yet.
    pub(crate) voters: BTreeSet<NodeId>,
    pub(crate) servers: BTreeMap<NodeId, Server>,
    pub(crate) network: VecDeque<Flight>,
    /// Links that lose all messages, each in one direction.
    pub(crate) cut: BTreeSet<(NodeId, NodeId)>,
    /// Whether writes are synced immediately.
    pub(crate) auto_persist: bool,
    /// Whether loads are answered immediately.
    pub(crate) auto_load: bool,
    /// The most entries that a starting node has in memory.
    pub(crate) in_memory: usize,
    /// A line for each event; `None` if there is no trace.
    pub(crate) trace: Option<String>,
    /// The number of messages sent, by kind.
    pub(crate) sent: BTreeMap<&'static str, u64>,
    pub(crate) confirmed: Vec<(NodeId, ReadToken, Index)>,
    pub(crate) refused: Vec<(NodeId, ReadToken, Refusal)>,
    check: Checker,
}

pub(crate) fn node_id(id: u64) -> NodeId {
    NodeId::new(id).unwrap()
}

/// Small limits, to keep the scripts short.
pub(crate) fn test_limits() -> Limits {
    Limits {
        heartbeat_ticks: 2,
        election_ticks_min: 10,
        election_ticks_max: 20,
        election_backoff_max: 1,
        retry_ticks_min: 3,
        retry_ticks_max: 6,
        entry_bytes_max: 1_000,
        append_bytes_max: 1_000,
        load_bytes_max: 1_000,
        inflight_bytes_max: 4_000,
        inflight_messages_max: 4,
        uncommitted_bytes_max: 4_000,
        apply_bytes_max: 1_000,
        reads_waiting_max: 4,
        read_rounds_max: 2,
        notice_ticks: u32::MAX,
        defers_entries: false,
    }
}

impl Cluster {
    pub(crate) fn new(nodes: u64, seed: u64, limits: Limits) -> Self {
        Self::with_spares(nodes, 0, seed, limits)
    }

    /// A cluster of `nodes`, and `spares` servers that are not members.
    pub(crate) fn with_spares(nodes: u64, spares: u64, seed: u64, limits: Limits) -> Self {
        let mut cluster = Self {
            limits,
            seed,
            voters: (1..=nodes).map(node_id).collect(),
            servers: BTreeMap::new(),
            network: VecDeque::new(),
            cut: BTreeSet::new(),
            auto_persist: true,
            auto_load: true,
            in_memory: usize::MAX,
            trace: None,
            sent: BTreeMap::new(),
            confirmed: Vec::new(),
            refused: Vec::new(),
            check: Checker::default(),
        };
        for id in (1..=nodes + spares).map(node_id) {
            let (disk, writes, loads) = (Disk::default(), VecDeque::new(), VecDeque::new());
            let server = Server {
                node: None,
                disk,
                writes,
                clock: 0,
                knows_time: true,
                fetch: None,
                loads,
                starts: 0,
            };
            cluster.servers.insert(id, server);
        }
        for id in cluster.ids() {
            cluster.start(id);
        }
        cluster
    }

    pub(crate) fn ids(&self) -> Vec<NodeId> {
        self.servers.keys().copied().collect()
    }

    pub(crate) fn node(&self, id: NodeId) -> &Node {
        self.servers[&id].node.as_ref().unwrap_or_else(|| panic!("{id} is down"))
    }

    pub(crate) fn is_up(&self, id: NodeId) -> bool {
        self.servers[&id].node.is_some()
    }

    /// Starts a server from its disk.
    pub(crate) fn start(&mut self, id: NodeId) {
        let membership = Membership::simple(self.voters.clone());
        let server = self.servers.get_mut(&id).unwrap();
        assert!(server.node.is_none(), "{id} is up already");
        server.starts += 1;
        let seed = self.seed.wrapping_mul(1_000).wrapping_add(server.starts);
        let config =
            Config { id, membership, own_info: bytes::Bytes::new(), limits: self.limits.clone(), seed };
        let restored = server.disk.recover(self.in_memory);
        let node = Node::new(config, restored);
        self.check.on_start(id, &node);
        server.node = Some(node);
    }

    /// Stops a server. The first `survivors` of its pending writes reach the disk.
    pub(crate) fn crash(&mut self, id: NodeId, survivors: usize) {
        let server = self.servers.get_mut(&id).unwrap();
        server.node = None;
        server.loads.clear();
        server.fetch = None;
        for persist in server.writes.drain(..).take(survivors) {
            server.disk.write(&persist);
        }
    }

    /// One step of a node, with all its immediate effects.
    pub(crate) fn step(&mut self, id: NodeId, input: Input) {
        let Some(node) = self.servers.get_mut(&id).unwrap().node.as_mut() else { return };
        let before = show::Before::of(node);
        let shown = self.trace.is_some().then(|| input.clone());
        let effects = node.step(input);
        if let Some(input) = shown {
            self.show_step(id, &before, &input, &effects);
        }
        self.perform(id, effects);
        if self.auto_persist {
            self.persist(id, usize::MAX);
        }
    }

    fn perform(&mut self, id: NodeId, effects: Effects) {
        let Effects { send_now, persist, install, apply, more_to_apply, proposed: _, reads, fetch, load } =
            effects;
        self.send(id, send_now);
        let server = self.servers.get_mut(&id).unwrap();
        server.writes.extend(persist);
        server.fetch = fetch.or(server.fetch);
        server.loads.extend(load.into_iter().map(|load| (load, server.disk.read(&load))));
        self.check.on_step(id, self.servers[&id].node.as_ref().unwrap(), install, &apply);
        if more_to_apply && self.auto_persist {
            self.step(id, Input::ApplyMore);
        }
        while self.auto_load && self.answer_load(id, 0) {}
        for outcome in reads {
            match outcome {
                ReadOutcome::Confirmed { token, index } => self.confirmed.push((id, token, index)),
                ReadOutcome::Refused { token, refusal } => self.refused.push((id, token, refusal)),
            }
        }
    }

    /// Delivers the answer to the load at this place in the queue. Returns false if there is none.
    pub(crate) fn answer_load(&mut self, id: NodeId, place: usize) -> bool {
        let answer = self.servers.get_mut(&id).unwrap().loads.remove(place);
        answer.map(|(load, entries)| self.step(id, Input::Loaded { load, entries })).is_some()
    }

    fn send(&mut self, from: NodeId, envelopes: Vec<Envelope>) {
        for Envelope { to, message } in envelopes {
            let server = &self.servers[&from];
            self.check.on_send(from, to, &message, &server.disk, server.node.as_ref());
            *self.sent.entry(show::kind(&message.body)).or_default() += 1;
            self.network.push_back(Flight { from, to, message });
        }
    }

    /// Takes a snapshot of the applied state and removes the entries up to `through`.
    pub(crate) fn compact(&mut self, id: NodeId, through: Index) {
        let node = self.node(id);
        let snapshot = Position::new(node.term_at(node.applied()).unwrap(), node.applied());
        let server = self.servers.get_mut(&id).unwrap();
        if snapshot.index > server.disk.snapshot.index {
            server.disk.snapshot = snapshot;
            server.disk.membership = self.check.membership_at(snapshot.index);
        }
        // A pending write may still replace entries on disk, so the log on disk is shortened only if there is
        // none.
        if server.writes.is_empty() {
            server.disk.compact(through);
        }
        self.step(id, Input::Compact { snapshot, through });
    }

    /// Removes committed and durable entries from memory, and keeps some. The disk does not change.
    pub(crate) fn forget(&mut self, id: NodeId, kept: u64) {
        let node = self.node(id);
        let through = node.commit().min(node.durable());
        self.step(id, Input::Forget { through: Index(through.0.saturating_sub(kept)) });
    }

    /// This snapshot is downloaded and durable. An older one is not stored.
    pub(crate) fn install(&mut self, id: NodeId, last: Position) {
        self.check.on_install(last);
        let membership = self.check.membership_at(last.index);
        let server = self.servers.get_mut(&id).unwrap();
        if last.index > server.disk.snapshot.index {
            server.disk.snapshot = last;
            server.disk.membership.clone_from(&membership);
        }
        server.fetch = None;
        self.step(id, Input::Install { last, membership });
    }

    /// Completes up to `count` writes with one sync.
    pub(crate) fn persist(&mut self, id: NodeId, count: usize) {
        loop {
            let server = self.servers.get_mut(&id).unwrap();
            let count = count.min(server.writes.len());
            if count == 0 || server.node.is_none() {
                return;
            }
            let synced: Vec<Persist> = server.writes.drain(..count).collect();
            for persist in &synced {
                server.disk.write(persist);
            }
            let mut last = None;
            for persist in synced {
                last = Some(persist.write);
                self.show_sends(id, &persist.send_after);
                self.send(id, persist.send_after);
            }
            let auto_persist = std::mem::replace(&mut self.auto_persist, false);
            self.step(id, Input::Persisted { write: last.unwrap() });
            self.auto_persist = auto_persist;
            if !auto_persist {
                return;
            }
        }
    }

    /// Delivers the message at this place. It is lost if the link is cut or the receiver is down.
    pub(crate) fn deliver_at(&mut self, place: usize, keeps: bool) {
        let flight = self.network[place].clone();
        if !keeps {
            self.network.remove(place);
        }
        if self.cut.contains(&(flight.from, flight.to)) || !self.is_up(flight.to) {
            return;
        }
        self.step(flight.to, Input::Message { from: flight.from, message: flight.message });
    }

    /// Delivers messages until there are none.
    pub(crate) fn deliver_all(&mut self) {
        let mut delivered = 0;
        while !self.network.is_empty() {
            self.deliver_at(0, false);
            delivered += 1;
            assert!(delivered < 100_000, "the group talks without end");
        }
    }

    pub(crate) fn tick(&mut self, id: NodeId) {
        let server = self.servers.get_mut(&id).unwrap();
        server.clock += 1;
        let clock = ClockReading { wall: server.clock, replicated: u64::from(server.knows_time) };
        if let Some(node) = &mut server.node {
            node.set_clock(clock, node.ticks() + 1);
        }
        self.step(id, Input::Tick);
    }

    pub(crate) fn leader(&self) -> Option<NodeId> {
        let leaders = self.servers.iter().filter_map(|(id, server)| {
            let node = server.node.as_ref()?;
            (node.role() == Role::Leader).then(|| (node.term(), *id))
        });
        leaders.max().map(|(_, id)| id)
    }

    /// The highest index that any node has ever applied.
    pub(crate) fn last_committed(&self) -> Index {
        self.check.last_committed()
    }

    pub(crate) fn check_log_matching(&self) {
        let nodes: Vec<&Node> = self.servers.values().filter_map(|server| server.node.as_ref()).collect();
        Checker::log_matching(&nodes);
    }
}

/// Ticks a node until it campaigns, and delivers all messages. The node must win.
pub(crate) fn elect(cluster: &mut Cluster, id: u64) {
    while cluster.node(node_id(id)).role() == Role::Follower {
        cluster.tick(node_id(id));
    }
    cluster.deliver_all();
    assert_eq!(cluster.leader(), Some(node_id(id)));
}
