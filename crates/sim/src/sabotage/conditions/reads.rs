//! Conditions in which a read can be stale.

use super::light;
use crate::run::options::{FaultOptions, Options};
use crate::world::prng::Prng;
use crate::world::schedule::{MS, SECOND};

/// Clients that only read, while leaders are cut off for longer than an election takes.
pub(in crate::sabotage) fn reads(options: &mut Options, prng: &mut Prng) {
    light(options, prng);
    options.nodes = if prng.chance(0.7) { 3 } else { 5 };
    options.faults = FaultOptions {
        partition: Some(prng.between(1_500, 3_000) * MS),
        pause: if prng.chance(0.5) { Some(3 * SECOND) } else { None },
        clients_first: 0.5,
        lasts_min: 700 * MS,
        lasts_max: 1_500 * MS,
        ..FaultOptions::default()
    };
    options.network = options.network.without_faults();
    options.workload.think_max = 20 * MS;
    options.workload.readers = 3;
    options.workload.clerks = 5;
    options.workload.pipelined_clients = 0;
    options.workload.append_keys = 1;
    options.workload.mixed_keys = 1;
}

/// Clients that only read, while many messages between servers are late by about the length of an election,
/// and links are cut in single directions. A leader may be replaced without noticing it.
pub(in crate::sabotage) fn late_reads(options: &mut Options, prng: &mut Prng) {
    reads(options, prng);
    options.nodes = 3;
    options.faults_last = 30 * SECOND;
    options.faults.partition = Some(prng.between(900, 1_500) * MS);
    options.faults.odd_cuts = 1.0;
    options.faults.lasts_min = 400 * MS;
    options.faults.lasts_max = 800 * MS;
    options.faults.pause = None;
    options.network.delay_min = 200;
    options.network.delay_max = 800;
    options.network.tail = 0.5;
    options.network.delay_cap = prng.between(400, 900) * MS;
    options.network.reorder = 1.0;
    options.workload.readers = 9;
    options.workload.clerks = 12;
}

/// Processes that live for a short time and receive late messages that were meant for the previous process.
pub(in crate::sabotage) fn short_lives(options: &mut Options, prng: &mut Prng) {
    late_reads(options, prng);
    options.faults.partition = None;
    options.faults_last = 15 * SECOND;
    options.faults.process_crash = Some(prng.between(100, 200) * MS);
    options.faults.crash_again = 0.3;
    (options.faults.lasts_min, options.faults.lasts_max) = (MS, 5 * MS);
    options.network.delay_cap = 120 * MS;
    // Otherwise, no client would return to a server that has restarted.
    options.workload.connection_cut = Some(5 * MS);
}

/// Five servers, so that a leader can be cut off together with a follower at which clients read.
pub(in crate::sabotage) fn reads_in_a_minority(options: &mut Options, prng: &mut Prng) {
    reads(options, prng);
    options.nodes = 5;
    options.faults_last = 30 * SECOND;
    (options.workload.readers, options.workload.clerks) = (9, 12);
}
