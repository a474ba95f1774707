//! How a node uses its member info, and which learners become voters.

use bytes::Bytes;
use quorate_raft::{
    ClockReading, Config, Entry, HardState, Index, Input, Membership, Node, Payload, Position, Restored,
    Role, Term,
};

use crate::harness::{node_id, test_limits};

fn restored(membership: Option<Membership>, entries: u64) -> Restored {
    let entry = |index| Entry { position: Position::new(Term(1), Index(index)), payload: Payload::Noop };
    Restored {
        hard_state: HardState { term: Term(1), vote: None },
        entries: (1..=entries).map(entry).collect(),
        membership: membership.map(std::sync::Arc::new),
        ..Restored::default()
    }
}

/// The node has lost its directory and joined again. Its snapshot is from a time when the previous server
/// with this id was a voter. A server that has forgotten its votes must not vote in that server's place.
/// (Seed 61 of the simulator.)
#[test]
fn node_does_not_campaign_for_a_previous_server_with_its_id() {
    let (own, old) = (Bytes::from_static(b"new"), Bytes::from_static(b"old"));
    for (info, campaigns) in [(&own, true), (&old, false)] {
        let voters = [1, 2].map(node_id).into();
        let membership = Membership::simple(voters).with_info(node_id(1), info.clone());
        let (id, own_info, limits) = (node_id(1), own.clone(), test_limits());
        let ticks = limits.election_ticks_max;
        let mut node = Node::new(Config { id, membership, own_info, limits, seed: 1 }, restored(None, 3));
        node.set_clock(ClockReading { wall: 1, replicated: 0 }, 1);
        for _ in 0..ticks {
            let _ = node.step(Input::Tick);
        }
        assert_eq!(node.role() != Role::Follower, campaigns, "as {info:?}");
    }
}

/// After a restart, the leader's commit index is 0 until its no-op is durable. If that takes two heartbeats,
/// an empty learner must not count as caught up. (Seed 80 of the simulator.)
#[test]
fn leader_with_a_slow_disk_does_not_promote_an_empty_learner() {
    let (id, limits) = (node_id(1), test_limits());
    let (ticks, heartbeats) = (limits.election_ticks_max, 3 * limits.heartbeat_ticks);
    let membership = Membership::simple([id].into()).with_joining(node_id(2), None);
    let config = Config { id, membership, own_info: Bytes::new(), limits, seed: 1 };
    let mut node = Node::new(config, restored(None, 3));
    node.set_clock(ClockReading { wall: 1, replicated: 0 }, 1);
    let mut persist = Vec::new();
    for _ in 0..ticks {
        persist.extend(node.step(Input::Tick).persist);
        // Only the vote is on disk, not the writes after it.
        if let [vote, ..] = &persist[..]
            && node.role() == Role::Candidate
        {
            persist.extend(node.step(Input::Persisted { write: vote.write }).persist);
        }
    }
    assert_eq!(node.role(), Role::Leader);
    for _ in 0..heartbeats {
        persist.extend(node.step(Input::Tick).persist);
    }
    let last = persist.last().expect("its no-op").write;
    let _ = node.step(Input::Persisted { write: last });
    assert!(node.is_leader_ready());
    for _ in 0..heartbeats {
        let _ = node.step(Input::Tick);
    }
    assert!(
        !node.membership().is_joint() && node.membership().voters().len() == 1,
        "{:?}",
        node.membership()
    );
}
