//! The requests that wait at a server are limited in number and in bytes. At the limit the server reads no
//! more from its clients, loses none of the accepted requests, and answers all of them in time, with or
//! without a leader.

use quorate_replica::config::ANY_WORK_IN_FLIGHT_NS;
use quorate_replica::gateway::pending::READS_BYTES_MAX;
use quorate_replica::gateway::{WINDOW_BYTES_MAX, WINDOW_COMMANDS_MAX};

use super::*;

/// Only at a great distance does admission control let requests reach these limits.
fn distant() -> Cluster {
    founded_with(3, |config| config.work_in_flight_ns = ANY_WORK_IN_FLIGHT_NS)
}

/// Gives a server all these requests in one step.
fn offer(cluster: &mut Cluster, node: NodeId, requests: impl IntoIterator<Item = Request>) {
    cluster.step_at_once(node, requests.into_iter().map(Event::Request).collect());
}

/// Repeats an operation `count` times, on several connections, with tags from 0.
fn many(count: usize, operation: &Operation) -> impl Iterator<Item = Request> {
    (0..count as u64).map(move |tag| Request {
        connection: ConnectionId(100 + tag % 64),
        tag,
        caller: Caller::default(),
        operation: operation.clone(),
    })
}

fn has_room(cluster: &Cluster, node: NodeId) -> bool {
    cluster.servers[&node].replica.has_room()
}

/// A cluster without any connections, in which every server knows that there is no leader.
fn leaderless() -> Cluster {
    let mut cluster = distant();
    cluster.cut.extend([1, 2, 3].map(id));
    cluster.run(100);
    for server in cluster.servers.values() {
        assert_eq!(server.replica.raft().unwrap().leader(), None);
    }
    cluster
}

/// Each request up to `count` has received exactly this answer.
#[track_caller]
fn check_answers(cluster: &mut Cluster, node: NodeId, count: usize, reply: &Reply) {
    let answers = cluster.take_answers(node);
    let tags: BTreeSet<u64> = answers.iter().map(|(tag, _)| *tag).collect();
    assert_eq!((answers.len(), tags.len()), (count, count));
    assert!(tags.into_iter().eq(0..count as u64));
    if let Some((tag, other)) = answers.iter().find(|(_, answer)| answer != reply) {
        panic!("{tag} is answered {other:?}");
    }
}

/// The server still works: it answers with errors without a leader, and normally with one.
#[track_caller]
fn check_serves_on(cluster: &mut Cluster, node: NodeId) {
    assert!(has_room(cluster, node), "it never has room again");
    offer(cluster, node, many(1, &put("after", "1")));
    cluster.run(310);
    check_answers(cluster, node, 1, &Reply::Error(ReplyError::ClusterDown));
    cluster.cut.clear();
    cluster.run(150);
    assert_eq!(cluster.call(node, put("after", "2")), Reply::OK);
    for other in 1..=3 {
        assert_eq!(cluster.call(id(other), get("after")), value("2"));
    }
    cluster.run(10);
    assert_eq!(cluster.digests().len(), 1);
}

#[test]
fn a_full_queue_of_unsent_writes_drains_without_a_leader() {
    let mut cluster = leaderless();
    let node = id(1);
    offer(&mut cluster, node, many(WINDOW_COMMANDS_MAX - 1, &append("k", "x")));
    assert!(has_room(&cluster, node));
    let last = WINDOW_COMMANDS_MAX as u64 - 1;
    offer(&mut cluster, node, many(WINDOW_COMMANDS_MAX, &append("k", "x")).filter(|one| one.tag == last));
    assert!(!has_room(&cluster, node));
    cluster.run(310);
    check_answers(&mut cluster, node, WINDOW_COMMANDS_MAX, &Reply::Error(ReplyError::ClusterDown));
    check_serves_on(&mut cluster, node);
    assert_eq!(cluster.call(node, get("k")), Reply::NIL, "not executed is not executed");
}

#[test]
fn a_queue_at_its_limit_of_bytes_drains_without_a_leader() {
    const VALUE_BYTES: usize = 8 << 20;
    let mut cluster = leaderless();
    let node = id(1);
    let large = plain(set(bytes("k"), Bytes::from(vec![b'x'; VALUE_BYTES])));
    let count = WINDOW_BYTES_MAX / VALUE_BYTES;
    for tag in 0..count as u64 {
        assert!(has_room(&cluster, node), "{tag} values of {count}");
        offer(&mut cluster, node, many(count, &large).filter(|one| one.tag == tag));
    }
    assert!(!has_room(&cluster, node));
    cluster.run(310);
    check_answers(&mut cluster, node, count, &Reply::Error(ReplyError::ClusterDown));
    check_serves_on(&mut cluster, node);
}

/// The server must remember sent writes as long as they may still run. Once their clients have timed out,
/// they must not keep out new ones.
#[test]
fn a_full_queue_of_sent_writes_drains_without_a_leader() {
    let mut cluster = distant();
    let (node, _) = cluster.follower_and_leader();
    cluster.cut.extend([1, 2, 3].map(id));
    offer(&mut cluster, node, many(WINDOW_COMMANDS_MAX, &append("k", "x")));
    assert!(!has_room(&cluster, node));
    cluster.run(510);
    check_answers(&mut cluster, node, WINDOW_COMMANDS_MAX, &Reply::Error(ReplyError::InDoubt));
    check_serves_on(&mut cluster, node);
    let length = read(&[b"strlen", b"k"]);
    let Reply::Data(Data::Integer(length)) = cluster.call(node, length) else { panic!("no length") };
    assert!(length == 0 || length == WINDOW_COMMANDS_MAX as i64, "{length} of {WINDOW_COMMANDS_MAX} ran");
}

/// The writes have run, but this server learns that too late.
#[test]
fn a_full_queue_of_writes_in_doubt_runs_nothing_twice() {
    let mut cluster = distant();
    let (node, leader) = cluster.follower_and_leader();
    offer(&mut cluster, node, many(WINDOW_COMMANDS_MAX, &append("k", "x")));
    let forwards: Vec<PeerEnvelope> = cluster.network.drain(..).collect();
    cluster.cut.insert(node);
    for envelope in forwards {
        assert_eq!(envelope.to, leader);
        cluster.step(leader, Event::Peer(envelope));
    }
    cluster.run(510);
    check_answers(&mut cluster, node, WINDOW_COMMANDS_MAX, &Reply::Error(ReplyError::InDoubt));
    assert_eq!(cluster.call(leader, append("k", "y")), Reply::integer(WINDOW_COMMANDS_MAX as i64 + 1));
    check_serves_on(&mut cluster, node);
    assert_eq!(cluster.call(node, append("k", "z")), Reply::integer(WINDOW_COMMANDS_MAX as i64 + 2));
}

/// Sixteen keys of 64 KiB each.
fn large_read() -> (Operation, usize) {
    let key = large_key();
    let operation = read(&[&[&b"mget"[..]], &[&key[..]; 16][..]].concat());
    (operation, 16 * key.len())
}

fn large_key() -> Vec<u8> {
    vec![b'k'; 64 << 10]
}

#[test]
fn waiting_reads_are_limited_in_bytes_and_none_is_lost() {
    let mut cluster = distant();
    let (node, _) = cluster.follower_and_leader();
    let (read, bytes) = large_read();
    let count = READS_BYTES_MAX.div_ceil(bytes);
    assert!(count < 100, "the bound in number is another test's");
    let nothing = Reply::Data(Data::Array(vec![Data::Nil; 16]));
    for healed in [true, false] {
        cluster.cut.insert(node);
        for tag in 0..count as u64 {
            assert!(has_room(&cluster, node), "{tag} reads of {count}");
            offer(&mut cluster, node, many(count, &read).filter(|one| one.tag == tag));
        }
        assert!(!has_room(&cluster, node));
        // Requests that were already on their way are accepted as well.
        offer(&mut cluster, node, many(count + 3, &read).filter(|one| one.tag >= count as u64));
        assert_eq!(cluster.take_answers(node), []);
        if healed {
            cluster.cut.clear();
            cluster.run(100);
            check_answers(&mut cluster, node, count + 3, &nothing);
        } else {
            cluster.run(310);
            check_answers(&mut cluster, node, count + 3, &Reply::Error(ReplyError::ClusterDown));
        }
        assert!(has_room(&cluster, node));
    }
}

#[test]
fn reads_attached_to_writes_are_limited_in_bytes_and_none_is_lost() {
    let (read, bytes) = large_read();
    let write = plain(set(large_key(), bytes_of_value()));
    let count = WINDOW_BYTES_MAX.div_ceil(bytes);
    // The reads come before the write, or after it.
    for write_tag in [0, count as u64 - 1] {
        let mut cluster = leaderless();
        let node = id(1);
        let operations =
            (0..=count as u64).map(|tag| if tag == write_tag { write.clone() } else { read.clone() });
        for (tag, operation) in (0..).zip(operations) {
            assert!(has_room(&cluster, node), "{tag} commands of {count}");
            cluster.request(node, 5, tag, operation);
        }
        assert!(!has_room(&cluster, node), "the rides are not counted");
        assert_eq!(cluster.take_answers(node), []);
        cluster.cut.clear();
        cluster.run(150);
        let answers: BTreeMap<u64, Reply> = cluster.take_answers(node).into_iter().collect();
        assert_eq!(answers.len(), count + 1);
        for (tag, answer) in answers {
            let seen = if tag > write_tag { Data::bytes(&bytes_of_value()) } else { Data::Nil };
            let expected =
                if tag == write_tag { Reply::OK } else { Reply::Data(Data::Array(vec![seen; 16])) };
            assert!(answer == expected, "{tag} of {count}");
        }
        assert!(has_room(&cluster, node));
    }
}

fn bytes_of_value() -> Bytes {
    bytes("seen")
}

/// After a start, a server may have to apply the whole log. In one step, it would be silent for too long.
#[test]
fn a_long_log_is_applied_in_parts() {
    const WRITES: usize = 40;
    const VALUE_BYTES: usize = 100 << 10;
    let mut cluster = founded(1);
    for number in 0..WRITES {
        assert_eq!(cluster.call(id(1), put(&format!("k{number}"), &"x".repeat(VALUE_BYTES))), Reply::OK);
    }
    let Server { identity, log, files, .. } = cluster.servers.remove(&id(1)).unwrap();
    let written = log.entries.last().unwrap().position.index;
    cluster.start_on(1, identity, log, files, None);
    let Server { replica, disk, .. } = cluster.servers.get_mut(&id(1)).unwrap();
    let keys = |replica: &Replica| replica.machine().unwrap().keyspace().keys();
    let mut most = 0;
    let mut has_more_work = Vec::new();
    // Ticks until it leads and knows the commit index, then only empty steps.
    for _ in 0..1_000 {
        let before = keys(replica);
        let is_behind = replica.raft().unwrap().commit() >= written;
        let mut events: Vec<Event> =
            disk.drain(..).map(|write: DiskWrite| Event::Persisted(write.write)).collect();
        if !is_behind {
            events.push(Event::Tick);
        }
        let actions = replica.step(at(cluster.now_ms), &mut events);
        disk.extend(actions.persist);
        most = most.max(keys(replica) - before);
        has_more_work.push(actions.has_more_work);
        if keys(replica) == WRITES as u64 {
            break;
        }
    }
    assert_eq!(keys(replica), WRITES as u64, "it says that it has more to do until it has done it");
    // Each input of a step applies a part of 256 KiB.
    assert!((1..=12).contains(&most), "{most} of {WRITES} in one turn");
    assert!(has_more_work.into_iter().filter(|has_more_work| *has_more_work).count() >= 2);
}

/// The leader can commit without its own disk, but it must not get too far ahead of it.
#[test]
fn a_leader_whose_disk_hangs_stops_proposing_and_hands_over() {
    const BOUND_BYTES: usize = 64 << 20;
    const WRITE_BYTES: usize = 1 << 20;
    let mut cluster = founded(3);
    let leader = cluster.leader();
    cluster.stopped.insert(leader);
    let text = "x".repeat(WRITE_BYTES);
    let queued = |cluster: &Cluster| -> usize {
        cluster.servers[&leader].disk.iter().flat_map(|write| &write.entries).map(Entry::cost).sum()
    };
    for tag in 0..200 {
        cluster.request(leader, 1, tag, put("k", &text));
        cluster.run(1);
    }
    assert!((BOUND_BYTES..=BOUND_BYTES + (8 << 20)).contains(&queued(&cluster)), "{}", queued(&cluster));
    cluster.run(300);
    assert_ne!(cluster.leader(), leader);
    let next = cluster.leader();
    cluster.request(next, 2, 0, put("k", "another leads"));
    cluster.run(100);
    assert_eq!(cluster.take_answers(next), [(0, Reply::OK)]);
    cluster.stopped.clear();
    cluster.run(300);
    let answers = cluster.take_sorted_answers(leader);
    assert!(answers.iter().map(|(tag, _)| *tag).eq(0..200), "each is answered once");
    let taken = answers.iter().filter(|(_, reply)| *reply == Reply::OK).count();
    assert!(taken >= BOUND_BYTES / WRITE_BYTES, "{taken}");
}

/// All disks stand still, so no other server would lead any better. The uncommitted entries have a limit of
/// their own.
#[test]
fn a_leader_keeps_leading_if_its_disk_is_not_slower_than_the_others() {
    let mut cluster = founded(3);
    let leader = cluster.leader();
    let term = |cluster: &Cluster| raft(cluster, leader).term();
    let before = term(&cluster);
    let text = "x".repeat(1 << 20);
    for tag in 0..110 {
        if tag == 0 {
            cluster.stopped.insert(leader);
        } else if tag == 55 {
            cluster.stopped.extend([1, 2, 3].map(id));
        }
        cluster.request(leader, 1, tag, put("k", &text));
        cluster.run(1);
    }
    cluster.run(300);
    assert_eq!((cluster.leader(), term(&cluster)), (leader, before));
    let hands_over =
        |notice: &Notice| matches!(notice, Notice::Warn(text) if text.contains("another server is to lead"));
    assert!(!cluster.servers[&leader].notices.iter().any(hands_over));
    cluster.stopped.clear();
    cluster.run(300);
    assert_eq!(cluster.call(leader, put("k", "y")), Reply::OK);
}
