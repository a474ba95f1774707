//! What a test script can do with a simulated cluster: partition the network, stop and start servers, give
//! calls to Clerks, and check everything at the end.

use std::cell::Cell;

use bytes::Bytes;
use quorate_raft::{Node, Role};
use quorate_replica::cluster::checks::CHECK_INTERVAL_MS;
use quorate_replica::config::SNAPSHOT_CHUNK_BYTES_MAX;
use quorate_replica::replica::LOG_MEMORY_BYTES;
use quorate_storage::snapshot;

use crate::checks::history::{Action, Operation, Outcome};
use crate::clients::Client;
use crate::clients::clerks::ClerkClient;
use crate::clients::pipelines::PipelinedClient;
use crate::invariants::Violation;
use crate::lab::raft::checks::{demand, failed};
use crate::lab::{Figure, Figures};
use crate::report::trace::Trace;
use crate::run::options::{
    FaultOptions, HostOptions, NO_SNAPSHOTS, NetworkOptions, Options, WorkloadOptions,
};
use crate::world::network::HostIndex;
use crate::world::prng::Prng;
use crate::world::schedule::{MS, Micros, SECOND};
use crate::world::{ClientIndex, Phase, SimEvent, World};

/// The normal delay of a message.
const WAY: Micros = MS;

const SYNC: Micros = MS / 10;

/// The time from an event to the step that processes it.
const WAKE: Micros = 5;

/// The longest additional delay of a message on an unreliable network.
const DELAY_MAX: Micros = 26 * MS;

/// The share of the messages that an unreliable network loses.
const LOST: f64 = 0.1;

/// Servers take a snapshot after this many bytes of entries. Here each entry is a separate record, whose
/// headers take about as much space again. Entries and headers together match the MIT course's `maxraftstate`
/// of 1,000.
pub(crate) const LOG_BYTES_MAX: u64 = 500;

pub struct Service {
    pub world: World,
    pub(crate) prng: Prng,
    tokens: u64,
    log_limits: Option<LogLimits>,
    /// The size of the longest log so far, in bytes. It is measured only if `log_limits` is set.
    longest_log: Cell<u64>,
    /// The longest log at the points at which the course measures the log.
    longest_seen: u64,
}

/// When servers take snapshots, and how many bytes of their logs may be newer than the snapshot.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogLimits {
    /// A server takes a snapshot after this many bytes of entries.
    pub(crate) log_bytes_max: u64,
    /// The course's limit. It applies at the points at which the course measures the log.
    pub(crate) lab: u64,
    /// Quorate's stricter limit at the points at which the course measures the log.
    pub(crate) ours: u64,
    /// Quorate's limit at any time.
    pub(crate) ever: u64,
}

/// The script adds clients and decides what they do.
fn workload(delay_max: Micros, lost: f64) -> WorkloadOptions {
    WorkloadOptions {
        pipeline_depth: 1,
        append_keys: 1,
        mixed_keys: 1,
        delay_min: WAY,
        delay_max,
        // Clients use TCP, so a message that the course would lose breaks the connection instead.
        request_loss: lost,
        answer_loss: lost,
        ..WorkloadOptions::default()
    }
}

fn options(servers: usize, is_unreliable: bool, log_bytes_max: u64) -> Options {
    let (delay_max, lost) = if is_unreliable { (WAY + DELAY_MAX, LOST) } else { (WAY, 0.0) };
    // Tests with snapshots use small segments. A restarted leader can send all entries from the start of its
    // oldest segment, so with large segments it would send entries instead of a snapshot.
    let segment_bytes = if log_bytes_max == NO_SNAPSHOTS { 256 << 10 } else { 2 << 10 };
    Options {
        variation: 0,
        nodes: servers as u64,
        spares: 0,
        faults_last: Micros::MAX,
        network: NetworkOptions {
            delay_min: WAY,
            delay_max,
            delay_cap: delay_max,
            loss: lost,
            reorder: if is_unreliable { 1.0 } else { 0.0 },
            ..NetworkOptions::default()
        },
        host: HostOptions {
            sync_min: SYNC,
            sync_max: SYNC,
            sync_slow: SYNC,
            wake_min: WAKE,
            wake_max: WAKE,
            clock_offset_ms: 500,
            crash_is_power: 0.5,
            segment_bytes,
            log_bytes_max,
            log_memory_bytes: LOG_MEMORY_BYTES,
            snapshot_chunk_bytes: SNAPSHOT_CHUNK_BYTES_MAX,
            check_interval_ms: CHECK_INTERVAL_MS,
            snapshot_chunks_per_second: 100,
            prepares_segments: true,
            gateway_ttl_ms: 60_000,
            ..HostOptions::default()
        },
        faults: FaultOptions::default(),
        workload: workload(delay_max, lost),
    }
}

impl Service {
    /// Starts new servers and waits for a leader.
    pub fn new(servers: usize, is_unreliable: bool, seed: u64) -> Result<Self, Violation> {
        Self::of_logs(servers, is_unreliable, None, seed)
    }

    /// Starts new servers and waits for a leader. With limits, the servers take snapshots.
    pub(crate) fn of_logs(
        servers: usize,
        is_unreliable: bool,
        log_limits: Option<LogLimits>,
        seed: u64,
    ) -> Result<Self, Violation> {
        let log_bytes_max = log_limits.map_or(NO_SNAPSHOTS, |limits| limits.log_bytes_max);
        Self::under(options(servers, is_unreliable, log_bytes_max), log_limits, seed)
    }

    /// A cluster without faults, with changed options of the servers.
    pub fn on_hosts(
        servers: usize,
        seed: u64,
        change: impl FnOnce(&mut HostOptions),
    ) -> Result<Self, Violation> {
        let mut options = options(servers, false, NO_SNAPSHOTS);
        change(&mut options.host);
        let log_bytes_max = options.host.log_bytes_max;
        let limits = LogLimits { log_bytes_max, lab: u64::MAX, ours: u64::MAX, ever: u64::MAX };
        Self::under(options, Some(limits), seed)
    }

    fn under(options: Options, log_limits: Option<LogLimits>, seed: u64) -> Result<Self, Violation> {
        let mut prng = Prng::new(seed);
        let world = World::new(options, &mut prng, Trace::default());
        let mut service =
            Self { world, prng, tokens: 0, log_limits, longest_log: Cell::new(0), longest_seen: 0 };
        service.until("a first leader", 10 * SECOND, |world| ready_leader(world).is_some())?;
        Ok(service)
    }

    pub fn now(&self) -> Micros {
        self.world.now()
    }

    // --- time ---

    pub fn run_for(&mut self, time: Micros) -> Result<(), Violation> {
        self.run_until(self.now() + time, |_| false).map(|_| ())
    }

    /// Runs the simulation, and measures the logs after each event.
    fn run_until(&mut self, until: Micros, is_so: impl Fn(&World) -> bool) -> Result<bool, Violation> {
        let is_watched = self.log_limits.is_some();
        let longest = &self.longest_log;
        self.world.run_until(until, |world| {
            if is_watched {
                longest.set(longest.get().max(longest_log(world)));
            }
            is_so(world)
        })
    }

    /// Waits at most `time` until `is_so` holds, and returns how long the wait took.
    pub fn until(
        &mut self,
        what: &str,
        time: Micros,
        is_so: impl Fn(&World) -> bool,
    ) -> Result<Micros, Violation> {
        let began = self.now();
        let is_so_already = is_so(&self.world);
        if is_so_already || self.run_until(began + time, is_so)? {
            return Ok(self.now() - began);
        }
        failed(format!("{what}: not within {:.1} s", time as f64 / SECOND as f64))
    }

    // --- servers ---

    /// A leader that has committed an entry of its term; if there are several, that of the latest term.
    pub fn leader(&mut self) -> Result<HostIndex, Violation> {
        self.until("a leader", 5 * SECOND, |world| ready_leader(world).is_some())?;
        Ok(ready_leader(&self.world).expect("it has just been found"))
    }

    /// Partitions the network: servers with different values in `group_of` cannot reach each other. Clients
    /// reach all servers.
    pub fn partition(&mut self, group_of: &[usize]) {
        self.world.invariants.steady.disturbed();
        let opened = self.world.network.cut(|from, to| group_of[from] != group_of[to]);
        self.world.announce_links(&opened);
    }

    pub fn heal(&mut self) {
        let group_of = vec![0; self.world.hosts.len()];
        self.partition(&group_of);
    }

    pub fn stop(&mut self, host: HostIndex, power: bool) {
        self.world.crash(host, power);
    }

    pub fn start(&mut self, host: HostIndex) {
        self.world.schedule.after(0, SimEvent::Start { host });
    }

    // --- clients ---

    /// Adds a Clerk that knows only `servers`.
    pub fn clerk(&mut self, servers: &[HostIndex]) -> ClientIndex {
        let client = self.world.clients.len();
        let clerk = ClerkClient::scripted(client, &self.world.options, servers, self.prng.fork());
        self.world.clients.push(Client::Clerk(Box::new(clerk)));
        client
    }

    pub fn clerk_of_all(&mut self) -> ClientIndex {
        let all: Vec<HostIndex> = (0..self.world.hosts.len()).collect();
        self.clerk(&all)
    }

    /// Adds a client without a Clerk. The client connects to the server of its first `submit`.
    pub(crate) fn plain(&mut self) -> ClientIndex {
        let client = self.world.clients.len();
        let plain = PipelinedClient::new(client, &self.world.options, self.prng.fork());
        self.world.clients.push(Client::Pipelined(plain));
        client
    }

    /// A unique value.
    pub(crate) fn token(&mut self, client: ClientIndex) -> Bytes {
        self.tokens += 1;
        Bytes::from(format!("{client}.{};", self.tokens))
    }

    /// An append of a new token.
    pub fn append(&mut self, client: ClientIndex) -> Action {
        Action::Append { value: self.token(client) }
    }

    /// Gives calls to a Clerk, which makes them one after the other.
    pub fn queue_calls(&mut self, client: ClientIndex, calls: impl IntoIterator<Item = (Bytes, Action)>) {
        if let Client::Clerk(clerk) = &mut self.world.clients[client] {
            clerk.script().extend(calls);
        }
        self.world.client_wakes(client);
    }

    /// Drops the calls that a Clerk has not started yet.
    pub fn stop_calls(&mut self, client: ClientIndex) {
        if let Client::Clerk(clerk) = &mut self.world.clients[client] {
            clerk.script().clear();
        }
    }

    pub(crate) fn submit(&mut self, client: ClientIndex, host: HostIndex, key: Bytes, action: Action) {
        self.world.with_client(client, |client, world| {
            if let Client::Pipelined(plain) = client {
                plain.submit(world, host, key, action);
            }
        });
    }

    /// Waits until these clients have finished. Returns how long it took.
    pub fn finish(&mut self, clients: &[ClientIndex], within: Micros) -> Result<Micros, Violation> {
        self.until("the end of all calls", within, |world| {
            clients.iter().all(|client| is_done(&world.clients[*client]))
        })
    }

    /// Makes one call and waits for its outcome.
    pub fn call(&mut self, client: ClientIndex, key: Bytes, action: Action) -> Result<Outcome, Violation> {
        self.queue_calls(client, [(key, action)]);
        self.finish(&[client], 10 * SECOND)?;
        let latest = self.operations().iter().rev().find(|operation| operation.client == client as u32);
        Ok(latest.map_or(Outcome::Unknown, |operation| operation.outcome.clone()))
    }

    pub(crate) fn is_idle(&self, client: ClientIndex) -> bool {
        is_done(&self.world.clients[client])
    }

    pub fn operations(&self) -> &[Operation] {
        self.world.history().operations()
    }

    // --- snapshots ---

    /// Measures the logs, as the course does at this point.
    pub(crate) fn look_at_logs(&mut self) {
        self.longest_seen = self.longest_seen.max(longest_log(&self.world));
    }

    pub(crate) fn largest_snapshot(&self) -> u64 {
        let sizes = self.world.hosts.iter().flat_map(|host| {
            let snapshots = snapshot::list(&host.disk).unwrap_or_default();
            let content = |position| host.disk.content(&snapshot::file_name(position));
            snapshots.into_iter().filter_map(content).map(|content| content.len() as u64)
        });
        sizes.max().unwrap_or_default()
    }

    pub fn raft(&self, host: HostIndex) -> Option<&Node> {
        self.world.hosts[host].raft()
    }

    // --- the end ---

    /// All servers must reach the same state under one leader, and everything that the clients saw is
    /// checked: exactly once, order, linearizability. Every call of a Clerk must have succeeded.
    pub fn check(mut self, mut list: Vec<Figure>) -> Result<Figures, Violation> {
        match self.log_limits {
            Some(LogLimits { lab, ours, ever, .. }) => {
                self.look_at_logs();
                list.push(Figure::new("log when the course checks, bytes", self.longest_seen, lab, ours));
                list.push(Figure::of_ours("longest log at any time, bytes", self.longest_log.get(), ever));
            }
            None => demand(self.largest_snapshot() == 0, || "there is an unexpected snapshot".to_owned())?,
        }
        self.world.phase = Phase::Draining;
        self.world.converge()?;
        let clerks = self.operations().iter().filter(|operation| operation.connection == 0);
        let open = clerks.filter(|operation| !operation.is_complete()).count();
        demand(open == 0, || format!("{open} calls of Clerks have no certain outcome"))?;
        self.world.judge()?;
        Ok(Figures { list, took: self.now() })
    }
}

fn is_done(client: &Client) -> bool {
    client.is_idle() && !matches!(client, Client::Clerk(clerk) if clerk.has_script())
}

fn ready_leader(world: &World) -> Option<HostIndex> {
    let leads = |host: usize| {
        let node = world.hosts[host].raft()?;
        (node.role() == Role::Leader && node.is_leader_ready()).then(|| (node.term(), host))
    };
    (0..world.hosts.len()).filter_map(leads).max().map(|(_, host)| host)
}

/// The largest size, among all servers, of the log records that no snapshot covers.
fn longest_log(world: &World) -> u64 {
    let processes = world.hosts.iter().filter_map(|host| host.process.as_ref());
    processes.map(|process| process.wal.log_bytes()).max().unwrap_or_default()
}
