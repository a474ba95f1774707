//! Groups move between machines without losing a copy, and the simulator would notice if they did.

use quorate_sim::machines::{BUGS, hunt, run};

#[test]
fn no_step_puts_a_group_at_risk() {
    let run = |seed| run(seed).unwrap_or_else(|violation| panic!("{violation}\nseed {seed}"));
    let changes: u64 = (1..=300).map(run).sum();
    assert!(changes > 3_000, "the commands get nothing done: {changes} changes");
}

#[test]
fn a_machine_that_has_lost_a_group_keeps_the_room_for_it() {
    run(640).unwrap_or_else(|violation| panic!("{violation}"));
}

#[test]
fn every_rule_prevents_harm() {
    let missed: Vec<&str> = BUGS.iter().map(|(bug, _)| *bug).filter(|bug| hunt(bug, 1).is_none()).collect();
    assert!(missed.is_empty(), "not found: {missed:?}");
}
