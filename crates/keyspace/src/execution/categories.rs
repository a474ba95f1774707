//! The ACL categories of commands, by which users get permissions. The categories are those of Redis.

use crate::basics::arguments::is_word;
use crate::cluster::levels::{LEVEL_FIRST, LEVEL_OF_MODULE_TYPES, LEVEL_OF_MORE_CATEGORIES};

/// A set of categories.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Categories(u32);

/// The names of the categories, in the order of their bits. Rules written for Redis may name categories that
/// have no commands here.
const NAMES: [&str; 30] = [
    "keyspace",
    "read",
    "write",
    "set",
    "sortedset",
    "list",
    "hash",
    "string",
    "bitmap",
    "hyperloglog",
    "geo",
    "stream",
    "pubsub",
    "admin",
    "fast",
    "slow",
    "blocking",
    "dangerous",
    "connection",
    "transaction",
    "scripting",
    "json",
    "bloom",
    "array",
    "search",
    "timeseries",
    "cuckoo",
    "cms",
    "topk",
    "tdigest",
];

const _: () = assert!(NAMES.len() <= u32::BITS as usize);

#[allow(missing_docs, reason = "the names say it")]
impl Categories {
    pub const NONE: Self = Self(0);
    pub const KEYSPACE: Self = Self(1);
    pub const READ: Self = Self(1 << 1);
    pub const WRITE: Self = Self(1 << 2);
    pub const SET: Self = Self(1 << 3);
    pub const SORTED_SET: Self = Self(1 << 4);
    pub const LIST: Self = Self(1 << 5);
    pub const HASH: Self = Self(1 << 6);
    pub const STRING: Self = Self(1 << 7);
    pub const BITMAP: Self = Self(1 << 8);
    pub const HYPERLOGLOG: Self = Self(1 << 9);
    pub const GEO: Self = Self(1 << 10);
    pub const STREAM: Self = Self(1 << 11);
    pub const PUBSUB: Self = Self(1 << 12);
    pub const ADMIN: Self = Self(1 << 13);
    pub const FAST: Self = Self(1 << 14);
    pub const SLOW: Self = Self(1 << 15);
    pub const BLOCKING: Self = Self(1 << 16);
    pub const DANGEROUS: Self = Self(1 << 17);
    pub const CONNECTION: Self = Self(1 << 18);
    pub const TRANSACTION: Self = Self(1 << 19);
    pub const SCRIPTING: Self = Self(1 << 20);
    pub const JSON: Self = Self(1 << 21);
    pub const BLOOM: Self = Self(1 << 22);
    pub const SEARCH: Self = Self(1 << 24);
    pub const FOR_ADMINS: Self = Self::ADMIN.and(Self::DANGEROUS);
}

impl Categories {
    /// The categories of both sets.
    #[must_use]
    pub const fn and(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Whether the sets have a category in common.
    pub const fn overlaps(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }

    /// The lowest format level at which the rules of a user can name these categories.
    pub const fn level(self) -> u16 {
        // A later format level has the higher bits.
        match self.0 {
            bits if bits < Self::JSON.0 => LEVEL_FIRST,
            bits if bits < Self::BLOOM.0 << 1 => LEVEL_OF_MODULE_TYPES,
            _ => LEVEL_OF_MORE_CATEGORIES,
        }
    }

    /// The category with this name in upper or lower case.
    pub fn named(name: &[u8]) -> Option<Self> {
        NAMES.iter().position(|known| is_word(name, known)).map(|bit| Self(1 << bit))
    }

    /// The names of all categories.
    pub fn all_names() -> impl Iterator<Item = &'static str> {
        NAMES.into_iter()
    }

    /// The names of these categories.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        (0..).zip(NAMES).filter(move |(bit, _)| self.0 & 1 << bit != 0).map(|(_, name)| name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_constant_has_its_name() {
        let all = [
            (Categories::KEYSPACE, "keyspace"),
            (Categories::READ, "read"),
            (Categories::WRITE, "write"),
            (Categories::SET, "set"),
            (Categories::SORTED_SET, "sortedset"),
            (Categories::LIST, "list"),
            (Categories::HASH, "hash"),
            (Categories::STRING, "string"),
            (Categories::BITMAP, "bitmap"),
            (Categories::HYPERLOGLOG, "hyperloglog"),
            (Categories::GEO, "geo"),
            (Categories::PUBSUB, "pubsub"),
            (Categories::ADMIN, "admin"),
            (Categories::FAST, "fast"),
            (Categories::SLOW, "slow"),
            (Categories::BLOCKING, "blocking"),
            (Categories::DANGEROUS, "dangerous"),
            (Categories::CONNECTION, "connection"),
            (Categories::TRANSACTION, "transaction"),
            (Categories::SCRIPTING, "scripting"),
            (Categories::JSON, "json"),
            (Categories::BLOOM, "bloom"),
            (Categories::SEARCH, "search"),
        ];
        for (category, name) in all {
            assert_eq!(category.names().collect::<Vec<_>>(), [name]);
            assert_eq!(Categories::named(name.to_uppercase().as_bytes()), Some(category));
        }
    }
}
