//! What several tests need: their numbered seeds, and runs that must pass.

use std::ops::RangeInclusive;

use quorate_sim::report::trace::Trace;
use quorate_sim::run::options::Options;
use quorate_sim::run::{Report, run_with};
use quorate_sim::world::prng::Prng;

/// The first fifth of these seeds, or all of them with `QUORATE_ALL_SEEDS=1`. This is not for regression
/// tests, which need each of their seeds.
#[expect(clippy::disallowed_methods, reason = "it chooses the seeds, and does not influence a run")]
pub(crate) fn numbered(seeds: RangeInclusive<u64>) -> Vec<u64> {
    let mut seeds: Vec<u64> = seeds.collect();
    if !std::env::var("QUORATE_ALL_SEEDS").is_ok_and(|value| value == "1") {
        seeds.truncate(seeds.len().div_ceil(5));
    }
    seeds
}

/// Runs a seed of the main simulation with changed options. Fails if the run violates anything.
pub(crate) fn passed(seed: u64, change: impl FnOnce(&mut Options)) -> Report {
    let mut prng = Prng::new(seed);
    let mut options = Options::swarm(&mut prng);
    change(&mut options);
    let report = run_with(seed, options, &mut prng, Trace::default());
    if let Some(violation) = &report.violation {
        panic!("seed {seed}: {violation}");
    }
    report
}
