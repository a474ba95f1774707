//! The formula that gives each slot and each whole database its group.
//!
//! The groups with which a cluster is founded have equal ranges of slots. Each further group comes from a
//! *split*: this *child* takes the upper half of the range of its *parent*. The parents take turns, as in
//! linear hashing. With 3 founding groups, the groups 4, 5 and 6 come from 1, 2 and 3, and the groups 7 to 12
//! from 1 to 6. So two numbers describe the whole map.
//!
//! A cluster that is founded with one group has no rules for the keys of a command. Before its first split,
//! it *chooses* whether database 0 is whole or spread, and from then on it has the rules of sharding.

use std::fmt;
use std::ops::RangeInclusive;

use super::{GROUPS_MAX, IMPORT_PART, SLOTS, slot_of};
use crate::cluster::DATABASES;

/// What [`Sharding::code`] adds to the number of groups if database 0 is whole. Part of the log format.
const CODE_OF_WHOLE: u16 = 100;
/// What [`Sharding::code`] adds if a cluster with one group has chosen to spread database 0. Part of the log
/// format.
const CODE_OF_CHOSEN_SPREAD: u16 = 200;
/// What [`Sharding::code`] adds for each split. Part of the log format.
const CODE_OF_SPLIT: u16 = 1_000;

/// A set of keys that are always in one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Home {
    /// A slot of a spread database 0.
    Slot(u16),
    /// A whole database.
    Database(u8),
}

impl Home {
    /// The number of the group with these keys, from 1.
    #[inline]
    pub fn group(self, sharding: Sharding) -> u8 {
        let slot = match self {
            Self::Slot(slot) => slot,
            // Reversing the bits puts the first databases far apart, for any number of groups.
            Self::Database(number) => u16::from(number).reverse_bits() >> 2,
        };
        let range_among = |ranges: u8| (u32::from(slot) * u32::from(ranges) / u32::from(SLOTS)) as u8;
        let (mut ranges, mut group) = (sharding.founding, range_among(sharding.founding) + 1);
        while group + ranges <= sharding.groups {
            group += range_among(2 * ranges) % 2 * ranges;
            ranges *= 2;
        }
        group
    }
}

/// How the keys of a cluster are divided among its groups. Only the parent and the child learn of a split, so
/// other groups can know fewer groups than there are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
// With this alignment, a copy or a comparison is one instruction. Each command needs several.
#[repr(align(4))]
pub struct Sharding {
    /// The number of groups before the first split.
    founding: u8,
    groups: u8,
    has_whole_database_0: bool,
    /// There is one group, and it has not chosen.
    is_alone: bool,
}

impl Sharding {
    /// The sharding of a new cluster. `None` if a cluster cannot have this number of groups. With one group,
    /// `has_whole_database_0` makes no difference.
    pub fn new(groups: u8, has_whole_database_0: bool) -> Option<Self> {
        let has_whole_database_0 = has_whole_database_0 && groups > 1;
        (1..=GROUPS_MAX).contains(&groups).then_some(Self {
            founding: groups,
            groups,
            has_whole_database_0,
            is_alone: groups == 1,
        })
    }

    /// The sharding of one group that has made its choice.
    pub fn chosen(has_whole_database_0: bool) -> Self {
        Self { founding: 1, groups: 1, has_whole_database_0, is_alone: false }
    }

    /// Whether there is one group, which has none of the rules of sharding.
    #[inline]
    pub fn is_alone(self) -> bool {
        self.is_alone
    }

    /// The number of groups before the first split.
    pub fn founding_groups(self) -> u8 {
        self.founding
    }

    /// Whether one cluster can have both shardings, at different times.
    pub fn agrees_with(self, other: Self) -> bool {
        let may_choose = self.groups == 1 || other.groups == 1;
        self.founding == other.founding && (may_choose || self.at_founding() == other.at_founding())
    }

    /// The one of two shardings of a cluster that has more groups.
    #[must_use]
    pub fn or_later(self, other: Self) -> Self {
        if other.groups > self.groups { other } else { self }
    }

    /// The group that has the keys which splits will give to the group `later`.
    pub fn holder_of(self, mut later: u8) -> u8 {
        while let Some(parent) = self.parent_of(later).filter(|_| later > self.groups) {
            later = parent;
        }
        later
    }

    /// The sharding after splits have led to at least this number of groups. `None` if a cluster cannot have
    /// that number.
    pub fn grown_to(self, groups: u8) -> Option<Self> {
        let is_alone = self.is_alone && groups <= 1;
        (groups <= GROUPS_MAX).then_some(Self { groups: self.groups.max(groups), is_alone, ..self })
    }

    /// The sharding before the first split.
    #[must_use]
    pub fn at_founding(self) -> Self {
        Self { groups: self.founding, ..self }
    }

    /// The number of splits since the cluster was founded.
    #[inline]
    pub fn splits(self) -> u8 {
        self.groups - self.founding
    }

    /// The group whose split creates the group `child`. `None` for a founding group.
    pub fn parent_of(self, child: u8) -> Option<u8> {
        (child > self.founding && child <= GROUPS_MAX).then(|| child - self.equal_ranges(child - 1))
    }

    /// The highest number of groups, up to `groups`, at which all ranges are equal.
    fn equal_ranges(self, groups: u8) -> u8 {
        self.founding << (groups / self.founding).ilog2()
    }

    /// The place of this group's range, from 0, if there are `ranges` equal ranges.
    fn range_of(self, group: u8, ranges: u8) -> u8 {
        match ranges / 2 {
            _ if ranges == self.founding => group - 1,
            half if group > half => 2 * self.range_of(group - half, half) + 1,
            half => 2 * self.range_of(group, half),
        }
    }

    /// One number that stands for this sharding in the log, in snapshots, and in a server's reply to `GROUP`.
    /// With a spread database 0 and without splits, it is the number of groups. Otherwise it is no valid
    /// number of groups, so that programs before version 0.4 refuse the cluster, instead of looking for keys
    /// in the wrong groups.
    pub fn code(self) -> u16 {
        let of_database_0 = match self.has_whole_database_0 {
            true => CODE_OF_WHOLE,
            false if self.founding == 1 && !self.is_alone => CODE_OF_CHOSEN_SPREAD,
            false => 0,
        };
        u16::from(self.founding) + of_database_0 + u16::from(self.splits()) * CODE_OF_SPLIT
    }

    /// The reverse of [`Self::code`].
    pub fn of_code(code: i64) -> Option<Self> {
        let code = u16::try_from(code).ok()?;
        let (splits, founding) = ((code / CODE_OF_SPLIT) as u8, (code % CODE_OF_WHOLE) as u8);
        let is_whole = code % CODE_OF_SPLIT - u16::from(founding) == CODE_OF_WHOLE;
        let sharding =
            if founding == 1 && code > 1 { Self::chosen(is_whole) } else { Self::new(founding, is_whole)? };
        sharding.grown_to(founding + splits).filter(|sharding| sharding.code() == code)
    }

    /// The number of all groups.
    pub fn groups(self) -> u8 {
        self.groups
    }

    /// Whether the cluster is sharded, and group 1 has all of database 0.
    pub fn has_whole_database_0(self) -> bool {
        self.has_whole_database_0
    }

    /// Whether the keys of this database are divided by their slots.
    #[inline]
    pub fn spreads(self, database: u8) -> bool {
        database == 0 && !self.has_whole_database_0
    }

    /// Whether this database can have search indexes: one group has all its keys, also after a split.
    pub fn allows_indexes(self, database: u8) -> bool {
        self.is_alone || !self.spreads(database)
    }

    /// The home of a key.
    pub fn home(self, database: u8, key: &[u8]) -> Home {
        match self.spreads(database) {
            true => Home::Slot(slot_of(key.strip_prefix(IMPORT_PART.as_bytes()).unwrap_or(key))),
            false => Home::Database(database),
        }
    }

    /// The number of the group that has this key.
    pub fn group_of(self, database: u8, key: &[u8]) -> u8 {
        self.home(database, key).group(self)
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

/// The number of this group, and the sharding as of its founding or its latest split.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Placement {
    group: u8,
    sharding: Sharding,
}

impl Placement {
    /// The only group, which has all keys.
    pub const ALONE: Self = Self {
        group: 1,
        sharding: Sharding { founding: 1, groups: 1, has_whole_database_0: false, is_alone: true },
    };

    /// The placement of group number `group` among `groups` groups with a spread database 0. `None` if there
    /// is no such group.
    pub fn new(group: u8, groups: u8) -> Option<Self> {
        Sharding::new(groups, false)?.placement(group)
    }

    /// The two bytes that stand for this placement in the log and in snapshots.
    ///
    /// # Panics
    /// If the placement is the result of a split.
    pub fn to_bytes(self) -> [u8; 2] {
        [self.group, self.sharding.code().try_into().expect("a split has its own encoding")]
    }

    /// The reverse of [`Self::to_bytes`]. The placement of the only group is never stored.
    pub fn of_bytes([group, code]: [u8; 2]) -> Option<Self> {
        Sharding::of_code(code.into())?.placement(group).filter(|placement| !placement.is_alone())
    }

    /// The first placement of this group: at the founding of the cluster, or at the split that created it.
    #[must_use]
    pub fn at_birth(self) -> Self {
        Self {
            sharding: Sharding { groups: self.sharding.founding.max(self.group), ..self.sharding },
            ..self
        }
    }

    /// Whether this group has given keys to a child.
    pub fn was_split(self) -> bool {
        self.slots() != self.at_birth().slots()
    }

    /// Whether this is the group with which an unsharded cluster has begun.
    pub fn began_alone(self) -> bool {
        self.group == 1 && self.sharding.founding == 1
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
        let Self { group, sharding } = self;
        let equal = sharding.equal_ranges(sharding.groups);
        let is_halved = group > equal || group + equal <= sharding.groups;
        let ranges = if is_halved { 2 * equal } else { equal };
        let first = |range: u8| (u32::from(range) * u32::from(SLOTS)).div_ceil(ranges.into()) as u16;
        let range = sharding.range_of(group, ranges);
        first(range)..=first(range + 1) - 1
    }

    /// The placements of this group and of the group `child` after the split that creates `child`. `None`
    /// unless that is the next split of this group.
    pub fn split(self, child: u8) -> Option<[Self; 2]> {
        let is_own = |group: &u8| self.sharding.parent_of(*group) == Some(self.group);
        (self.groups() + 1..=GROUPS_MAX).find(is_own).filter(|next| *next == child)?;
        let sharding = self.sharding.grown_to(child)?;
        Some([self.group, child].map(|group| Self { group, sharding }))
    }

    /// Whether this is the only group, and it has none of the rules of sharding.
    #[inline]
    pub fn is_alone(self) -> bool {
        self.sharding.is_alone
    }

    /// Whether this group has all keys of the other group. The other placement may be from a later time.
    pub fn contains(self, other: Self) -> bool {
        let (own, others) = (self.slots(), other.slots());
        self.sharding.agrees_with(other.sharding)
            && own.contains(others.start())
            && own.contains(others.end())
    }

    /// Whether this key belongs to this group.
    pub fn has_key(self, database: u8, key: &[u8]) -> bool {
        self.sharding.group_of(database, key) == self.group
    }

    /// Whether any key of this database belongs to this group.
    pub fn has_database(self, database: u8) -> bool {
        self.sharding.spreads(database) || self.has_key(database, b"")
    }

    /// The lowest database with keys in this group, or 0 if splits have left the group without a database.
    pub fn first_database(self) -> u8 {
        (0..DATABASES as u8).find(|database| self.has_database(*database)).unwrap_or(0)
    }

    /// The databases that lie entirely in this group.
    pub fn whole_databases(self) -> impl Iterator<Item = u8> {
        (0..DATABASES as u8)
            .filter(move |number| !self.sharding.spreads(*number) && self.has_database(*number))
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

#[cfg(test)]
mod tests {
    use super::*;

    /// All numbers of founding groups, each with all numbers of groups that splits can lead to.
    fn shardings() -> impl Iterator<Item = Sharding> {
        let founded = (1..=GROUPS_MAX).filter_map(|groups| Sharding::new(groups, false));
        founded.flat_map(|it| (it.groups..=GROUPS_MAX).filter_map(move |groups| it.grown_to(groups)))
    }

    #[test]
    fn the_ranges_of_the_groups_contain_their_slots() {
        for sharding in shardings() {
            let mut ranges: Vec<_> =
                sharding.placements().map(|it| (it.slots().into_inner(), it.group)).collect();
            ranges.sort_unstable();
            let slots =
                ranges.iter().flat_map(|&((first, last), group)| (first..=last).map(move |it| (it, group)));
            assert!(
                slots.eq((0..SLOTS).map(|slot| (slot, Home::Slot(slot).group(sharding)))),
                "{sharding:?}"
            );
        }
    }

    #[test]
    fn a_split_moves_the_upper_half_of_one_range() {
        for before in shardings().filter(|sharding| sharding.groups < GROUPS_MAX) {
            let new = before.groups + 1;
            for placement in before.placements() {
                let Some([parent, child]) = placement.split(new) else {
                    assert_ne!(before.parent_of(new), Some(placement.group));
                    let after = before.grown_to(new).and_then(|it| it.placement(placement.group));
                    assert_eq!(after.unwrap().slots(), placement.slots());
                    continue;
                };
                let (lower, upper) = (parent.slots(), child.slots());
                assert_eq!(*lower.start()..=*upper.end(), placement.slots());
                assert!(lower.end() + 1 == *upper.start() && lower.len().abs_diff(upper.len()) <= 1);
            }
        }
        let three = Sharding::new(3, false).unwrap();
        assert_eq!([3, 4, 6, 7, 12, 13].map(|child| three.parent_of(child).unwrap_or(0)), [0, 1, 3, 1, 6, 1]);
        assert_eq!(three.placement(1).unwrap().split(7), None, "group 4 comes first");
    }

    #[test]
    fn each_sharding_has_one_code() {
        let codes = (-1..1_000).filter(|code| Sharding::of_code(*code).is_some());
        assert!(codes.eq((1..=16).chain(101..=116).chain([201])));
        assert_eq!([3, 103].map(Sharding::of_code), [false, true].map(|is_whole| Sharding::new(3, is_whole)));
        assert_eq!(Sharding::of_code(2_103), Sharding::new(3, true).unwrap().grown_to(5));
        assert!(shardings().all(|sharding| Sharding::of_code(sharding.code().into()) == Some(sharding)));
        assert_eq!([14_003, 65_099].map(Sharding::of_code), [None; 2]);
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
        let of = |groups| Sharding::new(groups, false).unwrap();
        let groups_of = |groups| [1, 2, 3, 4, 15].map(|number| Home::Database(number).group(of(groups)));
        assert_eq!([2, 3, 16].map(groups_of), [[2, 1, 2, 1, 2], [2, 1, 3, 1, 3], [9, 5, 13, 3, 16]]);
        assert_eq!([0, 5_461, 5_462, SLOTS - 1].map(|slot| Home::Slot(slot).group(of(3))), [1, 1, 2, 3]);
    }
}
