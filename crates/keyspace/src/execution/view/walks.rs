//! The ways in which a command walks through keys without knowing their names. They leave out the keys that
//! have expired, and those that a split has given to another group, so no command has to remember that.
//!
//! **The order of the keys and the charges are part of the log format.** Change them only for a new format
//! level.

use super::View;
use crate::basics::costs::{KEY_TABLE_NS, PAGE_NS, SORTED_KEY_NS, charge_for, charged};
use crate::basics::data_budget::charge_ns;
use crate::basics::error::CommandError;
use crate::basics::hashing::Hasher;
use crate::databases::database::is_expired;
use crate::databases::key_table::KeyTable;
use crate::values::record::Record;

/// A key table that a command reads in the order of the positions.
pub(crate) struct TableWalk<'a> {
    key_table: &'a KeyTable,
    hasher: Hasher,
}

/// A key at which a walk has arrived. Only [`View::examine`] can read it.
pub(crate) struct UnexaminedKey<'a> {
    /// The position of the key in its key table.
    pub(crate) position: u64,
    record: Record<'a>,
}

impl<'a> TableWalk<'a> {
    /// The keys from this position on.
    pub(crate) fn starting_at(&self, position: u64) -> impl Iterator<Item = UnexaminedKey<'a>> + use<'a> {
        let keys = self.key_table.ordered_from(self.hasher, position);
        keys.map(|(position, record)| UnexaminedKey { position, record })
    }
}

impl<'a> View<'a> {
    /// Whether a command that lists keys includes this one: the key has not expired, and no split has given
    /// it to another group.
    fn shows(&self, value: Record<'_>) -> bool {
        self.state.is_some_and(|state| {
            !is_expired(value.meta, state.now_ms()) && !state.is_foreign(self.database, value.key())
        })
    }

    /// The keys of a key table in a fixed order, because the order of the hash table differs from server to
    /// server.
    pub(crate) fn sorted_keys(&self, number: usize) -> Result<Vec<Record<'a>>, CommandError> {
        let Some(key_table) = self.data()?.key_table(number) else { return Ok(Vec::new()) };
        charged(charge_ns(KEY_TABLE_NS + key_table.len() as u64 * SORTED_KEY_NS))?;
        let mut values: Vec<Record<'a>> = key_table.iter().filter(|value| self.shows(*value)).collect();
        values.sort_unstable_by_key(|value| value.key());
        Ok(values)
    }

    /// Begins a walk through a key table. `None` if the key table is empty.
    pub(crate) fn walk(&self, number: usize) -> Result<Option<TableWalk<'a>>, CommandError> {
        let hasher = self.state()?.hasher();
        let key_table = self.data()?.key_table(number).filter(|key_table| !key_table.is_empty());
        charged(charge_ns(KEY_TABLE_NS + if key_table.is_some() { PAGE_NS } else { 0 }))?;
        Ok(key_table.map(|key_table| TableWalk { key_table, hasher }))
    }

    /// Charges for one key of a walk. `None` if the command must not see that key.
    pub(crate) fn examine(&self, key: &UnexaminedKey<'a>) -> Result<Option<Record<'a>>, CommandError> {
        charged(charge_for(SORTED_KEY_NS, key.record.key().len()))?;
        Ok(self.shows(key.record).then_some(key.record))
    }
}
