//! What the supervisors know reaches the operator, in the operator's words.

use std::collections::BTreeMap;
use std::net::TcpStream;

use quorate::with_host_names;
use quorate_harness::{
    Client, Cluster, Dialogue, Fleet, Outcome, assert_says, eventually, free_ports, host, ok, succeeds, text,
    wait_for,
};
use quorate_resp::Frame;
use quorate_supervisor::protocol::MachineReport;
use quorate_supervisor::view::View;
use rustix::process::Signal;
use serde_json::{Value, json};

/// `status` as it runs on a computer without the cluster key, which knows only the port for clients.
fn from_afar(fleet: &Fleet) -> String {
    format!("status --servers {}:{}", host(1), fleet.ports[0])
}

fn json(fleet: &Fleet, line: &str, code: i32) -> Value {
    let output = fleet.command(1, &format!("{line} --json")).output().unwrap();
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

/// Whether a value has the type of a field.
type Type = fn(&Value) -> bool;

#[track_caller]
fn has_fields(object: &Value, fields: &[(&str, Type)]) {
    for (names, has_type) in fields {
        names.split(' ').for_each(|name| assert!(object.get(name).is_some_and(has_type), "{name}: {object}"));
    }
}

/// The fields for one group.
#[track_caller]
fn has_fields_of_group(group: &Value) {
    has_fields(group, &[("serving", Value::is_boolean), ("verdict", Value::is_string)]);
    let servers = group["servers"].as_array().unwrap();
    assert!(!servers.is_empty(), "{group}");
    for server in servers {
        has_fields(server, &[("server", Value::is_string)]);
        if !server["error"].is_string() {
            let names = "raft_id raft_role raft_leader used_memory quorate_problems quorate_archive_age_ms";
            has_fields(&server["info"], &[(names, Value::is_string)]);
        }
    }
}

/// Checks the exit codes and the fields. `code` is the exit code of `status`.
#[track_caller]
fn keeps_its_interface(fleet: &Fleet, groups: usize, code: i32) {
    let status = json(fleet, "status", code);
    assert_eq!((fleet.run(1, "status").0, &status["serving"]), (code, &Value::Bool(code == 0)));
    if groups == 1 {
        has_fields_of_group(&status);
    } else {
        has_fields(&status, &[("verdict", Value::is_string), ("notes machines", Value::is_array)]);
        assert_eq!(status["groups"].as_array().unwrap().len(), groups);
        status["groups"].as_array().unwrap().iter().for_each(has_fields_of_group);
        has_fields(
            &status["machines"][0],
            &[
                ("address", Value::is_string),
                ("up proxy", Value::is_boolean),
                ("groups leads", Value::is_array),
                ("memory_bytes memory_bytes_max commands_per_s", Value::is_u64),
            ],
        );
    }
    let list = json(fleet, "machines list", 0);
    has_fields(&list, &[("verdict", Value::is_string), ("notes", Value::is_array)]);
    assert!(list["notes"].as_array().unwrap().iter().all(Value::is_string), "{list}");
    has_fields(
        &list["machines"][0],
        &[
            ("name state version", Value::is_string),
            ("id memory_bytes memory_bytes_max", Value::is_u64),
            ("groups leads", Value::is_array),
            ("zone", Value::is_null),
        ],
    );
}

/// Checks `status` while one machine is down, and while all machines are down.
#[track_caller]
fn keeps_its_interface_during_failures(mut fleet: Fleet, groups: usize) {
    fleet.kill(3);
    eventually("a leader in each group", || fleet.run(1, "status").0 == 0);
    keeps_its_interface(&fleet, groups, 0);
    [1, 2].into_iter().for_each(|number| fleet.kill(number));
    assert_eq!(json(&fleet, "status", 1)["serving"], false);
    fleet.run(1, "machines list --json").failed_with("no machine answers");
}

#[test]
fn a_forgotten_bootstrap_and_a_frozen_supervisor_show_on_the_port_for_clients_and_in_the_log() {
    let mut fleet = Fleet::plan(2);
    fleet.start([1, 2, 3]);
    let remote = format!("{} --groups 2", from_afar(&fleet));
    for line in ["status", &remote] {
        let status = fleet.says(1, line, "`quorate machines bootstrap`");
        assert!(status.starts_with("Not serving: the cluster has not been created yet."), "{status}");
        assert!(status.lines().count() <= 12 && !status.contains("Start the servers"), "{status}");
    }
    keeps_its_interface(&fleet, 2, 1);
    fleet.running[&1].has_logged("`quorate machines bootstrap`");
    fleet.succeeds(1, "machines bootstrap");
    keeps_its_interface(&fleet, 2, 0);
    fleet.running[&1].has_logged("solved: not-created");

    // Both leaders are on the machine whose supervisor freezes, so no other supervisor hears a leader.
    let id = json(&fleet, "machines list", 0)["machines"][1]["id"].to_string();
    for group in [1, 2] {
        fleet.succeeds(1, &format!("members transfer {id} --group {group}"));
    }
    fleet.running[&2].signal(Signal::STOP);
    let problem = "supervisor-silent: The supervisor of 127.0.1.2 does not answer";
    for line in [&remote, "machines list"] {
        let said = fleet.says(1, line, problem);
        assert!(said.starts_with("Degraded") && said.matches(problem).count() == 1, "{said}");
    }
    eventually("the problem in the console", || fleet.http(1, "/machines").1.contains(problem));
    fleet.running[&3].has_logged(problem);
    fleet.running[&2].signal(Signal::CONT);
    fleet.running[&3].has_logged("solved: supervisor-silent");
    fleet.says(1, &remote, "Healthy: all 2 groups.");
    keeps_its_interface_during_failures(fleet, 2);
}

#[test]
fn one_group_has_the_same_diagnosis_and_its_servers_speak_of_machines() {
    let mut fleet = Fleet::plan(1);
    fleet.start([1, 2, 3]);
    fleet.says(1, "status", "`quorate machines bootstrap`");
    keeps_its_interface(&fleet, 1, 1);
    fleet.succeeds(1, "machines bootstrap --copies 2");
    let status = fleet.says(1, "status", "few-copies");
    assert!(status.starts_with("Degraded: the cluster serves, but has too few copies."), "{status}");
    fleet.succeeds(1, "machines balance --yes");
    fleet.says(1, &from_afar(&fleet), "Healthy: 3 of 3 servers are up, 1 may fail.");

    keeps_its_interface(&fleet, 1, 0);

    // These permissions are enough.
    let user = ["ACL", "SETUSER", "watcher", "on", "nopass", "+info", "+dbsize", "+members|list"];
    assert_eq!(fleet.client(1).call(&user), ok());
    fleet.wipe(3);
    fleet.start([3]);
    let advice = "`quorate machines rebuild 127.0.1.3`";
    fleet.says(1, &format!("{} --user watcher", from_afar(&fleet)), advice);
    eventually("the server's own advice", || {
        let info = text(&fleet.client(1).call(&["INFO"]));
        info.contains("servers-missing:127.0.1.3 takes no part") && info.contains(advice)
    });
    assert!(!fleet.logs().contains("quorate members"), "{}", fleet.logs());

    let (code, said) = fleet.run(1, "serve --groups 4");
    assert!(
        code != 0 && said.contains("set --groups 1 again") && !said.contains("another directory"),
        "{said}"
    );
    keeps_its_interface_during_failures(fleet, 1);
}

#[test]
fn the_proxy_of_a_machine_avoids_retired_clusters_and_sends_clients_away_when_the_machine_is_removed() {
    let (mut fleet, port) = (Fleet::plan(2), free_ports([0, 10, 20]));
    fleet.settings = format!("cluster-listen = \"{{host}}:{port}\"\n");
    let fleet = fleet.founded();
    uses_only_the_clusters_that_its_supervisor_allows(&fleet);

    let node = |number| Client::of(TcpStream::connect((host(number), port + 10)).unwrap());
    let is_node = || text(&node(1).call(&["CLUSTER", "NODES"])).contains(&host(3));
    let mut client = node(3);
    eventually("the node", is_node);
    assert_eq!(client.call(&["SET", "b", "1"]), ok());
    fleet.succeeds(1, "machines remove #3 --copies 2 --yes");
    eventually("the end of the node", || !is_node() && client.try_call(&["PING"]).is_none());
    assert_eq!(text(&fleet.client(3).call(&["GET", "b"])), "1", "other clients are still served");
}

/// Takes the place of the supervisor of machine 4, while the servers of a retired cluster still answer.
fn uses_only_the_clusters_that_its_supervisor_allows(fleet: &Fleet) {
    let retired = wait_for("the map", || {
        let map: Value = serde_json::from_str(&text(&fleet.client(1).call(&["GROUP", "MAP"]))).unwrap();
        map["groups"]["1"]["cluster"].as_str().map(str::to_owned)
    });
    fleet.write_settings(4);
    let assignment = json!({ "group": 0, "id": 4, "name": host(4) });
    let mut proxy = Dialogue::start(&mut fleet.command(4, &format!("serve --assignment {assignment}")));
    let mut tell = |map: Value| {
        proxy.say(&map.to_string());
        serde_json::from_str::<Value>(&proxy.line()).unwrap()
    };
    // The map does not locate group 2, so the proxy looks for that group by itself.
    let report = wait_for("group 2", || {
        Some(tell(json!({ "retired": { &retired: 1 } }))).filter(|report| report["serving"][1] == true)
    });
    assert_eq!((&report["serving"][0], &report["is_outdated"]), (&json!(false), &json!(false)));
    let map: Value = serde_json::from_str(&text(&fleet.client(4).call(&["GROUP", "MAP"]))).unwrap();
    assert_eq!((&map["groups"]["1"], &map["unlocated"]["1"]), (&Value::Null, &Value::Null), "{map}");
    assert_eq!(map["retired"], json!({ &retired: 1 }));
    assert_eq!(tell(json!({ "groups": { "2": { "cluster": "other" } } }))["is_outdated"], true);
}

#[test]
fn a_name_without_an_address_is_reported_before_the_first_start() {
    // This name is invalid, so no name server is asked.
    let (fleet, typo) = (Fleet::plan(1), "host2..example");
    assert_says(&fleet.succeeds(1, &format!("init #1 {typo} --out other")), &["warning", typo, "no address"]);
    fleet.write_settings(1);
    let (code, said) = fleet.run(1, &format!("serve --check --machines 127.0.1.1,{typo}"));
    assert!(code == 1 && said.contains(&format!("FAILED: the name '{typo}' has no address")), "{said}");
}

#[test]
fn a_server_reports_no_problem_of_the_past_before_it_has_applied_its_log() {
    let mut cluster = Cluster::plan(2, &[]);
    (0..2).for_each(|at| cluster.restart(at));
    (0..2).for_each(|at| cluster.server(at).serving());
    cluster.server(0).serving_at_newest_level();
    let mut client = cluster.server(0).client();
    let session = text(&client.call(&["SESSION", "OPEN"]));
    assert_eq!(client.call(&["SESSION", "USE", &session, "1", "0"]), ok());
    assert!(matches!(client.call(&["IMPORT", "MOVE", "BEGIN", "7", "test", "source", "2"]), Frame::Array(_)));
    cluster.server(0).has_problem("import-open", "");
    succeeds(&["snapshot", "--servers", &cluster.server(0).address()]);
    cluster.server(0).client().call(&["IMPORT", "MOVE", "CHANGE", "7", "7", "copying", "end", "0"]);
    eventually("the end of the import", || cluster.server(0).info("quorate_problems").is_empty());
    // Without the other server, this server cannot learn that the rest of its log is committed.
    cluster.kill_all();
    let server = cluster.plans[0].start();
    let problems =
        wait_for("the problems", || Some(server.info("quorate_problems")).filter(|it| it.contains("no-")));
    assert_eq!((&*problems, &*server.info("quorate_moves")), ("no-majority", "source=copying"));
}

#[test]
fn two_supervisors_that_do_not_hear_each_other_are_a_problem() {
    let machine = |id: u64, heard: &[u64], uptime_s| MachineReport {
        id,
        address: format!("host{id}:7380"),
        neighbours: heard.iter().map(|id| format!("host{id}:7380")).collect(),
        uptime_s,
        ..MachineReport::default()
    };
    let problems = |uptime_s| {
        View::new(1, vec![machine(1, &[2, 3], 60), machine(2, &[1], 60), machine(3, &[1], uptime_s)])
            .problems()
    };
    assert_says(&problems(60).concat(), &["supervisors-apart: The supervisors at host2:7380 and host3:7380"]);
    assert!(!problems(1).concat().contains("supervisors-apart"), "a machine that has just started");
}

#[test]
fn only_known_node_ids_become_host_names() {
    let names: BTreeMap<u64, String> = (1..=3).map(|id| (id, format!("host{id}"))).collect();
    for (text, expected) in [
        ("Server 1 runs, but the leader, server 2, does not", "host1 runs, but the leader, host2, does not"),
        ("2 voters (servers 1, 2 and 3). Add", "2 voters (host1, host2 and host3). Add"),
        ("server 1 and server 3: the learner 2", "host1 and host3: the learner host2"),
        (
            "server 9, server 1.5, all servers and 2 more, server",
            "server 9, server 1.5, all servers and 2 more, server",
        ),
    ] {
        assert_eq!(with_host_names(text, &names), expected);
    }
}
