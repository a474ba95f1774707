//! The exhaustive search within small bounds, and tests that it finds deliberate bugs by a short sequence of
//! events.

#![allow(clippy::print_stdout, reason = "the report explains a failure")]

use quorate_sim::explore::{Bounds, Report, Sabotage, read_bugs, run, run_sabotaged};

const CALM: Bounds = Bounds::CALM;

/// Searches without finding a violation. `states_min` guards against a search that has become smaller because
/// an event can no longer happen.
fn check(bounds: &Bounds, states_min: usize) -> Report {
    let report = run(bounds);
    println!("{bounds}\n{report}");
    assert!(report.violation.is_none(), "{report}");
    assert!(report.is_complete, "{report}");
    assert_eq!(report.terms_led, bounds.terms, "the highest term within the bounds had no leader");
    // Each term has a no-op, and all proposals can be committed.
    assert!(report.committed > usize::from(bounds.proposals), "{report}");
    assert!(report.states >= states_min, "only {} states", report.states);
    report
}

#[test]
fn one_term_with_two_crashes_and_writes_under_way() {
    check(&Bounds { terms: 1, crashes: 2, proposals: 1, writes_waiting: usize::MAX, ..CALM }, 80_000);
}

#[test]
fn two_terms_with_a_crash() {
    check(&Bounds { crashes: 1, ..CALM }, 100_000);
}

#[test]
fn two_terms_with_a_proposal() {
    check(&Bounds { proposals: 1, ..CALM }, 200_000);
}

#[test]
fn two_terms_with_a_write_under_way() {
    check(&Bounds { writes_waiting: 1, ..CALM }, 300_000);
}

#[test]
fn two_terms_with_a_duplicated_message() {
    check(&Bounds { duplicates: 1, ..CALM }, 100_000);
}

#[test]
fn two_terms_with_a_read() {
    let report = check(&Bounds { reads: 1, ..CALM }, 250_000);
    assert!(report.reads_confirmed > 0, "no read was ever confirmed");
}

#[test]
fn two_terms_with_a_snapshot() {
    let report = check(&Bounds { compactions: 1, ..CALM }, 50_000);
    assert!(report.installed > 0, "no snapshot was ever installed");
}

#[test]
fn one_term_with_real_pre_votes() {
    check(&Bounds { terms: 1, crashes: 1, granted_pre_votes: false, ..CALM }, 40_000);
}

fn must_fail(sabotage: Sabotage, claim: &str, events_max: usize) {
    let bounds = Bounds { crashes: 1, writes_waiting: usize::MAX, ..CALM };
    must_fail_within(&bounds, sabotage, claim, events_max);
}

fn must_fail_within(bounds: &Bounds, sabotage: Sabotage, claim: &str, events_max: usize) {
    let report = run_sabotaged(bounds, sabotage);
    println!("{sabotage:?}: {report}");
    let violation = report.violation.expect("the search does not find the bug");
    assert!(violation.claim.starts_with(claim), "{}", violation.claim);
    assert!(violation.trace.len() <= events_max, "{} events", violation.trace.len());
}

#[test]
fn a_lost_vote_is_found() {
    must_fail(Sabotage::ForgetsVote, "election safety", 13);
}

#[test]
fn a_lost_log_is_found() {
    must_fail(Sabotage::ForgetsLog, "leader completeness", 17);
}

#[test]
fn a_lost_snapshot_is_found() {
    let bounds = Bounds { crashes: 1, compactions: 1, ..CALM };
    must_fail_within(&bounds, Sabotage::ForgetsSnapshot, "leader completeness", 17);
}

#[test]
fn a_reply_before_the_sync_is_found() {
    must_fail(Sabotage::AnswersBeforeSync, "election safety", 11);
}

#[test]
fn a_leader_that_counts_itself_before_its_sync_is_found() {
    must_fail(Sabotage::ReportsBeforeSync, "leader completeness", 16);
}

#[test]
fn each_condition_of_a_read_without_a_round_is_needed_and_together_they_are_enough() {
    for (bug, bounds) in read_bugs() {
        must_fail_within(&bounds, Sabotage::Named(bug), "stale read", 20);
        assert!(check(&bounds, 400).reads_confirmed > 0, "no read was ever confirmed");
    }
}
