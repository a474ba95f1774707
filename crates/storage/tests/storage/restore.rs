//! A backup is restored completely or not at all.

use std::sync::Arc;

use expect_test::expect;
use quorate_raft::{Index, Position, Term};
use quorate_storage::restore::{self, RestoreDirectoryError};
use quorate_storage::{
    ClusterId, DataDirectory, DirectoryError, Disk, Founder, Incarnation, Origin, SimDisk, SnapshotError,
    SnapshotFile, SnapshotWriter, identity, verify,
};

use crate::support::{entry, node, open_directory, sentence, store, vote};

const POSITION: Position = Position::new(Term(7), Index(1234));
const BLOCKS: [&[u8]; 3] = [b"what", b"the state", b"was"];
const DIGEST: u64 = 0xd16e57;
/// With 0 no unsynced data survives, with 1 all of it.
const POWER_SEEDS: u64 = 6;

fn old_cluster() -> ClusterId {
    ClusterId::new(77).unwrap()
}

/// A directory that contains only a backup.
fn shelf(cluster: ClusterId, digest: u64) -> (SimDisk, SnapshotFile) {
    let disk = SimDisk::new();
    let mut writer = SnapshotWriter::create(Arc::new(disk.clone()), cluster, POSITION).unwrap();
    for block in BLOCKS {
        writer.block(block).unwrap();
    }
    let file = writer.finish(digest).unwrap();
    (disk, file)
}

fn restore(disk: &SimDisk, backup: &SnapshotFile) -> Result<Origin, RestoreDirectoryError> {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    restore::restore(&disk, backup, (node(1), Incarnation(11)), &mut |_, _| {}).map(|(origin, _)| origin)
}

/// A directory into which a backup was restored, and the backup.
fn restored() -> (SimDisk, SnapshotFile) {
    let (_, backup) = shelf(old_cluster(), DIGEST);
    let disk = SimDisk::new();
    restore(&disk, &backup).unwrap();
    (disk, backup)
}

fn open(disk: &SimDisk) -> Result<DataDirectory, DirectoryError> {
    open_directory(disk, 1, 99)
}

fn refusal(disk: &SimDisk) -> String {
    sentence(&open(disk).err().expect("refused"))
}

fn content(file: &SnapshotFile) -> Vec<Vec<u8>> {
    let mut reader = file.reader();
    let mut blocks = Vec::new();
    while let Some(block) = reader.block().unwrap() {
        blocks.push(block.to_vec());
    }
    blocks
}

/// The directory must contain the backup, and belong to no cluster yet.
fn check_restored(disk: &SimDisk) {
    let directory = open(disk).unwrap();
    assert_eq!(directory.identity.incarnation, Incarnation(11));
    assert_eq!(directory.identity.cluster(), None);
    let origin = Origin { cluster: old_cluster(), position: POSITION, digest: DIGEST };
    assert_eq!(directory.identity.origin, Some(origin));
    let snapshot = directory.snapshot.expect("the backup");
    assert_eq!((snapshot.cluster(), snapshot.position()), (old_cluster(), POSITION));
    assert_eq!(content(&snapshot), BLOCKS);
    assert_eq!((directory.restored.base, directory.restored.snapshot), (POSITION, POSITION));
    assert_eq!(directory.restored.hard_state, vote(7, 0), "of its term, and without a vote");
}

fn found(disk: &SimDisk) -> ClusterId {
    let identity = identity::load(disk).unwrap().unwrap();
    let members = [Founder { id: node(1), incarnation: identity.incarnation }];
    identity::store(disk, &identity.founded(&members)).unwrap();
    ClusterId::of(&members)
}

#[test]
fn a_backup_can_be_restored() {
    let (disk, _) = restored();
    disk.crash_power(0);
    check_restored(&disk);
    disk.crash_power(0);
    check_restored(&disk);
    assert!(verify::directory(&disk, &mut |_, _| {}).unwrap().is_some());
}

/// The backup is used until the cluster has a snapshot of its own.
#[test]
fn a_new_cluster_starts_with_the_backup_and_then_uses_its_own_snapshot() {
    let (disk, _) = restored();
    drop(open(&disk).unwrap());
    let cluster = found(&disk);
    let mut directory = open(&disk).unwrap();
    assert_eq!(directory.snapshot.unwrap().cluster(), old_cluster());
    store(&mut directory.wal, Some(vote(8, 1)), &[entry(1235, 8, "new")]);
    drop(directory.lock);
    assert_eq!(verify::directory(&disk, &mut |_, _| {}).unwrap().unwrap().snapshots.len(), 1);

    let mut own = SnapshotWriter::create(Arc::new(disk.clone()), cluster, POSITION).unwrap();
    own.block(b"the same without sessions").unwrap();
    own.finish(1).unwrap();
    disk.crash_power(0);
    let directory = open(&disk).unwrap();
    assert_eq!(directory.snapshot.unwrap().cluster(), cluster);
    assert_eq!(directory.restored.entries, [entry(1235, 8, "new")]);
    drop(directory.lock);
    assert!(verify::directory(&disk, &mut |_, _| {}).unwrap().is_some());
}

/// After a crash, the directory is empty, refused or complete. Unless it is complete, the restore can be
/// repeated.
#[test]
fn an_interrupted_restore_is_refused_until_it_is_repeated() {
    let (whole, backup) = restored();
    let operations = whole.operations();
    assert!(operations > 10, "{operations} operations are too few to be all");
    let (mut untouched, mut refused, mut complete) = (0, 0, 0);
    for operation in 1..=operations {
        for seed in 0..POWER_SEEDS {
            let disk = SimDisk::new();
            disk.crash_at(operation, seed);
            assert!(restore(&disk, &backup).is_err(), "operation {operation} was cut");
            if seed % 2 == 0 {
                disk.crash_power(seed);
            } else {
                disk.crash_process();
            }
            let is_complete = if disk.names().iter().all(|name| name == "lock") {
                untouched += 1;
                false
            } else if disk.exists(restore::RESTORING_FILE).unwrap() {
                assert!(
                    matches!(open(&disk), Err(DirectoryError::RestoreUnfinished)),
                    "operation {operation}"
                );
                let verified = verify::directory(&disk, &mut |_, _| {});
                assert!(matches!(verified, Err(DirectoryError::RestoreUnfinished)));
                refused += 1;
                false
            } else {
                check_restored(&disk);
                complete += 1;
                true
            };
            match restore(&disk, &backup) {
                Ok(_) => assert!(!is_complete, "operation {operation}: restored over a restored one"),
                Err(RestoreDirectoryError::NotEmpty { .. }) => assert!(is_complete, "operation {operation}"),
                Err(error) => panic!("operation {operation}: {error}"),
            }
            disk.crash_power(0);
            check_restored(&disk);
        }
    }
    assert!(untouched > 0 && refused > 0 && complete > 0, "{untouched} {refused} {complete}");
}

#[test]
fn a_restore_does_not_touch_a_directory_with_files() {
    let (_, backup) = shelf(old_cluster(), DIGEST);
    let disk = SimDisk::new();
    disk.plant("letters", Some(b"dear".to_vec()));
    let error = restore(&disk, &backup).unwrap_err();
    expect![[r#"
        the data directory is not empty: it holds letters; a backup is restored into an
        empty or missing directory only
    "#]]
    .assert_eq(&sentence(&error));
    assert_eq!(disk.names(), ["letters"], "not even a lock was made");

    let disk = SimDisk::new();
    let _lock = disk.lock().unwrap();
    assert!(matches!(restore(&disk, &backup), Err(RestoreDirectoryError::InUse)));
}

#[test]
fn a_full_disk_leaves_a_directory_that_can_be_restored_again() {
    let (_, backup) = shelf(old_cluster(), DIGEST);
    let disk = SimDisk::new();
    disk.set_capacity_bytes(Some(100));
    match restore(&disk, &backup) {
        Err(RestoreDirectoryError::Disk(error)) => assert!(error.is_full()),
        other => panic!("{other:?}"),
    }
    expect![[r#"
        a restore into this data directory was interrupted, so the directory holds no
        server's data: run the same restore command again, or delete the directory
    "#]]
    .assert_eq(&refusal(&disk));
    disk.set_capacity_bytes(None);
    restore(&disk, &backup).unwrap();
    check_restored(&disk);
}

/// All founding members have agreed on one backup, so it cannot be replaced.
#[test]
fn the_restored_backup_cannot_be_replaced() {
    let (disk, backup) = restored();
    let name = backup.name().to_owned();

    disk.plant(&name, None);
    expect![[r#"
        this data directory was restored from the backup of cluster
        0000000000000000000000000000004d at 1234@7 (digest 0000000000d16e57), which is
        not in it any more: restore the backup again, into an empty directory
    "#]]
    .assert_eq(&refusal(&disk));
    let (other, _) = shelf(old_cluster(), DIGEST + 1);
    disk.plant(&name, other.content(&name));
    expect![[r#"
        snapshot-00000000000000001234-7.snap holds the state with the digest
        0000000000d16e58, and this directory was restored from the backup of cluster
        0000000000000000000000000000004d at 1234@7 (digest 0000000000d16e57): replace the
        file with that backup before you start a server
    "#]]
    .assert_eq(&refusal(&disk));
    found(&disk);
    assert!(matches!(open(&disk), Err(DirectoryError::Snapshot(SnapshotError::OtherOrigin { .. }))));
    let (other, _) = shelf(ClusterId::new(78).unwrap(), DIGEST);
    disk.plant(&name, other.content(&name));
    assert!(matches!(open(&disk), Err(DirectoryError::Snapshot(SnapshotError::Foreign { .. }))));
}

#[test]
fn every_flipped_bit_of_a_restored_directory_is_refused() {
    let (disk, backup) = restored();
    for name in ["identity", backup.name()] {
        for offset in 0..disk.content(name).unwrap().len() {
            for bit in 0..8 {
                let disk = disk.fork();
                disk.flip_bit(name, offset as u64, bit);
                let error = open(&disk).err().expect("refused");
                let is_right = match name {
                    "identity" => matches!(error, DirectoryError::File(_)),
                    _ => {
                        matches!(&error, DirectoryError::Snapshot(SnapshotError::Damaged { file, .. }) if file == name)
                    }
                };
                assert!(is_right, "bit {bit} of byte {offset} of {name}: {error}");
            }
        }
    }
}
