//! Format levels. Each test runs the correct code under the conditions of a deliberate bug. That the
//! simulator finds the bug shows that these conditions reach the case.

use quorate_sim::sabotage::Sabotage;

use crate::support::{fresh_seeds, numbered};

fn passes_under_conditions_of(bug: &str) {
    let conditions = Sabotage::named(bug).expect("the catalogue has this bug");
    for seed in numbered(1..=100).into_iter().chain(fresh_seeds()) {
        assert_eq!(conditions.violation(seed), None, "seed {seed}");
    }
}

#[test]
fn an_interrupted_founding_ends_at_the_newest_level() {
    passes_under_conditions_of("founded-at-lowest-level");
}

#[test]
fn a_founded_cluster_keeps_its_level_when_its_servers_are_upgraded() {
    passes_under_conditions_of("founded-again");
}

#[test]
fn one_upgraded_voter_raises_an_old_level() {
    passes_under_conditions_of("old-leader-stays");
}

#[test]
fn an_old_level_is_raised_only_when_the_data_fits() {
    passes_under_conditions_of("raise-ignores-memory");
}
