//! The encoding of the messages about membership and identity, without the frame around them. Numbers in
//! brackets are sizes in bytes. A *boot* is one start of a process on a data directory, and has a number and
//! a random nonce.
//!
//! | kind | message | fields |
//! |---|---|---|
//! | 48 | founding | number of members (4), each: id (8), incarnation (8) |
//! | 49 | founded | as 48 |
//! | 50 | refused | incarnation of the recipient (8), known incarnation (8) |
//! | 51 | founding, restored | origin (40: cluster id, term, index, digest), then as 48 |
//! | 52 | outdated | boot of the recipient (16), known boot (16) |
//! | 53 | started | |
//! | 54 | announce | id (8), incarnation (8), length of the address (1), the address |
//! | 55 | welcome | incarnation (8), founding members as in 48 |
//! | 56 | unknown | incarnation (8) |
//! | 57 | removed | incarnation (8), index of the membership (8) |
//! | 58 | introduce | |
//! | 59 | introduction | number of nonces (4), each (8) |

use bytes::{BufMut, BytesMut};
use quorate_raft::{Index, NodeId};
use quorate_storage::identity::NONCES_MAX;
use quorate_storage::{Boot, Incarnation, Origin};

use super::parse_node;
use crate::bytes_read::{Malformed, Reader};

/// The most members in a list.
const MEMBERS_MAX: usize = 64;

const FOUNDING: u8 = 48;
const FOUNDED: u8 = 49;
const REFUSED: u8 = 50;
const FOUNDING_RESTORED: u8 = 51;
const OUTDATED: u8 = 52;
const STARTED: u8 = 53;
const ANNOUNCE: u8 = 54;
const WELCOME: u8 = 55;
const UNKNOWN: u8 = 56;
const REMOVED: u8 = 57;
const INTRODUCE: u8 = 58;
const INTRODUCTION: u8 = 59;

/// The messages with which servers found a cluster, join it, and prove their identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IdentityMessage {
    /// The sender wants to found a cluster, and has seen these founding members.
    Founding {
        /// The backup that the sender's directory was restored from.
        origin: Option<Origin>,
        /// Ids and incarnations in ascending order, including the sender.
        seen: Vec<(NodeId, Incarnation)>,
    },
    /// The cluster is already founded.
    Founded {
        /// The founding members in ascending order.
        members: Vec<(NodeId, Incarnation)>,
    },
    /// The sender has started. Its boot is in the head of this message, as in every message.
    Started,
    /// Asks the process at a member's address to introduce itself.
    Introduce,
    /// The answer to [`Self::Introduce`]. It is never sent unasked.
    Introduction {
        /// The nonces of the earlier boots of the sender's directory, the latest first.
        earlier: Vec<u64>,
    },
    /// A server waits to become a member. That server sends this message, and followers pass the message on
    /// to the leader.
    Announce {
        /// The server that waits.
        id: NodeId,
        /// The incarnation of the server's data directory.
        incarnation: Incarnation,
        /// The address at which the server can be reached.
        address: Box<str>,
    },
    /// The recipient is a member with this data directory.
    Welcome {
        /// The recipient's data directory.
        incarnation: Incarnation,
        /// The founding members of the cluster in ascending order. The cluster id is derived from this list.
        founders: Vec<(NodeId, Incarnation)>,
    },
    /// The cluster has no member with the recipient's id.
    Unknown {
        /// The recipient's data directory.
        incarnation: Incarnation,
    },
    /// The recipient is no longer a member.
    Removed {
        /// The recipient's data directory.
        incarnation: Incarnation,
        /// The index of the committed membership that lacks the recipient.
        index: Index,
    },
    /// The recipient runs on an old copy of its data directory.
    Outdated {
        /// The recipient's boot.
        boot: Boot,
        /// A later boot of the same directory.
        known: Boot,
    },
    /// The cluster knows the recipient's id with another data directory.
    Refused {
        /// The recipient's data directory.
        incarnation: Incarnation,
        /// The directory that the cluster knows.
        known: Incarnation,
    },
}

impl IdentityMessage {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        match self {
            Self::Founding { origin: None, seen } => {
                out.put_u8(FOUNDING);
                encode_members(seen, out);
            }
            Self::Founding { origin: Some(origin), seen } => {
                out.put_u8(FOUNDING_RESTORED);
                out.put_slice(&origin.to_bytes());
                encode_members(seen, out);
            }
            Self::Founded { members } => {
                out.put_u8(FOUNDED);
                encode_members(members, out);
            }
            Self::Refused { incarnation, known } => numbers(REFUSED, &[incarnation.0, known.0], out),
            Self::Outdated { boot, known } => {
                numbers(OUTDATED, &[boot.number, boot.nonce, known.number, known.nonce], out);
            }
            Self::Started => out.put_u8(STARTED),
            Self::Introduce => out.put_u8(INTRODUCE),
            Self::Introduction { earlier } => {
                out.put_u8(INTRODUCTION);
                out.put_u32_le(u32::try_from(earlier.len()).expect("at most NONCES_MAX"));
                earlier.iter().for_each(|nonce| out.put_u64_le(*nonce));
            }
            Self::Announce { id, incarnation, address } => {
                numbers(ANNOUNCE, &[id.get(), incarnation.0], out);
                out.put_u8(u8::try_from(address.len()).expect("an address within its limit"));
                out.put_slice(address.as_bytes());
            }
            Self::Welcome { incarnation, founders } => {
                numbers(WELCOME, &[incarnation.0], out);
                encode_members(founders, out);
            }
            Self::Unknown { incarnation } => numbers(UNKNOWN, &[incarnation.0], out),
            Self::Removed { incarnation, index } => numbers(REMOVED, &[incarnation.0, index.0], out),
        }
    }

    /// Bytes of the message's lists and texts.
    pub(super) fn variable_bytes(&self) -> usize {
        match self {
            Self::Introduction { earlier } => earlier.len() * 8,
            Self::Announce { address, .. } => address.len(),
            Self::Founding { seen: members, .. }
            | Self::Founded { members }
            | Self::Welcome { founders: members, .. } => Origin::BYTES + members.len() * 16,
            Self::Refused { .. }
            | Self::Outdated { .. }
            | Self::Unknown { .. }
            | Self::Removed { .. }
            | Self::Started
            | Self::Introduce => 0,
        }
    }

    pub(super) fn parse(kind: u8, reader: &mut Reader) -> Result<Self, Malformed> {
        let message = match kind {
            FOUNDING => Self::Founding { origin: None, seen: parse_members(reader)? },
            FOUNDING_RESTORED => {
                let origin = Some(parse_origin(reader)?);
                Self::Founding { origin, seen: parse_members(reader)? }
            }
            FOUNDED => Self::Founded { members: parse_members(reader)? },
            REFUSED => {
                let (incarnation, known) = (parse_incarnation(reader)?, parse_incarnation(reader)?);
                Self::Refused { incarnation, known }
            }
            OUTDATED => Self::Outdated { boot: parse_boot(reader)?, known: parse_boot(reader)? },
            STARTED => Self::Started,
            INTRODUCE => Self::Introduce,
            INTRODUCTION => {
                let count = reader.u32()? as usize;
                if count > NONCES_MAX {
                    return Err(Malformed("more boots than a data directory remembers"));
                }
                let earlier: Result<Vec<u64>, Malformed> = (0..count).map(|_| reader.u64()).collect();
                Self::Introduction { earlier: earlier? }
            }
            ANNOUNCE => {
                let (id, incarnation) = (parse_node(reader)?, parse_incarnation(reader)?);
                let length = usize::from(reader.u8()?);
                let address = reader.take(length)?;
                let address =
                    std::str::from_utf8(&address).map_err(|_| Malformed("an address that is not text"))?;
                Self::Announce { id, incarnation, address: address.into() }
            }
            WELCOME => {
                let incarnation = parse_incarnation(reader)?;
                Self::Welcome { incarnation, founders: parse_members(reader)? }
            }
            UNKNOWN => Self::Unknown { incarnation: parse_incarnation(reader)? },
            REMOVED => {
                let incarnation = parse_incarnation(reader)?;
                Self::Removed { incarnation, index: Index(reader.u64()?) }
            }
            _ => return Err(Malformed("an unknown kind of message")),
        };
        Ok(message)
    }
}

fn numbers(kind: u8, numbers: &[u64], out: &mut BytesMut) {
    out.put_u8(kind);
    numbers.iter().for_each(|number| out.put_u64_le(*number));
}

pub(super) fn encode_boot(boot: Boot, out: &mut BytesMut) {
    out.put_u64_le(boot.number);
    out.put_u64_le(boot.nonce);
}

fn encode_members(members: &[(NodeId, Incarnation)], out: &mut BytesMut) {
    out.put_u32_le(u32::try_from(members.len()).expect("a cluster is bounded far below 2^32 members"));
    for (id, incarnation) in members {
        out.put_u64_le(id.get());
        out.put_u64_le(incarnation.0);
    }
}

fn parse_incarnation(reader: &mut Reader) -> Result<Incarnation, Malformed> {
    Ok(Incarnation(reader.u64()?))
}

pub(super) fn parse_boot(reader: &mut Reader) -> Result<Boot, Malformed> {
    Ok(Boot { number: reader.u64()?, nonce: reader.u64()? })
}

fn parse_origin(reader: &mut Reader) -> Result<Origin, Malformed> {
    let bytes = reader.take(Origin::BYTES)?;
    let origin = bytes.first_chunk().and_then(Origin::from_bytes);
    origin.ok_or(Malformed("an impossible backup"))
}

fn parse_members(reader: &mut Reader) -> Result<Vec<(NodeId, Incarnation)>, Malformed> {
    let count = reader.u32()? as usize;
    if count > MEMBERS_MAX {
        return Err(Malformed("more members than a cluster can have"));
    }
    let mut members: Vec<(NodeId, Incarnation)> = Vec::new();
    for _ in 0..count {
        let member = (parse_node(reader)?, Incarnation(reader.u64()?));
        if members.last().is_some_and(|(last, _)| *last >= member.0) {
            return Err(Malformed("members out of order"));
        }
        members.push(member);
    }
    Ok(members)
}
