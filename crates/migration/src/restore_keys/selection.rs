//! Which keys a restore concerns, and which groups have them.

use anyhow::ensure;
use quorate_keyspace::slots::IMPORT_PART;
use quorate_keyspace::{DATABASES, Keyspace, Placement, Record, matches};

use crate::Target;

/// The keys to restore, and what happens to keys that differ.
#[derive(Clone, Copy, Debug)]
pub struct Selection<'a> {
    /// `None` means all databases.
    pub database: Option<OneDatabase>,
    /// A pattern of `KEYS`. `None` means all keys, and the search indexes.
    pub pattern: Option<&'a str>,
    /// Keys that have changed since the chosen point in time are replaced.
    pub replaces: bool,
    /// Keys that did not exist at the chosen point in time are deleted.
    pub deletes: bool,
}

/// A database that is restored.
#[derive(Clone, Copy, Debug)]
pub struct OneDatabase {
    /// Its number at the chosen point in time.
    pub from: u8,
    /// The database that gets its keys.
    pub into: u8,
}

impl OneDatabase {
    pub(super) fn is_copy(self) -> bool {
        self.from != self.into
    }
}

impl Selection<'_> {
    pub(super) fn databases(&self) -> Vec<OneDatabase> {
        let all = || (0..DATABASES as u8).map(|from| OneDatabase { from, into: from }).collect();
        self.database.map_or_else(all, |only| vec![only])
    }

    /// Whether a whole database becomes equal to its earlier state.
    pub(super) fn replaces_database(&self) -> bool {
        self.pattern.is_none() && self.replaces
    }

    /// Whether the state of the group `earlier` has all selected keys of the group `now`.
    pub fn is_covered(&self, earlier: Placement, now: Placement) -> bool {
        let is_whole_there = |it: OneDatabase| {
            earlier.groups() == 1 || !earlier.sharding().spreads(it.from) && earlier.has_database(it.from)
        };
        earlier.contains(now) || self.database.is_some_and(is_whole_there)
    }

    /// The selected keys of a database. A state can also have keys that a split has given to another group.
    pub(super) fn keys_in<'k>(
        &self,
        keyspace: &'k Keyspace,
        database: u8,
        group: Placement,
    ) -> impl Iterator<Item = Record<'k>> {
        let is_selected = move |key: &[u8]| {
            self.pattern.is_none_or(|pattern| matches(pattern.as_bytes(), key))
                && (group.groups() == 1 || group.has_key(database, key))
                && !key.starts_with(IMPORT_PART.as_bytes())
        };
        keyspace
            .iter_with_foreign(database)
            .map(|(_, value)| value)
            .filter(move |it| is_selected(it.key()) && is_alive(keyspace, *it))
    }
}

/// Some keys have expired, and are not removed yet.
pub(super) fn is_alive(keyspace: &Keyspace, value: Record<'_>) -> bool {
    !(1..=keyspace.now_ms()).contains(&value.meta().deadline_ms)
}

/// One group of the running cluster.
#[derive(Clone, Debug)]
pub struct RunningGroup {
    /// Its servers.
    pub target: Target,
    /// Its keys, as of the start of the tool.
    pub placement: Placement,
}

impl RunningGroup {
    /// The groups with keys of this database. Fails if one of them is not among `groups`.
    pub(super) fn holding(database: u8, groups: &[Self]) -> anyhow::Result<Vec<&Self>> {
        let found = Vec::from_iter(groups.iter().filter(|it| it.placement.has_database(database)));
        let all = groups[0].placement.sharding().placements().filter(|it| it.has_database(database));
        ensure!(
            found.len() == all.count(),
            "database {database} has keys in another group: give --servers the addresses of the machines' proxies"
        );
        Ok(found)
    }
}
