//! The processes of a machine behave like one service.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::Stdio;

use quorate_harness::{
    Client, Fleet, Outcome as _, Process, SOON, Server, assert_says, eventually, free_port, host,
    in_namespaces, ok, quorate, succeeds, text, wait_for,
};
use quorate_resp::Frame;
use rustix::process::{Signal, kill_process, test_kill_process};

use super::{Shop, payments};

#[test]
fn two_empty_machines_are_not_ready_while_the_third_may_have_the_data() {
    let mut fleet = Fleet::plan(2);
    fleet.start([1, 2]);
    eventually("the other machine", || {
        fleet.http(1, "/machines").1.contains(&format!("\"name\":\"{}\"", host(2)))
    });
    assert_eq!(fleet.http(1, "/readyz"), (503, "no machine with data has answered yet\n".to_owned()));
    fleet.start([3]);
    eventually("readiness", || fleet.http(1, "/readyz").0 == 200);
}

#[test]
fn the_supervisor_restarts_its_children_and_they_end_with_it() {
    let mut fleet = Fleet::bootstrap(2);
    let shop = Shop::open(fleet.proxy(2, &[]));
    for group in [0, 1] {
        let before = fleet.children(1)[&group];
        kill_process(before, Signal::KILL).unwrap();
        eventually("another process", || fleet.children(1).get(&group).is_some_and(|now| *now != before));
    }
    let lines = [
        "quorate_machine_restarts_total{process=\"proxy\"} 1",
        "quorate_machine_restarts_total{process=\"group 1\"} 1",
        "quorate_machine_proxy_up 1",
        "quorate_keys{group=\"1\"} 1",
        "quorate_keys{group=\"2\"} 1",
        "quorate_proxy_group_serves{group=\"2\"} 1",
    ];
    eventually("all metrics", || {
        let (_, metrics) = fleet.http(1, "/metrics");
        lines.iter().all(|line| metrics.lines().any(|found| found == *line))
    });
    fleet.running[&1].has_logged("[group 2] ");

    // A rolling restart, in which one supervisor is killed instead.
    let children = fleet.children(1);
    fleet.running.remove(&1).unwrap().kill();
    fleet.start([1]);
    for number in [2, 3] {
        assert!(fleet.running.remove(&number).unwrap().stop().success());
        fleet.start([number]);
        assert_eq!(fleet.http(number, "/readyz"), (200, "ready\n".to_owned()));
    }
    let has_ended = |pid: &_| {
        let state =
            std::fs::read_to_string(format!("/proc/{}/stat", rustix::process::Pid::as_raw(Some(*pid))));
        test_kill_process(*pid).is_err() || state.is_ok_and(|state| state.contains(") Z "))
    };
    eventually("the end of the children", || children.values().all(has_ended));
    shop.close();
}

#[test]
fn a_machine_that_restarts_itself_before_its_ready_line_is_written_still_prints_it() {
    let mut fleet = Fleet::plan(1);
    let (output, mut full) = UnixStream::pair().unwrap();
    full.set_nonblocking(true).unwrap();
    while full.write(&[b'\n'; 4_096]).is_ok() {}
    full.set_nonblocking(false).unwrap();
    let mut serve = quorate();
    serve.args(["serve", "--config"]).arg(fleet.write_settings(1));
    let machine = Process::spawn_as(serve.stdout(OwnedFd::from(full)).stderr(Stdio::piped()));
    machine.has_logged("this machine is ready");
    fleet.start([2, 3]);
    fleet.succeeds(1, "machines bootstrap");
    machine.has_logged("this server restarts");

    output.set_read_timeout(Some(SOON)).unwrap();
    let line = BufReader::new(output).lines().map_while(Result::ok).find(|line| !line.is_empty());
    assert!(line.is_some_and(|line| line.starts_with("ready id=")), "{}", machine.log());
}

#[test]
fn a_frozen_proxy_is_a_problem_and_no_sentinel_port_names_it() {
    let (mut fleet, sentinel) = (Fleet::plan(2), free_port());
    fleet.settings = format!("sentinel-listen = \"{{host}}:{sentinel}\"\n");
    let fleet = fleet.founded();
    let master = |number: usize| {
        let mut client = Client::of(TcpStream::connect((host(number), sentinel)).unwrap());
        let Frame::Array(address) = client.call(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster"]) else {
            return None;
        };
        (1..=3).find(|number| host(*number) == text(&address[0]))
    };
    let named = wait_for("a master", || master(1));
    let proxy = fleet.children(named)[&0];
    kill_process(proxy, Signal::STOP).unwrap();
    eventually("another master", || (1..=3).all(|number| master(number).is_some_and(|it| it != named)));
    let status = fleet.says(named % 3 + 1, "status", "proxy-down");
    assert!(
        status.starts_with("Degraded") && status.contains(&format!("The proxy at {}", host(named))),
        "{status}"
    );
    assert_eq!(fleet.http(named, "/readyz"), (503, "the proxy does not answer\n".to_owned()));
    assert!(fleet.http(named, "/metrics").1.contains("quorate_machine_proxy_up 0"));
    kill_process(proxy, Signal::CONT).unwrap();
    fleet.says(1, "status", "Healthy: all 2 groups.");
}

#[test]
fn a_full_group_is_named_and_all_its_servers_get_a_new_limit() {
    let fleet = Fleet::bootstrap(2);
    assert_eq!(fleet.succeeds(1, "config set maxmemory 1 --group 2").lines().count(), 3);
    let mut client = fleet.client(1);
    let refusal =
        wait_for("the limit", || Some(text(&client.call(&["SET", "a", "1"]))).filter(|reply| reply != "OK"));
    assert!(refusal.starts_with("OOM ") && refusal.ends_with("(in group 2)"), "{refusal}");
    assert_eq!(client.call(&["SET", "b", "1"]), ok());
    assert_eq!(fleet.succeeds(1, "config set maxmemory 1gb").lines().count(), 6);
    eventually("the new limit", || client.call(&["SET", "a", "1"]) == ok());
}

#[test]
fn the_tools_of_an_installed_machine_need_no_paths() {
    let fleet = Fleet::plan(1);
    fleet.write_settings(1);
    fleet.run(1, "put a 1 --timeout 1s").failed_with("`quorate machines bootstrap`");
    let fleet = fleet.founded();
    assert_says(&fleet.succeeds(1, "certs client shop --out shop"), &["expires in 365 days"]);
    let authority = |path: &str| std::fs::read(fleet.path(path)).unwrap();
    assert_eq!(authority("shop/ca.crt"), authority("etc/ca.crt"));
    let password = fleet.succeeds(1, "users passwd");
    assert_eq!(fleet.client(2).call(&["AUTH", "admin", password.lines().next().unwrap()]), ok());
    let (_, report) = fleet.run(1, "serve --check");
    for name in ["machine ports ", "ports         "] {
        assert_says(&report, &[&format!("\n{name} not tested, because the server runs")]);
    }
}

#[test]
fn the_proxy_enforces_tls_and_client_certificates() {
    let mut fleet = Fleet::plan(2);
    let other = fleet.path("other.key").display().to_string();
    let client = fleet.path("client").display().to_string();
    succeeds(&["certs", "init", &other]);
    succeeds(&["certs", "client", "shop", "--cluster-key", &other, "--out", &client]);
    let password = fleet.path("etc/admin-password");
    fleet.settings = format!("client-ca = \"{client}/ca.crt\"\nadmin-password-file = {password:?}\n");
    let fleet = fleet.founded();
    assert!(text(&fleet.client(1).call(&["PING"])).contains("only encrypted connections"));
    let elsewhere = format!("--servers {}:{} --ca etc/ca.crt --timeout 1s", host(1), fleet.ports[0]);
    for command in ["put a 1", "status", "backup --out backup"] {
        fleet.run(1, &format!("{command} {elsewhere}")).failed_with("QUORATE_CERT");
    }
    fleet.succeeds(1, "certs client own --cluster-key etc/cluster.key --out own");
    assert_eq!(
        fleet.run(1, "put a 1 --cert own --timeout 1s").0,
        1,
        "--client-ca does not name its authority"
    );
    fleet.succeeds(1, &format!("put a 1 --cert {client}"));
    assert_eq!(fleet.succeeds(2, &format!("get a --cert {client} --ca etc/ca.crt")).trim(), "1");
}

/// The proxy reaches the servers through a loopback address, as with Debian's line for the host name.
#[test]
fn the_clients_of_a_proxy_that_other_machines_can_reach_are_not_local_needs_namespaces() {
    in_namespaces(|| {
        let fleet = Fleet::plan(2);
        let [listen, peer, _] = fleet.ports;
        let mut command = quorate();
        command.args(["serve", "--id", "1", "--groups", "2", "--peers", &format!("1=127.0.0.1:{peer}")]);
        let mut machine = fleet
            .spawn(command.args(["--listen", &format!("0.0.0.0:{listen}"), "--data"]).arg(fleet.data(1)));
        machine.ready_line();
        let reply = text(&machine.client().call(&["SET", "a", "1"]));
        assert!(reply.starts_with("NOAUTH"), "{reply}");
    });
}

/// The processes of one machine as `quorate@.service` and `quorate-proxy.service` run them.
fn separate_units(fleet: &Fleet, number: usize) -> Vec<Server> {
    let file = fleet.path(&format!("etc/{number}.toml"));
    let serve = |group: &str| fleet.spawn(quorate().args(["serve", "--group", group, "--config"]).arg(&file));
    let servers: Vec<String> = (1..=3).map(|number| format!("{}:{}", host(number), fleet.ports[0])).collect();
    let proxy = ["proxy", "--groups", "2", "--servers", &servers.join(","), "--listen", &servers[number - 1]];
    vec![serve("1"), serve("2"), fleet.spawn(quorate().args(proxy))]
}

#[test]
fn a_setting_decides_the_number_of_threads_of_the_proxy() {
    let mut fleet = Fleet::plan(2);
    "proxy-threads = 5\n".clone_into(&mut fleet.settings);
    let fleet = fleet.founded();
    assert_eq!(text(&fleet.client(1).call(&["PING"])), "PONG");
    let tasks = std::fs::read_dir(format!("/proc/{}/task", fleet.children(1)[&0].as_raw_nonzero())).unwrap();
    let names = tasks.filter_map(|task| std::fs::read_to_string(task.unwrap().path().join("comm")).ok());
    // The main thread serves clients too.
    assert_eq!(names.filter(|name| name == "clients\n").count(), 4);
    for wrong in [0, 65] {
        let (code, said) = fleet.run(1, &format!("serve --check --proxy-threads {wrong}"));
        assert!(code == 2 && said.contains("1..=64"), "{said}");
    }
}

#[test]
fn an_installation_changes_to_the_service_and_back_one_machine_at_a_time() {
    let mut fleet = Fleet::plan(2);
    let peers: Vec<String> = (1..=3).map(|id| format!("{id}={}:{}", host(id), fleet.ports[1])).collect();
    for number in 1..=3 {
        let file = fleet.write_settings(number);
        let text = std::fs::read_to_string(&file).unwrap().replace("machines =", "# machines =");
        std::fs::write(file, format!("{text}id = {number}\npeers = \"{}\"\n", peers.join(","))).unwrap();
    }
    let status = format!("status --groups 2 --servers {0}:{1},{2}:{1}", host(1), fleet.ports[0], host(2));
    let mut units: Vec<Vec<Server>> = (1..=3).map(|number| separate_units(&fleet, number)).collect();
    fleet.says(1, &status, "Healthy: all 2 groups.");
    let shop = Shop::open(fleet.proxy(1, &[]));
    wait_for("the map", || {
        text(&shop.proxy.client().call(&["GROUP", "MAP"])).matches("127.0.1.3").nth(3).map(drop)
    });

    let variables = "QUORATE_SERVERS=127.0.1.1,host4\nQUORATE_PROXY_WAIT=1s\nQUORATE_PROXY_THREADS=4\n";
    std::fs::write(fleet.path("etc/proxy.env"), variables).unwrap();
    let (_, said) = fleet.run(1, "serve --check");
    assert!(
        said.contains("write machines = \"127.0.1.1, host4\"")
            && said.contains("write proxy-threads = 4")
            && said.contains("QUORATE_PROXY_WAIT is not read"),
        "{said}"
    );
    let (code, said) = fleet.run(1, "serve");
    assert!(code == 1 && said.contains("such as quorate@1"), "{said}");

    for (number, units) in (1..).zip(units.drain(..)) {
        units.into_iter().for_each(|unit| assert!(unit.stop().success()));
        let mut machine = fleet.spawn(&mut fleet.command(number, "serve"));
        machine.ready_line();
        fleet.running.insert(number, machine);
        shop.goes_on();
    }
    assert_eq!(fleet.says(1, "machines list", "Healthy").matches(" up ").count(), 3);
    for number in 1..=3 {
        assert!(fleet.running.remove(&number).unwrap().stop().success());
        units.push(separate_units(&fleet, number));
        fleet.says(1, &status, "Healthy: all 2 groups.");
    }
    let paid = shop.close().to_string();
    // `status` knows nothing of a separate proxy that it was not given.
    let proxy = wait_for("the last proxy", || TcpStream::connect((host(3), fleet.ports[0])).ok());
    assert_eq!(payments(&mut Client::of(proxy)), [paid.clone(), paid]);
}

/// The supervisor cannot see groups that have moved to machines with separate units.
#[test]
fn a_machine_with_data_does_not_create_a_group_that_it_lacks() {
    let fleet = Fleet::plan(2);
    let [listen, peer, _] = fleet.ports.map(|port| format!("{}:{port}", host(1)));
    let settings = format!("--id 1 --groups 2 --data data-1 --listen {listen} --peers 1={peer}");
    let serve = |more: &str| {
        let mut command = quorate();
        command.args(format!("serve {settings}{more}").split(' ')).current_dir(fleet.path(""));
        let mut process = fleet.spawn(&mut command);
        process.ready_line();
        process
    };
    let unit = serve(" --group 1");
    fleet.succeeds(1, &format!("put b 1 --groups 2 --group 1 --servers {listen}"));
    assert!(unit.stop().success());
    let _machine = serve("");
    assert_eq!(text(&fleet.client(1).call(&["GET", "b"])), "1");
    assert!(!fleet.data(1).join("group-2").exists());
}

#[test]
fn a_tool_sends_the_password_of_the_machine_only_with_tls() {
    let mut fleet = Fleet::plan(1);
    fleet.settings = format!("admin-password-file = {:?}\n", fleet.path("etc/admin-password"));
    let fleet = fleet.founded();
    fleet.succeeds(1, "put a 1");
    std::fs::remove_file(fleet.path("etc/ca.crt")).unwrap();
    let (code, said) = fleet.run(1, "put a 1");
    assert!(code != 0 && said.contains("NOAUTH"), "{said}");
}

#[test]
fn init_replaces_no_key_and_writes_settings_that_pass_the_check() {
    let fleet = Fleet::plan(4);
    let (code, said) = fleet.run(1, "init host1 host2 --out etc");
    assert!(code == 1 && said.contains("cluster.key exists, so nothing was written"), "{said}");
    assert_eq!(fleet.run(1, "init host1:7379 --out other").0, 2);
    fleet.write_settings(1);
    assert!(
        fleet.run(1, "serve --check").1.contains("machine        ok: this is 127.0.1.1, with the node id ")
    );
    let (code, said) = fleet.run(1, "machines list");
    assert!(code == 1 && said.contains("no machine answers"), "{said}");
}

#[test]
fn the_proxy_of_a_machine_splits_commands_with_the_line_that_init_has_commented_out() {
    let mut fleet = Fleet::plan(2);
    let written = std::fs::read_to_string(fleet.path("etc/quorate.toml")).unwrap();
    let line = written.lines().find(|line| line.starts_with("# parallel-groups")).unwrap();
    fleet.settings = format!("{}\n", line.trim_start_matches("# "));
    let fleet = fleet.founded();
    let mut client = fleet.client(1);
    assert_eq!(client.call(&["MSET", "a", "1", "b", "2", "d", "3"]), ok());
    assert_eq!(client.call(&["DEL", "a", "b", "d"]), Frame::Integer(3));
}
