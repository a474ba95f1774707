//! The memory limit and the eviction policy of each database.
//!
//! They belong to the number of the database, not to its keys, so a flush leaves them as they are. A limit is
//! a cap, and reserves nothing. Like the limit of the group, it is checked before a command runs, so a
//! database can exceed it by what one command adds.

use super::Keyspace;
use crate::basics::error::CommandError;
use crate::basics::hashing::mix;
use crate::cluster::DATABASES;
use crate::cluster::levels::LEVEL_OF_SETTINGS_VERSIONS;
use crate::cluster::slots::SLOTS;
use crate::databases::database_set::DatabaseSet;
use crate::databases::eviction_policy::EvictionPolicy;

/// The bytes of one database in [`LimitTable::to_bytes`].
const ROW_BYTES: usize = 1 + 8;

/// The settings of one database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DatabaseLimits {
    /// The limit for the accounted memory of its keys in the whole cluster, in bytes; 0 = no limit.
    pub bytes_max: u64,
    /// `None` if the database follows the setting `--memory-policy` of the leader.
    pub policy: Option<EvictionPolicy>,
}

impl DatabaseLimits {
    /// The encoding in the log and in snapshots: the policy (1), which is 0 if there is none, and the limit
    /// (8, little-endian).
    pub fn to_bytes(self) -> [u8; ROW_BYTES] {
        let mut bytes = [self.policy.map_or(0, EvictionPolicy::code); ROW_BYTES];
        bytes[1..].copy_from_slice(&self.bytes_max.to_le_bytes());
        bytes
    }

    /// The settings with the two fields of [`Self::to_bytes`]. `None` if the policy is unknown.
    pub fn parse(policy: u8, bytes_max: u64) -> Option<Self> {
        let policy = if policy == 0 { None } else { Some(EvictionPolicy::of_code(policy)?) };
        Some(Self { bytes_max, policy })
    }
}

/// The settings of all databases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LimitTable {
    rows: [DatabaseLimits; DATABASES],
    /// The databases with a memory limit. Each write looks here.
    capped: DatabaseSet,
    /// The databases with a limit or a policy.
    changed: DatabaseSet,
    /// The number of changes since [`LEVEL_OF_SETTINGS_VERSIONS`]. A change that names an older version is
    /// late, and must not undo a newer change.
    pub version: u64,
}

/// The settings of one database before a change.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LimitsBefore {
    database: u8,
    limits: DatabaseLimits,
    version: u64,
}

impl LimitTable {
    /// The settings of this database.
    pub fn of(&self, database: u8) -> DatabaseLimits {
        self.rows[usize::from(database)]
    }

    /// Replaces the settings of this database.
    pub fn set(&mut self, database: u8, limits: DatabaseLimits) {
        self.rows[usize::from(database)] = limits;
        self.capped = DatabaseSet::ALL.filter(|number| self.of(number).bytes_max != 0);
        self.changed = DatabaseSet::ALL.filter(|number| self.of(number) != DatabaseLimits::default());
    }

    /// Changes the settings of this database at this format level. Returns what [`Self::undo`] needs.
    pub(crate) fn change(&mut self, database: u8, limits: DatabaseLimits, level: u16) -> LimitsBefore {
        let before = LimitsBefore { database, limits: self.of(database), version: self.version };
        self.set(database, limits);
        self.version += u64::from(level >= LEVEL_OF_SETTINGS_VERSIONS);
        before
    }

    pub(crate) fn undo(&mut self, before: LimitsBefore) {
        self.set(before.database, before.limits);
        self.version = before.version;
    }

    /// Whether a change for this version may run.
    pub(crate) fn has_version(&self, version: u64) -> bool {
        sabotage!(has_version());
        self.version == version
    }

    /// The databases that have a memory limit.
    #[inline]
    pub fn capped(&self) -> DatabaseSet {
        self.capped
    }

    /// Whether no database has a limit or a policy.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.changed == DatabaseSet::NONE
    }

    /// The encoding for snapshots, without the version: the settings of each database.
    pub fn to_bytes(&self) -> [u8; DATABASES * ROW_BYTES] {
        let mut bytes = [0; DATABASES * ROW_BYTES];
        for (out, row) in bytes.chunks_exact_mut(ROW_BYTES).zip(self.rows) {
            out.copy_from_slice(&row.to_bytes());
        }
        bytes
    }

    /// The reverse of [`Self::to_bytes`]. `None` if a policy is unknown.
    pub fn parse(bytes: &[u8; DATABASES * ROW_BYTES]) -> Option<Self> {
        let mut table = Self::default();
        for (database, [code, limit @ ..]) in (0..).zip(bytes.as_chunks::<ROW_BYTES>().0) {
            table.set(database, DatabaseLimits::parse(*code, u64::from_le_bytes(*limit))?);
        }
        Some(table)
    }

    /// 0 for an empty table, so that a cluster without these settings has the digests of older versions.
    pub(super) fn digest(&self) -> u64 {
        if self.is_empty() {
            0
        } else {
            self.to_bytes().iter().fold(1, |sum, byte| mix(sum ^ u64::from(*byte)))
        }
    }
}

impl Keyspace {
    /// The settings of all databases.
    #[inline]
    pub fn limit_table(&self) -> &LimitTable {
        &self.limit_table
    }

    /// Mutable access to the settings of all databases.
    pub fn limit_table_mut(&mut self) -> &mut LimitTable {
        &mut self.limit_table
    }

    /// Changes the settings of a database, as `DATABASE SETLIMITS` does.
    pub fn set_limits(&mut self, database: u8, limits: DatabaseLimits) {
        self.limit_table.change(database, limits, self.level);
    }

    /// The part of a database's limit that applies in this group; 0 = no limit. A spread database 0 has the
    /// part of the group's slots.
    pub fn share_of_limit(&self, database: u8) -> u64 {
        let bytes_max = self.limit_table.of(database).bytes_max;
        if bytes_max == 0 || !self.placement.sharding().spreads(database) {
            return bytes_max;
        }
        let own = self.placement.slots().len() as u128;
        // After a split, the keys of the other half count until they are removed. That half can have one
        // slot more.
        let slots = if self.has_foreign_keys() { (2 * own + 1).min(SLOTS.into()) } else { own };
        (u128::from(bytes_max) * slots).div_ceil(SLOTS.into()) as u64
    }

    /// Fails if this database exceeds its limit with `more_bytes`.
    pub(crate) fn check_database(&self, database: u8, more_bytes: u64) -> Result<(), CommandError> {
        // Another group's database gets the error for that.
        if !self.limit_table.capped.contains(database) || !self.placement.has_database(database) {
            return Ok(());
        }
        let limit = self.share_of_limit(database);
        if self.bytes_of(database).saturating_add(more_bytes) > limit {
            return Err(CommandError::DatabaseFull { database, limit });
        }
        Ok(())
    }
}
