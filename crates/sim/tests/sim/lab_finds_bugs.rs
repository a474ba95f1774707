//! Deliberate bugs must make the matching tests of the course fail.

use quorate_sim::lab::service::part_3b;
use quorate_sim::lab::{Outcome, SCENARIOS};
use quorate_sim::sabotage::with_bug;

/// Some bugs only show if the timing is right, so each test runs with a few seeds.
const SEEDS: u64 = 8;

fn fails(name: &str, seed: u64) -> bool {
    let test = SCENARIOS.iter().find(|test| test.name == name).expect("a test of this name");
    matches!(test.run(seed), Outcome::Failed(_))
}

fn finds(bug: &'static str, name: &str) {
    let found = with_bug(bug, || (1..=SEEDS).find(|seed| fails(name, *seed)));
    let seed = found.unwrap_or_else(|| panic!("{name} passes with {bug}"));
    assert!(!fails(name, seed), "{name} fails with seed {seed} without a bug");
}

#[test]
fn a_commit_without_a_majority_is_found() {
    finds("commit-without-majority", "FailNoAgree2B");
    finds("commit-without-majority", "OnePartition3A");
}

#[test]
fn a_vote_before_its_sync_is_found() {
    finds("vote-before-sync", "InitialElection2A");
}

#[test]
fn a_next_index_at_the_match_index_is_found() {
    finds("next-below-match", "Unreliable3A");
}

#[test]
fn a_read_of_a_leader_that_is_cut_off_is_found() {
    finds("read-without-round", "OnePartition3A");
}

#[test]
fn a_resent_command_without_its_reply_is_found() {
    finds("repeat-without-reply", "UnreliableOneKey3A");
    finds("reply-before-effect", "UnreliableOneKey3A");
}

#[test]
fn a_waiter_that_is_left_waiting_is_found() {
    finds("waiters-left", "rsm-LeaderPartition4A");
}

#[test]
fn a_leader_that_sends_from_a_compacted_log_is_found() {
    finds("purged-log-to-send", "SnapshotInstall2D");
    finds("purged-log-to-send", "SnapshotRPC3B");
}

#[test]
fn an_incomplete_snapshot_is_found() {
    finds("snapshot-without-data", "SnapshotRPC3B");
    finds("snapshot-without-sessions", "SnapshotRecover3B");
}

/// Proves that the check of the log's size can fail.
#[test]
fn a_log_without_snapshots_exceeds_the_limit() {
    let figures = part_3b::without_snapshots(1).unwrap();
    assert!(figures.list.iter().any(|figure| !figure.is_within()), "{:?}", figures.list);
}
