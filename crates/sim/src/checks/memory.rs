//! One server has no memory left. The data must stop growing on all of them, and grow again when that server has room, or is dead.

use crate::checks::ailments::{Ailment, NOTICED_AFTER, SERVES_WITHIN};
use crate::invariants::Violation;
use crate::world::network::HostIndex;
use crate::world::schedule::SECOND;
use crate::world::{SimEvent, World};

impl World {
    /// The first of these voters runs out of memory.
    pub(super) fn run_out_of_memory(&mut self, voters: &[HostIndex]) -> Result<(), Violation> {
        let (ailing, others) = (voters[0], &voters[1..]);
        self.probe(|probe| probe.ask_at(voters));
        self.fall_ill(Ailment::NoMemoryLeft, ailing, others[0]);
        self.run_until(self.now() + NOTICED_AFTER, |_| false)?;
        // The next leader must know it, too.
        if let Some(leader) = self.leading().filter(|leader| *leader != ailing) {
            self.tell_to_stop(leader);
        }
        // Deletions make room for single writes, so not all are refused.
        let since = self.now() + SECOND;
        let is_refused = |world: &Self| world.probes().any(|probe| probe.refused_at > since);
        if !self.run_until(since + SERVES_WITHIN, is_refused)? {
            let details = format!("n{} has no memory left, but no write is refused", ailing + 1);
            return Err(Violation { invariant: "memory left", details });
        }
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
}
