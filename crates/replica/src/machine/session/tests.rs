use std::sync::Arc;

use proptest::prelude::*;
use quorate_keyspace::Reply;

use super::*;
use crate::command::{ReplyError, Seq};
use crate::machine::entry::StateLimits;
use crate::machine::replies::REPLY_OVERHEAD_BYTES;
use crate::machine::users::DEFAULT_USER;

const KEY: SessionKey = SessionKey { index: 5, ordinal: 0 };

fn owner() -> Arc<[u8]> {
    DEFAULT_USER.into()
}

fn limits() -> StateLimits {
    StateLimits {
        session_window: 4,
        value_bytes_max: 0,
        session_reply_bytes_max: 3 * REPLY_OVERHEAD_BYTES,
        ..StateLimits::default()
    }
}

/// The rules of a client's session, written as simply as possible.
struct Model {
    floor: u64,
    ran: Vec<(u64, u32)>,
    deadline_ms: u64,
}

#[derive(Debug, PartialEq, Eq)]
enum Outcome {
    Fresh,
    Repeat,
    Refused(ReplyError),
}

impl Model {
    fn send(&mut self, seq: u64, acknowledged: u64, checksum: u32, now_ms: u64) -> Outcome {
        let limits = limits();
        if self.deadline_ms <= now_ms {
            return Outcome::Refused(ReplyError::SessionExpired);
        }
        if seq <= self.floor {
            return Outcome::Refused(ReplyError::StaleSequence { seq: Seq(seq) });
        }
        if let Some((_, ran)) = self.ran.iter().find(|(ran, _)| *ran == seq) {
            if *ran != checksum {
                return Outcome::Refused(ReplyError::SequenceReused { seq: Seq(seq) });
            }
            self.deadline_ms = self.deadline_ms.max(now_ms + limits.session_ttl_ms);
            return Outcome::Repeat;
        }
        let floor = self.floor.max(acknowledged);
        if seq > floor + limits.session_window {
            return Outcome::Refused(ReplyError::WindowFull { limit: limits.session_window });
        }
        let kept = self.ran.iter().filter(|(ran, _)| *ran > floor).count() as u64;
        if (kept + 1) * REPLY_OVERHEAD_BYTES > limits.session_reply_bytes_max {
            return Outcome::Refused(ReplyError::RepliesFull { limit: limits.session_reply_bytes_max });
        }
        self.floor = floor;
        self.ran.retain(|(ran, _)| *ran > floor);
        self.ran.push((seq, checksum));
        self.deadline_ms = self.deadline_ms.max(now_ms + limits.session_ttl_ms);
        Outcome::Fresh
    }
}

proptest! {
    #[test]
    fn a_clients_session_behaves_like_the_simple_model(
        sends in proptest::collection::vec((1u64..12, 0u64..11, 1u32..3, 0u64..2_000_000), 0..60)
    ) {
        let limits = limits();
        let mut sessions = Sessions::default();
        sessions.open_client(KEY, (&owner(), None), 0, &limits).unwrap();
        let mut model = Model { floor: 0, ran: Vec::new(), deadline_ms: limits.session_ttl_ms };
        let mut now_ms = 0;
        for (seq, acknowledged, checksum, pause_ms) in sends {
            let acknowledged = acknowledged.min(seq - 1);
            now_ms += pause_ms;
            let number = (Seq(seq), Seq(acknowledged), checksum);
            let outcome = match sessions.admit_client(KEY, number, now_ms, &limits) {
                Admission::Fresh => Outcome::Fresh,
                Admission::Repeat(reply) => {
                    prop_assert_eq!(reply, Reply::Integer(i64::try_from(seq).unwrap()));
                    Outcome::Repeat
                }
                Admission::Refused(error) => Outcome::Refused(error),
            };
            match outcome {
                Outcome::Fresh => {
                    let reply = Reply::Integer(i64::try_from(seq).unwrap());
                    sessions.record_client(KEY, number, &reply, now_ms, &limits);
                }
                Outcome::Repeat => sessions.touch_client(KEY, now_ms),
                Outcome::Refused(_) => {}
            }
            prop_assert_eq!(outcome, model.send(seq, acknowledged, checksum, now_ms));
        }
        sessions.close_client(KEY);
        let rest = (sessions.digest(), sessions.next_deadline_ms(), sessions.clients());
        prop_assert_eq!(rest, (0, None, 0));
    }
}

#[test]
fn a_gateways_commands_run_without_gaps() {
    let limits = StateLimits::default();
    let node = NodeId::new(1).unwrap();
    let mut sessions = Sessions::default();
    sessions.open_gateway(KEY, (node, 7, 1), 0, &limits);
    assert_eq!(sessions.admit_gateway(KEY, Seq(2)), GatewayAdmission::Gap);
    assert_eq!(sessions.admit_gateway(KEY, Seq(1)), GatewayAdmission::Fresh);
    sessions.record_gateway(KEY, Seq(1), 2);
    assert_eq!(sessions.admit_gateway(KEY, Seq(2)), GatewayAdmission::Repeat);
    assert_eq!(sessions.admit_gateway(KEY, Seq(3)), GatewayAdmission::Fresh);
    assert_eq!(sessions.gateway_last(KEY), Some(Seq(2)));
}

#[test]
fn opening_a_gateway_closes_the_previous_session_of_that_server() {
    let limits = StateLimits::default();
    let node = NodeId::new(1).unwrap();
    let mut sessions = Sessions::default();
    sessions.open_gateway(KEY, (node, 7, 1), 0, &limits);
    assert!(sessions.is_opened(node, 7, 1) && !sessions.is_opened(node, 7, 2));
    let next = SessionKey { index: 6, ordinal: 0 };
    sessions.open_gateway(next, (node, 8, 1), 0, &limits);
    assert!(!sessions.gateways.contains_key(&KEY) && sessions.gateways.contains_key(&next));
    assert!(!sessions.is_gateway_alive(next, limits.gateway_ttl_ms));
    sessions.expire(limits.gateway_ttl_ms, 1);
    assert_eq!((sessions.digest(), sessions.next_deadline_ms()), (0, None));
}

#[test]
fn a_new_session_is_refused_at_the_limit_and_none_is_evicted() {
    let limits = StateLimits { sessions_max: 1, ..StateLimits::default() };
    let mut sessions = Sessions::default();
    sessions.open_client(KEY, (&owner(), None), 0, &limits).unwrap();
    let refused = sessions.open_client(SessionKey { index: 6, ordinal: 0 }, (&owner(), None), 0, &limits);
    assert_eq!(refused, Err(ReplyError::SessionsFull { limit: 1 }));
    assert_eq!(sessions.clients(), 1);
}

/// Without a limit for the TTL, clients that never come back could fill the table forever.
#[test]
fn a_session_cannot_live_longer_than_the_limit() {
    let limits = StateLimits { session_ttl_ms_max: 2_000, ..StateLimits::default() };
    let mut sessions = Sessions::default();
    let refused = sessions.open_client(KEY, (&owner(), Some(2_001)), 0, &limits);
    assert_eq!(refused, Err(ReplyError::TtlTooLong { ttl_ms: 2_001, limit_ms: 2_000 }));
    assert_eq!((sessions.clients(), sessions.next_deadline_ms()), (0, None));
    sessions.open_client(KEY, (&owner(), Some(2_000)), 0, &limits).unwrap();
    assert_eq!(sessions.next_deadline_ms(), Some(2_000));
}
