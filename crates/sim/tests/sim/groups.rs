//! A sharded cluster looks like one server.

use quorate_sim::groups::{Setup, run};

use crate::support::{holds, numbered};

#[test]
fn applications_notice_nothing_of_the_groups() {
    passes(Setup::Default, 200);
}

#[test]
fn parallel_groups_give_up_only_the_order_between_groups() {
    passes(Setup::ParallelGroups, 100);
}

#[test]
fn a_whole_database_0_needs_no_tags() {
    passes(Setup::WholeDatabase0, 30);
}

#[test]
fn groups_are_split_while_applications_use_them() {
    passes(Setup::Splits, 60);
}

#[test]
fn a_stopped_command_does_not_get_the_error_of_its_probe() {
    run(1_400_001_416, Setup::Splits).unwrap();
}

#[test]
fn a_watch_that_is_sent_again_behind_later_commands_does_not_count() {
    run(1_401_004_050, Setup::Splits).unwrap();
}

#[test]
fn a_child_that_never_hears_of_the_cancellation_is_discarded() {
    run(1_401_004_228, Setup::Splits).unwrap();
}

#[test]
fn a_blocking_command_outlasts_several_splits_in_a_row() {
    run(1_405_000_493, Setup::Splits).unwrap();
}

#[test]
fn a_subscriber_gets_no_refusal_of_a_split_that_its_proxy_does_not_know_yet() {
    run(1_405_002_700, Setup::Splits).unwrap();
}

#[test]
fn a_read_of_all_groups_is_not_taken_for_an_overtaken_retry() {
    run(1_407_000_142, Setup::Splits).unwrap();
}

/// The model of the proxy dropped `SESSION CLOSE`, because it had to open a session of its own first.
#[test]
fn a_proxy_sends_the_last_command_of_a_client_that_has_left() {
    run(1_500_310_100, Setup::Default).unwrap();
}

/// Its server shares no connections, and the proxy had no room for the commands behind `BLPOP`.
#[test]
fn a_worker_that_has_left_takes_no_job_through_its_own_connection() {
    run(1_500_310_008, Setup::Default).unwrap();
}

fn passes(setup: Setup, count: u64) {
    let seeds = holds(numbered(1..=count), |seed| run(seed, setup));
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
    run(736, Setup::Default).unwrap();
}

/// The group fails before it answers the relay's `PING` after the last subscription, and the client library
/// reads that error much later.
#[test]
fn an_error_from_an_earlier_outage_answers_no_later_command() {
    run(912_002_391, Setup::Default).unwrap();
}

/// A server ends a `BLPOP` at its timeout and crashes, as the second server during that command.
#[test]
fn a_stopped_blocking_command_is_not_answered_with_ok() {
    run(1_500_070_465, Setup::Default).unwrap();
}

/// The group freezes before it answers the relay's `PING` after the last subscription. When the proxy gives
/// up that group, the client waits in a `BLPOP` for another group.
#[test]
fn a_former_subscriber_keeps_its_connection_if_a_group_fails() {
    run(1_411_000_154, Setup::Default).unwrap();
}

/// A client library waits at a frozen proxy, and its health check of the other proxy fails because an
/// unrelated group has just frozen. The second round of checks began too late for the time limit.
#[test]
fn a_second_round_of_health_checks_fits_into_the_time_limit() {
    run(1_226_400_906, Setup::Default).unwrap();
}

/// Otherwise it would open and close a session only in the groups that have answered first.
#[test]
fn a_restarted_proxy_checks_all_groups_before_it_accepts_clients() {
    run(7_501_004_796, Setup::Default).unwrap();
}

/// A blocking command finds a frozen proxy, and loses its connection to the other proxy four seconds later.
/// By then, its `retry_for` is nearly over.
#[test]
fn a_proxy_that_is_down_already_is_the_first_failure_of_a_blocking_command() {
    run(1_393_000_070, Setup::ParallelGroups).unwrap();
}

/// Proxies crash so often that one write is retried for 13 minutes.
#[test]
fn a_write_that_is_retried_for_longer_than_the_ttl_may_lose_its_session() {
    run(1_395_000_864, Setup::ParallelGroups).unwrap();
}
