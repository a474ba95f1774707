//! Tests that migrations between a source and a cluster lose nothing, and that the simulator would notice a
//! loss.

use quorate_sim::migrations::{
    BUGS, SHARDED_BUGS, SHARED_BUGS, hunt, hunt_sharded, hunt_shared, run, run_sharded, run_shared,
};

#[test]
fn no_side_loses_a_number() {
    for seed in 1..=300 {
        run(seed).unwrap_or_else(|violation| panic!("{violation}\nseed {seed}"));
    }
}

#[test]
fn every_rule_prevents_a_loss() {
    let missed: Vec<&str> = BUGS.iter().map(|(bug, _)| *bug).filter(|bug| hunt(bug, 1).is_none()).collect();
    assert!(missed.is_empty(), "not found: {missed:?}");
}

#[test]
fn two_moves_that_share_databases_lose_nothing_and_bring_nothing_back() {
    let run = |seed| run_shared(seed).unwrap_or_else(|violation| panic!("{violation}\nseed {seed}"));
    let handed_over: usize = (1..=40).map(|seed| run(seed).handed_over).sum();
    assert!(handed_over > 0, "no move has taken a database from the other");
}

#[test]
fn every_rule_for_users_and_shared_databases_is_needed() {
    let bugs = SHARED_BUGS.iter().map(|(bug, _)| *bug);
    let missed: Vec<&str> = bugs.filter(|bug| hunt_shared(bug, 1).is_none()).collect();
    assert!(missed.is_empty(), "not found: {missed:?}");
}

#[test]
fn a_redis_cluster_loses_no_number() {
    for seed in 1..=200 {
        run_sharded(seed).unwrap_or_else(|violation| panic!("{violation}\nseed {seed}"));
    }
}

#[test]
fn every_rule_for_a_redis_cluster_is_needed() {
    let bugs = SHARDED_BUGS.iter().map(|(bug, _)| *bug).chain(["replica-left-open"]);
    let missed: Vec<&str> = bugs.filter(|bug| hunt_sharded(bug, 1).is_none()).collect();
    assert!(missed.is_empty(), "not found: {missed:?}");
}

/// The code asks for a bug by its name, so a misspelled bug would never be on.
#[test]
fn the_code_knows_every_bug_by_name() {
    let code = concat!(
        include_str!("../../../cutover/src/sabotage.rs"),
        include_str!("../../../replica/src/sabotage/state_machine.rs"),
        include_str!("../../src/migrations/source.rs"),
        include_str!("../../src/migrations/runs.rs"),
    );
    let unknown: Vec<&str> = BUGS
        .iter()
        .chain(&SHARED_BUGS)
        .chain(&SHARDED_BUGS)
        .map(|(bug, _)| *bug)
        .filter(|bug| !code.contains(&format!("\"{bug}\"")))
        .collect();
    assert!(unknown.is_empty(), "no code asks for {unknown:?}");
}

/// A superseded run wakes up while the last step of the current run waits for the cluster.
#[test]
fn the_source_restarts_only_before_the_last_check_of_the_current_run() {
    run(7_503_001_673).unwrap();
}
