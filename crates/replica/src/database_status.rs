//! The figures of each database, for operators.

use quorate_keyspace::{DatabaseLimits, DatabaseSet, EvictionPolicy};

use crate::group::Group;

/// One database, as one server sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DatabaseStatus {
    /// The number of the database.
    pub number: u8,
    /// The number of its keys in this group.
    pub keys: u64,
    /// How many of those keys have a TTL.
    pub expiring_keys: u64,
    /// The accounted memory of its keys.
    pub used_bytes: u64,
    /// Its own settings.
    pub limits: DatabaseLimits,
    /// The part of its limit that applies in this group; 0 = no limit.
    pub share_bytes: u64,
    /// Its own policy, or else this server's `--memory-policy`.
    pub policy: EvictionPolicy,
    /// How many of its keys were evicted since this server has loaded its state.
    pub evicted_keys: u64,
    /// How many commands with keys this server's clients have sent to it.
    pub commands: u64,
    /// The build of a search index waits for memory that no eviction will free.
    pub is_build_stuck: bool,
}

impl Group {
    pub(crate) fn database_statuses(&self) -> Vec<DatabaseStatus> {
        // Until its takeover, a child has only a copy of the databases that its parent reports.
        if self.machine.following().is_some() {
            return Vec::new();
        }
        let keyspace = self.machine.keyspace();
        let status = |number: u8| DatabaseStatus {
            number,
            keys: keyspace.keys_in(number),
            expiring_keys: keyspace.sizes().find(|it| it.0 == usize::from(number)).map_or(0, |it| it.2),
            used_bytes: keyspace.bytes_of(number),
            limits: keyspace.limit_table().of(number),
            share_bytes: keyspace.share_of_limit(number),
            policy: self.eviction.policy_of(keyspace, number),
            is_build_stuck: self.is_build_stuck(number),
            evicted_keys: keyspace.evicted_from(number),
            commands: self.gateway.key_uses.commands[usize::from(number)],
        };
        let is_used = |number: u8| {
            let has_settings = keyspace.limit_table().of(number) != DatabaseLimits::default();
            let was_used =
                self.gateway.key_uses.commands[usize::from(number)] + keyspace.evicted_from(number) > 0;
            let has_index = keyspace.index_definitions(number).next().is_some();
            keyspace.keys_in(number) > 0
                || keyspace.placement().has_database(number) && (has_settings || has_index || was_used)
        };
        DatabaseSet::ALL.filter(is_used).numbers().map(status).collect()
    }
}
