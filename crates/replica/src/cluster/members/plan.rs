//! Decides at the leader whether a requested change of the members is possible, and computes the new
//! membership. This is a pure function; consensus makes the change.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use quorate_raft::NodeId;
use quorate_storage::Incarnation;

use super::roster::list;
use super::{Change, Health, LEARNERS_MAX, Roster, VOTERS_MAX, failures_tolerated, quorum};
use crate::cluster::member_info::MemberInfo;

/// What the leader knows about the cluster.
pub(crate) struct View<'a> {
    /// The leader.
    pub(crate) own: NodeId,
    /// This server has just become leader, and may not have heard from all servers that are alive.
    pub(crate) is_new: bool,
    /// The latest membership, committed or not.
    pub(crate) roster: &'a Roster,
    /// The members whose address in `roster` is only the one that the leader uses, because the log has none.
    pub(crate) unaddressed: &'a BTreeSet<NodeId>,
    /// The latest membership is joint or not committed.
    pub(crate) is_pending: bool,
    /// The next leader, during a transfer of leadership.
    pub(crate) transfer: Option<NodeId>,
    /// The health of each member.
    pub(crate) known: &'a BTreeMap<NodeId, Health>,
    /// Servers that have recently asked to become members.
    pub(crate) waiting: &'a BTreeMap<NodeId, Waiting>,
    /// The `--servers` flag that is appended to each suggested command ([`super::servers_flag`]).
    pub(crate) servers: &'a str,
}

/// A server that waits to become a member.
#[derive(Clone, Debug)]
pub(crate) struct Waiting {
    /// The incarnation of its data directory.
    pub(crate) incarnation: Incarnation,
}

/// What the leader has to do, with sentences for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Planned {
    /// Nothing: the members are already as requested.
    Done(Vec<String>),
    /// Nothing: the same change is already under way.
    UnderWay(Vec<String>),
    /// Propose this membership.
    Reconfigure(Box<Roster>, Vec<String>),
    /// Transfer leadership.
    Transfer(Option<NodeId>, Vec<String>),
}

/// Why the change is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Refused {
    /// The operator has to do something first.
    Never(String),
    /// A retry of the command may succeed shortly.
    NotNow(String),
}

/// Whether an earlier command has already made or begun the requested change.
enum Already {
    No,
    UnderWay,
    Done,
}

/// Decides about a change.
pub(crate) fn plan(view: &View<'_>, change: &Change, is_forced: bool) -> Result<Planned, Refused> {
    let says = vec![describe(change)];
    match view.already(change)? {
        Already::Done if !view.is_pending => {
            return Ok(Planned::Done(view.with_voters(says, &view.roster.voters)));
        }
        Already::Done | Already::UnderWay => {
            return Ok(Planned::UnderWay(view.with_voters(says, &view.roster.final_voters())));
        }
        Already::No => {}
    }
    view.check_pending(change)?;
    if let Change::Transfer { to } = change {
        view.check_successor(*to, is_forced)?;
        return Ok(Planned::Transfer(*to, says));
    }
    let target = view.target(change)?;
    let final_voters = target.final_voters();
    check_bounds(&target, &final_voters)?;
    if !is_forced {
        view.check_majority(&target.voters)?;
        view.check_majority(&final_voters)?;
    }
    let says = view.with_voters(says, &final_voters);
    Ok(Planned::Reconfigure(Box::new(target), says))
}

/// The change, as a sentence.
fn describe(change: &Change) -> String {
    match change {
        Change::Add { id, address } => {
            format!("server {} at {address} becomes a voter, once it has caught up", id.get())
        }
        Change::AddLearner { id, address } => {
            format!(
                "server {} at {address} becomes a learner: it receives all data, and does not vote",
                id.get()
            )
        }
        Change::Remove { id } => format!("server {} is removed from the cluster", id.get()),
        Change::Replace { old, new, address } => {
            format!("server {} at {address} replaces server {}, once it has caught up", new.get(), old.get())
        }
        Change::Rebuild { id } => format!(
            "server {} continues with its new data directory: it receives all data again, and votes once it \
             has caught up",
            id.get()
        ),
        Change::Promote { id } => format!("server {} becomes a voter, once it has caught up", id.get()),
        Change::Demote { id } => format!("server {} becomes a learner: it no longer votes", id.get()),
        Change::Transfer { to: Some(to) } => format!("server {} leads", to.get()),
        Change::Transfer { to: None } => "another server leads".to_owned(),
        Change::SetAddress { id, address } => format!("server {} has the address {address}", id.get()),
    }
}

impl View<'_> {
    /// Whether the change is already made or under way. Refuses a change that contradicts the current
    /// members.
    fn already(&self, change: &Change) -> Result<Already, Refused> {
        let Roster { voters, learners, joining, .. } = self.roster;
        let here = |is_here: bool| if is_here { Already::Done } else { Already::No };
        Ok(match change {
            Change::Add { id, address } | Change::AddLearner { id, address } => {
                if !self.roster.contains(*id) {
                    return Ok(Already::No);
                }
                self.check_directory(*id)?;
                self.check_address(*id, address)?;
                if matches!(change, Change::AddLearner { .. }) {
                    return self.check_learner(*id).map(|()| Already::Done);
                }
                if joining.contains_key(id) { Already::UnderWay } else { here(voters.contains(id)) }
            }
            Change::Remove { id } => {
                if !self.roster.contains(*id) {
                    // The membership that has removed the server may not be committed yet. If that membership
                    // is lost, the server is still a member.
                    self.check_pending(change)?;
                    self.check_known(*id)?;
                }
                here(!voters.contains(id) && !learners.contains(id))
            }
            Change::Replace { old, new, address } => {
                if !self.roster.contains(*new) {
                    return Ok(Already::No);
                }
                self.check_directory(*new)?;
                self.check_address(*new, address)?;
                match joining.get(new) {
                    Some(replaced) if *replaced == Some(*old) => Already::UnderWay,
                    Some(_) => Already::No,
                    None => here(voters.contains(new) && !voters.contains(old) && !learners.contains(old)),
                }
            }
            Change::Rebuild { id } => {
                self.check_known(*id)?;
                if self.other_directory(*id).is_some() {
                    Already::No
                } else if joining.contains_key(id) {
                    Already::UnderWay
                } else {
                    self.check_heard(*id)?;
                    Already::Done
                }
            }
            Change::Promote { id } => {
                self.check_known(*id)?;
                if joining.contains_key(id) { Already::UnderWay } else { here(voters.contains(id)) }
            }
            Change::Demote { id } => {
                self.check_known(*id)?;
                here(learners.contains(id) && !joining.contains_key(id))
            }
            Change::Transfer { to: Some(to) } => {
                self.check_known(*to)?;
                if self.transfer == Some(*to) { Already::UnderWay } else { here(*to == self.own) }
            }
            Change::Transfer { to: None } => Already::No,
            Change::SetAddress { id, address } => {
                self.check_known(*id)?;
                here(self.address(*id) == &**address && !self.unaddressed.contains(id))
            }
        })
    }

    /// Refuses a change while another change is under way, except for a request that cancels the other
    /// change. Transfers of leadership, and address changes while a server catches up, are also allowed.
    fn check_pending(&self, change: &Change) -> Result<(), Refused> {
        if let Some(to) = self.transfer {
            let text =
                format!("leadership is being transferred to server {}: try again in a moment", to.get());
            return Err(Refused::NotNow(text));
        }
        let is_transfer = matches!(change, Change::Transfer { .. });
        if self.is_pending && !is_transfer {
            let text =
                |what: &str| format!("another change is under way: {what}. Try again when it is complete");
            return Err(match self.roster.under_way() {
                Some(change) => Refused::Never(text(&change)),
                None => Refused::NotNow(text("a majority has not stored it yet")),
            });
        }
        let is_about_joiner = match change {
            Change::Remove { id } | Change::Rebuild { id } | Change::Demote { id } => {
                self.roster.joining.contains_key(id)
            }
            Change::Transfer { .. } | Change::SetAddress { .. } => true,
            Change::Add { .. }
            | Change::AddLearner { .. }
            | Change::Replace { .. }
            | Change::Promote { .. } => false,
        };
        match self.roster.joining.first_key_value() {
            Some((joiner, _)) if !is_about_joiner => Err(Refused::Never(format!(
                "another change is under way: {}. Wait for it, or cancel it with `quorate members remove {id}{servers}`",
                self.roster.under_way().unwrap_or_default(),
                id = joiner.get(),
                servers = self.servers
            ))),
            Some(_) | None => Ok(()),
        }
    }

    /// The membership to propose.
    fn target(&self, change: &Change) -> Result<Roster, Refused> {
        let mut target = self.roster.clone();
        match change {
            Change::Add { id, address } | Change::AddLearner { id, address } => {
                self.check_new_address(*id, address)?;
                self.info(&mut target, *id, address)?;
                target.learners.insert(*id);
                target.joining.extend(matches!(change, Change::Add { .. }).then_some((*id, None)));
            }
            Change::Remove { id } => self.remove(&mut target, *id)?,
            Change::Replace { old, new, address } => {
                self.check_known(*old)?;
                if self.roster.voters.contains(new) {
                    return Err(Refused::Never(format!(
                        "server {new} is already a voter. To remove server {old}, run `quorate members remove {old}{servers}`",
                        new = new.get(),
                        old = old.get(),
                        servers = self.servers
                    )));
                }
                self.check_new_address(*new, address)?;
                self.info(&mut target, *new, address)?;
                target.learners.insert(*new);
                if target.voters.contains(old) {
                    target.joining.insert(*new, Some(*old));
                } else {
                    self.remove(&mut target, *old)?;
                }
            }
            Change::Rebuild { id } => {
                if target.voters.contains(id) {
                    self.demote(&mut target, *id)?;
                    target.joining.insert(*id, None);
                }
                let address = self.address(*id).to_owned();
                self.info(&mut target, *id, &address)?;
            }
            Change::Promote { id } => {
                target.joining.insert(*id, None);
            }
            Change::Demote { id } => self.demote(&mut target, *id)?,
            Change::SetAddress { id, address } => {
                self.check_new_address(*id, address)?;
                if let Some(info) = target.infos.get_mut(id) {
                    info.address = address.clone();
                }
            }
            Change::Transfer { .. } => {}
        }
        Ok(target)
    }

    fn demote(&self, target: &mut Roster, id: NodeId) -> Result<(), Refused> {
        if target.voters.contains(&id) {
            self.check_not_last(id)?;
        }
        target.voters.remove(&id);
        target.learners.insert(id);
        target.joining.remove(&id);
        Ok(())
    }

    fn remove(&self, target: &mut Roster, id: NodeId) -> Result<(), Refused> {
        if target.voters.contains(&id) {
            self.check_not_last(id)?;
        }
        target.voters.remove(&id);
        target.learners.remove(&id);
        target.joining.remove(&id);
        target.infos.remove(&id);
        for replaced in target.joining.values_mut() {
            replaced.take_if(|replaced| *replaced == id);
        }
        Ok(())
    }

    /// Stores the address and data directory of a new voter. The directory is that of the waiting server with
    /// this id. If no such server waits, a learner keeps its directory.
    fn info(&self, target: &mut Roster, id: NodeId, address: &str) -> Result<(), Refused> {
        let waiting = self.waiting.get(&id).map(|waiting| waiting.incarnation);
        let own = target.infos.get(&id).map(|info| info.incarnation);
        let Some(incarnation) = waiting.or(own) else {
            let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
            // Servers on one machine need no `--cluster-key`, because they already share a key.
            let is_local = host == "localhost" || host.parse().is_ok_and(|host: IpAddr| host.is_loopback());
            let key = if is_local { "" } else { " --cluster-key cluster.key" };
            return Err(self.unheard(format!(
                "no server {id} waits to be added. Start it on its own machine with an empty data directory, \
                 then run this command again: `quorate serve --id {id} --data quorate-{id} --listen \
                 {host}:6379 --peer-listen {address} --join {join}{key}`",
                id = id.get(),
                join = self.join_addresses(),
            )));
        };
        target.infos.insert(id, MemberInfo { incarnation, address: address.into() });
        Ok(())
    }

    fn check_learner(&self, id: NodeId) -> Result<(), Refused> {
        if self.roster.learners.contains(&id) && !self.roster.joining.contains_key(&id) {
            return Ok(());
        }
        Err(Refused::Never(format!(
            "server {id} is a voter, or is becoming one. To make it a learner, run `quorate members demote {id}{servers}`",
            id = id.get(),
            servers = self.servers
        )))
    }

    fn check_known(&self, id: NodeId) -> Result<(), Refused> {
        if self.roster.contains(id) {
            return Ok(());
        }
        let members = list(self.roster.members());
        Err(Refused::Never(format!(
            "there is no server {} in this cluster; its members are {members}",
            id.get()
        )))
    }

    /// An `add` of an existing member succeeds only if the member still has the same directory.
    fn check_directory(&self, id: NodeId) -> Result<(), Refused> {
        match self.other_directory(id) {
            None => Ok(()),
            Some(_) => Err(Refused::Never(format!(
                "server {id} is a member, but now runs with another data directory: run `quorate members \
                 rebuild {id}{servers}`",
                id = id.get(),
                servers = self.servers
            ))),
        }
    }

    /// An `add` of an existing member succeeds only if the address is the same.
    fn check_address(&self, id: NodeId, address: &str) -> Result<(), Refused> {
        let current = self.address(id);
        if current == address {
            return Ok(());
        }
        Err(Refused::Never(format!(
            "server {id} is already a member, at {}. To change its address, run `quorate members set-address {id} \
             {address}{servers}`",
            if current.is_empty() { "an unknown address" } else { current },
            id = id.get(),
            servers = self.servers,
        )))
    }

    fn check_new_address(&self, id: NodeId, address: &str) -> Result<(), Refused> {
        let mut others = self.roster.infos.iter().filter(|(other, _)| **other != id);
        match others.find(|(_, info)| &*info.address == address) {
            None => Ok(()),
            Some((other, _)) => Err(Refused::Never(format!(
                "{address} is the address of server {id}. If it starts there with an empty data directory, \
                 it can keep its number: run `quorate members rebuild {id}{servers}`",
                id = other.get(),
                servers = self.servers
            ))),
        }
    }

    /// A member that is alive on its known directory needs no rebuild. A member that is silent must be
    /// started first.
    fn check_heard(&self, id: NodeId) -> Result<(), Refused> {
        match self.known.get(&id) {
            Some(Health::Up | Health::Behind) if !self.is_new => Ok(()),
            Some(_) | None => Err(self.unheard(format!(
                "server {id} does not answer, and no server {id} waits to be rebuilt. Start it as before, \
                 but with an empty data directory, then run this command again",
                id = id.get(),
            ))),
        }
    }

    fn check_not_last(&self, id: NodeId) -> Result<(), Refused> {
        if self.roster.voters.iter().any(|voter| *voter != id) {
            return Ok(());
        }
        Err(Refused::Never(format!("server {} is the only voter, and a cluster needs one", id.get())))
    }

    fn check_successor(&self, to: Option<NodeId>, is_forced: bool) -> Result<(), Refused> {
        let Some(to) = to else {
            let mut others = self.roster.voters.iter().filter(|voter| **voter != self.own);
            let is_any_up = others.any(|voter| self.is_up(*voter));
            return if is_any_up {
                Ok(())
            } else {
                Err(self.unheard("no other voter is alive and caught up, so none can lead".to_owned()))
            };
        };
        if !self.roster.voters.contains(&to) {
            return Err(Refused::Never(format!(
                "server {} does not vote, and only a voter can lead",
                to.get()
            )));
        }
        if is_forced || self.is_up(to) {
            return Ok(());
        }
        let health = self.health(to);
        Err(self.unheard(format!(
            "server {} is {health}: only a voter that is alive and caught up can take over. FORCE (--force) tries it anyway: \
             writes may wait for half a second, and the transfer may fail",
            to.get()
        )))
    }

    /// Checks that a majority of these voters is alive and caught up. Joining servers count if they are
    /// alive, because they become voters only after they have caught up.
    fn check_majority(&self, voters: &BTreeSet<NodeId>) -> Result<(), Refused> {
        if *voters == self.roster.voters {
            return Ok(());
        }
        let needed = quorum(voters.len());
        let missing: Vec<NodeId> = voters.iter().copied().filter(|voter| !self.will_be_up(*voter)).collect();
        let up = voters.len() - missing.len();
        if up >= needed {
            return Ok(());
        }
        let missing: Vec<String> = missing
            .into_iter()
            .map(|voter| format!("server {} is {}", voter.get(), self.health(voter)))
            .collect();
        Err(self.unheard(format!(
            "{needed} of the voters {} must be alive and caught up, but only {up} would be: {}. Bring them back first. FORCE \
             (--force) makes the change anyway: the cluster may serve no clients until they are back",
            list(voters.iter().copied()),
            missing.join(", ")
        )))
    }

    /// Refuses a change because a server seems to be down. Just after an election the refusal is temporary,
    /// because the leader may not have heard from that server yet.
    fn unheard(&self, text: String) -> Refused {
        if !self.is_new {
            return Refused::Never(text);
        }
        Refused::NotNow(format!(
            "this server has just become the leader, and may not have heard from all servers yet: {text}"
        ))
    }

    fn health(&self, id: NodeId) -> Health {
        self.known.get(&id).copied().unwrap_or(Health::Down)
    }

    fn is_up(&self, id: NodeId) -> bool {
        id == self.own || self.health(id) == Health::Up
    }

    fn will_be_up(&self, id: NodeId) -> bool {
        let is_voter = self.roster.voters.contains(&id);
        let is_there =
            self.waiting.contains_key(&id) || matches!(self.health(id), Health::Up | Health::Behind);
        self.is_up(id) || is_there && (!is_voter || self.other_directory(id).is_some())
    }

    /// The new directory of a member that waits to be rebuilt.
    fn other_directory(&self, id: NodeId) -> Option<Incarnation> {
        let waiting = self.waiting.get(&id)?.incarnation;
        let known = self.roster.infos.get(&id).map(|info| info.incarnation);
        (self.roster.contains(id) && known != Some(waiting)).then_some(waiting)
    }

    fn address(&self, id: NodeId) -> &str {
        self.roster.infos.get(&id).map_or("", |info| &info.address)
    }

    /// The value of `--join` for a new server.
    fn join_addresses(&self) -> String {
        let infos =
            self.roster.infos.iter().filter(|(id, info)| self.is_up(**id) && !info.address.is_empty());
        let addresses: Vec<&str> = infos.map(|(_, info)| &*info.address).collect();
        if addresses.is_empty() { "HOST:PORT,…".to_owned() } else { addresses.join(",") }
    }

    /// Adds the voters, the quorum and the tolerated failures, before and after the change.
    fn with_voters(&self, mut says: Vec<String>, after: &BTreeSet<NodeId>) -> Vec<String> {
        let before = if self.roster.is_joint() { &self.roster.outgoing } else { &self.roster.voters };
        let count = before.len();
        let voters = |voters: &BTreeSet<NodeId>| list(voters.iter().copied());
        if before == after {
            says.push(format!(
                "voters {}; quorum {} of {count}; tolerated failures {}",
                voters(before),
                quorum(count),
                failures_tolerated(count)
            ));
            return says;
        }
        says.push(format!(
            "voters {} -> {}; quorum {} of {count} -> {} of {}; tolerated failures {} -> {}",
            voters(before),
            voters(after),
            quorum(count),
            quorum(after.len()),
            after.len(),
            failures_tolerated(count),
            failures_tolerated(after.len()),
        ));
        if failures_tolerated(after.len()) < failures_tolerated(count) {
            says.push("warning: fewer servers may fail than before".to_owned());
        } else if after.len() > count && after.len().is_multiple_of(2) {
            says.push(format!(
                "note: {} voters tolerate no more failures than {}; an odd number is better",
                after.len(),
                after.len() - 1
            ));
        }
        says
    }
}

fn check_bounds(target: &Roster, voters: &BTreeSet<NodeId>) -> Result<(), Refused> {
    let refused = |count: usize, most: usize, what: &str| {
        (count > most)
            .then(|| Refused::Never(format!("that would be {count} {what}; a cluster has at most {most}")))
    };
    let refusal = refused(voters.len(), VOTERS_MAX, "voters")
        .or_else(|| refused(target.learners.len(), LEARNERS_MAX, "learners"));
    refusal.map_or(Ok(()), Err)
}

#[cfg(test)]
mod tests;
