//! Servers that use another server's id, another cluster or another data directory: they can neither stop a
//! server nor depose a leader.

use std::io::Write;

use bytes::{BufMut, BytesMut};
use quorate_harness::{Cluster, eventually, ok};
use quorate_raft::{Body, ClockReading, Index, Message, NodeId, Position, Round, Term};
use quorate_replica::wire::{self, IdentityMessage, PeerEnvelope, PeerMessage};
use quorate_storage::{Boot, ClusterId, Incarnation};

use crate::support::greetings::Greeting;
use crate::support::peer_tls;

/// The node id of the server at this place.
fn id(at: usize) -> NodeId {
    NodeId::new(at as u64 + 1).unwrap()
}

fn cluster_of(cluster: &Cluster, at: usize) -> ClusterId {
    let digits = cluster.server(at).info("quorate_cluster");
    ClusterId::new(u128::from_str_radix(&digits, 16).unwrap()).unwrap()
}

fn incarnation_of(cluster: &Cluster, at: usize) -> Incarnation {
    Incarnation(u64::from_str_radix(&cluster.server(at).info("quorate_incarnation"), 16).unwrap())
}

fn greeting(cluster: ClusterId, from: NodeId, to: NodeId) -> BytesMut {
    Greeting::new(from.get(), to.get(), cluster.get()).encode()
}

fn frame(envelope: &PeerEnvelope) -> BytesMut {
    let mut message = BytesMut::new();
    wire::encode(envelope, &mut message);
    let mut bytes = BytesMut::new();
    bytes.put_u32_le(message.len() as u32);
    bytes.put_slice(&message);
    bytes
}

/// No cluster reaches this term in a test.
const HOSTILE_TERM_MIN: u64 = 1_000;

/// Messages that would depose a leader if it believed them: heartbeats and votes in later terms, and claims
/// that its data directory is unknown.
fn hostile() -> Vec<PeerMessage> {
    let raft = |term, body| PeerMessage::Raft(Message { term: Term(term), body });
    let last = Position::new(Term(HOSTILE_TERM_MIN), Index(1_000));
    vec![
        raft(HOSTILE_TERM_MIN, Body::Heartbeat { round: Round(1), commit: Index(1_000) }),
        raft(2 * HOSTILE_TERM_MIN, Body::PreVote { last }),
        raft(3 * HOSTILE_TERM_MIN, Body::Vote { last, is_transfer: false }),
        raft(
            4 * HOSTILE_TERM_MIN,
            Body::HeartbeatReply {
                round: Round(1),
                clock: ClockReading { wall: u64::MAX, replicated: 0 },
                received: Index(1),
            },
        ),
        PeerMessage::Identity(IdentityMessage::Refused {
            incarnation: Incarnation(1),
            known: Incarnation(2),
        }),
        PeerMessage::Identity(IdentityMessage::Founded {
            members: vec![(id(0), Incarnation(1)), (id(1), Incarnation(2))],
        }),
    ]
}

/// Checks that all servers still serve. On a busy machine there may be leader changes, but not in the terms
/// of [`hostile`].
#[track_caller]
fn check_unmoved(cluster: &Cluster) {
    for at in 0..3 {
        assert_eq!(cluster.server(at).client().call(&["SET", "k", "v"]), ok());
        assert!(cluster.server(at).number("raft_term") < HOSTILE_TERM_MIN, "{}", cluster.server(at).log());
        assert_eq!(cluster.server(at).info("quorate_standing"), "member");
    }
}

#[test]
fn greetings_of_another_cluster_stop_no_server() {
    let cluster = Cluster::start(3);
    let target = cluster.leader();
    let foreign = ClusterId::new(cluster_of(&cluster, target).get() ^ 1).unwrap();
    let before = cluster.server(target).number("quorate_peer_connections_refused");
    // All other servers of --peers seem to be in another cluster.
    let others: Vec<usize> = (0..3).filter(|at| *at != target).collect();
    for round in 0..3 {
        for other in &others {
            let greeting = greeting(foreign, id(*other), id(target));
            let answer = peer_tls::exchange(cluster.plans[target].peer_port, id(*other).get(), &greeting);
            // The server sends its own greeting, then closes the connection.
            assert!(!answer.is_empty(), "round {round}");
        }
    }
    eventually("six refusals", || {
        cluster.server(target).number("quorate_peer_connections_refused") >= before + 6
    });
    cluster.server(target).has_logged("belongs to cluster");
    check_unmoved(&cluster);
}

#[test]
fn messages_of_another_cluster_or_directory_are_dropped_and_counted() {
    let cluster = Cluster::start(3);
    let target = cluster.leader();
    let from = cluster.other(target);
    let own = cluster_of(&cluster, target);
    let known = incarnation_of(&cluster, from);
    let foreign = ClusterId::new(own.get() ^ 1);
    let strange = Incarnation(known.0 ^ 1);
    let strangers = [(foreign, known), (None, known), (Some(own), strange), (foreign, Incarnation(7))];
    for (cluster_named, incarnation) in strangers {
        let before = cluster.server(target).number("quorate_dropped_messages");
        // Sent in one piece. Otherwise the real server might reconnect in between and replace this
        // connection.
        let mut bytes = greeting(own, id(from), id(target));
        let mut messages = hostile();
        if cluster_named == Some(own) {
            // A request may come from a leader that this server does not know yet, but an answer cannot.
            messages = vec![messages.swap_remove(3); 4];
        }
        for message in messages {
            let (from, to) = (id(from), id(target));
            let boot = Boot::default();
            let envelope = PeerEnvelope { cluster: cluster_named, from, to, incarnation, boot, message };
            bytes.extend(frame(&envelope));
        }
        let mut caller = peer_tls::connect(cluster.plans[target].peer_port, id(from).get());
        caller.write_all(&bytes).unwrap();
        eventually("four dropped messages", || {
            cluster.server(target).number("quorate_dropped_messages") >= before + 4
        });
        drop(caller);
    }
    check_unmoved(&cluster);
}

/// Only the server that opened the connection may send on it.
#[test]
fn a_message_with_the_id_of_another_server_ends_the_connection() {
    let cluster = Cluster::start(3);
    let target = cluster.leader();
    let from = cluster.other(target);
    let named = (0..3).find(|at| *at != target && *at != from).unwrap();
    let own = cluster_of(&cluster, target);
    let before = cluster.server(target).number("quorate_peer_connections_refused");
    for message in hostile() {
        // From the server that it names, this message would be valid.
        let envelope = PeerEnvelope {
            cluster: Some(own),
            from: id(named),
            to: id(target),
            incarnation: incarnation_of(&cluster, named),
            boot: Boot::default(),
            message,
        };
        let mut bytes = greeting(own, id(from), id(target));
        bytes.extend(frame(&envelope));
        peer_tls::exchange(cluster.plans[target].peer_port, id(from).get(), &bytes);
    }
    eventually("a refusal each", || {
        let refused = cluster.server(target).number("quorate_peer_connections_refused");
        refused >= before + hostile().len() as u64
    });
    check_unmoved(&cluster);
}
