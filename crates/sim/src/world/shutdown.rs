//! Servers that are asked to shut down: they transfer leadership, answer their clients, and stop.

use quorate_replica::Event;
use quorate_replica::command::{Reply, ReplyError};
use quorate_replica::replica::Shutdown;

use crate::invariants::Violation;
use crate::world::World;
use crate::world::network::HostIndex;

/// The probability that a shutdown hits the leader instead of a random server.
const LEADERS: f64 = 0.7;

impl World {
    pub(crate) fn tell_to_stop(&mut self, host: HostIndex) {
        let leader = self.leading().filter(|_| self.random.faults.chance(LEADERS));
        let host = leader.unwrap_or(host);
        let Some(process) = self.hosts[host].process.as_mut().filter(|process| !process.is_leaving) else {
            return;
        };
        process.is_leaving = true;
        self.mark(Some(host), format!("n{} is asked to shut down", host + 1));
        self.give(host, Event::Leave);
    }

    /// Stops the process if its replica has finished shutting down. Called after the replies of a step were
    /// sent. After a clean shutdown no client may be waiting.
    pub(crate) fn end_if_left(&mut self, host: HostIndex, left: Option<Shutdown>) -> Result<(), Violation> {
        let (Some(process), Some(left)) = (&self.hosts[host].process, left) else { return Ok(()) };
        // Requests that the replica has not processed are answered first.
        if left == Shutdown::Clean && !process.backlog.is_empty() {
            return Ok(());
        }
        if left == Shutdown::Clean {
            let waits = process.accepted.iter().find(|(_, accepted)| accepted.answered < accepted.asked);
            if let Some((connection, accepted)) = waits {
                let details = format!(
                    "n{} has shut down without an answer to #{} of connection {connection}",
                    host + 1,
                    accepted.answered + 1
                );
                return Err(Violation { invariant: "shutdown answers everything", details });
            }
            self.counts.left += 1;
        }
        self.line(format_args!("n{} has shut down ({left:?})", host + 1));
        self.finish_life(host);
        if self.options.faults.flags.last_snapshots {
            self.write_last_snapshot(host)?;
        }
        if self.hosts[host].process.is_some() {
            self.crash_for_a_while(host, false);
        }
        Ok(())
    }

    /// Counts errors that a client of a reachable cluster should not see, once all servers have joined.
    pub(crate) fn count_error(&mut self, reply: &Reply) {
        let is_of_servers = matches!(
            reply,
            Reply::Error(
                ReplyError::ClusterDown
                    | ReplyError::InDoubt
                    | ReplyError::TooSlow { .. }
                    | ReplyError::NotServing(_)
                    | ReplyError::Loading(_)
            )
        );
        if is_of_servers && self.hosts.iter().all(|host| host.was_member) {
            self.counts.errors += 1;
        }
    }
}
