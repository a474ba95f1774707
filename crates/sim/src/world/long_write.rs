//! Simulates a server that is busy with one long write, and sends keepalives meanwhile.

use quorate_raft::Position;
use quorate_replica::Machine;
use quorate_replica::keepalive::{KEEPALIVES_MS_MAX, KeepaliveMessages};
use quorate_replica::replica::Actions;

use crate::invariants::Violation;
use crate::world::network::HostIndex;
use crate::world::schedule::{MS, Micros};
use crate::world::{ProcessEvent, SimEvent, World};

/// The time between two keepalives during a long write.
const KEEPALIVES_EVERY: Micros = 20 * MS;

impl World {
    /// Delays the actions of a step with a long write until the write has run. Until then, the server sends
    /// only keepalives.
    pub(super) fn work_long(
        &mut self,
        host: HostIndex,
        (signs, busy): (&KeepaliveMessages, Micros),
        actions: Actions,
    ) {
        let process = self.hosts[host].process.as_mut().expect("it has just been stepped");
        let running = process.replica.machine().map_or(Position::ZERO, Machine::applied_position);
        // An entry has the time at which its step began, although it is written later.
        for write in &actions.persist {
            self.invariants.replicated_time.wrote(&write.entries, self.schedule.now());
        }
        process.lives.finished = Some(Box::new(actions));
        self.schedule_in_process(host, busy, ProcessEvent::Finished);
        if quorate_raft::sabotage::is_on("silent-while-busy") {
            return;
        }
        let (messages, life) = (signs.while_applying(running), self.hosts[host].life);
        let times = (1..)
            .map(|count| count * KEEPALIVES_EVERY)
            .take_while(|after| *after < busy.min(KEEPALIVES_MS_MAX * MS));
        for after in times {
            self.schedule.after(after, SimEvent::Keepalive { host, life, messages: messages.clone() });
        }
    }

    /// Performs the delayed actions of a step when its long write has finished.
    pub(crate) fn finish_step(&mut self, host: HostIndex) -> Result<(), Violation> {
        let process = self.hosts[host].process.as_mut();
        match process.and_then(|process| process.lives.finished.take()) {
            Some(actions) => self.perform(host, *actions),
            None => Ok(()),
        }
    }
}
