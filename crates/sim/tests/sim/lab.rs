//! All tests of the course: the list is complete, and every test passes.

use std::collections::BTreeSet;
use std::process::Command;

use quorate_sim::lab::SCENARIOS;

/// The names that the tests of the course had in 2023.
const RAFT: &str = "InitialElection2A ReElection2A ManyElections2A BasicAgree2B RPCBytes2B FollowerFailure2B \
    LeaderFailure2B FailAgree2B FailNoAgree2B ConcurrentStarts2B Rejoin2B Backup2B Count2B Persist12C Persist22C \
    Persist32C Figure82C UnreliableAgree2C Figure8Unreliable2C ReliableChurn2C UnreliableChurn2C SnapshotBasic2D \
    SnapshotInstall2D SnapshotInstallUnreliable2D SnapshotInstallCrash2D SnapshotInstallUnCrash2D SnapshotAllCrash2D \
    SnapshotInit2D";

const SERVICE: &str = "Basic3A Speed3A Concurrent3A Unreliable3A UnreliableOneKey3A OnePartition3A \
    ManyPartitionsOneClient3A ManyPartitionsManyClients3A PersistOneClient3A PersistConcurrent3A \
    PersistConcurrentUnreliable3A PersistPartition3A PersistPartitionUnreliable3A \
    PersistPartitionUnreliableLinearizable3A SnapshotRPC3B SnapshotSize3B Speed3B SnapshotRecover3B \
    SnapshotRecoverManyClients3B SnapshotUnreliable3B SnapshotUnreliableRecover3B \
    SnapshotUnreliableRecoverConcurrentPartition3B SnapshotUnreliableRecoverConcurrentPartitionLinearizable3B";

const ADDED: &str = "rsm-Basic4A rsm-Concurrent4A rsm-LeaderFailure4A rsm-LeaderPartition4A rsm-RestartReplay4A \
    rsm-Shutdown4A rsm-RestartSubmit4A rsm-Snapshot4C kvsrv-MemPutManyClients";

#[test]
fn the_list_holds_every_test_of_the_course_once() {
    let listed: Vec<&str> = SCENARIOS.iter().map(|test| test.name).collect();
    let unique: BTreeSet<&str> = listed.iter().copied().collect();
    assert_eq!(unique.len(), listed.len(), "duplicate name");
    let wanted: BTreeSet<&str> = [RAFT, SERVICE, ADDED].into_iter().flat_map(str::split_whitespace).collect();
    assert_eq!(unique, wanted);
    for test in SCENARIOS {
        let line = test.to_string();
        assert!(line.starts_with(test.name) && !line.contains('\n'), "{line}");
    }
}

/// On a reliable network, these tests make the most calls, and take three quarters of the time of all tests.
/// The others have the same faults on an unreliable network.
const LONGEST: [&str; 7] = [
    "Concurrent3A",
    "ManyPartitionsManyClients3A",
    "PersistOneClient3A",
    "PersistConcurrent3A",
    "PersistPartition3A",
    "SnapshotRecover3B",
    "SnapshotRecoverManyClients3B",
];

/// One of the tests measures the memory of its process, so each test gets its own process.
fn passes(name: &str) {
    let output = Command::new(env!("CARGO_BIN_EXE_quorate-sim")).args(["lab", name]).output().expect(name);
    let line = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{line}{}", String::from_utf8_lossy(&output.stderr));
    assert!(line.starts_with(&format!("{name}  passed")), "{line}");
}

/// The halves run in parallel.
fn half_of_the_shorter_tests(first: usize) -> impl Iterator<Item = &'static str> {
    SCENARIOS.iter().map(|test| test.name).filter(|name| !LONGEST.contains(name)).skip(first).step_by(2)
}

#[test]
fn the_shorter_tests_pass_1() {
    half_of_the_shorter_tests(0).for_each(passes);
}

#[test]
fn the_shorter_tests_pass_2() {
    half_of_the_shorter_tests(1).for_each(passes);
}

#[test]
fn the_longest_tests_pass() {
    LONGEST.into_iter().for_each(passes);
}
