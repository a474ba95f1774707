//! The encoding of a log entry's content. This module neither proposes nor applies entries.
//!
//! All numbers are little-endian. The payload of an entry is one of
//!
//! | first byte | then |
//! |---|---|
//! | 1, batch | replicated time in ms (8), the leader's memory limit in bytes (8), items to the end |
//! | 2, founding | version (2), the seed of the key hashes (8), the limits of the state, 8 bytes each, in the order of [`StateLimits`]; in version 2, the number of this group (1) and of all groups (1) |
//! | 3, level | the format level at which the cluster works from here on (2), see [`crate::cluster::versions`] |
//! | 4, follow | an entry of the parent, in the log of the child of a split: the parent's replicated time in ms (8), its memory limit in bytes (8), the entry's term (8) and index (8), and its payload if it has one; since format level 13 |
//! | 5, batch | as 1, with the hard limit in bytes (8) before the items; since format level 15 |
//!
//! and an item of a batch is one of
//!
//! | first byte | then |
//! |---|---|
//! | 1, bundle | bytes after this field (4), session index (8), session ordinal (4), attempt (8), acknowledged (8), first sequence (8), number of writes (4), the writes |
//! | 2, open gateway | node id (8), nonce of the process start (8), number of the opening (8) |
//! | 3, check | |
//! | 4, evict | number of the database (1), version (8), length (4), key |
//! | 5 | as 4, by the database's own eviction policy; since format level 13 |
//!
//! The writes of a bundle have ascending sequences without gaps. Each is one of
//!
//! | first byte | then |
//! |---|---|
//! | 1, plain | the command ([`Command::encode`]) |
//! | 16, once | session index (8), ordinal (4), sequence (8), acknowledged (8), the command |
//! | 17, open session | TTL in ms (8), 0 for the default |
//! | 18, close session | session index (8), ordinal (4) |
//! | 19, keep alive | |
//! | 20, refused | the full disk ([`DiskShortage`]), 0 for a plain write, or 1 and for one of a client's session: session index (8), ordinal (4), sequence (8), acknowledged (8), checksum of the command (4) |
//! | 21, discard once | session index (8), ordinal (4), sequence (8), acknowledged (8) |
//! | 22, of a user | length (1) and name of the user, number of changes to users (8), id of the password (8), the write |
//! | 23, set user | 1 if it must be the first change (1), length (4) and name, number of rules (4), length (4) and text of each |
//! | 24, delete users | number of names (4), length (4) and text of each |
//! | 25, skipped | 0 for a plain write, or 1 and a command of a client's session, as in 20 |
//! | 26, extend a client's session | session |
//! | 27 and 28 | as 16 and 21, for a command that a server has numbered |
//! | 29, join an import | session, its number (8), databases (2) |
//! | 30, end an import | its number (8) |
//! | 31, a step of a migration | its kind (1), and its fields (`writes/migrations.rs`) |
//! | 40, note the archive | the replicated time in ms until which everything is stored (8) |
//! | 41, forget the archive | |
//! | 42 and 43 | as 27 and 28, with `follows` (4) after the acknowledged number; since format level 13. A refused or skipped write marks that field with the byte 3 |
//! | 44, routed | the number of splits by which the write was routed (1), then 22 or the write; since format level 13 |
//! | 45, a step of a split | its kind (1), and its fields (`splits/steps.rs`); since format level 13 |
//! | 46, note a backup | the event (1), the replicated time of its data in ms (8), and the maximum age in ms (8; all bits set if it stays); since format level 14 |
//!
//! A write without a user belongs to [`Caller::default`].

use bytes::{BufMut, Bytes, BytesMut};
use quorate_keyspace::{Call, Command};
use quorate_raft::NodeId;

use crate::bytes_read::{Malformed, Reader};
use crate::command::{Seq, SessionKey};
use crate::machine::applications::Application;
use crate::machine::backup_records::BackupNote;
use crate::machine::disk_shortage::{DiskShortage, SHORTAGE_BYTES_MAX};
use crate::machine::migrations::MigrationStep;
use crate::machine::splits::{SplitStep, parent_entry};
use crate::machine::users::{Caller, UserChange};

mod founding;
mod limits;
mod skipped;
mod victim;
mod writes;

pub use crate::machine::splits::parent_entry::Followed;
pub(crate) use crate::machine::splits::parent_entry::{follow, is_follow};
pub use founding::{FoundingEntry, founding};
pub use limits::StateLimits;
pub(crate) use skipped::{amended, describe_write};
pub use skipped::{without, write_at, writes_of};
pub use victim::Victim;
pub(crate) use writes::encode_write_in;
pub use writes::{encode_write, encode_write_of};

const PAYLOAD_BATCH: u8 = 1;
const PAYLOAD_FOUNDING: u8 = 2;
const PAYLOAD_LEVEL: u8 = 3;
pub(super) const PAYLOAD_FOLLOW: u8 = 4;
const PAYLOAD_BATCH_WITH_HARD_LIMIT: u8 = 5;

const ITEM_RUN: u8 = 1;
const ITEM_OPEN_GATEWAY: u8 = 2;
const ITEM_CHECK: u8 = 3;
const ITEM_EVICT: u8 = 4;
const ITEM_EVICT_BY_OWN_POLICY: u8 = 5;
/// Bytes of a bundle between its length field and its first write.
const BUNDLE_HEAD_BYTES: usize = 8 + 4 + 8 + 8 + 8 + 4;
/// Bytes of a bundle besides its writes.
pub(crate) const BUNDLE_OVERHEAD_BYTES: usize = 1 + 4 + BUNDLE_HEAD_BYTES;

/// The most writes for which memory is reserved before they are parsed.
const WRITES_EXPECTED_MAX: usize = 4_096;

/// The decoded payload of an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EntryPayload {
    /// A batch of commands.
    Batch {
        /// The replicated time, as the leader knew it.
        stamp_ms: u64,
        /// The leader's memory limit in bytes; 0 = no limit.
        memory_bytes_max: u64,
        /// The accounted memory above which no write may add bytes.
        hard_bytes_max: Option<u64>,
        /// The items, in order.
        items: Vec<Item>,
    },
    /// The first entry of a cluster.
    Founding(FoundingEntry),
    /// The cluster works at this format level from here on. Ignored if the format level is not higher than
    /// before.
    Level(u16),
    /// An entry of the parent that this child of a split follows.
    Follow(Box<Followed>),
}

/// One item of a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Item {
    /// Commands of one gateway, of ascending sequences without a gap.
    Bundle(Bundle),
    /// A server opens the session of its gateway; its previous session is closed.
    OpenGateway {
        /// The server.
        node: NodeId,
        /// The random number that identifies this start of the server's process.
        boot_nonce: u64,
        /// The number of sessions that the gateway has asked for since that start.
        opening: u64,
    },
    /// Removes a key to free memory.
    Evict(Victim),
    /// Changes nothing. All servers compare their digests after this entry ([`crate::cluster::checks`]).
    Check,
}

/// A bundle of a gateway's commands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bundle {
    /// The gateway's session.
    pub session: SessionKey,
    /// Counts how often the gateway has started to send everything again.
    pub attempt: u64,
    /// The gateway will not ask for a reply up to this sequence number.
    pub acknowledged: Seq,
    /// The sequence of the first write.
    pub first: Seq,
    /// The writes.
    pub writes: Vec<UserWrite>,
}

/// A write and the user who sent it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserWrite {
    /// The user, and the version of the permissions with which the write was checked.
    pub caller: Caller,
    /// What to do.
    pub write: LoggedWrite,
}

/// A write as the log stores it. Its session, if any, belongs to this cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LoggedWrite {
    /// A plain command.
    Plain(Command),
    /// A command under a client's session.
    Once {
        /// The client's session.
        session: SessionKey,
        /// The sequence number of the command.
        seq: Seq,
        /// The highest sequence number whose reply the client has acknowledged.
        acknowledged: Seq,
        /// Whether a server has numbered the command (`SESSION USE`). Then a refusal for lack of memory, disk
        /// space or permission is final, whereas a client that numbers its own commands may retry. Since
        /// format level 10.
        is_counted: bool,
        /// The command runs only after the command whose number is lower by this much: the previous command
        /// of its connection that needs the log. 0 if there is none. Only with `is_counted`, and since format
        /// level 13.
        follows: u32,
        /// The command. With `is_counted`, it can be a read since format level 13.
        command: Command,
    },
    /// Makes sure that a command of a client's session never runs. If it has already run, the answer is its
    /// reply.
    DiscardOnce {
        /// The client's session.
        session: SessionKey,
        /// The number of the command.
        seq: Seq,
        /// The highest sequence number whose reply the client has acknowledged.
        acknowledged: Seq,
        /// Whether a server has numbered the command, as in [`Self::Once`].
        is_counted: bool,
        /// The distance to the previous command, as in [`Self::Once`].
        follows: u32,
    },
    /// Opens a client's session.
    OpenSession {
        /// The session's TTL; `None` for the default.
        ttl_ms: Option<u64>,
    },
    /// Closes a client's session.
    CloseSession {
        /// The session to close.
        session: SessionKey,
    },
    /// Renews the TTL of a client's session while the client waits. Since format level 10.
    ExtendSession {
        /// The session to extend.
        session: SessionKey,
    },
    /// Lets this session write for an import. Since format level 10.
    JoinImport {
        /// The session that joins.
        session: SessionKey,
        /// The number of the import. Any other open import ends, and so do its sessions.
        number: u64,
        /// The databases that only the import can change, one bit for each.
        databases: u16,
    },
    /// Ends the import with this number, and its sessions. Since format level 10.
    EndImport {
        /// The number of the import.
        number: u64,
    },
    /// A step of a migration, or of migrating back. Since format level 11.
    Migration(Box<MigrationStep>),
    /// Creates, changes or deletes users.
    ChangeUsers(UserChange),
    /// Creates a user, and sets the limits of a free database. Since format level 14.
    AddApplication(Box<Application>),
    /// An archiver has reported its progress. Since format level 12.
    NoteArchive {
        /// Everything until this replicated time in ms is stored.
        stored_ms: u64,
    },
    /// The operator has ended the archive on purpose. Since format level 12.
    ForgetArchive,
    /// A tool has stored or verified a complete backup. Since format level 14.
    NoteBackup(BackupNote),
    /// A step in the split of this group. Since format level 13.
    Split(SplitStep),
    /// Does nothing. An idle gateway sends this write to keep its session alive.
    KeepAlive,
    /// Replaces a write that the leader has refused. The write's sequence number is used up and answered with
    /// the refusal, but nothing is executed.
    Refused {
        /// The full disk that caused the refusal.
        shortage: DiskShortage,
        /// Set for a command of a client's session. If an earlier attempt has run, its reply is the answer.
        once: Option<OnceName>,
    },
    /// Replaces a quarantined write that all servers skip ([`quorate_storage::quarantine`]). Never proposed:
    /// the servers replace the write when they apply its entry, and before they send the entry to other
    /// servers.
    Skipped {
        /// Set for a command of a client's session.
        once: Option<OnceName>,
    },
}

impl UserWrite {
    /// The commands that the write runs.
    pub(crate) fn calls(&self) -> &[Call] {
        self.write.calls()
    }
}

/// Identifies a command of a client's session, without the command itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OnceName {
    /// The client's session.
    pub session: SessionKey,
    /// The sequence number of the command.
    pub seq: Seq,
    /// The highest sequence number whose reply the client has acknowledged.
    pub acknowledged: Seq,
    /// Whether a server has numbered the command, as in [`LoggedWrite::Once`].
    pub is_counted: bool,
    /// The distance to the previous command, as in [`LoggedWrite::Once`].
    pub follows: u32,
    /// The checksum of the command ([`checksum_of`]).
    pub checksum: u32,
}

/// The most bytes of a refused plain write.
pub(crate) const REFUSED_PLAIN_BYTES_MAX: usize = 1 + SHORTAGE_BYTES_MAX + 1;

impl LoggedWrite {
    /// The commands that the write runs.
    pub(crate) fn calls(&self) -> &[Call] {
        self.command().map_or(&[], Command::calls)
    }

    /// The client's session to which the write belongs.
    pub(crate) fn session(&self) -> Option<SessionKey> {
        match self {
            Self::Once { session, .. }
            | Self::DiscardOnce { session, .. }
            | Self::CloseSession { session }
            | Self::JoinImport { session, .. }
            | Self::ExtendSession { session } => Some(*session),
            Self::Migration(step) => step.session(),
            Self::Refused { once, .. } | Self::Skipped { once } => once.as_ref().map(|once| once.session),
            Self::Plain(_)
            | Self::OpenSession { .. }
            | Self::EndImport { .. }
            | Self::ChangeUsers(_)
            | Self::AddApplication(_)
            | Self::NoteArchive { .. }
            | Self::ForgetArchive
            | Self::NoteBackup(_)
            | Self::Split(_)
            | Self::KeepAlive => None,
        }
    }

    /// The command that the write runs.
    pub fn command(&self) -> Option<&Command> {
        match self {
            Self::Plain(command) | Self::Once { command, .. } => Some(command),
            Self::DiscardOnce { .. }
            | Self::OpenSession { .. }
            | Self::CloseSession { .. }
            | Self::ExtendSession { .. }
            | Self::JoinImport { .. }
            | Self::EndImport { .. }
            | Self::Migration(_)
            | Self::ChangeUsers(_)
            | Self::AddApplication(_)
            | Self::NoteArchive { .. }
            | Self::ForgetArchive
            | Self::NoteBackup(_)
            | Self::Split(_)
            | Self::KeepAlive
            | Self::Refused { .. }
            | Self::Skipped { .. } => None,
        }
    }

    /// The write that replaces this write if the leader refuses it.
    #[must_use]
    pub(crate) fn refused(&self, shortage: DiskShortage) -> Self {
        Self::Refused { shortage, once: self.once_name() }
    }

    /// Identifies the command, if it belongs to a client's session.
    fn once_name(&self) -> Option<OnceName> {
        match self {
            Self::Once { session, seq, acknowledged, is_counted, follows, command } => Some(OnceName {
                session: *session,
                seq: *seq,
                acknowledged: *acknowledged,
                is_counted: *is_counted,
                follows: *follows,
                checksum: checksum_of(command),
            }),
            Self::Plain(_)
            | Self::DiscardOnce { .. }
            | Self::OpenSession { .. }
            | Self::CloseSession { .. }
            | Self::ExtendSession { .. }
            | Self::JoinImport { .. }
            | Self::EndImport { .. }
            | Self::Migration(_)
            | Self::ChangeUsers(_)
            | Self::AddApplication(_)
            | Self::NoteArchive { .. }
            | Self::ForgetArchive
            | Self::NoteBackup(_)
            | Self::Split(_)
            | Self::KeepAlive
            | Self::Refused { .. }
            | Self::Skipped { .. } => None,
        }
    }
}

/// Encodes the payload of a batch. `items` are encoded items, such as from [`bundle`] and [`open_gateway`].
pub fn batch(stamp_ms: u64, memory_bytes_max: u64, items: &[Bytes]) -> Bytes {
    batch_below(stamp_ms, memory_bytes_max, None, items)
}

/// Like [`batch`], with a hard limit.
pub fn batch_below(
    stamp_ms: u64,
    memory_bytes_max: u64,
    hard_bytes_max: Option<u64>,
    items: &[Bytes],
) -> Bytes {
    let length = 1 + 8 + 8 + 8 + items.iter().map(Bytes::len).sum::<usize>();
    let mut out = BytesMut::with_capacity(length);
    out.put_u8(hard_bytes_max.map_or(PAYLOAD_BATCH, |_| PAYLOAD_BATCH_WITH_HARD_LIMIT));
    out.put_u64_le(stamp_ms);
    out.put_u64_le(memory_bytes_max);
    hard_bytes_max.iter().for_each(|bytes| out.put_u64_le(*bytes));
    for item in items {
        out.put_slice(item);
    }
    out.freeze()
}

/// Encodes the payload that raises the format level.
pub fn level(level: u16) -> Bytes {
    let [low, high] = level.to_le_bytes();
    Bytes::copy_from_slice(&[PAYLOAD_LEVEL, low, high])
}

/// The position of a bundle in its gateway's order.
#[derive(Clone, Copy, Debug)]
pub struct BundleHead {
    /// The gateway's session.
    pub session: SessionKey,
    /// Counts how often the gateway has started to send everything again.
    pub attempt: u64,
    /// The gateway will not ask for a reply up to this sequence number.
    pub acknowledged: Seq,
    /// The sequence of the first write.
    pub first: Seq,
}

/// Encodes a bundle of writes that are encoded already, as [`encode_write`] does.
pub fn bundle<'a>(head: BundleHead, writes: impl Iterator<Item = &'a Bytes> + Clone) -> Bytes {
    let length: usize = writes.clone().map(Bytes::len).sum();
    let mut out = BytesMut::with_capacity(BUNDLE_OVERHEAD_BYTES + length);
    out.put_u8(ITEM_RUN);
    out.put_u32_le(u32::try_from(BUNDLE_HEAD_BYTES + length).expect("a bundle is bounded far below 4 GiB"));
    out.put_u64_le(head.session.index);
    out.put_u32_le(head.session.ordinal);
    out.put_u64_le(head.attempt);
    out.put_u64_le(head.acknowledged.0);
    out.put_u64_le(head.first.0);
    out.put_u32_le(u32::try_from(writes.clone().count()).expect("a bundle is bounded far below 2^32 writes"));
    for write in writes {
        out.put_slice(write);
    }
    out.freeze()
}

/// Encodes the opening of a gateway's session.
pub fn open_gateway(node: NodeId, boot_nonce: u64, opening: u64) -> Bytes {
    let mut out = BytesMut::with_capacity(25);
    out.put_u8(ITEM_OPEN_GATEWAY);
    out.put_u64_le(node.get());
    out.put_u64_le(boot_nonce);
    out.put_u64_le(opening);
    out.freeze()
}

/// Encodes the item that asks the servers to compare their digests.
pub fn check() -> Bytes {
    Bytes::from_static(&[ITEM_CHECK])
}

/// The replicated time and the memory limit in the payload of a batch, or of a followed entry.
pub fn batch_head(payload: &[u8]) -> Option<(u64, u64)> {
    let (kind, rest) = payload.split_first()?;
    let (stamp, rest) = rest
        .split_first_chunk()
        .filter(|_| [PAYLOAD_BATCH, PAYLOAD_BATCH_WITH_HARD_LIMIT, PAYLOAD_FOLLOW].contains(kind))?;
    Some((u64::from_le_bytes(*stamp), u64::from_le_bytes(*rest.first_chunk()?)))
}

/// Decodes a payload, without copying keys or values.
///
/// # Errors
/// If the payload violates the format. Nothing of such an entry may be applied.
pub fn parse(payload: &Bytes) -> Result<EntryPayload, Malformed> {
    let mut reader = Reader::new(payload.clone());
    match reader.u8()? {
        kind @ (PAYLOAD_BATCH | PAYLOAD_BATCH_WITH_HARD_LIMIT) => {
            let (stamp_ms, memory_bytes_max) = (reader.u64()?, reader.u64()?);
            let hard_bytes_max = (kind == PAYLOAD_BATCH_WITH_HARD_LIMIT).then(|| reader.u64()).transpose()?;
            Ok(EntryPayload::Batch {
                stamp_ms,
                memory_bytes_max,
                hard_bytes_max,
                items: parse_items_from(reader)?,
            })
        }
        PAYLOAD_FOUNDING => Ok(EntryPayload::Founding(FoundingEntry::parse(reader)?)),
        PAYLOAD_LEVEL => {
            let level = reader.u16()?;
            reader.end()?;
            Ok(EntryPayload::Level(level))
        }
        PAYLOAD_FOLLOW => Ok(EntryPayload::Follow(Box::new(parent_entry::parse(reader)?))),
        _ => Err(Malformed("an unknown kind of entry")),
    }
}

/// Decodes the items of a batch, as a gateway forwards them.
///
/// # Errors
/// If the items violate the format.
pub fn parse_items(items: &Bytes) -> Result<Vec<Item>, Malformed> {
    parse_items_from(Reader::new(items.clone()))
}

/// Decodes what [`encode_write_of`] has encoded.
pub(crate) fn parse_write(write: &Bytes) -> Result<LoggedWrite, Malformed> {
    Ok(writes::parse(&mut Reader::new(write.clone()), &mut Caller::default())?.write)
}

fn parse_items_from(mut reader: Reader) -> Result<Vec<Item>, Malformed> {
    let mut items = Vec::new();
    while !reader.is_at_end() {
        items.push(match reader.u8()? {
            ITEM_RUN => {
                let length = reader.u32()? as usize;
                Item::Bundle(parse_bundle(Reader::new(reader.take(length)?))?)
            }
            ITEM_OPEN_GATEWAY => Item::OpenGateway {
                node: NodeId::new(reader.u64()?).ok_or(Malformed("a gateway of node 0"))?,
                boot_nonce: reader.u64()?,
                opening: reader.u64()?,
            },
            ITEM_CHECK => Item::Check,
            ITEM_EVICT => Item::Evict(Victim::parse(&mut reader, false)?),
            ITEM_EVICT_BY_OWN_POLICY => Item::Evict(Victim::parse(&mut reader, true)?),
            _ => return Err(Malformed("an unknown kind of item")),
        });
    }
    Ok(items)
}

fn parse_bundle(mut reader: Reader) -> Result<Bundle, Malformed> {
    let session = writes::parse_session(&mut reader)?;
    let attempt = reader.u64()?;
    let acknowledged = Seq(reader.u64()?);
    let first = Seq(reader.u64()?);
    let count = reader.u32()?;
    if first.0 <= acknowledged.0 || first.0.checked_add(u64::from(count)).is_none() {
        return Err(Malformed("a bundle whose sequences are out of range"));
    }
    // The count is untrusted, so it must not decide how much memory is reserved.
    let mut writes = Vec::with_capacity((count as usize).min(WRITES_EXPECTED_MAX));
    let mut caller = Caller::default();
    for _ in 0..count {
        writes.push(writes::parse(&mut reader, &mut caller)?);
    }
    reader.end()?;
    Ok(Bundle { session, attempt, acknowledged, first, writes })
}

/// Distinguishes a command from others with the same sequence number. Never zero, which marks a discarded
/// command.
pub fn checksum_of(command: &Command) -> u32 {
    command.checksum().max(DISCARDED + 1)
}

/// The checksum that sessions store for a command that must never run.
pub(crate) const DISCARDED: u32 = 0;
