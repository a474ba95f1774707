//! Checks the messages that servers pass on to subscribers: each server passes on the messages of a
//! contiguous part of the log, unless it reports a gap.

use quorate_frontend::Kind;
use quorate_keyspace::{Message, Published};

use super::World;
use super::client_side::ClientSide;
use super::network::HostIndex;
use crate::invariants::{Violation, violation};

/// The channel of the simulated clients.
pub(crate) const NEWS: &str = "news";

impl World {
    /// Checks that the messages that a server passes on are the next messages in the log.
    pub(super) fn hear(&mut self, host: HostIndex, published: &Published) -> Result<(), Violation> {
        let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
        if published.has_gap {
            process.heard = None;
        }
        let all: &[Message] = self.effects.as_ref().map_or(&[], |effects| effects.published());
        for message in &published.messages {
            // Every message is unique, so its content identifies its place.
            let at = process.heard.or_else(|| all.iter().position(|other| other == message));
            let expected = at.and_then(|at| all.get(at));
            if expected != Some(message) {
                let details = format!("n{} passes on {message:?}, but {expected:?} was next", host + 1);
                return violation("messages", details);
            }
            process.heard = at.map(|at| at + 1);
        }
        Ok(())
    }

    /// Whether each member counts the subscribers of all members.
    pub(crate) fn agree_on_subscribers(&self) -> bool {
        let counts = self.counted_subscribers();
        let all: usize = counts.iter().map(|(own, _)| own).sum();
        counts.iter().all(|(_, counted)| *counted == all)
    }

    /// For each member: the number of its own subscribers, and its count of the subscribers of all members.
    pub(crate) fn counted_subscribers(&self) -> Vec<(usize, usize)> {
        let sides = self.living_members().filter_map(|(_, host)| Some(&host.process.as_ref()?.client_side));
        let count = |side: &ClientSide| {
            let channels = side.clients.channels();
            let own = channels.subscribers();
            let own = own.filter(|(_, all)| all.names(Kind::Channel).any(|name| name == NEWS)).count();
            (own, channels.subscribed(Kind::Channel, NEWS.as_bytes()))
        };
        sides.map(count).collect()
    }
}
