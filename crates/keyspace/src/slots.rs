//! Sharding: which group of servers has a key. Database 0 is spread over all groups by the slots of Redis
//! Cluster, unless the cluster keeps it *whole*. Every other database is whole: it lies entirely in one
//! group.
//!
//! In a sharded cluster, a command, transaction or script may touch one slot of a spread database, or one
//! whole database. That holds even if two slots are in the same group: otherwise an application would work or
//! fail depending on the number of groups. The exception is a single command with [`Flags::SPLITS`], such as
//! `MGET`. A proxy either splits such a command by group, or refuses it whatever the number of groups is.

use std::cell::Cell;
use std::fmt;
use std::ops::RangeInclusive;

use crate::DATABASES;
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
/// What [`Sharding::code`] adds to the number of groups if database 0 is whole. Part of the log format.
const CODE_OF_WHOLE: u8 = 100;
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
    /// A slot of a spread database 0.
    Slot(u16),
    /// A whole database.
    Database(u8),
}

impl Home {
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

/// How the keys of a cluster are divided among its groups. All groups of a cluster have the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sharding {
    groups: u8,
    has_whole_database_0: bool,
}

impl Sharding {
    /// `None` if a cluster cannot have this number of groups. With one group, `has_whole_database_0` makes no
    /// difference.
    pub fn new(groups: u8, has_whole_database_0: bool) -> Option<Self> {
        let has_whole_database_0 = has_whole_database_0 && groups > 1;
        (1..=GROUPS_MAX).contains(&groups).then_some(Self { groups, has_whole_database_0 })
    }

    /// One number that stands for this sharding in the log, in snapshots, and in a server's reply to `GROUP`.
    /// With a spread database 0, it is the number of groups. Otherwise it is no valid number of groups, so
    /// that programs before version 0.4 refuse the cluster, instead of looking for keys in the wrong groups.
    pub fn code(self) -> u8 {
        self.groups + if self.has_whole_database_0 { CODE_OF_WHOLE } else { 0 }
    }

    /// The reverse of [`Self::code`].
    pub fn of_code(code: i64) -> Option<Self> {
        let code = u8::try_from(code).ok()?;
        Self::new(code % CODE_OF_WHOLE, code > CODE_OF_WHOLE).filter(|sharding| sharding.code() == code)
    }

    /// The number of all groups.
    pub fn groups(self) -> u8 {
        self.groups
    }

    /// Whether there are several groups, and group 1 has all of database 0.
    pub fn has_whole_database_0(self) -> bool {
        self.has_whole_database_0
    }

    /// Whether the keys of this database are divided by their slots.
    #[inline]
    pub fn spreads(self, database: u8) -> bool {
        database == 0 && !self.has_whole_database_0
    }

    /// The home of a key.
    pub fn home(self, database: u8, key: &[u8]) -> Home {
        match self.spreads(database) {
            true => Home::Slot(slot_of(key.strip_prefix(IMPORT_PART.as_bytes()).unwrap_or(key))),
            false => Home::Database(database),
        }
    }

    /// The home of a key in the arguments of this command. `None` for the change feed of a spread database,
    /// because each group has its own feed.
    pub fn home_of_argument(self, spec: &Spec, database: u8, key: &[u8]) -> Option<Home> {
        match Feed::of(key).filter(|_| spec.has(Flags::READS_FEEDS)).map(Feed::parts) {
            Some((database, ..)) => (!self.spreads(database)).then_some(Home::Database(database)),
            None => Some(self.home(database, key)),
        }
    }

    /// The number of the group that has this key.
    pub fn group_of(self, database: u8, key: &[u8]) -> u8 {
        self.home(database, key).group(self.groups)
    }

    /// The placement of one group. `None` if there is no such group.
    pub fn placement(self, group: u8) -> Option<Placement> {
        (1..=self.groups).contains(&group).then_some(Placement { group, sharding: self })
    }

    /// The placements of all groups, in the order of their numbers.
    pub fn placements(self) -> impl Iterator<Item = Placement> {
        (1..=self.groups).map(move |group| Placement { group, sharding: self })
    }
}

/// The number of this group, and the sharding of its cluster. The log entry that founds the group decides
/// both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Placement {
    group: u8,
    sharding: Sharding,
}

impl Placement {
    /// The only group, which has all keys.
    pub const ALONE: Self = Self { group: 1, sharding: Sharding { groups: 1, has_whole_database_0: false } };

    /// The placement of group number `group` among `groups` groups with a spread database 0. `None` if there
    /// is no such group.
    pub fn new(group: u8, groups: u8) -> Option<Self> {
        Sharding::new(groups, false)?.placement(group)
    }

    /// The two bytes that stand for this placement in the log and in snapshots.
    pub fn to_bytes(self) -> [u8; 2] {
        [self.group, self.sharding.code()]
    }

    /// The reverse of [`Self::to_bytes`]. The placement of the only group is never stored.
    pub fn of_bytes([group, code]: [u8; 2]) -> Option<Self> {
        Sharding::of_code(code.into())?.placement(group).filter(|placement| !placement.is_alone())
    }

    /// The number of this group, from 1.
    pub fn group(self) -> u8 {
        self.group
    }

    /// The number of all groups.
    pub fn groups(self) -> u8 {
        self.sharding.groups
    }

    /// The sharding of the cluster.
    pub fn sharding(self) -> Sharding {
        self.sharding
    }

    /// The slots that this group has, if database 0 is spread.
    pub fn slots(self) -> RangeInclusive<u16> {
        let first = |before: u8| (u32::from(before) * u32::from(SLOTS)).div_ceil(self.groups().into()) as u16;
        first(self.group - 1)..=first(self.group) - 1
    }

    /// Whether there is no other group.
    #[inline]
    pub fn is_alone(self) -> bool {
        self.sharding.groups == 1
    }

    /// Whether this key belongs to this group.
    pub fn has_key(self, database: u8, key: &[u8]) -> bool {
        self.sharding.group_of(database, key) == self.group
    }

    /// Whether any key of this database belongs to this group.
    pub fn has_database(self, database: u8) -> bool {
        self.sharding.spreads(database) || self.has_key(database, b"")
    }

    /// The lowest database with keys in this group. Every group has one.
    pub fn first_database(self) -> u8 {
        (0..DATABASES as u8).find(|database| self.has_database(*database)).unwrap_or(0)
    }

    /// The databases that lie entirely in this group.
    pub fn whole_databases(self) -> impl Iterator<Item = u8> {
        (0..DATABASES as u8)
            .filter(move |number| !self.sharding.spreads(*number) && self.has_database(*number))
    }

    /// Whether one command of this group may use all of these keys.
    pub fn allows<'k>(self, mut keys: impl Iterator<Item = (u8, &'k [u8])>) -> bool {
        let touched = Touched::default();
        self.is_alone()
            || keys.all(|(database, key)| touched.add(self, self.sharding.home(database, key)).is_ok())
    }
}

/// The alternate form, `{:#}`, also names a whole database 0.
impl fmt::Display for Placement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_alone() {
            f.write_str("the only group")
        } else if f.alternate() && self.sharding.has_whole_database_0 {
            write!(f, "group {} of {} with a whole database 0", self.group, self.groups())
        } else {
            write!(f, "group {} of {}", self.group, self.groups())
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
        let sharding = placement.sharding;
        charged(!sharding.spreads(database) || charge_ns(key.len() as u64 * SLOT_NS_PER_BYTE))?;
        if is_in_each_group(key) { Ok(()) } else { self.add(placement, sharding.home(database, key)) }
    }

    /// Fails if the keys of this database must not be read or changed. In a spread database, a command sees
    /// only the keys of this group. So does a single command in a whole database 0, because health checks
    /// send `DBSIZE` to every group.
    pub(crate) fn database(&self, placement: Placement, database: u8) -> Result<(), CommandError> {
        let sees_own_keys = placement.sharding.spreads(database) || database == 0 && self.is_single.get();
        if placement.is_alone() || sees_own_keys || self.is_import {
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
            .filter_map(|key| placement.sharding.home_of_argument(spec, database, key));
        homes.try_for_each(|home| self.add(placement, home))
    }

    /// Fails if an earlier access of this command, transaction or script was refused.
    pub(crate) fn check(&self) -> Result<(), CommandError> {
        self.refusal.get().map_or(Ok(()), Err)
    }

    fn add(&self, placement: Placement, home: Home) -> Result<(), CommandError> {
        let group = home.group(placement.groups());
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
            let placements = Sharding::new(groups, false).unwrap().placements();
            let ranges = placements.flat_map(|it| it.slots().map(move |slot| (slot, it.group)));
            assert!(ranges.eq((0..SLOTS).map(|slot| (slot, Home::Slot(slot).group(groups)))), "{groups}");
        }
    }

    #[test]
    fn each_sharding_has_one_code() {
        let codes = (-1..300).filter(|code| Sharding::of_code(*code).is_some());
        assert!(codes.eq((1..=16).chain(102..=116)));
        assert_eq!([3, 103].map(Sharding::of_code), [false, true].map(|is_whole| Sharding::new(3, is_whole)));
    }

    #[test]
    fn every_group_has_a_database_if_none_is_spread() {
        let mut placements =
            (1..=GROUPS_MAX).flat_map(|groups| Sharding::new(groups, true).unwrap().placements());
        assert!(placements.all(|placement| placement.has_database(placement.first_database())));
    }

    /// Existing data directories depend on these numbers.
    #[test]
    fn databases_are_spread_over_the_groups() {
        let groups_of = |groups| [1, 2, 3, 4, 15].map(|number| Home::Database(number).group(groups));
        assert_eq!([2, 3, 16].map(groups_of), [[2, 1, 2, 1, 2], [2, 1, 3, 1, 3], [9, 5, 13, 3, 16]]);
        assert_eq!([0, 5_461, 5_462, SLOTS - 1].map(|slot| Home::Slot(slot).group(3)), [1, 1, 2, 3]);
    }
}
