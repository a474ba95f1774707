//! The directory of one member becomes a new cluster, completely or not at all.

use std::sync::Arc;

use expect_test::expect;
use quorate_raft::{Index, NodeId, Position, Term};
use quorate_storage::force_recover::{
    self, ForceRecoverError, Found, MemberDirectory, RECOVERING_FILE, Recovered,
};
use quorate_storage::{
    ClusterId, DataDirectory, DirectoryError, Disk, Founder, Incarnation, SimDisk, SnapshotError,
    SnapshotFile, SnapshotReader, SnapshotWriter, StateError, identity, restore, verify,
};

use crate::support::{self, entry, files, node, segment, sentence, shared, store, vote};

const OLD: Incarnation = Incarnation(0x11);
const NEW: Incarnation = Incarnation(0x77);
const SNAPSHOT: Position = Position::new(Term(1), Index(2));
const LAST: Position = Position::new(Term(3), Index(4));
const OLD_STATE: &[u8] = b"one two";
const NEW_STATE: &[u8] = b"one two three four";
/// With 0 no unsynced data survives, with 1 all of it.
const POWER_SEEDS: u64 = 3;

fn old_members() -> Vec<Founder> {
    let of = |id: u64| Founder { id: node(id), incarnation: Incarnation(id * 0x11) };
    (1..=3).map(of).collect()
}

fn new_cluster() -> ClusterId {
    ClusterId::of(&[Founder { id: node(1), incarnation: NEW }])
}

fn open_directory(disk: &SimDisk) -> Result<DataDirectory, DirectoryError> {
    support::open_directory(disk, 1, OLD.0)
}

fn write(
    disk: &Arc<dyn Disk>,
    (cluster, position): (ClusterId, Position),
    state: &[u8],
) -> Result<SnapshotFile, SnapshotError> {
    let mut writer = SnapshotWriter::create(Arc::clone(disk), cluster, position)?;
    writer.block(state)?;
    writer.finish(9)
}

/// The directory of one of three members, with a snapshot and two later entries.
fn founded() -> SimDisk {
    let disk = SimDisk::new();
    let mut directory = open_directory(&disk).unwrap();
    identity::store(&disk, &directory.identity.founded(&old_members())).unwrap();
    let entries = [entry(1, 1, "one"), entry(2, 1, "two"), entry(3, 1, "three")];
    directory.wal.append(Some(vote(1, 1)), &entries).unwrap();
    store(&mut directory.wal, Some(vote(3, 2)), &[entry(4, 3, "four")]);
    let cluster = ClusterId::of(&old_members());
    write(&shared(&disk), (cluster, SNAPSHOT), OLD_STATE).unwrap();
    drop(directory);
    disk.crash_power(0);
    disk
}

fn read(reader: &mut SnapshotReader<'_>, into: &mut Vec<u8>) -> Result<(), StateError> {
    while let Some(block) = reader.block()? {
        into.extend_from_slice(block);
    }
    Ok(())
}

fn open(disk: &SimDisk) -> Result<Found, ForceRecoverError> {
    let mut state = Vec::new();
    force_recover::open(Arc::new(disk.clone()), &mut |reader| read(reader, &mut state), &mut |_, _| {})
}

fn opened(disk: &SimDisk) -> MemberDirectory {
    match open(disk).unwrap() {
        Found::Member(survivor) => *survivor,
        Found::Unfinished(_) => panic!("nothing was decided"),
    }
}

/// Does the same as `quorate recover`.
fn recover(disk: &SimDisk) -> Result<Recovered, ForceRecoverError> {
    match open(disk)? {
        Found::Member(survivor) => survivor.found_new_cluster(NEW, &mut |disk, cluster, position| {
            write(disk, (cluster, position), NEW_STATE)
        }),
        Found::Unfinished(unfinished) => unfinished.finish(),
    }
}

/// Starts a server on the directory, which must be completely the old or the new one. Returns whether it is
/// the new one.
fn check_old_or_new(disk: &SimDisk, what: &str) -> bool {
    let directory = open_directory(disk).unwrap_or_else(|error| panic!("{what}: {error}"));
    let snapshot = directory.snapshot.expect("a snapshot");
    let mut state = Vec::new();
    read(&mut snapshot.reader(), &mut state).unwrap();
    let (term, vote_) = (directory.restored.hard_state.term.0, directory.restored.hard_state.vote);
    if directory.identity.incarnation == OLD {
        assert_eq!(directory.identity.founding, old_members(), "{what}");
        assert_eq!((snapshot.position(), &state[..]), (SNAPSHOT, OLD_STATE), "{what}");
        assert_eq!(directory.restored.entries.last(), Some(&entry(4, 3, "four")), "{what}");
        assert_eq!((term, vote_), (3, NodeId::new(2)), "{what}");
        return false;
    }
    assert_eq!(directory.identity.incarnation, NEW, "{what}");
    assert_eq!(directory.identity.cluster(), Some(new_cluster()), "{what}");
    assert_eq!((snapshot.position(), &state[..]), (LAST, NEW_STATE), "{what}");
    assert_eq!(snapshot.cluster(), new_cluster(), "{what}");
    assert_eq!((directory.restored.base, directory.restored.entries.len()), (LAST, 0), "{what}");
    assert_eq!((term, vote_), (3, None), "{what}");
    true
}

#[test]
fn reading_a_member_does_not_change_it() {
    let disk = founded();
    let before = files(&disk);
    let survivor = opened(&disk);
    assert_eq!(survivor.identity.founding, old_members());
    assert_eq!(survivor.hard_state, vote(3, 2));
    assert_eq!((survivor.snapshot, survivor.last()), (SNAPSHOT, LAST));
    assert_eq!(
        survivor.entries().map(Result::unwrap).collect::<Vec<_>>(),
        [entry(3, 1, "three"), entry(4, 3, "four")]
    );
    drop(survivor);
    assert_eq!(files(&disk), before);
    assert!(!check_old_or_new(&disk, "shown"));
}

#[test]
fn a_member_becomes_a_new_cluster_and_keeps_its_old_files() {
    let disk = founded();
    let before = files(&disk);
    let recovered = recover(&disk).unwrap();
    assert_eq!(recovered.old_files, "before-0000000000000011-");
    assert_eq!(recovered.identity.cluster(), Some(new_cluster()));
    drop(recovered);
    disk.crash_power(0);
    for (name, content) in before {
        assert!(content == disk.content(&format!("before-0000000000000011-{name}")), "{name}");
    }
    assert!(verify::directory(&disk, &mut |_, _| {}).unwrap().is_some());
    assert!(check_old_or_new(&disk, "done"));
    // The old files are not needed.
    for name in disk.names().iter().filter(|name| name.starts_with("before-")) {
        disk.plant(name, None);
    }
    assert!(check_old_or_new(&disk, "old files deleted"));
    assert!(disk.names().iter().all(|name| !name.starts_with("recover")), "{:?}", disk.names());
    // A majority can be lost a second time.
    let twice = opened(&disk)
        .found_new_cluster(Incarnation(0x78), &mut |disk, cluster, at| write(disk, (cluster, at), NEW_STATE));
    assert_eq!(twice.unwrap().old_files, "before-0000000000000077-");
}

/// Crashes at each operation, and then at each operation that finishes the recovery.
#[test]
fn a_crash_at_any_operation_leaves_the_old_directory_or_the_new_one() {
    let whole = founded();
    let from = whole.operations();
    drop(recover(&whole).unwrap());
    let operations = whole.operations();
    assert!(operations - from > 20, "{} operations are too few to be all", operations - from);
    let (mut old, mut decided, mut new) = (0, 0, 0);
    for operation in from + 1..=operations {
        for seed in 0..POWER_SEEDS {
            let disk = founded();
            disk.crash_at(operation, seed);
            assert!(recover(&disk).is_err(), "operation {operation} was cut");
            crash(&disk, seed);
            let what = format!("operation {operation}, seed {seed}");
            let is_decided = disk.exists(RECOVERING_FILE).unwrap();
            if is_decided {
                let verified = verify::directory(&disk.fork(), &mut |_, _| {});
                assert!(matches!(verified, Err(DirectoryError::RecoveryUnfinished)), "{what}");
                decided += 1;
                check_finishing(&disk, seed, &what);
            }
            let is_new = check_old_or_new(&disk.fork(), &what);
            assert!(is_new || !is_decided, "{what}");
            *if is_new { &mut new } else { &mut old } += 1;
            if is_new && !is_decided {
                continue;
            }
            // Repeating the command completes it.
            drop(recover(&disk).unwrap_or_else(|error| panic!("{what}: {error}")));
            disk.crash_power(0);
            assert!(check_old_or_new(&disk, &what), "{what}");
            assert!(!disk.exists(RECOVERING_FILE).unwrap(), "{what}");
        }
    }
    assert!(old > 0 && decided > 0 && new > decided, "{old} {decided} {new}");
}

/// Crashes again while the next start, or the repeated command, finishes the recovery.
fn check_finishing(disk: &SimDisk, seed: u64, what: &str) {
    let begun = disk.operations();
    let whole = disk.fork();
    drop(open_directory(&whole).unwrap());
    for operation in begun + 1..=whole.operations() {
        for by_start in [true, false] {
            let disk = disk.fork();
            disk.crash_at(operation, seed + 3);
            let is_cut = if by_start { open_directory(&disk).is_err() } else { recover(&disk).is_err() };
            if !is_cut {
                // The command has fewer operations than a start.
                continue;
            }
            crash(&disk, seed + 1);
            // The name of the list may exist only in the cache, and be lost before the first sync.
            let is_new = check_old_or_new(&disk, what);
            assert!(is_new || operation == begun + 1, "{what}, then {operation}");
        }
    }
}

fn crash(disk: &SimDisk, seed: u64) {
    if seed.is_multiple_of(2) { disk.crash_power(seed) } else { disk.crash_process() }
}

#[test]
fn a_failure_at_any_operation_leaves_the_old_directory_or_the_new_one() {
    let whole = founded();
    let from = whole.operations();
    drop(recover(&whole).unwrap());
    for operation in from + 1..=whole.operations() {
        let disk = founded();
        disk.fail_at(operation);
        let is_done = recover(&disk).is_ok();
        disk.crash_power(operation);
        let is_new = check_old_or_new(&disk, &format!("operation {operation}"));
        assert!(is_new || !is_done, "operation {operation}");
    }
}

#[test]
fn a_full_disk_leaves_only_the_old_directory() {
    let disk = founded();
    let names = disk.names();
    for room in [0, 100, 1 << 10, 1 << 20] {
        disk.set_capacity_bytes(Some(disk.used_bytes() + room));
        assert!(recover(&disk).is_err(), "{room}");
        assert_eq!(disk.names(), names, "{room}");
        // Starting needs space for the new boot number.
        disk.set_capacity_bytes(None);
        assert!(!check_old_or_new(&disk, "full"));
    }
    drop(recover(&disk).unwrap());
    assert!(check_old_or_new(&disk, "done"));
}

fn refusal(disk: &SimDisk) -> String {
    let before = disk.names();
    let error = open(disk).err().expect("refused");
    assert_eq!(disk.names(), before);
    sentence(&error)
}

#[test]
fn unsuitable_directories_cannot_be_recovered() {
    expect![[r#"
        it is empty: no server was ever started on it
    "#]]
    .assert_eq(&refusal(&SimDisk::new()));
    let disk = founded();
    let directory = open_directory(&disk).unwrap();
    assert!(matches!(open(&disk), Err(ForceRecoverError::Directory(DirectoryError::InUse))));
    drop(directory);

    let disk = SimDisk::new();
    drop(open_directory(&disk).unwrap());
    expect![[r#"
        its server was never a member of a founded cluster: there is nothing in it to
        recover; start the server with the members that it waits for, or remove the
        directory and start again
    "#]]
    .assert_eq(&refusal(&disk));
    let identity = identity::load(&disk).unwrap().unwrap();
    identity::store(&disk, &identity.founded(&old_members())).unwrap();
    expect![[r#"
        its log holds nothing, and there is no snapshot: there is nothing in it to
        recover; remove the directory and start again
    "#]]
    .assert_eq(&refusal(&disk));

    let disk = founded();
    disk.plant(restore::RESTORING_FILE, Some(Vec::new()));
    assert!(matches!(open(&disk), Err(ForceRecoverError::Directory(DirectoryError::RestoreUnfinished))));
}

/// The message is the same as that of `verify`.
#[test]
fn a_damaged_directory_is_refused() {
    let disk = founded();
    let cut = disk.content(&segment(1)).unwrap().iter().rposition(|byte| *byte != 0).unwrap() as u64;
    let mut refused = 0;
    for name in ["identity", "log-0000000001", "snapshot-00000000000000000002-1.snap"] {
        let bytes = disk.content(name).unwrap().len() as u64;
        for offset in (0..bytes.min(cut - 200)).step_by(3) {
            let disk = disk.fork();
            disk.flip_bit(name, offset, (offset % 8) as u8);
            let verified = verify::directory(&disk, &mut |_, _| {}).map_err(|error| error.to_string()).err();
            let found = open(&disk).map_err(|error| error.to_string()).err();
            assert_eq!(found, verified, "{name} at {offset}");
            refused += u64::from(found.is_some());
        }
    }
    assert!(refused > 100, "{refused}");
}
