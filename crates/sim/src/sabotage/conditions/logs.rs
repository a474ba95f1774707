//! The conditions for bugs with entries that are only on disk.

use super::{elections, light, members};
use crate::run::flags::Flags;
use crate::run::options::{FaultOptions, NO_SNAPSHOTS, Options};
use crate::world::prng::Prng;
use crate::world::schedule::{MS, SECOND};

/// Servers are cut off and restart, and keep almost nothing of their logs in memory. So they apply and send
/// entries from their disks, among which are entries that a later leader has replaced.
pub(in crate::sabotage) fn short_logs(options: &mut Options, prng: &mut Prng) {
    elections(options, prng);
    options.host.log_bytes_max = NO_SNAPSHOTS;
    options.host.log_tail_bytes = 0;
    options.host.log_memory_bytes = prng.between(0, 500);
    options.host.sync_max = prng.between(5, 60) * MS;
    options.workload.think_max = options.workload.think_max.min(30 * MS);
    options.faults.lasts_max = prng.between(1_500, 4_000) * MS;
}

/// Like [`short_logs`], while snapshots shorten the logs and leave a long tail.
pub(in crate::sabotage) fn compacted_logs(options: &mut Options, prng: &mut Prng) {
    short_logs(options, prng);
    options.host.segment_bytes = 1 << 10;
    options.host.log_bytes_max = prng.between(2_000, 6_000);
    options.host.log_tail_bytes = prng.between(10_000, 40_000);
}

/// Servers restart with changes of members in the part of the log that stays on disk.
pub(in crate::sabotage) fn members_on_disk(options: &mut Options, prng: &mut Prng) {
    members(options, prng);
    options.host.log_bytes_max = NO_SNAPSHOTS;
    options.host.log_memory_bytes = 0;
}

/// Bits flip in the log of the leader, while servers are cut off and need that log.
pub(in crate::sabotage) fn rotten_logs(options: &mut Options, prng: &mut Prng) {
    light(options, prng);
    options.nodes = 5;
    options.faults = FaultOptions {
        rot: Some(2 * SECOND),
        flags: Flags { rot_hits_leader: true, rot_hits_log: true, ..Flags::default() },
        partition: Some(SECOND),
        lasts_min: 4 * SECOND,
        lasts_max: 12 * SECOND,
        ..FaultOptions::default()
    };
    options.network = options.network.without_faults();
    options.host.crash_at_effect = 0.0;
    options.host.log_bytes_max = NO_SNAPSHOTS;
    options.host.log_memory_bytes = 0;
    options.workload.think_max = 40 * MS;
}

/// Bits flip in a long log that snapshots cover, and servers restart often.
pub(in crate::sabotage) fn rotten_segments(options: &mut Options, prng: &mut Prng) {
    light(options, prng);
    (options.nodes, options.faults_last) = (5, 6 * SECOND);
    options.host.segment_bytes = 1 << 10;
    (options.host.log_bytes_max, options.host.log_tail_bytes) = (3_000, 1 << 20);
    options.faults = FaultOptions {
        rot: Some(SECOND),
        flags: Flags { rot_hits_log: true, ..Flags::default() },
        process_crash: Some(300 * MS),
        lasts_max: 100 * MS,
        ..FaultOptions::default()
    };
}

/// Bits flip in snapshots that are not replaced for a long time, while the servers reread their files.
pub(in crate::sabotage) fn scrubbed_snapshots(options: &mut Options, prng: &mut Prng) {
    super::rotten_snapshots(options, prng);
    options.faults.flags.scrub_interval_ms = 10;
}

/// The servers reread their files while slow disks write them.
pub(in crate::sabotage) fn scrubbed_logs(options: &mut Options, prng: &mut Prng) {
    light(options, prng);
    options.faults.slow_disk = Some(SECOND);
    options.faults.flags.scrub_interval_ms = 10;
}

/// Tools report their backups, and some reports are late.
pub(in crate::sabotage) fn backup_notes(options: &mut Options, prng: &mut Prng) {
    super::archives(options, prng);
    options.workload.backup_notes = true;
}
