//! The memory that eviction frees for search indexes.
//!
//! A build uses up whatever eviction frees. So a build that does not fit even without the evictable keys must
//! get nothing, or it would evict each new key at once.

use quorate_keyspace::DatabaseSet;
use quorate_keyspace::keyspace::build_reserve;

use super::Group;
use super::eviction::GROWTH_PART;

impl Group {
    /// The memory that the indexes of these databases need below this limit: for a build, and for their
    /// copies of values that add `growth` to the keys.
    pub(super) fn room_for_indexes(&self, databases: DatabaseSet, growth: u64, limit: u64) -> u64 {
        let keyspace = self.machine.keyspace();
        if !keyspace.has_indexes() {
            return 0;
        }
        // An index copies a value at least once, and many short tags need far more than their text.
        let factor_of = |database| {
            let in_indexes: u64 = keyspace.index_statuses(database).map(|index| index.bytes).sum();
            let in_keys = keyspace.bytes_of(database).saturating_sub(in_indexes).max(1);
            (keyspace.index_statuses(database).len() as u64).max(in_indexes.div_ceil(in_keys))
        };
        let factor = databases.numbers().map(factor_of).max().unwrap_or(0);
        let is_building = databases.numbers().any(|it| keyspace.is_building(it) && self.can_finish_build(it));
        factor.saturating_mul(growth).min(limit / GROWTH_PART)
            + if is_building { build_reserve(limit) } else { 0 }
    }

    /// Whether the build in this database waits for memory that no eviction will free.
    pub(crate) fn is_build_stuck(&self, database: u8) -> bool {
        let keyspace = self.machine.keyspace();
        keyspace.has_indexes()
            && keyspace.lacks_room_to_build(database, &self.machine.limits_at(self.limit_of_builds()))
            && !self.can_finish_build(database)
    }

    /// The databases in which the rise to this format level builds an index again, each with such an index.
    pub(super) fn rebuilt_indexes(&self, level: u16) -> impl Iterator<Item = (u8, &[u8])> {
        let keyspace = self.machine.keyspace();
        let databases = if keyspace.has_indexes() { DatabaseSet::ALL } else { DatabaseSet::NONE };
        databases.numbers().filter_map(move |it| Some((it, keyspace.index_rebuilt_at(it, level)?)))
    }

    /// Why the rise to this format level could evict keys for a build. The size of the new index is unknown,
    /// so there must be room for a second copy of its database.
    pub(super) fn index_refuses_level(&self, level: u16, limit: u64) -> Option<String> {
        let keyspace = self.machine.keyspace();
        let has_room = |database| {
            let copy_bytes = keyspace.bytes_of(database);
            fits(keyspace.share_of_limit(database), || 2 * copy_bytes)
                && fits(limit, || self.machine.memory().total() + copy_bytes)
        };
        let (database, name) = self.rebuilt_indexes(level).find(|(database, _)| !has_room(*database))?;
        self.eviction.has_candidates(keyspace).then(|| {
            format!(
                "that level builds the index {} of database {database} again, which could evict keys. Drop the \
                 index, delete data, or raise the memory limit by {} bytes",
                name.escape_ascii(),
                keyspace.bytes_of(database) + build_reserve(u64::MAX)
            )
        })
    }

    /// The memory limit of the group, as the next entry will probably have it.
    fn limit_of_builds(&self) -> u64 {
        self.memory_limit.in_log.filter(|_| !self.is_leader()).unwrap_or(self.memory_limit.current)
    }

    /// Whether the running build of this database would probably fit if all evictable keys were gone.
    fn can_finish_build(&self, database: u8) -> bool {
        let keyspace = self.machine.keyspace();
        let lasting_bytes = |number: u8| {
            let unbuilt = if number == database { keyspace.unbuilt_bytes(number) } else { 0 };
            let part = keyspace.lasting_part(number, self.eviction.policy_of(keyspace, number));
            (keyspace.bytes_of(number).saturating_add(unbuilt) as f64 * part) as u64
        };
        let in_group = || {
            let in_databases = DatabaseSet::ALL.numbers().map(|it| keyspace.bytes_of(it)).sum();
            let others = self.machine.memory().total().saturating_sub(in_databases);
            DatabaseSet::ALL.numbers().map(lasting_bytes).fold(others, u64::saturating_add)
        };
        fits(keyspace.share_of_limit(database), || lasting_bytes(database))
            && fits(self.limit_of_builds(), in_group)
    }
}

fn fits(limit: u64, bytes: impl FnOnce() -> u64) -> bool {
    limit == 0 || bytes() <= limit - build_reserve(limit)
}
