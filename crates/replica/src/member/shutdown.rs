//! The orderly shutdown of a member: it hands over leadership, and finishes the requests of its clients.

use std::collections::BTreeSet;

use quorate_raft::{Input, NodeId};

use super::Member;
use crate::event::{Outbox, Shutdown};

/// The most milliseconds for a shutdown, with the default election timeout. A handover that fails within an
/// election timeout is tried again with another server.
pub(crate) const LEAVE_MS_MAX: u64 = 2_000;

/// The state of a shutdown.
#[derive(Debug)]
pub(super) struct ShutdownState {
    /// Ticks of silence after which a server counts as dead.
    silent_ticks_max: u64,
    /// When the shutdown began, and whether this server led then.
    since: Option<(u64, bool)>,
    /// Servers that were asked to take over. Each is asked only once, because all writes wait during a
    /// handover.
    asked: BTreeSet<NodeId>,
    /// Servers to which the connection is broken, for example because they stop, too.
    pub(super) unreachable: BTreeSet<NodeId>,
}

impl ShutdownState {
    pub(super) fn new(silent_ticks_max: u32) -> Self {
        Self {
            silent_ticks_max: u64::from(silent_ticks_max),
            since: None,
            asked: BTreeSet::new(),
            unreachable: BTreeSet::new(),
        }
    }
}

impl Member {
    /// Begins the shutdown. The server keeps serving until it is done.
    pub(crate) fn leave(&mut self) {
        let now = (self.group.uptime_ms, self.group.is_leader());
        self.shutdown.since.get_or_insert(now);
    }

    /// At the end of each step: continues the shutdown, if there is one.
    pub(super) fn continue_shutdown(&mut self, out: &mut Outbox) {
        let Some((since_ms, has_led)) = self.shutdown.since else { return };
        let is_in_time =
            self.group.uptime_ms.saturating_sub(since_ms) < LEAVE_MS_MAX + self.group.distance_ms;
        out.actions.left = match self.hand_over(has_led, out) {
            HandedOver::Yes if self.group.has_answered_all() => Some(Shutdown::Clean),
            HandedOver::Yes | HandedOver::NotYet if is_in_time => None,
            HandedOver::Yes | HandedOver::NotYet | HandedOver::Never => Some(Shutdown::Incomplete),
        };
    }

    fn hand_over(&mut self, has_led: bool, out: &mut Outbox) -> HandedOver {
        let voters = self.group.node().voters();
        let is_voter = voters.contains(&out.id);
        if !is_voter && !self.group.is_leader() || is_voter && voters.len() == 1 {
            return HandedOver::Yes;
        }
        let is_reachable = |id: &&NodeId| **id != out.id && !self.shutdown.unreachable.contains(id);
        if !voters.iter().any(|id| is_reachable(&id)) {
            return HandedOver::Never;
        }
        match self.group.node().leader() {
            Some(leader) if leader != out.id => HandedOver::Yes,
            Some(_) if self.group.node().transfer().is_some() => HandedOver::NotYet,
            Some(_) => match self.successor(|id| !self.shutdown.asked.contains(&id)) {
                Some(to) => {
                    self.shutdown.asked.insert(to);
                    self.group.step(Input::Transfer { to: Some(to) }, out);
                    HandedOver::NotYet
                }
                None => HandedOver::Never,
            },
            // The successor is being elected, or no election is possible.
            None if has_led => HandedOver::NotYet,
            None => HandedOver::Yes,
        }
    }

    /// Whether a server answers, and the connection to it is not broken.
    pub(super) fn can_take_over(&self, id: NodeId) -> bool {
        let Some(progress) = self.progress_of(id) else { return false };
        let silent_ticks = self.group.node().ticks() - progress.heard_tick();
        !self.shutdown.unreachable.contains(&id) && silent_ticks < self.shutdown.silent_ticks_max
    }
}

/// Whether the cluster works without this server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum HandedOver {
    Yes,
    NotYet,
    /// No other server can take over.
    Never,
}
