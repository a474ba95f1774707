//! Groups move between machines without losing a copy.

use quorate_sim::machines::run;

use crate::support::{holds, numbered};

#[test]
fn no_step_puts_a_group_at_risk() {
    let runs = holds(numbered(1..=300), run);
    let changes: u64 = runs.iter().sum();
    assert!(changes > 10 * runs.len() as u64, "the commands get nothing done: {changes} changes");
}

#[test]
fn a_machine_that_has_lost_a_group_keeps_the_room_for_it() {
    holds([640], run);
}
