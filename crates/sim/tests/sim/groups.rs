//! A sharded cluster looks like one server.

use quorate_sim::groups::{run, run_parallel};

use crate::support::{holds, numbered};

#[test]
fn applications_notice_nothing_of_the_groups() {
    passes(run, 200);
}

#[test]
fn parallel_groups_give_up_only_the_order_between_groups() {
    passes(run_parallel, 100);
}

fn passes(run: fn(u64) -> Result<Vec<u64>, String>, count: u64) {
    let seeds = holds(numbered(1..=count), run);
    for scenario in 0..seeds[0].len() {
        assert!(
            seeds.iter().map(|writes| writes[scenario]).sum::<u64>() > 10 * seeds.len() as u64,
            "scenario {scenario} gets nothing done"
        );
    }
}

/// The server refuses the second `SSUBSCRIBE` of a pipeline while the relay waits for the answer to its own
/// `PING`.
#[test]
fn a_subscriber_does_not_hang_if_its_group_fails_between_two_subscriptions() {
    run(736).unwrap();
}

/// The group fails before it answers the relay's `PING` after the last subscription, and the client library
/// reads that error much later.
#[test]
fn an_error_from_an_earlier_outage_answers_no_later_command() {
    run(912_002_391).unwrap();
}

/// A client library waits at a frozen proxy, and its health check of the other proxy fails because an
/// unrelated group has just frozen. The second round of checks began too late for the time limit.
#[test]
fn a_second_round_of_health_checks_fits_into_the_time_limit() {
    run(1_226_400_906).unwrap();
}

/// Otherwise it would open and close a session only in the groups that have answered first.
#[test]
fn a_restarted_proxy_checks_all_groups_before_it_accepts_clients() {
    run(7_501_004_796).unwrap();
}

/// A blocking command finds a frozen proxy, and loses its connection to the other proxy four seconds later.
/// By then, its `retry_for` is nearly over.
#[test]
fn a_proxy_that_is_down_already_is_the_first_failure_of_a_blocking_command() {
    run_parallel(1_393_000_070).unwrap();
}
