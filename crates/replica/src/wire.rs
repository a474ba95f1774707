//! The messages between servers, and their encoding. This module does no I/O.
//!
//! All numbers are little-endian. A frame is
//!
//! | at | bytes | field |
//! |---|---|---|
//! | 0 | 4 | CRC-32C of all bytes from 4 on |
//! | 4 | 16 | cluster id, 0 = no cluster yet |
//! | 20 | 8 | sender |
//! | 28 | 8 | recipient |
//! | 36 | 8 | sender's incarnation |
//! | 44 | 16 | sender's boot: number (8), nonce (8) |
//! | 60 | 1 | kind of message |
//! | 61 | | its fields |
//!
//! and a message is one of
//!
//! | kind | message | fields |
//! |---|---|---|
//! | 1 | pre-vote | term (8), last position: term (8), index (8) |
//! | 2 | pre-vote reply | term (8), granted (1) |
//! | 3 | vote | term (8), last position (16), 1 = the leader hands over (1) |
//! | 4 | vote reply | term (8), granted (1) |
//! | 5 | append | term (8), commit (8), base position (16), number of entries (4), entries |
//! | 6 | appended | term (8), matched (8) |
//! | 7 | rejected | term (8), base index (8), hint position (16) |
//! | 8 | heartbeat | term (8), round (8), commit (8) |
//! | 9 | heartbeat reply | term (8), round (8), wall clock (8), received (8) |
//! | 10 | install snapshot | term (8), last position (16) |
//! | 11 | timeout now | term (8) |
//! | 12 | heartbeat reply | as 9, then the replicated time in ms (8) |
//! | 32–47 | | forwarded writes, reads, snapshots and other services: `wire/service.rs` |
//! | 48–59 | | membership and identity: `wire/identity.rs` |
//!
//! An entry is its term (8), its kind (1: 0 no-op, 1 data, 2 membership), the length of its payload (4) and
//! the payload. Its index follows from the base position.

use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use quorate_raft::{
    Body, ClockReading, Entry, Index, LogSlice, Membership, Message, NodeId, Payload, Position, Round, Term,
};
use quorate_storage::{Boot, ClusterId, Incarnation};

use crate::bytes_read::{Malformed, Reader};

mod identity;
mod service;

pub use identity::IdentityMessage;
pub(crate) use service::READS_REPORTED_MAX;
pub use service::{CLIENTS_BYTES_MAX, DiskRoom, HeldAnswer, SERVER_REPORT_BYTES_MAX, ServiceMessage};

/// The newest version of the protocol that this code supports. Two servers use the highest version that both
/// support.
pub const PROTOCOL_VERSION: u16 = 10;
/// The oldest version of the protocol that this code supports.
pub const PROTOCOL_VERSION_MIN: u16 = 10;

/// One message between servers. Its head identifies the sender's cluster, data directory and process, so that
/// a server never counts votes or acknowledgements from a wrong cluster, directory or process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerEnvelope {
    /// The sender's cluster, if it belongs to one.
    pub cluster: Option<ClusterId>,
    /// The sender.
    pub from: NodeId,
    /// The recipient.
    pub to: NodeId,
    /// The incarnation of the sender's data directory.
    pub incarnation: Incarnation,
    /// The boot of the sender's process.
    pub boot: Boot,
    /// The content.
    pub message: PeerMessage,
}

/// All messages between servers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerMessage {
    /// Consensus.
    Raft(Message),
    /// Forwarded writes, reads, snapshots and the other messages with which members serve their clients.
    Service(ServiceMessage),
    /// About membership and identity.
    Identity(IdentityMessage),
}

impl From<ServiceMessage> for PeerMessage {
    fn from(message: ServiceMessage) -> Self {
        Self::Service(message)
    }
}

impl From<IdentityMessage> for PeerMessage {
    fn from(message: IdentityMessage) -> Self {
        Self::Identity(message)
    }
}

/// The most bytes of a frame. Larger frames are rejected unread.
pub const PEER_FRAME_BYTES_MAX: usize = 32 << 20;

/// Bytes of a frame before the fields of its message.
const HEAD_BYTES: usize = 61;
/// The most bytes of a message's fields, not counting lists, texts and payloads.
const FIXED_FIELDS_BYTES_MAX: usize = 8 + 8 + 16 + 4;
/// Bytes of an entry besides its payload.
const ENTRY_HEAD_BYTES: usize = 8 + 1 + 4;

const PRE_VOTE: u8 = 1;
const PRE_VOTE_REPLY: u8 = 2;
const VOTE: u8 = 3;
const VOTE_REPLY: u8 = 4;
const APPEND: u8 = 5;
const APPENDED: u8 = 6;
const REJECTED: u8 = 7;
const HEARTBEAT: u8 = 8;
const HEARTBEAT_REPLY: u8 = 9;
const INSTALL_SNAPSHOT: u8 = 10;
const TIMEOUT_NOW: u8 = 11;
const HEARTBEAT_REPLY_WITH_TIME: u8 = 12;
/// The first and the last kind of message in [`service`].
const FORWARD: u8 = 32;
const CLIENTS: u8 = 47;
/// The first and the last kind of message in [`identity`].
const FOUNDING: u8 = 48;
const INTRODUCTION: u8 = 59;

const ENTRY_NOOP: u8 = 0;
const ENTRY_DATA: u8 = 1;
const ENTRY_MEMBERSHIP: u8 = 2;

/// Appends the frame of `envelope` to `out`.
pub fn encode(envelope: &PeerEnvelope, out: &mut BytesMut) {
    let start = out.len();
    out.reserve(HEAD_BYTES + fields_bytes(&envelope.message));
    out.put_u32_le(0);
    out.put_u128_le(envelope.cluster.map_or(0, ClusterId::get));
    out.put_u64_le(envelope.from.get());
    out.put_u64_le(envelope.to.get());
    out.put_u64_le(envelope.incarnation.0);
    identity::encode_boot(envelope.boot, out);
    match &envelope.message {
        PeerMessage::Raft(message) => encode_raft(message, out),
        PeerMessage::Service(message) => message.encode(out),
        PeerMessage::Identity(message) => message.encode(out),
    }
    let checksum = crc32c::crc32c(&out[start + 4..]);
    out[start..start + 4].copy_from_slice(&checksum.to_le_bytes());
}

/// An upper limit for the size of a message's fields.
pub(crate) fn fields_bytes(message: &PeerMessage) -> usize {
    match message {
        PeerMessage::Raft(Message { body: Body::Append { run, .. }, .. }) => {
            let entries = run.entries().iter().map(|entry| ENTRY_HEAD_BYTES + entry.payload.len());
            FIXED_FIELDS_BYTES_MAX + entries.sum::<usize>()
        }
        PeerMessage::Raft(_) => FIXED_FIELDS_BYTES_MAX,
        PeerMessage::Service(message) => FIXED_FIELDS_BYTES_MAX + message.variable_bytes(),
        PeerMessage::Identity(message) => FIXED_FIELDS_BYTES_MAX + message.variable_bytes(),
    }
}

fn encode_raft(message: &Message, out: &mut BytesMut) {
    let kind = match &message.body {
        Body::PreVote { .. } => PRE_VOTE,
        Body::PreVoteReply { .. } => PRE_VOTE_REPLY,
        Body::Vote { .. } => VOTE,
        Body::VoteReply { .. } => VOTE_REPLY,
        Body::Append { .. } => APPEND,
        Body::Appended { .. } => APPENDED,
        Body::Rejected { .. } => REJECTED,
        Body::Heartbeat { .. } => HEARTBEAT,
        Body::HeartbeatReply { clock: ClockReading { replicated: 0, .. }, .. } => HEARTBEAT_REPLY,
        Body::HeartbeatReply { .. } => HEARTBEAT_REPLY_WITH_TIME,
        Body::InstallSnapshot { .. } => INSTALL_SNAPSHOT,
        Body::TimeoutNow => TIMEOUT_NOW,
    };
    out.put_u8(kind);
    out.put_u64_le(message.term.0);
    match &message.body {
        Body::PreVote { last } | Body::InstallSnapshot { last } => encode_position(*last, out),
        Body::Vote { last, is_transfer } => {
            encode_position(*last, out);
            out.put_u8(u8::from(*is_transfer));
        }
        Body::TimeoutNow => {}
        Body::PreVoteReply { granted } | Body::VoteReply { granted } => out.put_u8(u8::from(*granted)),
        Body::Append { run, commit } => {
            out.put_u64_le(commit.0);
            encode_position(run.base(), out);
            out.put_u32_le(
                u32::try_from(run.entries().len()).expect("an append is bounded far below 2^32 entries"),
            );
            for entry in run.entries() {
                encode_entry(entry, out);
            }
        }
        Body::Appended { matched } => out.put_u64_le(matched.0),
        Body::Rejected { base, hint } => {
            out.put_u64_le(base.0);
            encode_position(*hint, out);
        }
        Body::Heartbeat { round, commit } => {
            out.put_u64_le(round.0);
            out.put_u64_le(commit.0);
        }
        Body::HeartbeatReply { round, clock, received } => {
            out.put_u64_le(round.0);
            out.put_u64_le(clock.wall);
            out.put_u64_le(received.0);
            if kind == HEARTBEAT_REPLY_WITH_TIME {
                out.put_u64_le(clock.replicated);
            }
        }
    }
}

fn encode_position(position: Position, out: &mut BytesMut) {
    out.put_u64_le(position.term.0);
    out.put_u64_le(position.index.0);
}

fn encode_entry(entry: &Entry, out: &mut BytesMut) {
    out.put_u64_le(entry.position.term.0);
    match &entry.payload {
        Payload::Noop => {
            out.put_u8(ENTRY_NOOP);
            out.put_u32_le(0);
        }
        Payload::Data(data) => {
            out.put_u8(ENTRY_DATA);
            out.put_u32_le(u32::try_from(data.len()).expect("an entry is bounded far below 4 GiB"));
            out.put_slice(data);
        }
        Payload::Membership(membership) => {
            let bytes = membership.to_bytes();
            out.put_u8(ENTRY_MEMBERSHIP);
            out.put_u32_le(u32::try_from(bytes.len()).expect("a membership is bounded far below 4 GiB"));
            out.put_slice(&bytes);
        }
    }
}

/// Decodes one frame. The decoded log entries share the memory of the frame.
///
/// # Errors
/// If the bytes are malformed. No input can cause a panic, or an allocation beyond a small multiple of its
/// length.
pub fn decode(frame: &Bytes) -> Result<PeerEnvelope, Malformed> {
    let mut reader = Reader::new(frame.clone());
    if reader.u32()? != crc32c::crc32c(&frame[4..]) {
        return Err(Malformed("a checksum does not match"));
    }
    let cluster = ClusterId::new(reader.u128()?);
    let from = parse_node(&mut reader)?;
    let to = parse_node(&mut reader)?;
    let incarnation = Incarnation(reader.u64()?);
    let boot = identity::parse_boot(&mut reader)?;
    let message = match reader.u8()? {
        kind @ FORWARD..=CLIENTS => PeerMessage::Service(ServiceMessage::parse(kind, &mut reader)?),
        kind @ FOUNDING..=INTRODUCTION => PeerMessage::Identity(IdentityMessage::parse(kind, &mut reader)?),
        kind => PeerMessage::Raft(parse_raft(kind, &mut reader)?),
    };
    reader.end()?;
    Ok(PeerEnvelope { cluster, from, to, incarnation, boot, message })
}

fn parse_raft(kind: u8, reader: &mut Reader) -> Result<Message, Malformed> {
    let term = Term(reader.u64()?);
    let body = match kind {
        PRE_VOTE => Body::PreVote { last: parse_position(reader)? },
        PRE_VOTE_REPLY => Body::PreVoteReply { granted: parse_flag(reader)? },
        VOTE => {
            let last = parse_position(reader)?;
            Body::Vote { last, is_transfer: parse_flag(reader)? }
        }
        VOTE_REPLY => Body::VoteReply { granted: parse_flag(reader)? },
        APPEND => {
            let commit = Index(reader.u64()?);
            Body::Append { run: parse_entries(reader)?, commit }
        }
        APPENDED => Body::Appended { matched: Index(reader.u64()?) },
        REJECTED => Body::Rejected { base: Index(reader.u64()?), hint: parse_position(reader)? },
        HEARTBEAT => Body::Heartbeat { round: Round(reader.u64()?), commit: Index(reader.u64()?) },
        HEARTBEAT_REPLY | HEARTBEAT_REPLY_WITH_TIME => {
            let (round, wall, received) = (Round(reader.u64()?), reader.u64()?, Index(reader.u64()?));
            let replicated = if kind == HEARTBEAT_REPLY_WITH_TIME { reader.u64()? } else { 0 };
            Body::HeartbeatReply { round, clock: ClockReading { wall, replicated }, received }
        }
        TIMEOUT_NOW => Body::TimeoutNow,
        INSTALL_SNAPSHOT => Body::InstallSnapshot { last: parse_position(reader)? },
        _ => return Err(Malformed("an unknown kind of message")),
    };
    Ok(Message { term, body })
}

fn parse_entries(reader: &mut Reader) -> Result<LogSlice, Malformed> {
    let base = parse_position(reader)?;
    let count = reader.u32()?;
    let mut entries = Vec::new();
    let mut index = base.index.0;
    for _ in 0..count {
        index = index.checked_add(1).ok_or(Malformed("a log index that is too large"))?;
        let term = Term(reader.u64()?);
        let kind = reader.u8()?;
        let payload = reader.bytes()?;
        let payload = match kind {
            ENTRY_NOOP if payload.is_empty() => Payload::Noop,
            ENTRY_DATA => Payload::Data(payload),
            ENTRY_MEMBERSHIP => {
                let membership = Membership::parse(&payload).map_err(|malformed| Malformed(malformed.0))?;
                Payload::Membership(Arc::new(membership))
            }
            _ => return Err(Malformed("an unknown kind of entry")),
        };
        entries.push(Entry { position: Position::new(term, Index(index)), payload });
    }
    LogSlice::parse(base, entries).map_err(|_| Malformed("entries out of order"))
}

fn parse_node(reader: &mut Reader) -> Result<NodeId, Malformed> {
    NodeId::new(reader.u64()?).ok_or(Malformed("node id 0"))
}

fn parse_position(reader: &mut Reader) -> Result<Position, Malformed> {
    Ok(Position::new(Term(reader.u64()?), Index(reader.u64()?)))
}

fn parse_flag(reader: &mut Reader) -> Result<bool, Malformed> {
    match reader.u8()? {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(Malformed("a flag that is not 0 or 1")),
    }
}
