//! The *map* says where to ask for each group: its cluster id, its committed members, and their addresses.
//! A map may be outdated, so no voter is removed because of a map alone.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::succession::{Succession, Witness};
use crate::{GROUPS_MAX, MACHINES_MAX};

/// The most bytes of a map as JSON.
pub const MAP_BYTES_MAX: usize = 256 << 10;
/// The most members of one group in a map. A real group has at most 7 voters and 7 learners.
const MEMBERS_MAX: usize = 16;
/// The most bytes of an address or a cluster id.
const TEXT_BYTES_MAX: usize = 255;

/// What one process knows about the groups of its cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Map {
    /// The groups by their numbers. Without sharding, the only group has the number 1.
    pub groups: BTreeMap<u8, GroupMap>,
    /// In a reply to `GROUP MAP`: the cluster ids of the groups whose members the sender cannot name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub unlocated: BTreeMap<u8, String>,
    /// The cluster ids that an operator has replaced by a restore or a recovery, each with its group.
    pub retired: BTreeMap<String, u8>,
    /// The client addresses of the machines that the sender's supervisor knows, including empty machines.
    /// [`Map::merge`] does not pass them on, so a machine that is gone is soon forgotten.
    pub machines: Vec<String>,
    /// The latest restore or recovery of each group. Only senders that have the cluster key pass them on.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub successions: BTreeMap<u8, Succession>,
}

/// A committed membership of one group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct GroupMap {
    /// The group's cluster id.
    pub cluster: String,
    /// A log index at which the group had these members.
    pub index: u64,
    /// The members by their node ids.
    pub members: BTreeMap<u64, Place>,
    /// The number of groups after the latest split that this group knows; `None` if it knows no split.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub groups: Option<u8>,
}

/// One member of a group. An unknown address is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Place {
    /// The incarnation of the member's data directory.
    pub incarnation: u64,
    /// Whether the member votes.
    pub is_voter: bool,
    /// The member's address for other servers.
    pub peer: String,
    /// The member's address for clients. It comes from a greeting, not from the log.
    pub client: String,
}

impl Map {
    /// Reads a map that another process has sent. `None` if it is malformed, or exceeds a limit.
    pub fn parse(json: &[u8]) -> Option<Self> {
        let map: Self = serde_json::from_slice(json).ok().filter(|_| json.len() <= MAP_BYTES_MAX)?;
        let is_plain = |text: &String| text.len() <= TEXT_BYTES_MAX && !text.contains(char::is_control);
        let is_valid = |group: &GroupMap| {
            let mut texts = group.members.values().flat_map(|place| [&place.peer, &place.client]);
            group.members.len() <= MEMBERS_MAX && is_plain(&group.cluster) && texts.all(is_plain)
        };
        let are_machines_valid = map.machines.len() <= MACHINES_MAX && map.machines.iter().all(is_plain);
        (are_machines_valid && map.groups.values().all(is_valid)).then_some(map)
    }

    /// The map as JSON, on one line.
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("a map is valid JSON")
    }

    /// Learns what another map knows about the groups, but not its retired cluster ids.
    pub fn merge(&mut self, other: &Self) {
        other.groups.iter().for_each(|(group, other)| self.merge_group(*group, other));
    }

    /// Learns the members of one group. A known cluster id is never replaced: otherwise writes could go to a
    /// group and to its restored copy.
    pub fn merge_group(&mut self, group: u8, other: &GroupMap) {
        sabotage!(merge_group(self, group, other));
        if self.retired.contains_key(&other.cluster) {
            return;
        }
        let known = self.groups.entry(group).or_insert_with(|| other.clone());
        if known.cluster != other.cluster {
            return;
        }
        // At the same index, the addresses of the later report win, because a server may have moved.
        let (mut newer, older) = match other.index >= known.index {
            true => (other.clone(), &*known),
            false => (known.clone(), other),
        };
        for (id, place) in &mut newer.members {
            let Some(before) = older.members.get(id) else { continue };
            for (address, before) in [(&mut place.peer, &before.peer), (&mut place.client, &before.client)] {
                if address.is_empty() {
                    address.clone_from(before);
                }
            }
        }
        newer.groups = newer.groups.max(older.groups);
        *known = newer;
    }

    /// Like [`Map::merge`], but also learns the retired cluster ids and the successions. Only for a map from
    /// a sender that has the cluster key.
    pub fn merge_trusted(&mut self, other: &Self) {
        self.merge_on_machine(other, &Witness::default());
    }

    /// Like [`Map::merge_trusted`], for the map of a machine. Only a machine can decide that a succession
    /// replaces its cluster, if the command that has made the succession did not know that cluster.
    pub fn merge_on_machine(&mut self, other: &Self, witness: &Witness) {
        self.merge_successions(other, witness);
        for (cluster, group) in &other.retired {
            if self.shares_succession(other, *group) {
                self.retire(*group, cluster);
            }
        }
        self.merge(other);
    }

    /// Forgets this cluster, so that another cluster can become this group. Only a succession brings it back.
    pub fn retire(&mut self, group: u8, cluster: &str) {
        if self.is_successor(group, cluster) {
            return;
        }
        self.retired.insert(cluster.to_owned(), group);
        self.groups.retain(|_, known| known.cluster != cluster);
    }

    /// The number of groups, in a cluster that was founded with this number. Each group knows only its own
    /// splits, so a restore of older data lowers the result.
    pub fn count_groups(&self, founding: u8) -> u8 {
        // A restore may have deleted the data of a group to make room.
        count_groups(founding, |group| {
            self.groups.get(&group).or_else(|| self.successions.get(&group)?.earlier().next())
        })
    }

    /// The groups in which this machine votes.
    pub fn groups_of(&self, id: u64) -> impl Iterator<Item = u8> {
        let votes = move |known: &GroupMap| known.members.get(&id).is_some_and(|place| place.is_voter);
        self.groups.iter().filter(move |(_, known)| votes(known)).map(|(group, _)| *group)
    }

    /// The cluster id of this group, if it is known.
    pub fn cluster_of(&self, group: u8) -> Option<&str> {
        self.groups.get(&group).map(|known| &*known.cluster)
    }
}

/// Like [`Map::count_groups`], for any set of clusters.
pub fn count_groups<'a>(founding: u8, cluster_of: impl Fn(u8) -> Option<&'a GroupMap>) -> u8 {
    (1..=GROUPS_MAX).fold(founding, |count, group| {
        let known = cluster_of(group).filter(|_| group <= count).and_then(|it| it.groups);
        count.max(known.unwrap_or(0).min(GROUPS_MAX))
    })
}

impl Place {
    /// The member's host name in lower case, if it is known.
    pub fn host(&self) -> Option<String> {
        Some(self.peer.rsplit_once(':')?.0.trim_matches(['[', ']']).to_ascii_lowercase())
    }
}

impl GroupMap {
    /// The known client addresses of the members.
    pub fn clients(&self) -> impl Iterator<Item = &str> {
        self.members.values().map(|place| &*place.client).filter(|client| !client.is_empty())
    }

    /// The host names of the members, as far as they are known, in lower case.
    pub fn hosts(&self) -> impl Iterator<Item = String> {
        self.members.values().filter_map(Place::host)
    }

    /// The member with this node id, if it has this data directory.
    pub fn place_of(&self, id: u64, incarnation: u64) -> Option<&Place> {
        self.members.get(&id).filter(|place| place.incarnation == incarnation)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(cluster: &str, index: u64, clients: &[(u64, &str)]) -> GroupMap {
        let place =
            |(id, client): &(u64, &str)| (*id, Place { client: (*client).into(), ..Place::default() });
        GroupMap {
            cluster: cluster.into(),
            index,
            members: clients.iter().map(place).collect(),
            groups: None,
        }
    }

    #[test]
    fn the_higher_index_wins_and_keeps_the_known_addresses() {
        let mut map = Map::default();
        map.merge_group(1, &group("a", 5, &[(1, "h1:1"), (2, "h2:1")]));
        map.merge_group(1, &group("a", 9, &[(2, ""), (3, "")]));
        map.merge_group(1, &group("a", 7, &[(1, "h1:1"), (2, "old:1"), (3, "h3:1")]));
        assert_eq!(map.groups[&1], group("a", 9, &[(2, "h2:1"), (3, "h3:1")]));
    }

    #[test]
    fn only_a_trusted_map_replaces_a_cluster_id() {
        let (mut map, mut restored) = (Map::default(), Map::default());
        map.merge_group(1, &group("a", 5, &[]));
        restored.retire(1, "a");
        restored.merge_group(1, &group("b", 9, &[]));
        map.merge(&restored);
        assert_eq!(map.cluster_of(1), Some("a"));
        map.merge_trusted(&restored);
        map.merge_group(1, &group("a", 99, &[]));
        assert_eq!(map.cluster_of(1), Some("b"));
    }

    #[test]
    fn a_map_with_control_characters_or_too_many_members_is_refused() {
        let json = |group| Map { groups: [(1, group)].into(), ..Map::default() }.to_json();
        assert!(Map::parse(json(group("a", 1, &[(1, "h:1")])).as_bytes()).is_some());
        assert_eq!(Map::parse(json(group("a", 1, &[(1, "\x1b[2J:1")])).as_bytes()), None);
        let many: Vec<(u64, &str)> = (0..=MEMBERS_MAX as u64).map(|id| (id, "")).collect();
        assert_eq!(Map::parse(json(group("a", 1, &many)).as_bytes()), None);
    }
}
