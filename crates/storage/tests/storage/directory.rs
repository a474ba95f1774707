//! The data directory as a whole: only its own server may use it, and never after it has lost data.

use std::sync::Arc;

use expect_test::expect;
use quorate_raft::{Index, Position, Term};
use quorate_storage::{
    ClusterId, DataDirectory, DirectoryError, Disk, Identity, Incarnation, SimDisk, SnapshotReader,
    SnapshotWriter, StateError, identity,
};

use crate::support::{
    directory_config, entry, files, members, node, open_directory, segment, sentence, store, vote,
};

/// The directory of server 1 in a cluster, with one entry.
fn founded() -> SimDisk {
    let disk = SimDisk::new();
    let mut directory = open_directory(&disk, 1, 11).unwrap();
    identity::store(&disk, &directory.identity.founded(&members())).unwrap();
    store(&mut directory.wal, Some(vote(1, 1)), &[entry(1, 1, "a")]);
    drop(directory);
    disk.crash_power(0);
    disk
}

fn refusal(disk: &SimDisk, id: u64) -> String {
    let before = files(disk);
    let error = open_directory(disk, id, 99).err().expect("refused");
    assert_eq!(before, files(disk), "a refusal changes nothing");
    sentence(&error)
}

#[test]
fn a_directory_keeps_what_it_is() {
    let disk = SimDisk::new();
    let directory = open_directory(&disk, 1, 11).unwrap();
    assert_eq!(directory.identity, Identity::new(node(1), Incarnation(11)).booted(11));
    drop(directory);
    disk.crash_power(0);
    // The incarnation stays, and the boot number increases even if the power fails.
    let directory = open_directory(&disk, 1, 99).unwrap();
    assert_eq!((directory.identity.incarnation, directory.identity.boot_number), (Incarnation(11), 2));

    let directory = open_directory(&founded(), 1, 99).unwrap();
    assert_eq!(directory.identity.cluster(), Some(ClusterId::of(&members())));
    assert_eq!(directory.identity.founding, members());
    assert_eq!(directory.restored.entries, [entry(1, 1, "a")]);
}

#[test]
fn two_servers_cannot_use_one_directory() {
    let disk = founded();
    let first = open_directory(&disk, 1, 0).unwrap();
    expect![[r#"
        the data directory is in use by another server: stop that server, or give this
        server a directory of its own
    "#]]
    .assert_eq(&refusal(&disk, 1));
    drop(first);
    let _held = open_directory(&disk, 1, 0).unwrap();
    disk.crash_process();
    open_directory(&disk, 1, 0).unwrap();
}

#[test]
fn a_directory_of_another_node_is_refused() {
    expect![[r#"
        this data directory belongs to server 1, but server 2 was started on it: correct
        --id or --data
    "#]]
    .assert_eq(&refusal(&founded(), 2));
}

#[test]
fn a_founded_directory_without_its_log_is_refused() {
    let disk = founded();
    disk.plant(&segment(1), None);
    expect![[r#"
        the file log-0000000001 of the log is missing, and no snapshot makes up for it.
        Entries from index 1 on may be lost, and votes with them, so no server may start
        on this directory
    "#]]
    .assert_eq(&refusal(&disk, 1));
    disk.plant(&segment(1), Some(vec![0; 1024]));
    assert!(matches!(open_directory(&disk, 1, 0), Err(DirectoryError::Log(_))));
}

#[test]
fn a_log_without_an_identity_is_refused() {
    let disk = founded();
    disk.plant("identity", None);
    expect![[r#"
        the data directory contains a log or a snapshot, but the file identity is missing
    "#]]
    .assert_eq(&refusal(&disk, 1));
}

#[test]
fn every_flipped_bit_of_an_identity_is_refused() {
    let disk = founded();
    let bytes = disk.content("identity").unwrap();
    for offset in 0..bytes.len() {
        for bit in 0..8 {
            let disk = disk.fork();
            disk.flip_bit("identity", offset as u64, bit);
            assert!(
                matches!(open_directory(&disk, 1, 0), Err(DirectoryError::File(_))),
                "bit {bit} of byte {offset}"
            );
        }
    }
    for length in 0..bytes.len() {
        disk.plant("identity", Some(bytes[..length].to_vec()));
        assert!(matches!(open_directory(&disk, 1, 0), Err(DirectoryError::File(_))), "cut to {length}");
    }
    expect![[r#"
        the file identity is damaged (its checksum is wrong)
    "#]]
    .assert_eq(&refusal(&disk, 1));
}

#[test]
fn a_newer_identity_is_refused() {
    let disk = founded();
    let mut bytes = disk.content("identity").unwrap();
    bytes[12] = 4;
    let sum = crc32c::crc32c(&bytes[12..]);
    bytes[8..12].copy_from_slice(&sum.to_le_bytes());
    disk.plant("identity", Some(bytes));
    expect![[r#"
        the file identity has format 4, but this version reads only up to 1: start a
        newer version
    "#]]
    .assert_eq(&refusal(&disk, 1));
}

/// The data directory of server 1 in a cluster, with entries 1 to 3 and two snapshots.
fn with_snapshots() -> SimDisk {
    let disk = founded();
    let mut directory = open_directory(&disk, 1, 0).unwrap();
    store(&mut directory.wal, None, &[entry(2, 1, "b"), entry(3, 1, "c")]);
    for index in [1, 2] {
        let position = Position::new(Term(1), Index(index));
        let cluster = ClusterId::of(&members());
        let mut writer = SnapshotWriter::create(Arc::new(disk.clone()), cluster, position).unwrap();
        writer.block(b"state").unwrap();
        writer.finish(index).unwrap();
    }
    drop(directory);
    disk.crash_power(0);
    disk
}

const OLDER: &str = "snapshot-00000000000000000001-1.snap";
const NEWEST: &str = "snapshot-00000000000000000002-1.snap";

#[test]
fn a_directory_is_opened_from_its_newest_snapshot() {
    let disk = with_snapshots();
    for name in ["snapshot-00000000000000000009-1.tmp", "snapshot-00000000000000000002-1.part.tmp"] {
        disk.plant(name, Some(vec![1; 10]));
    }
    let being_received = "snapshot-00000000000000000007-1.part.tmp";
    disk.plant(being_received, Some(vec![1; 10]));
    let (mut heard, mut state) = (Vec::new(), Vec::new());
    let mut load = |reader: &mut SnapshotReader<'_>| {
        while let Some(block) = reader.block()? {
            state.push(block.to_vec());
        }
        Ok(())
    };
    let mut progress = |done, all| heard.push((done, all));
    let directory = DataDirectory::open_loading(
        Arc::new(disk.clone()),
        &directory_config(1, 0),
        &mut load,
        &mut progress,
    )
    .unwrap();
    let snapshot = directory.snapshot.expect("there is one");
    assert_eq!(state, [b"state"], "it is read once");
    let total = snapshot.bytes() + disk.open(&segment(1)).unwrap().size().unwrap();
    assert!(heard.is_sorted() && heard.iter().all(|(_, all)| *all == total), "{heard:?}");
    assert_eq!(heard.last(), Some(&(total, total)));
    assert_eq!(snapshot.position(), Position::new(Term(1), Index(2)));
    assert_eq!(snapshot.reader().block().unwrap(), Some(&b"state"[..]));
    assert_eq!(directory.restored.entries.len(), 3, "the log goes on as it is");
    let names = disk.names();
    assert_eq!(names, ["identity", &segment(1), NEWEST, being_received, "start-reserve"]);
}

/// An invalid state is refused like a damaged file.
#[test]
fn a_snapshot_with_an_invalid_state_is_refused() {
    let disk = with_snapshots();
    disk.plant("snapshot-00000000000000000009-1.tmp", Some(vec![1; 10]));
    let before = disk.names();
    let mut load = |_: &mut SnapshotReader<'_>| Err(StateError::Content("no state".into()));
    let opened = DataDirectory::open_loading(
        Arc::new(disk.clone()),
        &directory_config(1, 0),
        &mut load,
        &mut |_, _| {},
    );
    let Err(error) = opened else { panic!("it is refused") };
    assert!(error.is_refusal() && matches!(error, DirectoryError::State(_)), "{error}");
    assert_eq!(disk.names(), before);
}

/// Reading is what verifies a snapshot.
#[test]
#[should_panic(expected = "read to its end")]
fn a_snapshot_must_be_read_to_its_end() {
    let disk = with_snapshots();
    let mut load = |reader: &mut SnapshotReader<'_>| {
        reader.block()?;
        Ok(())
    };
    let _ = DataDirectory::open_loading(Arc::new(disk), &directory_config(1, 0), &mut load, &mut |_, _| {});
}

/// An older snapshot must not be used, because the log between them may be gone.
#[test]
fn a_damaged_newest_snapshot_is_refused() {
    let disk = with_snapshots();
    disk.flip_bit(OLDER, 90, 0);
    assert!(open_directory(&disk, 1, 0).is_ok(), "the older one does not matter");
    disk.crash_power(0);
    disk.flip_bit(NEWEST, 90, 0);
    expect![[r#"
        snapshot-00000000000000000002-1.snap is not readable at offset 64 (the checksum
        of a block is wrong): the snapshot of index 2 is damaged. No server may start on
        this directory as it is: keep a copy of it. An intact snapshot of the same
        cluster with the same or a higher index, from another server or from a copy of
        this directory, may be put beside the unusable snapshot or in its place. The
        votes are in the log, which must stay as it is
    "#]]
    .assert_eq(&refusal(&disk, 1));
    // A newer snapshot of any server repairs the directory, and the vote stays.
    let newer = Position::new(Term(1), Index(9));
    let cluster = ClusterId::of(&members());
    SnapshotWriter::create(Arc::new(disk.clone()), cluster, newer).unwrap().finish(0).unwrap();
    let directory = open_directory(&disk, 1, 0).unwrap();
    assert_eq!((directory.restored.base, directory.restored.hard_state), (newer, vote(1, 1)));
}

#[test]
fn a_snapshot_of_another_cluster_is_refused() {
    let disk = with_snapshots();
    let position = Position::new(Term(1), Index(2));
    let other = ClusterId::new(77).unwrap();
    SnapshotWriter::create(Arc::new(disk.clone()), other, position).unwrap().finish(0).unwrap();
    expect![[r#"
        snapshot-00000000000000000002-1.snap is a snapshot of cluster
        0000000000000000000000000000004d, and this directory is of cluster
        5916299f5e8061f057cd28b34a02216b: the file was copied here. Replace it with a
        snapshot of this cluster before you start a server
    "#]]
    .assert_eq(&refusal(&disk, 1));
    // Nor is it accepted in a directory without a cluster or an identity.
    let not_founded = SimDisk::new();
    drop(open_directory(&not_founded, 1, 11).unwrap());
    not_founded.plant(NEWEST, disk.content(NEWEST));
    expect![[r#"
        snapshot-00000000000000000002-1.snap is a snapshot of cluster
        0000000000000000000000000000004d, and this directory is of no cluster yet: the
        file was copied here. Replace it with a snapshot of this cluster before you start
        a server
    "#]]
    .assert_eq(&refusal(&not_founded, 1));
    let nobodys = SimDisk::new();
    nobodys.plant(NEWEST, disk.content(NEWEST));
    assert!(matches!(open_directory(&nobodys, 1, 11), Err(DirectoryError::IdentityMissing)));
}

#[test]
fn the_cluster_does_not_depend_on_the_order_of_its_list() {
    let mut reversed = members();
    reversed.reverse();
    assert_eq!(ClusterId::of(&members()), ClusterId::of(&reversed));
    // Computed with another program.
    assert_eq!(ClusterId::of(&members()).to_string(), "5916299f5e8061f057cd28b34a02216b");
    let mut other = members();
    other[2].incarnation = Incarnation(34);
    assert_ne!(ClusterId::of(&members()), ClusterId::of(&other));
}

#[test]
#[should_panic(expected = "belongs to another cluster")]
fn a_server_cannot_change_its_cluster() {
    let identity = Identity::new(node(1), Incarnation(11)).founded(&members());
    let _ = identity.founded(&members()[..2]);
}

/// Two crashes, at any operation: the directory can always be opened, and the server is in the cluster once
/// `store` has returned.
#[test]
fn creating_a_directory_and_a_cluster_survives_any_crash() {
    let start = |disk: &SimDisk, fresh: u64| -> Option<Identity> {
        let directory = open_directory(disk, 1, fresh).ok()?;
        let incarnation = directory.identity.incarnation;
        let mut list = members();
        list[0].incarnation = incarnation;
        identity::store(disk, &directory.identity.founded(&list)).ok()?;
        Some(directory.identity.founded(&list))
    };
    let whole = SimDisk::new();
    start(&whole, 1).unwrap();
    for first in 1..=whole.operations() + 1 {
        for second in 1..=whole.operations() + 1 {
            for power in 0..6 {
                let disk = SimDisk::new();
                disk.crash_at(first, power);
                let promised = start(&disk, 1);
                disk.crash_power(power + first * 8);
                disk.crash_at(disk.operations() + second, power);
                let promised = start(&disk, 2).or(promised);
                disk.crash_power(power + second * 8);
                let directory = open_directory(&disk, 1, 3)
                    .unwrap_or_else(|error| panic!("{first} {second} {power}: {error}"));
                if let Some(promised) = promised {
                    let Identity { boot_number, ref nonces, .. } = directory.identity;
                    let nonces = nonces.clone();
                    assert!(boot_number > promised.boot_number, "{first} {second} {power}: given twice");
                    assert_eq!(
                        directory.identity,
                        Identity { boot_number, nonces, ..promised },
                        "{first} {second} {power}"
                    );
                }
                assert!(disk.list().unwrap().len() <= 3);
            }
        }
    }
}
