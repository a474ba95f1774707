//! What arriving bytes mean to a leader and its followers when no complete message arrives.

use quorate_replica::replica::TRANSIT_TIMEOUT_FACTOR;

use super::*;

/// The default time limit of a request, in ticks.
const TIMEOUT_TICKS: u64 = 500;

/// Sends a read to a leader that gets no messages any more.
fn with_waiting_read() -> (Cluster, NodeId) {
    let mut cluster = founded(3);
    let leader = cluster.leader();
    cluster.deaf.extend([1, 2, 3].map(id));
    cluster.request(leader, 1, 1, get("k"));
    (cluster, leader)
}

/// Runs while bytes arrive in both directions between the leader and its followers.
fn run_in_transit(cluster: &mut Cluster, leader: NodeId, ticks: u64, message_ms: u64) {
    for _ in 0..ticks / 5 {
        for follower in [1, 2, 3].map(id).into_iter().filter(|node| *node != leader) {
            cluster.step(follower, Event::Arriving { from: leader, message_ms });
            cluster.step(leader, Event::Arriving { from: follower, message_ms });
        }
        cluster.run(5);
    }
    assert!(cluster.servers.values().all(|server| server.replica.raft().unwrap().leader() == Some(leader)));
}

#[test]
fn arriving_bytes_keep_the_leader_but_confirm_no_read() {
    let (mut cluster, leader) = with_waiting_read();
    run_in_transit(&mut cluster, leader, (TRANSIT_TIMEOUT_FACTOR - 1) * TIMEOUT_TICKS, 1_000);
    assert_eq!(cluster.take_answers(leader), []);
    run_in_transit(&mut cluster, leader, 2 * TIMEOUT_TICKS, 1_000);
    assert!(matches!(cluster.take_answers(leader)[..], [(1, Reply::Error(ReplyError::TooSlow { .. }))]));
}

#[test]
fn a_link_that_is_busy_with_quick_messages_extends_no_time_limit() {
    let (mut cluster, leader) = with_waiting_read();
    run_in_transit(&mut cluster, leader, TIMEOUT_TICKS + 5, 10);
    assert!(matches!(cluster.take_answers(leader)[..], [(1, Reply::Error(ReplyError::TooSlow { .. }))]));
}
