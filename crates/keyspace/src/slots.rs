//! Sharding: which group of servers has a key. Database 0 is spread over all groups by the slots of Redis
//! Cluster, unless the cluster keeps it *whole*. Every other database is whole: it lies entirely in one
//! group.
//!
//! In a sharded cluster, a command, transaction or script may touch one slot of a spread database, or one
//! whole database. That holds even if two slots are in the same group: otherwise an application would work or
//! fail depending on the number of groups. The exception is a single command with [`Flags::SPLITS`], such as
//! `MGET`. A proxy either splits such a command by group, or refuses it whatever the number of groups is.

mod group_reply;
mod sharding;

use std::cell::Cell;

use crate::costs::charged;
use crate::data_budget::charge_ns;
use crate::error::{CommandError, ErrorText};
use crate::flags::Flags;
use crate::levels::LEVEL_OF_SPLIT_COMMANDS;
use crate::spec::{Args, Spec};
pub use group_reply::GroupReply;
pub use sharding::{Home, Placement, Sharding};

/// The number of slots in Redis Cluster.
pub const SLOTS: u16 = 16_384;
/// The most groups of one cluster.
pub const GROUPS_MAX: u8 = 16;
/// The key in which an import stores how far it has come. Each group has its own key of this name.
pub const IMPORT_RECORD: &str = "quorate:import";
/// An import builds a large value under a temporary key: this name, or this name followed by the final key.
/// In the second case, both keys have the same slot.
pub const IMPORT_PART: &str = "quorate:import:";
/// The beginning of the error for a command that was routed before its group was split. The number of groups
/// follows.
pub const SPLIT_REFUSAL: &str = "TRYAGAIN the number of groups has grown to ";
/// The cost of finding the slot of a key, for each of its bytes. Part of the log format.
const SLOT_NS_PER_BYTE: u64 = 3;

/// CRC-16/XMODEM of each byte.
static CRC: [u16; 256] = {
    let mut table = [0; 256];
    let mut byte = 0;
    while byte < table.len() {
        let (mut crc, mut bit) = ((byte as u16) << 8, 0);
        while bit < 8 {
            crc = crc << 1 ^ if crc >> 15 == 1 { 0x1021 } else { 0 };
            bit += 1;
        }
        table[byte] = crc;
        byte += 1;
    }
    table
};

/// The slot of a key in database 0, or of a channel. If the key has a `{tag}`, only the tag is hashed.
pub fn slot_of(key: &[u8]) -> u16 {
    let hashed = tag_of(key).unwrap_or(key);
    hashed.iter().fold(0, |crc, byte| crc << 8 ^ CRC[usize::from((crc >> 8) as u8 ^ byte)]) % SLOTS
}

/// The text between the first `{` of a key and the next `}`, unless it is empty.
#[inline]
pub(crate) fn tag_of(key: &[u8]) -> Option<&[u8]> {
    let rest = &key[key.iter().position(|byte| *byte == b'{')? + 1..];
    rest.iter().position(|byte| *byte == b'}').filter(|length| *length > 0).map(|length| &rest[..length])
}

/// Whether each group has a key with this name, in every database.
pub fn is_in_each_group(key: &[u8]) -> bool {
    key == IMPORT_RECORD.as_bytes() || key == IMPORT_PART.as_bytes()
}

/// The slot or database that one command, transaction or script has touched.
#[derive(Debug, Default)]
pub(crate) struct Touched {
    home: Cell<Option<Home>>,
    refusal: Cell<Option<CommandError>>,
    /// The command belongs to an import, which may use all keys of this group together, and empty every
    /// database.
    pub(crate) is_import: bool,
    /// Set while a script runs that may use all keys of this group together, see
    /// [`WHOLE_GROUP`](crate::scripts::scope::WHOLE_GROUP).
    pub(crate) spans_group: Cell<bool>,
    /// The client has wrapped the command in `ONCE`, which a proxy never splits.
    pub(crate) is_wrapped: bool,
    /// The command may use several slots of this group.
    spans_slots: Cell<bool>,
    /// The command is neither a script nor part of a transaction.
    is_single: Cell<bool>,
}

impl Touched {
    /// Notes that this command runs by itself, and not in a transaction or script.
    #[inline]
    pub(crate) fn begin_single(&self, spec: &Spec, level: u16) {
        self.spans_slots.set(spec.has(Flags::SPLITS) && level >= LEVEL_OF_SPLIT_COMMANDS && !self.is_wrapped);
        self.is_single.set(!spec.runs_script());
    }

    /// Notes that the command uses this key. Fails if another group has the key, or the command has already
    /// used another slot or database.
    #[inline(always)]
    pub(crate) fn key(&self, placement: Placement, database: u8, key: &[u8]) -> Result<(), CommandError> {
        if placement.is_alone() { Ok(()) } else { self.key_of_several(placement, database, key) }
    }

    #[cold]
    fn key_of_several(&self, placement: Placement, database: u8, key: &[u8]) -> Result<(), CommandError> {
        let sharding = placement.sharding();
        charged(!sharding.spreads(database) || charge_ns(key.len() as u64 * SLOT_NS_PER_BYTE))?;
        if is_in_each_group(key) { Ok(()) } else { self.add(placement, sharding.home(database, key)) }
    }

    /// Fails if the keys of this database must not be read or changed. In a spread database, a command sees
    /// only the keys of this group. So does a single command in a whole database 0, because health checks
    /// send `DBSIZE` to every group.
    pub(crate) fn database(&self, placement: Placement, database: u8) -> Result<(), CommandError> {
        let sees_own_keys = placement.sharding().spreads(database) || database == 0 && self.is_single.get();
        if placement.is_alone() || sees_own_keys || self.is_import {
            Ok(())
        } else {
            self.add(placement, Home::Database(database))
        }
    }

    /// Notes that the command uses all keys of a database that is not spread. Fails if another group has
    /// them.
    pub(crate) fn whole_database(&self, placement: Placement, database: u8) -> Result<(), CommandError> {
        if placement.is_alone() { Ok(()) } else { self.add(placement, Home::Database(database)) }
    }

    /// Checks the keys that a command names before it runs, because most commands cannot be undone.
    pub(crate) fn arguments(
        &self,
        placement: Placement,
        (spec, database): (&Spec, u8),
        arguments: &Args<'_>,
    ) -> Result<(), CommandError> {
        let mut homes = spec
            .keys_in(arguments)
            .filter(|key| !is_in_each_group(key))
            .filter_map(|key| placement.sharding().home_of_argument(spec, database, key));
        homes.try_for_each(|home| self.add(placement, home))
    }

    /// Fails if an earlier access of this command, transaction or script was refused.
    pub(crate) fn check(&self) -> Result<(), CommandError> {
        self.refusal.get().map_or(Ok(()), Err)
    }

    fn add(&self, placement: Placement, home: Home) -> Result<(), CommandError> {
        let group = home.group(placement.sharding());
        let refusal = match self.home.get() {
            _ if self.spans_group.get() && group == placement.group() => return Ok(()),
            Some(first) if first == home => return Ok(()),
            Some(_) if self.spans_slots.get() && group == placement.group() => return Ok(()),
            Some(_) => ErrorText::CrossSlot.into(),
            None if group != placement.group() => CommandError::OtherGroup { group },
            None => {
                self.home.set(Some(home).filter(|_| !self.is_import));
                return Ok(());
            }
        };
        self.refuse(refusal)
    }

    /// Fails with this error, and makes the whole script or transaction fail.
    pub(crate) fn refuse(&self, refusal: CommandError) -> Result<(), CommandError> {
        self.refusal.set(self.refusal.get().or(Some(refusal)));
        Err(refusal)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first key is the example in the specification of Redis Cluster.
    #[test]
    fn slots_are_those_of_redis() {
        assert_eq!([&b"123456789"[..], b"foo", b"{foo}.bar", b""].map(slot_of), [0x31c3, 12_182, 12_182, 0]);
        assert_ne!(slot_of(b"{}{foo}"), slot_of(b"foo"));
    }
}
