//! How the gateway sends writes, retries them after a loss, and keeps reads in order with them.

use super::*;

/// A connection's write is applied elsewhere, but not here, and then another client's later write is
/// acknowledged. If a new read of the connection were answered right after its own write, it would return an
/// old value.
#[test]
fn a_read_is_not_attached_to_a_write_that_was_already_sent() {
    let mut cluster = founded(3);
    let (follower, leader) = cluster.follower_and_leader();
    cluster.request(follower, 9, 1, put("other", "1"));
    // The leader gets the write, but the follower gets no reply.
    cluster.cut.insert(follower);
    cluster.deliver_once();
    cluster.settle();
    assert_eq!(cluster.call(leader, put("k", "acknowledged")), Reply::OK);
    cluster.request(follower, 9, 2, get("k"));
    assert_eq!(cluster.take_answers(follower), []);
    cluster.cut.clear();
    cluster.run(100);
    assert_eq!(cluster.take_answers(follower), [(1, Reply::OK), (2, value("acknowledged"))]);
}

#[test]
fn lost_writes_are_sent_again_in_order() {
    let mut cluster = founded(3);
    let (follower, leader) = cluster.follower_and_leader();
    cluster.request(follower, 9, 1, append("k", "a"));
    cluster.network.clear();
    cluster.request(follower, 9, 2, append("k", "b"));
    cluster.settle();
    cluster.run(5);
    assert_eq!(cluster.take_answers(follower), [(1, Reply::integer(1)), (2, Reply::integer(2))]);
    assert_eq!(cluster.call(leader, get("k")), value("ab"));
}

/// A follower that was disconnected for longer than its gateway session lives. It has appended "a" to "k".
fn with_an_expired_gateway() -> (Cluster, NodeId, NodeId) {
    let mut cluster = founded(3);
    let (follower, leader) = cluster.follower_and_leader();
    assert_eq!(cluster.call(follower, append("k", "a")), Reply::integer(1));
    cluster.cut.insert(follower);
    let paused = cluster.servers.remove(&follower).unwrap();
    for _ in 0..10 {
        cluster.now_ms += 10_000;
        cluster.run(10);
        assert_eq!(cluster.call(leader, put("tick", "tock")), Reply::OK);
    }
    cluster.servers.insert(follower, paused);
    (cluster, leader, follower)
}

/// The earlier write may come after the end of its session in the log. Then it does not run, and is sent
/// again in a new session.
#[test]
fn a_gateway_with_an_expired_session_opens_a_new_one_and_runs_nothing_twice() {
    let (mut cluster, leader, follower) = with_an_expired_gateway();
    cluster.request(follower, 9, 1, append("k", "b"));
    cluster.request(follower, 9, 2, append("k", "c"));
    cluster.cut.clear();
    cluster.run(200);
    assert_eq!(cluster.take_answers(follower), [(1, Reply::integer(2)), (2, Reply::integer(3))]);
    assert_eq!(cluster.call(leader, get("k")), value("abc"));
    assert_eq!(cluster.digests().len(), 1);
}

/// A write that is sent again in a new session accepts new reads, but not before an earlier read of the same
/// connection that still waits. (Found by the simulator with seed 101129 and changing members.)
#[test]
fn reads_of_a_connection_keep_their_order_when_the_session_changes() {
    let (mut cluster, _, follower) = with_an_expired_gateway();
    cluster.request(follower, 9, 1, append("k", "b"));
    cluster.request(follower, 9, 2, get("k"));
    cluster.settle();
    // It learns that its session has expired, but cannot open a new one yet.
    cluster.cut.clear();
    cluster.mute.insert(follower);
    cluster.run(30);
    cluster.request(follower, 9, 3, get("k"));
    cluster.mute.clear();
    cluster.run(200);
    let answers = cluster.take_answers(follower);
    assert_eq!(answers, [(1, Reply::integer(2)), (2, value("ab")), (3, value("ab"))]);
}

/// The second write is refused without being sent, while the first one may still run. A read after that must
/// not be answered before it. (Found by the simulator, with seed 435 of the deliberate bug
/// `time-leaves-with-member`.)
#[test]
fn a_read_waits_for_an_earlier_write_although_a_later_one_was_refused() {
    let mut cluster = founded(3);
    let (follower, _) = cluster.follower_and_leader();
    cluster.cut.insert(follower);
    cluster.request(follower, 9, 1, append("k", "a"));
    cluster.settle();
    // It notices that it has lost the leader.
    while cluster.status(follower).leader.is_some() {
        cluster.run(1);
    }
    cluster.request(follower, 9, 2, append("k", "b"));
    let mut answers = Vec::new();
    while answers.is_empty() {
        cluster.run(1);
        answers = cluster.take_answers(follower);
    }
    assert!(matches!(answers[..], [(2, Reply::Error(ReplyError::ClusterDown))]), "{answers:?}");
    cluster.request(follower, 9, 3, get("k"));
    cluster.cut.clear();
    cluster.run(200);
    assert_eq!(cluster.take_answers(follower), [(1, Reply::integer(1)), (3, value("a"))]);
}

#[test]
fn waiting_writes_are_not_repeated_to_a_slow_leader() {
    let mut cluster = founded(3);
    let (follower, leader) = cluster.follower_and_leader();
    let last = |cluster: &Cluster| cluster.status(leader).last;
    let before = last(&cluster);
    cluster.request(leader, 1, 1, append("k", "a"));
    cluster.request(follower, 2, 2, append("k", "b"));
    for _ in 0..400 {
        cluster.now_ms += 10;
        for node in [1, 2, 3].map(id) {
            cluster.step(node, Event::Tick);
        }
        while let Some(envelope) = cluster.network.pop_front() {
            cluster.step(envelope.to, Event::Peer(envelope));
        }
    }
    let entries = last(&cluster) - before;
    assert!(entries <= 5, "{entries} entries for two commands");
    cluster.settle();
    assert_eq!(cluster.take_answers(leader).len() + cluster.take_answers(follower).len(), 2);
    let Reply::Data(Data::Value(value)) = cluster.call(leader, get("k")) else { panic!("no value") };
    assert_eq!(value.len(), 2);
}

/// The first batch must carry a real time. Gateway sessions that were opened at time 0 would expire with the
/// next batch.
#[test]
fn each_gateway_of_a_new_cluster_opens_one_session() {
    let mut cluster = founded(3);
    for node in 1..=3 {
        assert_eq!(cluster.call(id(node), append("k", "x")), Reply::integer(node as i64));
    }
    let log = raft(&cluster, cluster.leader());
    let openings = log.entries_after(Index::ZERO).filter_map(|entry| match &entry.payload {
        Payload::Data(payload) => match entry::parse(payload) {
            Ok(EntryPayload::Batch { items, .. }) => Some(items),
            Ok(EntryPayload::Founding(_) | EntryPayload::Level(_) | EntryPayload::Follow(_)) | Err(_) => None,
        },
        Payload::Noop | Payload::Membership(_) => None,
    });
    let openings = openings.flatten().filter(|item| matches!(item, Item::OpenGateway { .. }));
    assert_eq!(openings.count(), 3);
}

/// Expired sessions are removed a few at a time. A gateway's writes are skipped from the moment its session
/// expires, even if it is removed much later.
#[test]
fn a_gateway_opens_a_new_session_at_once_even_if_many_sessions_have_expired() {
    let mut cluster = founded(3);
    let leader = cluster.leader();
    for node in 1..=3 {
        assert!(matches!(cluster.call(id(node), append("k", "x")), Reply::Data(Data::Integer(_))));
    }
    for tag in 0..6_400 {
        let write = LoggedWrite::OpenSession { ttl_ms: Some(30_000) };
        cluster.request(leader, 1, tag, Operation::Write(write));
    }
    cluster.settle();
    cluster.run(10);
    assert_eq!(cluster.take_answers(leader).len(), 6_400);
    cluster.now_ms += 70_000;
    cluster.run(20);
    for node in 1..=3 {
        cluster.request(id(node), 100 + node, 10_000 + node, append("k", "y"));
    }
    cluster.run(50);
    for node in 1..=3 {
        let answers = cluster.take_answers(id(node));
        assert!(matches!(answers[..], [(_, Reply::Data(Data::Integer(_)))]), "{node}: {answers:?}");
    }
}
