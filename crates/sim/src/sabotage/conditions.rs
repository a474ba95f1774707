//! The conditions under which each deliberate bug can show. Each function changes a seed's options, and its
//! comment describes the resulting runs.

mod clients;
mod clocks;
mod logs;
mod reads;
mod upgrades;

use quorate_replica::replica::LOG_MEMORY_BYTES;

use crate::checks::degraded_servers::Degradation;
use crate::run::flags::Flags;
use crate::run::options::{FaultOptions, NO_SNAPSHOTS, Options};
use crate::world::prng::Prng;
use crate::world::schedule::{MS, SECOND};

pub(super) use clients::*;
pub(super) use clocks::*;
pub(super) use logs::*;
pub(super) use reads::*;
pub(super) use upgrades::*;

/// Fewer clients and less time than in a normal run: most bugs show early or never.
pub(super) fn light(options: &mut Options, prng: &mut Prng) {
    options.faults_last = 15 * SECOND;
    options.workload.clerks = prng.between(2, 4) as u32;
    options.workload.pipelined_clients = prng.between(0, 2) as u32;
    options.workload.pipeline_depth = prng.between(1, 8) as u32;
    options.workload.padding_max = options.workload.padding_max.min(200);
    (options.host.log_memory_bytes, options.faults.flags.log_grows) = (LOG_MEMORY_BYTES, false);
}

/// Conditions with so few operations that almost only consensus is active.
fn quiet(options: &mut Options) {
    options.workload.clerks = 2;
    options.workload.pipelined_clients = 0;
    options.workload.think_max = 100 * MS;
}

/// No transactions, guests, relays or Redis clients.
pub(super) fn plain_clients(options: &mut Options) {
    let workload = &mut options.workload;
    (workload.transactions, workload.visitors, workload.regulars, workload.relayed, workload.guests) =
        (0, 0, 0, 0, 0);
    workload.known_replies = 0;
}

/// Clusters in which two servers are no majority.
pub(super) fn large(options: &mut Options, prng: &mut Prng) {
    light(options, prng);
    options.nodes = if prng.chance(0.5) { 5 } else { 7 };
}

/// Many leader changes.
pub(super) fn elections(options: &mut Options, prng: &mut Prng) {
    light(options, prng);
    if options.nodes == 1 {
        options.nodes = 3;
    }
    options.faults.leader_crash = Some(prng.between(300, 2_000) * MS);
    options.faults.partition = Some(prng.between(300, 3_000) * MS);
    options.faults.lasts_min = 10 * MS;
    options.faults.lasts_max = prng.between(100, 2_000) * MS;
}

/// Figure 8 of the Raft paper: leaders die before their entry is on all servers, and lead again later.
/// Entries are sent one per message and are slow, so an entry of an old term can arrive without the entry of
/// the new term.
pub(super) fn figure_eight(options: &mut Options, prng: &mut Prng) {
    elections(options, prng);
    quiet(options);
    options.nodes = 3;
    options.faults_last = 90 * SECOND;
    options.faults = FaultOptions {
        leader_crash: Some(prng.between(300, 900) * MS),
        partition: Some(prng.between(300, 1_000) * MS),
        odd_cuts: 0.3,
        lasts_min: 50 * MS,
        lasts_max: prng.between(100, 900) * MS,
        ..FaultOptions::default()
    };
    options.faults.flags.append_bytes_max = Some(1);
    options.host.sync_min = prng.between(1, 4) * MS;
    options.host.sync_max = options.host.sync_min + prng.between(1, 4) * MS;
    options.network.delay_min = prng.between(20, 50) * MS;
    options.network.delay_max = options.network.delay_min + prng.between(5, 40) * MS;
    options.network.tail = 0.05;
    // Each state check and each keepalive of a server is an entry. With these delays, such an entry would
    // always be in flight, and no two servers would have the same log.
    options.host.check_interval_ms = 10_000;
    options.host.gateway_ttl_ms = 60_000;
}

/// Messages are slow, overtake each other and arrive late.
pub(super) fn late_messages(options: &mut Options, prng: &mut Prng) {
    elections(options, prng);
    options.network.tail = 0.2;
    options.network.delay_cap = prng.between(300, 4_000) * MS;
    options.network.reorder = 0.5;
    options.network.duplication = 0.2;
}

/// Leaders lose entries that they have sent but not synced, lead again, and receive late acknowledgements for
/// them.
pub(super) fn late_acknowledgements(options: &mut Options, prng: &mut Prng) {
    late_messages(options, prng);
    quiet(options);
    options.nodes = 5;
    options.faults_last = 30 * SECOND;
    options.faults.leader_crash = Some(prng.between(300, 1_000) * MS);
    options.faults.partition = Some(prng.between(300, 1_500) * MS);
    options.faults.lasts_max = prng.between(50, 1_000) * MS;
    options.host.sync_max = prng.between(5, 100) * MS;
    options.host.slow_sync = 0.2;
    options.network.tail = 0.35;
    options.network.reorder = 0.8;
}

/// One of several servers has bad memory.
pub(super) fn bad_memory(options: &mut Options, prng: &mut Prng) {
    elections(options, prng);
    options.faults.flags.impossible_values = 0.01;
}

/// Slow disks and power losses.
pub(super) fn slow_disks(options: &mut Options, prng: &mut Prng) {
    elections(options, prng);
    options.host.sync_max = prng.between(5, 60) * MS;
    options.host.slow_sync = 0.05;
    options.faults.power_crash = Some(prng.between(500, 3_000) * MS);
}

/// No faults, and no reason for an election.
fn calm(options: &mut Options, prng: &mut Prng) {
    light(options, prng);
    *options = options.without_faults();
    options.nodes = if prng.chance(0.7) { 3 } else { 5 };
}

/// No faults, and several servers in the zone for leaders.
pub(super) fn leader_zone(options: &mut Options, prng: &mut Prng) {
    calm(options, prng);
    quiet(options);
    options.faults_last = 30 * SECOND;
    options.faults.flags.leader_zone = true;
}

/// The only fault: on some disks a sync takes longer than an election timeout.
pub(super) fn slow_syncs(options: &mut Options, prng: &mut Prng) {
    calm(options, prng);
    options.faults.slow_disk = Some(prng.between(500, 2_000) * MS);
    options.faults.lasts_min = SECOND;
    options.faults.lasts_max = 4 * SECOND;
    options.host.sync_slow = prng.between(500, 1_500) * MS;
}

/// The leader is so busy that five of its ticks take about as long as an election timeout. Its clients cause
/// few messages to the followers.
pub(super) fn busy_leader(options: &mut Options, prng: &mut Prng) {
    calm(options, prng);
    quiet(options);
    options.workload.think_max = 3 * SECOND;
    options.host.leader_tick_delay = prng.between(50, 120) * MS;
}

/// A cluster of one server, whose disk needs longer than a tick.
pub(super) fn alone(options: &mut Options, prng: &mut Prng) {
    calm(options, prng);
    options.nodes = 1;
    options.host.sync_min = prng.between(15, 30) * MS;
    options.host.sync_max = options.host.sync_min + 20 * MS;
}

/// Leaders die, and storing a vote takes about as long as an election.
pub(super) fn slow_votes(options: &mut Options, prng: &mut Prng) {
    calm(options, prng);
    options.faults.leader_crash = Some(prng.between(3_000, 6_000) * MS);
    options.faults.lasts_min = 300 * MS;
    options.faults.lasts_max = SECOND;
    options.host.sync_min = prng.between(250, 300) * MS;
    options.host.sync_max = options.host.sync_min + 20 * MS;
}

/// The only fault: a link breaks now and then, and works again.
pub(super) fn broken_ways(options: &mut Options, prng: &mut Prng) {
    calm(options, prng);
    options.faults.link_reset = Some(4 * SECOND);
}

/// All servers start at the same time, at the same speed, and reply slowly. So votes split, and only random
/// timeouts help.
pub(super) fn same_start(options: &mut Options, prng: &mut Prng) {
    light(options, prng);
    options.nodes = 3;
    options.faults_last = 5 * SECOND;
    options.host.clock_drift_ppm = 0;
    options.host.sync_min = 5 * MS;
    options.host.sync_max = 8 * MS;
    options.faults.all_crash = Some(2 * SECOND);
    (options.faults.lasts_min, options.faults.lasts_max) = (100 * MS, 100 * MS);
    options.faults.flags.election_ticks = Some((25, 26));
}

/// Some servers never return, and the others must manage without them.
pub(super) fn lost_servers(options: &mut Options, prng: &mut Prng) {
    elections(options, prng);
    quiet(options);
    options.faults.lost = options.nodes / 2;
    options.faults_last = 10 * SECOND;
    options.faults.leader_crash = Some(prng.between(500, 1_500) * MS);
    options.faults.lasts_min = 300 * MS;
    options.faults.lasts_max = prng.between(1_000, 3_000) * MS;
    options.host.sync_min = prng.between(20, 60) * MS;
    options.host.sync_max = prng.between(60, 150) * MS;
    options.network.delay_max = prng.between(5, 60) * MS;
    // With a short TTL, the servers write keepalives faster than these disks sync. An entry would always be
    // in flight, and the final comparison of the servers could never begin.
    options.host.gateway_ttl_ms = 60_000;
}

/// Small segments, and power losses during any disk operation.
pub(super) fn power_cuts(options: &mut Options, prng: &mut Prng) {
    light(options, prng);
    options.host.segment_bytes = 1 << 10;
    options.host.crash_at_effect = 0.000_5;
    options.faults.power_crash = Some(prng.between(300, 1_500) * MS);
    options.faults.process_crash = Some(prng.between(500, 2_000) * MS);
    options.faults.all_crash = Some(prng.between(2_000, 5_000) * MS);
    options.faults.lasts_min = MS;
    options.faults.lasts_max = prng.between(20, 300) * MS;
}

/// Failing syncs, followed by power losses.
pub(super) fn failing_syncs(options: &mut Options, prng: &mut Prng) {
    power_cuts(options, prng);
    options.faults.sync_failure = Some(prng.between(200, 1_000) * MS);
}

/// A minority of the servers lose their data directories.
pub(super) fn wiped_directories(options: &mut Options, prng: &mut Prng) {
    elections(options, prng);
    options.faults.wipe = Some(prng.between(500, 2_000) * MS);
}

/// A minority of the servers start on older copies of their data directories.
pub(super) fn older_directories(options: &mut Options, prng: &mut Prng) {
    elections(options, prng);
    options.faults.put_back = Some(prng.between(500, 2_000) * MS);
}

/// Servers are asked to shut down, mostly the leader.
pub(super) fn leaving(options: &mut Options, prng: &mut Prng) {
    light(options, prng);
    if options.nodes == 1 {
        options.nodes = 3;
    }
    options.faults.leave = Some(prng.between(500, 2_000) * MS);
    options.faults.lasts_min = 10 * MS;
    options.faults.lasts_max = prng.between(100, 1_000) * MS;
}

/// Connections break, so commands are sent again.
pub(super) fn resends(options: &mut Options, prng: &mut Prng) {
    elections(options, prng);
    options.workload.clerks = 4;
    options.workload.reads = 0.05;
    options.workload.connection_cut = Some(prng.between(200, 800) * MS);
}

/// Servers wait a long time for a leader, with commands that they sent to the previous leader.
pub(super) fn long_partitions(options: &mut Options, prng: &mut Prng) {
    elections(options, prng);
    options.workload.pipelined_clients = 3;
    options.workload.reads = 0.05;
    options.faults.partition = Some(4 * SECOND);
    options.faults.leader_crash = None;
    options.faults.lasts_min = 3 * SECOND;
    options.faults.lasts_max = 7 * SECOND;
}

/// Three servers, of which one is degraded, and no other faults.
fn ailing(options: &mut Options, ailment: Degradation) {
    *options = options.without_faults();
    options.nodes = 3;
    options.faults_last = 3 * SECOND;
    options.faults.ailment = Some(ailment);
    options.workload.operations_max = Some(20);
}

/// One server cannot reach another one.
pub(super) fn lost_name(options: &mut Options, _: &mut Prng) {
    ailing(options, Degradation::LostName);
}

/// The disk of the leader is full, and a server that it cannot reach restarts.
pub(super) fn full_disk_and_cut_link(options: &mut Options, _: &mut Prng) {
    ailing(options, Degradation::FullDiskAndCutLink);
}

/// One server has a smaller memory limit than the others, and another server restarts.
pub(super) fn little_memory(options: &mut Options, _: &mut Prng) {
    ailing(options, Degradation::LittleMemory);
}

/// One server has no memory left.
pub(super) fn no_memory_left(options: &mut Options, _: &mut Prng) {
    ailing(options, Degradation::NoMemoryLeft);
}

/// Servers that need snapshots, and have no room for them beside their state.
pub(super) fn no_room_for_snapshots(options: &mut Options, prng: &mut Prng) {
    snapshots(options, prng);
    options.faults.flags.restarts_for_snapshots = true;
}

/// Each server takes a long time to apply its log after a start.
pub(super) fn long_replay(options: &mut Options, _: &mut Prng) {
    ailing(options, Degradation::LongReplay);
    options.host.log_bytes_max = NO_SNAPSHOTS;
    options.faults_last = 8 * SECOND;
    options.workload.operations_max = None;
    options.workload.think_max = 10 * MS;
    options.workload.reads = 0.0;
}

/// Reads are so slow that a list of a few elements takes as long as a real list of a million.
pub(super) fn long_reads(options: &mut Options, prng: &mut Prng) {
    calm(options, prng);
    options.host.read_unit = 50 * MS;
    options.workload.transactions = 3;
}

/// Clocks are right, clients are idle most of the time, and leaders die.
pub(super) fn idle_clients(options: &mut Options, prng: &mut Prng) {
    calm(options, prng);
    options.faults.leader_crash = Some(prng.between(2_000, 4_000) * MS);
    options.faults.lasts_min = 300 * MS;
    options.faults.lasts_max = SECOND;
    options.host.clock_offset_ms = 0;
    options.host.clock_drift_ppm = 0;
    options.workload.think_max = 3 * SECOND;
}

/// Each boot of a server configures different limits for the state.
pub(super) fn different_flags(options: &mut Options, prng: &mut Prng) {
    light(options, prng);
    options.faults.flags.limits_differ = true;
}

/// Sets a memory limit. No server is degraded then, because the check of that fault expects every write to
/// be accepted.
fn limit_memory(options: &mut Options, bytes_max: u64) {
    options.faults.flags.memory_bytes_max = Some(bytes_max);
    options.faults.ailment = None;
}

/// Little memory, and a different limit on each server.
pub(super) fn short_memory(options: &mut Options, prng: &mut Prng) {
    elections(options, prng);
    options.workload.pipelined_clients = 2;
    options.workload.padding_max = 200;
    limit_memory(options, prng.between(3_000, 8_000));
}

/// Conditions with so little memory that keys are evicted all the time.
pub(super) fn evictions(options: &mut Options, prng: &mut Prng) {
    light(options, prng);
    options.workload.transactions = 4;
    options.workload.think_max = 20 * MS;
    limit_memory(options, prng.between(3_000, 8_000));
    options.faults.flags.evicts = true;
}

/// Databases with their own limits, whose policies change while their clients write quickly.
pub(super) fn tenants(options: &mut Options, prng: &mut Prng) {
    light(options, prng);
    (options.workload.tenants, options.workload.think_max) = (true, 5 * MS);
    (options.faults.flags.memory_bytes_max, options.faults.ailment) = (None, None);
    options.faults_last = 8 * SECOND;
}

/// Administrators who add and delete applications quickly.
pub(super) fn applications(options: &mut Options, prng: &mut Prng) {
    tenants(options, prng);
    (options.workload.tenants, options.workload.applications) = (false, true);
}

/// Searches between quick writes.
pub(super) fn searches(options: &mut Options, prng: &mut Prng) {
    tenants(options, prng);
    (options.workload.tenants, options.workload.searches) = (false, true);
}

/// Full disks, on one or several servers at a time, and leaders that die.
pub(super) fn full_disks(options: &mut Options, prng: &mut Prng) {
    elections(options, prng);
    options.faults.full_disk = Some(prng.between(500, 2_000) * MS);
    options.faults.process_crash = Some(prng.between(1_000, 4_000) * MS);
    options.faults.lasts_max = prng.between(500, 4_000) * MS;
    options.host.segment_bytes = 1 << 10;
    options.host.log_bytes_max = prng.between(2_000, 8_000);
    options.host.log_tail_bytes = prng.between(0, 2_000);
}

/// Leaders are cut off, and then have entries that later leaders replace. Their disks have room for a
/// snapshot, but not for the next part of the log.
pub(super) fn full_logs(options: &mut Options, prng: &mut Prng) {
    elections(options, prng);
    options.workload.pipelined_clients = 3;
    options.faults.leader_crash = None;
    options.faults.partition = Some(prng.between(500, 1_500) * MS);
    options.faults.full_disk = Some(prng.between(200, 800) * MS);
    options.faults.lasts_max = prng.between(1_000, 3_000) * MS;
    limit_memory(options, 4_000);
    options.host.segment_bytes = 4 << 10;
    options.host.log_bytes_max = prng.between(1_000, 4_000);
    options.host.log_tail_bytes = 0;
}

/// An import copies from a running source.
pub(super) fn imports(options: &mut Options, prng: &mut Prng) {
    elections(options, prng);
    options.workload.moves = true;
}

/// An archiver fetches the log while leaders change.
pub(super) fn archives(options: &mut Options, prng: &mut Prng) {
    elections(options, prng);
    options.workload.archives = true;
}

/// There is not enough memory for all writes. Clients retry their writes through other servers, because the
/// first server is cut off.
pub(super) fn refusals(options: &mut Options, prng: &mut Prng) {
    short_memory(options, prng);
    options.workload.relayed = 6;
    options.workload.connection_cut = Some(prng.between(100, 500) * MS);
    options.faults.partition = Some(prng.between(500, 1_500) * MS);
    options.faults.lasts_max = SECOND;
}

/// Servers take snapshots often and keep no entries behind them. So a server that was away briefly needs a
/// snapshot, which arrives in many pieces. Power can fail during any disk operation.
pub(super) fn snapshots(options: &mut Options, prng: &mut Prng) {
    power_cuts(options, prng);
    if options.nodes == 1 {
        options.nodes = 3;
    }
    options.host.log_bytes_max = prng.between(500, 4_000);
    options.host.log_tail_bytes = 0;
    options.host.snapshot_chunk_bytes = prng.between(100, 1_000) as usize;
    options.workload.think_max = options.workload.think_max.min(30 * MS);
    options.faults.partition = Some(prng.between(500, 3_000) * MS);
    options.faults.leader_crash = Some(prng.between(1_000, 4_000) * MS);
}

/// Servers shut down often, also while they write or receive a snapshot, and each log counts as long.
pub(super) fn last_snapshots(options: &mut Options, prng: &mut Prng) {
    snapshots(options, prng);
    options.faults.leave = Some(prng.between(300, 1_000) * MS);
    options.faults.flags.last_snapshots = true;
    options.faults.flags.replay_work_max = Some(2_000);
    options.faults.flags.snapshot_block_bytes = Some(100);
    options.host.log_bytes_max *= 4;
}

/// Servers are cut off until they need snapshots, while messages are published.
pub(super) fn subscribers(options: &mut Options, prng: &mut Prng) {
    snapshots(options, prng);
    options.workload.transactions = 8;
    options.faults.power_crash = None;
    options.faults.process_crash = None;
    options.faults.all_crash = None;
    options.faults.lasts_max = prng.between(1_000, 3_000) * MS;
}

/// Snapshots are in flight for so long that the logs overtake them. Some servers keep long logs and take over
/// the leadership.
pub(super) fn slow_transfers(options: &mut Options, prng: &mut Prng) {
    snapshots(options, prng);
    // With seven servers, the keepalives of their gateways alone would keep an entry in progress at all
    // times, and the servers would never have the same state at once.
    options.nodes = options.nodes.min(5);
    options.host.log_tail_bytes = prng.between(1_000, 8_000);
    options.host.snapshot_chunk_bytes = prng.between(200, 3_000) as usize;
    options.host.sync_min = prng.between(5, 60) * MS;
    options.host.sync_max = options.host.sync_min + prng.between(1, 100) * MS;
    options.faults.leader_crash = Some(prng.between(200, 800) * MS);
    options.faults.lasts_max = prng.between(300, 2_000) * MS;
    options.network.tail = 0.1;
    options.network.delay_cap = prng.between(50, 1_000) * MS;
}

/// Small snapshots are stored on slow disks. Meanwhile, the leadership passes to a server with a longer log,
/// which sends the missing entries to the follower that is still storing a snapshot.
pub(super) fn overtaken_snapshots(options: &mut Options, prng: &mut Prng) {
    light(options, prng);
    options.nodes = 5;
    options.faults = FaultOptions {
        partition: Some(prng.between(500, 2_000) * MS),
        slow_disk: Some(prng.between(100, 500) * MS),
        transfer: Some(prng.between(50, 300) * MS),
        lasts_min: 100 * MS,
        lasts_max: prng.between(500, 2_000) * MS,
        ..FaultOptions::default()
    };
    options.network = options.network.without_faults();
    options.host.sync_slow = prng.between(100, 800) * MS;
    options.host.log_bytes_max = prng.between(1_000, 4_000);
    options.host.log_tail_bytes = 0;
    options.host.snapshot_chunk_bytes = 16_000;
    options.workload.think_max = 30 * MS;
}

/// Bits flip in snapshots that are not replaced for a long time, while servers are cut off and need them.
pub(super) fn rotten_snapshots(options: &mut Options, prng: &mut Prng) {
    light(options, prng);
    options.nodes = 5;
    options.faults = FaultOptions {
        rot: Some(2 * SECOND),
        flags: Flags { rot_hits_leader: true, ..Flags::default() },
        partition: Some(SECOND),
        lasts_min: 2 * SECOND,
        lasts_max: 9 * SECOND,
        ..FaultOptions::default()
    };
    options.faults_last = 14 * SECOND;
    options.network = options.network.without_faults();
    options.host.crash_at_effect = 0.0;
    options.host.log_bytes_max = prng.between(10_000, 40_000);
    options.host.log_tail_bytes = 0;
    options.workload.clerks = 3;
    options.workload.pipelined_clients = 0;
    options.workload.think_max = 40 * MS;
    // Otherwise the log would go on growing, and new snapshots would replace the damaged ones.
    options.workload.operations_max = Some(200);
    plain_clients(options);
}

/// Frequent state checks, on servers that are far behind or busy with many entries per step.
pub(super) fn comparisons(options: &mut Options, prng: &mut Prng) {
    elections(options, prng);
    options.faults_last = 10 * SECOND;
    options.host.check_interval_ms = prng.between(100, 400);
    options.host.wake_max = prng.between(1, 20) * MS;
    options.workload.think_max = 10 * MS;
}

/// Many backups, from servers that are behind.
pub(super) fn backups(options: &mut Options, prng: &mut Prng) {
    reads(options, prng);
    options.workload.backups = 3;
}

/// Frequent membership changes and leadership transfers.
pub(super) fn members(options: &mut Options, prng: &mut Prng) {
    elections(options, prng);
    options.faults.change = Some(prng.between(100, 600) * MS);
    options.faults.transfer = Some(prng.between(300, 1_500) * MS);
}

/// Membership changes with few members, whose leaders die before they have synced what they have sent.
pub(super) fn few_members(options: &mut Options, prng: &mut Prng) {
    members(options, prng);
    quiet(options);
    options.nodes = if prng.chance(0.5) { 2 } else { 3 };
    options.faults.partition = None;
    options.faults.transfer = None;
    options.faults.leader_crash = Some(prng.between(150, 600) * MS);
    options.faults.lasts_max = prng.between(50, 600) * MS;
    options.host.sync_min = prng.between(1, 10) * MS;
    options.host.sync_max = prng.between(20, 100) * MS;
    options.host.slow_sync = 0.1;
}

/// Membership changes with frequent snapshots, so that compaction removes the membership entries from the
/// logs.
pub(super) fn members_in_snapshots(options: &mut Options, prng: &mut Prng) {
    snapshots(options, prng);
    options.faults.change = Some(prng.between(200, 1_000) * MS);
}
