//! A node's state as a list of numbers, for an exhaustive search that must recognize equal states. Contains
//! everything that affects future behaviour, and nothing else.

use std::collections::{BTreeMap, BTreeSet};

use crate::leader::Leader;
use crate::membership::Membership;
use crate::node::Node;
use crate::node_state::NodeState;
use crate::progress::Progress;
use crate::types::{Entry, NodeId, Payload, Position};

/// The list under construction. Node ids are replaced by the names that the caller chooses.
pub(crate) struct StateEncoder<'a> {
    numbers: Vec<u64>,
    rename: &'a dyn Fn(NodeId) -> NodeId,
}

impl StateEncoder<'_> {
    pub(crate) fn number(&mut self, number: u64) {
        self.numbers.push(number);
    }

    /// Adds the length of a sequence. The length must come before the sequence, so that two adjacent
    /// sequences stay distinct.
    pub(crate) fn length(&mut self, length: usize) {
        self.numbers.push(length as u64);
    }

    pub(crate) fn renamed(&self, id: NodeId) -> NodeId {
        (self.rename)(id)
    }

    /// Adds a node id, or 0 for `None`.
    pub(crate) fn id(&mut self, id: Option<NodeId>) {
        let word = id.map_or(0, |id| self.renamed(id).get());
        self.numbers.push(word);
    }

    pub(crate) fn position(&mut self, position: Position) {
        self.numbers.extend([position.term.0, position.index.0]);
    }

    pub(crate) fn membership(&mut self, membership: &Membership) {
        let renamed =
            |ids: &BTreeSet<NodeId>| ids.iter().map(|&id| self.renamed(id).get()).collect::<BTreeSet<_>>();
        let sets = [membership.voters(), membership.outgoing(), membership.learners()].map(renamed);
        for set in sets {
            self.length(set.len());
            self.numbers.extend(set);
        }
        let joining = membership.joining().iter();
        let joining: BTreeMap<_, _> =
            joining.map(|(&id, &other)| (self.renamed(id), other.map(|other| self.renamed(other)))).collect();
        self.length(joining.len());
        for (id, replaced) in joining {
            self.numbers.extend([id.get(), replaced.map_or(0, NodeId::get)]);
        }
    }

    pub(crate) fn entry(&mut self, entry: &Entry) {
        self.position(entry.position);
        match &entry.payload {
            Payload::Noop => self.number(u64::MAX),
            Payload::Data(data) => {
                self.length(data.len());
                self.numbers.extend(data.iter().map(|&byte| u64::from(byte)));
            }
            Payload::Membership(membership) => {
                self.number(u64::MAX - 1);
                self.membership(membership);
            }
        }
    }
}

impl Node {
    /// This node's state as a list of numbers, with all node ids replaced by `rename`. Two nodes with equal
    /// lists, limits and voters behave the same, if election timeouts are not random (`election_ticks_min`
    /// equals `election_ticks_max`).
    ///
    /// Member infos are left out. Times are stored as ages, up to the age at which they no longer matter.
    /// Write numbers are relative to the last synced write.
    pub fn encode_state(&self, rename: &dyn Fn(NodeId) -> NodeId) -> Vec<u64> {
        let mut out = StateEncoder { numbers: Vec::with_capacity(64), rename };
        self.state.encode_state(&mut out);
        self.role.encode_state(&self.state, &mut out);
        out.numbers
    }
}

impl Leader {
    pub(crate) fn encode_state(&self, node: &NodeState, out: &mut StateEncoder<'_>) {
        out.number(u64::from(self.heartbeat_ticks));
        out.number(self.term_start.0);
        let progress: BTreeMap<NodeId, &Progress> =
            self.progress.iter().map(|(&id, progress)| (out.renamed(id), progress)).collect();
        for (id, progress) in progress {
            out.number(id.get());
            progress.encode_state(node.ticks, &node.limits, out);
        }
        self.reads.encode_state(out);
        if !node.membership().joining().is_empty() {
            out.length(self.recent_commits.len());
            self.recent_commits.iter().for_each(|commit| out.number(commit.0));
        }
        out.id(self.transfer.as_ref().map(|transfer| transfer.to));
        if let Some(transfer) = &self.transfer {
            transfer.encode_state(out);
        }
        if node.limits.defers_entries {
            out.number(self.fan_out.last_at_tick.0.saturating_sub(node.log.commit().0));
            out.length(self.fan_out.immediate.len());
            self.fan_out.immediate.iter().for_each(|id| out.id(Some(*id)));
        }
    }
}
