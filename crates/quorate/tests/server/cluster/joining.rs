//! `--join`: a new server finds its cluster, says what it waits for, and joins.

use quorate_harness::{
    Client, Cluster, Plan, Server, bulk, eventually, free_port, ok, run, run_suggested, text,
};
use tempfile::TempDir;

fn connected(server: &Server) -> u64 {
    server.number("quorate_peers_connected")
}

#[test]
fn a_new_server_says_what_it_waits_for_and_joins() {
    let cluster = Cluster::start(3);
    assert_eq!(cluster.server(0).client().call(&["SET", "k", "v"]), ok());
    let directory = TempDir::new().unwrap();
    // No server listens at the first address.
    let known = cluster.plans[cluster.other(cluster.leader())].peer_port;
    let plan = Plan::joining(4, directory.path(), &format!("127.0.0.1:{},127.0.0.1:{known}", free_port()));
    let mut server = plan.spawn();
    let line = server.ready_line();
    let (begin, suggested) = line.trim_end().split_once(" waits for: ").expect("a command");
    assert_eq!(begin, format!("ready id=4 listen=127.0.0.1:{}", plan.port));
    let command = format!("quorate members add 4 127.0.0.1:{} --servers 127.0.0.1:", plan.peer_port);
    // The new server does not know the users, so the command names a member.
    let member = suggested.strip_prefix(&command).expect("the command for this server");
    assert!(cluster.plans.iter().any(|plan| plan.port.to_string() == member), "{suggested}");
    assert_eq!(server.info("quorate_standing"), "joining");
    assert!(server.info("quorate_notice").contains(&command), "{}", server.info("quorate_notice"));
    let answer = text(&Client::connect(plan.port).call(&["GET", "k"]));
    assert!(answer.starts_with("TRYAGAIN ") && answer.contains(&command), "{answer}");
    let (status, shown, _) = run(&["status", "--servers", &plan.address()], b"");
    assert!(status == 0 && shown.contains("joining") && shown.contains(&command), "{shown}");
    run_suggested(suggested);
    server.serving();
    assert_eq!(server.client().call(&["GET", "k"]), bulk("v"));
    assert_eq!(server.client().call(&["APPEND", "k", "w"]), quorate_resp::Frame::Integer(2));
    // The log does not contain the founders' addresses: the new server learns them from the founders.
    eventually("ways to all", || connected(&server) == 3 && connected(cluster.server(0)) == 3);
    // After a restart --join is ignored.
    server.stop();
    let server = plan.start_serving();
    server.has_logged("--join is ignored");
    eventually("ways to all", || connected(&server) == 3);
}

#[test]
fn a_new_server_that_finds_no_cluster_waits_and_says_so() {
    let directory = TempDir::new().unwrap();
    let plan = Plan::joining(4, directory.path(), &format!("127.0.0.1:{}", free_port()));
    let mut server = plan.spawn();
    let command =
        format!("quorate members add 4 127.0.0.1:{} --servers 127.0.0.1:{}", plan.peer_port, plan.port);
    assert_eq!(
        server.ready_line(),
        format!("ready id=4 listen=127.0.0.1:{} waits for: {command}\n", plan.port)
    );
    server.has_logged("cannot connect to the server of --join at 127.0.0.1:");
    assert_eq!(server.info("quorate_standing"), "joining");
    assert_eq!(server.stop().code(), Some(0));
}

#[test]
fn a_new_server_and_a_member_connect_to_each_other() {
    let cluster = Cluster::start(1);
    let directory = TempDir::new().unwrap();
    let plan = Plan::joining(4, directory.path(), &cluster.plans[0].peer_address());
    let joiner = plan.spawn();
    eventually("both links", || {
        let way_back = format!("4=127.0.0.1:{}", plan.peer_port);
        let is_there = cluster.server(0).info("quorate_peer_addresses") == way_back;
        is_there && connected(cluster.server(0)) == 1
    });
    assert_eq!(cluster.server(0).client().call(&["SET", "k", "v"]), ok());
    joiner.kill();
    eventually("its end", || cluster.server(0).info("quorate_peer_addresses").is_empty());
}
