//! The nodes that clients of Redis Cluster are told about. A *node* is the port of one proxy for one group.
//! Each machine whose proxy answers has a node for each group.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use quorate_basis::address::Address;
use quorate_client::upstream::{Socket, Upstream};
use quorate_keyspace::Sharding;
use quorate_routing::{ClusterMap, ClusterNode, GroupSet, Node};
use tokio::io::AsyncReadExt as _;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::groups::{Groups, News};
use crate::questions;

/// Time between two queries of the other proxies.
const ASK_EVERY: Duration = Duration::from_millis(250);

/// A proxy, and the address at which clients of Redis Cluster reach it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Proxy {
    /// 32 hexadecimal digits, which change with each restart.
    pub(crate) id: String,
    pub(crate) address: Address,
    /// The groups that have a member on the proxy's machine, as far as that is known.
    pub(crate) groups: GroupSet,
}

/// A port for clients of Redis Cluster.
#[derive(Clone, Debug)]
pub(crate) struct NodePort {
    /// The group of the port's node. The base port (`--cluster-listen`) belongs to group 1.
    pub(crate) group: u8,
    /// The base port, with the host to which the client has connected.
    pub(crate) address: Address,
}

impl NodePort {
    /// What the router of a client on this port must know.
    pub(crate) fn node(&self, groups: &Groups, news: &News) -> Node {
        let own = Proxy { id: groups.id.clone(), address: self.address.clone(), groups: GroupSet::default() };
        Node {
            group: self.group,
            map: Arc::new(map(
                &news.proxies,
                &own,
                (self.group, news.sharding.unwrap_or_else(|| groups.likely_sharding())),
            )),
            zone: groups.at(0).settings.zone.clone(),
        }
    }
}

/// The text for a proxy's answer to `GROUP`, from its id and its port for clients of Redis Cluster.
pub(crate) fn describe(id: &str, port: Option<u16>) -> String {
    port.map_or_else(String::new, |port| format!("{id} {port}"))
}

fn parse(machine: &str, description: &[u8], groups: GroupSet) -> Option<Proxy> {
    let (id, port) = std::str::from_utf8(description).ok()?.split_once(' ')?;
    let address = Address { port: port.parse().ok()?, ..machine.parse().ok()? };
    (id.len() == 32 && id.bytes().all(|byte| byte.is_ascii_hexdigit())).then(|| Proxy {
        id: id.to_owned(),
        address,
        groups,
    })
}

/// Queries the proxies of all machines, for as long as this proxy runs.
pub(crate) async fn watch(groups: Arc<Groups>) {
    loop {
        let first = groups.at(0);
        // The other proxies have the same settings, so they use TLS if this proxy does.
        let tls = first.servers.upstream().tls.clone().filter(|_| groups.tls().is_some());
        let held = groups.discovery.machines();
        let mut servers = first.settings.upstream.servers.clone();
        let learned: Vec<Arc<str>> =
            held.keys().filter(|machine| !servers.contains(machine)).cloned().collect();
        servers.extend(learned);
        let answers =
            questions::ask_all(&Upstream::new(servers, tls, None), [0, groups.founding_count()]).await;
        let (mut proxies, mut sockets) = (Vec::<Option<Proxy>>::new(), Vec::new());
        for (machine, answer) in answers {
            // A proxy with more groups belongs to another cluster, or knows of a split that is news here.
            let answer = answer.ok().filter(|(said, _)| said.sharding.groups() <= groups.count());
            let (said, socket) = answer.unzip();
            let proxy = said.and_then(|said| {
                parse(&machine, &said.cluster, held.get(&machine).copied().unwrap_or_default())
            });
            // A machine can have two names: the given one, and the one in the map.
            match (
                proxies.iter_mut().flatten().find(|it| proxy.as_ref().is_some_and(|new| new.id == it.id)),
                proxy,
            ) {
                (Some(known), Some(proxy)) => {
                    proxy.groups.iter().for_each(|group| known.groups.set(group, true));
                }
                (_, proxy) => {
                    proxies.push(proxy);
                    sockets.push(socket);
                }
            }
        }
        tokio::select! {
            () = tell_living(proxies, sockets, |living| groups.tell_proxies(&living.into())) => {}
            () = sleep(ASK_EVERY) => {}
        }
    }
}

/// Passes the list of proxies to `tell`, and again whenever the connection to a proxy ends. Never returns.
///
/// The crash of a proxy must be known before the next query: redis-py asks for the nodes ten times without a
/// pause, and fails the command if all answers name the crashed proxy.
async fn tell_living(
    mut proxies: Vec<Option<Proxy>>,
    sockets: Vec<Option<Box<dyn Socket>>>,
    mut tell: impl FnMut(&[Option<Proxy>]),
) {
    let mut ends = JoinSet::new();
    for (machine, mut socket) in sockets.into_iter().enumerate().filter_map(|(at, it)| Some((at, it?))) {
        ends.spawn(async move {
            // A proxy sends nothing unasked, so any result is the end of the connection.
            let _ = socket.read_u8().await;
            machine
        });
    }
    tell(&proxies);
    while let Some(Ok(machine)) = ends.join_next().await {
        proxies[machine] = None;
        tell(&proxies);
    }
    pending::<()>().await;
}

/// The map of slots and nodes that a client of the proxy `own` gets on the port for this group. `machines`
/// has the proxy of each machine, if that proxy answers. A proxy that is not in `machines` runs beside its
/// application, and names only itself.
fn map(machines: &[Option<Proxy>], own: &Proxy, (group, sharding): (u8, Sharding)) -> ClusterMap {
    let alone = [Some(own.clone())];
    let machines = if machines.iter().flatten().any(|proxy| proxy.id == own.id) { machines } else { &alone };
    let id = |proxy: &Proxy, group: u8| format!("{}{group:08x}", proxy.id);
    let shard = |group: u8| {
        // Each group's list begins with a different machine, whose node is the master of that group. A failed
        // machine thus changes only the masters that were on that machine.
        let in_turn = machines.iter().cycle().skip(usize::from(group - 1)).take(machines.len()).flatten();
        // Machines that hold the group come first. Otherwise each command would cross the network twice.
        let mut in_turn: Vec<&Proxy> = in_turn.collect();
        in_turn.sort_by_key(|proxy| !proxy.groups.contains(group));
        let node = |proxy: &Proxy| {
            let Address { host, port } = proxy.address.of_group(group).ok()?;
            Some(ClusterNode { id: id(proxy, group), host, port })
        };
        in_turn.into_iter().filter_map(node).collect()
    };
    let (shards, splits) = ((1..=sharding.groups()).map(shard).collect(), sharding.splits());
    ClusterMap { shards, splits, myself: id(own, group), epoch: 1 + u64::from(splits), offset: 1 }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn masters(machines: &[Option<Proxy>], own: &Proxy) -> Vec<String> {
        let shards = map(machines, own, (1, Sharding::new(4, false).unwrap())).shards;
        shards.iter().map(|nodes| format!("{}:{}", nodes[0].host, nodes[0].port)).collect()
    }

    #[tokio::test]
    async fn a_proxy_is_no_node_as_soon_as_its_connection_ends() {
        let proxy = |host: &str| {
            parse(&format!("{host}:1"), describe(&host.repeat(32), Some(1)).as_bytes(), GroupSet::default())
        };
        let [(to_a, at_a), (to_b, _at_b)] = [(); 2].map(|()| tokio::io::duplex(1));
        let (tell, mut told) = tokio::sync::mpsc::unbounded_channel();
        let sockets: Vec<Option<Box<dyn Socket>>> = vec![Some(Box::new(to_a)), Some(Box::new(to_b))];
        tokio::spawn(tell_living(vec![proxy("a"), proxy("b")], sockets, move |living| {
            tell.send(living.to_vec()).unwrap();
        }));
        assert_eq!(told.recv().await.unwrap(), [proxy("a"), proxy("b")]);
        drop(at_a);
        assert_eq!(told.recv().await.unwrap(), [None, proxy("b")]);
    }

    #[test]
    fn the_groups_are_spread_over_the_proxies_that_answer() {
        let [a, b, c] = ["a", "b", "c"].map(|host| {
            parse(
                &format!("{host}:1"),
                describe(&host.repeat(32), Some(7000)).as_bytes(),
                GroupSet::default(),
            )
        });
        let own = a.clone().unwrap();
        assert_eq!(
            masters(&[a.clone(), b.clone(), c.clone()], &own),
            ["a:7010", "b:7020", "c:7030", "a:7040"]
        );
        assert_eq!(masters(&[a, None, c.clone()], &own), ["a:7010", "c:7020", "c:7030", "a:7040"]);
        assert_eq!(masters(&[b.clone(), c.clone()], &own), ["a:7010", "a:7020", "a:7030", "a:7040"]);
        let holder = c.map(|proxy| Proxy { groups: [1, 2].into_iter().collect(), ..proxy });
        assert_eq!(masters(&[Some(own.clone()), b, holder], &own), ["c:7010", "c:7020", "c:7030", "a:7040"]);
    }
}
