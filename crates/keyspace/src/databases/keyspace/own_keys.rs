//! Counts and walks the keys of a group.
//!
//! After a [split](super::splits), a group stores *foreign* keys for a while, which belong to the other
//! group. The ordinary methods leave them out. Code that needs all stored keys, such as a snapshot, calls a
//! method whose name ends in `with_foreign`. All methods include the expired keys that are not removed yet.

use super::Keyspace;
use crate::cluster::DATABASES;
use crate::databases::database::Database;
use crate::values::record::Record;

impl Keyspace {
    /// The number of the group's own keys in all databases.
    pub fn keys(&self) -> u64 {
        (0..DATABASES as u8).map(|database| self.keys_in(database)).sum()
    }

    /// The number of the group's own keys in this database.
    pub fn keys_in(&self, database: u8) -> u64 {
        let Database { keys, halves, .. } = *self.database(database);
        match halves {
            _ if !self.has_foreign_keys() => keys,
            Some(halves) if self.owns_upper(halves) => halves.upper_keys,
            Some(halves) => keys.saturating_sub(halves.upper_keys),
            None if self.placement.has_database(database) => keys,
            None => 0,
        }
    }

    /// The group's own keys and values in this database, without a defined order.
    pub fn iter(&self, database: u8) -> impl Iterator<Item = (&[u8], Record<'_>)> {
        self.iter_with_foreign(database).filter(move |(key, _)| !self.is_foreign(database, key))
    }

    /// Like [`Keyspace::keys`], but includes the foreign keys.
    pub fn keys_with_foreign(&self) -> u64 {
        self.databases.iter().map(|database| database.keys).sum()
    }

    /// Like [`Keyspace::iter`], but includes the foreign keys.
    pub fn iter_with_foreign(&self, database: u8) -> impl Iterator<Item = (&[u8], Record<'_>)> {
        let values = self.database(database).key_tables.iter().flat_map(|key_table| key_table.iter());
        values.map(|value| (value.key(), value))
    }
}
