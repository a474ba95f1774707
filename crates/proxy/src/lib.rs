//! `quorate proxy`: a process that looks like one Redis server, and hides the failures of servers. The proxy
//! runs beside an application, which connects with any Redis client in any language, and passes the commands
//! on to a Quorate cluster. When a server crashes or hangs, the proxy continues on another server. Each write
//! runs exactly once, and the application sees no error.
//!
//! | module | task |
//! |---|---|
//! | `listener` | accepts clients |
//! | `threads` | spreads the clients over threads |
//! | `client` | the task of one client: passes bytes between its socket and its [`Forwarder`] |
//! | `client_socket` | reads the commands of one client, and writes its answers |
//! | `wiring` | gives the forwarder its sockets, timers and health checks |
//! | `link` | the connection of one relay to one server |
//! | `attempt`, `connector` | connect to a server for one client |
//! | `shared_connection` | one connection to a server, which the clients of a thread share |
//! | `batching` | decides when a shared connection sends |
//! | `input`, `wakeups` | a read buffer, and the reasons for which the task of a client is woken |
//! | `servers` | the addresses of a group's servers, and whether a server belongs to the group |
//! | `health`, `checks` | run the health checks that choose the server to use |
//! | `discovery` | learns where the groups are, and follows them when they move |
//! | `sessions` | keeps the sessions of clients that have left for later clients, or closes them |
//! | `spare_sockets` | keeps their TCP connections, if the other end shares no connections |
//! | `login_proofs` | fetches the proofs with which clients log in again after a failover |
//! | `memory` | limits the memory of all clients together |
//! | `groups` | holds the state of all groups, and what their clients share |
//! | `known_sharding` | what the servers have reported about the sharding and its splits |
//! | `questions` | asks servers and other proxies to describe themselves, with `GROUP` |
//! | `nodes` | finds the proxies that clients of Redis Cluster see as nodes |
//! | `cross_slots` | tells the operator about commands whose keys are in several slots |
//! | `group_waits` | tells the operator if pipelines spend most of their time waiting between groups |
//! | `secrets` | reloads the certificates and the password when their files change |
//! | `http` | serves `/livez`, `/readyz`, `/metrics` and the status page |
//! | `metrics` | defines the metrics for Prometheus |
//! | `overview` | renders the status page of a sharded cluster |
//!
//! The [`Forwarder`] decides what happens to each command, so that the simulator can run the same code.
//!
//! [`Forwarder`]: quorate_forwarding::Forwarder

#![forbid(unsafe_code)]

mod attempt;
mod batching;
mod checks;
mod client;
mod client_socket;
mod connector;
mod cross_slots;
mod discovery;
mod group_waits;
mod groups;
mod health;
mod http;
mod input;
mod known_sharding;
mod link;
mod listener;
mod login_proofs;
mod memory;
mod metrics;
mod nodes;
mod overview;
mod questions;
mod secrets;
mod servers;
mod sessions;
mod shared_connection;
mod spare_sockets;
mod threads;
mod wakeups;
mod wiring;
mod zone;

use std::fmt;
use std::path::PathBuf;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context as _;
use quorate_basis::address::Address as HostAndPort;
use quorate_client::prober::Clock;
use quorate_client::upstream::Upstream;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use tracing::{info, warn};

use connector::Connector;
pub use cross_slots::ADVICE as CROSS_SLOT_ADVICE;
pub use discovery::{ProxyReport, Supervisor};
use groups::Groups;
use health::Health;
pub use listener::ClientLimit;
use listener::Listener;
use metrics::Metrics;
use nodes::NodePort;
pub use questions::call_within;
pub use secrets::{ClientTls, Renew, Secrets};
use sessions::Sessions;
use spare_sockets::SpareSockets;
use threads::{PerThread, Threads};
pub use threads::{THREADS_MAX, threads_beside_servers};

/// An address on which the proxy listens.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Address {
    /// `HOST:PORT`
    Tcp(String),
    /// A socket in the file system that only the proxy's user can open.
    Unix(PathBuf),
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(address) => f.write_str(address),
            Self::Unix(path) => path.display().fmt(f),
        }
    }
}

/// The clients that may connect without TLS to a proxy that has a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PlainClients {
    /// No client may.
    Refused,
    /// Only clients on the proxy's machine may.
    Local,
    /// All clients may.
    All,
}

/// The settings of a proxy.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The servers of the cluster, and how to connect and log in to them.
    pub upstream: Upstream,
    /// The servers of each group of a sharded cluster, which replace the servers of `upstream`. Empty without
    /// sharding. A group that comes from a split is first looked for on the machines of `upstream`.
    pub groups: Vec<Vec<Arc<str>>>,
    /// Where clients connect.
    pub listen: Vec<Address>,
    /// The address for clients of Redis Cluster, in a sharded cluster. Group `g` also listens on this port
    /// plus `10 * g`.
    pub cluster_listen: Option<HostAndPort>,
    /// Whether pipelines go to all their groups at once, and commands such as `MGET` are divided by group.
    pub parallel_groups: bool,
    /// The availability zone of the proxy, whose servers it prefers. Empty if it has none.
    pub zone: Arc<str>,
    /// The TLS settings for the connections of clients, in a sharded cluster.
    pub for_clients: Option<ClientTls>,
    /// Which clients may connect without TLS, if `for_clients` is set.
    pub plain_clients: PlainClients,
    /// Whether the proxy also uses servers that it learns from the given servers.
    pub discovers: bool,
    /// Whether the proxy leaves out learned servers at loopback addresses. Such a server would treat the
    /// clients of other machines as local clients, who need no password.
    pub avoids_loopback: bool,
    /// How long a command is retried if no server answers.
    pub wait: Duration,
    /// How many clients may be connected at once. Further clients wait until a client leaves.
    pub clients_max: ClientLimit,
    /// The number of threads that serve clients, including the thread that calls [`run`].
    pub threads: usize,
    /// The most memory for the commands and answers of all clients, in bytes. 0 means no limit.
    pub client_memory_max: u64,
    /// Where health checks and metrics are served, as `HOST:PORT`.
    pub http_listen: Option<String>,
}

/// Why a proxy has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    /// It was told to.
    Stopped,
    /// A supervised machine says that a restore or a recovery has replaced the cluster. The sessions and the
    /// sharding belong to the old cluster, so the caller drops the runtime, and runs a new proxy.
    Replaced,
}

/// What all clients of one group share.
struct Group {
    settings: Settings,
    servers: Arc<servers::Servers>,
    health: Health,
    sessions: Sessions,
    login_proofs: login_proofs::LoginProofs,
    known_ids: wiring::KnownIds,
    spare_sockets: PerThread<SpareSockets>,
    connectors: PerThread<Connector>,
    /// Whether the server that was asked last shares connections.
    is_sharing: AtomicBool,
    metrics: Metrics,
    /// Limits how many clients connect to a server at the same time. Connections beyond what the server
    /// accepts at once would wait for a second or longer.
    connecting: Semaphore,
    /// All groups of a proxy have one clock.
    clock: Clock,
}

/// The most clients that may be connecting to a server at the same time.
const CONNECTING_MAX: usize = 100;
/// How long a stopping proxy waits until the clients have their last answers.
const STOP_WAIT: Duration = Duration::from_secs(10);
/// `STOP_WAIT` after a restore or a recovery. A retired cluster never answers, and new clients must wait
/// until this process has ended.
const OUTDATED_STOP_WAIT: Duration = Duration::from_secs(1);
/// How long a stopping proxy then waits until its sessions are closed. Groups that keep serving also get the
/// rest of `STOP_WAIT`. The remaining sessions expire.
const CLOSE_WAIT: Duration = Duration::from_secs(2);

/// Serves until `stop` is ready, and then waits until each client has its answers. `renew` is called
/// regularly to reload the certificates and the password if their files have changed.
///
/// # Errors
/// If the proxy cannot listen, or the cluster refuses the login.
pub async fn run(
    settings: Settings,
    renew: Renew,
    stop: impl Future<Output = ()> + Send,
) -> anyhow::Result<Ending> {
    run_under(None, settings, renew, stop).await
}

/// Like [`run`], but the proxy of a machine also gets maps from its supervisor, and stops if the supervisor
/// is gone.
///
/// # Errors
/// If the proxy cannot listen, or the cluster refuses the login.
pub async fn run_under(
    supervisor: Option<Supervisor>,
    settings: Settings,
    renew: Renew,
    stop: impl Future<Output = ()> + Send,
) -> anyhow::Result<Ending> {
    serve_boxed(supervisor, settings, renew, pin!(stop)).await
}

/// The future that ends when the proxy must stop.
type Stop<'a> = Pin<&'a mut (dyn Future<Output = ()> + Send + 'a)>;

/// This function is neither generic nor `async`, so the proxy is compiled in this crate. Otherwise each
/// calling crate would compile all tasks of the proxy again, and at its own level of optimisation.
fn serve_boxed(
    supervisor: Option<Supervisor>,
    settings: Settings,
    renew: Renew,
    stop: Stop<'_>,
) -> Pin<Box<dyn Future<Output = anyhow::Result<Ending>> + Send + '_>> {
    Box::pin(serve(supervisor, settings, renew, stop))
}

async fn serve(
    supervisor: Option<Supervisor>,
    settings: Settings,
    renew: Renew,
    stop: Stop<'_>,
) -> anyhow::Result<Ending> {
    let mut listeners = Vec::new();
    for address in &settings.listen {
        listeners.push((Listener::bind(address).await.with_context(|| format!("--listen {address}"))?, None));
    }
    if let Some(first) = &settings.cluster_listen {
        for (group, _) in (0..).zip(0..=settings.groups.len()) {
            listeners.push(bind_node(first, group).await?);
        }
    }
    let http = match &settings.http_listen {
        Some(address) => {
            Some(TcpListener::bind(address).await.with_context(|| format!("--http-listen {address}"))?)
        }
        None => None,
    };
    let threads = Threads::start(settings.threads).await.context("the threads for clients cannot start")?;
    let threads = Arc::new(threads);
    let places = Arc::new(Semaphore::new(settings.clients_max.with_sharing));
    let groups = Arc::new(Groups::new(&settings));
    let is_supervised = supervisor.is_some();
    let released = discovery::obey(groups.clone(), supervisor).await;
    groups.begin().await?;
    if settings.discovers {
        tokio::spawn(discovery::watch(groups.clone(), is_supervised));
    }
    if let Some(http) = http {
        quorate_http::serve_plain(groups.clone(), http);
    }
    tokio::spawn(secrets::watch(groups.clone(), renew));
    // The health checks continue after `stop`: if a server crashes then, the clients need another server.
    tokio::spawn(groups.clone().watch());
    if settings.cluster_listen.is_some() {
        tokio::spawn(nodes::watch(groups.clone()));
    }
    let mut accepting = JoinSet::new();
    for (listener, node) in listeners {
        accepting.spawn(listener.accept(groups.clone(), threads.clone(), places.clone(), node));
    }
    if let Some(first) = settings.cluster_listen.clone() {
        accepting.spawn(accept_for_children(first, groups.clone(), threads.clone(), places.clone()));
    }
    let ending = tokio::select! {
        () = stop => Ending::Stopped,
        () = released => Ending::Stopped,
        () = groups.discovery.has_successor.notified() => Ending::Replaced,
    };
    accepting.abort_all();
    wind_down(&groups, &places).await;
    Ok(ending)
}

/// Waits until each client has its answers, and closes the sessions.
async fn wind_down(groups: &Groups, places: &Semaphore) {
    groups.stop();
    // All permits are free when the last client has left.
    let all = u32::try_from(groups.at(0).settings.clients_max.with_sharing).unwrap_or(u32::MAX);
    let is_outdated = groups.discovery.is_outdated.load(Ordering::Relaxed);
    let wait = if is_outdated { OUTDATED_STOP_WAIT } else { STOP_WAIT };
    let stopping_since = Instant::now();
    if timeout(wait, places.acquire_many(all)).await.is_err() {
        warn!("stopped while commands had no answer after {wait:?}");
    }
    let close_wait = wait.saturating_sub(stopping_since.elapsed()).max(CLOSE_WAIT);
    if !is_outdated && timeout(close_wait, groups.close_sessions(CLOSE_WAIT)).await != Ok(true) {
        info!("stopped before all sessions were closed; they expire by themselves");
    }
}

/// Opens the port for clients of Redis Cluster that belongs to this group. Group 0 stands for the base port.
async fn bind_node(first: &HostAndPort, group: u8) -> anyhow::Result<(Listener, Option<NodePort>)> {
    let address = Address::Tcp(first.of_group(group).map_err(anyhow::Error::msg)?.to_string());
    let listener =
        Listener::bind(&address).await.with_context(|| format!("--cluster-listen {first}: {address}"))?;
    Ok((listener, Some(NodePort { group: group.max(1), address: first.clone() })))
}

/// Accepts clients of Redis Cluster for each group that comes from a split.
async fn accept_for_children(
    first: HostAndPort,
    groups: Arc<Groups>,
    threads: Arc<Threads>,
    places: Arc<Semaphore>,
) {
    let (mut accepting, mut changes) = (JoinSet::new(), groups.sharding.changes());
    for child in groups.founding_count() + 1.. {
        // The sender lives as long as `groups`.
        let _ = changes.wait_for(|heard| heard.is_some_and(|sharding| sharding.groups() >= child)).await;
        match bind_node(&first, child).await {
            Ok((listener, node)) => {
                accepting.spawn(listener.accept(groups.clone(), threads.clone(), places.clone(), node));
            }
            Err(error) => warn!("{error:#}. Free that port for group {child}, and restart the proxy"),
        }
    }
}
