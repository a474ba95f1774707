//! The child of a split is slower than the writers. The leader must pace them until the child has caught up,
//! and must stop when the split has ended. The child is only a position in the leader's log, which advances
//! by a fixed number of bytes.

use quorate_raft::Index;
use quorate_replica::{Event, Laggard};

use crate::invariants::{Violation, violation};
use crate::world::World;
use crate::world::schedule::{MS, Micros, SECOND};

/// The time between two reports of the child.
const REPORT_EVERY: Micros = 250 * MS;
/// The child begins with the backlog of this many periods between two reports.
const COPYING_PERIODS: u64 = 12;
const CAUGHT_UP_WITHIN: Micros = 120 * SECOND;
const UNPACED_WITHIN: Micros = 3 * SECOND;
const ATTEMPT: Index = Index(1);

impl World {
    pub(super) fn follow_slowly(&mut self) -> Result<(), Violation> {
        self.run_until(self.now() + CAUGHT_UP_WITHIN, |world| world.leading().is_some())?;
        let Some(mut applied) = self.leader_log().map(|log| log.last().index) else { return Ok(()) };
        self.run_until(self.now() + COPYING_PERIODS * REPORT_EVERY, |_| false)?;
        let written_bytes = self.leader_log().map_or(0, |log| log.outline().bytes_after(applied));
        let deadline = self.now() + CAUGHT_UP_WITHIN;
        // The bytes that the child had time for, but that have not made up a whole entry yet.
        let mut credit = 0;
        while self.now() < deadline {
            self.run_until(self.now() + REPORT_EVERY, |_| false)?;
            let Some((leader, log)) = self.leading().zip(self.leader_log()) else { continue };
            let behind_bytes = log.outline().bytes_after(applied);
            credit += written_bytes / COPYING_PERIODS / 2;
            if credit >= behind_bytes {
                return self.check_end_of_split();
            }
            applied = applied.max(log.outline().tail_start(behind_bytes - credit));
            credit = credit.saturating_sub(behind_bytes - log.outline().bytes_after(applied));
            self.give(leader, Event::ChildFollowed { attempt: ATTEMPT, applied });
        }
        violation("a child catches up", format!("it has applied only entry {applied}"))
    }

    fn leader_log(&self) -> Option<&quorate_raft::Node> {
        self.hosts[self.leading()?].raft()
    }

    fn check_end_of_split(&mut self) -> Result<(), Violation> {
        self.run_until(self.now() + UNPACED_WITHIN, |_| false)?;
        let mut paces = self.hosts.iter().filter_map(|host| host.process.as_ref()?.replica.pace());
        if paces.any(|pace| pace.laggard == Laggard::Child(ATTEMPT)) {
            return violation("pacing ends", "writers are slowed down after the end of a split".to_owned());
        }
        Ok(())
    }
}
