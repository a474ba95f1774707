//! Checks membership changes in the servers' logs (Raft thesis §4): each majority of a membership shares a
//! voter with each majority of the next membership; a leader has at most one uncommitted change; each server
//! uses the latest membership of its snapshot and log; and leadership is transferred only to a server with
//! the complete log.
//!
//! A voter is an id **and** the data directory named for it. With a new data directory, the id names a
//! different voter.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_raft::{Body, Index, Membership, Message, NodeId, Position, Role, Term};
use quorate_replica::cluster::member_info::MemberInfo;
use quorate_replica::replica::DiskWrite;
use quorate_replica::wire::{PeerEnvelope, PeerMessage};

use super::{View, Violation, violation};
use crate::checks::ledger::{HostLedger, Ledger, LogModel};
use crate::world::host::{host_of, node_id};
use crate::world::network::HostIndex;

/// The id of a voter and its data directory.
type Voter = (NodeId, Option<u64>);

#[derive(Debug)]
pub struct Members {
    founding: Arc<Membership>,
    /// The committed memberships, in ascending order of their indexes.
    committed: Vec<(Index, Arc<Membership>)>,
    /// All memberships that were written, committed or not.
    written: Vec<Arc<Membership>>,
    /// The position of each written membership.
    seen: BTreeSet<Position>,
    /// The membership that has just replaced a joint configuration (old and new voters together), and the
    /// term of its entry.
    settled: Option<(Term, Arc<Membership>)>,
}

impl Members {
    pub fn new(founders: usize) -> Self {
        let founding = Arc::new(Membership::simple((0..founders).map(node_id).collect()));
        let written = vec![Arc::clone(&founding)];
        Self { founding, committed: Vec::new(), written, seen: BTreeSet::new(), settled: None }
    }

    /// Records the founding membership, once the data directories of its members are known.
    pub fn founded(&mut self, membership: &Membership) {
        if self.committed.is_empty() {
            self.founding = Arc::new(membership.clone());
        }
    }

    /// All memberships that were written, beginning with the founding membership.
    pub fn written(&self) -> &[Arc<Membership>] {
        &self.written
    }

    pub fn committed(&self) -> (Index, &Arc<Membership>) {
        self.committed.last().map_or((Index::ZERO, &self.founding), |(index, latest)| (*index, latest))
    }

    /// The committed membership that applies at this index.
    fn committed_at(&self, at: Index) -> (Index, &Arc<Membership>) {
        let before = self.committed.partition_point(|(index, _)| *index <= at).checked_sub(1);
        before.map_or((Index::ZERO, &self.founding), |before| {
            let (index, membership) = &self.committed[before];
            (*index, membership)
        })
    }

    pub fn latest_of<'a>(&'a self, log: &'a LogModel) -> (Index, &'a Arc<Membership>) {
        let latest = log.memberships().last();
        latest.map_or_else(|| self.committed_at(log.base()), |(index, latest)| (*index, latest))
    }

    /// The latest membership of a log, and also the previous membership if the latest is not committed.
    pub fn latest_of_log<'a>(&'a self, log: &'a LogModel, commit: Index) -> Vec<&'a Arc<Membership>> {
        let (index, latest) = self.latest_of(log);
        let mut both = vec![latest];
        if index > commit {
            let before = log.memberships().iter().rev().nth(1).map(|(_, membership)| membership);
            both.push(before.unwrap_or_else(|| self.committed_at(log.base()).1));
        }
        both
    }

    /// All memberships that can still take effect: the latest committed membership, and all later memberships
    /// in any log.
    pub fn to_count<'a>(&'a self, ledger: &'a Ledger) -> Vec<&'a Arc<Membership>> {
        let (from, latest) = self.committed();
        let mut all = vec![latest];
        for host in 0..ledger.hosts() {
            let HostLedger { log, durable_log, .. } = ledger.host(host);
            let entries = log.memberships().iter().chain(durable_log.memberships());
            all.extend(entries.filter(|(index, _)| *index > from).map(|(_, membership)| membership));
        }
        all
    }

    /// Checks that each membership in this write overlaps with the previous membership.
    pub fn wrote(&mut self, host: HostIndex, write: &DiskWrite, log: &LogModel) -> Result<(), Violation> {
        let of_entries = write
            .entries
            .iter()
            .filter(|entry| matches!(entry.payload, quorate_raft::Payload::Membership(_)));
        for entry in of_entries {
            if !self.seen.insert(entry.position) {
                continue;
            }
            let index = entry.position.index;
            let place = log.memberships().partition_point(|(at, _)| *at < index);
            let Some((_, now)) = log.memberships().get(place) else { continue };
            let before = place
                .checked_sub(1)
                .map_or_else(|| self.committed_at(log.base()).1, |before| &log.memberships()[before].1);
            if !overlap(before, now) {
                let details = format!(
                    "n{}: two quorums without a common voter, of {} and then, by entry {}, of {}",
                    host + 1,
                    Named(before),
                    entry.position,
                    Named(now)
                );
                return violation("quorums overlap", details);
            }
            if before.is_joint() && !now.is_joint() {
                self.settled = Some((entry.position.term, Arc::clone(now)));
            }
            self.written.push(Arc::clone(now));
        }
        Ok(())
    }

    /// The membership with which the latest write has ended a joint configuration, and the term of its entry.
    pub fn take_settled(&mut self) -> Option<(Term, Arc<Membership>)> {
        self.settled.take()
    }

    pub fn commit(&mut self, log: &LogModel, commit: Index) {
        let (from, _) = self.committed();
        let fresh = log.memberships().iter().filter(|(index, _)| *index > from && *index <= commit);
        self.committed.extend(fresh.cloned());
    }

    /// Checks that a leader has at most one uncommitted membership.
    pub fn stepped(&self, view: View, log: &LogModel, committed: Index) -> Result<(), Violation> {
        if view.role != Role::Leader {
            return Ok(());
        }
        let pending = log.memberships().iter().rev().take_while(|(index, _)| *index > committed).count();
        if pending <= 1 {
            return Ok(());
        }
        let details = format!("{view}: {pending} memberships in its log are not committed ({committed} is)");
        violation("one change at a time", details)
    }

    pub fn acts_by(
        &self,
        host: HostIndex,
        (index, membership): (Index, &Membership),
        log: &LogModel,
    ) -> Result<(), Violation> {
        let (_, latest) = self.latest_of(log);
        if **latest == *membership {
            return Ok(());
        }
        let details = format!(
            "n{} uses membership {} of entry {index}, but its snapshot and log say {}",
            host + 1,
            Named(membership),
            Named(latest)
        );
        violation("membership", details)
    }

    /// Whether `holds` is true for a majority of each set of voters in this membership.
    pub fn decides(&self, membership: &Membership, holds: impl Fn(HostIndex) -> bool) -> bool {
        components(membership)
            .iter()
            .all(|voters| voters.iter().filter(|(id, _)| holds(host_of(*id))).count() * 2 > voters.len())
    }
}

/// Checks that leadership is transferred only to a server that holds the sender's whole log. `last` is the
/// end of that log before this step, because the sender may have lost leadership and written more entries in
/// that step.
pub fn hands_over(
    host: HostIndex,
    envelope: &PeerEnvelope,
    ledger: &Ledger,
    last: Position,
) -> Result<(), Violation> {
    let PeerMessage::Raft(Message { term, body: Body::TimeoutNow }) = &envelope.message else {
        return Ok(());
    };
    let log = &ledger.host(host).log;
    let HostLedger { durable_log, lost_log, durable_hard_state, .. } = ledger.host(host_of(envelope.to));
    let chain = log.chain_at(last.index);
    // The target must have held the log at the time of the transfer. Since then it may have followed a later
    // leader or lost its data directory.
    let holds = |other: &LogModel| other.last().index >= last.index && other.holds(last.index, chain);
    if durable_hard_state.term > *term || holds(durable_log) || holds(lost_log) {
        return Ok(());
    }
    let details = format!(
        "n{}@{term} transfers leadership to {}, whose log ends at {} instead of {last}",
        host + 1,
        envelope.to,
        durable_log.last()
    );
    violation("leadership goes to an equal", details)
}

/// The sets of voters, each of which needs a majority.
pub fn components(membership: &Membership) -> Vec<BTreeSet<Voter>> {
    let voter = |id: &NodeId| (*id, MemberInfo::of(membership, *id).map(|info| info.incarnation.0));
    let sets = [membership.voters(), membership.outgoing()];
    sets.into_iter().filter(|set| !set.is_empty()).map(|set| set.iter().map(voter).collect()).collect()
}

/// Whether each majority of one membership shares a voter with each majority of the other.
pub fn overlap(one: &Membership, other: &Membership) -> bool {
    let (one, other) = (components(one), components(other));
    if one.iter().any(|set| other.contains(set)) {
        return true;
    }
    let all: Vec<Voter> =
        one.iter().chain(&other).flatten().copied().collect::<BTreeSet<_>>().into_iter().collect();
    let mask = |set: &BTreeSet<Voter>| {
        let bits =
            all.iter().enumerate().filter(|(_, voter)| set.contains(voter)).map(|(bit, _)| 1_u32 << bit);
        bits.sum::<u32>()
    };
    let (one, other): (Vec<u32>, Vec<u32>) =
        (one.iter().map(mask).collect(), other.iter().map(mask).collect());
    let decides =
        |sets: &[u32], agree: u32| sets.iter().all(|set| (agree & set).count_ones() * 2 > set.count_ones());
    let everybody = (1_u32 << all.len()) - 1;
    !(0..=everybody).any(|agree| decides(&one, agree) && decides(&other, everybody & !agree))
}

/// A membership as text: `1 2 3 | from 1 2 | learners 4+`. `from` lists the old voters of a joint
/// configuration, and `+` marks a server that is joining.
pub struct Named<'a>(pub &'a Membership);

impl std::fmt::Display for Named<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self(membership) = self;
        let ids = |set: &BTreeSet<NodeId>| {
            let sign = |id: &NodeId| if membership.joining().contains_key(id) { "+" } else { "" };
            set.iter().map(|id| format!("{id}{}", sign(id))).collect::<Vec<_>>().join(" ")
        };
        write!(f, "{}", ids(membership.voters()))?;
        if membership.is_joint() {
            write!(f, " | from {}", ids(membership.outgoing()))?;
        }
        if !membership.learners().is_empty() {
            write!(f, " | learners {}", ids(membership.learners()))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use quorate_storage::Incarnation;

    use super::*;

    fn of(ids: &[u64]) -> Membership {
        Membership::simple(ids.iter().filter_map(|id| NodeId::new(*id)).collect())
    }

    #[test]
    fn adding_one_server_keeps_the_majorities_overlapping() {
        assert!(overlap(&of(&[1, 2, 3]), &of(&[1, 2, 3, 4])));
        assert!(overlap(&of(&[1, 2, 3, 4]), &of(&[1, 2, 3])));
        assert!(!overlap(&of(&[1, 2, 3]), &of(&[1, 2, 3, 4, 5])));
        assert!(!overlap(&of(&[1, 2, 3]), &of(&[3, 4, 5])));
        assert!(!overlap(&of(&[1, 2, 3, 4]), &of(&[2])));
        assert!(overlap(&of(&[1, 2]), &of(&[2])));
    }

    #[test]
    fn the_same_id_with_another_directory_is_another_voter() {
        let info = |incarnation| {
            let incarnation = Incarnation(incarnation);
            MemberInfo { incarnation, address: "".into() }.to_bytes()
        };
        let [one, two] = [node_id(0), node_id(1)];
        let old = of(&[1, 2]).with_info(one, info(1)).with_info(two, info(2));
        let moved = MemberInfo { incarnation: Incarnation(2), address: "n2:1".into() };
        assert!(overlap(&old, &old.clone().with_info(two, moved.to_bytes())));
        let both_new = of(&[1, 2]).with_info(one, info(3)).with_info(two, info(4));
        assert!(!overlap(&old, &both_new));
    }
}
