//! Short descriptions of messages, writes and snapshots for the trace.

use std::fmt;

use quorate_client::Request;
use quorate_keyspace::Value;
use quorate_raft::{Body, ClockReading, Message};
use quorate_replica::replica::DiskWrite;
use quorate_replica::transfer::SnapshotNews;
use quorate_replica::transfer::backup::BackupNews;
use quorate_replica::wire::{IdentityMessage, PeerMessage, ServiceMessage};

pub(crate) struct PeerText<'a>(pub(crate) &'a PeerMessage);

impl PeerText<'_> {
    /// Whether servers send this message again and again.
    pub(crate) fn is_routine(&self) -> bool {
        matches!(
            self.0,
            PeerMessage::Identity(IdentityMessage::Started)
                | PeerMessage::Raft(Message {
                    body: Body::Heartbeat { .. } | Body::HeartbeatReply { .. },
                    ..
                })
        )
    }
}

impl fmt::Display for PeerText<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            PeerMessage::Raft(Message { term, body }) => {
                write!(f, "@{term} {}", BodyText(body))
            }
            PeerMessage::Identity(IdentityMessage::Started) => f.write_str("started"),
            PeerMessage::Identity(IdentityMessage::Introduce) => f.write_str("introduce yourself"),
            PeerMessage::Identity(IdentityMessage::Introduction { .. }) => f.write_str("introduction"),
            PeerMessage::Service(ServiceMessage::Forward { items }) => {
                write!(f, "forward {} bytes", items.len())
            }
            PeerMessage::Service(ServiceMessage::ReadIndex { start, counter, term }) => {
                write!(f, "read index? {start}.{counter}")?;
                term.iter().try_for_each(|term| write!(f, " in {term}"))
            }
            PeerMessage::Service(ServiceMessage::ReadIndexReply { start, counter, index, clock_ms }) => {
                write!(f, "read index {start}.{counter} is {index} at {clock_ms} ms")
            }
            PeerMessage::Service(ServiceMessage::ServerReport { json }) => {
                write!(f, "a server report of {} bytes", json.len())
            }
            PeerMessage::Service(ServiceMessage::InTransit) => f.write_str("in transit"),
            PeerMessage::Service(ServiceMessage::KeysRead { hashes }) => {
                write!(f, "{} keys were read", hashes.len())
            }
            PeerMessage::Service(ServiceMessage::FetchSnapshot { last, offset }) => {
                write!(f, "snapshot {last} from {offset}?")
            }
            PeerMessage::Service(ServiceMessage::SnapshotChunk { last, offset, total, bytes }) => {
                write!(f, "snapshot {last} {offset}+{} of {total}", bytes.len())
            }
            PeerMessage::Service(ServiceMessage::CheckReport { position, digest, asks }) => {
                write!(f, "state at {position} is {digest:016x}{}", if *asks { ", yours?" } else { "" })
            }
            PeerMessage::Service(ServiceMessage::AskHeld { place }) => write!(f, "held {place:?}?"),
            PeerMessage::Service(ServiceMessage::Held { place, answer }) => {
                write!(f, "held {place:?}: {answer:?}")
            }
            PeerMessage::Service(ServiceMessage::DiskRoom(room)) => {
                write!(
                    f,
                    "disk {}, {} bytes free",
                    if room.is_short { "full" } else { "fine" },
                    room.free_bytes
                )
            }
            PeerMessage::Service(ServiceMessage::Clients { message }) => {
                write!(f, "about clients, {} bytes", message.len())
            }
            PeerMessage::Identity(other) => write!(f, "{other:?}"),
        }
    }
}

/// Formats a Raft message.
pub(crate) struct BodyText<'a>(pub(crate) &'a Body);

impl fmt::Display for BodyText<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let answer = |granted: &bool| if *granted { "granted" } else { "refused" };
        match self.0 {
            Body::PreVote { last } => write!(f, "pre-vote? last={last}"),
            Body::PreVoteReply { granted } => write!(f, "pre-vote {}", answer(granted)),
            Body::Vote { last, is_transfer: false } => write!(f, "vote? last={last}"),
            Body::Vote { last, is_transfer: true } => write!(f, "vote for transfer? last={last}"),
            Body::TimeoutNow => f.write_str("start an election now"),
            Body::VoteReply { granted } => write!(f, "vote {}", answer(granted)),
            Body::Append { run, commit } => {
                write!(f, "append {}+{} commit={commit}", run.base(), run.entries().len())
            }
            Body::InstallSnapshot { last } => write!(f, "snapshot up to {last}"),
            Body::Appended { matched } => write!(f, "appended {matched}"),
            Body::Rejected { base, hint } => write!(f, "rejected {base}, hint {hint}"),
            Body::Heartbeat { round, commit } => write!(f, "heartbeat round={} commit={commit}", round.0),
            Body::HeartbeatReply { round, clock, received } => {
                let ClockReading { wall, replicated } = clock;
                write!(
                    f,
                    "heartbeat reply round={} clock={wall} time={replicated} received={received}",
                    round.0
                )
            }
        }
    }
}

/// Formats a Clerk's request. The command of a write is left out, because the trace has shown it at the call.
pub(crate) struct RequestText<'a>(pub(crate) &'a Request);

impl fmt::Display for RequestText<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Request::Once { session, sequence, acknowledged, command: _ } => {
                let session = String::from_utf8_lossy(&session.0);
                // All session names begin with the number of the cluster, which tells the reader nothing.
                let short = session.split_once('-').map_or(session.as_ref(), |(_, short)| short);
                write!(f, "session {short} #{sequence}, has replies up to #{acknowledged}")
            }
            other @ (Request::OpenSession { .. } | Request::CloseSession { .. } | Request::Read(_)) => {
                write!(f, "{other:?}")
            }
        }
    }
}

/// The result of snapshot work.
pub(crate) struct SnapshotText<'a>(pub(crate) &'a SnapshotNews);

impl fmt::Display for SnapshotText<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            SnapshotNews::Taken(position) => write!(f, "snapshot {position} is taken"),
            SnapshotNews::Received { last, bytes } => write!(f, "snapshot {last}: {bytes} bytes received"),
            SnapshotNews::Complete { last, .. } => write!(f, "snapshot {last} is complete"),
            SnapshotNews::Read { to, last, offset, piece } => {
                let bytes = piece.as_ref().map_or(0, |(_, bytes)| bytes.len());
                write!(f, "snapshot {last}: {bytes} bytes from {offset} for {to}")
            }
            SnapshotNews::Damaged { to, last, offset: _, why } => {
                write!(f, "snapshot {last} for {to} is damaged: {why}")
            }
            SnapshotNews::NotTaken { position, why } => write!(f, "snapshot {position} failed: {why}"),
            SnapshotNews::Scrubbed(news) => write!(f, "scrubbed: {news:?}"),
            SnapshotNews::LogRead { load, entries, .. } => match entries {
                Ok(entries) => write!(f, "{} entries read from {} on", entries.len(), load.first),
                Err(damage) => write!(f, "entry {} is not read: {}", load.first, damage.why),
            },
            SnapshotNews::Backup(BackupNews::Read { number, piece, .. }) => {
                let bytes = piece.as_ref().map_or(0, Value::len);
                write!(f, "backup {number}: {bytes} bytes read")
            }
            SnapshotNews::Backup(news) => write!(f, "{news:?}"),
            SnapshotNews::Failed { last, why } => write!(f, "snapshot {last} failed: {why}"),
        }
    }
}

/// The positions of the entries of a write, and the new term and vote.
pub(crate) struct WriteText<'a>(pub(crate) &'a DiskWrite);

impl fmt::Display for WriteText<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let DiskWrite { write, hard_state, entries, .. } = self.0;
        write!(f, "{write}")?;
        if let (Some(first), Some(last)) = (entries.first(), entries.last()) {
            write!(f, " {}..{}", first.position, last.position)?;
        }
        match hard_state {
            None => Ok(()),
            Some(hard_state) => match hard_state.vote {
                Some(vote) => write!(f, " term={} vote={vote}", hard_state.term),
                None => write!(f, " term={}", hard_state.term),
            },
        }
    }
}
