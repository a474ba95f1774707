//! Entries that are only on disk. The node asks for them with a [`Load`], and gets them back with
//! [`crate::Input::Loaded`]. A leader loads entries to send them to a follower that is far behind. Any node
//! loads entries to apply them.
//!
//! An answer may be late, and the disk may contain several entries for one index. So an entry that was read
//! counts only if the log still contains its position.

use std::collections::VecDeque;

use crate::effects::Load;
use crate::leader::Leader;
use crate::log::Log;
use crate::message::LogSlice;
use crate::node::Node;
use crate::node_state::NodeState;
use crate::role::RoleState;
use crate::types::{Entry, Index, NodeId};

/// Committed entries that were read from the disk and wait to be applied.
///
/// Invariant: `entries` follow the applied index without a gap, and `bytes` is their size.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReadAhead {
    entries: VecDeque<Entry>,
    bytes: usize,
    /// The first index of the load that is not answered yet.
    loading: Option<Index>,
}

impl ReadAhead {
    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The entry at `index`, if it waits here.
    pub(crate) fn entry(&self, index: Index) -> Option<&Entry> {
        let at = index.0.checked_sub(self.entries.front()?.position.index.0)?;
        self.entries.get(usize::try_from(at).ok()?)
    }

    /// Takes the next entries, up to `last` and `bytes_max`, but at least one entry if there is any.
    pub(crate) fn take(&mut self, last: Index, bytes_max: usize) -> Vec<Entry> {
        let taken = take_front(&mut self.entries, last, bytes_max);
        self.bytes -= taken.iter().map(Entry::cost).sum::<usize>();
        taken
    }

    /// The load of the next committed entries, if they are only on disk. It begins while earlier entries
    /// still wait, so that reading and applying overlap.
    pub(crate) fn next_load(&mut self, log: &Log, applied: Index, bytes_max: usize) -> Option<Load> {
        let last = log.commit().min(log.base().index);
        let after = self.entries.back().map_or(applied, |entry| entry.position.index);
        if after >= last || self.loading.is_some() || self.bytes >= bytes_max {
            return None;
        }
        self.loading = Some(after.next());
        Some(Load { first: log.position_at(after.next()), last, bytes_max, to: None })
    }

    fn loaded(&mut self, first: Index, entries: Vec<Entry>) {
        if self.loading.take_if(|loading| *loading == first).is_some() {
            self.bytes += entries.iter().map(Entry::cost).sum::<usize>();
            self.entries.extend(entries);
        }
    }
}

impl Node {
    /// Checks entries that were read from the disk. Returns them up to the first entry that `load` has not
    /// asked for, or that this log no longer contains.
    pub fn verified(&self, load: &Load, mut entries: Vec<Entry>) -> Vec<Entry> {
        sabotage!(verified(&entries));
        let is_right = |(entry, index): &(&Entry, u64)| {
            entry.position.index == Index(*index) && self.state.log.holds(entry.position)
        };
        let count = entries.iter().zip(load.first.index.0..=load.last.0).take_while(is_right).count();
        entries.truncate(count);
        entries
    }

    pub(crate) fn loaded(&mut self, load: &Load, entries: Vec<Entry>) {
        let entries = self.verified(load, entries);
        match (load.to, &mut self.role) {
            (None, _) => self.state.read_ahead.loaded(load.first.index, entries),
            (Some(to), RoleState::Leader(leader)) => {
                leader.loaded(&mut self.state, to, load.first.index, entries);
            }
            (Some(_), RoleState::Follower | RoleState::PreCandidate(_) | RoleState::Candidate(_)) => {}
        }
    }

    /// Gives up the entries up to `through`, because the disk cannot return one of them.
    pub(crate) fn unreadable(&mut self, through: Index) {
        let applied = self.state.applied();
        assert!(through <= applied, "entries up to {through} are given up, applied up to {applied}");
        self.state.log.discard(through);
    }
}

impl Leader {
    /// Asks the disk for the entries that a follower needs next, unless they are being read.
    pub(crate) fn load_next(&mut self, node: &mut NodeState, to: NodeId) {
        if let Some(first) = self.progress_of(to).begin_load() {
            let (last, bytes_max) = (node.log.base().index, node.limits.load_bytes_max);
            node.effects.load.push(Load {
                first: node.log.position_at(first),
                last,
                bytes_max,
                to: Some(to),
            });
        }
    }

    /// Sends entries that were read for a follower, if the follower still needs them next.
    fn loaded(&mut self, node: &mut NodeState, to: NodeId, first: Index, entries: Vec<Entry>) {
        let Some(progress) = self.progress.get_mut(&to) else { return };
        if progress.end_load(first) && first > node.log.start().index {
            self.send_loaded(node, to, entries.into());
        }
        self.replicate(node, to);
    }

    /// Sends entries that begin at the follower's `next_index`, in appends of the usual size. Entries that
    /// exceed the limits for one follower are dropped, and are read again later.
    fn send_loaded(&mut self, node: &mut NodeState, to: NodeId, mut entries: VecDeque<Entry>) {
        while let Some(first) = entries.front().map(|entry| entry.position.index)
            && self.progress[&to].may_send(first, &node.limits)
        {
            let taken = take_front(&mut entries, node.log.last().index, node.limits.append_bytes_max);
            let run = LogSlice::parse(node.log.position_at(first.previous()), taken);
            self.send_run(node, to, run.expect("this log contains the entries"));
        }
    }
}

/// Takes entries from the front, up to `last` and `bytes_max`. The first entry may be larger than that.
fn take_front(entries: &mut VecDeque<Entry>, last: Index, bytes_max: usize) -> Vec<Entry> {
    let (mut taken, mut bytes) = (Vec::new(), 0);
    while let Some(entry) = entries.pop_front_if(|entry| {
        entry.position.index <= last && (taken.is_empty() || bytes + entry.cost() <= bytes_max)
    }) {
        bytes += entry.cost();
        taken.push(entry);
    }
    taken
}
