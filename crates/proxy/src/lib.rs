//! A Redis server that is always there. It runs beside an application, which connects to it with any client
//! in any language. The proxy passes the commands on to a Quorate cluster. When a server dies or hangs, it
//! continues on another one, so that each write runs once and the application sees no error.
//!
//! | module | task |
//! |---|---|
//! | `client` | one client: moves bytes between it, its [`Relay`], and a server |
//! | `attempt` | connects to a server for one client |
//! | `groups`, `routed` | several groups, and one client of them |
//! | `cross_slots` | tells the operator about commands whose keys are in several slots |
//! | `questions` | what servers and other proxies say about themselves |
//! | `nodes` | the proxies that clients of Redis Cluster are told about |
//! | `health` | finds out which server to use |
//! | `memory` | what all clients need together |
//! | `secrets` | reads the certificates and the password again when they change |
//! | `spare` | connections and sessions of clients that have left, for the next ones |
//! | `listener` | accepts clients |
//! | `http`, `metrics`, `overview` | health checks, figures, and the page for several groups |
//!
//! The [`Relay`] decides which commands are sent again, and when. The Rust client uses it, too.
//!
//! [`Relay`]: quorate_client::relay::Relay

#![forbid(unsafe_code)]

mod attempt;
mod client;
mod cross_slots;
mod groups;
mod health;
mod http;
mod listener;
mod memory;
mod metrics;
mod nodes;
mod overview;
mod questions;
mod routed;
mod secrets;
mod spare;

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use quorate_basis::address::Address as HostAndPort;
use quorate_client::time_limit::milliseconds;
use quorate_client::upstream::Upstream;
use rustls::ServerConfig;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use tracing::warn;

use groups::Groups;
use health::Health;
use listener::Listener;
use memory::Memory;
use metrics::Metrics;
use nodes::NodePort;
pub use secrets::{Renew, Secrets};
use spare::Spare;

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

/// The settings of a proxy.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The cluster.
    pub upstream: Upstream,
    /// The servers of each group, in place of those of `upstream`. Empty if there is only one group.
    pub groups: Vec<Vec<Arc<str>>>,
    /// Where clients connect.
    pub listen: Vec<Address>,
    /// With several groups, where clients of Redis Cluster connect. Each group adds its step to this port.
    pub cluster_listen: Option<HostAndPort>,
    /// With several groups, how the connections of clients are encrypted.
    pub for_clients: Option<Arc<ServerConfig>>,
    /// How long a command is sent again if no server answers.
    pub wait: Duration,
    /// Clients at the same time. Others wait until one leaves.
    pub clients_max: usize,
    /// Memory for the commands and answers of all clients, in bytes. 0 is no limit.
    pub client_memory_max: u64,
    /// Where health checks and metrics are served, as `HOST:PORT`.
    pub http_listen: Option<String>,
}

/// What all clients of one group share.
struct Shared {
    settings: Settings,
    health: Health,
    spare: Spare,
    metrics: Metrics,
    /// Places for clients that connect to a server now: more at once than it accepts would wait for a second
    /// and longer.
    connecting: Semaphore,
    memory: Arc<Memory>,
    started_at: Instant,
}

impl Shared {
    /// A time as the time limits of the clients count it.
    fn clock_ms(&self, time: Instant) -> u64 {
        milliseconds(time - self.started_at)
    }
}

/// Clients that connect to a server at the same time.
const CONNECTING_MAX: usize = 100;
/// How long the clients may need for their last answers when the proxy ends.
const STOP_WAIT: Duration = Duration::from_secs(10);

/// Serves until `stop` is ready, and until each client has its answers then. `renew` looks whether the files
/// with the certificates and the password have changed.
///
/// # Errors
/// If it cannot listen, or the cluster refuses the login.
pub async fn run(settings: Settings, renew: Renew, stop: impl Future<Output = ()>) -> anyhow::Result<()> {
    let mut listeners = Vec::new();
    for address in &settings.listen {
        listeners.push((Listener::bind(address).await.with_context(|| format!("--listen {address}"))?, None));
    }
    if let Some(first) = &settings.cluster_listen {
        for (group, _) in (0..).zip(0..=settings.groups.len()) {
            let address = Address::Tcp(first.of_group(group).map_err(anyhow::Error::msg)?.to_string());
            let listener = Listener::bind(&address)
                .await
                .with_context(|| format!("--cluster-listen {first}: {address}"))?;
            listeners.push((listener, Some(NodePort { group: group.max(1), address: first.clone() })));
        }
    }
    let http = match &settings.http_listen {
        Some(address) => {
            Some(TcpListener::bind(address).await.with_context(|| format!("--http-listen {address}"))?)
        }
        None => None,
    };
    let places = Arc::new(Semaphore::new(settings.clients_max));
    let groups = Arc::new(Groups::new(&settings));
    groups.begin().await?;
    if let Some(http) = http {
        tokio::spawn(http::serve(groups.clone(), http));
    }
    tokio::spawn(secrets::watch(groups.clone(), renew));
    // Also after `stop`: if a server dies then, the clients need another one.
    tokio::spawn(groups.clone().watch());
    if settings.cluster_listen.is_some() {
        nodes::learn_levels(&groups).await;
        tokio::spawn(nodes::watch(groups.clone()));
    }
    let mut accepting = JoinSet::new();
    for (listener, node) in listeners {
        accepting.spawn(listener.accept(groups.clone(), places.clone(), node));
    }
    stop.await;
    accepting.abort_all();
    groups.stop();
    // All places are free when the last client has left.
    let all = u32::try_from(settings.clients_max).unwrap_or(u32::MAX);
    if timeout(STOP_WAIT, places.acquire_many(all)).await.is_err() {
        warn!("stopped while commands had no answer after {STOP_WAIT:?}");
    }
    Ok(())
}
