//! What stops people who set up or look after a cluster: settings and files as they write them, and a status
//! that misleads.

use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use quorate_harness::{
    Client, Cluster, Outcome, Plan, Server, ask, assert_says, binary, eventually, free_port, ok, quorate,
    run, succeeds, text, wait_closely,
};
use quorate_resp::Frame;
use rustix::process::Signal;
use tempfile::TempDir;

/// A text as editors on Windows save it: with a byte order mark.
fn as_utf_8(text: &str) -> Vec<u8> {
    [&b"\xef\xbb\xbf"[..], text.replace('\n', "\r\n").as_bytes()].concat()
}

fn as_utf_16(text: &str) -> Vec<u8> {
    let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

fn path(directory: &Path, name: &str, content: &[u8]) -> String {
    let path = directory.join(name);
    std::fs::write(&path, content).unwrap();
    path.display().to_string()
}

/// What `serve` prints with these flags.
fn serve(flags: &[&str]) -> String {
    let output = quorate().arg("serve").args(flags).output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

#[test]
fn the_console_and_the_metrics_need_no_tls_on_the_same_machine() {
    let directory = TempDir::new().unwrap();
    let port = free_port();
    let mut plan = Plan::alone(&directory.path().join("data"));
    plan.flags = vec!["--http-listen".to_owned(), format!("127.0.0.1:{port}"), "--require-tls".to_owned()];
    let server = plan.start();
    eventually("a leader", || ask(port, "/readyz").0 == 200);
    assert!(ask(port, "/metrics").1.contains("quorate_leader 1"));
    assert!(ask(port, "/").1.contains("<title>Quorate</title>"));
    assert_eq!(ask(port, "/data?SERVERS").0, 200);
    drop(server);

    // With --client-ca, only a certificate gives access to names of keys. The metrics contain none.
    let state = path(directory.path(), "cluster.key", b"");
    std::fs::remove_file(&state).unwrap();
    succeeds(&["certs", "init", &state]);
    let authority = run(&["certs", "ca", "--cluster-key", &state], b"").1;
    let authority = path(directory.path(), "ca.crt", authority.as_bytes());
    plan.flags.extend(["--client-ca".to_owned(), authority]);
    let _server = plan.start();
    eventually("a leader", || ask(port, "/metrics").1.contains("quorate_leader 1"));
    let (status, why) = ask(port, "/data?SERVERS");
    assert!(status == 403 && why.contains("--client-ca") && why.contains("https://"), "{why}");
}

#[test]
fn files_work_as_windows_saves_them() {
    let directory = TempDir::new().unwrap();
    let here = directory.path();
    let key = here.join("cluster.key").display().to_string();
    succeeds(&["certs", "init", &key]);
    let key = std::fs::read_to_string(&key).unwrap();
    let plan = Plan::alone(&here.join("data"));
    for encode in [as_utf_8, as_utf_16] {
        let (key, password) = (path(here, "key", &encode(&key)), path(here, "password", &encode("sécret\n")));
        let settings = format!(
            "id = 1\ndata = '{}'\nlisten = '127.0.0.1:{}'\npeers = '{}'\ncluster-key = '{key}'\nadmin-password-file = '{password}'\n",
            plan.data.display(),
            plan.port,
            plan.peers
        );
        let settings = path(here, "quorate.toml", &encode(&settings));
        let mut server = Server::spawn(quorate().args(["serve", "--config", &settings]), plan.port);
        server.ready(1);
        eventually("the user", || server.client().call(&["AUTH", "admin", "sécret"]) == ok());
        let authority = run(&["certs", "ca", "--cluster-key", &key], b"").1;
        let authority = path(here, "ca.crt", &encode(&authority));
        let target = ["--servers", &plan.address(), "--ca", &authority];
        let login = ["--user", "admin", "--password-file", &password];
        let (code, out, err) = run(&[&["put", "k", "v"], &target[..], &login].concat(), b"");
        assert_eq!((code, &*out), (0, "OK\n"), "{err}");
    }
    let half = path(here, "half.key", &key.as_bytes()[..700]);
    run(&["certs", "ca", "--cluster-key", &half], b"")
        .failed_with("half.key: the end of the file is missing: copy it again");
}

#[test]
fn a_check_finds_settings_that_do_not_work() {
    let directory = TempDir::new().unwrap();
    let plan = Plan::alone(&directory.path().join("data"));
    let (data, listen) = (plan.data.display().to_string(), plan.address());
    let usual = ["--id=1", "--data", &data, "--listen", &listen, "--peers", &plan.peers, "--check"];
    let with = |flags: &[&str]| serve(&[&usual, flags].concat());
    let found = with(&["--admin-password-file=/nowhere/password", "--memory-max=1000TiB"]);
    assert_says(&found, &["passwords      FAILED: --admin-password-file /nowhere/password: No such"]);
    assert_says(&found, &["memory         FAILED: --memory-max is 1000.00T, and this machine has "]);
    let empty = path(directory.path(), "empty", b"\n");
    let found = with(&["--admin-password-file", &empty, "--memory-max=1GiB"]);
    assert_says(&found, &["there is no password in this file", "memory         ok"]);

    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let found = with(&["--metrics-listen", &taken.local_addr().unwrap().to_string()]);
    assert!(found.contains("ports          FAILED: --metrics-listen 127.0.0.1:"), "{found}");
    let found = with(&["--http-listen", &listen]);
    assert!(
        found.contains(&format!(
            "ports          FAILED: --http-listen {listen} is also the address of --listen"
        )),
        "{found}"
    );

    let mut command = quorate();
    command.arg("serve").args(usual).env("QUORATE_REQEST_TIMEOUT", "5s");
    let found = String::from_utf8(command.output().unwrap().stdout).unwrap();
    let advice = "there is no setting QUORATE_REQEST_TIMEOUT: do you mean QUORATE_REQUEST_TIMEOUT?";
    assert!(found.contains(&format!("environment    FAILED: {advice}")), "{found}");
}

#[test]
fn a_server_that_hangs_can_be_the_first_address() {
    let cluster = Cluster::start(3);
    for at in [cluster.leader(), cluster.other(cluster.leader())] {
        let others = (0..3).filter(|other| *other != at);
        let order: Vec<String> =
            [at].into_iter().chain(others).map(|at| cluster.plans[at].address()).collect();
        cluster.server(at).signal(Signal::STOP);
        let (code, out, _) = run(&["status", "--servers", &order.join(",")], b"");
        let (list, _, err) = run(&["members", "list", "--timeout", "3s", "--servers", &order.join(",")], b"");
        cluster.server(at).signal(Signal::CONT);
        assert!(code == 0 && out.starts_with("Degraded: 2 of 3 servers are up"), "{out}");
        assert_eq!(list, 0, "{err}");
        eventually("all servers", || {
            let (_, out, _) = run(&["status", "--servers", &order.join(",")], b"");
            out.starts_with("Healthy")
        });
    }
}

#[test]
fn the_status_does_not_contradict_itself_after_a_restart() {
    let mut cluster = Cluster::start(3);
    let servers = cluster.addresses();
    for _ in 0..3 {
        cluster.kill_all();
        cluster.servers = cluster.plans.iter().map(|plan| Some(plan.spawn())).collect();
        wait_closely("a server without a leader", || {
            let mut client = Client::try_connect(cluster.plans[0].port)?;
            text(&client.try_call(&["INFO"])?).contains("quorate_problem_no-leader").then_some(())
        });
        let (code, out, _) = run(&["status", "--servers", &servers], b"");
        let is_past =
            out.contains("no-leader") || out.contains("no-majority") || out.contains("servers-missing");
        assert!(code != 0 || !is_past, "{out}");
    }
}

/// Everything else about these problems is tested in `failures.rs`.
#[test]
fn the_status_warns_before_new_clients_fail() {
    let server = Server::alone(&[]);
    let mut client = server.client();
    let servers = server.address();
    let mut open = |count: usize| {
        (0..count).for_each(|_| client.send(&["SESSION", "OPEN"]));
        (0..count).filter(|_| !matches!(client.receive(), Some(Frame::Error(_)))).count()
    };
    for _ in 0..22 {
        assert_eq!(open(1_000), 1_000);
    }
    let (_, before, _) = run(&["status", "--servers", &servers], b"");
    assert!(!before.contains("sessions-full"), "{before}");
    assert_eq!(open(1_000), 1_000);
    let (code, out, _) = run(&["status", "--servers", &servers], b"");
    assert!(code == 0 && out.starts_with("Degraded: 1 of 1 servers is up"), "{out}");
    assert!(out.contains("sessions-full: clients at 127.0.0.1 have opened 23000 of 25000"), "{out}");
}

/// Regression: the count fell by seven sessions a second, whatever had expired.
#[test]
fn expired_sessions_do_not_count_for_the_limit() {
    let server = Server::alone(&[]);
    let mut client = server.client();
    // One log entry removes at most 64 expired sessions, and a whole pipeline may share an entry.
    for _ in 0..600 {
        (0..50).for_each(|_| client.send(&["SESSION", "OPEN", "TTL", "1"]));
        (0..50).for_each(|_| assert!(matches!(client.receive(), Some(Frame::Bulk(_)))));
    }
}

#[test]
fn files_of_another_user_are_named_with_the_command_that_helps_needs_root() {
    assert!(
        rustix::process::geteuid().is_root(),
        "this test becomes another user: run it as root, or use --skip _needs_root"
    );
    let directory = TempDir::new().unwrap();
    let key = directory.path().join("cluster.key").display().to_string();
    succeeds(&["certs", "init", &key]);
    let plan = Plan::alone(&directory.path().join("data"));
    plan.start().stop();
    let everyone = std::fs::Permissions::from_mode(0o755);
    std::fs::set_permissions(directory.path(), everyone.clone()).unwrap();
    let program = directory.path().join("quorate");
    std::fs::copy(binary(), &program).unwrap();
    let start = || {
        let mut command = Command::new(&program);
        command.args(plan.command().get_args()).args(["--cluster-key", &key]).uid(65_534).gid(65_534);
        String::from_utf8(command.output().unwrap().stderr).unwrap()
    };
    let said = start();
    assert!(said.contains("cluster.key: the user with the id 65534 may not read it"), "{said}");
    assert!(!said.contains("chown"), "for a tool, that would take the key from the service: {said}");
    std::os::unix::fs::chown(&key, Some(65_534), None).unwrap();
    let said = start();
    assert!(said.contains(&format!("`chown -R 65534 {}`", plan.data.display())), "{said}");
}

#[test]
fn the_port_for_servers_is_recognised() {
    let (_directory, plan) = Plan::temporary();
    let _server = plan.start();
    let (code, out, _) = run(&["status", "--servers", &plan.peer_address()], b"");
    assert!(code == 1 && out.contains("use the port for clients"), "{out}");
}

#[test]
fn a_certificate_that_the_client_does_not_trust_is_no_outage() {
    let directory = TempDir::new().unwrap();
    let plan = Plan::alone(&directory.path().join("data"));
    let _server = plan.start();
    let key = directory.path().join("other.key").display().to_string();
    succeeds(&["certs", "init", &key]);
    let (code, out, _) = run(&["status", "--ca", &key, "--servers", &plan.address()], b"");
    assert!(code == 1 && out.starts_with("Unknown: this client does not accept the servers: "), "{out}");
}

/// Every name under which a pod finds the service, or another one finds the pod.
#[test]
fn the_certificate_of_a_pod_has_all_of_its_names() {
    let settings = include_str!("../../../../../deploy/kubernetes.yaml").replace("\\\n                ", "");
    let names = settings.lines().skip_while(|line| !line.contains("QUORATE_TLS_NAMES")).nth(1).unwrap();
    let names: Vec<&str> = names.split(['"', ',']).collect();
    for host in ["quorate", "$(POD).quorate-servers"] {
        for domain in ["", ".$(NAMESPACE)", ".$(NAMESPACE).svc", ".$(NAMESPACE).svc.cluster.local"] {
            let name = format!("{host}{domain}");
            let is_advertised = settings.contains(&format!("QUORATE_ADVERTISE, value: \"{name}:6379\""));
            assert!(names.contains(&&*name) || is_advertised, "{name} is not in {names:?}");
        }
    }
}
