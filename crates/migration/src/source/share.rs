//! Which keys of the source one server has. A *shard* is a master of a Redis Cluster, or a group of a sharded
//! Quorate cluster. A source without sharding is a single shard with all keys.

use quorate_cutover::Slots;
use quorate_keyspace::mix;
use quorate_keyspace::slots::{Placement, slot_of};

use crate::keys::Name;

/// The keys that a server of the source has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Share {
    #[default]
    All,
    /// A node of a Redis Cluster has these slots, in every database. A replica has none.
    Slots(Slots),
    /// The server belongs to this group of a sharded Quorate cluster.
    Group(Placement),
}

impl Share {
    pub(super) fn of_slots(slots: &Slots) -> Self {
        if slots.is_all() { Self::All } else { Self::Slots(slots.clone()) }
    }

    pub(crate) fn is_all(&self) -> bool {
        *self == Self::All
    }

    pub(crate) fn is_empty(&self) -> bool {
        matches!(self, Self::Slots(slots) if slots.is_empty())
    }

    /// Whether this is the shard whose stream changes what all shards have, such as the functions.
    pub(crate) fn is_first(&self) -> bool {
        match self {
            Self::All => true,
            Self::Slots(slots) => slots.contains(0),
            Self::Group(placement) => placement.group() == 1,
        }
    }

    /// Whether the shard may change this key in the cluster.
    pub(crate) fn has(&self, database: u8, key: &[u8]) -> bool {
        match self {
            Self::All => true,
            Self::Slots(slots) => slots.may_change(slot_of(key)),
            Self::Group(placement) => placement.has_key(database, key),
        }
    }

    /// Whether the shard can have keys in this database.
    pub(crate) fn has_database(&self, database: u8) -> bool {
        match self {
            Self::All | Self::Slots(_) => true,
            Self::Group(placement) => placement.has_database(database),
        }
    }

    /// The lowest database in which the shard can have keys.
    pub(super) fn first_database(&self) -> u8 {
        match self {
            Self::All | Self::Slots(_) => 0,
            Self::Group(placement) => placement.first_database(),
        }
    }

    /// Whether `FLUSHDB` on this shard deletes this key.
    pub(crate) fn flushes(&self, (database, key): &Name) -> bool {
        match self {
            Self::Slots(slots) => slots.flushes(slot_of(key)),
            Self::All | Self::Group(_) => self.has(*database, key),
        }
    }

    /// The names that the shard has.
    pub(crate) fn own(&self, names: &[Name]) -> Vec<Name> {
        names.iter().filter(|(database, key)| self.has(*database, key)).cloned().collect()
    }

    /// A key of this shard in its first database whose name begins with `name`.
    pub(super) fn key_like(&self, name: &str) -> String {
        // A million tags reach every slot.
        let tagged = (0..1 << 20).map(|tag| format!("{name}{{{tag}}}"));
        let mut keys = [name.to_owned()].into_iter().chain(tagged);
        let database = self.first_database();
        keys.find(|key| self.has(database, key.as_bytes())).unwrap_or_else(|| name.to_owned())
    }

    /// The field of the record that has the position of this shard. `None` if the source has one shard.
    pub(crate) fn position_name(&self) -> Option<String> {
        match self {
            Self::All => None,
            // The list of the slots can have many kilobytes.
            Self::Slots(slots) => {
                let sum = slots.position_name().bytes().fold(1, |sum, byte| mix(sum ^ u64::from(byte)));
                Some(format!("slots {sum:016x}"))
            }
            Self::Group(placement) => Some(placement.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_keyspace::slots::SLOTS;

    use super::*;

    #[test]
    fn a_shard_with_one_slot_has_a_key_to_probe_it() {
        for slot in [0, 1, 7_777, SLOTS - 1] {
            let key = Share::Slots(Slots::new([(slot, slot)])).key_like("probe");
            assert_eq!(slot_of(key.as_bytes()), slot, "{key}");
        }
        assert_eq!(Share::All.key_like("probe"), "probe");
    }
}
