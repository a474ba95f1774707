//! The part of the log that stays in memory. A follower that was offline gets entries from it, or a snapshot
//! if they are gone.

use quorate_raft::Position;
use quorate_replica::transfer::SnapshotNews;

use super::snapshots::*;
use super::*;

fn base(cluster: &Cluster, node: NodeId) -> Index {
    raft(cluster, node).base().index
}

const MEMORY_BYTES: u64 = 1_000;

/// Three servers that keep few applied entries in memory, and take no snapshots automatically.
fn forgetful() -> Cluster {
    let mut cluster = Cluster::configured(0, |config| {
        (config.log_memory_bytes, config.log_memory_part, config.log_tail_bytes) =
            (MEMORY_BYTES, u64::MAX, 0);
    });
    for number in 1..=3 {
        let identity = Identity::new(id(number), Incarnation(100 + number));
        cluster.start(3, identity, Restored::default());
    }
    cluster.run(100);
    cluster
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
    let (_, leader) = follower_and_leader(&cluster);
    let durable = raft(&cluster, leader).durable();
    for tag in 0..40 {
        let operation = put("k", &"x".repeat(100));
        cluster.step(
            leader,
            Event::Request(Request {
                connection: ConnectionId(1),
                tag,
                caller: Caller::default(),
                operation,
            }),
        );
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
fn a_follower_that_was_offline_for_a_moment_gets_entries() {
    let mut cluster = forgetful();
    let (away, leader) = follower_and_leader(&cluster);
    write_bytes(&mut cluster, leader, 5 * MEMORY_BYTES);
    cluster.cut.insert(away);
    // After such a long silence, the leader keeps nothing for it.
    write_bytes(&mut cluster, leader, MEMORY_BYTES / 4);
    cluster.run(150);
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
fn a_follower_that_was_offline_for_long_gets_a_snapshot() {
    let mut cluster = forgetful();
    let (away, leader) = follower_and_leader(&cluster);
    for key in ["a", "b", "c", "d"] {
        assert_eq!(cluster.call(leader, put(key, &"x".repeat(4_000))), Reply::OK);
    }
    cluster.cut.insert(away);
    write_bytes(&mut cluster, leader, 5 * MEMORY_BYTES);
    cluster.run(150);
    let needed = raft(&cluster, away).last().index;
    assert!(base(&cluster, leader) > needed);
    assert_eq!((raft(&cluster, leader).snapshot(), jobs(&cluster)), (Position::ZERO, 0));
    cluster.cut.clear();
    let mut rounds = 0;
    while raft(&cluster, away).snapshot() == Position::ZERO {
        rounds += 1;
        assert!(rounds < 1_000, "it does not come back");
        write_bytes(&mut cluster, leader, MEMORY_BYTES / 5);
        run_keeping(&mut cluster, 1);
    }
    assert!(rounds > 20, "{rounds} rounds: nothing happened meanwhile");
    let taken: Vec<u64> =
        (1..=3).map(|node| cluster.servers[&id(node)].replica.status().snapshots.taken).collect();
    assert_eq!(taken.iter().sum::<u64>(), 1, "{taken:?}");
    run_keeping(&mut cluster, 20);
    assert_eq!(cluster.digests().len(), 1);
    // The leader keeps nothing for it any more.
    write_bytes(&mut cluster, leader, 2 * MEMORY_BYTES);
    cluster.run(10);
    assert!((1..=3).map(id).all(|node| raft(&cluster, node).log_bytes() as u64 <= MEMORY_BYTES));
}

/// A follower that needs a deleted entry gets the whole state. The larger the state, the more entries are
/// worth keeping.
#[test]
fn a_larger_state_keeps_more_of_the_log_in_memory() {
    let mut cluster = Cluster::configured(0, |config| {
        (config.log_memory_bytes, config.log_memory_part, config.log_tail_bytes) = (MEMORY_BYTES, 4, 0);
    });
    cluster.start(1, Identity::new(id(1), Incarnation(101)), Restored::default());
    cluster.run(100);
    assert_eq!(cluster.call(id(1), put("large", &"x".repeat(100_000))), Reply::OK);
    write_bytes(&mut cluster, id(1), 100_000);
    cluster.run(10);
    let held = raft(&cluster, id(1)).log_bytes();
    assert!((24_000..26_000).contains(&held), "{held} bytes");
}

/// The position of the snapshot that the leader begins to take for a lagging server.
fn taken_for_laggard(cluster: &mut Cluster, away: NodeId, leader: NodeId) -> Position {
    cluster.cut.insert(away);
    write_bytes(cluster, leader, 5 * MEMORY_BYTES);
    cluster.run(150);
    cluster.cut.clear();
    cluster.run(50);
    let job = cluster.servers.get_mut(&leader).unwrap().jobs.pop_front();
    let Some(SnapshotJob::Take(snapshot)) = job else { panic!("{job:?}") };
    snapshot.position()
}

#[test]
fn a_failed_snapshot_for_a_lagging_follower_is_tried_again_later() {
    let mut cluster = forgetful();
    let (away, leader) = follower_and_leader(&cluster);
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
fn a_snapshot_that_found_the_disk_full_is_taken_as_soon_as_there_is_space() {
    let mut cluster = forgetful();
    let (away, leader) = follower_and_leader(&cluster);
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
    let (away, leader) = follower_and_leader(&cluster);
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
        (config.log_memory_bytes, config.log_memory_part) = (0, u64::MAX);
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
    let (slow, leader) = follower_and_leader(&cluster);
    let held_after = raft(&cluster, leader).progress().unwrap()[&slow].match_index();
    // Its disk hangs, so it acknowledges nothing new.
    let mut longest = 0;
    let mut write = |cluster: &mut Cluster| {
        let asked = Request {
            connection: ConnectionId(1),
            tag: 1,
            caller: Caller::default(),
            operation: put("k", &"x".repeat(200)),
        };
        cluster.step(leader, Event::Request(asked));
        settle_without_disk_of(cluster, slow);
        longest = longest.max(raft(cluster, leader).log_bytes() as u64);
    };
    let mut snapshots = 0;
    while base(&cluster, leader) <= held_after {
        assert!(snapshots < 3, "it holds more than its bound");
        for _ in 0..LOG_BYTES_MAX / 200 {
            write(&mut cluster);
        }
        cluster.now_ms += 10;
        cluster.step(leader, Event::Tick);
        finish(&mut cluster, leader);
        snapshots += 1;
        if snapshots == 1 {
            assert_eq!(base(&cluster, leader), held_after, "what it needs, and no more");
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

/// Like [`Cluster::settle`], but the disk of one server hangs.
fn settle_without_disk_of(cluster: &mut Cluster, stopped: NodeId) {
    cluster.stopped.insert(stopped);
    cluster.settle();
    cluster.stopped.remove(&stopped);
}
