//! Messages in the name of another server, from another cluster, or from a wrong data directory have no
//! effect.

use quorate_raft::{Body, ClockReading, Entry, LogSlice, Message, Position, Round, Term};
use quorate_replica::wire::{IdentityMessage, PeerMessage, ServiceMessage};
use quorate_storage::ClusterId;

use super::*;

/// The first session of this server's gateway.
fn gateway_session(cluster: &Cluster, node: NodeId) -> quorate_replica::command::SessionKey {
    let log = cluster.servers[&node].replica.raft().unwrap();
    for entry in log.entries_after(Index::ZERO) {
        let Payload::Data(payload) = &entry.payload else { continue };
        let Ok(EntryPayload::Batch { items, .. }) = entry::parse(payload) else { continue };
        let openings = items.iter().filter_map(|item| match item {
            Item::OpenGateway { node, .. } => Some(*node),
            Item::Bundle(_) | Item::Evict(_) | Item::Check => None,
        });
        if let Some(place) = openings.into_iter().position(|opened| opened == node) {
            return quorate_replica::command::SessionKey {
                index: entry.position.index.0,
                ordinal: place as u32,
            };
        }
    }
    panic!("its gateway has no session");
}

/// Otherwise the victim would find writes in the log that it never sent, and stop.
#[test]
fn forwarded_writes_in_the_name_of_another_server_are_dropped() {
    let mut cluster = founded(3);
    for node in 1..=3 {
        assert_eq!(cluster.call(id(node), append("k", "x")), Reply::integer(node as i64));
    }
    cluster.run(10);
    let leader = cluster.leader();
    let [victim, impostor] = others_than(leader);
    let write = entry::encode_write(&LoggedWrite::Plain(set("k", "forged")));
    let head = |node, first| entry::BundleHead {
        session: gateway_session(&cluster, node),
        attempt: 1,
        acknowledged: Seq(0),
        first: Seq(first),
    };
    let honest = entry::bundle(head(impostor, 2), [&write].into_iter());
    let forged = entry::bundle(head(victim, 2), [&write].into_iter());
    let leaders = entry::bundle(head(leader, 2), [&write].into_iter());
    let opening = entry::open_gateway(victim, 77, 1);
    let last = |cluster: &Cluster| cluster.status(leader).last;
    let before = last(&cluster);
    // A single forged item is enough.
    let mixed = [&honest[..], &forged[..]].concat();
    for items in [forged, leaders, opening, Bytes::from(mixed)] {
        cluster.deliver(impostor, leader, PeerMessage::Service(ServiceMessage::Forward { items }));
        cluster.settle();
        assert_eq!(last(&cluster), before, "it came into the log");
    }
    for node in 1..=3 {
        assert_eq!(cluster.call(id(node), append("k", "x")), Reply::integer(3 + node as i64));
    }
    assert_eq!(cluster.call(victim, get("k")), value("xxxxxx"));
}

/// All kinds of messages, each with harmful content.
fn hostile(incarnation: Incarnation) -> Vec<PeerMessage> {
    let raft = |body| PeerMessage::Raft(Message { term: Term(1_000), body });
    let last = Position::new(Term(1_000), Index(1_000));
    vec![
        raft(Body::Heartbeat { round: Round(1), commit: Index(1_000) }),
        raft(Body::PreVote { last }),
        raft(Body::Vote { last, is_transfer: false }),
        raft(Body::Appended { matched: Index(1_000) }),
        raft(Body::HeartbeatReply {
            round: Round(1_000),
            clock: ClockReading { wall: u64::MAX, replicated: 0 },
            received: Index(1),
        }),
        PeerMessage::Service(ServiceMessage::Forward { items: entry::open_gateway(id(1), 77, 1) }),
        PeerMessage::Service(ServiceMessage::ReadIndex { start: 1, counter: 1, term: None }),
        PeerMessage::Service(ServiceMessage::ReadIndexReply {
            start: 1,
            counter: 1,
            index: Index(1_000),
            clock_ms: 1,
        }),
        PeerMessage::Identity(IdentityMessage::Refused { incarnation, known: Incarnation(999) }),
        PeerMessage::Identity(IdentityMessage::Founded {
            members: vec![(id(1), Incarnation(1)), (id(2), Incarnation(2))],
        }),
        PeerMessage::Identity(IdentityMessage::Founding {
            origin: None,
            seen: vec![(id(1), Incarnation(1))],
        }),
    ]
}

/// Whether a server that the receiver does not know as a member may send this message.
fn is_allowed_from_non_members(message: &PeerMessage) -> bool {
    if let PeerMessage::Raft(message) = message {
        return matches!(message.body, Body::Heartbeat { .. } | Body::PreVote { .. } | Body::Vote { .. });
    }
    matches!(message, PeerMessage::Service(ServiceMessage::ReadIndexReply { .. }))
}

#[test]
fn messages_from_another_cluster_or_a_wrong_directory_have_no_effect() {
    let mut cluster = founded(3);
    assert_eq!(cluster.call(id(1), put("k", "v")), Reply::OK);
    cluster.run(10);
    let term = |cluster: &Cluster, node| cluster.servers[&node].replica.raft().unwrap().term();
    let leader = cluster.leader();
    let in_term = term(&cluster, leader);
    for to in [1, 2, 3].map(id) {
        let from = id(to.get() % 3 + 1);
        let (own, known) = identity_of(&cluster, from);
        let foreign = ClusterId::new(own.unwrap().get() ^ 1);
        let own_incarnation = identity_of(&cluster, to).1;
        let strange = Incarnation(known.0 ^ 1);
        for (cluster_id, incarnation) in [(foreign, known), (None, known), (own, strange), (foreign, strange)]
        {
            // Requests may come from a leader that this server does not know yet.
            let is_unknown = cluster_id == own;
            for message in hostile(own_incarnation)
                .into_iter()
                .filter(|message| !is_unknown || !is_allowed_from_non_members(message))
            {
                let boot = cluster.boot_of(from);
                let envelope = PeerEnvelope { cluster: cluster_id, from, to, incarnation, boot, message };
                cluster.step(to, Event::Peer(envelope));
            }
        }
        let dropped = cluster.status(to).dropped_messages;
        assert!(dropped >= 3 * 8 + 4, "{dropped} dropped");
    }
    cluster.run(10);
    for node in [1, 2, 3].map(id) {
        assert_eq!(term(&cluster, node), in_term);
        assert_eq!(cluster.servers[&node].replica.standing(), Standing::Member);
        assert_eq!(cluster.call(node, get("k")), value("v"));
    }
    assert_eq!(cluster.leader(), leader);
}

/// Bad memory in one server must not spoil the others: what they accept stays in their data.
#[test]
fn impossible_values_of_a_member_have_no_effect() {
    let mut cluster = founded(3);
    assert_eq!(cluster.call(id(1), put("k", "v")), Reply::OK);
    cluster.run(10);
    let leader = cluster.leader();
    let others = others_than(leader);
    let raft = |cluster: &Cluster, node| cluster.servers[&node].replica.raft().unwrap().term();
    let term = raft(&cluster, leader);
    let last = cluster.servers[&others[0]].replica.raft().unwrap().last();
    let next = Position::new(term, last.index.next());
    let garbage = Entry { position: next, payload: Payload::Data(Bytes::from_static(b"not an entry")) };
    let forged = Body::Append { run: LogSlice::parse(last, vec![garbage]).unwrap(), commit: last.index };
    let highest = Position::new(Term(u64::MAX), Index(1_000));
    let late = Body::HeartbeatReply {
        round: Round(1),
        clock: ClockReading { wall: u64::MAX, replicated: 0 },
        received: Index(1),
    };
    let (in_term, in_last_term) = (term, Term(u64::MAX));
    for (from, to, term, body) in [
        (others[0], others[1], in_last_term, Body::Vote { last: highest, is_transfer: true }),
        (others[0], leader, in_last_term, Body::VoteReply { granted: false }),
        (leader, others[0], in_last_term, Body::Heartbeat { round: Round(1), commit: Index(1) }),
        (leader, others[0], in_term, forged),
        (others[0], leader, in_term, late.clone()),
        (others[1], leader, in_term, late),
    ] {
        let dropped = |cluster: &Cluster| cluster.status(to).dropped_messages;
        let before = dropped(&cluster);
        cluster.deliver(from, to, PeerMessage::Raft(Message { term, body }));
        assert_eq!(dropped(&cluster), before + 1);
    }
    cluster.run(100);
    assert!([1, 2, 3].map(id).into_iter().all(|node| raft(&cluster, node) == in_term));
    for node in 1..=3 {
        assert_eq!(cluster.call(id(node), append("k", "x")), Reply::integer(1 + node as i64));
    }
}

/// The limit for terms must not keep a server out that was away for long.
#[test]
fn a_server_that_missed_a_million_terms_follows_the_leader() {
    let mut cluster = founded(3);
    cluster.run(10);
    let (to, leader) = cluster.follower_and_leader();
    let term = Term(1_000_000);
    let body = Body::Heartbeat { round: Round(1), commit: Index::ZERO };
    cluster.deliver(leader, to, PeerMessage::Raft(Message { term, body }));
    assert_eq!(cluster.servers[&to].replica.raft().unwrap().term(), term);
}
