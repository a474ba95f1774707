//! Draws the options of a seed as a *swarm*: some faults are off and others are frequent, so that rare
//! combinations occur.

use quorate_replica::cluster::checks::CHECK_INTERVAL_MS;
use quorate_replica::replica::LOG_MEMORY_BYTES;

use crate::checks::degraded_servers::Degradation;
use crate::run::flags::Flags;
use crate::run::options::{
    FaultOptions, HostOptions, NO_SNAPSHOTS, NetworkOptions, Options, WorkloadOptions,
};
use crate::world::prng::Prng;
use crate::world::schedule::{MS, Micros, SECOND};

/// The shortest fault phase, in seconds. With the 3 s after the faults, a run lasts at least 30 s.
const FAULTS_LAST_MIN: u64 = 27;

/// Constants from which further random streams are derived.
const COPIES: u64 = 0x636f_7069_6573;
const CHECKS: u64 = 0x6368_6563_6b73;
const MEMBERS: u64 = 0x6d65_6d62_6572;
const LEAVES: u64 = 0x6c65_6176_6573;
const FORGETS: u64 = 0x666f_7267_6574;
const REGULARS: u64 = 0x7265_6775_6C61;
const EXTENSIONS: u64 = 0x6578_7465_6e73;
const RELAYED: u64 = 0x7265_6c61_7965;
const KNOWN_REPLIES: u64 = 0x6b6e_6f77_6e21;
const VISITORS: u64 = 0x7669_7369_7421;
const TRANSACTIONS: u64 = 0x7472_616e_7361;
const GUESTS: u64 = 0x6775_6573_7473;
const MEMORY: u64 = 0x6d65_6d6f_7279;
const THREADS: u64 = 0x7468_7265_6164;
const LINKS: u64 = 0x6c69_6e6b_7321;
const DEGRADATIONS: u64 = 0x6169_6c6d_656e;
const ZONES: u64 = 0x7a6f_6e65_7321;

impl Options {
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
                let choice = ailments.index(Degradation::ALL.len());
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
        options.workload.extensions = Prng::new(prng.clone().draw() ^ EXTENSIONS).chance(0.5);
        options.workload.relayed = Prng::new(prng.clone().draw() ^ RELAYED).below(3) as u32;
        options.workload.known_replies = Prng::new(prng.clone().draw() ^ KNOWN_REPLIES).below(2) as u32;
        options.workload.guests = Prng::new(prng.clone().draw() ^ GUESTS).below(3) as u32;
        let forgets = &mut Prng::new(prng.clone().draw() ^ FORGETS);
        (options.host.log_memory_bytes, options.faults.flags.log_grows) =
            (log_memory(forgets), forgets.chance(0.4));
        let links = &mut Prng::new(prng.clone().draw() ^ LINKS);
        if links.chance(0.05) {
            options.slow_down_links(links);
        }
        let zones = &mut Prng::new(prng.clone().draw() ^ ZONES);
        options.faults.flags.leader_zone = !calm && zones.chance(0.15);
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

/// Draws `log_memory_bytes`: nothing, a little, or more than a run needs.
fn log_memory(prng: &mut Prng) -> u64 {
    match prng.below(4) {
        0 => 0,
        1 | 2 => prng.between(0, 4_000),
        _ => LOG_MEMORY_BYTES,
    }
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
            ..Self::default()
        }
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
            lost: if prng.chance(0.85) { 0 } else { prng.between(0, nodes / 2) },
            clients_first: sometimes(prng, 0.7, 0.5),
            flags: Flags::swarm(prng),
            ..Self::default()
        }
    }
}

impl WorkloadOptions {
    fn swarm(prng: &mut Prng) -> Self {
        let delay_min = prng.between(20, 300);
        Self {
            clerks: prng.between(2, 6) as u32,
            pipelined_clients: prng.between(0, 4) as u32,
            pipeline_depth: prng.between(1, 24) as u32,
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
            ..Self::default()
        }
    }
}
