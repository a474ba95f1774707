//! Backups of a cluster, and new clusters that are restored from them.

use quorate_raft::{HardState, Position};
use quorate_replica::transfer::SnapshotNews;
use quorate_replica::transfer::backup::{BACKUP_IDLE_MS, BackupCall, BackupId, BackupJob, BackupNews};
use quorate_replica::transfer::snapshot_worker::{self, Worked};
use quorate_storage::{Origin, SnapshotFile};

use super::*;

/// Runs the cluster and all snapshot workers.
fn run(cluster: &mut Cluster, ticks: u64) {
    for _ in 0..ticks {
        cluster.run(1);
        for node in cluster.servers.keys().copied().collect::<Vec<_>>() {
            let server = cluster.servers.get_mut(&node).unwrap();
            server.jobs.drain(..).for_each(|job| server.snapshot_worker.push(job));
            loop {
                match cluster.servers.get_mut(&node).unwrap().snapshot_worker.work().unwrap() {
                    Worked::Idle => break,
                    Worked::More => {}
                    Worked::MustRestart => panic!("there is room for each snapshot"),
                    Worked::Done(news) => cluster.step(node, Event::Snapshot(news)),
                }
            }
        }
        cluster.settle();
    }
}

fn texts(reply: &Reply) -> Vec<String> {
    let Reply::Data(Data::Array(values)) = reply else { panic!("{reply:?}") };
    let text = |value: &Data| {
        let Data::Value(value) = value else { panic!("{value:?}") };
        String::from_utf8(value.to_bytes().into_owned()).unwrap()
    };
    values.iter().map(text).collect()
}

fn begin(cluster: &mut Cluster, node: NodeId) -> (BackupId, u64) {
    let begun = texts(&cluster.call(node, Operation::Backup(BackupCall::Begin)));
    (begun[0].parse().unwrap(), begun[1].parse().unwrap())
}

/// Downloads a complete backup.
fn fetch(cluster: &mut Cluster, node: NodeId, id: BackupId) -> Vec<u8> {
    let mut bytes = Vec::new();
    loop {
        let call = BackupCall::Read { id, offset: bytes.len() as u64, count: 77 };
        cluster.take_answers(node);
        cluster.request(node, 9, 1, Operation::Backup(call));
        run(cluster, 1);
        let (_, reply) = cluster.take_answers(node).remove(0);
        let Reply::Data(Data::Value(piece)) = reply else { panic!("{reply:?}") };
        if piece.is_empty() {
            return bytes;
        }
        bytes.extend_from_slice(&piece.to_bytes());
    }
}

/// The state of a cluster with a key and a session, a backup of it, and the session.
fn backed_up() -> (Machine, Vec<u8>, SessionId) {
    back_up(founded(3))
}

fn back_up(mut cluster: Cluster) -> (Machine, Vec<u8>, SessionId) {
    assert_eq!(cluster.call(id(1), put("k", "v")), Reply::OK);
    let session = cluster.open_session(id(2));
    let command = add("log", "entry");
    assert_eq!(cluster.call(id(3), once(session, 1, 0, command)), Reply::integer(5));
    let (backup, floor) = begin(&mut cluster, id(2));
    run(&mut cluster, 3);
    let state = texts(&cluster.call(id(2), Operation::Backup(BackupCall::State(backup))));
    assert_eq!((state[0].as_str(), &state[1]), ("ready", &floor.to_string()));
    let machine = cluster.servers[&id(2)].replica.machine().unwrap().clone();
    assert_eq!(machine.applied().0, floor, "nothing was written since");
    let bytes = fetch(&mut cluster, id(2), backup);
    assert_eq!(bytes.len().to_string(), state[3]);
    (machine, bytes, session)
}

fn file(bytes: &[u8]) -> SnapshotFile {
    let disk = SimDisk::new();
    disk.plant("backup", Some(bytes.to_vec()));
    SnapshotFile::open_named(&disk, "backup").unwrap()
}

/// A new cluster in which each server is restored from one of these backups.
fn restored(backups: &[&[u8]]) -> Cluster {
    let mut cluster = Cluster::new(0);
    for (number, bytes) in (1..).zip(backups) {
        let file = file(bytes);
        let machine = snapshot_worker::load(&file).unwrap();
        let origin = Origin { cluster: file.cluster(), position: file.position(), digest: machine.digest() };
        let identity =
            Identity { origin: Some(origin), ..Identity::new(id(number), Incarnation(200 + number)) };
        let position: Position = file.position();
        let hard_state = HardState { term: position.term, vote: None };
        let log = Restored { hard_state, base: position, snapshot: position, ..Restored::default() };
        cluster.start_on(backups.len() as u64, identity, log, SimDisk::new(), Some(machine));
    }
    cluster
}

#[test]
fn a_restored_cluster_has_all_data_and_no_old_sessions() {
    let (machine, backup, session) = backed_up();
    let mut cluster = restored(&[&backup[..]; 3]);
    run(&mut cluster, 100);
    for node in 1..=3 {
        let server = &cluster.servers[&id(node)];
        let new = server.replica.machine().unwrap();
        assert_ne!(new.cluster(), machine.cluster());
        assert_eq!(new.keyspace().data_digest(), machine.keyspace().data_digest());
        assert!(new.applied() > machine.applied());
        assert_eq!(new.sessions().clients(), 0);
        // A snapshot of the new cluster has replaced the backup.
        let names = quorate_storage::snapshot::list(&server.files).unwrap();
        assert_eq!(names, [machine.applied_position()]);
        let own = quorate_storage::snapshot::file_name(names[0]);
        assert_eq!(SnapshotFile::open_named(&server.files, &own).unwrap().cluster(), new.cluster());
    }
    let append = |text: &str| add("log", text);
    for seq in [1, 2] {
        let refused = cluster.call(id(1), once(session, seq, 0, append("entry")));
        assert_eq!(refused, Reply::Error(ReplyError::SessionExpired));
    }
    assert_eq!(cluster.call(id(2), get("log")), value("entry"));
    assert_eq!(cluster.call(id(2), get("k")), value("v"));
    let new = cluster.open_session(id(3));
    assert!(new.cluster != session.cluster && new.key.index > machine.applied().0);
    assert_eq!(cluster.call(id(3), once(new, 1, 0, append("!"))), Reply::integer(6));
    assert_eq!(cluster.call(id(1), once(new, 1, 0, append("!"))), Reply::integer(6));
    run(&mut cluster, 20);
    assert_eq!(cluster.digests().len(), 1);
}

#[test]
fn a_wrong_clock_does_not_survive_a_restore() {
    const YEAR_5000_MS: u64 = 95_617_584_000_000;
    let mut wrong = founded(3);
    let right_ms = std::mem::replace(&mut wrong.now_ms, YEAR_5000_MS);
    run(&mut wrong, 100);
    let (machine, backup, _) = back_up(wrong);
    assert!(machine.now_ms() >= YEAR_5000_MS);
    let mut cluster = restored(&[&backup[..]; 3]);
    cluster.now_ms = right_ms;
    run(&mut cluster, 100);
    let new = cluster.servers[&id(1)].replica.machine().unwrap();
    assert!((right_ms..2 * right_ms).contains(&new.now_ms()), "{}", new.now_ms());
    assert_eq!(cluster.call(id(2), get("k")), value("v"));
}

#[test]
fn servers_with_different_backups_do_not_found_a_cluster() {
    let (_, one, _) = backed_up();
    let mut other = founded(3);
    assert_eq!(other.call(id(1), put("k", "w")), Reply::OK);
    let (backup, _) = begin(&mut other, id(1));
    run(&mut other, 3);
    let two = fetch(&mut other, id(1), backup);
    assert_ne!(one, two);
    let mut cluster = restored(&[&one, &one, &two]);
    run(&mut cluster, 200);
    for node in 1..=3 {
        let server = &cluster.servers[&id(node)];
        assert!(server.replica.raft().is_none(), "server {node} has founded one");
        let Standing::Founding { conflict: Some(why), .. } = server.replica.standing() else {
            panic!("none")
        };
        assert!(why.contains("from the same backup"), "{why}");
        let told = server.notices.iter().filter(|notice| matches!(notice, Notice::Warn(_)));
        assert!(told.count() >= 1);
        let refused = cluster.call(id(node), get("k"));
        assert_eq!(
            refused,
            Reply::Error(ReplyError::NotServing(format!("starting: the cluster is not founded: {why}")))
        );
    }
}

/// A disconnected leader does not know the latest acknowledged writes.
#[test]
fn a_backup_needs_a_majority() {
    let mut cluster = founded(3);
    let leader = cluster.leader();
    cluster.cut.insert(leader);
    cluster.request(leader, 1, 1, Operation::Backup(BackupCall::Begin));
    run(&mut cluster, 100);
    let next = cluster.leader();
    assert_eq!(cluster.call(next, put("k", "new")), Reply::OK);
    let committed = cluster.servers[&next].replica.raft().unwrap().commit();
    assert!(cluster.take_answers(leader).is_empty());
    cluster.cut.clear();
    run(&mut cluster, 50);
    let (_, reply) = cluster.take_answers(leader).remove(0);
    let floor: u64 = texts(&reply)[1].parse().unwrap();
    assert!(floor >= committed.0, "{floor} is below {committed}");

    let others: Vec<NodeId> = cluster.servers.keys().copied().filter(|node| *node != next).collect();
    cluster.cut.extend(others);
    cluster.request(next, 1, 2, Operation::Backup(BackupCall::Begin));
    run(&mut cluster, 700);
    let (_, reply) = cluster.take_answers(next).remove(0);
    assert!(matches!(reply, Reply::Error(ReplyError::ClusterDown | ReplyError::TooSlow { .. })), "{reply:?}");
    let status = cluster.status(next);
    assert_eq!(status.backups, 0);
}

/// The client has died.
#[test]
fn an_abandoned_backup_is_closed() {
    let mut cluster = founded(1);
    assert_eq!(cluster.call(id(1), put("k", "v")), Reply::OK);
    let ids: Vec<BackupId> = (0..4).map(|_| begin(&mut cluster, id(1)).0).collect();
    run(&mut cluster, 3);
    let full = cluster.call(id(1), Operation::Backup(BackupCall::Begin));
    assert!(matches!(&full, Reply::Error(ReplyError::NotServing(why)) if why.starts_with("backups full")));
    let files = |cluster: &Cluster| cluster.servers[&id(1)].files.files();
    let named = files(&cluster);
    // Newer snapshots delete the file's name, but the file exists until it is closed.
    for number in 0..3 {
        assert_eq!(cluster.call(id(1), put("k", &number.to_string())), Reply::OK);
        cluster.step(id(1), Event::TakeSnapshot);
        run(&mut cluster, 3);
    }
    let held = files(&cluster);
    assert!(held > named, "{held} files");
    for _ in 0..BACKUP_IDLE_MS / 100 {
        // A client still reads one of the four backups.
        run(&mut cluster, 11);
        cluster.call(id(1), Operation::Backup(BackupCall::State(ids[3])));
    }
    assert_eq!(cluster.status(id(1)).backups, 1);
    let gone = cluster.call(id(1), Operation::Backup(BackupCall::State(ids[0])));
    assert_eq!(gone, Reply::Error(ReplyError::NoBackup));
    assert!(!fetch(&mut cluster, id(1), ids[3]).is_empty());
    cluster.call(id(1), Operation::Backup(BackupCall::End(ids[3])));
    run(&mut cluster, 1);
    assert_eq!(cluster.status(id(1)).backups, 0);
}

#[test]
fn a_backup_ends_only_if_the_next_snapshot_needs_the_space_of_its_file() {
    const DATA_BYTES: u64 = 1 << 20;
    let mut cluster =
        Cluster::configured(0, |config| (config.disk_reserve_bytes, config.log_bytes_max) = (0, 1 << 22));
    cluster.start(1, Identity::new(id(1), Incarnation(101)), Restored::default());
    cluster.run(100);
    assert_eq!(cluster.call(id(1), put("large", &"x".repeat(DATA_BYTES as usize))), Reply::OK);
    let (backup, _) = begin(&mut cluster, id(1));
    let snapshot_with = |cluster: &mut Cluster, free_bytes| {
        // The server ignores a report that lowers its room until its last deletion has settled.
        run(cluster, 200);
        cluster.step(id(1), Event::DiskSpace(DiskSpace { free_bytes, held_bytes: 0, is_held: false }));
        assert_eq!(cluster.call(id(1), put("k", "v")), Reply::OK);
        cluster.step(id(1), Event::TakeSnapshot);
        run(cluster, 3);
        cluster.servers[&id(1)].files.files()
    };
    // The first snapshot replaces that of the backup, and the second has room beside it.
    snapshot_with(&mut cluster, 4 * DATA_BYTES);
    let files = snapshot_with(&mut cluster, 3 * DATA_BYTES);
    let read = Operation::Backup(BackupCall::Read { id: backup, offset: 0, count: 1 });
    assert_eq!(texts(&cluster.call(id(1), Operation::Backup(BackupCall::State(backup))))[0], "ready");

    assert_eq!(snapshot_with(&mut cluster, 2 * DATA_BYTES), files - 1, "the file of the backup is closed");
    let refused = cluster.call(id(1), read);
    assert!(matches!(&refused, Reply::Error(ReplyError::BackupFailed(why)) if why.contains("a larger disk")));
    assert_eq!(cluster.status(id(1)).backups, 0);
}

#[test]
fn a_failed_backup_returns_the_reason() {
    let mut cluster = founded(1);
    let (backup, floor) = begin(&mut cluster, id(1));
    cluster.run(3);
    let job = cluster.servers.get_mut(&id(1)).unwrap().jobs.pop_front();
    let Some(SnapshotJob::Take(snapshot)) = job else { panic!("{job:?}") };
    assert!(snapshot.position().index.0 >= floor);
    let why = "no room".to_owned();
    let failed = SnapshotNews::NotTaken { position: snapshot.position(), why: why.clone() };
    cluster.step(id(1), Event::Snapshot(failed));
    // News about an unknown backup is ignored.
    cluster.step(id(1), Event::Snapshot(SnapshotNews::Backup(BackupNews::NotThere { number: 77 })));
    let refused = cluster.call(id(1), Operation::Backup(BackupCall::State(backup)));
    assert_eq!(refused, Reply::Error(ReplyError::BackupFailed(why)));
    assert_eq!(cluster.status(id(1)).backups, 0);
}

/// The file of the latest snapshot is missing, or belongs to another cluster. A new snapshot is taken, and if
/// that fails, again after a pause.
#[test]
fn a_backup_without_a_usable_snapshot_takes_a_new_one() {
    let mut cluster = founded(1);
    assert_eq!(cluster.call(id(1), put("k", "v")), Reply::OK);
    let (first, floor) = begin(&mut cluster, id(1));
    run(&mut cluster, 3);
    assert_eq!(cluster.call(id(1), Operation::Backup(BackupCall::End(first))), Reply::OK);
    let (mut backup, again) = begin(&mut cluster, id(1));
    assert_eq!(again, floor, "nothing was applied since");
    let (mut begun, mut looked, mut taken) = (1, 0, Vec::new());
    for _ in 0..3_000 {
        cluster.run(1);
        for job in std::mem::take(&mut cluster.servers.get_mut(&id(1)).unwrap().jobs) {
            let news = match job {
                SnapshotJob::Backup(BackupJob::Open { number, .. }) => {
                    looked += 1;
                    SnapshotNews::Backup(BackupNews::NotThere { number })
                }
                SnapshotJob::Take(snapshot) => {
                    taken.push(cluster.now_ms);
                    SnapshotNews::NotTaken { position: snapshot.position(), why: "no room".to_owned() }
                }
                SnapshotJob::Forget(_)
                | SnapshotJob::Free(_)
                | SnapshotJob::Receive { .. }
                | SnapshotJob::Store { .. }
                | SnapshotJob::Read { .. }
                | SnapshotJob::ReadLog { .. }
                | SnapshotJob::Scrub(_)
                | SnapshotJob::Close { .. }
                | SnapshotJob::Hurry
                | SnapshotJob::Abandon { .. }
                | SnapshotJob::Backup(_) => continue,
            };
            cluster.step(id(1), Event::Snapshot(news));
        }
        let state = cluster.call(id(1), Operation::Backup(BackupCall::State(backup)));
        if let Reply::Error(error) = state {
            assert_eq!(error, ReplyError::BackupFailed("no room".to_owned()));
            (backup, _) = begin(&mut cluster, id(1));
            begun += 1;
        }
    }
    assert!(taken.len() >= 3, "it is tried again: {taken:?}");
    let is_patient = taken.windows(2).all(|pair| pair[1] - pair[0] >= 10_000);
    assert!(is_patient, "{} times, and at first at {:?}", taken.len(), &taken[..3]);
    assert_eq!(begun, taken.len() + 1);
    assert!((1..=begun).contains(&looked), "{looked} times");
    // As soon as there is disk space, the waiting backup gets its snapshot.
    run(&mut cluster, 1_100);
    let state = texts(&cluster.call(id(1), Operation::Backup(BackupCall::State(backup))));
    assert_eq!(state[0], "ready");
}
