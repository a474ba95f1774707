//! Encodes and decodes an entry of a parent in the log of its child.

use bytes::{BufMut, Bytes, BytesMut};
use quorate_keyspace::view::FULL_DISK;
use quorate_raft::{Entry, Index, Payload, Position, Term};

use crate::bytes_read::{Malformed, Reader};
use crate::machine::entry::{self, EntryPayload, PAYLOAD_FOLLOW, batch_head};

/// An entry of the parent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Followed {
    /// The parent's replicated time when it handed the entry out, which can be long after the entry was made.
    pub clock_ms: u64,
    /// The position in the parent's log.
    pub position: Position,
    /// `None` if the entry concerns only the parent's consensus.
    pub payload: Option<EntryPayload>,
}

/// Encodes the payload with which a child follows this entry of its parent.
pub(crate) fn follow(clock_ms: u64, entry: &Entry) -> Bytes {
    let payload = match &entry.payload {
        // The parent has followed its own parent only before it could be split.
        Payload::Data(payload) if !is_follow(payload) => &payload[..],
        Payload::Data(_) | Payload::Noop | Payload::Membership(_) => &[],
    };
    let mut out = BytesMut::with_capacity(1 + 4 * 8 + payload.len());
    out.put_u8(PAYLOAD_FOLLOW);
    out.put_u64_le(clock_ms);
    // Like a batch with this limit, an entry without a batch leaves the known limit as it is.
    out.put_u64_le(batch_head(payload).map_or(FULL_DISK, |(_, limit)| limit));
    out.put_u64_le(entry.position.term.0);
    out.put_u64_le(entry.position.index.0);
    out.put_slice(payload);
    out.freeze()
}

pub(crate) fn is_follow(payload: &[u8]) -> bool {
    payload.first() == Some(&PAYLOAD_FOLLOW)
}

pub(crate) fn parse(mut reader: Reader) -> Result<Followed, Malformed> {
    let (clock_ms, _limit) = (reader.u64()?, reader.u64()?);
    let position = Position::new(Term(reader.u64()?), Index(reader.u64()?));
    let payload = reader.take(reader.rest())?;
    if is_follow(&payload) {
        return Err(Malformed("a followed entry follows another entry"));
    }
    let payload = if payload.is_empty() { None } else { Some(entry::parse(&payload)?) };
    Ok(Followed { clock_ms, position, payload })
}
