//! The operator changes the members and transfers leadership at random. The operator asks only for
//! memberships in which the servers that work keep a majority; everything else is up to the cluster.

use std::collections::{BTreeMap, BTreeSet};

use quorate_raft::{Input, Membership, NodeId, Position, Refusal, Role};
use quorate_replica::cluster::member_info::MemberInfo;
use quorate_storage::WritePlace;

use crate::invariants::Violation;
use crate::invariants::members::Named;
use crate::world::World;
use crate::world::host::{Host, host_of, node_id};
use crate::world::network::HostIndex;
use crate::world::prng::Prng;

/// How many random changes the operator considers at a time.
const TRIES: usize = 8;

#[derive(Debug, Default)]
pub(crate) struct Operator {
    /// Counts the addresses that the operator has assigned.
    addresses: u64,
    /// For each write: the server that the operator has told to skip the write.
    pub(super) skipped_on: BTreeMap<WritePlace, HostIndex>,
}

/// A change that the operator can ask for.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Change {
    /// Exactly these servers vote, after a single change.
    Voters(BTreeSet<NodeId>),
    /// A new member that becomes a voter.
    Add(NodeId),
    Remove(NodeId),
    /// The second server takes the place of the first.
    Replace(NodeId, NodeId),
    /// The server has a new data directory.
    Rebuild(NodeId),
    /// A learner becomes a voter.
    Promote(NodeId),
    Demote(NodeId),
    SetAddress(NodeId, u64),
}

impl World {
    /// Whether the servers that work, without the server `lost`, keep a majority in each membership that can
    /// take effect.
    pub(crate) fn members_tolerate(&self, lost: Option<HostIndex>) -> bool {
        let memberships = self.invariants.members.to_count(&self.invariants.ledger);
        memberships.into_iter().all(|membership| self.tolerates(membership, lost))
    }

    /// Whether the working servers keep a majority in this membership, and in all memberships that automatic
    /// promotions can turn it into.
    fn tolerates(&self, membership: &Membership, lost: Option<HostIndex>) -> bool {
        let is_hit = |id: &&NodeId| {
            let host = host_of(**id);
            Some(host) == lost || self.hosts[host].is_hit() || !self.has_seat_in(membership, **id)
        };
        let tolerates = |voters: &BTreeSet<NodeId>| voters.iter().filter(is_hit).count() * 2 < voters.len();
        let is_tolerated =
            tolerates(membership.voters()) && (!membership.is_joint() || tolerates(membership.outgoing()));
        let joining: Vec<_> = membership.joining().iter().collect();
        is_tolerated
            && (1_u32..1 << joining.len()).all(|some| {
                let mut voters = membership.voters().clone();
                for (place, (id, replaced)) in joining.iter().enumerate() {
                    if some & 1 << place != 0 {
                        voters.insert(**id);
                        replaced.iter().for_each(|replaced| _ = voters.remove(replaced));
                    }
                }
                tolerates(&voters)
            })
    }

    /// Whether the incarnation that a membership names for a server is the server's current incarnation, or
    /// the incarnation with which the server asks to join.
    pub(crate) fn has_seat_in(&self, membership: &Membership, id: NodeId) -> bool {
        let host = &self.hosts[host_of(id)];
        MemberInfo::of(membership, id).is_none_or(|info| {
            info.incarnation == host.incarnation || Some(info.incarnation) == host.announced
        })
    }

    /// One of the servers that consider themselves leader.
    fn one_who_leads(&mut self) -> Option<HostIndex> {
        let leads = |host: &HostIndex| {
            let host = &self.hosts[*host];
            host.raft().is_some_and(|node| node.role() == Role::Leader) && host.asleep_until <= self.now()
        };
        let leaders: Vec<HostIndex> = (0..self.hosts.len()).filter(leads).collect();
        self.random.operator.pick(&leaders).copied()
    }

    /// Asks a leader to change the members.
    pub(crate) fn operator_changes(&mut self) -> Result<(), Violation> {
        let Some(leader) = self.one_who_leads() else { return Ok(()) };
        let Some(node) = self.hosts[leader].raft() else { return Ok(()) };
        let membership = node.membership().settled();
        let sound =
            (0..self.hosts.len()).filter(|host| !self.hosts[*host].is_gone && !self.hosts[*host].is_rotten);
        let sound = sound.map(node_id);
        let (members, others): (Vec<NodeId>, Vec<NodeId>) = sound.partition(|id| membership.contains(*id));
        let waits = |id: &NodeId| self.hosts[host_of(*id)].announced.is_some();
        let (members, rebuilding): (Vec<NodeId>, Vec<NodeId>) =
            members.into_iter().partition(|id| self.has_seat_in(&membership, *id) && !waits(id));
        let members = members.into_iter().filter(|id| !self.hosts[host_of(*id)].is_lost).collect();
        let known = Known {
            members,
            others: others.into_iter().filter(waits).collect(),
            rebuilding: rebuilding.into_iter().filter(waits).collect(),
        };
        let address = self.operator.addresses + 1;
        // Draw several changes, because many are already in effect or would risk the majority.
        let wanted = (0..TRIES).find_map(|_| {
            let change = change(&mut self.random.operator, &membership, &known, address)?;
            let target = self.target(&membership, &change).filter(|target| self.tolerates(target, None))?;
            Some((change, target))
        });
        let Some((change, target)) = wanted else { return Ok(()) };
        self.operator.addresses = address;
        let text = format!("n{} is asked for {change:?}: {}", leader + 1, Named(&target));
        self.mark(Some(leader), text);
        let taken = self.ask_consensus(leader, Input::Reconfigure { target })?;
        self.counts.changes += u64::from(matches!(taken, Some(Ok(_))));
        self.line(format_args!("n{} answers {taken:?}", leader + 1));
        Ok(())
    }

    /// Asks a leader to transfer leadership.
    pub(crate) fn operator_transfers(&mut self) -> Result<(), Violation> {
        let Some(leader) = self.one_who_leads() else { return Ok(()) };
        let to = self.random.operator.index(self.hosts.len());
        let to = self.random.operator.chance(0.6).then_some(node_id(to));
        let whom = to.map_or_else(|| "another server".to_owned(), |to| to.to_string());
        self.mark(Some(leader), format!("n{} is asked to let {whom} lead", leader + 1));
        self.ask_consensus(leader, Input::Transfer { to }).map(|_| ())
    }

    fn ask_consensus(
        &mut self,
        host: HostIndex,
        input: Input,
    ) -> Result<Option<Result<Position, Refusal>>, Violation> {
        let now = self.hosts[host].clock.read(self.schedule.now());
        let Some(process) = self.hosts[host].process.as_mut() else { return Ok(None) };
        let (proposed, actions) = process.replica.ask_consensus(now, input);
        self.perform(host, actions)?;
        Ok(proposed)
    }

    /// The membership that a change leads to, if it is possible.
    fn target(&self, now: &Membership, change: &Change) -> Option<Membership> {
        let info = |id: NodeId| {
            let Host { incarnation, announced, .. } = &self.hosts[host_of(id)];
            MemberInfo { incarnation: announced.unwrap_or(*incarnation), address: format!("{id}:2").into() }
                .to_bytes()
        };
        let is_last = |id: &NodeId| now.voters().len() == 1 && now.voters().contains(id);
        match change {
            Change::Voters(voters) => {
                let learners = now.learners().difference(voters).copied().collect();
                let target = Membership::simple(voters.clone()).with_learners(learners);
                let members = target.members();
                let info = |id: NodeId| now.info(id).cloned().unwrap_or_else(|| info(id));
                Some(members.into_iter().fold(target, |target, id| target.with_info(id, info(id))))
            }
            Change::Add(id) => {
                (!now.contains(*id)).then(|| now.clone().with_joining(*id, None).with_info(*id, info(*id)))
            }
            Change::Remove(id) => (now.contains(*id) && !is_last(id)).then(|| now.clone().without(*id)),
            Change::Replace(old, new) => (now.voters().contains(old) && !now.contains(*new))
                .then(|| now.clone().with_joining(*new, Some(*old)).with_info(*new, info(*new))),
            Change::Rebuild(id) => (now.contains(*id) && !is_last(id))
                .then(|| now.clone().without(*id).with_joining(*id, None).with_info(*id, info(*id))),
            Change::Promote(id) => now.learners().contains(id).then(|| now.clone().with_joining(*id, None)),
            Change::Demote(id) => {
                (now.voters().contains(id) && !is_last(id)).then(|| now.clone().with_demoted(*id))
            }
            Change::SetAddress(id, number) => {
                let info = MemberInfo::of(now, *id)?;
                let info = MemberInfo { address: format!("n{id}:{number}").into(), ..info };
                Some(now.clone().with_info(*id, info.to_bytes()))
            }
        }
    }
}

/// The servers without a fault, as the operator knows them.
struct Known {
    /// Members with the directory that the membership names.
    members: Vec<NodeId>,
    /// Servers that wait to be added.
    others: Vec<NodeId>,
    /// Members that have a new data directory, and wait until the membership names it.
    rebuilding: Vec<NodeId>,
}

/// Draws a random change of a cluster with these members.
fn change(prng: &mut Prng, now: &Membership, known: &Known, address: u64) -> Option<Change> {
    let members: Vec<NodeId> = now.members().into_iter().collect();
    let voters: Vec<NodeId> = now.voters().iter().copied().collect();
    let learners: Vec<NodeId> = now.learners().iter().copied().collect();
    let mut one = |of: &[NodeId]| prng.pick(of).copied();
    let rebuilding = one(&known.rebuilding);
    let (member, voter, other, learner) = (one(&members)?, one(&voters)?, one(&known.others), one(&learners));
    match prng.below(16) {
        0 | 1 => Some(Change::Remove(member)),
        2 if rebuilding.is_some() => rebuilding.map(Change::Rebuild),
        2..=6 => other.map(Change::Add),
        7 | 8 => other.map(|other| Change::Replace(voter, other)),
        9 => rebuilding.map(Change::Rebuild),
        10 => learner.map(Change::Promote),
        11 | 12 => Some(Change::Demote(voter)),
        13 => Some(Change::SetAddress(member, address)),
        _ => {
            let voters: BTreeSet<NodeId> =
                known.members.iter().copied().filter(|_| prng.chance(0.5)).collect();
            (!voters.is_empty()).then_some(Change::Voters(voters))
        }
    }
}
