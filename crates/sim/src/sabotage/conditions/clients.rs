//! Conditions for bugs that only certain clients notice.

use super::{elections, light};
use crate::run::options::Options;
use crate::world::prng::Prng;
use crate::world::schedule::{MS, SECOND};

/// Users whose permissions are revoked, and leaders that die.
pub(in crate::sabotage) fn guests(options: &mut Options, prng: &mut Prng) {
    elections(options, prng);
    options.workload.guests = 4;
    options.workload.think_max = 10 * MS;
}

/// Many clients that wait for the same elements, subscribe and watch the same key.
pub(in crate::sabotage) fn visitors(options: &mut Options, prng: &mut Prng) {
    light(options, prng);
    options.nodes = 3;
    options.workload.visitors = 12;
    options.workload.transactions = 2;
    options.workload.think_max = 20 * MS;
}

/// Clients that wait, subscribe and watch, with late socket threads and connections that break.
pub(in crate::sabotage) fn socket_threads(options: &mut Options, prng: &mut Prng) {
    visitors(options, prng);
    options.faults.flags.socket_thread_delay = Some(20 * MS);
    options.workload.connection_cut = Some(200 * MS);
}

/// Subscribers whose servers lose their data directories.
pub(in crate::sabotage) fn lost_subscribers(options: &mut Options, prng: &mut Prng) {
    visitors(options, prng);
    options.nodes = 5;
    // Clients are few and slow, because each new subscription would reveal that a server no longer answers.
    options.workload.visitors = 4;
    options.workload.think_max = 200 * MS;
    options.faults_last = 5 * SECOND;
    options.faults.wipe = Some(SECOND);
    options.faults.lasts_min = 10 * MS;
    options.faults.lasts_max = 50 * MS;
}

/// Clients that continue their sessions on other servers, while leaders die.
pub(in crate::sabotage) fn regulars(options: &mut Options, prng: &mut Prng) {
    elections(options, prng);
    options.nodes = 3;
    options.workload.clerks = 1;
    options.workload.visitors = 0;
    options.workload.regulars = 10;
    options.workload.think_max = 100 * MS;
}

/// Clients with sessions that use JSON, a Bloom filter and claims, while leaders die.
pub(in crate::sabotage) fn extensions(options: &mut Options, prng: &mut Prng) {
    regulars(options, prng);
    options.workload.extensions = true;
}

/// So few consumers that an idle entry is often the only reason to wake one.
pub(in crate::sabotage) fn few_claimers(options: &mut Options, prng: &mut Prng) {
    extensions(options, prng);
    options.workload.regulars = 2;
}

/// Applications behind a relay, while leaders die and connections break.
pub(in crate::sabotage) fn relayed(options: &mut Options, prng: &mut Prng) {
    regulars(options, prng);
    (options.workload.regulars, options.workload.relayed) = (0, 12);
    options.workload.transactions = 2;
    options.workload.connection_cut = Some(200 * MS);
    options.workload.answer_loss = 0.02;
}

/// Applications behind a relay lose their replies on purpose.
pub(in crate::sabotage) fn known_replies(options: &mut Options, prng: &mut Prng) {
    regulars(options, prng);
    (options.workload.regulars, options.workload.known_replies) = (0, 6);
}

/// Short connections behind a proxy, while leaders die.
pub(in crate::sabotage) fn passers_by(options: &mut Options, prng: &mut Prng) {
    regulars(options, prng);
    (options.workload.regulars, options.workload.passers_by) = (0, 6);
}

/// Applications behind a relay send further commands while their server waits for a leader, or behind a
/// read that is too long for the log.
pub(in crate::sabotage) fn relayed_without_leader(options: &mut Options, prng: &mut Prng) {
    slow_regulars(options, prng);
    (options.workload.regulars, options.workload.relayed) = (0, 30);
    options.workload.known_replies = 10;
    options.workload.think_max = 300 * MS;
    options.faults.lasts_min = 2 * SECOND;
    options.faults.lasts_max = 4 * SECOND;
}

/// Connections of relays break so often that one command often loses two of them.
pub(in crate::sabotage) fn short_connections(options: &mut Options, prng: &mut Prng) {
    relayed(options, prng);
    options.workload.think_max = 10 * MS;
    options.workload.connection_cut = Some(prng.between(2, 10) * MS);
}

/// Clients with sessions that pause for a while, and servers that are cut off with commands in progress.
pub(in crate::sabotage) fn slow_regulars(options: &mut Options, prng: &mut Prng) {
    regulars(options, prng);
    options.workload.regulars = 20;
    options.workload.think_max = SECOND;
    options.faults.leader_crash = None;
    options.faults.partition = Some(500 * MS);
    options.faults.lasts_min = 300 * MS;
    options.faults.lasts_max = 3 * SECOND;
}

/// Many clients with transactions on the same keys, and leaders that die.
pub(in crate::sabotage) fn transactions(options: &mut Options, prng: &mut Prng) {
    elections(options, prng);
    options.workload.transactions = 8;
    options.workload.clerks = 1;
    options.workload.pipelined_clients = 0;
    options.workload.think_max = 10 * MS;
}

/// The collections of the transactions span many blocks of the snapshots, and servers need those snapshots.
pub(in crate::sabotage) fn long_collections(options: &mut Options, prng: &mut Prng) {
    transactions(options, prng);
    super::snapshots(options, prng);
    options.host.log_bytes_max = prng.between(20_000, 60_000);
    options.host.snapshot_chunk_bytes = 8_000;
    options.faults.flags.snapshot_block_bytes = Some(prng.between(100, 200) as usize);
    options.faults.flags.restarts_for_snapshots = prng.chance(0.5);
}

/// Many clients with transactions on slow processors, so that each entry has commands of many clients.
pub(in crate::sabotage) fn crowded_entries(options: &mut Options, prng: &mut Prng) {
    transactions(options, prng);
    options.nodes = 3;
    options.host.wake_max = prng.between(5, 20) * MS;
    options.workload.transactions = 20;
}

/// Clients with transactions, and clocks that differ by more than the TTL of a key.
pub(in crate::sabotage) fn leases(options: &mut Options, prng: &mut Prng) {
    transactions(options, prng);
    options.host.clock_offset_ms = 2_000;
}
