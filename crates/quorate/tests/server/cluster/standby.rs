//! A learner as a standby in another region, as `docs/guides/zones.md` describes it.

use quorate_harness::{Cluster, Outcome, Plan, Preload, bulk, eventually, ok, run, text};
use quorate_resp::Frame;

use crate::cluster::members::cases::join;

/// The index of the standby.
pub(crate) const STANDBY: usize = 3;

pub(crate) fn with_standby() -> Cluster {
    let mut cluster = Cluster::start(3);
    join(&mut cluster, 4);
    let (address, servers) = (cluster.plans[STANDBY].peer_address(), cluster.addresses());
    for _repeated in 0..2 {
        run(&["members", "add", "4", &address, "--learner", "--servers", &servers], b"")
            .succeeded_with("does not vote");
    }
    cluster.server(STANDBY).serving();
    cluster
}

fn time_ms(cluster: &Cluster) -> i64 {
    let data = cluster.plans[STANDBY].data.display().to_string();
    let (_, shown, _) = run(&["recover", "--data", &data, "--show", "--json"], b"");
    serde_json::from_str::<serde_json::Value>(&shown).unwrap()["time_ms"].as_i64().unwrap()
}

fn now_ms() -> i64 {
    quorate_basis::clock::now_ms().cast_signed()
}

#[test]
fn a_standby_takes_over_with_what_it_has_received_and_says_how_old_that_is() {
    let mut cluster = with_standby();
    let began_ms = now_ms();
    assert_eq!(cluster.server(STANDBY).client().call(&["SET", "received", "1"]), ok());
    assert_eq!(cluster.server(STANDBY).client().call(&["SET", "last", "1"]), ok());
    cluster.take(STANDBY).stop();
    let cut_ms = now_ms();

    // The voters do not need the standby, but the operator learns that it is missing.
    assert_eq!(cluster.server(0).client().call(&["SET", "missed", "1"]), ok());
    let servers = cluster.addresses();
    let status = || run(&["status", "--servers", &servers], b"").1;
    eventually("the warning", || status().contains("the learner 4 does not answer"));
    let refusal = text(&cluster.server(cluster.leader()).client().call(&["MEMBERS", "FINISH-UPGRADE"]));
    assert!(refusal.contains("server 4 is down") && refusal.contains("members remove 4"), "{refusal}");

    (0..3).for_each(|at| cluster.take(at).kill());
    let last_ms = time_ms(&cluster);
    assert!((began_ms - 2_000..cut_ms + 2_000).contains(&last_ms), "{began_ms} {last_ms} {cut_ms}");
    let plan = cluster.plans[STANDBY].clone();
    run(&["recover", "--data", plan.data.to_str().unwrap(), "--yes-lose-data"], b"")
        .succeeded_with("time of the last entry 20");
    let new = Plan { peers: format!("4={}", plan.peer_address()), flags: Vec::new(), ..plan }.start_serving();
    let values = new.client().call(&["MGET", "received", "missed"]);
    assert_eq!(values, Frame::Array(vec![bulk("1"), Frame::Null]));

    // Only fencing keeps the old voters from serving again. They cannot harm the new cluster.
    (0..2).for_each(|at| cluster.restart(at));
    assert_eq!(cluster.server(cluster.leader()).client().call(&["SET", "side", "old"]), ok());
    assert_eq!(new.client().call(&["SET", "side", "new", "NX"]), ok());
}

#[test]
fn a_standby_without_memory_stops_the_growth_of_the_data_until_it_is_gone_needs_preloading() {
    let mut cluster = with_standby();
    cluster.take(STANDBY).kill();
    // The standby's own limit does not count, but the memory of its machine does.
    cluster.plans[STANDBY].flags.push("--memory-max=1MiB".to_owned());
    cluster.restart(STANDBY);
    cluster.server(STANDBY).serving();
    let (mut client, value) = (cluster.server(0).client(), "x".repeat(1 << 20));
    ["a", "b", "c"].into_iter().for_each(|key| assert_eq!(client.call(&["SET", key, &value]), ok()));

    cluster.take(STANDBY).kill();
    let plan = &cluster.plans[STANDBY];
    let meminfo = plan.data.with_extension("meminfo");
    std::fs::write(&meminfo, format!("MemTotal: {} kB\nMemAvailable: {} kB\n", 16 << 20, 100 << 10)).unwrap();
    let standby = plan.start_with(Preload::SmallMachine(&meminfo));
    let servers = cluster.addresses();
    eventually("the refusal", || {
        let is_refused =
            matches!(client.call(&["APPEND", "d", "1"]), Frame::Error(text) if text.starts_with(b"OOM"));
        let said = run(&["status", "--servers", &servers], b"").1;
        is_refused && said.contains("server 4 has nearly no memory left")
    });
    standby.kill();
    eventually("writes", || client.call(&["SET", "e", "1"]) == ok());
}
