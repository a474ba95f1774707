//! `CLIENT MAINT_NOTIFICATIONS`: clients hear that their server is about to stop, and leave in time.

use std::net::TcpStream;
use std::process::Command;

use quorate_harness::{Client, Cluster, Plan, Server, eventually, free_port, ok, quorate, text};
use quorate_resp::Frame;
use rustix::process::Signal;

use crate::support::programs::{NODE_REDIS, REDIS_PY, node, python, run_application};

const ASK: [&str; 5] = ["CLIENT", "MAINT_NOTIFICATIONS", "ON", "moving-endpoint-type", "internal-ip"];

fn subscriber(port: u16, kind: &str) -> Client {
    let mut client = Client::connect(port);
    assert!(matches!(client.call(&["HELLO", "3"]), Frame::Map(_)));
    assert_eq!(client.call(&[ASK[0], ASK[1], ASK[2], ASK[3], kind]), ok());
    client
}

/// The announced time in seconds, and where to go.
#[track_caller]
fn moving(client: &mut Client) -> (i64, Option<String>) {
    let Some(Frame::Push(message)) = client.receive() else { panic!("no message") };
    assert_eq!(text(&message[0]), "MOVING");
    let (Frame::Integer(_), Frame::Integer(seconds)) = (&message[1], &message[2]) else {
        panic!("{message:?}")
    };
    (*seconds, (message[3] != Frame::Null).then(|| text(&message[3])))
}

/// Three servers that tell clients these addresses.
fn cluster_at(addresses: [&str; 3]) -> Cluster {
    let mut cluster = Cluster::plan(3, &["--stop-delay=20s", "--announce-stops"]);
    for (plan, address) in cluster.plans.iter_mut().zip(addresses) {
        plan.flags.push(format!("--advertise={address}"));
    }
    cluster.start_all();
    for plan in &cluster.plans {
        knows_the_others(|| Client::connect(plan.port));
    }
    cluster
}

/// Waits until this server has heard from both others that they accept clients.
#[track_caller]
fn knows_the_others(connect: impl Fn() -> Client) {
    eventually("the other servers", || {
        let servers = text(&connect().call(&["SERVERS"]));
        let signs = ["is_connected\":true", "is_member\":true", "is_replaying\":false", "is_leaving\":false"];
        signs.iter().all(|sign| servers.matches(sign).count() == 3)
    });
}

#[test]
fn a_server_that_stops_sends_clients_to_the_others() {
    let cluster = cluster_at(["10.0.0.1:6379", "db2:6379", "10.0.0.3:6379"]);
    let port = cluster.plans[0].port;
    let mut clients = ["internal-ip", "external-fqdn"].map(|kind| subscriber(port, kind));
    let mut behind_a_balancer = subscriber(port, "none");
    let mut silent = subscriber(port, "internal-ip");
    assert_eq!(silent.call(&["CLIENT", "MAINT_NOTIFICATIONS", "OFF"]), ok());
    let mut old = subscriber(port, "internal-ip");
    assert!(matches!(old.call(&["HELLO", "2"]), Frame::Array(_)));
    cluster.server(0).signal(Signal::TERM);
    let told = clients.each_mut().map(|client| moving(client));
    for (seconds, _) in &told {
        // The server is back by then.
        assert_eq!(*seconds, 50);
    }
    let mut places: Vec<&str> = told.iter().map(|(_, to)| to.as_deref().expect("a place")).collect();
    places.sort_unstable();
    assert_eq!(places, ["10.0.0.3:6379", "db2:6379"], "not all go to the same server");
    assert_eq!(clients[0].call(&["SET", "key", "value"]), ok(), "it can still use this server");
    assert_eq!(moving(&mut behind_a_balancer), (20, None));
    for client in [&mut silent, &mut old] {
        assert_eq!(client.call(&["PING"]), Frame::simple("PONG"), "no message has come before");
    }
    let mut late = Client::connect(port);
    late.call(&["HELLO", "3"]);
    assert_eq!(text(&late.call(&ASK)), "ERR this server is about to stop");
}

#[test]
fn no_client_is_sent_where_its_library_would_get_lost() {
    // redis-py keeps the old port, and node-redis does not understand the colons.
    let cluster = cluster_at(["10.0.0.1:6379", "10.0.0.2:6380", "[fd00::3]:6379"]);
    let mut client = subscriber(cluster.plans[0].port, "internal-ip");
    let mut behind_a_balancer = subscriber(cluster.plans[0].port, "none");
    cluster.server(0).signal(Signal::TERM);
    assert_eq!(moving(&mut behind_a_balancer), (20, None));
    assert_eq!(client.call(&["PING"]), Frame::simple("PONG"));
}

#[test]
fn a_server_makes_no_promise_that_it_does_not_keep() {
    let mut cluster = Cluster::start(1);
    let ask = |port: u16, kind: &str| {
        let mut client = Client::connect(port);
        client.call(&["HELLO", "3"]);
        text(&client.call(&[ASK[0], ASK[1], ASK[2], ASK[3], kind]))
    };
    let port = cluster.plans[0].port;
    assert!(ask(port, "internal-ip").ends_with("start it with --announce-stops"));
    assert!(ask(port, "none").ends_with("start it with --stop-delay"));
    cluster.take(0).stop();
    let cluster_port = free_port();
    cluster.plans[0].flags = vec!["--announce-stops".to_owned()];
    assert!(cluster.plans[0].refused().1.contains("add --stop-delay 3s"));
    let flags = ["--stop-delay=1s".to_owned(), format!("--cluster-listen=127.0.0.1:{cluster_port}")];
    cluster.plans[0].flags.extend(flags);
    cluster.restart(0);
    assert!(ask(cluster_port, "internal-ip").contains("learn in other ways"));
    let mut client = cluster.server(0).client();
    assert!(text(&client.call(&ASK)).ends_with("needs RESP3: send HELLO 3 before"));
    client.call(&["HELLO", "3"]);
    for rest in ["MAYBE", "ON moving-endpoint-type", "ON moving-endpoint-type nowhere", "ON other none"] {
        let command: Vec<&str> = ASK[..2].iter().copied().chain(rest.split(' ')).collect();
        assert_eq!(text(&client.call(&command)), "ERR syntax error", "{rest}");
    }
    let proxy = Server::proxy(&cluster.addresses(), &[]);
    assert!(ask(proxy.port, "internal-ip").contains("goes to another server by itself"));
}

/// Starts a server that is found at an address of its own and the port of all.
fn start(plan: &Plan, port: u16) -> Server {
    let mut command = quorate();
    command
        .args(["serve", "--id", &plan.id.to_string(), "--peers", &plan.peers, "--data"])
        .arg(&plan.data)
        .args(["--listen", &format!("127.0.0.{}:{port}", plan.id), "--stop-delay=1s", "--announce-stops"]);
    let mut server = Server::spawn(&mut command, plan.port);
    assert!(server.ready_line().starts_with("ready"), "{}", server.log());
    server
}

/// Runs a program that gets an address, and restarts all servers when the program prints "now".
#[track_caller]
fn restart_under(program: &mut Command) {
    let port = free_port();
    let mut cluster = Cluster::plan(3, &[]);
    let connect = |id: u64| Client::of(TcpStream::connect((format!("127.0.0.{id}"), port)).unwrap());
    let all_are_connected = || (1..=3).for_each(|id| knows_the_others(|| connect(id)));
    cluster.servers = cluster.plans.iter().map(|plan| Some(start(plan, port))).collect();
    all_are_connected();
    run_application(program.args(["127.0.0.1", &port.to_string()]), || {
        for at in 0..3 {
            assert!(cluster.take(at).stop().success());
            cluster.servers[at] = Some(start(&cluster.plans[at], port));
            all_are_connected();
        }
        assert_eq!(connect(1).call(&["SET", "restarted", "yes"]), ok());
    });
}

#[test]
fn redis_py_notices_no_rolling_restart() {
    restart_under(&mut python(&[REDIS_PY], "notices.py"));
}

#[test]
fn node_redis_notices_no_rolling_restart() {
    restart_under(&mut node(&[NODE_REDIS], "notices.cjs"));
}
