//! A run depends only on its seed. Otherwise no failure could be replayed.

use quorate_sim::report::trace::Trace;
use quorate_sim::run::run;

use crate::support::first_of;

#[test]
fn the_same_seed_gives_the_same_trace_byte_for_byte() {
    for seed in first_of(1, 1..=3).into_iter().chain([6, 7]) {
        let (first, second) = (run(seed, Trace::kept()), run(seed, Trace::kept()));
        assert!(first.trace.lines().count() > 1_000, "seed {seed}: almost nothing happened");
        // Not `assert_eq`, which would print megabytes.
        assert!(
            first.trace == second.trace,
            "seed {seed}: replay with `quorate-sim determinism --seed {seed}`"
        );
    }
}

#[test]
fn tracing_does_not_change_a_run() {
    let (seen, unseen) = (run(4, Trace::kept()), run(4, Trace::default()));
    assert_eq!(seen.simulated, unseen.simulated);
    assert_eq!(seen.counts.events, unseen.counts.events);
    assert_eq!(seen.operations, unseen.operations);
}

#[test]
fn another_seed_gives_another_run() {
    assert!(run(1, Trace::kept()).trace != run(5, Trace::kept()).trace);
}
