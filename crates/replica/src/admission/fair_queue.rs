//! Fair queuing by virtual time: all members get the same amount of work, whatever the size of their turns.

use std::collections::BTreeMap;

/// The members that wait for a turn.
///
/// The virtual time is the work that a member would have received if it had always been in the queue. The
/// next turn belongs to the member that would finish that turn first. So a newcomer with a small request does
/// not wait for a whole round of large ones.
#[derive(Debug)]
pub(super) struct FairQueue<M> {
    /// The members with the beginning of their next turn, by its expected end and then by their arrival.
    members: BTreeMap<(u64, u64), (M, u64)>,
    arrivals: u64,
    virtual_ns: u64,
}

impl<M> Default for FairQueue<M> {
    fn default() -> Self {
        Self { members: BTreeMap::new(), arrivals: 0, virtual_ns: 0 }
    }
}

impl<M: Copy> FairQueue<M> {
    pub(super) fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// The member whose turn it is.
    pub(super) fn first(&self) -> Option<M> {
        self.members.first_key_value().map(|(_, (member, _))| *member)
    }

    /// Adds a member whose first turn will have this much work.
    pub(super) fn enter(&mut self, member: M, cost_ns: u64) {
        self.insert(member, self.virtual_ns, cost_ns);
    }

    fn insert(&mut self, member: M, begin_ns: u64, cost_ns: u64) {
        self.arrivals += 1;
        self.members.insert((begin_ns + cost_ns, self.arrivals), (member, begin_ns));
    }

    /// Ends the turn of the first member. It stays if `next_ns` gives the expected work of its next turn.
    pub(super) fn end_turn(&mut self, used_ns: u64, next_ns: Option<u64>) {
        let Some((_, (member, begin_ns))) = self.members.pop_first() else { return };
        self.virtual_ns += used_ns.div_ceil(self.members.len() as u64 + 1);
        if let Some(next_ns) = next_ns {
            self.insert(member, begin_ns + used_ns, next_ns);
        }
    }

    pub(super) fn retain(&mut self, stays: impl Fn(M) -> bool) {
        self.members.retain(|_, (member, _)| stays(*member));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Gives out this much work to members that always have more. Each member is the cost of its turns.
    fn serve(queue: &mut FairQueue<u64>, work_ns: u64) -> BTreeMap<u64, u64> {
        let mut served = BTreeMap::new();
        while served.values().sum::<u64>() < work_ns {
            let cost_ns = queue.first().unwrap();
            queue.end_turn(cost_ns, Some(cost_ns));
            *served.entry(cost_ns).or_default() += cost_ns;
        }
        served
    }

    #[test]
    fn a_late_member_gets_half_of_the_work_whatever_the_size_of_its_turns() {
        let mut queue = FairQueue::default();
        queue.enter(10_000, 10_000);
        serve(&mut queue, 9_000_000);
        queue.enter(100, 100);
        assert!(serve(&mut queue, 1_000_000)[&100].abs_diff(500_000) <= 10_000);
    }

    #[test]
    fn small_newcomers_go_first_but_starve_no_one() {
        let mut queue = FairQueue::default();
        queue.enter("large", 10_000);
        let overtakes = |_: &u32| {
            queue.enter("small", 0);
            let is_first = queue.first() == Some("small");
            queue.end_turn(100, None);
            is_first
        };
        assert_eq!((0..1_000).take_while(overtakes).count(), 200);
    }
}
