//! Proves that the tests work: each deliberate bug is found within a few dozen short runs.

use std::panic::{AssertUnwindSafe, catch_unwind};

use quorate_storage::{DiskBug, SimDisk};

use crate::crash::{Run, check_promises};
use crate::lives::two_lives;
use crate::support::{interrupt, workload};

const SEEDS: u64 = 40;

/// Runs until a crash or a failed operation, recovers, continues, and loses the power. Panics if something is
/// wrong.
fn lives(seed: u64, bug: Option<DiskBug>) {
    let disk = SimDisk::new();
    let run = interrupt(&disk, seed, bug, 60, || Run::new(&disk, &workload(seed, 60)));
    check_promises(&disk, &run, &format!("seed {seed}"));
}

#[test]
fn without_a_bug_nothing_is_found() {
    for seed in 0..SEEDS * 5 {
        lives(seed, None);
        two_lives(seed, None);
    }
}

use DiskBug::{ForgetsZeros, HidesSyncErrors, SkipsFileSyncs, SkipsFolderSyncs, TrustsWhatItReads};

const DISK_BUGS: [DiskBug; 5] =
    [SkipsFileSyncs, SkipsFolderSyncs, HidesSyncErrors, ForgetsZeros, TrustsWhatItReads];

/// Checks that one of these seeds finds the bug.
fn finds(bug: &impl std::fmt::Debug, seeds: u64, life: impl Fn(u64)) {
    let is_found = |seed: &u64| catch_unwind(AssertUnwindSafe(|| life(*seed))).is_err();
    let found = (0..seeds).find(is_found);
    assert!(found.is_some(), "{bug:?} goes unnoticed in {seeds} seeds");
}

#[test]
fn each_bug_is_found() {
    for bug in DISK_BUGS {
        finds(&bug, SEEDS, |seed| lives(seed, Some(bug)));
    }
}

#[test]
fn each_bug_is_found_with_snapshots_too() {
    for bug in DISK_BUGS {
        finds(&bug, SEEDS * 40, |seed| two_lives(seed, Some(bug)));
    }
}

/// Bugs that need to know the log or the snapshots.
#[cfg(feature = "sabotage")]
#[test]
fn each_bug_of_storage_is_found() {
    use quorate_raft::sabotage::turn_on;
    let bugs = [
        "segment-not-synced",
        "segments-before-header",
        "snapshot-content-not-synced",
        "snapshot-name-not-synced",
        "damaged-snapshot-skipped",
        "snapshot-and-log-disagree",
    ];
    for bug in bugs {
        turn_on(Some(bug));
        finds(&bug, SEEDS * 10, |seed| two_lives(seed, None));
        turn_on(None);
    }
}
