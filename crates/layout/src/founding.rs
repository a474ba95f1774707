//! Which groups may be created, and on which machines.

use std::collections::BTreeMap;

use crate::map::Map;

/// Whether this group may be created without data. It may not if it exists, or has ever existed: otherwise,
/// machines that have lost their disks would create a second, empty group for the same keys.
pub fn may_found_empty(map: &Map, group: u8) -> bool {
    sabotage!(may_found_empty());
    !map.groups.contains_key(&group) && !map.retired.values().any(|retired| *retired == group)
}

/// The founders of each of `groups` groups. The groups take the machines in turn, so the numbers of groups on
/// two machines differ by at most one. `copies` must not exceed the number of machines.
pub fn place(groups: u8, machines: &[u64], copies: usize) -> BTreeMap<u8, Vec<u64>> {
    let mut turns = machines.iter().copied().cycle();
    (1..=groups).map(|group| (group, turns.by_ref().take(copies).collect())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_groups_are_spread_evenly() {
        let placed = place(3, &[1, 2, 3, 4], 3);
        assert_eq!(placed, [(1, vec![1, 2, 3]), (2, vec![4, 1, 2]), (3, vec![3, 4, 1])].into());
    }

    #[test]
    fn a_group_that_was_retired_is_not_created_empty() {
        let mut map = Map::default();
        map.retire(2, "a");
        assert!(may_found_empty(&map, 1) && !may_found_empty(&map, 2));
    }
}
