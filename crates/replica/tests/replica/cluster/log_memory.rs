//! The parts of the log that stay in memory and on disk. A follower that was offline gets entries from
//! either, or a snapshot if they are gone.

use quorate_raft::Position;
use quorate_replica::Shortfall;
use quorate_replica::cluster::members::Change;
use quorate_replica::transfer::backup::BackupCall;

use super::snapshots::*;
use super::*;

fn base(cluster: &Cluster, node: NodeId) -> Index {
    raft(cluster, node).base().index
}

const MEMORY_BYTES: u64 = 1_000;

/// Three servers that keep few applied entries in memory, and take no snapshots automatically.
fn forgetful() -> Cluster {
    founded_with(3, |config| config.log_memory_bytes = MEMORY_BYTES)
}

fn jobs(cluster: &Cluster) -> usize {
    cluster.servers.values().map(|server| server.jobs.len()).sum()
}

/// Writes until the log has grown by this many bytes. The state stays small.
fn write_bytes(cluster: &mut Cluster, node: NodeId, bytes: u64) {
    for _ in 0..bytes.div_ceil(100) {
        assert_eq!(cluster.call(node, put("k", &"x".repeat(100))), Reply::OK);
    }
}

#[test]
fn applied_entries_leave_the_memory_and_stay_on_the_disk() {
    let mut cluster = forgetful();
    write_bytes(&mut cluster, id(1), 20 * MEMORY_BYTES);
    cluster.run(10);
    for node in (1..=3).map(id) {
        let held = raft(&cluster, node).log_bytes() as u64;
        assert!((MEMORY_BYTES / 2..=MEMORY_BYTES).contains(&held), "{held} bytes");
        let server = &cluster.servers[&node];
        assert_eq!(server.log.base, Position::ZERO);
        assert_eq!(server.log.entries.len() as u64, raft(&cluster, node).last().index.0);
        // Snapshots depend on the log on the disk.
        assert!(server.replica.status().snapshots.log_bytes >= 20 * MEMORY_BYTES);
        assert_eq!(server.replica.status().log_memory_bytes, held);
    }
    assert_eq!(jobs(&cluster), 0);
    // After a restart of all servers, the entries are read again.
    for node in (1..=3).map(id) {
        restart(&mut cluster, 3, node);
    }
    cluster.network.clear();
    cluster.run(200);
    assert_eq!(cluster.call(id(2), get("k")), value(&"x".repeat(100)));
    assert_eq!(cluster.digests().len(), 1);
    assert!((1..=3).map(id).all(|node| raft(&cluster, node).log_bytes() as u64 <= MEMORY_BYTES));
}

/// The others can commit entries before this server has them on its disk.
#[test]
fn entries_stay_in_memory_until_they_are_on_the_disk() {
    let mut cluster = forgetful();
    let (_, leader) = cluster.follower_and_leader();
    let durable = raft(&cluster, leader).durable();
    for tag in 0..40 {
        cluster.request(leader, 1, tag, put("k", &"x".repeat(100)));
        settle_without_disk_of(&mut cluster, leader);
        cluster.now_ms += 10;
        cluster.step(leader, Event::Tick);
    }
    let node = raft(&cluster, leader);
    assert!(node.applied() > durable && node.durable() == durable, "it was to wait for its disk");
    assert!(node.base().index <= durable && node.log_bytes() as u64 > 2 * MEMORY_BYTES);
    cluster.run(10);
    assert!(raft(&cluster, leader).log_bytes() as u64 <= MEMORY_BYTES);
}

#[test]
fn a_follower_that_was_offline_gets_entries_from_the_disk() {
    let mut cluster = forgetful();
    let (away, leader) = cluster.follower_and_leader();
    write_bytes(&mut cluster, leader, 5 * MEMORY_BYTES);
    cluster.cut.insert(away);
    write_bytes(&mut cluster, leader, 30 * MEMORY_BYTES);
    cluster.run(150);
    assert!(base(&cluster, leader) > raft(&cluster, away).last().index);
    cluster.cut.clear();
    cluster.run(50);
    assert_eq!(cluster.digests().len(), 1);
    restart(&mut cluster, 3, away);
    cluster.network.clear();
    cluster.run(100);
    assert_eq!(cluster.digests().len(), 1);
    assert_eq!(jobs(&cluster), 0, "a snapshot for nothing");
}

/// There is no snapshot yet, so the leader takes one for this follower, although the clients keep writing
/// much more than the memory limit of the log.
#[test]
fn a_follower_that_needs_a_damaged_entry_gets_a_snapshot() {
    let mut cluster = forgetful();
    let (away, leader) = cluster.follower_and_leader();
    for key in ["a", "b", "c", "d"] {
        assert_eq!(cluster.call(leader, put(key, &"x".repeat(4_000))), Reply::OK);
    }
    cluster.cut.insert(away);
    write_bytes(&mut cluster, leader, 5 * MEMORY_BYTES);
    cluster.run(150);
    let needed = raft(&cluster, away).last().index;
    assert!(base(&cluster, leader) > needed);
    cluster.servers.get_mut(&leader).unwrap().damaged = needed.next();
    assert_eq!((raft(&cluster, leader).snapshot(), jobs(&cluster)), (Position::ZERO, 0));
    cluster.cut.clear();
    let mut rounds = 0;
    while raft(&cluster, away).snapshot() == Position::ZERO {
        rounds += 1;
        assert!(rounds < 1_000, "it does not come back");
        write_bytes(&mut cluster, leader, MEMORY_BYTES / 5);
        run_keeping(&mut cluster, 1);
    }
    assert!(rounds > 1, "nothing happened meanwhile");
    let taken: Vec<u64> = (1..=3).map(|node| cluster.status(id(node)).snapshots.taken).collect();
    assert_eq!(taken.iter().sum::<u64>(), 1, "{taken:?}");
    assert_eq!(cluster.status(leader).log_damage.unwrap().why, "a bit has flipped");
    run_keeping(&mut cluster, 20);
    assert_eq!(cluster.digests().len(), 1);
    // The leader keeps nothing for it any more.
    write_bytes(&mut cluster, leader, 2 * MEMORY_BYTES);
    cluster.run(10);
    assert!((1..=3).map(id).all(|node| raft(&cluster, node).log_bytes() as u64 <= MEMORY_BYTES));
}

/// The position of the snapshot that the leader begins to take because it cannot read the entries of a
/// lagging server.
fn taken_for_laggard(cluster: &mut Cluster, away: NodeId, leader: NodeId) -> Position {
    cluster.cut.insert(away);
    write_bytes(cluster, leader, 5 * MEMORY_BYTES);
    cluster.run(150);
    cluster.servers.get_mut(&leader).unwrap().damaged = base(cluster, leader);
    cluster.cut.clear();
    cluster.run(50);
    let job = cluster.servers.get_mut(&leader).unwrap().jobs.pop_front();
    let Some(SnapshotJob::Take(snapshot)) = job else { panic!("{job:?}") };
    snapshot.position()
}

#[test]
fn a_failed_snapshot_for_a_lagging_follower_is_tried_again_later() {
    let mut cluster = forgetful();
    let (away, leader) = cluster.follower_and_leader();
    let position = taken_for_laggard(&mut cluster, away, leader);
    let failed = SnapshotNews::NotTaken { position, why: "no room".to_owned() };
    cluster.step(leader, Event::Snapshot(failed));
    cluster.run(190);
    assert_eq!(jobs(&cluster), 0, "again at once");
    run_keeping(&mut cluster, 300);
    assert!(raft(&cluster, away).snapshot().index > Index::ZERO);
    assert_eq!(cluster.digests().len(), 1);
}

#[test]
fn a_snapshot_that_was_sent_is_closed_early_only_if_the_next_one_needs_its_space() {
    let mut cluster = forgetful();
    let (away, leader) = cluster.follower_and_leader();
    let position = taken_for_laggard(&mut cluster, away, leader);
    cluster.step(leader, Event::Snapshot(SnapshotNews::NotTaken { position, why: String::new() }));
    run_keeping(&mut cluster, 500);
    assert!(raft(&cluster, away).snapshot().index > Index::ZERO);
    for (free_bytes, is_closed) in [(1 << 40, false), (1, true)] {
        run_keeping(&mut cluster, 200);
        write_bytes(&mut cluster, leader, 1);
        cluster.step(leader, Event::DiskSpace(DiskSpace { free_bytes, held_bytes: 0, is_held: false }));
        cluster.step(leader, Event::TakeSnapshot);
        cluster.run(1);
        let jobs = &cluster.servers[&leader].jobs;
        assert!(matches!(jobs.back(), Some(SnapshotJob::Take(_))), "{jobs:?}");
        assert_eq!(matches!(jobs.front(), Some(SnapshotJob::Close { .. })), is_closed, "{jobs:?}");
    }
}

#[test]
fn a_running_transfer_keeps_only_its_own_snapshot_open_if_the_next_one_needs_space() {
    let mut cluster = with_snapshots(3, TAIL_BYTES, PIECE_BYTES);
    let (behind, leader) = cluster.follower_and_leader();
    cluster.cut.insert(behind);
    leave_behind(&mut cluster, behind, leader);
    cluster.run(200);
    cluster.cut.clear();
    run_until_received(&mut cluster, behind, 1);
    let sent = raft(&cluster, leader).snapshot().index;
    write_bytes(&mut cluster, leader, 1);
    cluster.step(leader, Event::DiskSpace(DiskSpace { free_bytes: 1, held_bytes: 0, is_held: false }));
    cluster.step(leader, Event::TakeSnapshot);
    cluster.step(leader, Event::Tick);
    let jobs = &cluster.servers[&leader].jobs;
    let closes_the_others = |job: &_| matches!(job, SnapshotJob::Close { except } if *except == [sent]);
    assert!(jobs.iter().any(closes_the_others), "{jobs:?}");
}

/// A follower that is far behind, and writes a snapshot that leaves this many bytes for its log.
fn catching_up_beside_a_snapshot(room_bytes: u64) -> (Cluster, NodeId, NodeId) {
    const SEGMENTS_BYTES: u64 = 1 << 20;
    let mut cluster = founded_with(3, |config| {
        (config.disk_reserve_bytes, config.log_bytes_max) = (0, 4 * SEGMENTS_BYTES);
        config.raft.append_bytes_max = 1_000;
    });
    let (away, leader) = cluster.follower_and_leader();
    write_bytes(&mut cluster, leader, 1);
    cluster.run(10);
    cluster.cut.insert(away);
    write_bytes(&mut cluster, leader, 40_000);
    let data_bytes = cluster.servers[&away].replica.machine().unwrap().memory().total();
    let free_bytes = SEGMENTS_BYTES + data_bytes + room_bytes;
    cluster.step(away, Event::DiskSpace(DiskSpace { free_bytes, held_bytes: 0, is_held: false }));
    cluster.step(away, Event::TakeSnapshot);
    cluster.run(1);
    cluster.cut.clear();
    cluster.run(300);
    (cluster, away, leader)
}

#[test]
fn a_follower_that_catches_up_leaves_room_for_the_snapshot_that_it_writes() {
    let (mut cluster, away, leader) = catching_up_beside_a_snapshot(10_000);
    let log_bytes = raft(&cluster, away).outline().bytes_after(Index::ZERO);
    assert!((9_000..13_000).contains(&log_bytes), "{log_bytes} bytes");
    let written = raft(&cluster, leader).last().index;
    run_keeping(&mut cluster, 300);
    assert!(raft(&cluster, away).applied() >= written);
    assert_eq!(cluster.leader(), leader);

    let (cluster, away, _) = catching_up_beside_a_snapshot(1 << 20);
    let log_bytes = raft(&cluster, away).outline().bytes_after(Index::ZERO);
    assert!(log_bytes > 40_000, "with enough room, the follower does not wait for its snapshot");
}

#[test]
fn the_clients_of_a_follower_do_not_wait_for_its_snapshot() {
    for (operation, reply) in [(get("k"), value(&"x".repeat(100))), (put("k", "v"), Reply::OK)] {
        let (mut cluster, away, _) = catching_up_beside_a_snapshot(10_000);
        cluster.request(away, 1, 7, operation);
        cluster.run(200);
        assert_eq!(cluster.take_answers(away), [(7, reply)]);
        assert!(cluster.status(away).snapshots.taking.is_some());
    }
}

#[test]
fn a_snapshot_that_found_the_disk_full_is_taken_as_soon_as_there_is_space() {
    let mut cluster = forgetful();
    let (away, leader) = cluster.follower_and_leader();
    let position = taken_for_laggard(&mut cluster, away, leader);
    let room = |is_held| DiskSpace { free_bytes: 1 << 30, held_bytes: u64::from(is_held), is_held };
    cluster.step(leader, Event::DiskSpace(room(true)));
    let failed = SnapshotNews::NotTaken { position, why: "no room".to_owned() };
    cluster.step(leader, Event::Snapshot(failed));
    cluster.run(10);
    assert_eq!(jobs(&cluster), 0, "again at once");
    cluster.step(leader, Event::DiskSpace(room(false)));
    cluster.run(10);
    assert_eq!(jobs(&cluster), 1);
}

/// Without disk space no snapshot can be taken, so the follower depends on these entries. (Found by the
/// simulator with seed 524: writes waited for a follower, and the follower waited for a snapshot.)
#[test]
fn a_leader_with_a_full_disk_keeps_the_entries_that_a_follower_needs() {
    let mut cluster = forgetful();
    let (away, leader) = cluster.follower_and_leader();
    cluster.cut.insert(away);
    write_bytes(&mut cluster, leader, 5 * MEMORY_BYTES);
    let space = DiskSpace { free_bytes: 0, held_bytes: 1, is_held: true };
    cluster.step(leader, Event::DiskSpace(space));
    cluster.run(20);
    cluster.cut.clear();
    cluster.run(50);
    assert_eq!(raft(&cluster, away).snapshot().index, Index::ZERO);
    assert_eq!(raft(&cluster, away).last(), raft(&cluster, leader).last());
}

/// The entries around the snapshot have already left the memory when it is complete.
#[test]
fn the_disk_keeps_a_part_of_the_log_before_a_snapshot() {
    let mut cluster = Cluster::configured(0, |config| {
        (config.log_bytes_max, config.log_tail_bytes) = (20_000, 800);
        config.log_memory_bytes = 0;
    });
    cluster.start(1, Identity::new(id(1), Incarnation(101)), Restored::default());
    cluster.run(100);
    write_bytes(&mut cluster, id(1), 20_000);
    cluster.run(1);
    assert_eq!(jobs(&cluster), 1);
    write_bytes(&mut cluster, id(1), 3_000);
    cluster.run(10);
    let snapshot = finish(&mut cluster, id(1));
    assert!(base(&cluster, id(1)) > snapshot.index);
    let log = &cluster.servers[&id(1)].log;
    let behind = log.entries.iter().take_while(|entry| entry.position.index <= snapshot.index);
    let tail_bytes = behind.map(|entry| entry.cost() as u64).sum::<u64>();
    assert!((500..=800).contains(&tail_bytes), "{tail_bytes} bytes");
    restart(&mut cluster, 1, id(1));
    cluster.run(100);
    assert_eq!(cluster.call(id(1), get("k")), value(&"x".repeat(100)));
}

/// The limit is twice the log size after which a snapshot is taken.
#[test]
fn entries_that_a_live_follower_needs_stay_in_the_log_up_to_a_limit() {
    let mut cluster = with_snapshots(3, 0, PIECE_BYTES);
    let (slow, leader) = cluster.follower_and_leader();
    let held_after = raft(&cluster, leader).progress().unwrap()[&slow].match_index();
    // Its disk hangs, so it acknowledges nothing new.
    let mut longest = 0;
    let mut write = |cluster: &mut Cluster| {
        cluster.request(leader, 1, 1, put("k", &"x".repeat(200)));
        settle_without_disk_of(cluster, slow);
        longest = longest.max(cluster.status(leader).log_disk_bytes);
    };
    let mut snapshots = 0;
    while raft(&cluster, leader).start().index <= held_after {
        assert!(snapshots < 3, "it holds more than its bound");
        for _ in 0..LOG_BYTES_MAX / 200 {
            write(&mut cluster);
        }
        cluster.now_ms += 10;
        cluster.step(leader, Event::Tick);
        finish(&mut cluster, leader);
        snapshots += 1;
        if snapshots == 1 {
            assert_eq!(raft(&cluster, leader).start().index, held_after, "what it needs, and no more");
        }
        // The follower still sends messages.
        for _ in 0..10 {
            cluster.now_ms += 10;
            cluster.step(leader, Event::Tick);
            settle_without_disk_of(&mut cluster, slow);
        }
    }
    assert!(snapshots >= 2 && longest <= 4 * LOG_BYTES_MAX, "{snapshots} snapshots, {longest} bytes");
    run_keeping(&mut cluster, 300);
    assert!(raft(&cluster, slow).snapshot().index > Index::ZERO);
    assert_eq!(cluster.digests().len(), 1);
}

const DATA_BYTES: u64 = 50_000;

/// Three servers whose log grows with the data, and whose data is much larger than `log_bytes_max`.
fn with_much_data() -> Cluster {
    let mut cluster = founded_with(3, |config| {
        (config.log_bytes_max, config.log_memory_bytes) = (LOG_BYTES_MAX, MEMORY_BYTES);
        (config.log_grows, config.log_tail_grows) = (true, true);
        config.snapshot_bytes_per_second = 10_000;
    });
    for key in 0..DATA_BYTES / 1_000 {
        assert_eq!(cluster.call(id(1), put(&key.to_string(), &"x".repeat(1_000))), Reply::OK);
    }
    churn(&mut cluster, id(1), DATA_BYTES);
    cluster
}

/// Writes this many bytes, 500 in each tick, while the snapshot workers run. Returns the longest log.
fn churn(cluster: &mut Cluster, node: NodeId, bytes: u64) -> u64 {
    let round = |_| {
        assert_eq!(cluster.call(node, put("k", &"x".repeat(400))), Reply::OK);
        run_keeping(cluster, 1);
        cluster.status(node).log_disk_bytes
    };
    (0..bytes / 500).map(round).max().unwrap()
}

/// Reports the free space of a disk that has this capacity beside one snapshot.
fn report_disk(cluster: &mut Cluster, node: NodeId, capacity: u64) {
    let free_bytes = capacity.saturating_sub(cluster.status(node).log_disk_bytes);
    cluster.step(node, Event::DiskSpace(DiskSpace { free_bytes, held_bytes: 0, is_held: false }));
}

#[test]
fn a_snapshot_is_due_when_the_log_is_as_large_as_the_data() {
    let mut cluster = with_much_data();
    let before = cluster.status(id(1)).snapshots.taken;
    let longest = churn(&mut cluster, id(1), 10 * DATA_BYTES);
    let taken = cluster.status(id(1)).snapshots.taken - before;
    assert!((7..=11).contains(&taken), "{taken} snapshots");
    assert!((DATA_BYTES..DATA_BYTES * 3 / 2).contains(&longest), "{longest} bytes");
}

/// The disk has three times the size of the data. One follower is away, and the archiver has stopped.
#[test]
fn the_log_leaves_room_for_the_next_snapshot() {
    let mut cluster = with_much_data();
    let (away, leader) = cluster.follower_and_leader();
    let stored_ms = cluster.status(leader).time_ms;
    cluster.call(
        leader,
        Operation::Backup(BackupCall::Log { after: Position::ZERO, count: 1, stored_ms: Some(stored_ms) }),
    );
    cluster.cut.insert(away);
    cluster.run(100);
    let data = cluster.status(leader).memory.total();
    assert!(cluster.status(leader).archive.is_some());
    report_disk(&mut cluster, leader, 2 * data);
    churn(&mut cluster, leader, DATA_BYTES);
    let longest = churn(&mut cluster, leader, 5 * DATA_BYTES);
    assert!((data / 2..data * 9 / 10).contains(&longest), "{longest} bytes of log for {data} bytes of data");
}

#[test]
fn a_follower_that_has_missed_less_than_the_data_needs_no_snapshot_under_any_leader() {
    let mut cluster = with_much_data();
    let (away, leader) = cluster.follower_and_leader();
    let other = (1..=3).map(id).find(|node| ![away, leader].contains(node)).unwrap();
    cluster.cut.insert(away);
    churn(&mut cluster, leader, DATA_BYTES / 2);
    cluster.step(other, Event::TakeSnapshot);
    run_keeping(&mut cluster, 200);
    assert!(raft(&cluster, other).snapshot().index > raft(&cluster, away).last().index);
    cluster.cut = [leader].into();
    run_keeping(&mut cluster, 300);
    assert_eq!(cluster.call(away, put("k", "back")), Reply::OK);
    assert_eq!(cluster.status(away).snapshots.installed, 0);
}

/// The whole log is smaller than the data, so the servers keep it for a follower that is away.
#[test]
fn a_new_server_gets_the_snapshot_instead_of_the_log_from_its_beginning() {
    let mut cluster = founded_with(3, |config| {
        (config.log_memory_bytes, config.log_grows, config.log_tail_grows) = (MEMORY_BYTES, true, true);
    });
    let (new, leader) = cluster.follower_and_leader();
    for key in 0..DATA_BYTES / 1_000 {
        assert_eq!(cluster.call(leader, put(&key.to_string(), &"x".repeat(1_000))), Reply::OK);
    }
    let padding = Command::of(&[b"setrange", b"padding", DATA_BYTES.to_string().as_bytes(), b"x"]).unwrap();
    assert_eq!(cluster.call(leader, plain(padding)), Reply::integer(DATA_BYTES as i64 + 1));
    cluster.step(leader, Event::TakeSnapshot);
    run_keeping(&mut cluster, 100);
    assert_eq!(raft(&cluster, leader).start().index, Index(1), "the rest of the log stays");
    cluster.servers.remove(&new);
    cluster.known_boots.remove(&new);
    cluster.start(3, Identity::new(new, Incarnation(999)), Restored::default());
    cluster.run(200);
    joining::change(&mut cluster, &Change::Rebuild { id: new });
    run_keeping(&mut cluster, 500);
    assert_eq!((cluster.status(new).snapshots.installed, cluster.digests().len()), (1, 1));
}

/// Returns the follower, which needs a snapshot and has requested the first piece, and the leader.
fn begin_transfer(cluster: &mut Cluster) -> (NodeId, NodeId) {
    let (away, leader) = cluster.follower_and_leader();
    cluster.cut.insert(away);
    churn(cluster, leader, 3 * DATA_BYTES);
    cluster.cut.clear();
    run_until_received(cluster, away, 1);
    (away, leader)
}

/// The follower is silent for seconds, as it is while it restarts to load the snapshot.
#[test]
fn the_first_transfer_succeeds_however_much_is_written_meanwhile() {
    let mut cluster = with_much_data();
    let (away, leader) = begin_transfer(&mut cluster);
    let taken = cluster.status(leader).snapshots.taken;
    cluster.cut.insert(away);
    churn(&mut cluster, leader, 4 * DATA_BYTES);
    assert_eq!(cluster.status(leader).snapshots.taken, taken, "snapshots wait for the transfer");
    cluster.cut.clear();
    churn(&mut cluster, leader, 12 * DATA_BYTES);
    cluster.run(20);
    assert_eq!((cluster.status(away).snapshots.installed, cluster.digests().len()), (1, 1));
    assert!(cluster.status(leader).log_disk_bytes < 2 * DATA_BYTES);
}

#[test]
fn a_transfer_that_fails_for_lack_of_room_is_reported() {
    let mut cluster = with_much_data();
    let (away, leader) = begin_transfer(&mut cluster);
    cluster.cut.insert(away);
    cluster.run(100);
    report_disk(&mut cluster, leader, 3 * DATA_BYTES);
    churn(&mut cluster, leader, 4 * DATA_BYTES);
    let shortfall = cluster.status(leader).shortfall;
    let is_right = matches!(shortfall, Some(Shortfall::Room { server, room_bytes, .. })
        if server == away && (DATA_BYTES..2 * DATA_BYTES).contains(&room_bytes));
    assert!(is_right, "{shortfall:?}");
    cluster.cut.clear();
    run_keeping(&mut cluster, 2_000);
    assert_eq!((cluster.status(leader).shortfall, cluster.digests().len()), (None, 1));
}

#[test]
fn a_follower_that_loses_ground_is_reported() {
    let mut cluster = forgetful();
    let (slow, leader) = cluster.follower_and_leader();
    cluster.stopped.insert(slow);
    churn(&mut cluster, leader, 500 * 1_100);
    let shortfall = cluster.status(leader).shortfall;
    let is_right = matches!(shortfall, Some(Shortfall::Speed { server, taken_per_second: 0..100, written_per_second, .. })
        if server == slow && (40_000..60_000).contains(&written_per_second));
    assert!(is_right, "{shortfall:?}");
    cluster.stopped.clear();
    cluster.run(650);
    assert_eq!((cluster.status(leader).shortfall, cluster.digests().len()), (None, 1));
}

/// The server stores every entry at once, but applies fewer entries in each tick than clients write.
#[test]
fn a_server_that_applies_too_slowly_reports_itself() {
    let mut cluster = founded_with(3, |config| {
        (config.log_memory_bytes, config.apply_bytes_max) = (20 * MEMORY_BYTES, 400);
    });
    let (slow, leader) = cluster.follower_and_leader();
    cluster.late.insert(slow, Vec::new());
    cluster.busy.insert(slow);
    for tick in 0..1_200 {
        // Only a server that has a backlog applies in slices.
        cluster.deaf = if tick < 10 { [slow].into() } else { BTreeSet::new() };
        for _ in 0..8 {
            cluster.call(leader, put("k", &"x".repeat(400)));
        }
        cluster.run(1);
    }
    let shortfall = cluster.status(slow).shortfall;
    let is_right = matches!(shortfall, Some(Shortfall::Speed { server, taken_per_second, written_per_second, .. })
        if server == slow && taken_per_second < written_per_second / 2 && (300_000..500_000).contains(&written_per_second));
    assert!(is_right, "{shortfall:?}");
    assert!(raft(&cluster, slow).log_bytes() as u64 <= 30 * MEMORY_BYTES, "the backlog is on the disk");
    cluster.late.clear();
    cluster.run(9_050);
    assert_eq!((cluster.status(slow).shortfall, cluster.digests().len()), (None, 1));
}

/// Like [`Cluster::settle`], but the disk of one server hangs.
fn settle_without_disk_of(cluster: &mut Cluster, stopped: NodeId) {
    cluster.stopped.insert(stopped);
    cluster.settle();
    cluster.stopped.remove(&stopped);
}
