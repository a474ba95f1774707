//! The ports for clients of Redis Cluster. Such clients send a command without keys to several nodes, and
//! combine the answers.

mod differential;
mod scenarios;

use std::process::Command;

use quorate_harness::{Client, Cluster, Machines, Server, eventually, port_for, text, wait_for};
use quorate_keyspace::Home;
use quorate_keyspace::slots::slot_of;
use quorate_resp::Frame;

use super::{answers, call, items};
use crate::support::programs::run;

/// The ports of a cluster, in the order of their slots.
#[derive(Clone, Debug, Default)]
pub(crate) struct Nodes {
    pub(crate) masters: Vec<u16>,
    replicas: Vec<u16>,
}

impl Nodes {
    /// What the node on this port says in `CLUSTER SLOTS`.
    fn seen_by(port: u16) -> Self {
        let mut nodes = Self::default();
        let Frame::Array(ranges) = call(&mut Client::connect(port), "cluster slots") else { return nodes };
        for range in ranges {
            let ports = items(range).split_off(2).into_iter().map(|node| integer(&items(node)[1]));
            let mut ports = ports.map(|port| u16::try_from(port).unwrap());
            nodes.masters.extend(ports.next());
            nodes.replicas.extend(ports);
        }
        nodes
    }

    /// Waits until the nodes on these ports agree, and each master has one replica.
    fn agreed_by(ports: &[u16]) -> Self {
        wait_for("all nodes everywhere", || {
            let nodes = Self::seen_by(ports[0]);
            let is_known = |port: &u16| {
                let other = Self::seen_by(*port);
                other.masters == nodes.masters && other.replicas.len() == other.masters.len()
            };
            (!nodes.masters.is_empty()
                && nodes.replicas.len() == nodes.masters.len()
                && ports.iter().all(is_known))
            .then_some(nodes)
        })
    }

    pub(crate) fn all(&self) -> Vec<u16> {
        [&self.masters[..], &self.replicas].concat()
    }

    fn master_of(&self, key: &str) -> u16 {
        let group = Home::Slot(slot_of(key.as_bytes()))
            .group(quorate_keyspace::Sharding::new(self.masters.len().try_into().unwrap(), false).unwrap());
        self.masters[usize::from(group - 1)]
    }
}

#[track_caller]
fn integer(frame: &Frame) -> i64 {
    let Frame::Integer(number) = frame else { panic!("no number: {frame:?}") };
    *number
}

/// Two machines, each with a server of every group and a proxy.
pub(crate) fn with_proxies(groups: u8) -> (Machines, Vec<Server>, Nodes) {
    let machines = Machines::start(2, groups, &[]);
    let ports = [(); 2].map(|()| port_for(groups));
    let start = |at: usize| machines.proxy_of(at, &["--cluster-listen", &format!("127.0.0.1:{}", ports[at])]);
    let proxies = vec![start(0), start(1)];
    (machines, proxies, Nodes::agreed_by(&ports))
}

/// A proxy beside an application, which names only itself, and its first port.
pub(crate) fn lone_proxy(machines: &Machines) -> (Server, u16) {
    let port = port_for(u8::try_from(machines.groups.len()).unwrap());
    let proxy = machines.proxy(&["--cluster-listen", &format!("127.0.0.1:{port}")]);
    // The proxy opens its plain port before the other ports.
    proxy.has_logged("serving on");
    (proxy, port)
}

/// One group of two servers, without proxies.
pub(crate) fn one_group() -> (Cluster, Nodes) {
    let mut cluster = Cluster::plan(2, &[]);
    let ports = cluster.add_ports("--cluster-listen");
    cluster.start_all();
    cluster.servers.iter().flatten().for_each(Server::serving_at_newest_level);
    (cluster, Nodes::agreed_by(&ports))
}

/// A script that deletes the keys that match a pattern, and counts them.
const CLEAR: &str = "local keys = redis.call('KEYS', ARGV[1]) for _, key in ipairs(keys) do redis.call('DEL', key) end return #keys";

/// With three groups, the keys `b`, `c` and `a` are in the groups 1, 2 and 3, and `d` is in another slot of
/// group 3.
#[test]
fn a_script_clears_a_cache_or_gets_an_error() {
    let machines = Machines::start(1, 3, &[]);
    let (proxy, port) = lone_proxy(&machines);
    let mut plain = proxy.client();
    for key in ["{a}:1", "a", "b", "c", "d"] {
        answers(&mut plain, &[(&format!("set {key} x"), "+OK")]);
    }
    let refused = "-CROSSSLOT a script runs in one group";
    #[rustfmt::skip]
    answers(&mut plain, &[
        (&format!("eval \"{CLEAR}\" 0 {{a}}:*"), refused), (&format!("eval \"{CLEAR}\" 1 * *"), refused),
        ("eval_ro \"return redis.call('DBSIZE')\" 0", refused), ("eval \"return redis.call('FLUSHDB')\" 0", refused),
        (&format!("eval \"{CLEAR}\" GROUP *"), "-ERR this command concerns one group"),
        ("select 1", "+OK"), ("set k x", "+OK"), ("eval \"return redis.call('FLUSHALL')\" 0", refused),
        (&format!("eval \"{CLEAR}\" 0 *"), ":1"),
        ("select 0", "+OK"), ("dbsize", ":5"), (&format!("eval \"{CLEAR}\" 1 {{a}} {{a}}:*"), ":1"),
    ]);
    let clear = |port: &u16| integer(&Client::connect(*port).call(&["EVAL", CLEAR, "0", "*"]));
    assert_eq!(Nodes::seen_by(port).masters.iter().map(clear).collect::<Vec<_>>(), [1, 1, 2]);
    answers(&mut plain, &[("dbsize", ":0")]);
}

#[test]
fn a_node_answers_only_for_its_own_group() {
    let machines = Machines::start(1, 3, &[]);
    let (proxy, first) = lone_proxy(&machines);
    let masters = Nodes::seen_by(first).masters;
    // Database 1 is in group 2.
    #[rustfmt::skip]
    answers(&mut proxy.client(), &[
        ("set a 1", "+OK"), ("set b 1", "+OK"), ("set c 1", "+OK"), ("set d 1", "+OK"), ("select 1", "+OK"), ("set k 1", "+OK"),
        ("acl setuser reader on >secret ~* +get +cluster|slots", "+OK"),
    ]);
    #[rustfmt::skip]
    answers(&mut Client::connect(masters[0]), &[
        ("select 1", "+OK"), ("dbsize", ":0"), ("keys *", "*0"), ("scan 0", "*2 $1 0 *0"), ("randomkey", "$-1"), ("scan 0 wrong", "-ERR syntax"),
        ("flushdb", "+OK"), ("get k", "$1 1"),
    ]);
    #[rustfmt::skip]
    answers(&mut Client::connect(masters[1]), &[
        ("select 1", "+OK"), ("dbsize", ":1"), ("keys *", "*1 $1 k"), ("scan 0", "*2 $1 0 *1 $1 k"), ("flushdb", "+OK"), ("get k", "$-1"),
    ]);

    // The node accepts the key of another group, but does not mistake that group for its own afterwards.
    let mut client = Client::connect(masters[0]);
    #[rustfmt::skip]
    answers(&mut client, &[
        ("multi", "+OK"), ("incr a", "+QUEUED"), ("flushdb", "-CROSSSLOT"), ("exec", "-EXECABORT"), ("get a", "$1 1"),
    ]);
    assert_eq!(client.info("quorate_group"), "1");

    let report = run(Command::new("redis-cli").args(["--cluster", "info", &format!("127.0.0.1:{first}")]));
    assert!(report.contains("4 keys in 3 masters"), "{report}");

    answers(&mut Client::connect(first), &[("auth reader secret", "+OK"), ("cluster slots", "*3 *3 :0")]);
    answers(&mut proxy.client(), &[("acl setuser default off", "+OK")]);
    answers(&mut Client::connect(first), &[("cluster slots", "-NOAUTH")]);
}

#[test]
fn a_subscriber_counts_at_one_node_until_it_leaves() {
    let (_machines, proxies, nodes) = with_proxies(2);
    let count = |port: u16| integer(&items(call(&mut Client::connect(port), "pubsub numsub news"))[1]);
    let sum = || nodes.all().into_iter().map(count).sum::<i64>();
    let subscribe = ("subscribe news", "*3 $9 subscribe");
    let mut subscribers = [nodes.masters[1], nodes.replicas[0], proxies[1].port].map(Client::connect);
    subscribers.iter_mut().for_each(|client| answers(client, &[subscribe, subscribe]));
    assert_eq!((sum(), count(nodes.replicas[1]), count(proxies[0].port)), (3, 0, 3));
    answers(&mut subscribers[0], &[("unsubscribe", "*3 $11 unsubscribe")]);
    answers(&mut subscribers[1], &[("reset", "+RESET")]);
    assert_eq!(sum(), 1);
    answers(&mut subscribers[1], &[subscribe]);
    assert_eq!(sum(), 2);
    drop(subscribers);
    eventually("no subscribers", || sum() == 0);
}

/// The value of a field in the answer to `INFO` or `CLUSTER INFO`.
fn field_of(info: &Frame, field: &str) -> Option<String> {
    text(info).lines().find_map(|line| Some(line.strip_prefix(field)?.strip_prefix(':')?.to_owned()))
}
