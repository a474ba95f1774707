//! What a server reports about each database, and the sum of these reports for a cluster.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The beginning of the fields in `INFO`. The number of the database follows.
pub const INFO_PREFIX: &str = "database";

/// One database in one server, or in the whole cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct DatabaseFigures {
    /// The number of the database.
    pub number: u8,
    /// The number of its keys.
    pub keys: u64,
    /// The accounted memory of its keys.
    pub memory_bytes: u64,
    /// Its limit in the whole cluster; 0 = no limit.
    pub memory_bytes_max: u64,
    /// The part of that limit which applies to `memory_bytes`. It is smaller in one group of a spread
    /// database.
    pub share_bytes: u64,
    /// The eviction policy that applies.
    pub policy: String,
    /// The policy is the database's own, and does not come from `--memory-policy`.
    pub has_own_policy: bool,
    /// Evictions since the server has loaded its state.
    pub evicted_keys: u64,
    /// Commands with keys in the last second.
    pub commands_per_s: u64,
}

impl DatabaseFigures {
    /// The value of the field in `INFO`.
    pub fn to_info(&self) -> String {
        let Self {
            keys,
            memory_bytes,
            memory_bytes_max,
            share_bytes,
            policy,
            evicted_keys,
            commands_per_s,
            ..
        } = self;
        format!(
            "keys={keys},used_memory={memory_bytes},maxmemory={memory_bytes_max},group_maxmemory={share_bytes},\
             maxmemory_policy={policy},own_policy={},evicted_keys={evicted_keys},ops_per_sec={commands_per_s}",
            u8::from(self.has_own_policy)
        )
    }

    /// The reverse of [`Self::to_info`]. `number` is the rest of the field's name after [`INFO_PREFIX`].
    pub fn of_info((number, value): (&str, &str)) -> Option<Self> {
        let parts: BTreeMap<&str, &str> = value.split(',').filter_map(|part| part.split_once('=')).collect();
        let count = |name: &str| parts.get(name)?.parse::<u64>().ok();
        Some(Self {
            number: number.parse().ok()?,
            keys: count("keys")?,
            memory_bytes: count("used_memory")?,
            memory_bytes_max: count("maxmemory")?,
            share_bytes: count("group_maxmemory")?,
            policy: parts.get("maxmemory_policy")?.escape_debug().to_string(),
            has_own_policy: count("own_policy")? == 1,
            evicted_keys: count("evicted_keys")?,
            commands_per_s: count("ops_per_sec")?,
        })
    }

    /// Whether the database has a limit or a policy of its own.
    pub fn has_settings(&self) -> bool {
        self.memory_bytes_max > 0 || self.has_own_policy
    }
}

/// The databases of one group, from the figures of its servers. The data comes from the first server that
/// names a database, so the leader should be first. Each server has its own clients, so their commands add
/// up.
pub fn of_group(servers: impl IntoIterator<Item = DatabaseFigures>) -> Vec<DatabaseFigures> {
    combine(servers, |sum, next| sum.evicted_keys = sum.evicted_keys.max(next.evicted_keys))
}

/// The databases of a cluster, from the results of [`of_group`].
pub fn of_cluster(groups: impl IntoIterator<Item = DatabaseFigures>) -> Vec<DatabaseFigures> {
    combine(groups, |sum, next| {
        sum.keys = sum.keys.saturating_add(next.keys);
        sum.memory_bytes = sum.memory_bytes.saturating_add(next.memory_bytes);
        sum.share_bytes = sum.share_bytes.saturating_add(next.share_bytes);
        sum.evicted_keys = sum.evicted_keys.saturating_add(next.evicted_keys);
    })
}

fn combine(
    all: impl IntoIterator<Item = DatabaseFigures>,
    add: impl Fn(&mut DatabaseFigures, &DatabaseFigures),
) -> Vec<DatabaseFigures> {
    let mut sums: BTreeMap<u8, DatabaseFigures> = BTreeMap::new();
    for next in all {
        let add_next = |sum: &mut DatabaseFigures| {
            sum.commands_per_s = sum.commands_per_s.saturating_add(next.commands_per_s);
            add(sum, &next);
        };
        sums.entry(next.number).and_modify(add_next).or_insert(next);
    }
    sums.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_data_counts_once_in_each_group_and_the_commands_of_all_servers_add_up() {
        let server = |keys, evicted_keys| DatabaseFigures {
            keys,
            evicted_keys,
            memory_bytes_max: 1_000,
            policy: "allkeys-lfu".to_owned(),
            commands_per_s: 5,
            ..DatabaseFigures::default()
        };
        assert_eq!(DatabaseFigures::of_info(("0", &server(3, 4).to_info())), Some(server(3, 4)));
        let groups = [of_group([server(10, 0), server(9, 7)]), of_group([server(20, 1)])];
        assert_eq!(of_cluster(groups.concat()), [DatabaseFigures { commands_per_s: 15, ..server(30, 8) }]);
    }
}
