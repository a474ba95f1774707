//! The servers compare their states. These tests cannot corrupt a state, so they falsify the digests that one
//! server receives.

use quorate_raft::Position;
use quorate_replica::Agreement;
use quorate_replica::cluster::checks::{CHECK_INTERVAL_MS, DISPUTE_MS};

use super::*;

/// Ticks for a complete check.
const CHECK_TICKS: u64 = CHECK_INTERVAL_MS / 10 + 10;

fn agreement(cluster: &Cluster, node: NodeId) -> Agreement {
    cluster.status(node).agreement
}

/// The indexes of the latest check, and of the latest one with agreement.
fn checks(cluster: &Cluster, node: NodeId) -> (u64, u64) {
    let checks = cluster.status(node).checks;
    (checks.last, checks.agreed)
}

fn diverged(cluster: &Cluster, node: NodeId) -> bool {
    matches!(agreement(cluster, node), Agreement::Diverged { .. })
}

/// Three servers. One of them receives wrong digests until it stops serving; a client is connected to it.
fn with_one_misled(leads: bool) -> (Cluster, NodeId) {
    let mut cluster = founded(3);
    let leader = cluster.leader();
    let misled = nodes().find(|node| (*node == leader) == leads).unwrap();
    assert_eq!(cluster.call(misled, put("k", "v")), Reply::OK);
    cluster.misled.insert(misled);
    cluster.run(CHECK_TICKS);
    assert!(diverged(&cluster, misled), "{:?}", agreement(&cluster, misled));
    (cluster, misled)
}

#[test]
fn servers_compare_their_states_after_every_change() {
    let mut cluster = founded(3);
    assert_eq!(cluster.call(id(2), put("k", "v")), Reply::OK);
    cluster.run(CHECK_TICKS);
    let first = checks(&cluster, id(1));
    assert!(first.0 > 0 && first.0 == first.1);
    assert!(
        nodes().all(|node| checks(&cluster, node) == first && agreement(&cluster, node) == Agreement::Sound)
    );
    // The keep-alive of a gateway is a change, too.
    cluster.run(CHECK_TICKS);
    assert!(checks(&cluster, id(1)).0 > first.0);
}

#[test]
fn a_single_server_has_nothing_to_compare() {
    let mut cluster = founded(1);
    assert_eq!(cluster.call(id(1), put("k", "v")), Reply::OK);
    cluster.run(2 * CHECK_TICKS);
    assert_eq!(checks(&cluster, id(1)), (0, 0));
}

#[test]
fn a_leader_with_a_wrong_state_steps_down_and_the_others_serve() {
    let (mut cluster, old) = with_one_misled(true);
    cluster.run(60);
    let leader = cluster.leader();
    assert_ne!(leader, old);
    for (node, length) in nodes().filter(|node| *node != old).zip(2..) {
        assert_eq!(cluster.call(node, append("k", "w")), Reply::integer(length));
        assert_eq!(agreement(&cluster, node), Agreement::Sound);
    }
    let warned = |notice: &Notice| matches!(notice, Notice::Warn(text) if text.starts_with("NOT SERVING"));
    assert_eq!(cluster.servers[&old].notices.iter().filter(|notice| warned(notice)).count(), 1);
    // It still stores and acknowledges the log, but its state stays as it was.
    cluster.run(10);
    assert_eq!(raft(&cluster, old).commit(), raft(&cluster, leader).commit());
    let applied = |node| cluster.servers[&node].replica.machine().unwrap().applied();
    assert!(applied(old) < applied(leader));
    // Even without a leader it does not lead.
    cluster.cut.insert(leader);
    cluster.run(200);
    assert_ne!(cluster.leader(), old);
}

#[test]
fn a_server_with_a_wrong_state_answers_no_requests() {
    let (mut cluster, node) = with_one_misled(false);
    for operation in [get("k"), put("k", "x"), read(&[b"dbsize"])] {
        let reply = cluster.call(node, operation);
        let says = |why: &str| why.contains("that of a majority");
        assert!(matches!(&reply, Reply::Error(ReplyError::NotServing(why)) if says(why)), "{reply:?}");
    }
    // It takes no snapshots, not even on request.
    cluster.step(node, Event::TakeSnapshot);
    cluster.run(10);
    assert!(cluster.servers[&node].jobs.is_empty());
    assert_eq!(cluster.take_answers(node), []);
}

/// Sent writes may run now or later. Unsent ones never run, and reads have no effect.
#[test]
fn clients_of_a_server_that_stops_serving_learn_what_happened_to_their_requests() {
    let mut cluster = founded(3);
    let (node, leader) = cluster.follower_and_leader();
    cluster.run(CHECK_TICKS);
    let index = Index(checks(&cluster, node).0);
    let position = Position::new(raft(&cluster, node).term_at(index).unwrap(), index);
    // A sent write, a read attached to an unsent write, and a read that waits for its index.
    cluster.request(node, 5, 1, append("k", "w"));
    let under_way = std::mem::take(&mut cluster.network);
    assert!(
        under_way
            .iter()
            .any(|envelope| matches!(envelope.message, PeerMessage::Service(ServiceMessage::Forward { .. })))
    );
    let asked = [(5, 2, append("l", "w")), (5, 3, get("l")), (6, 4, get("k"))]
        .map(|(connection, tag, operation)| request_event(connection, tag, operation));
    let reports = nodes().filter(|other| *other != node).map(|other| {
        let message = PeerMessage::Service(ServiceMessage::CheckReport { position, digest: 1, asks: false });
        cluster.message_event(other, node, message)
    });
    let events = asked.into_iter().chain(reports).collect();
    cluster.step_at_once(node, events);
    assert!(diverged(&cluster, node));
    let mut answers = cluster.take_sorted_answers(node);
    assert_eq!(answers.remove(0), (1, Reply::Error(ReplyError::InDoubt)));
    assert_eq!(answers.len(), 3);
    for (_, reply) in answers {
        assert!(matches!(reply, Reply::Error(ReplyError::NotServing(_))), "{reply:?}");
    }
    // The first write takes effect, the second does not.
    cluster.network.extend(under_way);
    cluster.run(10);
    assert_eq!(cluster.call(leader, get("k")), value("w"));
    assert_eq!(cluster.call(leader, get("l")), Reply::NIL);
    assert_eq!(cluster.take_answers(node), []);
}

#[test]
fn reports_count_only_from_voters_with_their_right_directory() {
    let mut cluster = founded(3);
    cluster.run(CHECK_TICKS);
    let index = Index(checks(&cluster, id(1)).0);
    let term = raft(&cluster, id(1)).term_at(index).unwrap();
    let (to, ours) = (id(1), cluster.servers[&id(1)].identity.cluster());
    for from in [id(2), id(3), id(9)] {
        let (right, boot) = (100 + from.get(), cluster.boot_of(from));
        for (whose, incarnation, index) in
            [(ours, 7, index.0), (None, right, index.0), (ours, right, 0), (ours, right, u64::MAX)]
        {
            let (position, incarnation) = (Position::new(term, Index(index)), Incarnation(incarnation));
            let report = ServiceMessage::CheckReport { position, digest: 1, asks: true };
            let message = PeerMessage::Service(report);
            let envelope = PeerEnvelope { cluster: whose, from, to, incarnation, boot, message };
            cluster.step(to, Event::Peer(envelope));
        }
    }
    cluster.run(DISPUTE_MS);
    assert_eq!(agreement(&cluster, id(1)), Agreement::Sound);
}

#[test]
fn the_leader_rejects_forwarded_checks() {
    let mut cluster = founded(3);
    let (from, leader) = cluster.follower_and_leader();
    let last = raft(&cluster, leader).last();
    cluster.deliver(from, leader, PeerMessage::Service(ServiceMessage::Forward { items: entry::check() }));
    cluster.settle();
    assert_eq!(raft(&cluster, leader).last(), last);
}

#[test]
fn two_servers_that_differ_stop_serving_until_the_third_decides() {
    let mut cluster = founded(3);
    let leader = cluster.leader();
    let [one, away] = others_than(leader);
    cluster.cut.insert(away);
    cluster.misled.extend([leader, one]);
    cluster.run(CHECK_TICKS);
    assert_eq!((agreement(&cluster, leader), agreement(&cluster, one)), (Agreement::Sound, Agreement::Sound));
    cluster.run(DISPUTE_MS / 10);
    for node in [leader, one] {
        assert!(matches!(agreement(&cluster, node), Agreement::Undecided { .. }));
        let reply = cluster.call(node, get("k"));
        assert!(
            matches!(&reply, Reply::Error(ReplyError::NotServing(why)) if why.contains("no majority")),
            "{reply:?}"
        );
    }
    assert_eq!(cluster.leader(), leader, "the log goes on, or the third would never get there");
    cluster.cut.clear();
    cluster.misled.clear();
    cluster.run(CHECK_TICKS);
    for node in nodes() {
        assert_eq!(cluster.call(node, get("k")), Reply::NIL);
        assert_eq!(agreement(&cluster, node), Agreement::Sound);
    }
}

#[test]
fn lost_reports_are_requested_again() {
    let mut cluster = founded(3);
    let [away, judge] = others_than(cluster.leader());
    cluster.cut.insert(away);
    cluster.run(CHECK_TICKS);
    let (last, agreed) = checks(&cluster, judge);
    assert!(last > 0 && last == agreed, "two of three are a majority");
    cluster.cut.clear();
    cluster.run(50);
    assert_eq!(checks(&cluster, away), (last, last));
}
