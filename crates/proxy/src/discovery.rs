//! Learns where the groups are, and follows them when they move to other machines.
//!
//! Every server reports the members of its own group, and the proxy of a machine reports all groups that it
//! knows (`GROUP MAP`). The proxy of a machine also gets the map of its supervisor.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quorate_basis::address::Address;
use quorate_layout::GROUPS_MAX;
use quorate_layout::map::Map;
use quorate_routing::{BrokenRule, GroupSet, SharedMap};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::sync::mpsc::{Receiver, Sender};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::groups::Groups;
use crate::questions;

/// Time between two questions to the server in use.
const ASK_EVERY: Duration = Duration::from_secs(2);
/// Time between two searches while no server of a group answers.
const SEARCH_EVERY: Duration = Duration::from_millis(500);
/// Time between two searches for the child of a split, whose clients are waiting.
const CHILD_SEARCH_EVERY: Duration = Duration::from_millis(50);
/// After the proxy's start, its supervisor has this long to hear from the other machines. Only then does the
/// proxy look for a group by itself, because that group's machines may run no supervisor.
const SUPERVISOR_WAIT_MS: u64 = 3_000;

/// The connection to the supervisor of the proxy's machine. The proxy answers each map with a report.
pub struct Supervisor {
    /// The supervisor's maps, each with whether the machine was removed from the cluster.
    pub maps: Receiver<(Map, bool)>,
    /// The proxy's answers.
    pub reports: Sender<ProxyReport>,
}

/// What a proxy tells its supervisor.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct ProxyReport {
    /// The proxy's metrics, in the format `OpenMetrics`.
    pub metrics: String,
    /// For each group, whether a server answers the proxy.
    pub serving: Vec<bool>,
    /// How often each command was refused with `CROSSSLOT`.
    pub cross_slots: Vec<(String, u64)>,
    /// With one group: how often each command has used several slots of database 0.
    pub several_slots: BTreeMap<String, u64>,
    /// With one group: how often each command has used two databases.
    pub several_databases: BTreeMap<String, u64>,
    /// The proxy uses a cluster that the map has retired, or another cluster than the map names. The sessions
    /// and connections of its clients belong to that cluster, so the supervisor must restart the proxy.
    pub is_outdated: bool,
}

/// The map of a proxy.
#[derive(Default)]
pub(crate) struct Discovery {
    map: Mutex<Map>,
    pub(crate) reply: SharedMap,
    /// The value of [`ProxyReport::is_outdated`].
    pub(crate) is_outdated: AtomicBool,
    /// A proxy without a supervisor has learned that its cluster was replaced.
    pub(crate) has_successor: Notify,
    /// Begins the next search at once.
    pub(crate) hurry: Notify,
}

/// A map, and where it has come from.
struct Heard {
    map: Map,
    source: Source,
}

/// The sender of a map, which decides whether the map may name a cluster id that is not known yet.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    /// It may.
    Supervisor,
    /// An address that the operator has given. It may, unless the group waits for the supervisor.
    Given,
    /// An address from another map. It may only for the child of a cluster that it knows too.
    Learned,
}

impl Discovery {
    fn map(&self) -> MutexGuard<'_, Map> {
        self.map.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The client address of each known machine of a sharded cluster, with the groups that the machine holds.
    pub(crate) fn machines(&self) -> BTreeMap<Arc<str>, GroupSet> {
        let map = self.map();
        let mut machines: BTreeMap<Arc<str>, GroupSet> =
            map.machines.iter().map(|machine| (machine.as_str().into(), GroupSet::default())).collect();
        for (group, members) in &map.groups {
            let of_member = |client: &str| client.parse::<Address>().ok()?.machine_of(*group);
            for machine in members.clients().filter_map(of_member) {
                machines.entry(machine.to_string().into()).or_default().set(*group, true);
            }
        }
        machines
    }
}

/// Takes what these maps say about the known clusters, and tells the health checks the members.
fn learn(groups: &Groups, heard: &[Heard]) {
    let (mut map, founding) = (groups.discovery.map(), groups.founding_count());
    for group in 1..=if groups.is_sharded() { GROUPS_MAX } else { 1 } {
        if group > groups.count().max(map.count_groups(founding)) {
            break;
        }
        let state = groups.at(usize::from(group - 1));
        // All given machines may be gone by the time of a split.
        let knows_parent = |other: &Map| {
            let parent = groups.likely_sharding().parent_of(group);
            parent
                .is_some_and(|it| map.cluster_of(it).is_some_and(|known| other.cluster_of(it) == Some(known)))
        };
        let awaits = state.servers.group().is_some_and(|it| it.awaits_supervisor.load(Ordering::Relaxed));
        let may_name = |heard: &&Heard| {
            heard.source == Source::Supervisor
                || !awaits && (heard.source == Source::Given || knows_parent(&heard.map))
        };
        let given = heard.iter().filter(may_name).filter_map(|heard| heard.map.cluster_of(group));
        let given: Vec<((), Bytes)> = given.map(|cluster| ((), cluster.to_owned().into())).collect();
        let cluster = match state.servers.claim() {
            Some(claim) => {
                // If the maps disagree, no cluster id is adopted, and the health check reports the rivals.
                let _ = claim.learn(&given);
                claim.cluster().cloned()
            }
            None => {
                state.servers.upstream().clusters.as_ref().and_then(|it| it.of_group(group)).map(Bytes::from)
            }
        };
        let Some(cluster) = cluster else { continue };
        map.groups.retain(|number, known| *number != group || known.cluster == cluster);
        for other in
            heard.iter().filter_map(|heard| heard.map.groups.get(&group)).filter(|it| it.cluster == cluster)
        {
            map.merge_group(group, other);
        }
        let has_changed = map.groups.get(&group).is_some_and(|members| state.servers.follow(members));
        if has_changed && !state.health.chosen().is_well() {
            state.health.hurry();
        }
    }
    if groups.is_sharded() {
        groups.sharding.hear_of_groups(map.count_groups(founding));
    }
    drop(map);
    publish(groups);
}

/// Updates the reply to `GROUP MAP`. Client libraries learn from it which cluster the proxy uses.
pub(crate) fn publish(groups: &Groups) {
    let known = groups.discovery.map();
    let mut map = known.clone();
    for (group, state) in (1..).zip(groups.all()).filter(|(group, _)| !known.groups.contains_key(group)) {
        let cluster = state.servers.claim().and_then(|claim| claim.cluster());
        map.unlocated.extend(cluster.map(|id| (group, String::from_utf8_lossy(id).into_owned())));
    }
    groups.discovery.reply.set(map.to_json());
}

/// Whether this map of a supervised machine says that a restore or a recovery has replaced a cluster in use.
fn names_succession(groups: &Groups, map: &Map) -> bool {
    let used = groups.all().iter().filter_map(|state| state.servers.claim()?.cluster());
    !map.groups.is_empty() && used.into_iter().any(|used| map.retired.keys().any(|retired| retired == used))
}

/// Asks for maps as long as the proxy runs. With a supervisor, that is only needed for groups that the
/// supervisor cannot locate, because their machines do not run one yet.
pub(crate) async fn watch(groups: Arc<Groups>, is_supervised: bool) {
    let mut asked: Option<Instant> = None;
    loop {
        // While the first group is down after its split, only its child can tell the sharding.
        if groups.is_sharded() && groups.count() == 1 && groups.discovery.map().count_groups(1) > 1 {
            let child = &groups.at(1).servers;
            for server in child.places() {
                child.said_by(server).await.inspect(|said| child.hear(said));
            }
        }
        let is_due = asked.is_none_or(|asked| asked.elapsed() >= ASK_EVERY);
        // Each address, and whether the proxy has learned it.
        let mut addresses = BTreeSet::new();
        for (group, state) in (1..).zip(groups.all()) {
            let (health, choice) = (&state.health, *state.health.choice().borrow());
            let is_located = groups.discovery.map().groups.contains_key(&group);
            if groups.awaited_children().contains(group) {
                // All proxies learn of a split at once. If each asked all others, their TLS handshakes would
                // delay the clients. A supervisor names the child without a question.
                if !is_located && !is_supervised {
                    addresses.extend(fastrand::choice(proxies(&groups)));
                }
            } else if !choice.is_well() {
                addresses.extend(health.servers.addresses());
                addresses.extend(proxies(&groups));
            } else if is_due && !(is_supervised && is_located) {
                let server = health.servers.name(choice.server);
                addresses
                    .extend(health.servers.addresses().into_iter().filter(|(address, _)| *address == server));
            }
        }
        if is_due {
            asked = Some(Instant::now());
        }
        let mut questions = JoinSet::new();
        for (address, is_learned) in addresses {
            let upstream = groups.at(0).health.servers.upstream();
            questions.spawn(async move {
                let source = if is_learned { Source::Learned } else { Source::Given };
                Some(Heard { map: questions::map(&upstream, &address).await?, source })
            });
        }
        let heard: Vec<Heard> = questions.join_all().await.into_iter().flatten().collect();
        if !is_supervised && heard.iter().any(|heard| names_succession(&groups, &heard.map)) {
            groups.discovery.is_outdated.store(true, Ordering::Relaxed);
            return groups.discovery.has_successor.notify_one();
        }
        if !heard.is_empty() {
            learn(&groups, &heard);
        }
        if !groups.awaited_children().is_empty() {
            sleep(CHILD_SEARCH_EVERY).await;
        } else {
            // Either reason to search again is as good as the other.
            let _ = timeout(SEARCH_EVERY, groups.discovery.hurry.notified()).await;
        }
    }
}

/// The addresses of the machines' proxies, each with whether this proxy has learned it.
fn proxies(groups: &Groups) -> Vec<(Arc<str>, bool)> {
    if !groups.is_sharded() {
        return Vec::new();
    }
    let given = &groups.at(0).settings.upstream.servers;
    let learned = groups.discovery.machines().into_keys().filter(|machine| !given.contains(machine));
    given
        .iter()
        .map(|machine| (machine.clone(), false))
        .chain(learned.map(|machine| (machine, true)))
        .collect()
}

/// Waits for the supervisor's first map, and follows its later maps in a task. The returned future ends when
/// the proxy must stop. Without a supervisor, it never ends.
pub(crate) async fn obey(
    groups: Arc<Groups>,
    mut supervisor: Option<Supervisor>,
) -> impl Future<Output = ()> {
    let may_serve = match &mut supervisor {
        Some(supervisor) => answer(&groups, supervisor).await,
        None => true,
    };
    let task = supervisor.map(|mut supervisor| {
        tokio::spawn(async move { while may_serve && answer(&groups, &mut supervisor).await {} })
    });
    async move {
        match task {
            Some(task) => drop(task.await),
            None => pending().await,
        }
    }
}

/// Takes the supervisor's next map, and answers it. Returns false if the supervisor is gone.
async fn answer(groups: &Groups, supervisor: &mut Supervisor) -> bool {
    let Some((map, is_removed)) = supervisor.maps.recv().await else { return false };
    groups.tell_removed(is_removed);
    let is_starting = groups.at(0).clock.now_ms() < SUPERVISOR_WAIT_MS;
    for (number, group) in (1..).zip(groups.all().iter().filter_map(|state| state.servers.group())) {
        let named = map.cluster_of(number);
        let was_replaced = map.retired.values().any(|retired| *retired == number);
        group.awaits_supervisor.store(is_starting || was_replaced || named.is_some(), Ordering::Relaxed);
        let is_outdated = group.claim.cluster().is_some_and(|used| {
            named.is_some_and(|named| named != used) || map.retired.keys().any(|retired| retired == used)
        });
        groups.discovery.is_outdated.fetch_or(is_outdated, Ordering::Relaxed);
    }
    groups.discovery.map().machines.clone_from(&map.machines);
    groups.discovery.map().retired.clone_from(&map.retired);
    learn(groups, &[Heard { map, source: Source::Supervisor }]);
    let report = ProxyReport {
        metrics: groups.metrics.text(&groups.serving()),
        serving: groups.serving(),
        cross_slots: groups.cross_slots.counts(),
        several_slots: groups.forecast.of(BrokenRule::OneSlot),
        several_databases: groups.forecast.of(BrokenRule::OneDatabase),
        is_outdated: groups.discovery.is_outdated.load(Ordering::Relaxed),
    };
    supervisor.reports.send(report).await.is_ok()
}
