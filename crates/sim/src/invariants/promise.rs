//! A server sends a *promise* (a vote, an acknowledgement or a new term) only after the promise is durable,
//! so that a power loss cannot undo it (Raft paper, figure 2; thesis §3.8).

use quorate_raft::{Body, Message, Position};
use quorate_replica::wire::{PeerEnvelope, PeerMessage};

use super::{Violation, violation};
use crate::checks::ledger::HostLedger;
use crate::world::network::HostIndex;

pub fn check(host: HostIndex, ledger: &HostLedger, envelope: &PeerEnvelope) -> Result<(), Violation> {
    let PeerMessage::Raft(Message { term, body }) = &envelope.message else { return Ok(()) };
    // This request only makes a leader step down. No server with a log can grant it.
    if matches!(body, Body::Vote { last: Position::ZERO, is_transfer: true }) {
        return Ok(());
    }
    let durable = ledger.durable_hard_state;
    let broken = match body {
        Body::VoteReply { granted: true } => {
            let stands = durable.term > *term || durable.term == *term && durable.vote == Some(envelope.to);
            (!stands).then(|| format!("a vote in term {term} for {}", envelope.to))
        }
        Body::Vote { .. } => {
            let stands = durable.term > *term || durable.term == *term && durable.vote == Some(envelope.from);
            (!stands).then(|| format!("a vote for itself in term {term}"))
        }
        Body::Appended { matched } => {
            // The disk must have held the entry at the time of the promise. A later leader may have replaced
            // the entry since then, in a later term.
            let holds = ledger.durable_log.last().index >= *matched || durable.term > *term;
            let stands = durable.term >= *term && holds;
            (!stands).then(|| format!("an acknowledgement up to {matched} in term {term}"))
        }
        // The term in these messages is only proposed; no server needs to have entered it.
        Body::PreVote { .. } | Body::PreVoteReply { granted: true } => None,
        Body::PreVoteReply { granted: false }
        | Body::VoteReply { granted: false }
        | Body::Append { .. }
        | Body::InstallSnapshot { .. }
        | Body::TimeoutNow
        | Body::Rejected { .. }
        | Body::Heartbeat { .. }
        | Body::HeartbeatReply { .. } => {
            (durable.term < *term).then(|| format!("a message in term {term}, which it may forget"))
        }
    };
    let Some(promise) = broken else { return Ok(()) };
    let Position { term: last_term, index } = ledger.durable_log.last();
    let details = format!(
        "n{} sent {promise}; on its disk are term={} vote={:?} last={index}@{last_term}",
        host + 1,
        durable.term,
        durable.vote,
    );
    violation("durable promise", details)
}
