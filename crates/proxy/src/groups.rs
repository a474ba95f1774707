//! The groups behind this proxy. Each group is served as if it were the only group, and a router makes them
//! look like one server.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use quorate_client::upstream::Upstream;
use quorate_keyspace::Sharding;
use quorate_keyspace::levels::{LEVEL_OF_SCRIPT_SCOPES, LEVEL_OF_SPLIT_COMMANDS};
use quorate_routing::{ClientIds, GroupSet, ParallelGroups, Router, SharedScripts, SubscriberCounts};
use rustls::ServerConfig;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::connector::Connector;
use crate::cross_slots::CrossSlots;
use crate::discovery::Discovery;
use crate::group_waits::GroupWaits;
use crate::health::Health;
use crate::memory::Memory;
use crate::metrics::Metrics;
use crate::nodes::{self, NodePort, Proxy};
use crate::overview::Overview;
use crate::questions::KnownGroup;
use crate::spare::Spare;
use crate::threads::PerThread;
use crate::{CONNECTING_MAX, Group, Secrets, Settings, zone};

// A group is asked for its format level only until it accepts scripts for the whole group.
const _: () = assert!(LEVEL_OF_SPLIT_COMMANDS <= LEVEL_OF_SCRIPT_SCOPES);

/// The changing state that all clients watch. They are also woken whenever a health check chooses another
/// server.
#[derive(Debug, Clone, Default)]
pub(crate) struct News {
    pub(crate) serving: GroupSet,
    /// For each machine, its proxy, if that proxy answers and has a port for clients of Redis Cluster.
    pub(crate) proxies: Arc<[Option<Proxy>]>,
    /// The groups whose format level is known to let a script ask for all keys of its group
    /// ([`Node::accepts_whole_group`](quorate_routing::Node::accepts_whole_group)).
    pub(crate) accepting_whole_group: GroupSet,
    /// The groups that are known to refuse writes with keys of several slots. A group that has not answered
    /// yet is not among them, so that its outage does not stop such writes in the other groups.
    refusing_slots: GroupSet,
    /// The proxy is stopping. Each client is disconnected as soon as it has all answers.
    pub(crate) is_stopping: bool,
    /// The proxy's machine was removed from the cluster, and may be switched off at any time. So the proxy is
    /// no node, and disconnects clients of Redis Cluster: they ask for the nodes only after an error.
    pub(crate) is_removed: bool,
}

/// The state of the whole proxy: all groups, and what their clients share. A cluster without sharding has one
/// group.
pub(crate) struct Groups {
    /// The groups in the order of their numbers. Never empty.
    pub(crate) all: Vec<Arc<Group>>,
    pub(crate) memory: Memory,
    pub(crate) metrics: Metrics,
    pub(crate) overview: Overview,
    pub(crate) discovery: Discovery,
    pub(crate) scripts: SharedScripts,
    pub(crate) client_ids: ClientIds,
    pub(crate) cross_slots: CrossSlots,
    pub(crate) waits: GroupWaits,
    /// The random id of this proxy, which is [`Proxy::id`] for other proxies.
    pub(crate) id: String,
    /// The text with which this proxy describes itself in its answer to `GROUP`.
    pub(crate) description: String,
    /// The counts of subscribers. `None` unless there are ports for clients of Redis Cluster.
    pub(crate) subscriber_counts: Option<Arc<SubscriberCounts>>,
    /// Known before any group of a sharded cluster counts as serving.
    pub(crate) sharding: Arc<OnceLock<Sharding>>,
    tls: Mutex<Option<Arc<ServerConfig>>>,
    news: watch::Sender<News>,
}

impl Groups {
    pub(crate) fn new(settings: &Settings) -> Self {
        let (threads, memory) = (settings.threads, Memory::new(settings.client_memory_max));
        let metrics = Metrics::new(threads);
        let state = |health| {
            Arc::new(Group {
                settings: settings.clone(),
                health,
                spares: PerThread::new(threads, || Spare::new(threads)),
                connectors: PerThread::new(threads, Connector::default),
                is_sharing: AtomicBool::new(false),
                metrics: metrics.clone(),
                connecting: Semaphore::new(CONNECTING_MAX),
                started_at: Instant::now(),
            })
        };
        let count = u8::try_from(settings.groups.len()).expect("there are few groups");
        let sharding = Arc::default();
        let one_of_several = |(group, servers): (u8, &Vec<Arc<str>>)| {
            let upstream = Upstream { servers: servers.clone(), ..settings.upstream.clone() };
            let mut health =
                Health::new(upstream, Some(KnownGroup::new([group, count], Arc::clone(&sharding))));
            health.avoids_loopback = settings.avoids_loopback;
            state(health)
        };
        let all = match count {
            0 => vec![state(Health::new(settings.upstream.clone(), None))],
            _ => (1..).zip(&settings.groups).map(one_of_several).collect(),
        };
        let (id, tls) = (format!("{:032x}", fastrand::u128(..)), Mutex::new(settings.for_clients.clone()));
        let description = nodes::describe(&id, settings.cluster_listen.as_ref().map(|address| address.port));
        Self {
            all,
            memory,
            waits: GroupWaits::new(metrics.clone(), settings.parallel_groups),
            metrics,
            overview: Overview::default(),
            discovery: Discovery::default(),
            scripts: SharedScripts::default(),
            client_ids: ClientIds::new(fastrand::u32(..)),
            cross_slots: CrossSlots::default(),
            id,
            description,
            subscriber_counts: settings.cluster_listen.as_ref().map(|_| Arc::default()),
            sharding,
            tls,
            news: watch::Sender::default(),
        }
    }

    /// How to encrypt the connections of clients, if the proxy has a certificate.
    pub(crate) fn tls(&self) -> Option<Arc<ServerConfig>> {
        self.tls.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Makes future connections use these certificates and this password.
    pub(crate) fn renew(&self, secrets: &Secrets) {
        self.tls.lock().unwrap_or_else(PoisonError::into_inner).clone_from(&secrets.for_clients);
        self.all.iter().for_each(|state| state.health.renew(secrets.clone()));
    }

    pub(crate) fn tell_proxies(&self, proxies: &Arc<[Option<Proxy>]>) {
        self.news.send_if_modified(|news| std::mem::replace(&mut news.proxies, proxies.clone()) != *proxies);
    }

    pub(crate) fn tell_removed(&self, is_removed: bool) {
        self.news.send_if_modified(|news| std::mem::replace(&mut news.is_removed, is_removed) != is_removed);
    }

    pub(crate) fn tell_level(&self, group: u8, level: u16) {
        self.news.send_if_modified(|news| {
            let before = (news.accepting_whole_group, news.refusing_slots);
            news.accepting_whole_group.set(group, level >= LEVEL_OF_SCRIPT_SCOPES);
            news.refusing_slots.set(group, level < LEVEL_OF_SPLIT_COMMANDS);
            before != (news.accepting_whole_group, news.refusing_slots)
        });
    }

    /// How the routers use the groups.
    pub(crate) fn parallel_groups(&self, news: &News) -> ParallelGroups {
        match (self.all[0].settings.parallel_groups, news.refusing_slots == GroupSet::default()) {
            (false, _) => ParallelGroups::Off,
            (true, false) => ParallelGroups::BeforeUpgrade,
            (true, true) => ParallelGroups::On,
        }
    }

    /// Wakes the clients, so that each checks whether it must be disconnected.
    pub(crate) fn wake_clients(&self) {
        self.news.send_modify(|_| {});
    }

    /// For each group, whether a server answers.
    pub(crate) fn serving(&self) -> Vec<bool> {
        self.all.iter().map(|state| state.health.choice().borrow().is_well).collect()
    }

    pub(crate) fn count(&self) -> u8 {
        self.all.len() as u8
    }

    /// The sharding, with a spread database 0 until a server has answered.
    pub(crate) fn likely_sharding(&self) -> Sharding {
        let spread =
            || Sharding::new(self.count(), false).expect("the settings have a valid number of groups");
        self.sharding.get().copied().unwrap_or_else(spread)
    }

    pub(crate) fn news(&self) -> watch::Receiver<News> {
        self.news.subscribe()
    }

    /// Runs the first health check of all groups in parallel, with [`Health::begin`].
    pub(crate) async fn begin(&self) -> anyhow::Result<()> {
        let mut begun = JoinSet::new();
        for state in self.all.iter().cloned() {
            begun
                .spawn(async move { state.health.begin(&state.settings.listen, &state.settings.zone).await });
        }
        begun.join_all().await.into_iter().collect::<anyhow::Result<()>>()?;
        self.tell_serving();
        Ok(())
    }

    fn tell_serving(&self) {
        let serving =
            (1..).zip(self.serving()).filter_map(|(group, serves)| serves.then_some(group)).collect();
        self.news.send_modify(|news| news.serving = serving);
    }

    /// Runs the health checks of all groups, and wakes the clients after an eviction. Never returns.
    pub(crate) async fn watch(self: Arc<Self>) {
        for state in self.all.iter().cloned() {
            let (groups, mut choice) = (self.clone(), state.health.choice());
            let clients = self.metrics.clients.clone();
            tokio::spawn(zone::watch(state.clone()));
            tokio::spawn(async move { state.health.watch(&state, || clients.get() > 0).await });
            tokio::spawn(async move {
                while choice.changed().await.is_ok() {
                    groups.tell_serving();
                }
            });
        }
        loop {
            self.memory.has_evicted.notified().await;
            // Each client checks whether it was evicted.
            self.wake_clients();
        }
    }

    /// The router for a new client of a sharded cluster.
    pub(crate) fn router(&self, news: &News, port: Option<&NodePort>) -> Router {
        let description = if news.is_removed { "" } else { &self.description };
        let node = port.map(|port| port.node(self, news));
        let mut router = Router::new(self.likely_sharding(), news.serving, description, node);
        // The client tells its router the sharding as soon as that is known.
        router.await_sharding();
        router.share_ids(self.client_ids.clone());
        router.share_map(self.discovery.reply.clone());
        router.share_scripts(self.scripts.clone());
        self.subscriber_counts.iter().for_each(|counts| router.count_subscriptions_in(counts.clone()));
        router
    }

    /// Tells all clients that the proxy is stopping.
    pub(crate) fn stop(&self) {
        self.news.send_modify(|news| news.is_stopping = true);
    }

    /// Whether clients can be served, and a line of text for each group. One serving group is enough:
    /// otherwise the failure of one group would make a load balancer drop all proxies at once.
    pub(crate) fn readiness(&self) -> (bool, String) {
        let (mut is_ready, mut text) = (false, String::new());
        for (group, Group { health, .. }) in (1..).zip(self.all.iter().map(|state| &**state)) {
            let trouble = health.trouble();
            is_ready |= trouble.is_empty();
            let name = if self.count() == 1 { String::new() } else { format!("group {group}: ") };
            let answers = format!("{} answers", health.server(health.choice().borrow().server));
            text += &format!("{name}{}\n", if trouble.is_empty() { answers } else { trouble });
        }
        (is_ready, text)
    }
}
