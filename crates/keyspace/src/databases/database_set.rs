//! A set of databases, such as those that a command uses, or those that the ACL rule `db=` allows.

use quorate_resp::parse_integer;

use crate::basics::arguments::Args;
use crate::cluster::DATABASES;

/// A set of databases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DatabaseSet(u16);

const _: () = assert!(DATABASES == u16::BITS as usize);

impl DatabaseSet {
    /// No database.
    pub const NONE: Self = Self(0);
    /// All databases.
    pub const ALL: Self = Self(u16::MAX);

    /// The database with this number. The set is empty if there is no such database.
    pub fn of(number: u8) -> Self {
        Self(1u16.checked_shl(number.into()).unwrap_or(0))
    }

    /// The databases whose numbers are among these arguments. Other arguments are ignored, because they make
    /// their command fail.
    pub fn named(arguments: &Args<'_>) -> Self {
        let numbers = arguments.iter().filter_map(|argument| u8::try_from(parse_integer(argument)?).ok());
        numbers.map(Self::of).fold(Self::NONE, Self::and)
    }

    /// The databases of both sets.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// All databases that are not in this set.
    #[must_use]
    pub fn others(self) -> Self {
        Self(!self.0)
    }

    /// Whether the set has the database with this number.
    #[inline]
    pub fn contains(self, number: u8) -> bool {
        self.0 & Self::of(number).0 != 0
    }

    /// The databases of this set for which `keeps` holds.
    #[must_use]
    pub fn filter(self, keeps: impl Fn(u8) -> bool) -> Self {
        self.numbers().filter(|number| keeps(*number)).map(Self::of).fold(Self::NONE, Self::and)
    }

    /// The lowest number that is in both sets.
    pub fn first_of(self, other: Self) -> Option<u8> {
        let both = self.0 & other.0;
        (both != 0).then(|| both.trailing_zeros() as u8)
    }

    /// The numbers in ascending order.
    pub fn numbers(self) -> impl Iterator<Item = u8> {
        (0..DATABASES as u8).filter(move |number| self.0 >> number & 1 == 1)
    }
}
