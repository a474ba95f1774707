//! Encodes a snapshot of the state machine, block by block. The layout is in `snapshot.rs`, and `parser.rs`
//! decodes it.
//!
//! # One flag, two encodings
//!
//! The flag `HAS_IMPORT` in the head announces a byte string. No tag says what that string contains. The
//! decoder decides by the snapshot's format level, which comes earlier in the head:
//!
//! | format level | content if `HAS_IMPORT` is set | encoder | decoder |
//! |---|---|---|---|
//! | below `LEVEL_OF_MIGRATIONS` (11) | the one open import | `Import::to_bytes` | `Cursor::import` |
//! | from `LEVEL_OF_MIGRATIONS` on | all migrations | `Migrations::to_bytes` | `Cursor::moves` |
//!
//! The encoder does not look at the format level: it writes the import if there is one, and otherwise the
//! migrations. That is correct only because the state never holds the kind that does not belong to its format
//! level. `Machine::begin_migrations` converts an open import when the level rises, and
//! `Machine::join_import` refuses from then on. If that invariant breaks, the snapshot is written without an
//! error, but cannot be loaded.
//!
//! # Other fields that depend on the state
//!
//! | field | present if | announced by |
//! |---|---|---|
//! | user of each client session | the users have ever changed | `HAS_USERS` |
//! | last final refusal of each client session | level ≥ `LEVEL_OF_EXTENDED_SESSIONS` | only the level |
//! | mark of the archive | level ≥ `LEVEL_OF_ARCHIVES` | only the level |
//! | limits of the databases | a database has a limit or a policy | `HAS_DATABASE_LIMITS` |
//! | last changes | level ≥ `LEVEL_OF_RELEASE` | `HAS_CHANGES` |
//!
//! The format level is also passed to the encoding of the scripts. All eight bits of the first flag byte are
//! taken, so a further field needs a bit of the byte after the mark of the archive.

use std::sync::Arc;
use std::vec;

use bytes::{BufMut, Bytes, BytesMut};

use quorate_keyspace::history::Chunk;
use quorate_keyspace::indexes::EntriesSnapshot;
use quorate_keyspace::levels::{LEVEL_FIRST, LEVEL_OF_ARCHIVES, LEVEL_OF_RELEASE};
use quorate_keyspace::load::DatabaseHead;

use super::key_walk::KeyWalk;
use super::{
    HAS_BACKUP_RECORDS, HAS_CHANGES, HAS_DATABASE_LIMITS, HAS_GROUP, HAS_IMPORT, HAS_INDEXES, HAS_LEVEL,
    HAS_LIMITS, HAS_MEMBERSHIP, HAS_SCRIPTS, HAS_USERS, HAS_VERSION_OF_LIMITS, IS_ARCHIVE_INHERITED,
    LINEAGE_FOLLOWS, MACHINE_SNAPSHOT_FORMAT, MachineSnapshot, have_refusals,
};
use crate::command::SessionKey;
use crate::machine::backup_records::BackupRecords;
use crate::machine::clients::{Client, ClientTable};
use crate::machine::entry::StateLimits;
use crate::machine::import::Import;
use crate::machine::replies::Recorded;
use crate::machine::session::GatewaySession;

/// The blocks of a snapshot. No block is empty.
pub struct Blocks {
    buffer: BytesMut,
    block_bytes: usize,
    clients: Walk<Arc<ClientTable>>,
    databases: Walk<DatabaseHead>,
    changes: Walk<Arc<Chunk>>,
    marks: Walk<EntriesSnapshot>,
    keys: KeyWalk,
}

impl Blocks {
    pub(crate) fn new(snapshot: MachineSnapshot, block_bytes: usize) -> Self {
        let mut buffer = BytesMut::new();
        put_head(&mut buffer, &snapshot);
        for (key, gateway) in &snapshot.gateways {
            put_gateway(&mut buffer, *key, gateway);
        }
        let put = match (snapshot.users.changes() > 0, have_refusals(snapshot.level)) {
            (true, true) => put_clients::<true, true>,
            (true, false) => put_clients::<true, false>,
            (false, true) => put_clients::<false, true>,
            (false, false) => put_clients::<false, false>,
        };
        let clients = Walk::new(snapshot.clients.into_tables(), put);
        let databases = Walk::new(snapshot.keyspace.heads, put_database);
        let changes = if has_changes(snapshot.level) { snapshot.keyspace.changes } else { Vec::new() };
        let changes = Walk::new(changes, put_changes);
        let marks = Walk::new(snapshot.keyspace.entries, put_marks);
        let keys = KeyWalk::new(snapshot.keyspace.key_tables);
        Self { buffer, block_bytes, clients, databases, changes, marks, keys }
    }
}

impl Iterator for Blocks {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        if self.buffer.len() < self.block_bytes {
            // While the previous block is in use, the buffer would otherwise grow in many steps.
            self.buffer.reserve(self.block_bytes + self.block_bytes / 8);
        }
        self.clients.fill(&mut self.buffer, self.block_bytes);
        self.databases.fill(&mut self.buffer, self.block_bytes);
        self.changes.fill(&mut self.buffer, self.block_bytes);
        self.marks.fill(&mut self.buffer, self.block_bytes);
        self.keys.fill(&mut self.buffer, self.block_bytes);
        let length = self.block_bytes.min(self.buffer.len());
        (length > 0).then(|| self.buffer.split_to(length).freeze())
    }
}

/// Encodes the records of a list of tables, such as those of the sessions. Can stop after any record and
/// continue there.
struct Walk<S> {
    key_tables: vec::IntoIter<S>,
    current: Option<S>,
    /// How many records of the current table are encoded.
    done: usize,
    /// Encodes the records of a table. The arguments are the table, the number of records to skip, the
    /// buffer, and the size of the buffer at which to stop. Returns the number of encoded records.
    put: fn(&S, usize, &mut BytesMut, usize) -> usize,
}

impl<S> Walk<S> {
    fn new(key_tables: Vec<S>, put: fn(&S, usize, &mut BytesMut, usize) -> usize) -> Self {
        Self { key_tables: key_tables.into_iter(), current: None, done: 0, put }
    }

    /// Encodes records until the buffer has `enough` bytes or no records are left.
    fn fill(&mut self, out: &mut BytesMut, enough: usize) {
        while out.len() < enough {
            let Some(key_table) = self.current.take().or_else(|| self.key_tables.next()) else { return };
            self.done += (self.put)(&key_table, self.done, out, enough);
            if out.len() < enough {
                self.done = 0;
            } else {
                self.current = Some(key_table);
            }
        }
    }
}

fn put_clients<const HAVE_OWNERS: bool, const HAVE_REFUSALS: bool>(
    key_table: &Arc<ClientTable>,
    skip: usize,
    out: &mut BytesMut,
    enough: usize,
) -> usize {
    let mut count = 0;
    for (key, client) in key_table.iter().skip(skip) {
        put_key(out, *key);
        if HAVE_OWNERS {
            let owner = client.owner.as_ref().map_or(&[][..], |owner| &owner.0);
            put_number(out, owner.len() as u64);
            out.put_slice(owner);
        }
        put_client(out, client, HAVE_REFUSALS);
        count += 1;
        if out.len() >= enough {
            break;
        }
    }
    count
}

/// Encodes the head of a database, which is a single record.
fn put_database(head: &DatabaseHead, skip: usize, out: &mut BytesMut, _: usize) -> usize {
    if skip > 0 {
        return 0;
    }
    out.put_u8(head.number);
    put_number(out, head.emptied);
    put_number(out, head.removed.len() as u64);
    let mut before = 0;
    for (key_table, version) in &head.removed {
        put_number(out, u64::from(key_table - before));
        put_number(out, *version);
        before = *key_table;
    }
    1
}

/// Whether a snapshot of this format level contains the last changes of the change feed. At lower format
/// levels they are left out, so that older versions can read the snapshot.
fn has_changes(level: u16) -> bool {
    level >= LEVEL_OF_RELEASE
}

fn put_changes(changes: &Arc<Chunk>, skip: usize, out: &mut BytesMut, _: usize) -> usize {
    if skip > 0 {
        return 0;
    }
    let mut bytes = Vec::new();
    changes.encode(&mut bytes);
    put_number(out, bytes.len() as u64);
    out.put_slice(&bytes);
    1
}

fn put_marks(entries: &EntriesSnapshot, skip: usize, out: &mut BytesMut, enough: usize) -> usize {
    let mut count = 0;
    for mark in entries.marks(skip) {
        out.put_slice(&mark.0);
        count += 1;
        if out.len() >= enough {
            break;
        }
    }
    count
}

fn put_head(out: &mut BytesMut, snapshot: &MachineSnapshot) {
    put_number(out, MACHINE_SNAPSHOT_FORMAT);
    out.put_u128_le(snapshot.cluster.get());
    put_number(out, snapshot.position.term.0);
    put_number(out, snapshot.position.index.0);
    out.put_u64_le(snapshot.digest);
    put_number(out, snapshot.now_ms);
    out.put_u64_le(snapshot.keyspace.seed);
    put_number(out, snapshot.keyspace.version);
    let has_limits = if snapshot.limits.is_some() { HAS_LIMITS } else { 0 };
    let has_membership = if snapshot.membership.is_some() { HAS_MEMBERSHIP } else { 0 };
    let has_users = if snapshot.users.changes() > 0 { HAS_USERS } else { 0 };
    let has_level = if snapshot.level > LEVEL_FIRST { HAS_LEVEL } else { 0 };
    let has_scripts = if snapshot.keyspace.scripts.is_empty() { 0 } else { HAS_SCRIPTS };
    let has_changes = if has_changes(snapshot.level) { HAS_CHANGES } else { 0 };
    let import = snapshot.import.as_ref().map(Import::to_bytes);
    let import = import.or_else(|| (!snapshot.moves.is_empty()).then(|| snapshot.moves.to_bytes()));
    let has_import = if import.is_some() { HAS_IMPORT } else { 0 };
    let has_group = if snapshot.placement.is_alone() { 0 } else { HAS_GROUP };
    out.put_u8(
        has_group
            | has_limits
            | has_membership
            | has_users
            | has_level
            | has_scripts
            | has_changes
            | has_import,
    );
    for limit in snapshot.limits.iter().flat_map(StateLimits::fields) {
        put_number(out, limit);
    }
    if let Some(membership) = &snapshot.membership {
        let bytes = membership.to_bytes();
        put_number(out, bytes.len() as u64);
        out.put_slice(&bytes);
    }
    if has_users != 0 {
        let bytes = snapshot.users.to_bytes();
        put_number(out, bytes.len() as u64);
        out.put_slice(&bytes);
    }
    if has_level != 0 {
        put_number(out, u64::from(snapshot.level));
    }
    if has_scripts != 0 {
        let bytes = snapshot.keyspace.scripts.to_bytes(snapshot.level);
        put_number(out, bytes.len() as u64);
        out.put_slice(&bytes);
    }
    if let Some(bytes) = import {
        put_number(out, bytes.len() as u64);
        out.put_slice(&bytes);
    }
    if has_group != 0 {
        put_placement(out, snapshot);
    }
    if snapshot.level >= LEVEL_OF_ARCHIVES {
        put_archive_and_databases(out, snapshot);
    }
    let MachineSnapshot { gateways, clients, keyspace, .. } = snapshot;
    if has_changes != 0 {
        put_number(out, keyspace.changes.len() as u64);
    }
    for count in [gateways.len() as u64, clients.count(), keyspace.heads.len() as u64, keyspace.keys] {
        put_number(out, count);
    }
}

fn put_placement(out: &mut BytesMut, snapshot: &MachineSnapshot) {
    let Some(split_record) = &snapshot.split_record else {
        return out.put_slice(&snapshot.placement.to_bytes());
    };
    let bytes = split_record.to_bytes();
    out.put_slice(&LINEAGE_FOLLOWS);
    put_number(out, bytes.len() as u64);
    out.put_slice(&bytes);
}

fn put_archive_and_databases(out: &mut BytesMut, snapshot: &MachineSnapshot) {
    let MachineSnapshot { archive, backup_records, keyspace, .. } = snapshot;
    put_number(out, archive.stored_ms);
    put_number(out, archive.forgotten_ms);
    let is_inherited = if archive.is_inherited { IS_ARCHIVE_INHERITED } else { 0 };
    let has_limits = if keyspace.limit_table.is_empty() { 0 } else { HAS_DATABASE_LIMITS };
    let has_indexes = if keyspace.indexes.is_empty() { 0 } else { HAS_INDEXES };
    let has_version = if keyspace.limit_table.version == 0 { 0 } else { HAS_VERSION_OF_LIMITS };
    let has_records = if *backup_records == BackupRecords::default() { 0 } else { HAS_BACKUP_RECORDS };
    out.put_u8(is_inherited | has_limits | has_indexes | has_version | has_records);
    if has_limits != 0 {
        out.put_slice(&keyspace.limit_table.to_bytes());
    }
    if has_version != 0 {
        put_number(out, keyspace.limit_table.version);
    }
    if has_indexes != 0 {
        put_number(out, keyspace.indexes.len() as u64);
        out.put_slice(&keyspace.indexes);
    }
    for record in backup_records.iter().filter(|_| has_records != 0) {
        put_number(out, record.time_ms);
        put_number(out, record.age_ms_max);
    }
}

fn put_key(out: &mut BytesMut, key: SessionKey) {
    put_number(out, key.index);
    put_number(out, u64::from(key.ordinal));
}

fn put_gateway(out: &mut BytesMut, key: SessionKey, gateway: &GatewaySession) {
    put_key(out, key);
    put_number(out, gateway.node.get());
    // The nonce is random, so a variable-length encoding would need more than 8 bytes.
    out.put_u64_le(gateway.boot_nonce);
    put_number(out, gateway.opening);
    put_number(out, gateway.deadline_ms);
    put_number(out, gateway.last.0);
}

fn put_client(out: &mut BytesMut, client: &Client, has_refusal: bool) {
    put_number(out, client.ttl_ms);
    put_number(out, client.deadline_ms);
    put_number(out, client.floor.0);
    if has_refusal {
        put_number(out, client.refused.0);
    }
    put_number(out, client.replies.iter().count() as u64);
    let mut before = client.floor;
    for (seq, recorded) in client.replies.iter() {
        put_number(out, seq.0 - before.0);
        put_recorded(out, recorded);
        before = seq;
    }
}

fn put_recorded(out: &mut BytesMut, recorded: &Recorded) {
    out.put_u32_le(recorded.checksum);
    let mut reply = BytesMut::new();
    recorded.reply.encode(&mut reply);
    put_number(out, reply.len() as u64);
    out.put_slice(&reply);
}

pub(super) fn put_number(out: &mut BytesMut, mut number: u64) {
    while number >= 0x80 {
        out.put_u8(number.to_le_bytes()[0] | 0x80);
        number >>= 7;
    }
    out.put_u8(number.to_le_bytes()[0]);
}
