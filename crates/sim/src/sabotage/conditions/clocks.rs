//! Conditions for bugs that show in the replicated time.

use super::elections;
use crate::run::options::{FaultOptions, Options};
use crate::world::prng::Prng;
use crate::world::schedule::{MS, SECOND};

/// The clocks are far apart, and the sessions of the servers' gateways have a short TTL.
pub(in crate::sabotage) fn wrong_clocks(options: &mut Options, prng: &mut Prng) {
    elections(options, prng);
    options.host.clock_offset_ms = 3_600_000;
    options.host.gateway_ttl_ms = 2_000;
    options.faults.clock_jump = Some(2 * SECOND);
}

/// About two of four servers are members, and others join all the time. If the leader restarts meanwhile,
/// perhaps only a server that is about to leave knows how much time has passed.
pub(in crate::sabotage) fn short_memberships(options: &mut Options, prng: &mut Prng) {
    wrong_clocks(options, prng);
    (options.nodes, options.spares) = (2, 2);
    options.faults_last = 90 * SECOND;
    options.faults = FaultOptions {
        change: Some(200 * MS),
        leader_crash: Some(800 * MS),
        slow_disk: Some(500 * MS),
        lasts_min: 10 * MS,
        lasts_max: SECOND,
        ..FaultOptions::default()
    };
    options.host.sync_slow = 500 * MS;
}

/// Members change all the time while followers restart, so that perhaps only the leader knows how much time
/// has passed.
pub(in crate::sabotage) fn leaving_leaders(options: &mut Options, prng: &mut Prng) {
    short_memberships(options, prng);
    options.faults.leader_crash = None;
    options.faults.process_crash = Some(400 * MS);
}

/// Operators correct the wall clocks of healthy servers. Their monotonic clocks are exact, so that an error
/// of one millisecond is detected.
pub(in crate::sabotage) fn corrected_clocks(options: &mut Options, _: &mut Prng) {
    *options = options.without_faults();
    options.nodes = 3;
    options.host.clock_drift_ppm = 0;
    options.faults.clock_jump = Some(SECOND);
    options.faults.clock_jump_ms = 2_000;
    options.faults.transfer = Some(3 * SECOND);
}

/// One of two servers restarts while the other is frozen. Then only the frozen server knows how much time has
/// passed.
pub(in crate::sabotage) fn frozen_servers(options: &mut Options, prng: &mut Prng) {
    elections(options, prng);
    options.nodes = 2;
    options.faults_last = 90 * SECOND;
    options.faults = FaultOptions {
        pause: Some(SECOND),
        leader_crash: Some(2 * SECOND),
        lasts_min: 10 * MS,
        lasts_max: 300 * MS,
        ..FaultOptions::default()
    };
}
