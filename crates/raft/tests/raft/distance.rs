//! A learner whose answers take long, while the leader keeps committing.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_raft::{Config, Envelope, Input, Limits, Membership, Node, NodeId, Restored};

/// Whether a learner becomes a voter if a round trip takes this many ticks.
fn becomes_voter(round_trip_ticks: u64) -> bool {
    let limits = Limits {
        heartbeat_ticks: 5,
        election_ticks_min: 25,
        election_ticks_max: 50,
        inflight_messages_max: 1_000,
        inflight_bytes_max: 1 << 20,
        append_bytes_max: 1 << 20,
        ..crate::harness::test_limits()
    };
    let ids = [1, 2].map(|id| NodeId::new(id).unwrap());
    let membership = Membership::simple([ids[0]].into()).with_joining(ids[1], None);
    let mut nodes = ids.map(|id| {
        let (membership, limits) = (membership.clone(), limits.clone());
        Node::new(Config { id, membership, own_info: Bytes::new(), limits, seed: 1 }, Restored::default())
    });
    let mut flying: VecDeque<(u64, usize, Input)> = VecDeque::new();
    for now in 0..2_000 {
        let mut inputs = vec![(0, Input::Tick), (0, Input::Propose { payload: Bytes::new() })];
        while let Some((_, to, input)) = flying.pop_front_if(|(due, ..)| *due <= now) {
            inputs.insert(0, (to, input));
        }
        while let Some((at, input)) = inputs.pop() {
            let effects = nodes[at].step(input);
            let mut sent = effects.send_now;
            inputs.extend(effects.more_to_apply.then_some((at, Input::ApplyMore)));
            if let Some(persist) = effects.persist {
                sent.extend(persist.send_after);
                inputs.push((at, Input::Persisted { write: persist.write }));
            }
            for Envelope { message, .. } in sent {
                flying.push_back((
                    now + round_trip_ticks / 2,
                    1 - at,
                    Input::Message { from: ids[at], message },
                ));
            }
        }
    }
    nodes[0].membership().is_voter(ids[1])
}

#[test]
fn a_distant_learner_becomes_a_voter_unless_it_is_more_than_an_election_timeout_away() {
    assert_eq!([2, 40, 60].map(becomes_voter), [true, true, false]);
}
