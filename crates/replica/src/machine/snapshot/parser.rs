//! Reads the blocks of a snapshot in order. Decodes everything except the keys, and finds out where the keys
//! of each block are, so that several [`super::LoadWorker`]s can load them in parallel.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use quorate_keyspace::DATABASES;
use quorate_keyspace::Placement;
use quorate_keyspace::history::Chunk;
use quorate_keyspace::load::{BuiltValue, DatabaseHead};
use quorate_keyspace::scripts::{SCRIPTS_BYTES_MAX, Scripts};
use quorate_raft::{Index, Membership, Position, Term};
use quorate_storage::ClusterId;

use super::cursor::{ArchiveAndDatabases, Cursor, Open, Stop};
use super::load_worker::{self, LoadWorker};
use super::loader::LoadError;
use super::open_value::{Name, OpenValue};
use super::{
    HAS_CHANGES, HAS_GROUP, HAS_IMPORT, HAS_LEVEL, HAS_LIMITS, HAS_MEMBERSHIP, HAS_SCRIPTS, HAS_USERS,
    MACHINE_SNAPSHOT_FORMAT, MEMBERSHIP_BYTES_MAX,
};
use crate::command::{Seq, SessionKey};
use crate::machine::Machine;
use crate::machine::archive::ArchiveMark;
use crate::machine::backup_records::BackupRecords;
use crate::machine::entry::StateLimits;
use crate::machine::import::Import;
use crate::machine::migrations::Migrations;
use crate::machine::session::Sessions;
use crate::machine::splits::SplitRecord;
use crate::machine::users::Users;
use quorate_keyspace::LimitTable;
use quorate_keyspace::indexes::{EntryMark, IndexHeads};
use quorate_keyspace::levels::{LEVEL_FIRST, LEVEL_OF_ARCHIVES, LEVEL_OF_MIGRATIONS};

/// The most bytes of one chunk of the change feed. A chunk ends as soon as it is full, so a larger chunk is
/// malformed.
const CHANGES_BYTES_MAX: u64 = 16 << 20;

/// The positions of the keys in a block. They are complete and within the limits, so a worker need not check
/// them again.
#[derive(Debug, Default)]
pub struct Keys {
    /// The seed of the key hashes.
    pub(super) seed: u64,
    /// The record that began in an earlier block and ends in this one, if there is one.
    pub(super) first: Vec<u8>,
    /// If the record of `first` has a long value, the parser builds the value and puts it here.
    pub(super) built: Option<Box<(Name, BuiltValue)>>,
    /// All other keys: a range of the block.
    pub(super) rest: Range<usize>,
}

/// Decodes the blocks of a snapshot except for their keys, which it only locates. Cannot be used after an
/// error.
pub struct SnapshotParser {
    cluster: ClusterId,
    position: Position,
    /// The first record of the snapshot; `None` until that record is decoded.
    head: Option<Head>,
    gateways: u64,
    clients: u64,
    databases: u64,
    changes: u64,
    keys: u64,
    sessions: Sessions,
    /// A client's session whose replies have not all been decoded.
    client: Option<Open>,
    database_heads: Vec<DatabaseHead>,
    history: Vec<Chunk>,
    blocks: u64,
    /// The beginning of a record that continues in the next block.
    carry: Vec<u8>,
    /// Takes the place of `carry` for a long value.
    value: Option<OpenValue>,
    keeps_items: bool,
}

struct Head {
    digest: u64,
    now_ms: u64,
    seed: u64,
    /// The number of write commands so far.
    version: u64,
    limits: Option<StateLimits>,
    membership: Option<Arc<Membership>>,
    users: Arc<Users>,
    level: u16,
    scripts: Arc<Scripts>,
    import: Option<Import>,
    moves: Migrations,
    placement: Placement,
    split_record: Option<SplitRecord>,
    archive: ArchiveMark,
    backup_records: BackupRecords,
    limit_table: LimitTable,
    indexes: IndexHeads,
}

impl SnapshotParser {
    /// The group whose state this is, as soon as the first record is decoded.
    pub(super) fn placement(&self) -> Option<Placement> {
        self.head.as_ref().map(|head| head.placement)
    }

    /// Expects the state of this cluster at this position.
    pub fn new(cluster: ClusterId, position: Position) -> Self {
        Self {
            cluster,
            position,
            head: None,
            gateways: 0,
            clients: 0,
            databases: 0,
            changes: 0,
            keys: 0,
            sessions: Sessions::default(),
            client: None,
            database_heads: Vec::new(),
            history: Vec::new(),
            blocks: 0,
            carry: Vec::new(),
            value: None,
            keeps_items: true,
        }
    }

    /// Adapts this parser to the worker. If the worker keeps no keys, the parser builds no long
    /// values either.
    #[must_use]
    pub(crate) fn for_worker(self, worker: &LoadWorker) -> Self {
        Self { keeps_items: worker.keeps_keys(), ..self }
    }

    /// Decodes the next block. Its keys must then be given to one of the workers.
    ///
    /// # Errors
    /// If this cannot be the next block of the expected state.
    pub fn block(&mut self, content: &[u8]) -> Result<Keys, LoadError> {
        self.blocks += 1;
        self.take(content).map_err(|stop| match stop {
            Stop::Wrong(what) => LoadError::Malformed { block: self.blocks, what },
            Stop::Error(error) => error,
            Stop::More => unreachable!("incomplete records are kept for the next block"),
        })
    }

    fn take(&mut self, content: &[u8]) -> Result<Keys, Stop> {
        let mut keys = Keys::default();
        let mut at = 0;
        keys.seed = self.head.as_ref().map_or(0, |head| head.seed);
        if !self.carry.is_empty() {
            let (used, first) = if self.has_only_keys() {
                self.complete_key(content)?
            } else {
                (self.complete_record(content)?, Vec::new())
            };
            if !self.carry.is_empty() {
                return Ok(keys);
            }
            (at, keys.first) = (used, first);
        }
        if let Some(open) = &mut self.value {
            at += open.add(&content[at..])?;
            let Some(complete) = self.value.take_if(|open| open.is_complete()) else { return Ok(keys) };
            keys.built = Some(Box::new(complete.finish()?));
            self.keys -= 1;
        }
        at += self.records(&content[at..])?;
        if self.has_only_keys() {
            let used = self.whole_keys(&content[at..])?;
            (keys.rest, at) = (at..at + used, at + used);
            if self.keys == 0 && at < content.len() {
                return Err(Stop::Wrong("bytes are left over"));
            }
        }
        keys.seed = self.head.as_ref().map_or(0, |head| head.seed);
        self.carry.extend_from_slice(&content[at..]);
        Ok(keys)
    }

    fn has_only_keys(&self) -> bool {
        self.head.as_ref().is_some_and(|head| !head.indexes.expects_marks())
            && self.client.is_none()
            && (self.gateways, self.clients, self.databases, self.changes) == (0, 0, 0, 0)
    }

    /// Completes the record that began in an earlier block, if it is not a key, and decodes the records after
    /// it. Returns how many bytes of this block were used. If the record is still incomplete, it is kept.
    fn complete_record(&mut self, content: &[u8]) -> Result<usize, Stop> {
        let had = self.carry.len();
        let mut carry = std::mem::take(&mut self.carry);
        carry.extend_from_slice(content);
        match self.records(&carry)? {
            0 => {
                self.carry = carry;
                Ok(content.len())
            }
            used => Ok(used - had),
        }
    }

    /// Decodes all complete records before the first key. Returns their length.
    fn records(&mut self, bytes: &[u8]) -> Result<usize, Stop> {
        let mut used = 0;
        while used < bytes.len() && !self.has_only_keys() {
            let mut cursor = Cursor { rest: &bytes[used..] };
            match self.record(&mut cursor) {
                Ok(()) => used = bytes.len() - cursor.rest.len(),
                Err(Stop::More) => break,
                Err(stop) => return Err(stop),
            }
        }
        Ok(used)
    }

    /// Completes the key that began in an earlier block, and copies no byte more than needed. Returns how
    /// many bytes of this block were used, and the complete record. Stops as soon as the key turns out to
    /// have a long value.
    fn complete_key(&mut self, content: &[u8]) -> Result<(usize, Vec<u8>), Stop> {
        let limits = self.limits();
        let mut used = 0;
        loop {
            let mut cursor = Cursor { rest: &self.carry };
            match cursor.key_and_value(&limits) {
                Ok(_) => {
                    self.keys -= 1;
                    return Ok((used, std::mem::take(&mut self.carry)));
                }
                Err(Stop::More) if used < content.len() => {
                    let building = (self.head.as_ref().map_or(0, |head| head.seed), self.keeps_items);
                    self.value = OpenValue::begin(&self.carry, (&limits, content.len()), building)?;
                    if self.value.is_some() {
                        self.carry = Vec::new();
                        return Ok((used, Vec::new()));
                    }
                    let more = Cursor::lacks(&self.carry).min(content.len() - used);
                    self.carry.extend_from_slice(&content[used..used + more]);
                    used += more;
                }
                Err(Stop::More) => return Ok((used, Vec::new())),
                Err(stop) => return Err(stop),
            }
        }
    }

    /// Returns the length of all complete keys.
    fn whole_keys(&mut self, bytes: &[u8]) -> Result<usize, Stop> {
        let limits = self.limits();
        let mut cursor = Cursor { rest: bytes };
        let mut used = 0;
        while self.keys > 0 {
            match cursor.key_and_value(&limits) {
                Ok(_) => used = bytes.len() - cursor.rest.len(),
                Err(Stop::More) => break,
                Err(stop) => return Err(stop),
            }
            self.keys -= 1;
        }
        Ok(used)
    }

    /// The limits of the state, or the default limits if the state has none. The default is only a
    /// placeholder, because a state without limits has no records to check.
    fn limits(&self) -> StateLimits {
        self.head.as_ref().and_then(|head| Some(head.limits?.at_level(head.level))).unwrap_or_default()
    }

    #[cfg(test)]
    pub(super) fn carried(&self) -> usize {
        self.carry.capacity()
    }

    /// Assembles the state machine from the loaded keys. Call this after the last block.
    ///
    /// # Errors
    /// If a block is missing, or the digest is wrong.
    pub fn finish(self, workers: Vec<LoadWorker>) -> Result<Machine, LoadError> {
        let is_complete = self.carry.is_empty() && self.has_only_keys() && self.keys == 0;
        let Some(head) = self.head.filter(|_| is_complete) else {
            return Err(LoadError::Malformed {
                block: self.blocks,
                what: "the snapshot ends here, but more blocks should follow",
            });
        };
        let numbers = (head.seed, head.version, head.now_ms);
        let has_keys = workers.iter().all(LoadWorker::keeps_keys);
        let keyspace = load_worker::join(workers, numbers, self.database_heads)
            .map_err(|what| LoadError::Malformed { block: self.blocks, what })?;
        let mut machine = Machine::of_parts(
            (self.cluster, self.position),
            (head.limits, head.membership, head.users),
            self.sessions,
            keyspace.with_scripts(head.scripts),
        );
        machine.level = head.level;
        machine.keyspace.set_level(head.level);
        machine.keyspace.set_placement(head.placement);
        if let Some(split_record) = head.split_record {
            machine.set_split_record(split_record);
        }
        machine.set_import(head.import);
        machine.set_migrations(head.moves);
        machine.archive = head.archive;
        machine.backup_records = head.backup_records;
        *machine.keyspace.limit_table_mut() = head.limit_table;
        machine.keyspace.load_indexes(head.indexes, has_keys);
        machine.remember(self.history);
        let (recorded, computed) = (head.digest, machine.digest());
        if recorded == computed { Ok(machine) } else { Err(LoadError::OtherDigest { recorded, computed }) }
    }

    /// Decodes one complete record, or changes nothing.
    fn record(&mut self, cursor: &mut Cursor<'_>) -> Result<(), Stop> {
        if self.head.is_none() {
            return self.read_head(cursor);
        }
        let limits = self.limits();
        if self.gateways > 0 {
            let (key, gateway) = cursor.gateway()?;
            self.check_opened(key)?;
            self.sessions.load_gateway(key, gateway).map_err(Stop::Wrong)?;
            self.gateways -= 1;
        } else if let Some(open) = &mut self.client {
            let seq = Seq(open.last.0.checked_add(cursor.number()?).ok_or(SEQUENCE)?);
            if seq == open.last {
                return Err(SEQUENCE);
            }
            let recorded = cursor.recorded(&limits)?;
            open.client.replies.insert(seq, recorded);
            (open.last, open.replies) = (seq, open.replies - 1);
            self.close_client()?;
        } else if let (0, 0, 0, Some(head)) = (self.clients, self.databases, self.changes, &mut self.head) {
            head.indexes.add_mark(EntryMark(cursor.array()?));
        } else if (self.clients, self.databases) == (0, 0) {
            let bytes = cursor.bytes(CHANGES_BYTES_MAX, "a part of the changes is too large")?;
            self.history.push(Chunk::decode(bytes).ok_or(Stop::Wrong("the changes are malformed"))?);
            self.changes -= 1;
        } else if self.clients == 0 {
            let head = cursor.head()?;
            if self.database_heads.last().is_some_and(|last| last.number >= head.number) {
                return Err(Stop::Wrong("the databases are not in order"));
            }
            self.database_heads.push(head);
            self.databases -= 1;
        } else {
            let have_owners = self.head.as_ref().is_some_and(|head| head.users.changes() > 0);
            let have_refusals = self.head.as_ref().is_some_and(|head| super::have_refusals(head.level));
            let open = cursor.client(have_owners, have_refusals)?;
            self.check_opened(open.key)?;
            self.client = Some(open);
            self.clients -= 1;
            self.close_client()?;
        }
        Ok(())
    }

    /// Checks that an applied entry has opened the session. Otherwise a later entry could open another
    /// session with the same key.
    fn check_opened(&self, key: SessionKey) -> Result<(), Stop> {
        let is_opened = (1..=self.position.index.0).contains(&key.index);
        if is_opened {
            Ok(())
        } else {
            Err(Stop::Wrong("a session was opened by an entry that is not applied yet"))
        }
    }

    /// Reads the format, and the cluster and position of the state.
    fn check_origin(&self, cursor: &mut Cursor<'_>) -> Result<(), Stop> {
        match cursor.number()? {
            MACHINE_SNAPSHOT_FORMAT => {}
            0 => return Err(Stop::Wrong("there is no format 0")),
            found => return Err(Stop::Error(LoadError::NewerFormat { found })),
        }
        let cluster =
            ClusterId::new(u128::from_le_bytes(cursor.array()?)).ok_or(Stop::Wrong("the cluster id is 0"))?;
        let position = Position::new(Term(cursor.number()?), Index(cursor.number()?));
        if (cluster, position) != (self.cluster, self.position) {
            let text = |cluster, position| format!("cluster {cluster} at {position}");
            return Err(Stop::Error(LoadError::Other {
                found: text(cluster, position),
                expected: text(self.cluster, self.position),
            }));
        }
        Ok(())
    }

    fn read_head(&mut self, cursor: &mut Cursor<'_>) -> Result<(), Stop> {
        self.check_origin(cursor)?;
        let digest = u64::from_le_bytes(cursor.array()?);
        let now_ms = cursor.number()?;
        let (seed, version) = (u64::from_le_bytes(cursor.array()?), cursor.number()?);
        let contents = cursor.byte()?;
        let limits = if contents & HAS_LIMITS == 0 { None } else { Some(cursor.limits()?) };
        let mut membership = None;
        if contents & HAS_MEMBERSHIP != 0 {
            let bytes = cursor.bytes(MEMBERSHIP_BYTES_MAX, "the membership is too large")?;
            let parsed = Membership::parse(&Bytes::copy_from_slice(bytes));
            membership = Some(Arc::new(parsed.map_err(|malformed| Stop::Wrong(malformed.0))?));
        }
        let mut users = Arc::default();
        if contents & HAS_USERS != 0 {
            users = Arc::new(cursor.users()?);
        }
        let mut level = LEVEL_FIRST;
        if contents & HAS_LEVEL != 0 {
            let higher = u16::try_from(cursor.number()?).ok().filter(|level| *level > LEVEL_FIRST);
            level = higher.ok_or(Stop::Wrong("there is no such format level"))?;
        }
        let mut scripts = Arc::default();
        if contents & HAS_SCRIPTS != 0 {
            // The accounted memory of scripts exceeds their encoded size, so its limit also bounds the
            // encoding.
            let bytes = cursor.bytes(SCRIPTS_BYTES_MAX, "the scripts are too large")?;
            scripts = Arc::new(Scripts::parse(bytes).ok_or(Stop::Wrong("the scripts are malformed"))?);
        }
        let (import, moves) = match contents & HAS_IMPORT != 0 {
            false => (None, Migrations::default()),
            true if level >= LEVEL_OF_MIGRATIONS => (None, cursor.moves()?),
            true => (Some(cursor.import()?), Migrations::default()),
        };
        let (placement, split_record) =
            if contents & HAS_GROUP == 0 { (Placement::ALONE, None) } else { cursor.placement()? };
        let ArchiveAndDatabases { archive, backup_records, limit_table, indexes } =
            if level < LEVEL_OF_ARCHIVES {
                ArchiveAndDatabases::default()
            } else {
                cursor.archive_and_databases()?
            };
        self.changes = if contents & HAS_CHANGES == 0 { 0 } else { cursor.number()? };
        let (gateways, clients) = (cursor.number()?, cursor.number()?);
        let (databases, keys) = (cursor.number()?, cursor.number()?);
        if limits.is_none() && (gateways, clients, databases, keys) != (0, 0, 0, 0) {
            return Err(Stop::Wrong("there are records although the limits are missing"));
        }
        if databases > DATABASES as u64 {
            return Err(Stop::Wrong("there are too many databases"));
        }
        (self.gateways, self.clients, self.databases, self.keys) = (gateways, clients, databases, keys);
        let head = Head {
            digest,
            now_ms,
            seed,
            version,
            limits,
            membership,
            users,
            level,
            scripts,
            import,
            moves,
            placement,
            split_record,
            archive,
            backup_records,
            limit_table,
            indexes,
        };
        self.head = Some(head);
        Ok(())
    }

    /// Adds the session to the table when all its replies are decoded.
    fn close_client(&mut self) -> Result<(), Stop> {
        match self.client.take_if(|open| open.replies == 0) {
            Some(Open { key, client, .. }) => self.sessions.load_client(key, client).map_err(Stop::Wrong),
            None => Ok(()),
        }
    }
}

const SEQUENCE: Stop = Stop::Wrong("the sequence of a reply is not higher than the previous one");
