//! The topology that clients of Redis Sentinel and Redis Cluster are told: one server is the master, and the
//! others are its replicas.
//!
//! Every server accepts every command, and holds it until there is a leader. So any live server can be named
//! as the master, even during an election.

pub(crate) mod given_role;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use quorate_basis::address::Address;
use quorate_raft::{Node, NodeId};
use quorate_replica::cluster::members::quorum;
use quorate_replica::{Replica, Standing};

use crate::config::{PortKind, ServeConfig};
use crate::peers::Peers;
use crate::replica::OwnReplica;

/// Time between two *looks*. A look checks which servers are usable, and chooses the master.
pub(crate) const LOOK_EVERY: Duration = Duration::from_millis(20);
/// A replaced leader counts as dead or hanging if nothing was heard from it during this number of looks. A
/// live leader sends heartbeats every 50 ms. A leader is replaced only after 250 ms of silence, unless it
/// hands over its leadership.
const SILENT_LOOKS: u32 = 10;

/// The master and its replicas. Updated only if this server has a Sentinel port or a cluster port.
pub(crate) struct Topology {
    config: Rc<ServeConfig>,
    replica: Rc<OwnReplica>,
    peers: Rc<Peers>,
    /// The supervisor says that the proxy of this machine does not answer.
    pub(crate) is_proxy_down: Cell<bool>,
    state: RefCell<State>,
}

/// Which servers can be used.
#[derive(Debug, Default)]
struct State {
    master: Option<NodeId>,
    /// The servers that accept commands.
    living: BTreeSet<NodeId>,
    /// The servers that were named as the master since the last `Switch`.
    told: BTreeSet<NodeId>,
    /// The latest leader.
    leader: Option<NodeId>,
    /// Looks since each server was last heard.
    silent: BTreeMap<NodeId, u32>,
    /// Leaders that were replaced because they were silent, until they are heard again.
    lost: BTreeSet<NodeId>,
}

/// The servers as this server sees them at one point in time.
#[derive(Debug, Default)]
struct Look {
    leader: Option<NodeId>,
    voters: usize,
    /// The voters that are connected and take part. This server may be among them.
    usable: BTreeSet<NodeId>,
    /// In a sharded cluster: the servers whose machines have no proxy that clients could use.
    without_proxy: BTreeSet<NodeId>,
    /// The servers that have sent something since the last look.
    heard: BTreeSet<NodeId>,
    /// [`LOOK_EVERY`] has passed since the last look.
    is_regular: bool,
}

/// A change of the master that clients must follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Switch {
    pub(crate) from: NodeId,
    pub(crate) to: NodeId,
}

impl State {
    fn look(&mut self, look: &Look) -> Option<Switch> {
        for id in &look.heard {
            self.silent.remove(id);
            self.lost.remove(id);
        }
        for id in look.usable.difference(&look.heard).filter(|_| look.is_regular) {
            *self.silent.entry(*id).or_default() += 1;
        }
        if let Some(old) = self.leader.filter(|old| look.leader != Some(*old))
            && self.silent.get(&old).is_some_and(|looks| *looks >= SILENT_LOOKS)
        {
            self.lost.insert(old);
        }
        self.leader = look.leader.or(self.leader);
        self.living = look.usable.difference(&self.lost).copied().collect();
        let can_serve = self.living.len() >= quorum(look.voters);
        self.living.retain(|id| !look.without_proxy.contains(id));
        let leader = look.leader.filter(|leader| self.living.contains(leader));
        self.master = leader.or_else(|| self.living.first().copied()).filter(|_| can_serve);
        let master = self.master?;
        let from = self.told.difference(&self.living).next().copied();
        let switch = from.map(|from| {
            // Clients are sent to the live server with the lowest id, which need not be the leader. All
            // servers should name the same server, because some clients listen to all of them, and not all
            // servers know the leader yet.
            let to = self.living.first().copied().unwrap_or(master);
            self.told = BTreeSet::from([to]);
            Switch { from, to }
        });
        self.told.insert(master);
        switch
    }
}

impl Topology {
    pub(crate) fn new(config: Rc<ServeConfig>, replica: Rc<OwnReplica>, peers: Rc<Peers>) -> Self {
        Self { config, replica, peers, is_proxy_down: Cell::default(), state: RefCell::default() }
    }

    /// The voters that accept commands, as far as this server can know.
    fn usable(&self) -> BTreeSet<NodeId> {
        let replica = self.replica.get();
        let node = replica.as_ref().and_then(Replica::raft);
        let (Some(replica), Some(node)) = (&*replica, node) else { return BTreeSet::new() };
        let is_usable = |id: &NodeId| {
            if *id == node.id() {
                let is_leaving = self.replica.leaving.has_begun();
                return replica.standing() == Standing::Member && replica.is_current() && !is_leaving;
            }
            self.peers.is_connected(*id) && self.peers.reports.takes_part(*id)
        };
        node.voters().iter().copied().filter(is_usable).collect()
    }

    /// Looks at the servers. `is_regular`: [`LOOK_EVERY`] has passed since the last look.
    #[must_use]
    pub(crate) fn look(&self, is_regular: bool) -> Option<Switch> {
        let replica = self.replica.get();
        let node = replica.as_ref().and_then(Replica::raft);
        let usable = self.usable();
        let lacks_proxy = |id: &NodeId| match *id == self.config.id {
            true => self.is_proxy_down.get(),
            false => self.peers.reports.is_proxy_down(*id),
        };
        self.state.borrow_mut().look(&Look {
            leader: node.and_then(Node::leader),
            voters: node.map_or(0, |node| node.voters().len()),
            without_proxy: usable.iter().copied().filter(lacks_proxy).collect(),
            usable,
            heard: self.peers.heard().into_iter().chain([self.config.id]).collect(),
            is_regular,
        })
    }

    /// The master. `None` if this server reaches no majority, so that clients should ask another server.
    pub(crate) fn master(&self) -> Option<NodeId> {
        self.state.borrow().master
    }

    /// All other servers that accept commands. This works even if the topology is not updated regularly.
    pub(crate) fn others(&self) -> Vec<NodeId> {
        let lost = &self.state.borrow().lost;
        self.usable().difference(lost).copied().filter(|id| *id != self.config.id).collect()
    }

    /// The servers besides the master that accept commands.
    pub(crate) fn replicas(&self) -> Vec<NodeId> {
        let state = self.state.borrow();
        state.living.iter().copied().filter(|id| Some(*id) != state.master).collect()
    }

    /// The address at which clients reach this port of a server, if that server has such a port.
    pub(crate) fn address(&self, id: NodeId, port: PortKind) -> Option<Address> {
        match port {
            _ if id == self.config.id => self.config.port_address(port),
            PortKind::Plain => self.peers.client_address(id),
            PortKind::Cluster | PortKind::Sentinel => self.peers.reports.address(id, port),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u64) -> NodeId {
        NodeId::new(number).unwrap()
    }

    fn ids(numbers: &[u64]) -> BTreeSet<NodeId> {
        numbers.iter().copied().map(id).collect()
    }

    fn look(leader: u64, usable: &[u64], heard: &[u64]) -> Look {
        Look {
            leader: NodeId::new(leader),
            voters: 3,
            usable: ids(usable),
            heard: ids(heard),
            without_proxy: BTreeSet::new(),
            is_regular: true,
        }
    }

    fn switch(from: u64, to: u64) -> Option<Switch> {
        Some(Switch { from: id(from), to: id(to) })
    }

    /// A state that has seen server 2 lead.
    fn led_by_two() -> State {
        let mut state = State::default();
        assert_eq!(state.look(&look(2, &[1, 2, 3], &[1, 2, 3])), None);
        assert_eq!(state.master, Some(id(2)));
        state
    }

    #[test]
    fn a_dead_leader_is_left_before_there_is_another_one() {
        let mut state = led_by_two();
        assert_eq!(state.look(&look(2, &[1, 3], &[1, 3])), switch(2, 1));
        assert_eq!(state.master, Some(id(1)));
        assert_eq!(state.look(&look(0, &[1, 3], &[1, 3])), None);
        assert_eq!(state.look(&look(3, &[1, 3], &[1, 3])), None, "those who went to server 1 can stay there");
        assert_eq!(state.master, Some(id(3)));
        assert_eq!(state.look(&look(3, &[2, 3], &[2, 3])), switch(1, 2), "some clients may still be there");
        assert_eq!(state.master, Some(id(3)));
    }

    #[test]
    fn a_leader_that_hangs_is_left_and_can_return() {
        let mut state = led_by_two();
        for _ in 0..SILENT_LOOKS + 2 {
            assert_eq!(state.look(&look(2, &[1, 2, 3], &[1, 3])), None, "it is still the leader");
        }
        assert_eq!(state.look(&look(0, &[1, 2, 3], &[1, 3])), switch(2, 1));
        assert_eq!(state.look(&look(3, &[1, 2, 3], &[1, 3])), None);
        assert!(!state.living.contains(&id(2)));
        assert_eq!(state.look(&look(3, &[1, 2, 3], &[1, 2, 3])), None);
        assert!(state.living.contains(&id(2)));
    }

    #[test]
    fn clients_stay_if_leadership_is_transferred() {
        let mut state = led_by_two();
        for _ in 2..SILENT_LOOKS {
            assert_eq!(state.look(&look(0, &[1, 2, 3], &[1, 3])), None);
        }
        assert_eq!(state.look(&look(3, &[1, 2, 3], &[1, 3])), None);
        for _ in 0..=SILENT_LOOKS {
            assert_eq!(state.look(&look(3, &[1, 2, 3], &[1, 3])), None, "a follower is often silent");
        }
        assert_eq!(state.master, Some(id(3)));
    }

    #[test]
    fn a_server_without_a_majority_names_no_master() {
        let mut state = led_by_two();
        assert_eq!(state.look(&look(2, &[1], &[1])), None);
        assert_eq!(state.master, None);
        assert_eq!(state.look(&look(0, &[1, 3], &[1, 3])), switch(2, 1));
    }
}
