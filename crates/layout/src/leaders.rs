//! Spreads the leaders over the machines, because a leader has about twice the work of a follower.

use std::collections::BTreeMap;

/// A group whose leadership the machine `own` should transfer, and the machine that should get it.
///
/// `leads` has the number of groups that each machine leads. `successors` has the groups that `own` leads,
/// each with the machines that could take over. Each transfer narrows the gap between two machines, so the
/// transfers end.
pub fn next_transfer(
    own: u64,
    leads: &BTreeMap<u64, usize>,
    successors: &BTreeMap<u8, Vec<u64>>,
) -> Option<(u8, u64)> {
    let count = |id: u64| leads.get(&id).copied().unwrap_or(0);
    let options = successors.iter().flat_map(|(group, ids)| ids.iter().map(|id| (*group, *id)));
    options.filter(|(_, id)| count(*id) + 1 < count(own)).min_by_key(|(_, id)| count(*id))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leadership_moves_only_if_that_narrows_a_gap() {
        let successors = [(1, vec![2]), (2, vec![2, 3])].into();
        assert_eq!(next_transfer(1, &[(1, 2), (2, 1)].into(), &successors), Some((2, 3)));
        assert_eq!(next_transfer(1, &[(1, 2), (2, 1), (3, 1)].into(), &successors), None);
    }
}
