//! The layout of log entries, in the log of a server and in an archive of it. All numbers are little-endian:
//!
//! | at | bytes | field |
//! |---|---|---|
//! | 0 | 8, 8 | position: term, index |
//! | 16 | 4 | length of the payload |
//! | 20 | 1 | kind: 1 no-op, 2 data, 3 membership, as [`quorate_raft::Membership::to_bytes`] lays it out |
//! | 21 | 3 | reserved, zeros |
//! | 24 | … | payload |

use std::sync::Arc;

use bytes::Bytes;
use quorate_raft::{ENTRY_OVERHEAD_BYTES, Entry, Index, Membership, Payload, Position, Term};

use crate::fields::{put_u64, u32_at, u64_at};

const NOOP: u8 = 1;
const DATA: u8 = 2;
const MEMBERSHIP: u8 = 3;
const SHAPE: &str = "entries whose length does not fit their content";

/// Appends an entry.
///
/// # Panics
/// If its payload has 4 GiB or more. The limits of the log are far below.
pub fn put(to: &mut Vec<u8>, entry: &Entry) {
    put_position(to, entry.position);
    put_u32(to, entry.payload.len());
    match &entry.payload {
        Payload::Noop => to.extend_from_slice(&[NOOP, 0, 0, 0]),
        Payload::Data(data) => {
            to.extend_from_slice(&[DATA, 0, 0, 0]);
            to.extend_from_slice(data);
        }
        Payload::Membership(membership) => {
            to.extend_from_slice(&[MEMBERSHIP, 0, 0, 0]);
            to.extend_from_slice(&membership.to_bytes());
        }
    }
}

/// Decodes all entries in `rest`.
///
/// # Errors
/// If the bytes do not follow the layout. The error says how.
pub fn parse(mut rest: &[u8]) -> Result<Vec<Entry>, &'static str> {
    let mut entries = Vec::new();
    while !rest.is_empty() {
        let (fixed, data) = rest.split_at_checked(ENTRY_OVERHEAD_BYTES).ok_or(SHAPE)?;
        let (data, after) = data.split_at_checked(u32_at(fixed, 16) as usize).ok_or(SHAPE)?;
        let payload = match fixed[20] {
            NOOP if data.is_empty() => Payload::Noop,
            // A copy, so that an entry does not keep a whole segment in memory.
            DATA => Payload::Data(Bytes::copy_from_slice(data)),
            MEMBERSHIP => {
                let membership = Membership::parse(&Bytes::copy_from_slice(data));
                Payload::Membership(Arc::new(membership.map_err(|malformed| malformed.0)?))
            }
            _ => return Err("an entry of a kind that its format does not have"),
        };
        entries.push(Entry { position: position_at(fixed, 0), payload });
        rest = after;
    }
    Ok(entries)
}

pub(crate) fn put_u32(to: &mut Vec<u8>, number: usize) {
    let number = u32::try_from(number).expect("bounded by the limits of the log");
    to.extend_from_slice(&number.to_le_bytes());
}

pub(crate) fn put_position(to: &mut Vec<u8>, position: Position) {
    put_u64(to, position.term.0);
    put_u64(to, position.index.0);
}

pub(crate) fn position_at(bytes: &[u8], at: usize) -> Position {
    Position::new(Term(u64_at(bytes, at)), Index(u64_at(bytes, at + 8)))
}
