//! What several tests need: their numbered seeds, and runs that must pass.

use std::fmt::Display;
use std::ops::RangeInclusive;

use quorate_sim::report::trace::Trace;
use quorate_sim::run::options::Options;
use quorate_sim::run::{Report, run_with};
use quorate_sim::world::prng::Prng;

/// The first `count` of these seeds, or all of them with `QUORATE_ALL_SEEDS=1`. This is not for regression
/// tests, which need each of their seeds.
#[expect(clippy::disallowed_methods, reason = "it chooses the seeds, and does not influence a run")]
pub(crate) fn first_of(count: usize, seeds: RangeInclusive<u64>) -> Vec<u64> {
    let wants_all = std::env::var("QUORATE_ALL_SEEDS").is_ok_and(|value| value == "1");
    seeds.take(if wants_all { usize::MAX } else { count }).collect()
}

/// Like [`first_of`], with a fifth of the seeds.
pub(crate) fn numbered(seeds: RangeInclusive<u64>) -> Vec<u64> {
    first_of(seeds.clone().count().div_ceil(5), seeds)
}

/// Seeds that a test adds to its own if `QUORATE_FRESH_SEEDS_FROM` names the first seed, as in
/// `scripts/seeds`.
#[expect(clippy::disallowed_methods, reason = "it chooses the seeds, and does not influence a run")]
pub(crate) fn fresh_seeds() -> std::ops::Range<u64> {
    let number = |name: &str| std::env::var(name).ok().map(|text| text.parse::<u64>().expect("a number"));
    number("QUORATE_FRESH_SEEDS_FROM")
        .map_or(0..0, |from| from..from + number("QUORATE_FRESH_SEEDS").unwrap_or(500))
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

/// Runs a scenario with each of these seeds, and returns the results. Fails at the first violation.
pub(crate) fn holds<T, E: Display>(
    seeds: impl IntoIterator<Item = u64>,
    scenario: impl Fn(u64) -> Result<T, E>,
) -> Vec<T> {
    let run = |seed| scenario(seed).unwrap_or_else(|violation| panic!("{violation}\nseed {seed}"));
    seeds.into_iter().map(run).collect()
}
