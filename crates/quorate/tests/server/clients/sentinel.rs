//! The port that answers like a Redis Sentinel.

use std::process::Command;

use quorate_harness::{Client, Cluster, Plan, bulk, eventually, ok, run, text, wait_for};
use quorate_resp::Frame;
use rustix::process::Signal;

use crate::migration::sentinels::replica_readers;
use crate::support::programs::{IOREDIS, REDIS_PY, node, python, run_application};

/// A cluster whose servers have such a port, and these ports.
pub(crate) fn cluster_with_sentinels(flags: &[&str]) -> (Cluster, Vec<u16>) {
    let mut cluster = Cluster::plan(3, flags);
    let ports = cluster.add_ports("--sentinel-listen");
    cluster.start_all();
    cluster.leader();
    for port in &ports {
        wait_for("both replicas", || {
            let replicas = Client::connect(*port).call(&["SENTINEL", "REPLICAS", "mymaster"]);
            // Without a login, it is an error.
            if let Frame::Array(all) = replicas { (all.len() == 2).then_some(()) } else { Some(()) }
        });
    }
    (cluster, ports)
}

/// The port of the master that this Sentinel names.
fn master(port: u16) -> Option<u16> {
    let ask = ["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster"];
    let Frame::Array(address) = Client::connect(port).call(&ask) else { return None };
    assert_eq!(address[0], bulk("127.0.0.1"));
    Some(text(&address[1]).parse().unwrap())
}

#[track_caller]
fn all_name(ports: &[u16], expected: u16) {
    for port in ports {
        eventually("the same master everywhere", || master(*port) == Some(expected));
    }
}

/// The fields of an entry.
#[track_caller]
fn fields(entry: &Frame) -> Vec<(String, String)> {
    let Frame::Array(parts) = entry else { panic!("no entry: {entry:?}") };
    parts.chunks(2).map(|pair| (text(&pair[0]), text(&pair[1]))).collect()
}

#[track_caller]
fn entries(client: &mut Client, command: &[&str]) -> Vec<Vec<(String, String)>> {
    let Frame::Array(entries) = client.call(command) else { panic!("no list") };
    entries.iter().map(fields).collect()
}

fn field(fields: &[(String, String)], name: &str) -> String {
    let found = fields.iter().find(|(other, _)| other == name);
    found.unwrap_or_else(|| panic!("no {name}: {fields:?}")).1.clone()
}

#[test]
fn clients_find_the_leader_the_other_servers_and_their_ports() {
    let (cluster, ports) = cluster_with_sentinels(&["--sentinel-names=mymaster,cache"]);
    let leader = cluster.leader();
    all_name(&ports, cluster.plans[leader].port);
    let mut client = Client::connect(ports[0]);
    let masters = entries(&mut client, &["SENTINEL", "MASTERS"]);
    assert_eq!(masters.iter().map(|master| field(master, "name")).collect::<Vec<_>>(), ["mymaster", "cache"]);
    for master in &masters {
        assert_eq!(field(master, "port"), cluster.plans[leader].port.to_string());
        assert_eq!(field(master, "flags"), "master");
        assert_eq!(field(master, "num-slaves"), "2");
    }
    let mut others = wait_for("the other Sentinels", || {
        let others = entries(&mut client, &["sentinel", "sentinels", "cache"]);
        (others.len() == 2).then_some(others)
    });
    others.sort();
    let found: Vec<String> = others.iter().map(|other| field(other, "port")).collect();
    assert_eq!(found, ports[1..].iter().map(u16::to_string).collect::<Vec<_>>());
    let replicas = entries(&mut client, &["SENTINEL", "REPLICAS", "mymaster"]);
    assert_eq!(replicas, entries(&mut client, &["SENTINEL", "SLAVES", "mymaster"]));
    assert_eq!(replicas.len(), 2);
    assert!(replicas.iter().all(|it| field(it, "port") != cluster.plans[leader].port.to_string()));
    assert_eq!(
        client.call(&["ROLE"]),
        Frame::Array(vec![bulk("sentinel"), Frame::Array(vec![bulk("mymaster"), bulk("cache")])])
    );
    assert!(text(&client.call(&["INFO"])).contains("redis_mode:sentinel\r\n"));
    let Frame::Map(hello) = client.call(&["HELLO", "3"]) else { panic!("no map") };
    assert!(hello.contains(&(bulk("mode"), bulk("sentinel"))), "{hello:?}");
    assert!(matches!(client.call(&["SENTINEL", "MASTER", "cache"]), Frame::Map(_)));
}

#[test]
fn other_names_and_commands_are_refused() {
    let (cluster, ports) = cluster_with_sentinels(&[]);
    all_name(&ports, cluster.plans[cluster.leader()].port);
    let mut client = Client::connect(ports[0]);
    assert_eq!(client.call(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "other"]), Frame::Null);
    for (command, error) in [
        ("SENTINEL MASTER other", "ERR No such master with that name"),
        ("SENTINEL SLAVES other", "ERR No such master with that name"),
        ("SENTINEL", "ERR wrong number of arguments for 'sentinel' command"),
        ("SENTINEL MASTERS x", "ERR wrong number of arguments for 'sentinel|masters' command"),
        ("SENTINEL MONITOR", "ERR unknown subcommand 'MONITOR'. Try SENTINEL HELP."),
        ("NOTHING", "ERR unknown command 'NOTHING'"),
    ] {
        let answer = text(&client.call(&command.split(' ').collect::<Vec<_>>()));
        assert!(answer.starts_with(error), "{command}: {answer}");
    }
    let many: Vec<String> = (0..64).map(|number| number.to_string()).collect();
    let subscribe: Vec<&str> =
        ["SUBSCRIBE", "+switch-master"].into_iter().chain(many.iter().map(|it| &**it)).collect();
    assert!(text(&client.call(&subscribe)).contains("the limit of the Sentinel port is 64"));
    let long = format!("+{}", "x".repeat(256));
    assert!(text(&client.call(&["PSUBSCRIBE", &long])).contains("has at most 256 bytes"));
    // The other commands of this cluster are as before.
    cluster.server(0).client().is_refused(&["SENTINEL", "MASTERS"], "ERR SENTINEL does not exist");
}

/// `SENTINEL REPLICAS` sends clients to this port. Some accept only a server that calls itself a replica.
#[test]
fn clients_can_read_from_replicas() {
    let (cluster, ports) = cluster_with_sentinels(&[]);
    all_name(&ports, cluster.plans[cluster.leader()].port);
    assert_eq!(replica_readers("mymaster", &ports), ["all replicas ok\n"; 4]);
    let mut client = Client::connect(ports[0]);
    assert_eq!(
        client.call(&["SUBSCRIBE", "news"]),
        Frame::Array(vec![bulk("subscribe"), bulk("news"), Frame::Integer(1)])
    );
    let mut other = Client::connect(ports[1]);
    eventually("the subscriber", || other.call(&["PUBLISH", "news", "a"]) == Frame::Integer(1));
    assert_eq!(client.receive(), Some(Frame::Array(vec![bulk("message"), bulk("news"), bulk("a")])));
    assert_eq!(client.call(&["PING"]), Frame::Array(vec![bulk("pong"), bulk("")]));
}

/// Subscribes on this port, as all libraries do.
fn subscriber(port: u16) -> Client {
    let mut client = Client::connect(port);
    let subscribed = client.call(&["SUBSCRIBE", "+switch-master"]);
    assert_eq!(subscribed, Frame::Array(vec![bulk("subscribe"), bulk("+switch-master"), Frame::Integer(1)]));
    assert_eq!(client.call(&["PING"]), Frame::Array(vec![bulk("pong"), bulk("")]));
    client
}

/// Expects a message that sends clients from one port to another, which is returned.
#[track_caller]
fn sent_away(client: &mut Client, from: u16) -> u16 {
    let Some(Frame::Array(message)) = client.receive() else { panic!("no message") };
    assert_eq!(message[..2], [bulk("message"), bulk("+switch-master")]);
    let words = text(&message[2]);
    let words: Vec<&str> = words.split(' ').collect();
    assert_eq!(words[..4], ["mymaster", "127.0.0.1", &from.to_string(), "127.0.0.1"]);
    words[4].parse().unwrap()
}

#[test]
fn clients_are_sent_away_from_a_leader_that_dies_hangs_or_stops() {
    for signal in [Signal::KILL, Signal::STOP, Signal::TERM] {
        let (cluster, ports) = cluster_with_sentinels(&[]);
        let leader = cluster.leader();
        let old = cluster.plans[leader].port;
        all_name(&ports, old);
        let others = (0..3).filter(|at| *at != leader);
        let mut subscribers: Vec<Client> = others.clone().map(|at| subscriber(ports[at])).collect();
        cluster.server(leader).signal(signal);
        let news: Vec<u16> = subscribers.iter_mut().map(|client| sent_away(client, old)).collect();
        assert_eq!(news[0], news[1], "{signal:?}: all servers name the same one");
        assert_ne!(news[0], old);
        // The server that is named accepts a write at once, and keeps it until there is a leader.
        let mut client = Client::connect(news[0]);
        assert_eq!(client.call(&["SET", "key", "value"]), ok());
        let new = wait_for("another leader", || {
            others.clone().find(|at| cluster.server(*at).info("raft_role") == "leader")
        });
        for at in others {
            all_name(&ports[at..=at], cluster.plans[new].port);
            assert_eq!(text(&role(cluster.plans[at].port)), "master", "some clients accept no other");
        }
    }
}

fn role(port: u16) -> Frame {
    let Frame::Array(role) = Client::connect(port).call(&["ROLE"]) else { panic!("no list") };
    role[0].clone()
}

#[test]
fn a_server_that_stops_says_it_on_its_own_port_too() {
    let (cluster, ports) = cluster_with_sentinels(&["--stop-delay=20s"]);
    let leader = cluster.leader();
    let old = cluster.plans[leader].port;
    all_name(&ports, old);
    let mut own = subscriber(ports[leader]);
    cluster.server(leader).signal(Signal::TERM);
    let new = sent_away(&mut own, old);
    assert_ne!(new, old);
    all_name(&ports, new);
}

#[test]
fn clients_stay_if_leadership_is_transferred() {
    let (cluster, ports) = cluster_with_sentinels(&[]);
    let leader = cluster.leader();
    all_name(&ports, cluster.plans[leader].port);
    let other = cluster.other(leader);
    let mut client = subscriber(ports[other]);
    let to = cluster.plans[other].id.to_string();
    let transferred = run(&["members", "transfer", &to, "--servers", &cluster.addresses()], b"");
    assert_eq!(transferred.0, 0, "{transferred:?}");
    all_name(&ports, cluster.plans[other].port);
    // No message has come before this answer.
    assert_eq!(client.call(&["PING"]), Frame::Array(vec![bulk("pong"), bulk("")]));
}

#[test]
fn the_port_needs_the_same_login_and_encryption() {
    let (_directory, mut plan) = Plan::temporary();
    let port = plan.add_port("--sentinel-listen");
    let server = plan.start_serving();
    all_name(&[port], plan.port);
    let mut admin = server.client();
    for rules in ["shop on >secret ~* &* +@all -@dangerous", "default off"] {
        let command: Vec<&str> = ["ACL", "SETUSER"].into_iter().chain(rules.split(' ')).collect();
        assert_eq!(admin.call(&command), ok());
    }
    let mut client = Client::connect(port);
    let ask = ["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster"];
    assert_eq!(text(&client.call(&ask)), "NOAUTH Authentication required.");
    assert_eq!(client.call(&["AUTH", "shop", "secret"]), ok());
    assert!(matches!(client.call(&ask), Frame::Array(_)));
    server.stop();
    plan.flags.push("--require-tls".to_owned());
    let _server = plan.start();
    let refusal = text(&Client::connect(port).call(&ask));
    assert!(refusal.contains("accepts only encrypted connections"), "{refusal}");
}

#[test]
fn wrong_settings_are_refused() {
    let (_directory, mut plan) = Plan::temporary();
    plan.flags = vec![format!("--sentinel-listen=127.0.0.1:{}", plan.port)];
    assert!(plan.refused().1.contains("--sentinel-listen 127.0.0.1:"));
    plan.flags = vec!["--sentinel-names=my master".to_owned()];
    assert!(plan.refused().1.contains("a name contains at least one letter, and no spaces"));
}

/// Runs a program that gets the ports of the Sentinels, and does something to the leader when the program
/// prints "now".
#[track_caller]
fn run_with_sentinels(program: impl Fn() -> Command) {
    for signal in [Signal::KILL, Signal::TERM] {
        let (cluster, ports) = cluster_with_sentinels(&[]);
        let leader = cluster.leader();
        all_name(&ports, cluster.plans[leader].port);
        run_application(program().args(ports.iter().map(u16::to_string)), || {
            cluster.server(leader).signal(signal);
        });
    }
}

#[test]
fn redis_py_finds_another_server_through_sentinel() {
    run_with_sentinels(|| python(&[REDIS_PY], "sentinel.py"));
}

#[test]
fn ioredis_finds_another_server_through_sentinel() {
    run_with_sentinels(|| node(&[IOREDIS], "sentinel.cjs"));
}
