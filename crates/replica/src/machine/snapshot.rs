//! Encodes the state machine at one applied position as a sequence of blocks, and decodes it again. This
//! module uses neither files nor the network. The *last changes* below are the recent writes that the change
//! feed keeps.
//!
//! Creating a [`MachineSnapshot`] takes microseconds, because it shares all data with the state machine. If a
//! key table changes while the snapshot still needs it, the table is copied. Any thread can encode the
//! snapshot.
//!
//! # Format
//!
//! The blocks form one sequence of bytes; a record may continue in the next block. *n* is a variable-length
//! number: seven bits per byte, lowest first, and the eighth bit says that more bytes follow. All other
//! numbers are little-endian. The head:
//!
//! | bytes | field |
//! |---|---|
//! | n | format version: 1 |
//! | 16 | cluster id |
//! | n, n | position: term, index |
//! | 8 | digest of the state |
//! | n | replicated time, in ms since 1970 |
//! | 8 | seed of the key hashes |
//! | n | number of write commands so far |
//! | 1 | sum of: 1 = the limits follow, 2 = the membership follows, 4 = the users follow, 8 = the format level follows, 16 = the scripts follow, 32 = the last changes follow, 64 = an import or the migrations follow, 128 = the group follows |
//! | 8 times n | the limits, in the order of [`StateLimits`]; missing before the founding entry |
//! | n length, bytes | the membership ([`Membership::to_bytes`]); missing while the members are the founding ones |
//! | n length, bytes | the users (`users/snapshot.rs`); missing until the first change |
//! | n | the format level ([`crate::cluster::versions`]); missing while it is 1 |
//! | n length, bytes | the scripts ([`quorate_keyspace::scripts::Scripts::to_bytes`]); missing if there are none |
//! | n length, bytes | below level 11 the open import (`import.rs`), from level 11 on all migrations (`migrations/encoding.rs`); missing if there is none |
//! | 1, 1 | the number of this group, and of all groups; missing without sharding. Since level 13, 0 and 0 say that the next field has both |
//! | n length, bytes | the group's part in splits (`splits/encoding.rs`); missing if it has none |
//! | n, n | the times of the archive, in the order of [`ArchiveMark`]; missing below level 12 |
//! | 1 | sum of: 1 = the archive is inherited, 2 = the limits of the databases follow, 4 = the search indexes follow, 8 = the version of the limits follows, 16 = the records of backups follow; missing below level 12 |
//! | 144 | the limits of the databases ([`quorate_keyspace::LimitTable::to_bytes`]); missing if none has any |
//! | n | the version of the limits; missing while it is 0, as it is below level 14 |
//! | n length, bytes | the search indexes (`keyspace/src/databases/indexes/encoding.rs`); missing if there are none |
//! | 4 times n | the time and the maximum age of each of the [`BackupRecords`]; missing while all are 0, as they are below level 14 |
//! | n | number of parts of the last changes; missing below level 9 |
//! | n, n, n, n | number of gateway sessions, client sessions, databases, keys |
//!
//! The head is followed by all gateway sessions, all client sessions with their replies, all databases from
//! which keys were removed, the last changes, the marks of the search indexes, and all keys. The last changes
//! and the marks keep their order. Within each other kind, the records can have any order:
//!
//! | record | fields |
//! |---|---|
//! | gateway session | key: n index, n ordinal; n node id; 8 boot nonce; n opening; n deadline in ms; n last sequence number |
//! | client session | key: n index, n ordinal; n length, name of its user (empty for the default user; missing if the head has no users); n TTL in ms; n deadline in ms; n acknowledged; n last command whose refusal is final (missing below level 10); n number of replies |
//! | its replies, ascending | n sequence minus the previous one (or minus *acknowledged*); 4 checksum of the command; n length, reply ([`quorate_keyspace::Reply::encode`]) |
//! | database | 1 number; n last write command that emptied it; n number of key tables from which keys were removed; for each: n number of the key table minus the previous one, n highest version of a removed key |
//! | changes | n length, a part of the last changes ([`quorate_keyspace::history::Chunk::encode`]) |
//! | mark | 9 for each entry of each index ([`quorate_keyspace::indexes::EntryMark`]); missing below level 14 |
//! | key | 1 number of the database, plus 16 if it expires, plus 32 times the type; n version; n deadline in ms if it expires; n length, key; n length, value |
//!
//! The types are 0 string, 1 hash, 2 set, 3 sorted set, 4 list, 5 stream, and from level 12 on 6 JSON
//! document and 7 Bloom filter. [`quorate_keyspace::Collection`] describes the values of the types 1 to 5.
//! The other values are plain bytes.

mod blocks;
mod cursor;
mod key_walk;
mod load_worker;
mod loader;
mod open_value;
mod parser;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_keyspace::Placement;
use quorate_keyspace::load::KeyspaceSnapshot;
use quorate_raft::{MEMBER_INFO_BYTES_MAX, MEMBERS_MAX, Membership, Position};
use quorate_storage::ClusterId;

pub use blocks::Blocks;
pub use load_worker::LoadWorker;
pub use loader::{LoadError, Loader};
pub use parser::{Keys, SnapshotParser};

use crate::command::SessionKey;
use crate::machine::archive::ArchiveMark;
use crate::machine::backup_records::BackupRecords;
use crate::machine::clients::Clients;
use crate::machine::entry::StateLimits;
use crate::machine::import::Import;
use crate::machine::migrations::Migrations;
use crate::machine::session::GatewaySession;
use crate::machine::splits::SplitRecord;
use crate::machine::users::Users;
use quorate_keyspace::levels::LEVEL_OF_EXTENDED_SESSIONS;

/// The version of the format. The next version must be 3, because binaries from before the first format used
/// 2.
pub const MACHINE_SNAPSHOT_FORMAT: u64 = 1;
const HAS_LIMITS: u8 = 1;
const HAS_MEMBERSHIP: u8 = 2;
const HAS_USERS: u8 = 4;
const HAS_LEVEL: u8 = 8;
const HAS_SCRIPTS: u8 = 16;
const HAS_CHANGES: u8 = 32;
const HAS_IMPORT: u8 = 64;
const HAS_GROUP: u8 = 128;
/// The bits of the second flag byte.
const IS_ARCHIVE_INHERITED: u8 = 1;
const HAS_DATABASE_LIMITS: u8 = 2;
const HAS_INDEXES: u8 = 4;
const HAS_VERSION_OF_LIMITS: u8 = 8;
const HAS_BACKUP_RECORDS: u8 = 16;
/// Takes the place of the encoded placement if the group has a part in splits.
const LINEAGE_FOLLOWS: [u8; 2] = [0, 0];
/// The most bytes of an encoded membership.
const MEMBERSHIP_BYTES_MAX: u64 = 2 * (MEMBERS_MAX * (MEMBER_INFO_BYTES_MAX + 64)) as u64;

/// Added to the number of the database of a key that expires.
const HAS_DEADLINE: u8 = 16;
/// The number of the type begins at this bit of the same byte.
const KIND_SHIFT: u32 = 5;

/// Whether, at this format level, clients' sessions record the last command whose refusal is final.
fn have_refusals(level: u16) -> bool {
    level >= LEVEL_OF_EXTENDED_SESSIONS
}

/// The state of the machine when it had applied everything up to [`MachineSnapshot::position`], and nothing
/// after it.
pub struct MachineSnapshot {
    pub(crate) cluster: ClusterId,
    pub(crate) position: Position,
    pub(crate) digest: u64,
    pub(crate) now_ms: u64,
    pub(crate) limits: Option<StateLimits>,
    pub(crate) membership: Option<Arc<Membership>>,
    pub(crate) users: Arc<Users>,
    pub(crate) level: u16,
    pub(crate) placement: Placement,
    pub(crate) import: Option<Import>,
    pub(crate) moves: Migrations,
    pub(crate) archive: ArchiveMark,
    pub(crate) backup_records: BackupRecords,
    pub(crate) split_record: Option<SplitRecord>,
    pub(crate) gateways: BTreeMap<SessionKey, GatewaySession>,
    pub(crate) clients: Clients,
    pub(crate) keyspace: KeyspaceSnapshot,
}

impl MachineSnapshot {
    /// The cluster to which the state belongs.
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// A lower bound for the size of the encoded snapshot, in bytes.
    pub(crate) fn bytes_min(&self) -> u64 {
        self.keyspace.data_bytes
    }

    /// About the size of the encoded snapshot, in bytes.
    pub fn bytes_expected(&self) -> u64 {
        /// The type, the version, the deadline and two lengths.
        const KEY_HEAD_BYTES: u64 = 12;
        self.bytes_min() + KEY_HEAD_BYTES * self.keyspace.keys
    }

    /// The last applied entry.
    pub fn position(&self) -> Position {
        self.position
    }

    /// The digest of the state ([`crate::Machine::digest`]).
    pub fn digest(&self) -> u64 {
        self.digest
    }

    /// Encodes the state in blocks of [`quorate_storage::snapshot::BLOCK_BYTES_MAX`]. Besides the current
    /// block, only one session is in memory, and no long value. Each encoded key table is released, so later
    /// writes need not copy it.
    pub fn blocks(self) -> Blocks {
        Blocks::new(self, quorate_storage::snapshot::BLOCK_BYTES_MAX)
    }
}

impl std::fmt::Debug for MachineSnapshot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "the state at {}, digest {:016x}", self.position, self.digest)
    }
}
