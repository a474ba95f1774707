//! Finds the groups to which a command of an import goes. Groups are counted from 0 here.

use bytes::Bytes;
use quorate_keyspace::slots::is_in_each_group;
use quorate_keyspace::{Sharding, commands};

use crate::source::stream::names_of;

/// The groups that must run a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    One(usize),
    /// The command changes something that every group has, such as the functions, or the record of the
    /// import's position.
    All,
    /// The command has keys of several groups, so no group can run it.
    Spread,
}

/// The group that has this key.
pub(super) fn group_of(database: u8, key: &[u8], sharding: Sharding) -> usize {
    if sharding.groups() == 1 { 0 } else { usize::from(sharding.group_of(database, key) - 1) }
}

impl Route {
    pub(crate) fn of(database: u8, words: &[Bytes], sharding: Sharding) -> Self {
        if sharding.groups() == 1 {
            return Self::One(0);
        }
        let Some(names) = names_of(database, words) else { return Self::All };
        let mut owners = names
            .iter()
            .filter(|(_, key)| !is_in_each_group(key))
            .map(|(database, key)| group_of(*database, key, sharding));
        match owners.next() {
            Some(first) if owners.all(|other| other == first) => Self::One(first),
            Some(_) => Self::Spread,
            None if commands::find(words).is_some_and(quorate_keyspace::Spec::is_write) => Self::All,
            None => Self::One(0),
        }
    }

    pub(crate) fn includes(self, group: usize) -> bool {
        self == Self::All || self == Self::One(group)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Of two groups, the first has `b` and database 2, and the second has `a` and database 1.
    #[test]
    fn a_command_goes_to_the_groups_of_its_keys() {
        for (database, line, route) in [
            (0, "SET a 1", Route::One(1)),
            (2, "MSET a 1 b 1", Route::One(0)),
            (0, "MSET a 1 b 1", Route::Spread),
            (1, "MOVE a 2", Route::Spread),
            (0, "RENAME quorate:import: a", Route::One(1)),
            (0, "DUMP quorate:import:a", Route::One(1)),
            (1, "SET quorate:import 1", Route::All),
            (1, "FLUSHDB", Route::All),
            (0, "SELECT 1", Route::All),
        ] {
            let words: Vec<Bytes> = line.split(' ').map(Bytes::from).collect();
            assert_eq!(Route::of(database, &words, Sharding::new(2, false).unwrap()), route, "{line}");
        }
    }
}
