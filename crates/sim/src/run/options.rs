//! The options of a run: what can go wrong, and how often. A seed draws them as a *swarm*: some faults are
//! off and others are frequent, so that rare combinations occur.

use quorate_replica::cluster::checks::CHECK_INTERVAL_MS;
use quorate_replica::replica::LOG_MEMORY_BYTES;
use quorate_storage::DiskBug;
use serde::{Deserialize, Serialize};

use crate::checks::degraded_servers::Degradation;
use crate::run::duration;
use crate::run::flags::Flags;
use crate::world::prng::Prng;
use crate::world::schedule::{MS, Micros, SECOND};

/// The longest time that a slow processor takes to process an event.
pub const SLOW_WAKE_MAX: Micros = 60 * MS;

/// A value of `log_bytes_max` that no run's log reaches, so that the log's size triggers no snapshot.
pub const NO_SNAPSHOTS: u64 = 1 << 40;

/// The shortest fault phase, in seconds. With the 3 s after the faults, a run lasts at least 30 s.
const FAULTS_LAST_MIN: u64 = 27;

/// Constants from which further random streams are derived.
const COPIES: u64 = 0x636f_7069_6573;
const CHECKS: u64 = 0x6368_6563_6b73;
const MEMBERS: u64 = 0x6d65_6d62_6572;
const LEAVES: u64 = 0x6c65_6176_6573;
const FORGETS: u64 = 0x666f_7267_6574;
const REGULARS: u64 = 0x7265_6775_6C61;
const RELAYED: u64 = 0x7265_6c61_7965;
const VISITORS: u64 = 0x7669_7369_7421;
const TRANSACTIONS: u64 = 0x7472_616e_7361;
const GUESTS: u64 = 0x6775_6573_7473;
const MEMORY: u64 = 0x6d65_6d6f_7279;
const THREADS: u64 = 0x7468_7265_6164;
const DEGRADATIONS: u64 = 0x6169_6c6d_656e;

/// Everything that is decided before a run begins.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Options {
    /// Changes the random stream, so that the same options give a different run.
    pub variation: u64,
    pub nodes: u64,
    /// Servers that wait to join the cluster.
    pub spares: u64,
    /// How long the fault phase lasts.
    #[serde(with = "duration")]
    pub faults_last: Micros,
    pub network: NetworkOptions,
    pub host: HostOptions,
    pub faults: FaultOptions,
    pub workload: WorkloadOptions,
}

/// Messages between servers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NetworkOptions {
    #[serde(with = "duration")]
    pub delay_min: Micros,
    /// The longest delay, apart from the long delays of [`Self::tail`].
    #[serde(with = "duration")]
    pub delay_max: Micros,
    /// The probability of a long delay. It multiplies the delay by 4, repeatedly, up to [`Self::delay_cap`].
    pub tail: f64,
    #[serde(with = "duration")]
    pub delay_cap: Micros,
    /// The probability that a message is lost.
    pub loss: f64,
    /// The probability that a message arrives twice.
    pub duplication: f64,
    /// The probability that a message can overtake earlier ones. Otherwise a link keeps the order, as TCP
    /// does.
    pub reorder: f64,
    /// The probability that a bit of a message changes. The checksum must detect it.
    pub corruption: f64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HostOptions {
    #[serde(with = "duration")]
    pub sync_min: Micros,
    /// The longest sync on a healthy disk.
    #[serde(with = "duration")]
    pub sync_max: Micros,
    /// The probability that a sync takes [`Self::sync_slow`].
    pub slow_sync: f64,
    #[serde(with = "duration")]
    pub sync_slow: Micros,
    /// The shortest time from the arrival of an event to the step that processes it.
    #[serde(with = "duration")]
    pub wake_min: Micros,
    /// The longest time until that step. Events that arrive meanwhile are processed in the same step.
    #[serde(with = "duration")]
    pub wake_max: Micros,
    /// How long a server is busy with 100 bytes that it reads. Simulated values are small, so in some runs
    /// this is much more than in reality.
    #[serde(with = "duration")]
    pub read_unit: Micros,
    /// How long a server is busy with a script. Every second script takes 50 % longer.
    #[serde(default, with = "duration")]
    pub script_lasts: Micros,
    /// How far a clock can be off at the start, in milliseconds.
    pub clock_offset_ms: u64,
    /// How much a clock can drift, in microseconds per second.
    pub clock_drift_ppm: u64,
    /// The probability of a crash between two effects of a step or around a sync.
    pub crash_at_effect: f64,
    /// The share of these crashes that are power losses.
    pub crash_is_power: f64,
    pub segment_bytes: u64,
    /// A server takes a snapshot after this many bytes of entries.
    pub log_bytes_max: u64,
    /// Bytes of recent changes that the change feed keeps; 0 for none.
    pub history_bytes_max: usize,
    /// Bytes of entries that stay in the log behind a snapshot.
    pub log_tail_bytes: u64,
    /// Bytes of committed entries that stay in memory. Earlier entries are read from the disk.
    pub log_memory_bytes: u64,
    /// Bytes of a snapshot in one message.
    pub snapshot_chunk_bytes: usize,
    /// Milliseconds between two comparisons of the servers' states.
    pub check_interval_ms: u64,
    /// The lowest rate at which a server sends pieces of a snapshot.
    pub snapshot_chunks_per_second: u64,
    /// Whether an idle disk prepares the next segment.
    pub prepares_segments: bool,
    /// Milliseconds after which the session of a silent server expires.
    pub gateway_ttl_ms: u64,
}

/// The mean time between two faults of each kind; `None` if the fault is off.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FaultOptions {
    /// A process dies. What it wrote stays readable.
    #[serde(with = "duration::or_off")]
    pub process_crash: Option<Micros>,
    /// A server loses power. A random subset of its unsynced sectors survives.
    #[serde(with = "duration::or_off")]
    pub power_crash: Option<Micros>,
    /// All servers crash at once.
    #[serde(with = "duration::or_off")]
    pub all_crash: Option<Micros>,
    /// The leader crashes.
    #[serde(with = "duration::or_off")]
    pub leader_crash: Option<Micros>,
    /// A server, usually the leader, is asked to shut down.
    #[serde(with = "duration::or_off")]
    pub leave: Option<Micros>,
    /// A process is paused. Its messages wait.
    #[serde(with = "duration::or_off")]
    pub pause: Option<Micros>,
    /// Servers cannot reach each other, in one of several patterns.
    #[serde(with = "duration::or_off")]
    pub partition: Option<Micros>,
    /// The probability that a partition has no pattern: each direction of each link is cut at random.
    pub odd_cuts: f64,
    /// A link breaks and works again. Messages on the way are lost.
    #[serde(with = "duration::or_off")]
    pub link_reset: Option<Micros>,
    /// A clock jumps by up to [`Self::clock_jump_ms`] in either direction.
    #[serde(with = "duration::or_off")]
    pub clock_jump: Option<Micros>,
    pub clock_jump_ms: u64,
    #[serde(with = "duration::or_off")]
    pub slow_disk: Option<Micros>,
    /// A processor is slow for a while: events wait for up to [`SLOW_WAKE_MAX`].
    #[serde(with = "duration::or_off")]
    pub slow_node: Option<Micros>,
    /// A disk is full for a while.
    #[serde(with = "duration::or_off")]
    pub full_disk: Option<Micros>,
    /// A bit of a file flips. A server that finds the damage must not start. At most a minority of the
    /// servers is affected.
    #[serde(with = "duration::or_off")]
    pub rot: Option<Micros>,
    /// The shortest time that a server is down, paused or cut off.
    #[serde(with = "duration")]
    pub lasts_min: Micros,
    #[serde(with = "duration")]
    pub lasts_max: Micros,
    /// The probability that a server crashes again right after its start (a crash loop).
    pub crash_again: f64,
    /// A sync fails once and loses the unwritten data. The process must stop.
    #[serde(with = "duration::or_off")]
    pub sync_failure: Option<Micros>,
    /// A server loses its data directory, returns with an empty directory, and must not vote. At most a
    /// minority of the servers is affected.
    #[serde(with = "duration::or_off")]
    pub wipe: Option<Micros>,
    /// A server returns with an old copy of its data directory, taken when its latest process started. The
    /// server has forgotten its later votes and acknowledgements, and must not vote. The fault happens only
    /// if all other servers have recorded that start. At most a minority of the servers is affected.
    #[serde(with = "duration::or_off", default)]
    pub put_back: Option<Micros>,
    /// The number of servers that never return after the faults. They are a minority at most.
    pub lost: u64,
    /// The probability that a server processes new requests before new messages of servers. Separate
    /// connections have no common order.
    pub clients_first: f64,
    /// The operator changes the members.
    #[serde(with = "duration::or_off")]
    pub change: Option<Micros>,
    /// The operator transfers leadership.
    #[serde(with = "duration::or_off")]
    pub transfer: Option<Micros>,
    /// A lasting fault that one server has after the other faults, while a second server restarts.
    #[serde(default)]
    pub ailment: Option<Degradation>,
    pub flags: Flags,
    /// A storage bug that all disks imitate.
    #[serde(skip)]
    pub disk_bug: Option<DiskBug>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WorkloadOptions {
    pub clerks: u32,
    /// Plain connections that pipeline commands.
    pub pipelined_clients: u32,
    /// Clients that take backups.
    pub backups: u32,
    /// Clients with transactions and keys that expire.
    #[serde(default)]
    pub transactions: u32,
    /// Redis clients without sessions: they wait for elements, subscribe and watch.
    #[serde(default)]
    pub visitors: u32,
    /// Redis clients with sessions, which they continue on other connections.
    #[serde(default)]
    pub regulars: u32,
    /// Applications behind a relay.
    #[serde(default)]
    pub relayed: u32,
    /// Users whose permissions are granted and revoked.
    #[serde(default)]
    pub guests: u32,
    /// A client imports from a running source, again and again.
    pub moves: bool,
    /// An archiver fetches the log.
    #[serde(default)]
    pub archives: bool,
    /// The most commands that a pipelined client has in flight.
    pub pipeline_depth: u32,
    /// The most operations in the fault phase. Afterwards, clients continue until one operation is served.
    pub operations_max: Option<u64>,
    /// The longest pause before a client's next operation.
    #[serde(with = "duration")]
    pub think_max: Micros,
    /// The number of append-only keys that are in use at one time.
    pub append_keys: u32,
    /// The number of keys that get all kinds of operations.
    pub mixed_keys: u32,
    /// The probability that a Clerk's caller waits for at most half a second instead of 20 s.
    pub impatient: f64,
    /// The probability that an operation is a read.
    pub reads: f64,
    /// The number of clients that never write, and so never wait for a leader that cannot commit.
    pub readers: u32,
    /// The most bytes that pad a value.
    pub padding_max: u64,
    /// The mean time between two broken connections of a client.
    #[serde(with = "duration::or_off")]
    pub connection_cut: Option<Micros>,
    /// The mean time between two deaths of a client. A new client takes its place.
    #[serde(with = "duration::or_off")]
    pub death: Option<Micros>,
    /// The shortest delay between client and server.
    #[serde(with = "duration")]
    pub delay_min: Micros,
    #[serde(with = "duration")]
    pub delay_max: Micros,
    /// The probability that a request breaks its connection instead of arriving.
    pub request_loss: f64,
    /// The probability that a reply is lost with its connection. Its request has taken effect.
    pub answer_loss: f64,
}

impl Options {
    pub fn hosts(&self) -> u64 {
        self.nodes + self.spares
    }

    /// These options without any fault.
    #[must_use]
    pub fn without_faults(&self) -> Self {
        Self {
            spares: 0,
            network: self.network.without_faults(),
            host: self.host.without_faults(),
            faults: FaultOptions::default(),
            workload: self.workload.without_faults(),
            ..self.clone()
        }
    }

    /// Draws the options of a seed.
    pub fn swarm(prng: &mut Prng) -> Self {
        let nodes = match prng.below(20) {
            0 => 1,
            1 | 2 => 7,
            3..=11 => 3,
            _ => 5,
        };
        let calm = prng.chance(0.05);
        let faults = if calm { FaultOptions::default() } else { FaultOptions::swarm(prng, nodes) };
        let mut network = NetworkOptions::swarm(prng);
        let mut host = HostOptions::swarm(prng);
        let mut workload = WorkloadOptions::swarm(prng);
        if calm {
            network = network.without_faults();
            host = host.without_faults();
            workload = workload.without_faults();
        }
        let faults_last = prng.between(FAULTS_LAST_MIN, 40) * SECOND;
        let mut options =
            Self { variation: 0, nodes, spares: 0, faults_last, network, host, faults, workload };
        if !calm {
            // These options come from separate random streams, so that they do not change the other draws of
            // a seed.
            options.limit_memory(&mut Prng::new(prng.clone().draw()));
            let mut copies = Prng::new(prng.clone().draw() ^ COPIES);
            options.faults.put_back = every(&mut copies, 0.8, 10 * SECOND, 3 * SECOND);
            let leaves = &mut Prng::new(prng.clone().draw() ^ LEAVES);
            options.faults.leave = every(leaves, 0.7, 6 * SECOND, SECOND);
            options.change_members(&mut Prng::new(prng.clone().draw() ^ MEMBERS));
            let ailments = &mut Prng::new(prng.clone().draw() ^ DEGRADATIONS);
            // No server is degraded under a memory limit, because full memory would also refuse writes.
            if ailments.chance(0.3) && options.faults.flags.memory_bytes_max.is_none() {
                let choice = ailments.below(Degradation::ALL.len() as u64) as usize;
                options.faults.ailment = Some(Degradation::ALL[choice]);
            }
            options.run_out_of_memory(&mut Prng::new(prng.clone().draw() ^ MEMORY));
            let threads = &mut Prng::new(prng.clone().draw() ^ THREADS);
            options.faults.flags.socket_thread_delay =
                threads.chance(0.2).then(|| threads.between(50, 10 * MS));
        }
        options.workload.transactions = Prng::new(prng.clone().draw() ^ TRANSACTIONS).between(0, 3) as u32;
        options.workload.visitors = Prng::new(prng.clone().draw() ^ VISITORS).below(5) as u32;
        options.workload.regulars = Prng::new(prng.clone().draw() ^ REGULARS).below(3) as u32;
        options.workload.relayed = Prng::new(prng.clone().draw() ^ RELAYED).below(3) as u32;
        options.workload.guests = Prng::new(prng.clone().draw() ^ GUESTS).below(3) as u32;
        let forgets = &mut Prng::new(prng.clone().draw() ^ FORGETS);
        (options.host.log_memory_bytes, options.faults.flags.log_grows) =
            (log_memory(forgets, &options.faults.flags), forgets.chance(0.4));
        // With this short interval, the servers compare their states many times in each run.
        options.host.check_interval_ms = Prng::new(prng.clone().draw() ^ CHECKS).between(200, 3_000);
        options
    }

    /// In half of the seeds the members change.
    fn change_members(&mut self, prng: &mut Prng) {
        self.faults.change = every(prng, 0.5, 2 * SECOND, 400 * MS);
        if self.faults.change.is_some() {
            // A server that joins later could not recognize an older copy of a data directory, because it has
            // not recorded the later start that the copy lacks.
            self.faults.put_back = None;
            self.spares = prng.below(3);
        }
        self.faults.transfer = every(prng, 0.6, 5 * SECOND, SECOND);
    }

    /// These options with fixed members and without leadership transfers.
    #[must_use]
    pub fn without_changes(mut self) -> Self {
        self.spares = 0;
        (self.faults.change, self.faults.transfer) = (None, None);
        self
    }

    /// Makes the links slow, and adds large writes. The other clients leave the links mostly idle.
    pub fn slow_down_links(&mut self, prng: &mut Prng) {
        self.faults.flags.link_bytes_per_second = Some(prng.between(200_000, 400_000));
        self.workload.padding_max = self.workload.padding_max.min(32);
        self.workload.think_max = self.workload.think_max.max(100 * MS);
    }

    fn run_out_of_memory(&mut self, prng: &mut Prng) {
        self.faults.flags.restarts_for_snapshots = prng.chance(0.05);
        if prng.chance(0.05) && self.faults.flags.memory_bytes_max.is_none() {
            self.faults.ailment.get_or_insert(Degradation::NoMemoryLeft);
        }
    }

    fn limit_memory(&mut self, prng: &mut Prng) {
        if prng.chance(0.15) {
            self.faults.flags.memory_bytes_max = Some(prng.between(2_000, 20_000));
            self.faults.flags.evicts = prng.chance(0.5);
        }
    }
}

/// Draws `log_memory_bytes`: nothing, a little, or more than a run needs. A run with tiny appends keeps its
/// log in memory: a read from the disk is as large as an append, so the reads could not keep up with the
/// clients.
fn log_memory(prng: &mut Prng, flags: &Flags) -> u64 {
    let bytes = match prng.below(4) {
        0 => 0,
        1 | 2 => prng.between(0, 4_000),
        _ => LOG_MEMORY_BYTES,
    };
    if flags.append_bytes_max.is_some() { LOG_MEMORY_BYTES } else { bytes }
}

/// A probability that is zero in some seeds, low in most and high in a few.
fn intensity(prng: &mut Prng, off: f64, some: f64, wild: f64) -> f64 {
    if prng.chance(off) {
        0.0
    } else if prng.chance(0.75) {
        some
    } else {
        wild
    }
}

impl NetworkOptions {
    fn swarm(prng: &mut Prng) -> Self {
        let delay_min = prng.between(50, 1_000);
        Self {
            delay_min,
            delay_max: delay_min + if prng.chance(0.2) { 15 * MS } else { prng.between(100, 2_000) },
            tail: intensity(prng, 0.3, 0.002, 0.1),
            delay_cap: prng.between(50, 3_000) * MS,
            loss: intensity(prng, 0.4, 0.005, 0.12),
            duplication: intensity(prng, 0.4, 0.01, 0.2),
            reorder: intensity(prng, 0.4, 0.02, 0.6),
            corruption: intensity(prng, 0.7, 0.000_5, 0.01),
        }
    }

    #[must_use]
    pub fn without_faults(&self) -> Self {
        Self {
            delay_max: self.delay_max.min(self.delay_min + 2 * MS),
            tail: 0.0,
            loss: 0.0,
            duplication: 0.0,
            reorder: 0.0,
            corruption: 0.0,
            ..self.clone()
        }
    }
}

impl HostOptions {
    fn swarm(prng: &mut Prng) -> Self {
        let sync_min = prng.between(50, 2_000);
        Self {
            sync_min,
            sync_max: sync_min + prng.between(100, 5_000),
            slow_sync: intensity(prng, 0.5, 0.001, 0.05),
            sync_slow: prng.between(10, 600) * MS,
            wake_min: 5,
            wake_max: prng.between(10, 300),
            read_unit: 0,
            script_lasts: 0,
            clock_offset_ms: if prng.chance(0.3) { 10_000_000 } else { 500 },
            clock_drift_ppm: prng.between(0, 20_000),
            crash_at_effect: intensity(prng, 0.4, 0.000_02, 0.000_2),
            crash_is_power: 0.5,
            segment_bytes: [1 << 10, 8 << 10, 64 << 10][prng.below(3) as usize],
            log_bytes_max: if prng.chance(0.4) { NO_SNAPSHOTS } else { prng.between(1_000, 30_000) },
            history_bytes_max: 12_000,
            log_tail_bytes: if prng.chance(0.5) { 0 } else { prng.between(0, 5_000) },
            log_memory_bytes: LOG_MEMORY_BYTES,
            snapshot_chunk_bytes: prng.between(2_000, 16_000) as usize,
            check_interval_ms: CHECK_INTERVAL_MS,
            snapshot_chunks_per_second: 100,
            prepares_segments: prng.chance(0.5),
            gateway_ttl_ms: if prng.chance(0.3) { 2_000 } else { 60_000 },
        }
    }

    /// These options without faults, except that the clocks keep their offset and drift.
    #[must_use]
    pub fn without_faults(&self) -> Self {
        Self { slow_sync: 0.0, crash_at_effect: 0.0, ..self.clone() }
    }
}

/// Draws the mean time between two faults. The fault is off in the share `off` of the seeds, and otherwise
/// rare or frequent.
fn every(prng: &mut Prng, off: f64, rare: Micros, wild: Micros) -> Option<Micros> {
    if prng.chance(off) {
        None
    } else if prng.chance(0.7) {
        Some(rare)
    } else {
        Some(wild)
    }
}

/// A probability that is zero in the share `off` of the seeds.
fn sometimes(prng: &mut Prng, off: f64, probability: f64) -> f64 {
    if prng.chance(off) { 0.0 } else { probability }
}

impl Flags {
    fn swarm(prng: &mut Prng) -> Self {
        Self {
            append_bytes_max: if prng.chance(0.8) { None } else { Some([1, 500][prng.below(2) as usize]) },
            limits_differ: prng.chance(0.2),
            ..Self::default()
        }
    }
}

impl FaultOptions {
    fn swarm(prng: &mut Prng, nodes: u64) -> Self {
        let often = |prng: &mut Prng, rare, wild| every(prng, 0.5, rare, wild);
        let seldom = |prng: &mut Prng, rare, wild| every(prng, 0.8, rare, wild);
        let lasts_min = prng.between(1, 300) * MS;
        Self {
            process_crash: often(prng, 6 * SECOND, SECOND),
            power_crash: often(prng, 6 * SECOND, SECOND),
            all_crash: often(prng, 15 * SECOND, 4 * SECOND),
            leader_crash: often(prng, 8 * SECOND, 2 * SECOND),
            leave: None,
            pause: often(prng, 6 * SECOND, SECOND),
            partition: often(prng, 5 * SECOND, SECOND),
            odd_cuts: sometimes(prng, 0.8, 0.5),
            link_reset: often(prng, 3 * SECOND, 300 * MS),
            clock_jump: often(prng, 5 * SECOND, SECOND),
            clock_jump_ms: if prng.chance(0.5) { 2_000 } else { 7_200_000 },
            slow_disk: often(prng, 8 * SECOND, 2 * SECOND),
            slow_node: seldom(prng, 8 * SECOND, 2 * SECOND),
            full_disk: seldom(prng, 10 * SECOND, 3 * SECOND),
            rot: seldom(prng, 12 * SECOND, 3 * SECOND),
            lasts_min,
            lasts_max: lasts_min + prng.between(100, 5_000) * MS,
            crash_again: intensity(prng, 0.6, 0.1, 0.5),
            sync_failure: seldom(prng, 8 * SECOND, SECOND),
            wipe: seldom(prng, 12 * SECOND, 3 * SECOND),
            put_back: None,
            lost: if prng.chance(0.85) { 0 } else { prng.between(0, nodes / 2) },
            clients_first: sometimes(prng, 0.7, 0.5),
            change: None,
            transfer: None,
            ailment: None,
            flags: Flags::swarm(prng),
            disk_bug: None,
        }
    }
}

impl WorkloadOptions {
    #[must_use]
    pub fn without_faults(&self) -> Self {
        Self {
            impatient: 0.0,
            connection_cut: None,
            death: None,
            request_loss: 0.0,
            answer_loss: 0.0,
            ..self.clone()
        }
    }

    fn swarm(prng: &mut Prng) -> Self {
        let delay_min = prng.between(20, 300);
        Self {
            clerks: prng.between(2, 6) as u32,
            pipelined_clients: prng.between(0, 4) as u32,
            pipeline_depth: prng.between(1, 24) as u32,
            operations_max: None,
            think_max: prng.between(5, 120) * MS,
            append_keys: prng.between(1, 4) as u32,
            mixed_keys: prng.between(1, 4) as u32,
            impatient: intensity(prng, 0.5, 0.02, 0.3),
            reads: [0.05, 0.3, 0.6][prng.below(3) as usize],
            readers: if prng.chance(0.7) { 0 } else { prng.between(1, 2) as u32 },
            padding_max: if prng.chance(0.1) { 2_000 } else { prng.between(0, 32) },
            connection_cut: if prng.chance(0.5) { None } else { Some(prng.between(1, 15) * SECOND) },
            death: every(prng, 0.7, 8 * SECOND, SECOND),
            delay_min,
            delay_max: delay_min + prng.between(50, 2_000),
            request_loss: sometimes(prng, 0.8, 0.02),
            answer_loss: sometimes(prng, 0.8, 0.02),
            // This is as random as a separate draw, but does not change the later draws.
            backups: (delay_min % 2) as u32,
            transactions: 0,
            visitors: 0,
            regulars: 0,
            relayed: 0,
            guests: 0,
            moves: false,
            archives: false,
        }
    }
}
