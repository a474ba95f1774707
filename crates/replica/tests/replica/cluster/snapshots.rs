//! Snapshots: when they are taken, what they delete from the log, and how a server starts from its own or
//! from a downloaded one.

use quorate_raft::Position;
use quorate_replica::transfer::snapshot_worker::{self, Worked};
use quorate_storage::SnapshotFile;
use quorate_storage::snapshot::list;

use super::*;

pub(super) const LOG_BYTES_MAX: u64 = 2_000;
pub(super) const TAIL_BYTES: u64 = 500;
pub(super) const PIECE_BYTES: usize = 100;

pub(super) fn with_snapshots(size: u64, tail_bytes: u64, piece_bytes: usize) -> Cluster {
    let mut cluster = Cluster::new(0);
    cluster.bytes_max = (LOG_BYTES_MAX, tail_bytes, piece_bytes);
    for number in 1..=size {
        let identity = Identity::new(id(number), Incarnation(100 + number));
        cluster.start(size, identity, Restored::default());
    }
    cluster.run(100);
    cluster
}

/// Writes more than the size limit of the log.
pub(super) fn fill(cluster: &mut Cluster, node: NodeId) {
    let text = "x".repeat(200);
    for _ in 0..LOG_BYTES_MAX / 200 {
        assert_eq!(cluster.call(node, put("filling", &text)), Reply::OK);
    }
}

/// A single server whose log is full.
fn with_snapshot_due(tail_bytes: u64) -> Cluster {
    let mut cluster = with_snapshots(1, tail_bytes, PIECE_BYTES);
    fill(&mut cluster, id(1));
    cluster.run(1);
    cluster
}

/// Runs the snapshot worker until a job is done.
pub(super) fn work(cluster: &mut Cluster, node: NodeId) -> Option<SnapshotNews> {
    let server = cluster.servers.get_mut(&node).unwrap();
    server.jobs.drain(..).for_each(|job| server.snapshot_worker.push(job));
    loop {
        match server.snapshot_worker.work().unwrap() {
            Worked::Idle => return None,
            Worked::More => {}
            Worked::MustRestart => panic!("there is room for each snapshot"),
            Worked::Done(news) => return Some(news),
        }
    }
}

/// Completes the snapshot that is being taken.
pub(super) fn finish(cluster: &mut Cluster, node: NodeId) -> Position {
    let news = work(cluster, node).expect("no snapshot is being taken");
    let SnapshotNews::Taken(position) = news else { panic!("{news:?}") };
    cluster.step(node, Event::Snapshot(news));
    position
}

/// Runs the cluster and all snapshot workers until a server has downloaded `enough` bytes of a snapshot.
pub(super) fn run_until_received(cluster: &mut Cluster, node: NodeId, enough: u64) {
    for _ in 0..1_000 {
        cluster.run(1);
        for worker in cluster.servers.keys().copied().collect::<Vec<_>>() {
            while let Some(news) = work(cluster, worker) {
                let is_enough =
                    matches!(news, SnapshotNews::Received { bytes, .. } if worker == node && bytes >= enough);
                cluster.step(worker, Event::Snapshot(news));
                if is_enough {
                    return;
                }
            }
        }
    }
    panic!("{node} did not get {enough} bytes");
}

pub(super) fn run_keeping(cluster: &mut Cluster, ticks: u64) {
    for _ in 0..ticks {
        cluster.run(1);
        for worker in cluster.servers.keys().copied().collect::<Vec<_>>() {
            while let Some(news) = work(cluster, worker) {
                cluster.step(worker, Event::Snapshot(news));
            }
        }
    }
}

/// Starts a new process on the disk of a server.
pub(super) fn restart(cluster: &mut Cluster, size: u64, node: NodeId) {
    let Server { identity, log, files, .. } = cluster.servers.remove(&node).unwrap();
    let machine = list(&files).unwrap().last().map(|position| {
        assert_eq!(*position, log.snapshot);
        let file = SnapshotFile::open(&files, identity.cluster().unwrap(), *position).unwrap();
        snapshot_worker::load(&file).unwrap()
    });
    cluster.start_on(size, identity, log, files, machine);
}

/// One server is offline. The others have taken snapshots and deleted the entries that it lacks.
pub(super) fn leave_behind(cluster: &mut Cluster, behind: NodeId, leader: NodeId) {
    fill(cluster, leader);
    // After such a long silence, the leader keeps nothing for it.
    cluster.run(100);
    for node in (1..=3).map(id).filter(|node| *node != behind) {
        finish(cluster, node);
        assert!(raft(cluster, node).base().index > Index::ZERO);
    }
}

#[test]
fn a_full_log_is_replaced_by_a_snapshot() {
    let mut cluster = with_snapshots(1, TAIL_BYTES, PIECE_BYTES);
    assert!(cluster.servers[&id(1)].jobs.is_empty());
    fill(&mut cluster, id(1));
    cluster.run(1);
    assert_eq!(cluster.servers[&id(1)].jobs.len(), 1);
    // No second snapshot starts while the first is being taken.
    fill(&mut cluster, id(1));
    cluster.run(1);
    assert_eq!(cluster.servers[&id(1)].jobs.len(), 1);
    let held = raft(&cluster, id(1)).entries_after(Index::ZERO).count();
    let position = finish(&mut cluster, id(1));
    let node = raft(&cluster, id(1));
    assert_eq!(node.snapshot(), position);
    assert!(node.entries_after(Index::ZERO).count() < held);
    let upto = node
        .entries_after(node.base().index)
        .take_while(|entry| entry.position.index <= position.index)
        .map(|entry| entry.cost() as u64);
    let tail_bytes = upto.sum::<u64>();
    assert!((TAIL_BYTES / 3..=TAIL_BYTES).contains(&tail_bytes), "{tail_bytes} bytes");
    // The log is full again, so the next one is due.
    cluster.run(1);
    assert!(finish(&mut cluster, id(1)).index > position.index);
    assert_eq!(cluster.call(id(1), get("filling")), value(&"x".repeat(200)));
}

fn taken(cluster: &Cluster, node: NodeId) -> u64 {
    cluster.status(node).snapshots.taken
}

/// The log is far from its limit, but its small writes would take long to apply again.
#[test]
fn a_log_that_would_take_long_to_apply_is_replaced_by_a_snapshot() {
    let mut cluster = founded_with(3, |config| config.replay_work_max = 5_000);
    let (follower, leader) = cluster.follower_and_leader();
    for _ in 0..2_000 {
        assert_eq!(cluster.call(leader, put("k", "v")), Reply::OK);
        run_keeping(&mut cluster, 1);
    }
    assert!(taken(&cluster, follower) > 2, "{}", taken(&cluster, follower));
    restart(&mut cluster, 3, follower);
    let server = &cluster.servers[&follower];
    let left =
        server.log.entries.last().unwrap().position.index.0 - server.replica.machine().unwrap().applied().0;
    assert!(left < 1_000, "{left} entries are applied again");
}

/// Otherwise, a server with much data would write it all the time.
#[test]
fn a_large_state_is_written_less_often() {
    let mut cluster = founded_with(1, |config| config.replay_work_max = 5_000);
    assert_eq!(cluster.call(id(1), put("large", &"x".repeat(1 << 20))), Reply::OK);
    for _ in 0..2_000 {
        assert_eq!(cluster.call(id(1), put("k", "v")), Reply::OK);
        run_keeping(&mut cluster, 1);
    }
    assert_eq!(taken(&cluster, id(1)), 0);
}

#[test]
fn a_failed_snapshot_is_tried_again_later() {
    let mut cluster = with_snapshot_due(TAIL_BYTES);
    let job = cluster.servers.get_mut(&id(1)).unwrap().jobs.pop_front();
    let Some(SnapshotJob::Take(snapshot)) = job else { panic!("{job:?}") };
    let last = snapshot.position();
    let failed = SnapshotNews::NotTaken { position: last, why: "no room".to_owned() };
    cluster.step(id(1), Event::Snapshot(failed));
    // A second answer to the same job is ignored.
    cluster.step(id(1), Event::Snapshot(SnapshotNews::Taken(last)));
    assert_eq!(raft(&cluster, id(1)).base(), Position::ZERO);
    let notices = &cluster.servers[&id(1)].notices;
    assert!(notices.iter().any(|notice| matches!(notice, Notice::Warn(text) if text.ends_with("no room"))));
    cluster.run(900);
    assert!(cluster.servers[&id(1)].jobs.is_empty(), "again at once");
    cluster.run(101);
    assert!(finish(&mut cluster, id(1)).index >= last.index);
    assert!(raft(&cluster, id(1)).base().index > Index::ZERO);
}

/// A download for the same position is refused, because two snapshots would be written at the same time.
#[test]
fn a_failed_download_does_not_affect_the_snapshot_that_is_being_taken() {
    let mut cluster = with_snapshot_due(TAIL_BYTES);
    let job = cluster.servers.get_mut(&id(1)).unwrap().jobs.pop_front();
    let Some(SnapshotJob::Take(snapshot)) = job else { panic!("{job:?}") };
    let failed = SnapshotNews::Failed { last: snapshot.position(), why: "spoiled".to_owned() };
    cluster.step(id(1), Event::Snapshot(failed));
    cluster.step(id(1), Event::TakeSnapshot);
    cluster.run(2_000);
    assert!(cluster.servers[&id(1)].jobs.is_empty(), "a second one while the first is being written");
}

#[test]
fn a_server_starts_from_its_snapshot() {
    let mut cluster = with_snapshots(3, TAIL_BYTES, PIECE_BYTES);
    let session = cluster.open_session(id(2));
    let append_once = once(session, 1, 0, add("once", "abc"));
    assert_eq!(cluster.call(id(2), append_once.clone()), Reply::integer(3));
    fill(&mut cluster, id(2));
    cluster.run(10);
    for number in 1..=3 {
        finish(&mut cluster, id(number));
    }
    // All servers restart: only their snapshots and logs remain.
    for number in 1..=3 {
        restart(&mut cluster, 3, id(number));
        assert!(cluster.servers[&id(number)].replica.machine().unwrap().applied() > Index::ZERO);
    }
    cluster.network.clear();
    cluster.run(100);
    assert_eq!(cluster.call(id(1), append_once), Reply::integer(3));
    assert_eq!(cluster.call(id(3), get("once")), value("abc"));
    fill(&mut cluster, id(3));
    cluster.run(10);
    assert_eq!(cluster.digests().len(), 1);
}

#[test]
#[should_panic(expected = "the state does not belong to the log")]
fn a_server_does_not_start_with_the_state_of_another_snapshot() {
    let mut cluster = with_snapshot_due(TAIL_BYTES);
    finish(&mut cluster, id(1));
    let Server { identity, log, files, .. } = cluster.servers.remove(&id(1)).unwrap();
    cluster.start_on(1, identity, log, files, None);
}

/// After a lost connection, the download continues where it stopped; after a restart, with the first
/// incomplete block.
#[test]
fn an_interrupted_download_of_a_snapshot_continues() {
    const BLOCK: u64 = 1 << 20;
    let mut cluster = with_snapshots(3, 0, 100 << 10);
    let (away, leader) = cluster.follower_and_leader();
    cluster.cut.insert(away);
    let text = "x".repeat(900 << 10);
    for key in ["a", "b", "c"] {
        assert_eq!(cluster.call(leader, put(key, &text)), Reply::OK);
    }
    leave_behind(&mut cluster, away, leader);
    cluster.cut.clear();
    run_until_received(&mut cluster, away, BLOCK / 2);
    assert!(cluster.fetched_offsets.len() >= 5, "{:?}", cluster.fetched_offsets);

    cluster.cut.insert(away);
    cluster.run(20);
    cluster.cut.clear();
    cluster.fetched_offsets.clear();
    run_until_received(&mut cluster, away, BLOCK * 3 / 2);
    assert!(cluster.fetched_offsets[0] >= BLOCK / 2, "began again at {}", cluster.fetched_offsets[0]);

    assert_eq!(raft(&cluster, away).snapshot(), Position::ZERO);
    restart(&mut cluster, 3, away);
    // Replies to the previous process are lost.
    cluster.network.clear();
    cluster.fetched_offsets.clear();
    run_keeping(&mut cluster, 200);
    assert!(
        (BLOCK..BLOCK * 3 / 2).contains(&cluster.fetched_offsets[0]),
        "went on at {}",
        cluster.fetched_offsets[0]
    );
    assert!(raft(&cluster, away).snapshot().index > Index::ZERO);
    assert_eq!(cluster.digests().len(), 1);
    assert_eq!(cluster.call(away, get("b")), value(&text));
}

/// Two requests of a connection in one step, so that the read is attached to the write.
fn write_and_read(cluster: &mut Cluster, node: NodeId, tag: u64, write: Operation, read: Operation) {
    cluster.step_at_once(node, vec![request_event(9, tag, write), request_event(9, tag + 1, read)]);
}

#[test]
fn writes_in_a_downloaded_snapshot_are_answered_as_in_doubt_and_the_others_run_once() {
    let mut cluster = with_snapshots(3, 0, PIECE_BYTES);
    let (away, leader) = cluster.follower_and_leader();
    // This write reaches the leader, but the reply is lost.
    write_and_read(&mut cluster, away, 1, append("k", "a"), get("k"));
    cluster.deliver_once();
    cluster.cut.insert(away);
    // This one does not reach the leader.
    write_and_read(&mut cluster, away, 3, append("k", "b"), get("k"));
    cluster.settle();
    assert_eq!(cluster.call(leader, get("k")), value("a"));
    leave_behind(&mut cluster, away, leader);
    assert_eq!(cluster.take_answers(away), []);
    cluster.cut.clear();
    run_keeping(&mut cluster, 300);
    assert!(raft(&cluster, away).snapshot().index > Index::ZERO);
    let answers = cluster.take_sorted_answers(away);
    let (overtaken, rest) = answers.split_at(2);
    assert_eq!(overtaken[0], (1, Reply::Error(ReplyError::InDoubt)));
    let (2, Reply::Error(error)) = &overtaken[1] else { panic!("{overtaken:?}") };
    assert!(error.to_string().starts_with("TRYAGAIN "), "{error}");
    assert_eq!(rest, [(3, Reply::integer(2)), (4, value("ab"))]);
    assert_eq!(cluster.call(leader, get("k")), value("ab"));
    assert_eq!(cluster.digests().len(), 1);
}

#[test]
fn a_gateway_whose_session_is_missing_in_a_snapshot_opens_a_new_one() {
    let mut cluster = with_snapshots(3, 0, PIECE_BYTES);
    let (away, leader) = cluster.follower_and_leader();
    assert_eq!(cluster.call(away, append("k", "a")), Reply::integer(1));
    write_and_read(&mut cluster, away, 1, append("k", "b"), get("k"));
    cluster.deliver_once();
    // It is offline for longer than its session lives.
    let paused = cluster.servers.remove(&away).unwrap();
    cluster.cut.insert(away);
    for _ in 0..10 {
        cluster.now_ms += 10_000;
        cluster.run(10);
        assert_eq!(cluster.call(leader, put("tick", "tock")), Reply::OK);
    }
    leave_behind(&mut cluster, away, leader);
    cluster.servers.insert(away, paused);
    cluster.cut.clear();
    run_keeping(&mut cluster, 300);
    assert!(raft(&cluster, away).snapshot().index > Index::ZERO);
    let answers = cluster.take_sorted_answers(away);
    assert_eq!(answers.len(), 2, "{answers:?}");
    assert_eq!(answers[0], (1, Reply::Error(ReplyError::InDoubt)));
    let (2, Reply::Error(error)) = &answers[1] else { panic!("{answers:?}") };
    assert!(error.to_string().starts_with("TRYAGAIN "), "{error}");
    assert_eq!(cluster.call(away, append("k", "c")), Reply::integer(3));
    assert_eq!(cluster.call(leader, get("k")), value("abc"));
    assert_eq!(cluster.digests().len(), 1);
}

/// Flips a bit at this offset of the latest snapshot.
fn corrupt(cluster: &mut Cluster, node: NodeId, offset: u64) {
    let files = &cluster.servers[&node].files;
    let last = *list(files).unwrap().last().unwrap();
    files.flip_bit(&quorate_storage::snapshot::file_name(last), offset, 3);
}

fn corruption_warnings(cluster: &Cluster, node: NodeId) -> usize {
    let is_of_rot =
        |notice: &&Notice| matches!(notice, Notice::Warn(text) if text.ends_with("writes a new snapshot"));
    cluster.servers[&node].notices.iter().filter(is_of_rot).count()
}

/// There are no newer entries, so the new snapshot replaces the corrupt file.
#[test]
fn a_corrupt_snapshot_is_not_sent_to_others_but_taken_again() {
    let mut cluster = with_snapshots(3, 0, PIECE_BYTES);
    let (away, leader) = cluster.follower_and_leader();
    cluster.cut.insert(away);
    leave_behind(&mut cluster, away, leader);
    assert_eq!(raft(&cluster, leader).snapshot().index, raft(&cluster, leader).applied());
    corrupt(&mut cluster, leader, 300);
    cluster.cut.clear();
    run_keeping(&mut cluster, 300);
    assert!(raft(&cluster, away).snapshot().index > Index::ZERO);
    assert_eq!(corruption_warnings(&cluster, leader), 1);
    assert_eq!(cluster.digests().len(), 1);
    // The server can start from it.
    restart(&mut cluster, 3, leader);
}

/// The receiver rejects a block twice and starts again, so the sender verifies its file.
#[test]
fn a_snapshot_that_gets_corrupt_during_a_download_is_taken_again() {
    let mut cluster = with_snapshots(3, 0, 100 << 10);
    let (away, leader) = cluster.follower_and_leader();
    cluster.cut.insert(away);
    for key in ["a", "b", "c"] {
        assert_eq!(cluster.call(leader, put(key, &"x".repeat(900 << 10))), Reply::OK);
    }
    leave_behind(&mut cluster, away, leader);
    cluster.cut.clear();
    run_until_received(&mut cluster, away, 1 << 19);
    corrupt(&mut cluster, leader, 3 << 19);
    assert_eq!(corruption_warnings(&cluster, leader), 0);
    run_keeping(&mut cluster, 1_500);
    assert_eq!(corruption_warnings(&cluster, leader), 1);
    assert!(raft(&cluster, away).snapshot().index > Index::ZERO);
    assert_eq!(cluster.digests().len(), 1);
}

#[test]
fn a_corrupt_snapshot_is_reported_once() {
    let mut cluster = with_snapshot_due(0);
    let last = finish(&mut cluster, id(1));
    for to in [2, 3].map(id) {
        let why = "a bit has turned".to_owned();
        cluster.step(id(1), Event::Snapshot(SnapshotNews::Damaged { to, last, offset: 0, why }));
    }
    assert_eq!(corruption_warnings(&cluster, id(1)), 1);
    assert_eq!(cluster.servers[&id(1)].jobs.len(), 1);
}

/// A new leader sends entries that the snapshot covers as well, and not all of them are applied when the
/// download is complete.
#[test]
fn a_downloaded_snapshot_does_not_delete_entries_that_are_not_applied() {
    let mut cluster = with_snapshots(3, 0, PIECE_BYTES);
    cluster.configure = |config| config.apply_bytes_max = 300;
    let (away, leader) = cluster.follower_and_leader();
    let other = (1..=3).map(id).find(|node| *node != away && *node != leader).unwrap();
    restart(&mut cluster, 3, away);
    cluster.network.clear();
    cluster.run(100);
    assert_eq!(cluster.leader(), leader);
    cluster.cut.insert(away);
    fill(&mut cluster, leader);
    cluster.run(100);
    // Only the leader has completed its snapshot.
    finish(&mut cluster, leader);
    assert!(raft(&cluster, leader).base().index > Index::ZERO);
    cluster.cut.clear();
    let complete = (0..2_000).find_map(|_| {
        cluster.run(1);
        for worker in [leader, away] {
            while let Some(news) = work(&mut cluster, worker) {
                if worker == away && matches!(news, SnapshotNews::Complete { .. }) {
                    return Some(news);
                }
                cluster.step(worker, Event::Snapshot(news));
            }
        }
        None
    });
    let complete = complete.expect("it comes");
    let SnapshotNews::Complete { last, .. } = &complete else { unreachable!() };
    let last = *last;
    cluster.cut.insert(leader);
    cluster.servers.get_mut(&other).unwrap().jobs.clear();
    restart(&mut cluster, 3, other);
    cluster.network.clear();
    cluster.stopped.insert(away);
    let has_it = (0..500).any(|_| {
        cluster.run(1);
        while cluster.servers[&away].disk.front().is_some_and(|write| write.entries.is_empty()) {
            cluster.sync(away);
            cluster.settle();
        }
        raft(&cluster, away).last().index >= last.index
    });
    assert!(has_it && raft(&cluster, away).applied() < last.index);
    cluster.step(away, Event::Snapshot(complete));
    cluster.stopped.clear();
    cluster.run(300);
    let next = cluster.leader();
    assert_eq!(cluster.call(next, put("k", "goes on")), Reply::OK);
}
