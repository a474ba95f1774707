//! Refuses values that no healthy server sends. Connections between servers are authenticated, but faulty
//! memory or a bug in one server must not damage the others: a term, a time or an entry that they accept
//! stays in their data permanently.

use std::collections::BTreeSet;

use quorate_raft::{Body, Message, NodeId, Payload, Term};

use super::Member;
use crate::event::Outbox;
use crate::machine::entry::{self, EntryPayload};
use crate::wire::{PeerMessage, ServiceMessage};

/// The most by which a term may be ahead of this server's term. With an election every 60 ms, such a lead
/// takes eight years, so a server that was away is never locked out.
const TERM_JUMP_MAX: u64 = 1 << 32;
/// The latest time that a clock can show, in milliseconds since 1970: the end of the year 9999.
const TIME_MS_MAX: u64 = 253_402_300_799_999;

/// The kinds of impossible values that were already reported in the log output, with the server that sent
/// them.
pub(super) type Reported = BTreeSet<(NodeId, &'static str)>;

impl Member {
    /// Whether a healthy server can have sent this message. If not, the first such message is logged.
    pub(crate) fn is_plausible(&mut self, from: NodeId, message: &PeerMessage, out: &mut Outbox) -> bool {
        sabotage!(is_plausible());
        let Some(problem) = problem(self.group.node().term(), self.group.level_max, message) else {
            return true;
        };
        if self.reported.insert((from, problem)) {
            out.warn(format!(
                "server {id} sends {problem}. Such messages are ignored. Restart server {id}; if it happens again, check the \
                 memory of its machine",
                id = from.get()
            ));
        }
        false
    }
}

/// The impossible value in a message.
fn problem(own: Term, level_max: u16, message: &PeerMessage) -> Option<&'static str> {
    if let PeerMessage::Service(ServiceMessage::ReadIndexReply { clock_ms, .. }) = message {
        return is_impossible(*clock_ms).then_some(TIME);
    }
    let PeerMessage::Raft(Message { term, body }) = message else { return None };
    if term.0.saturating_sub(own.0) > TERM_JUMP_MAX {
        return Some("an impossible term");
    }
    if let Body::HeartbeatReply { clock, .. } = body {
        return (is_impossible(clock.wall) || is_impossible(clock.replicated)).then_some(TIME);
    }
    let Body::Append { run, .. } = body else { return None };
    run.entries().iter().find_map(|entry| match &entry.payload {
        Payload::Noop | Payload::Membership(_) => None,
        Payload::Data(payload) => match entry::parse(payload) {
            Err(_) => Some("an invalid log entry"),
            Ok(payload) => problem_in(&payload, level_max),
        },
    })
}

fn problem_in(payload: &EntryPayload, level_max: u16) -> Option<&'static str> {
    match payload {
        EntryPayload::Batch { stamp_ms, .. } => is_impossible(*stamp_ms).then_some(TIME),
        EntryPayload::Follow(followed) if is_impossible(followed.clock_ms) => Some(TIME),
        EntryPayload::Follow(followed) => problem_in(followed.payload.as_ref()?, level_max),
        EntryPayload::Founding(_) => None,
        EntryPayload::Level(level) => (*level > level_max).then_some("log entries of a newer binary"),
    }
}

const TIME: &str = "an impossible time";

fn is_impossible(time_ms: u64) -> bool {
    time_ms > TIME_MS_MAX
}
