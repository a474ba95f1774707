//! Connections to the other servers. Any message may be lost; the higher layers, such as Raft, recover from
//! that.
//!
//! A server connects to every other server and sends on that connection, which is called a *link*. It
//! receives on the connections that it has accepted. Both sides first send a greeting. Then the connecting
//! side sends frames: a length of 4 bytes (little-endian), and that many bytes of `quorate_replica::wire`.

mod acceptor;
mod callers;
mod check;
mod dialler;
mod frames;
mod greeting;
mod link;
mod link_thread;
pub(crate) mod reports;
mod routes;
mod send_queue;
mod versions;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::{Arc, Mutex, PoisonError};

use quorate_basis::address::Address;
use quorate_raft::NodeId;
use quorate_replica::cluster::member_info::MemberInfo;
use quorate_replica::wire::PeerEnvelope;
use quorate_storage::ClusterId;
use tokio::sync::Notify;
use tracing::{info, warn};

pub(crate) use acceptor::accept;

use crate::config::ServeConfig;
use crate::figures::Figures;
use crate::figures::counters::Counters;
use crate::replica::OwnReplica;
use crate::replica::inbox::Inbox;
use crate::tls::Tls;
use callers::Callers;
use greeting::Greeting;
use link::Link;
use link_thread::LinkThread;
use reports::Reports;
use routes::{PeerRoute, Routes};
use send_queue::SendQueue;
use versions::Versions;

/// The connections to all other servers.
pub(crate) struct Peers {
    config: Rc<ServeConfig>,
    tls: Rc<Tls>,
    figures: Rc<Figures>,
    /// Provides the id of the cluster for greetings.
    replica: Rc<OwnReplica>,
    /// Receives the messages of the other servers.
    inbox: Rc<Inbox>,
    pub(crate) reports: Reports,
    pub(crate) thread: LinkThread,
    /// Signals that a connection to a server has ended.
    pub(crate) has_lost: Notify,
    /// Signals that a first attempt to connect to a server has ended.
    tried: Notify,
    /// The send queues to the other members, for the thread that sends keepalives while the main thread is
    /// busy.
    lines: Arc<Mutex<BTreeMap<NodeId, SendQueue>>>,
    state: RefCell<PeersState>,
}

/// A one-way connection: messages arrive from a server, but no message can be sent to that server.
pub(crate) struct OneWay {
    pub(crate) looked_for: Address,
    /// The address that the server has named in its greeting.
    pub(crate) told: Address,
    /// Whether `looked_for` comes from `--peers`.
    pub(crate) is_configured: bool,
}

#[derive(Default)]
struct PeersState {
    /// False until the data directory has been read.
    is_dialling: bool,
    routes: Routes,
    links: BTreeMap<NodeId, Rc<Link>>,
    /// Links to the addresses of `--join`, while they are needed.
    joins: Vec<Rc<Link>>,
    /// The members whose missing address has already been reported in the log output.
    unknown: Vec<NodeId>,
    /// Each server's address for clients, from its greeting.
    client_addresses: BTreeMap<NodeId, Address>,
    /// Each server's address for other servers, from the greeting with which it has connected to this server.
    told_addresses: BTreeMap<NodeId, Address>,
    callers: Callers,
    /// Servers of `--peers` that belong to another cluster, each with the id of that cluster.
    foreign: BTreeMap<NodeId, ClusterId>,
}

impl Peers {
    /// Creates the state. No connection is opened before [`Peers::dial`].
    pub(crate) fn new(
        config: Rc<ServeConfig>,
        tls: Rc<Tls>,
        figures: Rc<Figures>,
        replica: Rc<OwnReplica>,
        inbox: Rc<Inbox>,
    ) -> Self {
        let mut others = config.peers.clone();
        others.remove(&config.id);
        let state = PeersState { routes: Routes::new(others), ..PeersState::default() };
        Self {
            config,
            tls,
            figures,
            replica,
            inbox,
            reports: Reports::default(),
            thread: LinkThread::default(),
            has_lost: Notify::new(),
            tried: Notify::new(),
            lines: Arc::default(),
            state: RefCell::new(state),
        }
    }

    /// Queues a message. Drops it if the link is down or its queue is full. [`Peers::flush`] sends it.
    pub(crate) fn send(&self, envelope: &PeerEnvelope) {
        let state = self.state.borrow();
        let link = state.links.get(&envelope.to).or_else(|| state.join_to(envelope.to));
        if !link.is_some_and(|link| link.send(envelope)) {
            Counters::count(&self.figures.counters.peer_messages_unsent);
        }
    }

    /// A function with which another thread sends a message to a member at once.
    pub(crate) fn speaker(&self) -> impl Fn(&PeerEnvelope) + Send + 'static {
        let lines = Arc::clone(&self.lines);
        move |envelope| {
            if let Some(line) = lines.lock().unwrap_or_else(PoisonError::into_inner).get(&envelope.to) {
                line.say(envelope);
            }
        }
    }

    /// Queues a message to every connected server.
    pub(crate) fn announce(&self, mut envelope: PeerEnvelope) {
        let state = self.state.borrow();
        let by_id = state.links.iter().map(|(id, link)| (*id, link));
        let known = |id: &NodeId| state.links.get(id).is_some_and(|link| link.is_up());
        let joins = state.joins.iter().filter_map(|link| Some((link.found()?, link)));
        for (id, link) in by_id.chain(joins.filter(|(id, _)| !known(id))) {
            envelope.to = id;
            // The result is ignored, because announcements are repeated anyway.
            let _ = link.send(&envelope);
        }
    }

    /// Sends as many queued messages as possible, or lets the thread for links do that.
    pub(crate) fn flush(&self) {
        let send = if self.thread.is_started() { SendQueue::wake } else { SendQueue::flush };
        let state = self.state.borrow();
        let lines = state.links.values().chain(&state.joins).map(|link| &link.line);
        lines.filter(|line| line.has_queued()).for_each(send);
    }

    /// Closes all links. Sends their last messages directly, because the process could end before the link
    /// thread sends them.
    pub(crate) fn finish(&self) {
        let state = self.state.borrow();
        for link in state.links.values().chain(&state.joins) {
            link.line.flush();
            link.close();
        }
    }

    /// A server's address for clients, if it has connected since this process started.
    pub(crate) fn client_address(&self, peer: NodeId) -> Option<Address> {
        self.state.borrow().client_address(peer)
    }

    /// Addresses for clients of the other connected servers.
    pub(crate) fn client_addresses(&self) -> Vec<Address> {
        let state = self.state.borrow();
        let connected = state.links.iter().filter(|(_, link)| link.is_up());
        connected.filter_map(|(peer, _)| state.client_address(*peer)).collect()
    }

    /// Whether the link to this server is up.
    pub(crate) fn is_connected(&self, peer: NodeId) -> bool {
        self.state.borrow().links.get(&peer).is_some_and(|link| link.is_up())
    }

    /// The servers that have sent something since the last call.
    pub(crate) fn heard(&self) -> BTreeSet<NodeId> {
        self.state.borrow().callers.heard()
    }

    /// Why there is no connection to this server, if there was an attempt.
    pub(crate) fn failure(&self, peer: NodeId) -> Option<String> {
        self.state.borrow().links.get(&peer)?.failure()
    }

    /// The addresses of a server that is connected to this server, although this server cannot connect to it.
    pub(crate) fn one_way(&self, peer: NodeId) -> Option<OneWay> {
        let state = self.state.borrow();
        let link = state.links.get(&peer).filter(|link| !link.is_up())?;
        let told = state.told_addresses.get(&peer).filter(|_| state.callers.ids().contains(&peer))?;
        Some(OneWay {
            looked_for: link.address.clone(),
            told: told.clone(),
            is_configured: state.routes.is_configured(peer),
        })
    }

    /// Whether only one of the two connections with this server exists. Also true until the first attempt to
    /// connect has ended, because the server may be running.
    pub(crate) fn is_one_way(&self, peer: NodeId) -> bool {
        let state = self.state.borrow();
        let has_called = state.callers.ids().contains(&peer);
        state.links.get(&peer).is_some_and(|link| !link.is_tried.get() || link.is_up() != has_called)
    }

    /// How many links are up.
    pub(crate) fn connected(&self) -> usize {
        let state = self.state.borrow();
        state.links.values().chain(&state.joins).filter(|link| link.is_up()).count()
    }

    /// The address at which this server dials each other server.
    pub(crate) fn addresses(&self) -> BTreeMap<NodeId, Address> {
        self.state.borrow().routes.wanted()
    }

    /// The members whose address in this server's `--peers` differs from that in the log, with the address
    /// from `--peers`.
    pub(crate) fn overridden(&self) -> BTreeMap<NodeId, Address> {
        let state = self.state.borrow();
        state.routes.overridden().into_iter().map(|(id, address)| (id, address.clone())).collect()
    }

    /// Waits until this server has tried to connect to every other server.
    pub(crate) async fn all_tried(&self) {
        while !self.state.borrow().all_tried() {
            self.tried.notified().await;
        }
    }

    /// Starts to connect to the other servers.
    pub(crate) fn dial(self: &Rc<Self>) {
        self.state.borrow_mut().is_dialling = true;
        self.redial();
    }

    /// Updates the links after the other members of the cluster have changed.
    pub(crate) fn set_members(self: &Rc<Self>, members: &BTreeMap<NodeId, MemberInfo>) {
        let mut state = self.state.borrow_mut();
        let read = |(id, info): (&NodeId, &MemberInfo)| {
            let address = info.address.parse().ok();
            if address.is_none() && !info.address.is_empty() {
                warn!("the cluster's address of node {} is invalid: '{}'", id.get(), info.address);
            }
            (*id, PeerRoute { incarnation: info.incarnation, address })
        };
        let callers = state.callers.ids();
        state.routes.set_members(members.iter().map(read).collect(), callers);
        // A supervisor passes the founders as `--peers`, and they may leave.
        for id in state.routes.superfluous().into_iter().filter(|_| self.config.assignment.is_none()) {
            let (id, address) =
                (id.get(), state.routes.address(id).map(Address::to_string).unwrap_or_default());
            warn!(
                "server {id} of --peers is not a member of this cluster, so there is no link to it. To add it, start \
                 it with --join, then run `quorate members add {id} {address} --servers {client}`",
                client = self.config.client_address()
            );
        }
        drop(state);
        self.redial();
    }

    /// Closes links that are no longer needed, and opens missing ones.
    fn redial(self: &Rc<Self>) {
        let state = &mut *self.state.borrow_mut();
        if !state.is_dialling {
            return;
        }
        let wanted = state.routes.wanted();
        state.links.retain(|id, link| {
            let is_wanted = wanted.get(id) == Some(&link.address);
            if !is_wanted {
                info!("closed the link to {link}");
                link.close();
            }
            is_wanted
        });
        for (id, address) in wanted {
            state.links.entry(id).or_insert_with(|| begin(Link::new(Some(id), address), self));
        }
        *self.lines.lock().unwrap_or_else(PoisonError::into_inner) =
            state.links.iter().map(|(id, link)| (*id, link.line.clone())).collect();
        let unknown = state.routes.unknown();
        let joins = self.own_cluster().is_none() || !unknown.is_empty();
        if !joins {
            state.joins.drain(..).for_each(|link| link.close());
        } else if state.joins.is_empty() {
            let links = self.config.join.iter().map(|address| begin(Link::new(None, address.clone()), self));
            state.joins.extend(links);
        }
        if unknown != state.unknown {
            for id in &unknown {
                info!(
                    "the address of node {} is unknown: there is no link to it until it connects to this server",
                    id.get()
                );
            }
            state.unknown = unknown;
        }
    }

    fn own_cluster(&self) -> Option<ClusterId> {
        ClusterId::parse(&self.replica.status().cluster?)
    }

    fn own_greeting(&self, to: Option<NodeId>) -> Greeting {
        let (config, status) = (&self.config, self.replica.status());
        let cluster = status.cluster.as_deref().and_then(ClusterId::parse);
        Greeting {
            from: config.id,
            to,
            cluster,
            incarnation: status.incarnation,
            versions: Versions::own(status.level),
            client_address: config.advertise.as_ref().unwrap_or(&config.listen).to_string(),
            peer_address: config.peer_advertise().to_string(),
            boot_nonce: status.boot.nonce,
        }
    }
}

impl PeersState {
    fn join_to(&self, node: NodeId) -> Option<&Rc<Link>> {
        self.joins.iter().find(|link| link.found() == Some(node))
    }

    fn all_tried(&self) -> bool {
        self.links.values().chain(&self.joins).all(|link| link.is_tried.get())
    }

    fn client_address(&self, peer: NodeId) -> Option<Address> {
        let advertised = self.client_addresses.get(&peer).cloned()?;
        if !advertised.is_unspecified() {
            return Some(advertised);
        }
        // The server listens on all its addresses, so the host of the link also works for clients.
        let host = self.links.get(&peer)?.address.host.clone();
        Some(Address { host, port: advertised.port })
    }
}

/// Starts a task that keeps this link connected.
fn begin(link: Link, peers: &Rc<Peers>) -> Rc<Link> {
    let link = Rc::new(link);
    let task = tokio::task::spawn_local(dialler::keep_up(Rc::clone(peers), Rc::clone(&link)));
    link.is_kept_by(task.abort_handle());
    link
}
