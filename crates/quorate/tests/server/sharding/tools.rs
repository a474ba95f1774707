//! Operators see the groups of a sharded cluster as one cluster.

use std::fs;

use quorate_basis::clock::now_ms;
use quorate_basis::wording::utc;
use quorate_harness::{
    Machines, Outcome, Plan, Server, ask, assert_says, eventually, free_port, port_for, quorate, run,
    succeeds, wait_for,
};

use super::answers;
use crate::backup::archive::{Keeper, history};

/// A new cluster of two groups from this backup.
fn restored(backup: &str) -> Machines {
    let mut machines = Machines::plan(1, 2, &[]);
    succeeds(&["restore", "--from", backup, "--data", &machines.path("1"), "--id", "1"]);
    (1..=2).for_each(|group| machines.start_group(group));
    machines
}

#[test]
fn status_the_page_and_metrics_have_one_verdict() {
    let (mut machines, http) = (Machines::start(1, 2, &["--http-listen", "{port}"]), free_port());
    let proxy = machines.proxy_of(0, &["--http-listen", &format!("127.0.0.1:{http}")]);
    let console = machines.plans[0].flags[3].rsplit(':').next().unwrap().parse::<u16>().unwrap() + 20;
    answers(&mut proxy.client(), &[("acl setuser shop on >secret +get", "+OK")]);
    // The proxy says how many groups there are.
    let status = || run(&["status", "--servers", &proxy.address()], b"");
    let said =
        wait_for("health", || Some(status().1).filter(|said| said.starts_with("Healthy: all 2 groups.\n\n")));
    assert!(said.contains("\nMACHINE ") && said.contains("\n\nGroup 1: Healthy"), "{said}");
    let page = ask(http, "/").1;
    assert_says(&page, &[">Healthy: all 2 groups.<", &format!("href=\"http://127.0.0.1:{console}/\"")]);
    assert!(ask(console, "/metrics").1.contains("\nquorate_leader{group=\"2\"} 1\n"));
    assert!(ask(console, "/data?SERVERS").1.contains("group 2 of 2"));

    answers(&mut machines.groups[0][0].client(), &[("acl deluser shop", ":1")]);
    let said = status().1;
    assert!(
        said.starts_with(
            "Degraded: the groups have different users.\nThese users differ between the groups: shop."
        ),
        "{said}"
    );

    machines.kill_group(2);
    eventually("the page", || ask(http, "/").1.contains(">Not serving: group 2 of 2.<"));
    assert!(ask(http, "/metrics").1.contains("quorate_proxy_group_serves{group=\"2\"} 0\n"));
    assert_eq!(ask(http, "/readyz").0, 200, "group 1 serves");
    let (code, json) = machines.run(&["status", "--json"]);
    let json: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert!(
        code == 1 && json["verdict"] == "Not serving: group 2 of 2." && json["groups"][0]["serving"] == true,
        "{json}"
    );
}

#[test]
fn one_command_backs_up_all_groups_and_one_restores_them() {
    let machines = Machines::start(1, 2, &[]);
    let proxy = machines.proxy_of(0, &[]);
    answers(
        &mut proxy.client(),
        &[("set a 1", "+OK"), ("set b 2", "+OK"), ("select 1", "+OK"), ("set b 3", "+OK")],
    );
    let (backup, series) = (machines.path("backup.snap"), machines.path("series"));
    succeeds(&["backup", "--out", &backup, "--servers", &machines.addresses()]);
    assert!(run(&["verify", &backup], b"").1.contains("state of group 2 of 2 at"));
    fs::create_dir(&series).unwrap();
    let said = machines.succeeds(&["backup", "--to", &series, "--keep", "1"]);
    let of_series = said.lines().next().unwrap().replace("/group-1/", "/");
    for backup in [&backup, &of_series] {
        let copy = restored(backup);
        answers(
            &mut copy.proxy(&[]).client(),
            &[("get a", "$1 1"), ("get b", "$1 2"), ("select 1", "+OK"), ("get b", "$1 3")],
        );
    }
    fs::copy(machines.path("group-1/backup.snap"), machines.path("group-2/backup.snap")).unwrap();
    run(&["restore", "--from", &backup, "--data", &machines.path("new"), "--id", "1"], b"")
        .failed_with("not of group 2 of 2");
}

#[test]
fn all_groups_go_back_to_one_second() {
    let machines = Machines::start(1, 2, &[]);
    let (proxy, archive, backup) =
        (machines.proxy(&[]), machines.path("archive"), machines.path("then.snap"));
    fs::create_dir(&archive).unwrap();
    let flags = ["--groups", "2", "--servers", &machines.addresses(), "--to", &archive];
    let _keeper = Keeper::start_as(&mut quorate(), machines.directory.path(), &flags);
    let mut client = proxy.client();
    answers(&mut client, &[("set a 1", "+OK"), ("set b 2 ex 1000", "+OK")]);
    let point_ms = (now_ms() / 1_000 + 1) * 1_000;
    eventually("the next second", || now_ms() > point_ms + 200);
    answers(
        &mut client,
        &[("flushall", "+OK"), ("set d 3", "+OK"), ("set {d}2 3", "+OK"), ("set x 3", "+OK")],
    );
    eventually("both archives", || {
        history(&archive, &["--command", "FLUSHALL"]).matches("FLUSHALL").count() == 2
    });

    let at = utc(point_ms);
    machines.succeeds(&["restore", "--from", &archive, "--at", &at, "--out", &backup]);
    let copy = restored(&backup);
    answers(&mut copy.proxy(&[]).client(), &[("get a", "$1 1"), ("get b", "$1 2"), ("dbsize", ":2")]);
    machines.succeeds(&["restore", "--from", &archive, "--at", &at, "--only", "*", "--delete", "--yes"]);
    answers(&mut client, &[("get a", "$1 1"), ("get b", "$1 2"), ("dbsize", ":2")]);
    assert!(
        machines
            .run(&["restore", "--from", &archive, "--before", "5.1", "--out", &backup])
            .1
            .contains("add --group")
    );
    assert!(run(&["verify", &archive], b"").1.contains("group 2:\n"));
}

/// As from three machines to six.
#[test]
fn a_group_moves_to_another_machine_while_it_serves() {
    let mut machines = Machines::start(1, 2, &[]);
    let old = machines.plans[0].clone();
    let (port, peer_port, data) = (port_for(2), port_for(2), machines.directory.path().join("4"));
    let new = Plan { id: 4, port, peer_port, peers: String::new(), data, flags: Vec::new() };
    let (known, own) = (old.peer_address(), new.peer_address());
    machines.plans.push(new.with_flags(&["--groups", "2", "--join", &known, "--peer-listen", &own]));
    let proxy = Server::proxy(&machines.addresses(), &["--groups", "2"]);
    let mut client = proxy.client();
    answers(&mut client, &[("incr a", ":1"), ("incr b", ":1")]);

    let (_new, address) = (machines.server(1, 2), format!("127.0.0.1:{}", peer_port + 20));
    wait_for("the leader to know the new server", || {
        machines.run(&["members", "list", "--group", "2"]).1.contains(&address).then_some(())
    });
    machines.succeeds(&["members", "replace", "1", "4", &address, "--group", "2"]);
    machines.kill_group(2);
    answers(&mut client, &[("incr a", ":2"), ("incr b", ":2")]);
    let said = wait_for("health", || {
        Some(machines.run(&["status"]).1).filter(|said| said.starts_with("Healthy: all 2 groups."))
    });
    assert!(!said.contains("refused"), "{said}");
}
