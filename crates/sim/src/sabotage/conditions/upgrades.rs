//! Conditions for the bugs that concern format levels.

use super::{elections, light, plain_clients};
use crate::run::options::Options;
use crate::world::prng::Prng;
use crate::world::schedule::{MS, SECOND};

/// Servers are upgraded, and some of them are downgraded to the older version.
pub(in crate::sabotage) fn upgrades(options: &mut Options, prng: &mut Prng) {
    elections(options, prng);
    options.faults.process_crash = Some(prng.between(500, 3_000) * MS);
    options.faults.flags.programs_differ = true;
}

/// All servers crash again and again while they found their cluster, and return at different times.
pub(in crate::sabotage) fn interrupted_founding(options: &mut Options, prng: &mut Prng) {
    light(options, prng);
    options.nodes = options.nodes.max(3);
    options.faults_last = 4 * SECOND;
    options.faults.all_crash = Some(prng.between(400, 1_200) * MS);
    (options.faults.lasts_min, options.faults.lasts_max) = (10 * MS, prng.between(100, 1_500) * MS);
}

/// Like [`interrupted_founding`], and the servers return with a newer version once the cluster is founded.
pub(in crate::sabotage) fn upgrade_after_founding(options: &mut Options, prng: &mut Prng) {
    interrupted_founding(options, prng);
    options.faults.flags.programs_differ = true;
}

/// Some servers of a busy cluster with an old format level are upgraded.
pub(in crate::sabotage) fn old_level(options: &mut Options, prng: &mut Prng) {
    light(options, prng);
    options.nodes = options.nodes.max(3);
    options.faults_last = 8 * SECOND;
    options.faults.process_crash = Some(prng.between(1_000, 4_000) * MS);
    options.faults.ailment = None;
    options.faults.flags.memory_bytes_max = None;
    let level = [1, 10, 13][prng.index(3)];
    options.faults.flags.old_level = Some(level);
    if level < 13 {
        // The simulated release lacks the refusals that the real one has for their commands.
        plain_clients(options);
    }
}

/// Like [`old_level`], and the data often fits into the memory limit only by the old formula.
pub(in crate::sabotage) fn old_level_with_full_memory(options: &mut Options, prng: &mut Prng) {
    old_level(options, prng);
    plain_clients(options);
    options.workload.padding_max = 200;
    options.faults.flags.old_level = Some(10);
    options.faults.flags.memory_bytes_max = Some(prng.between(2_000, 40_000));
}
