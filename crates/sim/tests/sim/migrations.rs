//! Migrations between a source and a cluster lose nothing.

use quorate_sim::migrations::{run, run_sharded, run_shared};

use crate::support::{holds, numbered};

#[test]
fn no_side_loses_a_number() {
    holds(numbered(1..=300), run);
}

#[test]
fn two_moves_that_share_databases_lose_nothing_and_bring_nothing_back() {
    let handed_over: usize = holds(numbered(1..=40), run_shared).iter().map(|it| it.handed_over).sum();
    assert!(handed_over > 0, "no move has taken a database from the other");
}

#[test]
fn a_redis_cluster_loses_no_number() {
    holds(numbered(1..=200), run_sharded);
}

/// A superseded run wakes up while the last step of the current run waits for the cluster.
#[test]
fn the_source_restarts_only_before_the_last_check_of_the_current_run() {
    run(7_503_001_673).unwrap();
}
