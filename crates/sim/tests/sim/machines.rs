//! Groups move between machines without losing a copy.

use quorate_sim::machines::run;

use crate::support::numbered;

#[test]
fn no_step_puts_a_group_at_risk() {
    let run = |seed| run(seed).unwrap_or_else(|violation| panic!("{violation}\nseed {seed}"));
    let seeds = numbered(1..=300);
    let changes: u64 = seeds.iter().copied().map(run).sum();
    assert!(changes > 10 * seeds.len() as u64, "the commands get nothing done: {changes} changes");
}

#[test]
fn a_machine_that_has_lost_a_group_keeps_the_room_for_it() {
    run(640).unwrap_or_else(|violation| panic!("{violation}"));
}
