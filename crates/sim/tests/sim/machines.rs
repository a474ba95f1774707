//! Groups move between machines without losing a copy.

use quorate_sim::machines::run;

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
