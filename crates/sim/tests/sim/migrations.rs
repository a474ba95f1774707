//! Migrations between a source and a cluster lose nothing.

use quorate_sim::migrations::{run, run_sharded, run_shared};

use crate::support::numbered;

#[test]
fn no_side_loses_a_number() {
    for seed in numbered(1..=300) {
        run(seed).unwrap_or_else(|violation| panic!("{violation}\nseed {seed}"));
    }
}

#[test]
fn two_moves_that_share_databases_lose_nothing_and_bring_nothing_back() {
    let run = |seed| run_shared(seed).unwrap_or_else(|violation| panic!("{violation}\nseed {seed}"));
    let handed_over: usize = numbered(1..=40).into_iter().map(|seed| run(seed).handed_over).sum();
    assert!(handed_over > 0, "no move has taken a database from the other");
}

#[test]
fn a_redis_cluster_loses_no_number() {
    for seed in numbered(1..=200) {
        run_sharded(seed).unwrap_or_else(|violation| panic!("{violation}\nseed {seed}"));
    }
}

/// A superseded run wakes up while the last step of the current run waits for the cluster.
#[test]
fn the_source_restarts_only_before_the_last_check_of_the_current_run() {
    run(7_503_001_673).unwrap();
}
