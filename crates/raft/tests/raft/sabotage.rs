//! Deliberate bugs that a few steps can show. The simulator finds the others.
#![cfg(feature = "sabotage")]

use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use quorate_raft::sabotage::turn_on;
use quorate_raft::{Entry, HardState, Index, Payload, Position, Term};

use crate::harness::{Cluster, elect, node_id, test_limits};

fn at(term: u64, index: u64) -> Position {
    Position::new(Term(term), Index(index))
}

/// Restarts a server in this term, with a snapshot and entries of these terms after it.
fn start(cluster: &mut Cluster, id: u64, term: u64, snapshot: Position, terms: &[u64]) {
    cluster.crash(node_id(id), 0);
    let disk = &mut cluster.servers.get_mut(&node_id(id)).expect("a server").disk;
    disk.hard_state = HardState { term: Term(term), vote: None };
    (disk.base, disk.snapshot) = (snapshot, snapshot);
    let positions = terms.iter().zip(snapshot.index.0 + 1..).map(|(&term, index)| at(term, index));
    let payload = Payload::Data(Bytes::from_static(b"x"));
    disk.entries = positions.map(|position| Entry { position, payload: payload.clone() }).collect();
    cluster.start(node_id(id));
}

/// Whether the test passes with this bug in every node.
fn passes(bug: Option<&'static str>, test: fn()) -> bool {
    turn_on(bug);
    let outcome = catch_unwind(AssertUnwindSafe(test));
    turn_on(None);
    outcome.is_ok()
}

#[track_caller]
fn is_found(bug: &'static str, test: fn()) {
    assert!(passes(None, test), "the test fails without {bug}");
    assert!(!passes(Some(bug), test), "the test passes with {bug}");
}

#[test]
fn a_snapshot_over_newer_entries_is_found() {
    is_found("snapshot-over-newer", || {
        let mut cluster = Cluster::new(3, 1, test_limits());
        elect(&mut cluster, 1);
        for _ in 0..3 {
            cluster.step(node_id(1), quorate_raft::Input::Propose { payload: Bytes::from_static(b"x") });
        }
        cluster.deliver_all();
        cluster.install(node_id(3), at(1, 2));
        assert_eq!(cluster.node(node_id(3)).applied(), Index(4));
    });
}

#[test]
fn a_leader_that_sends_a_purged_log_is_found() {
    is_found("purged-log-to-send", || {
        let mut cluster = Cluster::new(3, 1, test_limits());
        start(&mut cluster, 1, 2, at(2, 5), &[]);
        start(&mut cluster, 2, 2, at(2, 5), &[]);
        elect(&mut cluster, 1);
        for _ in 0..1_000 {
            cluster.tick(node_id(1));
            cluster.deliver_all();
            if let Some(fetch) = cluster.servers[&node_id(3)].fetch {
                cluster.install(node_id(3), fetch.last);
            }
        }
        assert_eq!(cluster.node(node_id(3)).commit(), Index(6), "it never caught up");
    });
}

/// n3 was the leader of term 3, and n5 followed it. The others did not, and have another entry at index 3.
#[test]
fn a_conflicting_suffix_is_found() {
    is_found("conflicting-suffix", || {
        let mut cluster = Cluster::new(5, 1, test_limits());
        for id in [1, 2, 4] {
            start(&mut cluster, id, 4, at(2, 3), &[4]);
        }
        for id in [3, 5] {
            start(&mut cluster, id, 3, Position::ZERO, &[1, 3, 3, 3, 3]);
        }
        cluster.cut = [(node_id(1), node_id(5)), (node_id(5), node_id(1))].into();
        elect(&mut cluster, 1);
        let fetch = cluster.servers[&node_id(3)].fetch.expect("n3 lacks what is gone");
        cluster.install(node_id(3), fetch.last);
        cluster.check_log_matching();
    });
}
