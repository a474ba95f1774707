//! The conditions for bugs with writes that crash servers or take long.

use super::conditions::{light, long_replay, plain_clients};
use crate::checks::degraded_servers::Degradation;
use crate::run::options::{FaultOptions, NO_SNAPSHOTS, Options};
use crate::world::poison::Poison;
use crate::world::prng::Prng;
use crate::world::schedule::{MS, SECOND};

/// Some writes crash the servers with little memory. One server has enough memory.
pub(super) fn poison_for_some(options: &mut Options, prng: &mut Prng) {
    light(options, prng);
    options.nodes = 3;
    options.faults = FaultOptions {
        process_crash: Some(prng.between(1, 4) * SECOND),
        leader_crash: Some(prng.between(2, 6) * SECOND),
        lasts_min: 10 * MS,
        lasts_max: 500 * MS,
        ..FaultOptions::default()
    };
    // The other workloads would report an error reply as a bug.
    plain_clients(options);
    let from = prng.between(20, 200);
    options.faults.flags.poison =
        Some(Poison { from, to: from + 100, every: 50, blocks: false, spares_from: 3 });
}

/// Some writes crash every server, and the entries with these writes also hold writes of other clients.
pub(super) fn poison_for_all(options: &mut Options, prng: &mut Prng) {
    poison_for_some(options, prng);
    options.workload.pipelined_clients = 6;
    if let Some(poison) = &mut options.faults.flags.poison {
        (poison.spares_from, poison.every) = (u64::MAX, 4);
    }
}

/// Like [`poison_for_some`], with short logs and long losses of power. So the server with enough memory can
/// need a snapshot, and cannot promise to skip a write.
pub(super) fn poison_and_short_logs(options: &mut Options, prng: &mut Prng) {
    poison_for_some(options, prng);
    (options.faults.process_crash, options.faults.leader_crash) = (None, None);
    (options.faults.power_crash, options.faults_last) = (Some(4 * SECOND), 8 * SECOND);
    (options.faults.lasts_min, options.faults.lasts_max) = (3 * SECOND, 5 * SECOND);
    (options.host.log_bytes_max, options.host.log_tail_bytes, options.network.loss) = (2_000, 0, 0.0);
    options.faults.flags.poison.iter_mut().for_each(|it| (it.from, it.to, it.every) = (200, 204, 2));
}

/// Like [`poison_and_short_logs`], and a bit flips in the snapshot of the leader.
pub(super) fn poison_and_damage(options: &mut Options, prng: &mut Prng) {
    poison_and_short_logs(options, prng);
    (options.faults.rot, options.faults.flags.rot_hits_leader) = (Some(100 * MS), true);
    options.faults.flags.log_grows = prng.chance(0.5);
}

/// Some writes crash every server, and one server never returns, so the operator must decide to skip those
/// writes.
pub(super) fn poison_and_loss(options: &mut Options, prng: &mut Prng) {
    poison_for_some(options, prng);
    options.faults.lost = 1;
    options.faults.flags.poison.iter_mut().for_each(|poison| poison.spares_from = u64::MAX);
}

/// A client runs scripts that take longer than an election timeout.
pub(super) fn very_long_scripts(options: &mut Options, prng: &mut Prng) {
    long_scripts(options, prng);
    options.host.script_lasts = prng.between(300, 1_400) * MS;
    // After the final loss of power, the slowest server must replay all scripts within the usual time limit.
    // One client and a short run keep their total time below that limit.
    (options.workload.transactions, options.faults_last) = (1, SECOND);
}

/// Many clients run scripts that take as long as is allowed. These scripts must not cause a failover.
pub(super) fn long_scripts(options: &mut Options, _: &mut Prng) {
    *options = options.without_faults();
    options.nodes = 3;
    options.faults_last = 10 * SECOND;
    options.host.script_lasts = 100 * MS;
    plain_clients(options);
    // Together, these scripts outlast the longest time for which a busy server sends keepalives.
    options.workload.transactions = 60;
    options.workload.clerks = 1;
    options.workload.pipelined_clients = 0;
}

/// The scripts are so slow that six of them in one step outlast the keepalives.
pub(super) fn longer_scripts(options: &mut Options, prng: &mut Prng) {
    long_scripts(options, prng);
    options.host.script_lasts = 600 * MS;
    options.workload.transactions = 40;
}

/// Some writes crash every server. Later, new servers join, and get the log from the leader's disk.
pub(super) fn poison_on_disk(options: &mut Options, prng: &mut Prng) {
    poison_for_some(options, prng);
    options.faults.flags.poison.iter_mut().for_each(|poison| poison.spares_from = 4);
    (options.spares, options.faults.change) = (2, Some(3 * SECOND));
    (options.host.log_bytes_max, options.host.log_memory_bytes) = (NO_SNAPSHOTS, 0);
}

/// Large writes on slow links, without another reason for an election.
pub(super) fn slow_links(options: &mut Options, prng: &mut Prng) {
    *options = options.without_faults();
    options.nodes = options.nodes.clamp(3, 5);
    options.slow_down_links(prng);
}

/// A busy application, while servers are cut off for longer than the time limit of a request.
pub(super) fn neighbours(options: &mut Options, prng: &mut Prng) {
    *options = options.without_faults();
    options.nodes = 3;
    options.faults_last = 12 * SECOND;
    options.faults.partition = Some(3 * SECOND);
    options.faults.lasts_max = 7 * SECOND;
    options.faults.lasts_min = prng.between(1, 6) * SECOND;
    options.workload.neighbours = true;
    options.workload.pipelined_clients = 3;
    options.workload.pipeline_depth = 24;
}

/// The bound for the work in flight is so low that every script counts as slow.
pub(super) fn slow_scripts(options: &mut Options, prng: &mut Prng) {
    neighbours(options, prng);
    options.host.script_lasts = MS;
    options.workload.transactions = 6;
}

/// Slow servers that crash, and then have a backlog.
pub(super) fn slow_starters(options: &mut Options, prng: &mut Prng) {
    neighbours(options, prng);
    options.faults_last = 30 * SECOND;
    options.faults.partition = Some(6 * SECOND);
    options.faults.process_crash = Some(6 * SECOND);
    options.faults.flags.append_bytes_max = Some(1);
    options.faults.slow_node = Some(2 * SECOND);
    options.host.log_bytes_max = NO_SNAPSHOTS;
    options.host.log_memory_bytes = 2_000;
    options.host.script_lasts = MS;
}

/// A rolling restart under full load: each server applies small entries without a pause.
pub(super) fn restarts_at_full_load(options: &mut Options, prng: &mut Prng) {
    long_replay(options, prng);
    options.faults_last = 2 * SECOND;
    options.host.script_lasts = MS;
    options.host.log_memory_bytes = NO_SNAPSHOTS;
    options.workload.neighbours = true;
    options.workload.clerks = 3;
    options.workload.pipelined_clients = 0;
    options.workload.transactions = 16;
    options.workload.think_max = 300 * MS;
}

/// Like [`restarts_at_full_load`], with more clients. The writes that wait for the pace then add up to
/// entries that take long.
pub(super) fn restarts_with_large_batches(options: &mut Options, prng: &mut Prng) {
    restarts_at_full_load(options, prng);
    options.workload.transactions = 24;
}

/// The load of [`restarts_at_full_load`], beside a child that is half as fast.
pub(super) fn slow_child(options: &mut Options, prng: &mut Prng) {
    restarts_at_full_load(options, prng);
    options.faults.ailment = Some(Degradation::SlowChild);
}
