//! Decodes single records of a snapshot and checks each of them.

use std::sync::Arc;

use bytes::Bytes;
use quorate_keyspace::Placement;
use quorate_keyspace::indexes::{INDEX_HEADS_BYTES_MAX, IndexHeads};
use quorate_keyspace::load::DatabaseHead;
use quorate_keyspace::long_strings::string_bytes_max;
use quorate_keyspace::{DATABASES, KEY_TABLES, Kind, LimitTable, Meta, Reply};
use quorate_raft::NodeId;

use super::{
    HAS_BACKUP_RECORDS, HAS_DATABASE_LIMITS, HAS_DEADLINE, HAS_INDEXES, HAS_VERSION_OF_LIMITS,
    IS_ARCHIVE_INHERITED, KIND_SHIFT, LINEAGE_FOLLOWS,
};
use crate::command::{Seq, SessionKey};
use crate::machine::archive::ArchiveMark;
use crate::machine::backup_records::{BackupRecord, BackupRecords};
use crate::machine::clients::{Client, Owner};
use crate::machine::entry::StateLimits;
use crate::machine::import::{IMPORT_BYTES_MAX, Import};
use crate::machine::migrations::{MIGRATIONS_BYTES_MAX, Migrations};
use crate::machine::replies::{Recorded, Replies};
use crate::machine::session::GatewaySession;
use crate::machine::splits::{SPLIT_RECORD_BYTES_MAX, SplitRecord};
use crate::machine::users::{USER_NAME_BYTES_MAX, USERS_BYTES_MAX, Users};

use super::loader::LoadError;

/// Why a record was not decoded.
pub(super) enum Stop {
    /// The record is incomplete: the rest is in the next block.
    More,
    /// The record violates the format.
    Wrong(&'static str),
    Error(LoadError),
}

const KEY_TOO_LARGE: &str = "a key is larger than the limit";
const VALUE_TOO_LARGE: &str = "a value is larger than the limit";
/// The most bytes that the encoding of a stored reply may add to the bytes of its values.
const REPLY_HEADS_BYTES_MAX: u64 = 64;
const REPLY_TOO_LARGE: &str = "a stored reply is larger than the limit";

/// A client's session whose replies have not all been decoded.
pub(super) struct Open {
    pub(super) key: SessionKey,
    pub(super) client: Client,
    /// The sequence number of the last decoded reply, or, before the first reply, the last sequence number
    /// that the client has acknowledged.
    pub(super) last: Seq,
    pub(super) replies: u64,
}

/// A key with everything that belongs to it.
pub(super) struct KeyRecord<'a> {
    pub(super) database: u8,
    /// `None` for a string.
    pub(super) kind: Option<Kind>,
    pub(super) meta: Meta,
    pub(super) key: &'a [u8],
    pub(super) value: &'a [u8],
}

/// What precedes the bytes of a key's value.
pub(super) struct KeyHead<'a> {
    pub(super) database: u8,
    pub(super) kind: Option<Kind>,
    pub(super) meta: Meta,
    pub(super) key: &'a [u8],
    pub(super) value_bytes: usize,
}

/// The bytes that are still to be decoded. Methods return slices of them, not copies.
pub(super) struct Cursor<'a> {
    pub(super) rest: &'a [u8],
}

impl<'a> Cursor<'a> {
    pub(super) fn byte(&mut self) -> Result<u8, Stop> {
        let (&byte, rest) = self.rest.split_first().ok_or(Stop::More)?;
        self.rest = rest;
        Ok(byte)
    }

    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N], Stop> {
        let (array, rest) = self.rest.split_first_chunk().ok_or(Stop::More)?;
        self.rest = rest;
        Ok(*array)
    }

    pub(super) fn number(&mut self) -> Result<u64, Stop> {
        let mut number = 0;
        for shift in (0..64).step_by(7) {
            let byte = self.byte()?;
            let bits = u64::from(byte & 0x7f);
            if bits << shift >> shift != bits {
                return Err(Stop::Wrong("a number has more than 64 bits"));
            }
            number |= bits << shift;
            if byte & 0x80 == 0 {
                return Ok(number);
            }
        }
        Err(Stop::Wrong("a number has more than 64 bits"))
    }

    /// A byte string.
    pub(super) fn bytes(&mut self, bytes_max: u64, too_large: &'static str) -> Result<&'a [u8], Stop> {
        let length = self.number()?;
        if length > bytes_max {
            return Err(Stop::Wrong(too_large));
        }
        let length = usize::try_from(length).map_err(|_| Stop::Wrong(too_large))?;
        let (bytes, rest) = self.rest.split_at_checked(length).ok_or(Stop::More)?;
        self.rest = rest;
        Ok(bytes)
    }

    fn database(number: u8) -> Result<u8, Stop> {
        if usize::from(number) < DATABASES {
            Ok(number)
        } else {
            Err(Stop::Wrong("there is no such database"))
        }
    }

    /// Decodes the head of a database: its number, and the records of removals from it.
    pub(super) fn head(&mut self) -> Result<DatabaseHead, Stop> {
        let number = Self::database(self.byte()?)?;
        let emptied = self.number()?;
        let mut removed = Vec::new();
        let mut last = None;
        for _ in 0..self.number()? {
            let step = self.number()?;
            let key_table = last.map_or(Some(step), |last: u64| last.checked_add(step).filter(|_| step > 0));
            let key_table = key_table.filter(|key_table| *key_table < KEY_TABLES as u64);
            let key_table = key_table.ok_or(Stop::Wrong("the key tables of a database are not in order"))?;
            last = Some(key_table);
            removed.push((key_table as u16, self.number()?));
        }
        Ok(DatabaseHead { number, emptied, removed })
    }

    /// Decodes the fields before the key itself: its database, type, version and deadline.
    fn key_head(&mut self) -> Result<(u8, Option<Kind>, Meta), Stop> {
        let flags = self.byte()?;
        let database = flags & (HAS_DEADLINE - 1);
        let kind = match flags >> KIND_SHIFT {
            0 => None,
            number => Some(Kind::from_number(number).ok_or(Stop::Wrong("a key has an unknown type"))?),
        };
        let version = self.number()?;
        let deadline_ms = if flags & HAS_DEADLINE == 0 { 0 } else { self.number()? };
        Ok((database, kind, Meta { version, deadline_ms }))
    }

    /// Decodes a key, and the length of its value. A collection can have any length.
    #[inline]
    pub(super) fn before_value(&mut self, limits: &StateLimits) -> Result<KeyHead<'a>, Stop> {
        let (database, kind, meta) = self.key_head()?;
        let key = self.bytes(limits.key_bytes_max, KEY_TOO_LARGE)?;
        let string_bytes_max = string_bytes_max(limits.value_bytes_max);
        let is_collection = kind.is_some_and(Kind::is_collection);
        let length = Some(self.number()?).filter(|length| is_collection || *length <= string_bytes_max);
        let value_bytes = length.and_then(|length| usize::try_from(length).ok());
        Ok(KeyHead {
            database,
            kind,
            meta,
            key,
            value_bytes: value_bytes.ok_or(Stop::Wrong(VALUE_TOO_LARGE))?,
        })
    }

    /// Decodes a key and its value.
    pub(super) fn key_and_value(&mut self, limits: &StateLimits) -> Result<KeyRecord<'a>, Stop> {
        let KeyHead { database, kind, meta, key, value_bytes } = self.before_value(limits)?;
        let (value, rest) = self.rest.split_at_checked(value_bytes).ok_or(Stop::More)?;
        self.rest = rest;
        Ok(KeyRecord { database, kind, meta, key, value })
    }

    /// How many bytes are certainly missing from this incomplete key and value.
    pub(super) fn lacks(record: &[u8]) -> usize {
        let mut cursor = Cursor { rest: record };
        let mut lacks = || {
            cursor.key_head().ok()?;
            for _ in ["key", "value"] {
                let length = usize::try_from(cursor.number().ok()?).ok()?;
                match cursor.rest.split_at_checked(length) {
                    Some((_, rest)) => cursor.rest = rest,
                    None => return Some(length - cursor.rest.len()),
                }
            }
            None
        };
        // A number is incomplete. Its next byte may be the last one.
        lacks().unwrap_or(1)
    }

    pub(super) fn key(&mut self) -> Result<SessionKey, Stop> {
        let index = self.number()?;
        let ordinal = u32::try_from(self.number()?)
            .map_err(|_| Stop::Wrong("the ordinal of a session has more than 32 bits"))?;
        Ok(SessionKey { index, ordinal })
    }

    pub(super) fn gateway(&mut self) -> Result<(SessionKey, GatewaySession), Stop> {
        let key = self.key()?;
        let node = NodeId::new(self.number()?).ok_or(Stop::Wrong("a gateway belongs to node 0"))?;
        let gateway = GatewaySession {
            node,
            boot_nonce: u64::from_le_bytes(self.array()?),
            opening: self.number()?,
            deadline_ms: self.number()?,
            last: Seq(self.number()?),
        };
        if gateway.last.0 > u64::MAX / 2 {
            return Err(Stop::Wrong("the last sequence of a gateway is impossibly high"));
        }
        Ok((key, gateway))
    }

    pub(super) fn limits(&mut self) -> Result<StateLimits, Stop> {
        let mut fields = [0; 8];
        for field in &mut fields {
            *field = self.number()?;
        }
        Ok(StateLimits::of_fields(fields))
    }

    pub(super) fn placement(&mut self) -> Result<(Placement, Option<SplitRecord>), Stop> {
        let bytes = self.array()?;
        if bytes != LINEAGE_FOLLOWS {
            return Ok((Placement::of_bytes(bytes).ok_or(Stop::Wrong("there is no such group"))?, None));
        }
        let bytes = self.bytes(SPLIT_RECORD_BYTES_MAX, "the record of splits is too large")?;
        let split_record = SplitRecord::parse(bytes).map_err(|malformed| Stop::Wrong(malformed.0))?;
        Ok((split_record.placement(), Some(split_record)))
    }

    pub(super) fn archive_and_databases(&mut self) -> Result<ArchiveAndDatabases, Stop> {
        let (stored_ms, forgotten_ms, flags) = (self.number()?, self.number()?, self.byte()?);
        let of_databases = HAS_DATABASE_LIMITS | HAS_INDEXES | HAS_VERSION_OF_LIMITS;
        if flags & !(IS_ARCHIVE_INHERITED | HAS_BACKUP_RECORDS | of_databases) != 0 {
            return Err(Stop::Wrong("the archive has an unknown flag"));
        }
        let mut limits = LimitTable::default();
        if flags & HAS_DATABASE_LIMITS != 0 {
            limits =
                LimitTable::parse(&self.array()?).ok_or(Stop::Wrong("a database has an unknown policy"))?;
        }
        if flags & HAS_VERSION_OF_LIMITS != 0 {
            limits.version = self.number()?;
        }
        let mut indexes = IndexHeads::default();
        if flags & HAS_INDEXES != 0 {
            let bytes = self.bytes(INDEX_HEADS_BYTES_MAX, "the search indexes are too large")?;
            indexes = IndexHeads::parse(bytes).ok_or(Stop::Wrong("the search indexes are malformed"))?;
        }
        let is_inherited = flags & IS_ARCHIVE_INHERITED != 0;
        let archive = ArchiveMark { stored_ms, forgotten_ms, is_inherited };
        let mut backup_records = BackupRecords::default();
        for record in backup_records.iter_mut().filter(|_| flags & HAS_BACKUP_RECORDS != 0) {
            *record = BackupRecord { time_ms: self.number()?, age_ms_max: self.number()? };
        }
        Ok(ArchiveAndDatabases { archive, backup_records, limit_table: limits, indexes })
    }

    pub(super) fn import(&mut self) -> Result<Import, Stop> {
        let bytes = self.bytes(IMPORT_BYTES_MAX, "the import is too large")?;
        Import::parse(bytes).map_err(|malformed| Stop::Wrong(malformed.0))
    }

    pub(super) fn users(&mut self) -> Result<Users, Stop> {
        // Each user and each rule also has a few bytes for lengths.
        let bytes = self.bytes(8 * USERS_BYTES_MAX as u64, "the users are too large")?;
        Users::parse(&Bytes::copy_from_slice(bytes)).map_err(|malformed| Stop::Wrong(malformed.0))
    }

    pub(super) fn moves(&mut self) -> Result<Migrations, Stop> {
        let bytes = self.bytes(MIGRATIONS_BYTES_MAX, "the migrations are too large")?;
        Migrations::parse(bytes).map_err(|malformed| Stop::Wrong(malformed.0))
    }

    pub(super) fn client(&mut self, has_owner: bool, has_refusal: bool) -> Result<Open, Stop> {
        let key = self.key()?;
        let owner = match has_owner {
            true => self.bytes(USER_NAME_BYTES_MAX as u64, "the name of a user is too long")?,
            false => &[],
        };
        let owner = (!owner.is_empty()).then(|| Arc::new(Owner(owner.into())));
        let (ttl_ms, deadline_ms) = (self.number()?, self.number()?);
        let floor = Seq(self.number()?);
        let refused = Seq(if has_refusal { self.number()? } else { 0 });
        let client = Client { owner, ttl_ms, deadline_ms, floor, refused, replies: Replies::default() };
        Ok(Open { key, client, last: floor, replies: self.number()? })
    }

    pub(super) fn recorded(&mut self, limits: &StateLimits) -> Result<Recorded, Stop> {
        let checksum = u32::from_le_bytes(self.array()?);
        let bytes =
            self.bytes(limits.reply_bytes_max().saturating_add(REPLY_HEADS_BYTES_MAX), REPLY_TOO_LARGE)?;
        let reply = Reply::decode(bytes).ok_or(Stop::Wrong("a reply has an unknown form"))?;
        Ok(Recorded { checksum, reply })
    }
}

/// The fields that the head has since format level 12.
#[derive(Default)]
pub(super) struct ArchiveAndDatabases {
    pub(super) archive: ArchiveMark,
    pub(super) backup_records: BackupRecords,
    pub(super) limit_table: LimitTable,
    pub(super) indexes: IndexHeads,
}
