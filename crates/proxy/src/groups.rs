//! The groups behind this proxy. Each group is served as if it were the only group, and a router makes them
//! look like one server.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use quorate_basis::address::Address;
use quorate_client::prober::Clock;
use quorate_client::upstream::Upstream;
use quorate_forwarding::{Doubts, TICK_MS};
use quorate_keyspace::Sharding;
use quorate_keyspace::slots::GROUPS_MAX;
use quorate_routing::{ClientIds, GroupSet, Router, SharedScripts, SubscriberCounts};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tracing::info;

use crate::connector::Connector;
use crate::cross_slots::{CrossSlots, ForecastCounts};
use crate::discovery::{self, Discovery};
use crate::group_waits::GroupWaits;
use crate::health::Health;
use crate::known_sharding::KnownSharding;
use crate::login_proofs::{self, LoginProofs};
use crate::memory::Memory;
use crate::metrics::Metrics;
use crate::nodes::{self, NodePort, Proxy};
use crate::overview::Overview;
use crate::questions::KnownGroup;
use crate::secrets::ClientTls;
use crate::servers::Servers;
use crate::sessions::{self, Sessions};
use crate::spare_sockets::SpareSockets;
use crate::threads::PerThread;
use crate::wiring::KnownIds;
use crate::{CONNECTING_MAX, Group, Secrets, Settings, zone};

/// How long the child of a split counts as serving before it has answered. A command for all groups waits for
/// the child during this time, and does not fail.
const YOUNG_FOR: Duration = Duration::from_secs(1);

/// The changing state that all clients watch. They are also woken whenever a health check chooses another
/// server.
#[derive(Debug, Clone, Default)]
pub(crate) struct News {
    pub(crate) serving: GroupSet,
    /// Known before any group of a sharded cluster counts as serving.
    pub(crate) sharding: Option<Sharding>,
    /// The children of splits that count as serving although they have not answered yet.
    young: GroupSet,
    /// For each machine, its proxy, if that proxy answers and has a port for clients of Redis Cluster.
    pub(crate) proxies: Arc<[Option<Proxy>]>,
    /// The proxy is stopping. Each client is disconnected as soon as it has all answers.
    pub(crate) is_stopping: bool,
    /// The proxy's machine was removed from the cluster, and may be switched off at any time. So the proxy is
    /// no node, and disconnects clients of Redis Cluster: they ask for the nodes only after an error.
    pub(crate) is_removed: bool,
}

/// The state of the whole proxy: all groups, and what their clients share. A cluster without sharding has one
/// group.
pub(crate) struct Groups {
    /// The groups in the order of their numbers, including those that splits can still create. Never empty.
    possible: Vec<Arc<Group>>,
    pub(crate) clock: Clock,
    pub(crate) doubts: Doubts,
    pub(crate) memory: Memory,
    pub(crate) metrics: Metrics,
    pub(crate) overview: Overview,
    pub(crate) discovery: Discovery,
    pub(crate) scripts: SharedScripts,
    pub(crate) client_ids: ClientIds,
    pub(crate) cross_slots: CrossSlots,
    pub(crate) forecast: ForecastCounts,
    pub(crate) waits: GroupWaits,
    /// The random id of this proxy, which is [`Proxy::id`] for other proxies.
    pub(crate) id: String,
    /// The text with which this proxy describes itself in its answer to `GROUP`.
    pub(crate) description: String,
    /// The counts of subscribers. `None` unless there are ports for clients of Redis Cluster.
    pub(crate) subscriber_counts: Option<Arc<SubscriberCounts>>,
    pub(crate) sharding: Arc<KnownSharding>,
    tls: Mutex<Option<ClientTls>>,
    news: watch::Sender<News>,
}

impl Groups {
    pub(crate) fn new(settings: &Settings) -> Self {
        let (threads, memory) = (settings.threads, Memory::new(settings.client_memory_max));
        let metrics = Metrics::new(threads);
        let clock = Clock::start();
        let state = |upstream, claim| {
            let servers = Arc::new(Servers::new(upstream, claim, settings.avoids_loopback));
            Arc::new(Group {
                settings: settings.clone(),
                health: Health::new(servers.clone(), clock),
                servers,
                sessions: Sessions::default(),
                login_proofs: LoginProofs::default(),
                known_ids: KnownIds::default(),
                spare_sockets: PerThread::new(threads, || SpareSockets::new(threads)),
                connectors: PerThread::new(threads, Connector::default),
                is_sharing: AtomicBool::new(false),
                metrics: metrics.clone(),
                connecting: Semaphore::new(CONNECTING_MAX),
                clock,
            })
        };
        let count = u8::try_from(settings.groups.len()).expect("there are few groups");
        let sharding = Arc::new(KnownSharding::new(count.max(1)));
        let one_of_several = |group: u8| {
            let given = settings.groups.get(usize::from(group - 1)).cloned();
            let servers = given.unwrap_or_else(|| servers_of_child(&settings.upstream.servers, group));
            let upstream =
                Upstream::new(servers, settings.upstream.tls.clone(), settings.upstream.login.clone());
            state(upstream, Some(KnownGroup::new([group, count], Arc::clone(&sharding))))
        };
        let possible = match count {
            0 => vec![state(settings.upstream.clone().with_one_cluster(), None)],
            _ => (1..=GROUPS_MAX).map(one_of_several).collect(),
        };
        let (id, tls) = (format!("{:032x}", fastrand::u128(..)), Mutex::new(settings.for_clients.clone()));
        let description = nodes::describe(&id, settings.cluster_listen.as_ref().map(|address| address.port));
        Self {
            possible,
            doubts: Doubts::new(fastrand::u64(..), 0),
            clock,
            memory,
            waits: GroupWaits::new(metrics.clone(), settings.parallel_groups),
            metrics,
            overview: Overview::default(),
            discovery: Discovery::default(),
            scripts: SharedScripts::default(),
            client_ids: ClientIds::new(fastrand::u32(..)),
            cross_slots: CrossSlots::default(),
            forecast: ForecastCounts::default(),
            id,
            description,
            subscriber_counts: settings.cluster_listen.as_ref().map(|_| Arc::default()),
            sharding,
            tls,
            news: watch::Sender::default(),
        }
    }

    /// How to encrypt the connections of clients, if the proxy has a certificate.
    pub(crate) fn tls(&self) -> Option<ClientTls> {
        self.tls.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Makes future connections use these certificates and this password.
    pub(crate) fn renew(&self, secrets: &Secrets) {
        self.tls.lock().unwrap_or_else(PoisonError::into_inner).clone_from(&secrets.for_clients);
        for state in &self.possible {
            state.servers.renew(secrets.clone());
            state.health.hurry();
        }
    }

    pub(crate) fn tell_proxies(&self, proxies: &Arc<[Option<Proxy>]>) {
        self.news.send_if_modified(|news| std::mem::replace(&mut news.proxies, proxies.clone()) != *proxies);
    }

    pub(crate) fn tell_removed(&self, is_removed: bool) {
        self.news.send_if_modified(|news| std::mem::replace(&mut news.is_removed, is_removed) != is_removed);
    }

    /// The children of splits that have not answered yet.
    pub(crate) fn awaited_children(&self) -> GroupSet {
        self.news.borrow().young
    }

    /// Wakes the clients, so that each checks whether it must be disconnected.
    pub(crate) fn wake_clients(&self) {
        self.news.send_modify(|_| {});
    }

    /// For each group, whether a server answers.
    pub(crate) fn serving(&self) -> Vec<bool> {
        self.all().iter().map(|state| state.health.choice().borrow().is_well()).collect()
    }

    /// The groups that exist, as far as the proxy knows. Never empty.
    pub(crate) fn all(&self) -> &[Arc<Group>] {
        &self.possible[..self.count().into()]
    }

    /// A group that a router uses, by its index.
    pub(crate) fn at(&self, at: usize) -> &Arc<Group> {
        &self.possible[at]
    }

    pub(crate) fn count(&self) -> u8 {
        self.sharding.groups_in_use()
    }

    /// Whether the clients have routers. That is also the case with one group, if it can be split.
    pub(crate) fn is_sharded(&self) -> bool {
        self.possible.len() > 1
    }

    /// The number of groups before any split.
    pub(crate) fn founding_count(&self) -> u8 {
        self.possible[0].settings.groups.len().max(1) as u8
    }

    /// The sharding in use, with a spread database 0 until a server has answered.
    pub(crate) fn likely_sharding(&self) -> Sharding {
        let founding = self.sharding.heard().map(Sharding::at_founding);
        let founding = founding.or_else(|| Sharding::new(self.founding_count(), false));
        founding.and_then(|it| it.grown_to(self.count())).expect("the settings have a valid number of groups")
    }

    pub(crate) fn latest_news(&self) -> News {
        self.news.borrow().clone()
    }

    pub(crate) fn news(&self) -> watch::Receiver<News> {
        self.news.subscribe()
    }

    /// Runs the first health check of all groups in parallel, with [`Health::begin`]. Then does the same for
    /// the children that those groups have reported.
    pub(crate) async fn begin(&self) -> anyhow::Result<()> {
        let mut checked = 0;
        while checked < self.all().len() {
            let mut begun = JoinSet::new();
            for state in self.all()[checked..].iter().cloned() {
                begun.spawn(
                    async move { state.health.begin(&state.settings.listen, &state.settings.zone).await },
                );
            }
            begun.join_all().await.into_iter().collect::<anyhow::Result<()>>()?;
            checked = self.all().len();
            self.sharding.use_groups(self.sharding.heard().map_or(1, Sharding::groups));
        }
        self.tell_serving(|_| {});
        Ok(())
    }

    /// Tells the clients which groups serve, together with this change of the news.
    fn tell_serving(&self, change: impl FnOnce(&mut News)) {
        discovery::publish(self);
        self.news.send_modify(|news| {
            change(news);
            let well = (1..).zip(&self.possible).filter(|(_, state)| state.health.chosen().is_well());
            news.serving = well.map(|(group, _)| group).chain(news.young.iter()).collect();
            let groups = news.young.iter().fold(self.count(), u8::max);
            news.sharding = self.sharding.heard().and_then(|heard| heard.at_founding().grown_to(groups));
        });
    }

    /// Runs the health checks of all groups, and wakes the clients after an eviction. Never returns.
    pub(crate) async fn watch(self: Arc<Self>) {
        self.all().iter().for_each(|state| self.watch_group(state.clone()));
        tokio::spawn(self.clone().watch_splits());
        let groups = self.clone();
        tokio::spawn(async move {
            loop {
                groups.doubts.tick(groups.clock.now_ms());
                sleep(Duration::from_millis(TICK_MS)).await;
            }
        });
        loop {
            self.memory.has_evicted.notified().await;
            // Each client checks whether it was evicted.
            self.wake_clients();
        }
    }

    fn watch_group(self: &Arc<Self>, state: Arc<Group>) {
        let (groups, mut choice) = (self.clone(), state.health.choice());
        let clients = self.metrics.clients.clone();
        tokio::spawn(zone::watch(state.clone()));
        tokio::spawn(sessions::watch(state.clone()));
        tokio::spawn(login_proofs::watch_own(state.clone()));
        tokio::spawn(async move { state.health.watch(&state, || clients.get() > 0).await });
        tokio::spawn(async move {
            while choice.changed().await.is_ok() {
                groups.tell_serving(|_| {});
            }
        });
    }

    /// Begins to use each group that a split creates.
    async fn watch_splits(self: Arc<Self>) {
        let mut changes = self.sharding.changes();
        // The routers must learn each choice that the only group makes for database 0.
        while self.is_sharded() && changes.borrow_and_update().is_none_or(|heard| heard.groups() == 1) {
            self.tell_serving(|_| {});
            // The sender lives as long as `self`.
            let _ = changes.changed().await;
        }
        for (child, state) in (1..).zip(&self.possible).skip(self.count().into()) {
            // The sender lives as long as `self`.
            let _ = changes.wait_for(|heard| heard.is_some_and(|sharding| sharding.groups() >= child)).await;
            info!("a split has created group {child}");
            if let Some(parent) = self.sharding.heard().and_then(|sharding| sharding.parent_of(child)) {
                sessions::inherit(self.at(usize::from(parent - 1)), state.clone());
            }
            // The routers must be able to learn of the child before a group connection passes on a refusal.
            self.tell_serving(|news| news.young.set(child, true));
            self.sharding.use_groups(child);
            self.discovery.hurry.notify_one();
            let (groups, state) = (self.clone(), state.clone());
            tokio::spawn(async move {
                // If the child does not serve in time, it is checked like any group that is down.
                if timeout(YOUNG_FOR, state.health.await_child()).await.is_err() {
                    state.health.hurry();
                }
                groups.watch_group(state);
                groups.tell_serving(|news| news.young.set(child, false));
            });
        }
    }

    /// The router for a new client of a sharded cluster.
    pub(crate) fn router(&self, news: &News, port: Option<&NodePort>) -> Router {
        let description = if news.is_removed { "" } else { &self.description };
        let node = port.map(|port| port.node(self, news));
        let mut router = Router::new(
            news.sharding.unwrap_or_else(|| self.likely_sharding()),
            news.serving,
            description,
            node,
        );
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

    /// Closes all spare sessions, and waits for that. A group that does not serve is given up after `grace`,
    /// which is long enough for an election. Returns false in that case.
    pub(crate) async fn close_sessions(&self, grace: Duration) -> bool {
        let grace_end = Instant::now() + grace;
        let mut are_closed = true;
        self.all().iter().for_each(|group| sessions::close_spares(group, Duration::ZERO));
        // A closer can hear of a further group.
        for group in (0..).map_while(|at| self.all().get(at)) {
            let outage = async {
                sleep_until(grace_end).await;
                // The sender is part of `group`.
                let _ = group.health.choice().wait_for(|choice| !choice.is_well()).await;
            };
            tokio::select! {
                biased;
                () = group.sessions.all_closed() => {}
                () = outage => are_closed = false,
            }
        }
        are_closed
    }

    /// Whether clients can be served, and a line of text for each group. One serving group is enough:
    /// otherwise the failure of one group would make a load balancer drop all proxies at once.
    pub(crate) fn readiness(&self) -> (bool, String) {
        let (mut is_ready, mut text) = (false, String::new());
        for (group, Group { health, .. }) in (1..).zip(self.all().iter().map(|state| &**state)) {
            let trouble = health.trouble();
            is_ready |= trouble.is_empty();
            let name = if self.count() == 1 { String::new() } else { format!("group {group}: ") };
            let answers = format!("{} answers", health.servers.name(health.choice().borrow().server));
            text += &format!("{name}{}\n", if trouble.is_empty() { answers } else { trouble });
        }
        (is_ready, text)
    }
}

/// The addresses of a group that comes from a split, on these machines. A port that would be too high is left
/// as it is; the server there reports another group, so it is not used.
fn servers_of_child(machines: &[Arc<str>], group: u8) -> Vec<Arc<str>> {
    let of_group = |machine: &str| machine.parse::<Address>().ok()?.of_group(group).ok();
    machines
        .iter()
        .map(|it| of_group(it).map_or_else(|| it.clone(), |address| address.to_string().into()))
        .collect()
}
