//! Reports in the server's log output which server leads, and when there is no leader. This module decides
//! nothing.

use std::collections::BTreeSet;

use quorate_raft::NodeId;

use super::{Replica, TICK_MS};

/// Milliseconds without a leader after which a warning is logged. An election takes less time.
const LEADERLESS_MS: u64 = 1_000;
/// Milliseconds without a leader after which the other servers may be accepting writes that this server does
/// not hear of.
const CUT_OFF_MS: u64 = 3_000;

/// What the operator was told last.
#[derive(Debug, Default, PartialEq, Eq)]
enum Reported {
    #[default]
    Nothing,
    Leader(NodeId),
    NoLeader {
        has_majority: bool,
    },
}

/// The leader and the connections that the operator's log messages are based on.
#[derive(Debug, Default)]
pub(super) struct Leadership {
    reported: Reported,
    last_leader: Option<NodeId>,
    /// When this server last knew a leader.
    led_tick: u64,
    /// The clients were told to forget their cached keys since then.
    has_told_caches: bool,
    /// The servers to which this server can send.
    connected: BTreeSet<NodeId>,
}

impl Leadership {
    pub(super) fn link_up(&mut self, node: NodeId) {
        self.connected.insert(node);
    }

    pub(super) fn link_down(&mut self, node: NodeId) {
        self.connected.remove(&node);
    }

    pub(super) fn is_connected(&self, node: NodeId) -> bool {
        self.connected.contains(&node)
    }
}

impl Replica {
    /// Reports once that any key may have changed, if this server has been without a leader for long. Clients
    /// that cache keys would otherwise keep old values for as long as their server is cut off.
    pub(super) fn doubt_caches(&mut self) {
        let leaderless_ms = (self.ticks - self.entered_tick.max(self.leadership.led_tick)) * TICK_MS;
        if leaderless_ms >= CUT_OFF_MS && !std::mem::replace(&mut self.leadership.has_told_caches, true) {
            self.outbox.actions.changed = None;
        }
    }

    /// Reports a new leader at once, and the loss of a leader unless another one follows soon.
    pub(super) fn report_leader(&mut self) {
        let Some(node) = self.raft() else { return };
        let Leadership { reported, last_leader, led_tick, connected, .. } = &self.leadership;
        if let Some(leader) = node.leader() {
            if *reported != Reported::Leader(leader) {
                let before = last_leader.filter(|before| *before != leader);
                let before = before.map(|before| format!("; before, {} did", self.name(before)));
                let term = node.term();
                let text =
                    format!("{} leads in term {term}{}", self.name(leader), before.unwrap_or_default());
                self.outbox.inform(text);
                self.leadership.reported = Reported::Leader(leader);
                self.leadership.last_leader = Some(leader);
            }
            (self.leadership.led_tick, self.leadership.has_told_caches) = (self.ticks, false);
            return;
        }
        let leaderless_ticks = self.ticks - self.entered_tick.max(*led_tick);
        if leaderless_ticks * TICK_MS < LEADERLESS_MS + self.config.distance_ms || self.is_removed() {
            return;
        }
        let is_missing = |id: NodeId| id != self.config.id && !connected.contains(&id);
        let has_majority = node.membership().reached(|id| !is_missing(id));
        let is_news = match reported {
            Reported::Nothing | Reported::Leader(_) => true,
            // Connections may come and go. The loss of the majority is worth a second line, but its return is
            // not.
            Reported::NoLeader { has_majority: had_majority } => *had_majority && !has_majority,
        };
        if !is_news {
            return;
        }
        let lost = last_leader.map_or_else(
            || "no leader".to_owned(),
            |leader| format!("lost the leader, {}", self.name(leader)),
        );
        let text = if has_majority {
            format!(
                "{lost}, although a majority is connected: an election is under way, or the others ignore this server because \
                 its data folder is a copy"
            )
        } else {
            let missing: Vec<String> =
                node.voters().iter().filter(|id| is_missing(**id)).map(|id| self.name(*id)).collect();
            let (voters, missing_count) = (node.voters().len(), missing.len());
            format!(
                "{lost}, and there is no majority: {} of {voters} voters are connected. Reads and writes fail until more \
                 servers are back. Missing: {}",
                voters - missing_count,
                missing.join(", ")
            )
        };
        self.outbox.warn(text);
        self.leadership.reported = Reported::NoLeader { has_majority };
    }

    /// A server, with its address for clients if that is known.
    fn name(&self, node: NodeId) -> String {
        let id = node.get();
        if node == self.config.id {
            return format!("this server ({id})");
        }
        match self.program(node).filter(|greeted| !greeted.client_address.is_empty()) {
            Some(greeted) => format!("server {id} ({})", greeted.client_address),
            None => format!("server {id}"),
        }
    }
}
