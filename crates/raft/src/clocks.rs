//! The voters' clocks, from which the caller computes the replicated time. Elections and commits do not
//! depend on them.

use crate::leader::Leader;
use crate::membership::Membership;
use crate::node_state::NodeState;
use crate::progress::Progress;

/// The clocks of one node's caller: two numbers in the same unit. 0 means unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClockReading {
    /// The caller's wall clock, which may be wrong or jump.
    pub wall: u64,
    /// The replicated time, if the caller knows how much time has passed since the last entry.
    pub replicated: u64,
}

/// The clocks of a majority. While only a minority of the wall clocks is wrong, the correct time is between
/// `reached` and `not_passed`. If all voters have reported, both values are the median of the clocks. With an
/// even number of voters, they are the two middle clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Clocks {
    /// The highest time that a majority of the wall clocks has reached.
    pub reached: u64,
    /// The lowest time that a majority of the wall clocks has not passed.
    pub not_passed: u64,
    /// The highest replicated time that a follower has reported, even if that follower is no longer a member;
    /// 0 if no follower knew the time. The highest value counts, because each follower knows only a lower
    /// bound of the elapsed time.
    pub replicated: u64,
}

impl Leader {
    /// The clocks of the voters. `None` until a majority has reported its clocks in this term. A report
    /// counts only if its sender has all entries of earlier terms.
    pub(crate) fn clocks(&self, node: &NodeState) -> Option<Clocks> {
        let own = node.clock.wall;
        let reached = self.majority(node, own, |progress| progress.wall_clock(node.steady));
        // Invert the order of the clocks, so that `majority` finds the lowest time. An unknown clock stays 0,
        // and thus counts as the highest time.
        let turned = |clock: u64| if clock == 0 { 0 } else { u64::MAX - clock };
        let not_passed =
            u64::MAX - self.majority(node, turned(own), |progress| turned(progress.wall_clock(node.steady)));
        // Require a majority in each membership that may become current again. If a change is undone, perhaps
        // only the previous members know how much time has passed.
        let mut memberships = node.memberships.possible();
        let have_reported = memberships.all(|membership| {
            self.majority_of(membership, node, own, |progress| progress.wall_clock(node.steady)) > 0
        });
        have_reported.then_some(Clocks { reached, not_passed, replicated: self.reported_time })
    }

    /// Whether members may leave. A leader that has just started needs their clocks first: perhaps only a
    /// leaving member knows how much time has passed.
    pub(crate) fn has_asked_for_time(&self, node: &NodeState) -> bool {
        sabotage!(has_asked_for_time());
        let ClockReading { wall, replicated } = node.clock;
        wall == 0 || replicated > 0 || self.clocks(node).is_some()
    }

    /// Whether this leader may change to the membership `next` without losing the replicated time. If the
    /// voters of `next` have just restarted, perhaps only this leader knows how much time has passed.
    pub(crate) fn keeps_time(&self, node: &NodeState, next: &Membership) -> bool {
        sabotage!(keeps_time());
        let knows = |progress: &Progress| progress.knows_time(node.ticks, node.limits.heartbeat_ticks);
        next.is_voter(node.id) || node.clock.replicated == 0 || self.majority_of(next, node, false, knows)
    }
}
