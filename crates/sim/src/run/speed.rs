//! Measures the speed of the simulator with one fixed set of options: average values of the options that
//! seeds draw, with all faults and checks. The caller measures the real time.

use std::cell::Cell;

use quorate_replica::cluster::checks::CHECK_INTERVAL_MS;
use quorate_replica::replica::LOG_MEMORY_BYTES;

use crate::report::trace::Trace;
use crate::run::options::{
    FaultOptions, HostOptions, NO_SNAPSHOTS, NetworkOptions, Options, WorkloadOptions,
};
use crate::run::{Report, run_watched};
use crate::world::World;
use crate::world::host::Host;
use crate::world::prng::Prng;
use crate::world::schedule::{MS, Micros, SECOND};

const FAULTS_LAST: Micros = 60 * SECOND;

/// The fewest operations that five Clerks must complete per simulated second without an active fault.
/// Otherwise an idle simulation would count as a fast one.
pub const CALM_OPERATIONS_A_SECOND_MIN: f64 = 50.0;

/// The fixed options of the measurement, with five servers and five Clerks.
pub fn setting() -> Options {
    Options {
        variation: 0,
        nodes: 5,
        spares: 0,
        faults_last: FAULTS_LAST,
        network: NetworkOptions {
            delay_min: 500,
            delay_max: 1_500,
            tail: 0.002,
            delay_cap: 1_500 * MS,
            loss: 0.005,
            duplication: 0.01,
            reorder: 0.02,
            corruption: 0.000_5,
        },
        host: HostOptions {
            sync_min: 1_000,
            sync_max: 3_500,
            slow_sync: 0.001,
            sync_slow: 300 * MS,
            wake_min: 5,
            wake_max: 150,
            clock_offset_ms: 500,
            clock_drift_ppm: 10_000,
            crash_at_effect: 0.000_02,
            crash_is_power: 0.5,
            segment_bytes: 8 << 10,
            log_bytes_max: NO_SNAPSHOTS,
            history_bytes_max: 12_000,
            log_memory_bytes: LOG_MEMORY_BYTES,
            snapshot_chunk_bytes: 1 << 10,
            check_interval_ms: CHECK_INTERVAL_MS,
            snapshot_chunks_per_second: 100,
            prepares_segments: true,
            gateway_ttl_ms: 60_000,
            ..HostOptions::default()
        },
        faults: faults(),
        workload: WorkloadOptions {
            clerks: 5,
            think_max: 60 * MS,
            append_keys: 2,
            mixed_keys: 2,
            impatient: 0.02,
            reads: 0.3,
            padding_max: 16,
            connection_cut: Some(8 * SECOND),
            delay_min: 160,
            delay_max: 1_200,
            ..WorkloadOptions::default()
        },
    }
}

fn faults() -> FaultOptions {
    FaultOptions {
        process_crash: Some(6 * SECOND),
        power_crash: Some(6 * SECOND),
        all_crash: Some(15 * SECOND),
        leader_crash: Some(8 * SECOND),
        pause: Some(6 * SECOND),
        partition: Some(5 * SECOND),
        link_reset: Some(3 * SECOND),
        clock_jump: Some(5 * SECOND),
        clock_jump_ms: 2_000,
        slow_disk: Some(8 * SECOND),
        lasts_min: 150 * MS,
        lasts_max: 2_500 * MS,
        crash_again: 0.1,
        ..FaultOptions::default()
    }
}

/// The part of the fault phase without an active fault, and the operations completed in it.
#[derive(Clone, Copy, Debug, Default)]
pub struct Calm {
    pub lasted: Micros,
    pub operations: usize,
}

impl Calm {
    pub fn a_second(&self) -> f64 {
        self.operations as f64 * SECOND as f64 / self.lasted.max(1) as f64
    }
}

pub fn run(seed: u64) -> (Report, Calm) {
    let meter = Meter::default();
    let report =
        run_watched(seed, setting(), &mut Prng::new(seed), Trace::default(), |world| meter.watch(world));
    (report, meter.calm.get())
}

/// Looks at the world after each event, and adds up the time between consecutive events at which no fault was
/// active.
#[derive(Default)]
struct Meter {
    calm: Cell<Calm>,
    before: Cell<(Micros, usize, bool)>,
}

impl Meter {
    fn watch(&self, world: &World) {
        let (now, completed, is_calm) = (world.now(), world.history().completed(), is_calm(world));
        let (last, completed_before, was_calm) = self.before.replace((now, completed, is_calm));
        if was_calm && is_calm {
            let Calm { lasted, operations } = self.calm.get();
            let operations = operations + completed - completed_before;
            self.calm.set(Calm { lasted: lasted + now - last, operations });
        }
    }
}

/// Whether every server runs on a healthy disk and every link is open. Messages can still be late, lost or
/// duplicated, and the effects of an earlier fault, such as an election, may not be over.
fn is_calm(world: &World) -> bool {
    let now = world.now();
    let is_well = |host: &Host| host.process.is_some() && host.asleep_until <= now && host.slow_until <= now;
    world.hosts.iter().all(is_well) && world.network.is_whole()
}
