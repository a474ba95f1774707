//! Checks a cluster in which one server has no memory left. The data must stop growing on all servers, and
//! grow again when that server has free memory or is dead.

use quorate_keyspace::view::FULL_DISK;
use quorate_raft::{Payload, Term};
use quorate_replica::machine::entry::batch_head;

use crate::checks::degraded_servers::{Degradation, NOTICED_AFTER, SERVES_WITHIN};
use crate::invariants::Violation;
use crate::world::network::HostIndex;
use crate::world::schedule::SECOND;
use crate::world::{SimEvent, World};

/// How long the memory limit is watched. Several reports of the servers arrive in this time.
const WATCHED_SECONDS: u64 = 4;
/// A forced write adds this fraction (1/n) of the data, which is more than the hard limit allows.
const FORCED_PART: u64 = 8;

impl World {
    /// Lets the first of these voters run out of memory, and checks the writes during and after the shortage.
    pub(super) fn run_out_of_memory(&mut self, voters: &[HostIndex]) -> Result<(), Violation> {
        let (ailing, others) = (voters[0], &voters[1..]);
        self.probe(|probe| probe.ask_at(voters));
        self.fall_ill(Degradation::NoMemoryLeft, ailing, others[0]);
        self.run_until(self.now() + NOTICED_AFTER, |_| false)?;
        // The next leader must know of the shortage, too.
        if let Some(leader) = self.leading().filter(|leader| *leader != ailing) {
            self.tell_to_stop(leader);
        }
        // Deletions make room for single writes, so the check requires only that some write is refused.
        self.await_refusal(ailing, "no write is refused")?;
        self.check_that_limit_stays(ailing)?;
        let used = self.effects().map_or(0, |effects| effects.machine().memory().total());
        self.probe(|probe| probe.forced_bytes = Some(used / FORCED_PART));
        self.await_refusal(ailing, "scripts add data without end")?;
        self.probe(|probe| probe.forced_bytes = None);
        let dies = self.random.faults.chance(0.5) && !self.hosts[ailing].is_rotten;
        if dies {
            self.crash(ailing, false);
            self.probe(|probe| probe.ask_at(others));
        }
        self.hosts[ailing].memory_left_bytes = Some(u64::MAX);
        let since = self.now();
        self.run_until(since + SERVES_WITHIN, |world| world.unserved(since).is_none())?;
        if let Some((host, why)) = self.unserved(since) {
            let state = if dies { "is dead" } else { "has room again" };
            let details = format!("n{} accepts no writes although n{} {state}: {why}", host + 1, ailing + 1);
            return Err(Violation { invariant: "memory left", details });
        }
        if dies {
            self.schedule.after(0, SimEvent::Start { host: ailing });
        }
        self.probe(|probe| probe.ask_at(&[]));
        Ok(())
    }

    /// Waits until a write of a probe is refused. The writes that are in flight do not count.
    fn await_refusal(&mut self, ailing: HostIndex, otherwise: &str) -> Result<(), Violation> {
        let since = self.now() + SECOND;
        let is_refused = |world: &Self| world.probes().any(|probe| probe.refused_at > since);
        if self.run_until(since + SERVES_WITHIN, is_refused)? {
            return Ok(());
        }
        let details = format!("n{} has no memory left, but {otherwise}", ailing + 1);
        Err(Violation { invariant: "memory left", details })
    }

    /// Checks that the memory limit does not rise. Single writes and sessions can push the data above the
    /// limit, but no leader may take the resulting size as the next limit.
    fn check_that_limit_stays(&mut self, ailing: HostIndex) -> Result<(), Violation> {
        for _ in 0..WATCHED_SECONDS {
            let before = self.latest_memory_limit();
            self.run_until(self.now() + SECOND, |_| false)?;
            if let (Some((term, old)), Some((same, new))) = (before, self.latest_memory_limit())
                && term == same
                && new > old
            {
                let details =
                    format!("n{} has no memory left, but the limit rises from {old} to {new}", ailing + 1);
                return Err(Violation { invariant: "memory left", details });
            }
        }
        Ok(())
    }

    /// The term of the leader, and the limit in its last entry. `None` before the leader has applied an entry
    /// of its own term.
    fn latest_memory_limit(&self) -> Option<(Term, u64)> {
        let leader = self.hosts[self.leading()?].raft()?;
        let Payload::Data(payload) = &leader.entry(leader.last().index)?.payload else { return None };
        let (_, limit) = batch_head(payload).filter(|(_, limit)| ![0, FULL_DISK].contains(limit))?;
        (leader.term_at(leader.applied()) == Some(leader.term())).then_some((leader.term(), limit))
    }
}
