//! Sharding: which group of servers has a key. Database 0 is spread over all groups by the slots of Redis
//! Cluster. Every other database lies entirely in one group.
//!
//! In a sharded cluster, a command, transaction or script may touch one slot of database 0, or one other
//! database. That holds even if two slots are in the same group: otherwise an application would work or fail
//! depending on the number of groups. The exception is a single command with [`Flags::SPLITS`], such as
//! `MGET`. A proxy either splits such a command by group, or refuses it whatever the number of groups is.

use std::cell::Cell;
use std::fmt;
use std::ops::RangeInclusive;

use crate::costs::charged;
use crate::data_budget::charge_ns;
use crate::error::{CommandError, ErrorText};
use crate::feed::Feed;
use crate::flags::Flags;
use crate::levels::LEVEL_OF_SPLIT_COMMANDS;
use crate::spec::{Args, Spec};

/// The number of slots in Redis Cluster.
pub const SLOTS: u16 = 16_384;
/// The most groups of one cluster.
pub const GROUPS_MAX: u8 = 16;
/// The key in which an import stores how far it has come. Each group has its own key of this name.
pub const IMPORT_RECORD: &str = "quorate:import";
/// An import builds a large value under a temporary key: this name, or this name followed by the final key.
/// In the second case, both keys have the same slot.
pub const IMPORT_PART: &str = "quorate:import:";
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

/// A set of keys that are always in one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Home {
    /// A slot of database 0.
    Slot(u16),
    /// A database other than 0.
    Database(u8),
}

impl Home {
    /// The home of a key.
    pub fn of(database: u8, key: &[u8]) -> Self {
        match database {
            0 => Self::Slot(slot_of(key.strip_prefix(IMPORT_PART.as_bytes()).unwrap_or(key))),
            _ => Self::Database(database),
        }
    }

    /// The home of a key in the arguments of this command. `None` for a change feed of database 0, because
    /// each group has its own feed.
    pub fn of_argument(spec: &Spec, database: u8, key: &[u8]) -> Option<Self> {
        match Feed::of(key).filter(|_| spec.has(Flags::READS_FEEDS)).map(Feed::parts) {
            Some((0, ..)) => None,
            Some((database, ..)) => Some(Self::Database(database)),
            None => Some(Self::of(database, key)),
        }
    }

    /// The number of the group with these keys, from 1 to `groups`. Each group has an equal range of slots.
    pub fn group(self, groups: u8) -> u8 {
        let slot = match self {
            Self::Slot(slot) => slot,
            // Reversing the bits puts the first databases far apart, for any number of groups.
            Self::Database(number) => u16::from(number).reverse_bits() >> 2,
        };
        (u32::from(slot) * u32::from(groups) / u32::from(SLOTS)) as u8 + 1
    }
}

/// The number of this group, and how many groups there are. The log entry that founds the group decides both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Placement {
    group: u8,
    groups: u8,
}

impl Placement {
    /// The only group, which has all keys.
    pub const ALONE: Self = Self { group: 1, groups: 1 };

    /// The placement of group number `group` among `groups` groups. `None` if there is no such group.
    pub fn new(group: u8, groups: u8) -> Option<Self> {
        ((1..=groups).contains(&group) && groups <= GROUPS_MAX).then_some(Self { group, groups })
    }

    /// The number of this group, from 1.
    pub fn group(self) -> u8 {
        self.group
    }

    /// The number of all groups.
    pub fn groups(self) -> u8 {
        self.groups
    }

    /// The slots of database 0 that this group has.
    pub fn slots(self) -> RangeInclusive<u16> {
        let first = |before: u8| (u32::from(before) * u32::from(SLOTS)).div_ceil(self.groups.into()) as u16;
        first(self.group - 1)..=first(self.group) - 1
    }

    /// Whether there is no other group.
    #[inline]
    pub fn is_alone(self) -> bool {
        self.groups == 1
    }

    /// Whether one command of this group may use all of these keys.
    pub fn allows<'k>(self, mut keys: impl Iterator<Item = (u8, &'k [u8])>) -> bool {
        let touched = Touched::default();
        self.is_alone() || keys.all(|(database, key)| touched.add(self, Home::of(database, key)).is_ok())
    }
}

impl fmt::Display for Placement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_alone() {
            f.write_str("the only group")
        } else {
            write!(f, "group {} of {}", self.group, self.groups)
        }
    }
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
}

impl Touched {
    /// Notes that this command runs by itself, and not in a transaction or script.
    #[inline]
    pub(crate) fn begin_single(&self, spec: &Spec, level: u16) {
        self.spans_slots.set(spec.has(Flags::SPLITS) && level >= LEVEL_OF_SPLIT_COMMANDS && !self.is_wrapped);
    }

    /// Notes that the command uses this key. Fails if another group has the key, or the command has already
    /// used another slot or database.
    #[inline(always)]
    pub(crate) fn key(&self, placement: Placement, database: u8, key: &[u8]) -> Result<(), CommandError> {
        if placement.is_alone() { Ok(()) } else { self.key_of_several(placement, database, key) }
    }

    #[cold]
    fn key_of_several(&self, placement: Placement, database: u8, key: &[u8]) -> Result<(), CommandError> {
        charged(database != 0 || charge_ns(key.len() as u64 * SLOT_NS_PER_BYTE))?;
        if is_in_each_group(key) { Ok(()) } else { self.add(placement, Home::of(database, key)) }
    }

    /// Fails if the keys of this database must not be read or changed. In database 0, a command sees only the
    /// keys of this group.
    pub(crate) fn database(&self, placement: Placement, database: u8) -> Result<(), CommandError> {
        if placement.is_alone() || database == 0 || self.is_import {
            Ok(())
        } else {
            self.add(placement, Home::Database(database))
        }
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
            .filter_map(|key| Home::of_argument(spec, database, key));
        homes.try_for_each(|home| self.add(placement, home))
    }

    /// Fails if an earlier access of this command, transaction or script was refused.
    pub(crate) fn check(&self) -> Result<(), CommandError> {
        self.refusal.get().map_or(Ok(()), Err)
    }

    fn add(&self, placement: Placement, home: Home) -> Result<(), CommandError> {
        let group = home.group(placement.groups);
        let refusal = match self.home.get() {
            _ if self.spans_group.get() && group == placement.group => return Ok(()),
            Some(first) if first == home => return Ok(()),
            Some(_) if self.spans_slots.get() && group == placement.group => return Ok(()),
            Some(_) => ErrorText::CrossSlot.into(),
            None if group != placement.group => CommandError::OtherGroup { group },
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

    #[test]
    fn the_ranges_of_the_groups_contain_their_slots() {
        for groups in 1..=GROUPS_MAX {
            let ranges = (1..=groups)
                .flat_map(|group| Placement { group, groups }.slots().map(move |slot| (slot, group)));
            assert!(ranges.eq((0..SLOTS).map(|slot| (slot, Home::Slot(slot).group(groups)))), "{groups}");
        }
    }

    /// Existing data directories depend on these numbers.
    #[test]
    fn databases_are_spread_over_the_groups() {
        let groups_of = |groups| [1, 2, 3, 4, 15].map(|number| Home::Database(number).group(groups));
        assert_eq!([2, 3, 16].map(groups_of), [[2, 1, 2, 1, 2], [2, 1, 3, 1, 3], [9, 5, 13, 3, 16]]);
        assert_eq!([0, 5_461, 5_462, SLOTS - 1].map(|slot| Home::Slot(slot).group(3)), [1, 1, 2, 3]);
    }
}
