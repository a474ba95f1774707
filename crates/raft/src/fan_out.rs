//! Decides which followers get new entries and the commit index at once. A majority is enough to commit, so
//! only the smallest majority that keeps up gets new entries immediately, and the other followers get them
//! once per tick. A follower with a waiting client gets everything immediately.
//!
//! Without this optimization, `SET` with one client is 8 to 20 % slower.

use crate::leader::Leader;
use crate::node_state::NodeState;
use crate::progress::ProgressState;
use crate::types::{Index, NodeId};

#[derive(Clone, Debug)]
pub(crate) struct FanOut {
    /// The followers that get entries immediately; empty means all.
    pub(crate) immediate: Vec<NodeId>,
    /// The last index of the log at the last tick.
    pub(crate) last_at_tick: Index,
}

impl FanOut {
    pub(crate) fn new(last: Index) -> Self {
        Self { immediate: Vec::new(), last_at_tick: last }
    }
}

impl Leader {
    /// Sends new entries to all followers that do not have to wait for the next tick.
    pub(crate) fn send_entries(&mut self, node: &mut NodeState) {
        for &to in self.peers.clone().iter() {
            if !self.is_deferred(node, to) {
                self.replicate(node, to);
            }
        }
    }

    /// Whether entries for this follower wait for the next tick. Never true during a change of members or a
    /// transfer of leadership.
    fn is_deferred(&self, node: &NodeState, to: NodeId) -> bool {
        let progress = &self.progress[&to];
        !self.fan_out.immediate.is_empty()
            && !self.fan_out.immediate.contains(&to)
            && self.transfer.is_none()
            && !node.is_change_pending()
            && progress.state() == ProgressState::Replicate
            && !progress.has_waiting_client(node.ticks, &node.limits)
    }

    /// Sends the commit index in a message of its own to followers with a waiting client.
    pub(crate) fn send_commit(&mut self, node: &mut NodeState) {
        for &to in self.peers.clone().iter() {
            if self.progress[&to].needs_commit_notice(node.log.commit(), node.ticks, &node.limits) {
                self.heartbeat(node, to);
            }
        }
    }

    /// Sends the commit index to followers whose acknowledgement is late. A follower with a slow or full disk
    /// acknowledges late, but its clients need not wait for that: an append without entries brings the commit
    /// index.
    pub(crate) fn send_late_commits(&mut self, node: &mut NodeState) {
        for &to in self.peers.clone().iter() {
            if let Some(sent) = self.progress[&to].late_commit(node.log.commit(), node.ticks, &node.limits) {
                self.send_next(node, to, sent);
            }
        }
    }

    /// Makes sure that the commit index is on its way to this follower, for example because a read waits
    /// there for that index. A heartbeat is cheaper than an append, but can only name entries that the
    /// follower has acknowledged.
    pub(crate) fn tell_commit(&mut self, node: &mut NodeState, to: NodeId) {
        self.replicate(node, to);
        let progress = &self.progress[&to];
        match progress.untold_commit(node.log.commit()) {
            Some(_) if progress.match_index() >= node.log.commit() => self.heartbeat(node, to),
            Some(sent) => _ = self.send_next(node, to, sent),
            None => {}
        }
    }

    /// Records that a client waits for a commit at the follower `to`, and sends that follower what it lacks.
    pub(crate) fn on_client_waiting(&mut self, node: &mut NodeState, to: NodeId) {
        if let Some(progress) = self.progress.get_mut(&to) {
            progress.client_waits(node.log.last().index, node.ticks);
            self.replicate(node, to);
            self.send_commit(node);
        }
    }

    /// Sends what was held back, and chooses the followers for the next tick. An entry that is older than a
    /// tick and still not committed means that one of the chosen followers is late. Then all followers get
    /// entries immediately until the next tick.
    pub(crate) fn tick_fan_out(&mut self, node: &mut NodeState) {
        sabotage!(tick_fan_out(self));
        if !node.limits.defers_entries {
            return;
        }
        let last_at_tick = std::mem::replace(&mut self.fan_out.last_at_tick, node.log.last().index);
        let is_late = node.log.commit() < last_at_tick;
        self.fan_out.immediate =
            if is_late { Vec::new() } else { self.smallest_majority(node, last_at_tick) };
        for &to in self.peers.clone().iter() {
            self.replicate(node, to);
        }
    }

    /// Picks the followers of the smallest majority. First come followers that had the whole log a tick ago,
    /// then those with a waiting client, then those with the longest log, then those chosen before. Empty if
    /// there is no majority.
    fn smallest_majority(&self, node: &NodeState, last_at_tick: Index) -> Vec<NodeId> {
        let voters = self.peers.iter().copied().filter(|id| node.membership().is_voter(*id));
        let mut chosen: Vec<NodeId> = voters.collect();
        chosen.sort_by_key(|id| {
            let progress = &self.progress[id];
            let lags = progress.state() != ProgressState::Replicate || progress.match_index() < last_at_tick;
            let has_waiting_client = progress.has_waiting_client(node.ticks, &node.limits);
            let was_chosen = self.fan_out.immediate.contains(id);
            (lags, !has_waiting_client, u64::MAX - progress.match_index().0, !was_chosen)
        });
        let count = (1..=chosen.len()).find(|count| self.are_majority(node, &chosen[..*count]));
        chosen.truncate(count.unwrap_or(0));
        chosen
    }

    /// Whether this leader and these followers are a majority.
    pub(crate) fn are_majority(&self, node: &NodeState, followers: &[NodeId]) -> bool {
        let counts_itself = !node.is_own_id_reassigned();
        node.membership().reached(|id| if id == node.id { counts_itself } else { followers.contains(&id) })
    }
}
