//! `--zone` and `--leader-zone`, for servers with explicit members and for a separate proxy.

use quorate_harness::{Cluster, Server, bulk, eventually, ok, pause, run, text, wait_for, wait_long};
use quorate_resp::Frame;

fn in_zones(zones: [&str; 3], flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::plan(3, flags);
    for (at, zone) in zones.into_iter().enumerate() {
        cluster.plans[at].flags.push(format!("--zone={zone}"));
        cluster.restart(at);
    }
    cluster.serving();
    cluster
}

#[test]
fn clients_see_the_zone_and_status_names_a_zone_that_must_not_fail() {
    let mut cluster = in_zones(["a", "a", "b"], &[]);
    let mut client = cluster.server(2).client();
    assert_eq!(client.info("availability_zone"), "b");
    let Frame::Array(hello) = client.call(&["HELLO", "2"]) else { panic!("no fields") };
    assert!(hello.ends_with(&[bulk("availability_zone"), bulk("b")]), "{hello:?}");
    let servers = cluster.addresses();
    let status = || run(&["status", "--servers", &servers], b"").1;
    let warning = "the loss of zone a would leave no majority, because that zone has 2 of the 3 voters";
    eventually("the warning", || status().contains(warning));
    eventually("a good verdict", || status().contains("Healthy"));

    cluster.take(1).kill();
    cluster.plans[1].flags = vec!["--zone=c".to_owned()];
    cluster.restart(1);
    wait_for("the end of the warning", || {
        Some(status()).filter(|text| text.contains("Healthy") && !text.contains("zone"))
    });
}

#[test]
fn the_leadership_returns_to_its_zone() {
    let mut cluster = in_zones(["a", "b", "c"], &["--leader-zone=b"]);
    if cluster.leader() == 1 {
        cluster.take(1).kill();
        cluster.leader();
        cluster.restart(1);
    }
    wait_long("the leader in zone b", || (cluster.leader() == 1).then_some(()));
}

#[test]
fn a_proxy_leaves_its_zone_only_while_the_server_there_is_down() {
    let mut cluster = in_zones(["a", "b", "c"], &[]);
    let proxy = Server::proxy(&cluster.addresses(), &["--zone=c"]);
    let mut client = proxy.client();
    wait_long("the server in zone c", || (client.info("availability_zone") == "c").then_some(()));
    cluster.take(2).kill();
    assert_eq!(client.call(&["SET", "count", "0"]), ok());
    assert_ne!(client.info("availability_zone"), "c");
    cluster.restart(2);
    let mut count = 0;
    wait_long("the return to zone c", || {
        for _ in 0..20 {
            count += 1;
            assert_eq!(client.call(&["INCR", "count"]), Frame::Integer(count));
            pause();
        }
        (client.info("availability_zone") == "c").then_some(())
    });
    assert_eq!(text(&client.call(&["GET", "count"])), count.to_string());
}
