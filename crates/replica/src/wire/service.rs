//! The encoding of the messages with which members serve their clients, without the frame around them.
//! Numbers in brackets are sizes in bytes.
//!
//! | kind | message | fields |
//! |---|---|---|
//! | 32 | forward | items of a batch ([`crate::machine::entry`]), up to the end |
//! | 33 | read index | start (8), counter (8) |
//! | 34 | read index reply | start (8), counter (8), index (8), time in ms (8) |
//! | 35 | fetch snapshot | last position (16), offset (8) |
//! | 36 | snapshot chunk | last position (16), offset (8), length of the snapshot (8), bytes up to the end |
//! | 37 | read index | as 33, then the term (8) |
//! | 40 | check report | position (16), digest (8), 1 = please answer (1) |
//! | 41 | question about a quarantined write | index (8), ordinal (4) |
//! | 42 | answer about a quarantined write | index (8), ordinal (4), then 0 = promised and the index of the members (8), 1 = has run and the position of a snapshot (16), 2 = skipped, 3 = unknown |
//! | 43 | in transit | none |
//! | 44 | disk room | 1 = full (1), free bytes (8), reserve in bytes (8), length of the directory's name (4), the name |
//! | 45 | keys read | hashes (8 each), up to the end |
//! | 46 | server report | JSON, up to the end |
//! | 47 | clients | a message of `quorate-frontend`, up to the end |

use bytes::{BufMut, Bytes, BytesMut};
use quorate_raft::{Index, Position, Term};
use quorate_storage::WritePlace;

use super::{encode_position, parse_flag, parse_position};
use crate::bytes_read::{Malformed, Reader};
use crate::machine::disk_shortage::{parse_room, put_room};

const FORWARD: u8 = 32;
const READ_INDEX: u8 = 33;
const READ_INDEX_REPLY: u8 = 34;
const FETCH_SNAPSHOT: u8 = 35;
const SNAPSHOT_CHUNK: u8 = 36;
const READ_INDEX_IN_TERM: u8 = 37;
const CHECK_REPORT: u8 = 40;
const ASK_HELD: u8 = 41;
const HELD: u8 = 42;
const IN_TRANSIT: u8 = 43;
const DISK_ROOM: u8 = 44;
const KEYS_READ: u8 = 45;
const SERVER_REPORT: u8 = 46;
const CLIENTS: u8 = 47;

/// The kinds of [`HeldAnswer`].
const PROMISED: u8 = 0;
const HAS_RUN: u8 = 1;
const SKIPPED: u8 = 2;
const UNKNOWN: u8 = 3;

/// The size limit of [`ServiceMessage::Clients`].
pub const CLIENTS_BYTES_MAX: usize = 64 << 10;

/// The messages with which members serve their clients: forwarded writes, reads, snapshots and status
/// reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServiceMessage {
    /// Writes from the sender's clients, for the leader's log.
    Forward {
        /// The items of a log entry, encoded by [`crate::machine::entry`].
        items: Bytes,
    },
    /// Asks the leader to confirm a read index.
    ReadIndex {
        /// A random number that identifies the sender's process.
        start: u64,
        /// Counts the requests of that process.
        counter: u64,
        /// The sender's term, with which the leader may need no round of heartbeats. Version 0.5.0 leaves it
        /// out until it has the recipient's greeting.
        term: Option<Term>,
    },
    /// The answer to [`Self::ReadIndex`].
    ReadIndexReply {
        /// As in the request.
        start: u64,
        /// As in the request.
        counter: u64,
        /// Reads may be answered once this index is applied.
        index: Index,
        /// The current time in milliseconds since 1970, as the leader knows it.
        clock_ms: u64,
    },
    /// Asks for a part of a snapshot.
    FetchSnapshot {
        /// The position of the snapshot.
        last: Position,
        /// The first byte of the part.
        offset: u64,
    },
    /// A part of a snapshot file; empty if the snapshot no longer exists. The recipient verifies the whole
    /// file before it uses it.
    SnapshotChunk {
        /// The position of the snapshot.
        last: Position,
        /// The first byte of the part.
        offset: u64,
        /// Bytes of the whole snapshot.
        total: u64,
        /// The content.
        bytes: Bytes,
    },
    /// The digest of the sender's state after a check entry ([`crate::cluster::checks`]).
    CheckReport {
        /// The position of the check entry.
        position: Position,
        /// The digest.
        digest: u64,
        /// The sender lacks the recipient's digest, and asks for it.
        asks: bool,
    },
    /// The sender has quarantined this write, because the write has crashed the sender. Asks the recipient to
    /// promise not to run the write either.
    AskHeld {
        /// The write.
        place: WritePlace,
    },
    /// The answer to [`Self::AskHeld`].
    Held {
        /// The write.
        place: WritePlace,
        /// What the sender knows about the write.
        answer: HeldAnswer,
    },
    /// The sender is receiving a large message from the recipient. A leader also sends this if it needs a
    /// link that such a message occupies.
    InTransit,
    /// The free space on the sender's disk, repeated every second while there is too little.
    DiskRoom(DiskRoom),
    /// The sender's clients have used keys with these hashes, which guides the choice of keys to evict.
    KeysRead {
        /// The hashes of at most `READS_REPORTED_MAX` keys.
        hashes: Vec<u64>,
    },
    /// The sender's status, for operators. The crate `quorate-server` shows the status; the replica ignores
    /// this message.
    ServerReport {
        /// The report, with at most `SERVER_REPORT_BYTES_MAX` bytes.
        json: Bytes,
    },
    /// A message from the sender's frontend to the recipient's frontend (`quorate-frontend`).
    Clients {
        /// The message, with at most `CLIENTS_BYTES_MAX` bytes.
        message: Bytes,
    },
}

/// A server's answer about a write that another server has quarantined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeldAnswer {
    /// The server has shown no effect of the entry to anyone, and will not apply the entry before the group
    /// has decided whether to skip the write. This promise is durable.
    Promised {
        /// The index of the newest membership in the answering server's log.
        members: Index,
    },
    /// The server has applied the entry.
    HasRun {
        /// The server's newest snapshot, which may be older than the entry.
        snapshot: Position,
    },
    /// The group has decided that all servers skip the write.
    Skipped,
    /// The server has not applied the entry since its start, but an earlier process may have.
    Unknown,
}

/// The free space on a server's disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskRoom {
    /// There is too little space for writes that add data.
    pub is_short: bool,
    /// Free bytes.
    pub free_bytes: u64,
    /// Bytes that should be free.
    pub reserve_bytes: u64,
    /// The data directory, shortened by [`crate::machine::disk_shortage::directory_name`].
    pub directory: Box<str>,
}

/// The most uses of keys that a server reports in one message.
pub(crate) const READS_REPORTED_MAX: usize = 256;
/// The size limit of [`ServiceMessage::ServerReport`].
pub const SERVER_REPORT_BYTES_MAX: usize = 16 << 10;

impl ServiceMessage {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        match self {
            Self::Forward { items } => encode_rest(FORWARD, items, out),
            Self::ReadIndex { start, counter, term } => {
                out.put_u8(if term.is_some() { READ_INDEX_IN_TERM } else { READ_INDEX });
                out.put_u64_le(*start);
                out.put_u64_le(*counter);
                term.iter().for_each(|term| out.put_u64_le(term.0));
            }
            Self::ReadIndexReply { start, counter, index, clock_ms } => {
                out.put_u8(READ_INDEX_REPLY);
                out.put_u64_le(*start);
                out.put_u64_le(*counter);
                out.put_u64_le(index.0);
                out.put_u64_le(*clock_ms);
            }
            Self::FetchSnapshot { last, offset } => {
                out.put_u8(FETCH_SNAPSHOT);
                encode_position(*last, out);
                out.put_u64_le(*offset);
            }
            Self::SnapshotChunk { last, offset, total, bytes } => {
                out.put_u8(SNAPSHOT_CHUNK);
                encode_position(*last, out);
                out.put_u64_le(*offset);
                out.put_u64_le(*total);
                out.put_slice(bytes);
            }
            Self::AskHeld { place } => {
                out.put_u8(ASK_HELD);
                put_place(out, *place);
            }
            Self::Held { place, answer } => {
                out.put_u8(HELD);
                put_place(out, *place);
                match answer {
                    HeldAnswer::Promised { members } => {
                        out.put_u8(PROMISED);
                        out.put_u64_le(members.0);
                    }
                    HeldAnswer::HasRun { snapshot } => {
                        out.put_u8(HAS_RUN);
                        encode_position(*snapshot, out);
                    }
                    HeldAnswer::Skipped => out.put_u8(SKIPPED),
                    HeldAnswer::Unknown => out.put_u8(UNKNOWN),
                }
            }
            Self::InTransit => out.put_u8(IN_TRANSIT),
            Self::DiskRoom(DiskRoom { is_short, free_bytes, reserve_bytes, directory }) => {
                out.put_u8(DISK_ROOM);
                out.put_u8(u8::from(*is_short));
                put_room(out, *free_bytes, *reserve_bytes, directory);
            }
            Self::KeysRead { hashes } => {
                out.put_u8(KEYS_READ);
                hashes.iter().for_each(|hash| out.put_u64_le(*hash));
            }
            Self::ServerReport { json } => encode_rest(SERVER_REPORT, json, out),
            Self::CheckReport { position, digest, asks } => {
                out.put_u8(CHECK_REPORT);
                encode_position(*position, out);
                out.put_u64_le(*digest);
                out.put_u8(u8::from(*asks));
            }
            Self::Clients { message } => encode_rest(CLIENTS, message, out),
        }
    }

    /// Bytes of the message's lists, texts and payloads.
    pub(super) fn variable_bytes(&self) -> usize {
        match self {
            Self::Forward { items: bytes }
            | Self::ServerReport { json: bytes }
            | Self::SnapshotChunk { bytes, .. }
            | Self::Clients { message: bytes } => bytes.len(),
            Self::DiskRoom(room) => room.directory.len(),
            Self::KeysRead { hashes } => hashes.len() * 8,
            Self::ReadIndex { .. }
            | Self::ReadIndexReply { .. }
            | Self::FetchSnapshot { .. }
            | Self::AskHeld { .. }
            | Self::Held { .. }
            | Self::InTransit
            | Self::CheckReport { .. } => 0,
        }
    }

    pub(super) fn parse(kind: u8, reader: &mut Reader) -> Result<Self, Malformed> {
        Ok(match kind {
            FORWARD => {
                let rest = reader.rest();
                Self::Forward { items: reader.take(rest)? }
            }
            READ_INDEX => Self::ReadIndex { start: reader.u64()?, counter: reader.u64()?, term: None },
            READ_INDEX_IN_TERM => Self::ReadIndex {
                start: reader.u64()?,
                counter: reader.u64()?,
                term: Some(Term(reader.u64()?)),
            },
            READ_INDEX_REPLY => Self::ReadIndexReply {
                start: reader.u64()?,
                counter: reader.u64()?,
                index: Index(reader.u64()?),
                clock_ms: reader.u64()?,
            },
            FETCH_SNAPSHOT => Self::FetchSnapshot { last: parse_position(reader)?, offset: reader.u64()? },
            SNAPSHOT_CHUNK => {
                let (last, offset, total) = (parse_position(reader)?, reader.u64()?, reader.u64()?);
                let rest = reader.rest();
                Self::SnapshotChunk { last, offset, total, bytes: reader.take(rest)? }
            }
            IN_TRANSIT => Self::InTransit,
            DISK_ROOM => {
                let is_short = parse_flag(reader)?;
                let (free_bytes, reserve_bytes, directory) = parse_room(reader)?;
                Self::DiskRoom(DiskRoom { is_short, free_bytes, reserve_bytes, directory })
            }
            KEYS_READ => {
                let count = reader.rest() / 8;
                if count > READS_REPORTED_MAX {
                    return Err(Malformed("a report of too many reads"));
                }
                Self::KeysRead { hashes: (0..count).map(|_| reader.u64()).collect::<Result<_, _>>()? }
            }
            SERVER_REPORT => {
                let rest = reader.rest();
                if rest > SERVER_REPORT_BYTES_MAX {
                    return Err(Malformed("a server report that is too long"));
                }
                Self::ServerReport { json: reader.take(rest)? }
            }
            ASK_HELD => Self::AskHeld { place: parse_place(reader)? },
            HELD => {
                let place = parse_place(reader)?;
                let answer = match reader.u8()? {
                    PROMISED => HeldAnswer::Promised { members: Index(reader.u64()?) },
                    HAS_RUN => HeldAnswer::HasRun { snapshot: parse_position(reader)? },
                    SKIPPED => HeldAnswer::Skipped,
                    UNKNOWN => HeldAnswer::Unknown,
                    _ => return Err(Malformed("an unknown answer about a write")),
                };
                Self::Held { place, answer }
            }
            CHECK_REPORT => Self::CheckReport {
                position: parse_position(reader)?,
                digest: reader.u64()?,
                asks: parse_flag(reader)?,
            },
            CLIENTS if reader.rest() <= CLIENTS_BYTES_MAX => {
                let rest = reader.rest();
                Self::Clients { message: reader.take(rest)? }
            }
            _ => return Err(Malformed("an unknown kind of message")),
        })
    }
}

fn put_place(out: &mut BytesMut, place: WritePlace) {
    out.put_u64_le(place.index.0);
    out.put_u32_le(place.ordinal);
}

fn parse_place(reader: &mut Reader) -> Result<WritePlace, Malformed> {
    let place = WritePlace { index: Index(reader.u64()?), ordinal: reader.u32()? };
    if place.index == Index::ZERO || place.ordinal == 0 {
        return Err(Malformed("a write without a place"));
    }
    Ok(place)
}

/// Encodes a message whose only field is a byte string that extends to the end of the frame.
fn encode_rest(kind: u8, bytes: &[u8], out: &mut BytesMut) {
    out.put_u8(kind);
    out.put_slice(bytes);
}
