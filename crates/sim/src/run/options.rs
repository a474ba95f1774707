//! The options of a run: what can go wrong, and how often.

use quorate_storage::DiskBug;
use serde::{Deserialize, Serialize};

use crate::checks::degraded_servers::Degradation;
use crate::run::duration;
use crate::run::flags::Flags;
use crate::world::prng::Prng;
use crate::world::schedule::{MS, Micros};

/// The longest time that a slow processor takes to process an event.
pub const SLOW_WAKE_MAX: Micros = 60 * MS;

/// A value of `log_bytes_max` that no run's log reaches, so that the log's size triggers no snapshot.
pub const NO_SNAPSHOTS: u64 = 1 << 40;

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
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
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

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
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
    /// How late each tick of a leader is, because clients keep its main loop busy.
    #[serde(default, with = "duration")]
    pub leader_tick_delay: Micros,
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

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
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
    /// Those clients also use JSON, a Bloom filter and other commands of Redis 8.
    #[serde(default)]
    pub extensions: bool,
    /// Applications behind a relay.
    #[serde(default)]
    pub relayed: u32,
    /// Applications behind a relay that lose replies on purpose, and know them in advance.
    #[serde(default)]
    pub known_replies: u32,
    /// Series of short connections behind a proxy.
    #[serde(default)]
    pub passers_by: u32,
    /// The archiver also reports backups and verifications, some of them late.
    #[serde(default)]
    pub backup_notes: bool,
    /// Users whose permissions are granted and revoked.
    #[serde(default)]
    pub guests: u32,
    /// A client imports from a running source, again and again.
    pub moves: bool,
    /// An archiver fetches the log.
    #[serde(default)]
    pub archives: bool,
    /// Three databases have their own memory limits and eviction policies.
    pub tenants: bool,
    /// Two administrators add applications to the same database.
    #[serde(default)]
    pub applications: bool,
    /// A client lets its stored replies pile up.
    pub hoarder: bool,
    /// A client searches documents that change.
    pub searches: bool,
    /// A busy and a quiet application share the servers, which admit very little work at once, and pace
    /// writers. Without this option, the servers do neither.
    pub neighbours: bool,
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

    /// These options with fixed members and without leadership transfers.
    #[must_use]
    pub fn without_changes(mut self) -> Self {
        self.spares = 0;
        (self.faults.change, self.faults.transfer) = (None, None);
        self.faults.flags.leader_zone = false;
        self
    }

    /// Makes the links slow, and adds large writes. The other clients leave the links mostly idle.
    pub fn slow_down_links(&mut self, prng: &mut Prng) {
        self.faults.flags.link_bytes_per_second = Some(prng.between(200_000, 400_000));
        self.workload.padding_max = self.workload.padding_max.min(32);
        self.workload.think_max = self.workload.think_max.max(100 * MS);
    }
}

impl NetworkOptions {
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
    /// These options without faults, except that the clocks keep their offset and drift.
    #[must_use]
    pub fn without_faults(&self) -> Self {
        Self { slow_sync: 0.0, leader_tick_delay: 0, crash_at_effect: 0.0, ..self.clone() }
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
}
