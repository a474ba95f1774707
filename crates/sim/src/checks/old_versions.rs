//! A server without memory pauses applying while it writes a snapshot. Its state must not change during a
//! pause. The other checks show that the cluster still serves, and that each pause ends.

use quorate_raft::Index;
use quorate_replica::Machine;
use quorate_replica::replica::Event;
use quorate_replica::transfer::SnapshotNews;

use crate::invariants::Violation;
use crate::world::World;
use crate::world::network::HostIndex;
use crate::world::schedule::{MS, Micros};

/// The longest time that one piece of work of the snapshot worker takes during a pause.
const PAUSE_MAX: Micros = 400 * MS;

/// Whether the old versions of a snapshot have used up their memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OldVersions {
    /// The server writes no snapshot, or has enough memory for it.
    None,
    /// The server is short of memory, but may apply at present.
    Growing,
    /// The replica learns of a pause in its next step.
    Full,
    /// The replica pauses at this applied index.
    Paused(Index),
}

impl World {
    fn set_old_versions(&mut self, host: HostIndex, state: OldVersions) {
        self.hosts[host].process.iter_mut().for_each(|process| process.old_versions = state);
    }

    fn old_versions(&self, host: HostIndex) -> OldVersions {
        self.hosts[host].process.as_ref().map_or(OldVersions::None, |process| process.old_versions)
    }

    /// A server begins a snapshot.
    pub(crate) fn begin_old_versions(&mut self, host: HostIndex) {
        if self.hosts[host].memory_left_bytes == Some(0) {
            self.set_old_versions(host, OldVersions::Growing);
        }
    }

    /// Begins or ends a pause before the next piece of work of the snapshot worker. Returns how much longer
    /// that work takes.
    pub(crate) fn draw_pause(&mut self, host: HostIndex) -> Micros {
        if self.old_versions(host) == OldVersions::None {
            return 0;
        }
        let is_paused = self.random.disks.chance(0.5);
        self.set_old_versions(host, if is_paused { OldVersions::Full } else { OldVersions::Growing });
        self.give(host, Event::PauseApplying(is_paused));
        if is_paused { self.random.disks.between(0, PAUSE_MAX) } else { 0 }
    }

    /// The end of the snapshot ends a pause without a further event, as on a real server.
    pub(crate) fn follow_old_versions(&mut self, host: HostIndex, news: &SnapshotNews) {
        if matches!(news, SnapshotNews::Taken(_) | SnapshotNews::NotTaken { .. }) {
            self.set_old_versions(host, OldVersions::None);
        } else if matches!(news, SnapshotNews::Complete { .. })
            && self.old_versions(host) != OldVersions::None
        {
            // A received snapshot may replace the state during a pause.
            self.set_old_versions(host, OldVersions::Growing);
        }
    }

    /// Called after each step.
    pub(crate) fn check_pause(&mut self, host: HostIndex) -> Result<(), Violation> {
        let machine = self.hosts[host].process.as_ref().and_then(|process| process.replica.machine());
        let Some(applied) = machine.map(Machine::applied) else { return Ok(()) };
        match self.old_versions(host) {
            OldVersions::Full => self.set_old_versions(host, OldVersions::Paused(applied)),
            OldVersions::Paused(index) if applied != index => {
                let details = format!("n{} has paused at entry {index}, but applied {applied}", host + 1);
                return Err(Violation { invariant: "memory left", details });
            }
            OldVersions::None | OldVersions::Growing | OldVersions::Paused(_) => {}
        }
        Ok(())
    }
}
