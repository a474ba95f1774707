//! Checks the properties of figure 3 of the Raft paper, and remembers what those checks need: the leader of
//! each term, and everything that was ever committed.

use std::collections::BTreeMap;

use quorate_raft::{Entry, Index, Node, NodeId, ReadOutcome, ReadToken, Role, Term};

use super::local::push_entries;

/// The past of a cluster, as far as the properties need it.
#[derive(Clone, Debug, Default)]
pub(super) struct History {
    /// The leader of each term, beginning with term 1. It may have crashed since.
    leaders: Vec<Option<NodeId>>,
    /// The longest log that any node considered committed.
    committed: Vec<Entry>,
    /// For each entry the term of the node that committed it first.
    committed_in: Vec<Term>,
    /// The reads in progress, and how much was committed when each began.
    reads: BTreeMap<ReadToken, Index>,
}

impl History {
    pub(super) fn terms_led(&self) -> u64 {
        self.leaders.iter().rposition(Option::is_some).map_or(0, |place| place as u64 + 1)
    }

    pub(super) fn committed(&self) -> usize {
        self.committed.len()
    }

    pub(super) fn read_began(&mut self, token: ReadToken) {
        self.reads.insert(token, Index(self.committed.len() as u64));
    }

    /// Handles the result of a read. Returns whether it was confirmed. The read index must not be below what
    /// was committed when the read began (thesis §6.4).
    pub(super) fn read_settled(&mut self, leader: NodeId, outcome: ReadOutcome) -> Result<bool, String> {
        let (ReadOutcome::Confirmed { token, .. } | ReadOutcome::Refused { token, .. }) = outcome;
        let floor = self.reads.remove(&token).ok_or("a read that was never requested is answered")?;
        match outcome {
            ReadOutcome::Refused { .. } => Ok(false),
            ReadOutcome::Confirmed { index, .. } if index >= floor => Ok(true),
            ReadOutcome::Confirmed { index, .. } => Err(format!(
                "stale read: {leader} confirms {index}, but {floor} was committed when the read began"
            )),
        }
    }

    /// Checks all nodes after an event at the node with the index `changed`.
    pub(super) fn judge(&mut self, nodes: &[&Node], changed: usize) -> Result<(), String> {
        for other in nodes.iter().filter(|other| other.id() != nodes[changed].id()) {
            log_matching(nodes[changed], other)?;
        }
        self.state_machine_safety(nodes[changed])?;
        for node in nodes.iter().filter(|node| node.role() == Role::Leader) {
            self.election_safety(node)?;
            self.leader_completeness(node)?;
        }
        Ok(())
    }

    /// A term has at most one leader (figure 3; thesis §3.4).
    fn election_safety(&mut self, node: &Node) -> Result<(), String> {
        let place = node.term().0 as usize;
        if self.leaders.len() < place {
            self.leaders.resize(place, None);
        }
        let Some(leader) = self.leaders.get_mut(place - 1) else { return Ok(()) };
        match *leader {
            None => *leader = Some(node.id()),
            Some(known) if known == node.id() => {}
            Some(known) => {
                return Err(format!("election safety: {known} and {} lead term {}", node.id(), node.term()));
            }
        }
        Ok(())
    }

    /// A leader's log contains everything that was committed in earlier terms (figure 3; thesis §3.6).
    fn leader_completeness(&self, node: &Node) -> Result<(), String> {
        for (entry, term) in self.committed.iter().zip(&self.committed_in) {
            let Entry { position, .. } = entry;
            // Entries up to the base (the end of the compacted part of the log) were committed;
            // `state_machine_safety` checks that.
            let is_here = position.index <= node.base().index || node.entry(position.index) == Some(entry);
            if *term < node.term() && !is_here {
                let (id, led) = (node.id(), node.term());
                return Err(format!(
                    "leader completeness: {id} leads term {led} without {position}, committed in {term}"
                ));
            }
        }
        Ok(())
    }

    /// All nodes agree on the committed entry at each index (figure 3, state machine safety). So committed
    /// entries never change.
    fn state_machine_safety(&mut self, node: &Node) -> Result<(), String> {
        let (Index(base), Index(commit)) = (node.base().index, node.commit());
        if let Some(last) = base.checked_sub(1) {
            let known = self.committed.get(last as usize).map(|entry| entry.position);
            if known != Some(node.base()) {
                let (id, base) = (node.id(), node.base());
                return Err(format!(
                    "state machine safety: the log of {id} begins at {base}, which was not committed"
                ));
            }
        }
        for index in base + 1..=commit {
            let entry = node
                .entry(Index(index))
                .ok_or_else(|| format!("{} lacks an entry that it commits", node.id()))?;
            match self.committed.get(index as usize - 1) {
                Some(known) if known == entry => {}
                Some(known) => {
                    let (id, position) = (node.id(), entry.position);
                    return Err(format!(
                        "state machine safety: {id} commits {position}, but {} was committed",
                        known.position
                    ));
                }
                None => {
                    self.committed.push(entry.clone());
                    self.committed_in.push(node.term());
                }
            }
        }
        Ok(())
    }

    /// The history as a list of numbers, with the node ids renamed.
    pub(super) fn words(&self, rename: &dyn Fn(NodeId) -> NodeId) -> Vec<u64> {
        let mut words = vec![self.leaders.len() as u64];
        words.extend(self.leaders.iter().map(|leader| leader.map_or(0, |id| rename(id).get())));
        push_entries(&mut words, &self.committed);
        words.extend(self.committed_in.iter().map(|term| term.0));
        words.extend(self.reads.iter().flat_map(|(token, floor)| [token.0, floor.0]));
        words
    }
}

/// If two logs contain an entry at the same position, they are equal up to it (figure 3; thesis §3.5).
fn log_matching(one: &Node, other: &Node) -> Result<(), String> {
    let Index(last) = one.last().index.min(other.last().index);
    let Index(base) = one.base().index.max(other.base().index);
    let common =
        (base + 1..=last).rev().find(|&index| one.term_at(Index(index)) == other.term_at(Index(index)));
    if common.is_some() && one.term_at(Index(base)) != other.term_at(Index(base)) {
        let (one, other) = (one.id(), other.id());
        return Err(format!("log matching: {one} and {other} differ at {base} below a common position"));
    }
    for index in (base + 1..=common.unwrap_or(0)).map(Index) {
        if one.entry(index) != other.entry(index) {
            let (one, other) = (one.id(), other.id());
            return Err(format!("log matching: {one} and {other} differ at {index} below a common position"));
        }
    }
    Ok(())
}
