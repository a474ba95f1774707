//! A rolling restart: each server is restarted as soon as the previous one says that it is ready. Some server
//! must accept writes all the time.

use crate::invariants::Violation;
use crate::world::World;
use crate::world::network::HostIndex;
use crate::world::schedule::{MS, Micros, SECOND};

/// The longest time without an accepted write. An election fits into it, but the replay of a long log does
/// not.
const UNSERVED_MAX: Micros = 4 * SECOND;
/// The longest duration of a step in which a server applies one entry.
const SLOW_STEP: Micros = 8 * MS;
/// The longest time that the replay of the longest log may take when the rolling restart begins. The steps
/// are made faster to meet this limit. Otherwise, because clients keep writing, each replay would take twice
/// as long as the previous replay.
const REPLAY_MAX: Micros = 20 * SECOND;
/// The longest pause of a client before its next operation.
pub(super) const QUIET_PAUSE: Micros = 300 * MS;
/// The most clients of transactions beside which pacing must get a server ready. They already ask for more
/// than the servers can do. Paced writers keep a third of their speed, so with still more clients the leader
/// may give up, and the operator must reduce the load.
const PACED_CLIENTS_MAX: u32 = 24;
/// The longest pause of a client once the operator has reduced the load.
const RELIEF_PAUSE: Micros = 6 * SECOND;
/// Time limit for a restarted server to become ready, if its log is empty.
const READY_WITHIN: Micros = 120 * SECOND;
/// The time that each entry of the log adds to [`READY_WITHIN`]. Clients write during the replay, so an entry
/// costs more than one step.
const READY_WITHIN_PER_ENTRY: Micros = 2 * SLOW_STEP;
/// The steps that each entry of the log adds instead, if all entries are slow. An entry then takes two steps,
/// so the clients can keep the servers busy. Paced writers leave a server only a fifth of its speed.
const STEPS_PER_SLOW_ENTRY: u64 = 2 * 5;

impl World {
    pub(crate) fn restart_in_turn(&mut self, voters: &[HostIndex]) -> Result<(), Violation> {
        let longest = voters.iter().map(|host| self.log_length(*host)).max().unwrap_or_default();
        let step = SLOW_STEP.min(REPLAY_MAX / longest.max(1));
        let host = &mut self.options.host;
        let steps = (host.wake_min, host.wake_max);
        (host.wake_min, host.wake_max) = (step / 2, step);
        // A server that has fallen behind catches up only if the load is below the cluster's capacity, or
        // if the leader paces the writers.
        let is_overloaded = self.options.workload.transactions > PACED_CLIENTS_MAX;
        self.workload.calm_down(if is_overloaded { RELIEF_PAUSE } else { QUIET_PAUSE });
        self.probe(|probe| probe.ask_at(voters));
        self.run_until(self.now() + READY_WITHIN, |world| world.unserved(0).is_none())?;
        let are_slow = self.options.host.script_lasts > 0;
        let per_entry = if are_slow { STEPS_PER_SLOW_ENTRY * step } else { READY_WITHIN_PER_ENTRY };
        for host in voters {
            let limit = READY_WITHIN + self.log_length(*host) * per_entry;
            self.crash_for_a_while(*host, false);
            self.serve_until("is ready", limit, |world| world.is_ready(*host) || world.hosts[*host].is_gone)?;
            if self.hosts[*host].is_gone {
                // The server has found damage on its disk, and must not start. An operator would replace it
                // before the next restart.
                break;
            }
        }
        let last = self.now();
        self.serve_until("all accept writes", READY_WITHIN, |world| world.unserved(last).is_none())?;
        (self.options.host.wake_min, self.options.host.wake_max) = steps;
        self.probe(|probe| probe.ask_at(&[]));
        Ok(())
    }

    /// Whether the server reports that it is ready, so that the next server may restart.
    fn is_ready(&self, host: HostIndex) -> bool {
        self.hosts[host].process.as_ref().is_some_and(|process| process.replica.has_caught_up())
    }

    /// The number of entries that a server applies again when it starts.
    pub(crate) fn log_length(&self, host: HostIndex) -> u64 {
        let node = self.hosts[host].raft();
        node.map_or(0, |node| node.last().index.distance_from(node.snapshot().index))
    }

    fn serve_until(
        &mut self,
        what: &str,
        limit: Micros,
        is_done: impl Fn(&Self) -> bool,
    ) -> Result<(), Violation> {
        let is_unserved = |world: &Self| world.last_served() + UNSERVED_MAX < world.now();
        self.run_until(self.now() + limit, |world| is_done(world) || is_unserved(world))?;
        let details = if is_unserved(self) {
            format!("no server has accepted a write for {} s", UNSERVED_MAX / SECOND)
        } else if is_done(self) {
            return Ok(());
        } else {
            format!("it takes more than {} s until: {what}", limit / SECOND)
        };
        Err(Violation { invariant: "rolling restart", details })
    }
}
