//! A set of groups.

use std::fmt;

use quorate_keyspace::slots::GROUPS_MAX;

/// A set of group numbers, which begin with 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupSet(u16);

const _: () = assert!(GROUPS_MAX as u32 <= u16::BITS);

impl GroupSet {
    pub(crate) fn of(group: u8) -> Self {
        Self(1 << (group - 1))
    }

    /// Whether this group is in the set.
    pub fn contains(self, group: u8) -> bool {
        self.0 >> (group - 1) & 1 == 1
    }

    /// Adds or removes a group.
    pub fn set(&mut self, group: u8, is_in: bool) {
        self.0 = self.0 & !(1 << (group - 1)) | u16::from(is_in) << (group - 1);
    }

    /// The groups in ascending order.
    pub fn iter(self) -> impl Iterator<Item = u8> {
        let last = (u16::BITS - self.0.leading_zeros()) as u8;
        (1..=last).filter(move |group| self.contains(*group))
    }

    /// Whether the set has no group.
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// The groups of this set whose numbers are at most `last`.
    pub(crate) fn up_to(self, last: u8) -> Self {
        Self(self.0 & u16::MAX >> (u16::BITS - u32::from(last)))
    }

    pub(crate) fn without(self, others: Self) -> Self {
        Self(self.0 & !others.0)
    }
}

impl FromIterator<u8> for GroupSet {
    fn from_iter<T: IntoIterator<Item = u8>>(groups: T) -> Self {
        Self(groups.into_iter().fold(0, |set, group| set | 1 << (group - 1)))
    }
}

/// Writes `group 2` or `groups 1, 3`.
impl fmt::Display for GroupSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let numbers: Vec<String> = self.iter().map(|group| group.to_string()).collect();
        write!(f, "group{} {}", if numbers.len() == 1 { "" } else { "s" }, numbers.join(", "))
    }
}
