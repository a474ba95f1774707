//! The databases into which a migration imports data. Only the import writes to them.
//!
//! Until the import ends, nothing in these databases expires or is evicted, because a command that has
//! extended the TTL of a key on the source may arrive late.

use super::Keyspace;

/// A set of databases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Imported(pub u16);

impl Imported {
    /// Whether this database is in the set.
    pub fn contains(self, database: u8) -> bool {
        self.0 >> database & 1 == 1
    }

    /// The numbers of the databases in the set.
    pub fn numbers(self) -> impl Iterator<Item = u8> {
        (0..16).filter(move |database| self.contains(*database))
    }
}

impl Keyspace {
    /// The databases into which an import copies data.
    pub fn imported(&self) -> Imported {
        self.imported
    }

    /// Sets the databases into which an import copies data, when an import begins or ends.
    pub fn set_imported(&mut self, databases: Imported) {
        self.imported = databases;
    }
}
