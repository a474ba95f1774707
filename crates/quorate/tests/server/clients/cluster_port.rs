//! The port that answers like a member of a Redis Cluster.

use std::process::Command;

use quorate_harness::{Client, Cluster, bulk, eventually, ok, text, wait_for, words};
use quorate_resp::Frame;
use rustix::process::Signal;

use crate::support::programs::{IOREDIS, REDIS_PY, node, python, run_application};

/// A cluster whose servers have such a port, and these ports.
fn cluster_with_ports() -> (Cluster, Vec<u16>) {
    let mut cluster = Cluster::plan(3, &[]);
    let ports = cluster.add_ports("--cluster-listen");
    cluster.start_all();
    let leader = cluster.leader();
    for port in &ports {
        eventually("all servers everywhere", || {
            let known = servers(*port);
            known.len() == 3 && known[0] == ports[leader]
        });
    }
    (cluster, ports)
}

/// The ports in `CLUSTER SLOTS`, that of the master first.
#[track_caller]
fn servers(port: u16) -> Vec<u16> {
    let Frame::Array(ranges) = Client::connect(port).call(&["CLUSTER", "SLOTS"]) else { return Vec::new() };
    let [Frame::Array(range)] = &ranges[..] else { panic!("one range: {ranges:?}") };
    assert_eq!(range[..2], [Frame::Integer(0), Frame::Integer(16_383)]);
    let port = |server: &Frame| {
        let Frame::Array(server) = server else { panic!("no server: {server:?}") };
        let Frame::Integer(port) = server[1] else { panic!("no port: {server:?}") };
        assert_eq!(server[0], bulk("127.0.0.1"));
        u16::try_from(port).unwrap()
    };
    range[2..].iter().map(port).collect()
}

#[test]
fn keys_are_counted_by_slot() {
    let (_cluster, ports) = cluster_with_ports();
    let mut client = Client::connect(ports[0]);
    let count = |client: &mut Client, slot: &str| client.call(&["CLUSTER", "COUNTKEYSINSLOT", slot]);
    for key in ["foo", "{foo}1", "other"] {
        assert_eq!(client.call(&["SET", key, "v"]), ok());
    }
    assert_eq!(client.call(&["CLUSTER", "KEYSLOT", "foo"]), Frame::Integer(12_182));
    assert_eq!(["12182", "1"].map(|slot| count(&mut client, slot)), [2, 0].map(Frame::Integer));
    assert_eq!(text(&count(&mut client, "16384")), "ERR Invalid slot");
}

#[test]
fn all_servers_show_the_leader_as_the_only_master() {
    let (cluster, ports) = cluster_with_ports();
    let leader = cluster.leader();
    for (at, port) in ports.iter().enumerate() {
        let mut client = Client::connect(*port);
        let nodes = text(&client.call(&["CLUSTER", "NODES"]));
        let lines: Vec<Vec<&str>> = nodes.lines().map(|line| line.split(' ').collect()).collect();
        assert_eq!(lines.len(), 3);
        assert_eq!(lines[0][1], format!("127.0.0.1:{0}@{0}", ports[leader]));
        assert_eq!(lines[0][2], if at == leader { "myself,master" } else { "master" });
        assert_eq!(lines[0].last().unwrap(), &"0-16383");
        for line in &lines[1..] {
            assert!(line[2].ends_with("slave") && line[3] == lines[0][0], "{nodes}");
        }
        let own = text(&client.call(&["CLUSTER", "MYID"]));
        assert!(
            own.len() == 40 && nodes.contains(&format!("{own} 127.0.0.1:{port}@{port} myself,")),
            "{nodes}"
        );
        assert!(text(&client.call(&["CLUSTER", "INFO"])).contains("cluster_state:ok\r\n"));
        let replicas = client.call(&["CLUSTER", "REPLICAS", lines[0][0]]);
        assert!(matches!(replicas, Frame::Array(all) if all.len() == 2));
        let info = ["redis_mode", "cluster_enabled", "role", "tcp_port"].map(|field| client.info(field));
        let role = if at == leader { "master" } else { "slave" };
        assert_eq!(info, ["cluster", "1", role, &port.to_string()]);
        assert_eq!(client.call(&["CLUSTER", "KEYSLOT", "{user1000}.following"]), Frame::Integer(3_443));
        let Frame::Map(hello) = client.call(&["HELLO", "3"]) else { panic!("no map") };
        assert!(hello.contains(&(bulk("mode"), bulk("cluster"))), "{hello:?}");
        let Frame::Array(shards) = client.call(&["CLUSTER", "SHARDS"]) else { panic!("no list") };
        assert!(matches!(&shards[..], [Frame::Map(_)]), "{shards:?}");
    }
}

#[test]
fn every_server_accepts_every_command() {
    let (cluster, ports) = cluster_with_ports();
    for port in &ports {
        let mut client = Client::connect(*port);
        client.call_all(&["READONLY", "READWRITE", "ASKING"]);
        client.call_all(&["MSET a 1 b 2", "RENAME a c", "SELECT 1", "SELECT 0"]);
        assert_eq!(client.call(&["MGET", "c", "b"]), Frame::Array(vec![bulk("1"), bulk("2")]));
        for (command, error) in [
            ("CLUSTER SLOTS x", "ERR wrong number of arguments for 'cluster|slots' command"),
            ("CLUSTER ADDSLOTS 1", "ERR CLUSTER does not exist in Quorate: "),
            ("CLUSTER REPLICAS x", "ERR Unknown node x"),
        ] {
            let answer = text(&client.call(&words(command)));
            assert!(answer.starts_with(error), "{command}: {answer}");
        }
    }
    // The other port is as before.
    let mut plain = cluster.server(0).client();
    assert_eq!(
        ["redis_mode", "cluster_enabled", "role"].map(|field| plain.info(field)),
        ["standalone", "0", "master"]
    );
    plain.is_refused(&["CLUSTER", "NODES"], "ERR CLUSTER does not exist");
}

#[test]
fn the_master_is_always_a_server_that_lives() {
    for signal in [Signal::KILL, Signal::STOP, Signal::TERM] {
        let (cluster, ports) = cluster_with_ports();
        let leader = cluster.leader();
        cluster.server(leader).signal(signal);
        for at in (0..3).filter(|at| *at != leader) {
            let new = wait_for("another master", || {
                servers(ports[at]).first().copied().filter(|it| *it != ports[leader])
            });
            assert_eq!(Client::connect(new).call(&["SET", "key", "value"]), ok());
        }
    }
}

/// Runs a program that gets these ports, and does something to the leader when the program prints "now".
#[track_caller]
fn run_with_ports(program: impl Fn() -> Command) {
    for signal in [Signal::KILL, Signal::TERM] {
        let (cluster, ports) = cluster_with_ports();
        let leader = cluster.leader();
        run_application(program().args(ports.iter().map(u16::to_string)), || {
            cluster.server(leader).signal(signal);
        });
    }
}

#[test]
fn redis_py_as_a_client_of_a_cluster_keeps_working_while_the_leader_dies() {
    run_with_ports(|| python(&[REDIS_PY], "cluster_port.py"));
}

#[test]
fn ioredis_as_a_client_of_a_cluster_keeps_working_while_the_leader_dies() {
    run_with_ports(|| node(&[IOREDIS], "cluster_port.cjs"));
}
