//! The simulator finds a sample of the deliberate bugs within a few seeds, and the product contains none of
//! them.

#![allow(clippy::print_stdout, reason = "the results are printed")]

use std::collections::BTreeSet;
use std::process::Command;

use quorate_sim::sabotage::{Bug, SABOTAGES, Sabotage};

/// Switches a bug on; a few seeds must find it.
fn is_found(name: &str, from: u64, seeds: u64) {
    let sabotage = Sabotage::named(name).expect("a bug of the list");
    let found = sabotage.hunt(from, seeds);
    let found = found.unwrap_or_else(|| panic!("{name} is not found in {seeds} seeds from {from}"));
    let (invariant, details) = found.by();
    println!("{name}: seed {}, {} tried: {invariant}: {details}", found.seed, found.tried);
}

#[test]
fn a_commit_without_a_majority_is_found() {
    is_found("commit-without-majority", 1, 5);
}

#[test]
fn a_value_that_loses_a_byte_between_two_blocks_is_found() {
    is_found("value-cut-at-block", 1, 10);
}

#[test]
fn collections_that_span_many_blocks_survive_snapshots() {
    let conditions = Sabotage::named("value-cut-at-block").expect("a bug of the list");
    for seed in 2..=4 {
        let report = conditions.run_without(seed, quorate_sim::report::trace::Trace::default());
        assert!(report.violation.is_none(), "seed {seed}: {:?}", report.violation);
    }
}

#[test]
fn a_vote_before_its_sync_is_found() {
    is_found("vote-before-sync", 1, 5);
}

#[test]
fn a_a_leader_that_counts_itself_before_its_sync_is_found() {
    is_found("leader-before-sync", 1, 5);
}

#[test]
fn a_session_that_expires_by_a_local_clock_is_found() {
    is_found("local-expiry", 1, 5);
}

#[test]
fn replicated_time_that_follows_wall_clocks_is_found() {
    is_found("time-of-wall-clocks", 1, 5);
}

#[test]
fn replicated_time_of_one_clock_is_found() {
    is_found("one-clock", 1, 10);
}

#[test]
fn a_clock_that_ends_lifetimes_early_is_found() {
    is_found("hurried-time", 1, 5);
}

#[test]
fn a_leader_that_leaves_with_the_time_is_found() {
    is_found("time-leaves-with-leader", 1, 10);
}

#[test]
fn a_leader_that_stays_with_a_full_disk_is_found() {
    is_found("full-disk-leads", 1, 5);
}

#[test]
fn a_leader_that_is_silent_during_many_scripts_is_found() {
    is_found("long-writes-together", 1, 40);
}

#[test]
fn a_server_that_is_silent_during_a_long_write_is_found() {
    is_found("silent-while-busy", 1, 5);
}

#[test]
fn a_server_that_ignores_bytes_on_a_slow_link_is_found() {
    for bug in ["arriving-bytes-ignored", "timeout-in-transit", "resend-in-transit"] {
        is_found(bug, 1, 5);
    }
}

#[test]
fn an_old_timestamp_after_a_leader_change_is_found() {
    is_found("old-clock", 1, 10);
}

#[test]
fn a_client_that_numbers_its_repeats_again_is_found() {
    is_found("repeats-renumbered", 1, 5);
}

#[test]
fn a_promise_that_an_older_program_never_gave_is_found() {
    is_found("promise-of-old-program", 1, 5);
}

#[test]
fn a_record_that_blames_another_write_is_found() {
    is_found("first-write-blamed", 1, 5);
}

#[test]
fn a_verdict_that_other_servers_do_not_hear_of_is_found() {
    is_found("verdict-kept-secret", 1, 5);
}

#[test]
fn a_client_that_forgets_its_watched_keys_is_found() {
    is_found("watched-keys-forgotten", 1, 5);
}

#[test]
fn a_transaction_that_is_retried_without_its_watch_is_found() {
    is_found("watch-stopped-alone", 45, 60);
}

#[test]
fn mistakes_in_the_commands_of_redis_8_are_found() {
    for bug in ["claim-too-early", "trim-before-ack", "document-half-changed", "filter-seed-of-server"] {
        is_found(bug, 1, 5);
    }
}

#[test]
fn a_consumer_that_no_timer_wakes_is_found() {
    is_found("claim-without-timer", 1, 60);
}

#[test]
fn a_wrong_order_of_waiting_clients_is_found() {
    is_found("last-waiter-first", 1, 5);
}

#[test]
fn a_limit_read_from_a_flag_is_found() {
    is_found("local-limit", 1, 5);
}

#[test]
fn an_archive_that_only_one_server_knows_is_found() {
    is_found("archive-only-in-memory", 1, 10);
}

#[test]
fn a_forgotten_archive_that_comes_back_is_found() {
    is_found("late-report-revives-archive", 1, 10);
}

#[test]
fn a_gap_in_a_gateways_sequences_is_found() {
    is_found("gateway-gap", 1, 10);
}

#[test]
fn a_shutdown_during_requests_is_found() {
    is_found("leave-in-flight", 1, 5);
}

#[test]
fn an_empty_folder_that_votes_is_found() {
    is_found("empty-folder-votes", 1, 10);
}

#[test]
fn a_segment_without_its_sync_is_found() {
    is_found("segment-not-synced", 1, 5);
}

#[test]
fn a_sync_error_that_is_ignored_is_found() {
    is_found("sync-error-ignored", 1, 10);
}

#[test]
fn a_snapshot_without_sessions_is_found() {
    is_found("snapshot-without-sessions", 1, 5);
}

#[test]
fn a_snapshot_without_data_is_found() {
    is_found("snapshot-without-data", 1, 5);
}

#[test]
fn a_purged_log_that_is_sent_is_found() {
    is_found("purged-log-to-send", 1, 5);
}

#[test]
fn a_missing_snapshot_for_a_lagging_follower_is_found() {
    is_found("no-snapshot-for-laggards", 1, 20);
}

#[test]
fn a_snapshot_without_its_content_synced_is_found() {
    is_found("snapshot-content-not-synced", 1, 5);
}

#[test]
fn a_report_of_a_later_state_is_found() {
    is_found("report-of-later-state", 1, 5);
}

#[test]
fn a_backup_without_a_read_index_is_found() {
    is_found("backup-without-round", 1, 5);
}

#[test]
fn a_change_in_one_step_is_found() {
    is_found("change-in-one-step", 1, 10);
}

#[test]
fn a_joint_configuration_decided_by_one_half_is_found() {
    is_found("commit-by-incoming", 1, 10);
}

#[test]
fn a_learner_that_counts_is_found() {
    is_found("learner-counts", 1, 10);
}

#[test]
fn a_membership_change_that_is_never_completed_is_found() {
    is_found("change-left-to-others", 1, 5);
}

#[test]
fn a_transfer_to_one_that_lags_is_found() {
    is_found("transfer-to-laggard", 1, 5);
}

#[test]
fn a_heartbeat_that_waits_for_late_ticks_is_found() {
    is_found("heartbeat-behind-late-ticks", 1, 10);
}

#[test]
fn a_leader_whose_ticks_are_late_stays_leader() {
    let conditions = Sabotage::named("heartbeat-behind-late-ticks").expect("a bug of the list");
    for seed in 1..=5 {
        let report = conditions.run_without(seed, quorate_sim::report::trace::Trace::default());
        assert!(report.violation.is_none(), "seed {seed}: {:?}", report.violation);
    }
}

#[test]
fn a_heartbeat_that_waits_for_a_disk_is_found() {
    is_found("heartbeat-behind-sync", 1, 10);
    is_found("echo-behind-sync", 1, 10);
}

#[test]
fn elections_that_time_out_too_early_are_found() {
    is_found("timeout-never-longer", 1, 10);
}

#[test]
fn an_election_because_of_a_broken_link_is_found() {
    is_found("campaign-for-broken-way", 1, 20);
}

#[test]
fn a_relay_that_breaks_a_rule_is_found() {
    let rules = [
        "repeats-unnumbered",
        "number-used-again",
        "transaction-without-beginning",
        "settings-forgotten",
        "settings-outlive-reset",
        "answers-not-withheld",
        "temporary-errors-passed-on",
        "new-entries-from-now",
        "missed-changes-forgiven",
        "missed-messages-forgiven",
        "dead-servers-blamed",
        "stopped-commands-not-settled",
    ];
    rules.iter().for_each(|name| is_found(name, 1, 20));
}

#[test]
fn subscribers_of_an_earlier_process_are_found() {
    is_found("restart-unnoticed", 1, 40);
}

#[test]
fn an_election_that_never_ends_is_found() {
    is_found("timeout-drawn-once", 1, 10);
}

#[test]
fn an_element_for_a_client_that_has_gone_is_found() {
    is_found("element-for-the-gone", 1, 10);
}

#[test]
fn data_that_outgrows_a_server_is_found() {
    is_found("memory-left-ignored", 1, 5);
}

#[test]
fn a_memory_limit_that_follows_the_data_is_found() {
    is_found("memory-limit-creeps", 1, 10);
}

#[test]
fn a_dead_server_that_limits_the_memory_is_found() {
    is_found("memory-left-of-the-dead", 1, 10);
}

#[test]
fn a_server_that_restarts_without_its_snapshot_is_found() {
    is_found("restart-before-snapshot", 1, 10);
}

#[test]
fn a_read_that_a_minority_confirms_is_found() {
    is_found("request-without-majority", 1, 20);
}

#[test]
fn a_loop_of_handovers_within_a_zone_is_found() {
    is_found("handover-within-zone", 1, 5);
}

#[test]
fn names_are_unique() {
    let names: BTreeSet<&str> = SABOTAGES.iter().map(|sabotage| sabotage.name).collect();
    assert_eq!(names.len(), SABOTAGES.len());
}

/// The code asks for a bug by its name, so a misspelled bug would never be on.
#[test]
fn the_code_knows_every_bug_by_name() {
    let code = concat!(
        include_str!("../../../raft/src/sabotage.rs"),
        include_str!("../../../replica/src/sabotage.rs"),
        include_str!("../../../replica/src/sabotage/state_machine.rs"),
        include_str!("../../../storage/src/sabotage.rs"),
        include_str!("../../../frontend/src/sabotage.rs"),
        include_str!("../../../client/src/sabotage.rs"),
        include_str!("../../src/clients/regulars.rs"),
        include_str!("../../src/clients/relayed_connection.rs"),
        include_str!("../../src/clients/relayed.rs"),
        include_str!("../../src/world/long_write.rs"),
    );
    let named = SABOTAGES.iter().filter(|sabotage| sabotage.bug == Bug::Named).map(|sabotage| sabotage.name);
    let unknown: Vec<&str> = named.filter(|name| !code.contains(&format!("is_on(\"{name}\")"))).collect();
    assert!(unknown.is_empty(), "no code asks for {unknown:?}");
}

/// The features of all crates in a binary, as `cargo build -p` selects them.
fn features_of(package: &str) -> String {
    let mut tree = Command::new(env!("CARGO"));
    tree.args([
        "tree",
        "--locked",
        "--offline",
        "--edges",
        "normal,build",
        "--format",
        "{p} {f}",
        "-p",
        package,
    ]);
    let output = tree.output().expect("cargo can be run");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("UTF-8")
}

/// The deliberate bugs exist only with the feature `sabotage`.
#[test]
fn the_product_contains_no_deliberate_bugs() {
    assert!(features_of("quorate-sim").contains("sabotage"));
    let product = features_of("quorate");
    assert!(product.contains("quorate-raft") && !product.contains("sabotage"), "{product}");
}
