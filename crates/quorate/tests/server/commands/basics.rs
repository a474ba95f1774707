//! Servers without faults: the ready line, settings, command-line tools, and every command on every server.

use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use quorate_harness::{
    Client, Cluster, Plan, Server, binary, bulk, eventually, free_port, ok, quorate, quorate_at, run, text,
    wait_for,
};
use quorate_resp::Frame;
use rustix::process::Signal;
use tempfile::TempDir;

#[test]
fn every_server_takes_every_command() {
    let cluster = Cluster::start(3);
    let mut clients: Vec<_> = (0..3).map(|at| cluster.server(at).client()).collect();
    for round in 0..10 {
        for (at, client) in clients.iter_mut().enumerate() {
            let key = format!("k{round}-{at}");
            assert_eq!(client.call(&["SET", &key, "v"]), ok());
            assert_eq!(client.call(&["APPEND", &key, "w"]), Frame::Integer(2));
        }
        // A write that one server has acknowledged is visible on all servers at once.
        for (at, client) in clients.iter_mut().enumerate() {
            let key = format!("k{round}-{}", (at + 1) % 3);
            assert_eq!(client.call(&["GET", &key]), bulk("vw"));
            assert_eq!(client.call(&["DBSIZE"]), Frame::Integer((round + 1) * 3));
        }
    }
    eventually("three equal digests", || {
        let digests: Vec<String> = (0..3).map(|at| cluster.server(at).info("quorate_digest")).collect();
        digests.iter().all(|digest| *digest == digests[0])
    });
}

/// Until the cluster knows what all its servers support, it does not ask the operator to finish an upgrade.
#[test]
fn a_new_cluster_lets_clients_try_again() {
    let mut cluster = Cluster::plan(3, &[]);
    cluster.start_all();
    for at in 0..3 {
        wait_for("the first entry", || {
            let reply = cluster.server(at).client().call(&["XADD", "s", "*", "f", "v"]);
            let Frame::Error(error) = reply else { return Some(()) };
            let error = String::from_utf8_lossy(&error).into_owned();
            let class = error.split(' ').next().unwrap_or_default();
            assert!(["LOADING", "TRYAGAIN", "CLUSTERDOWN"].contains(&class), "{error}");
            None
        });
    }
}

#[test]
fn servers_compare_their_states() {
    let cluster = Cluster::start(3);
    assert_eq!(cluster.server(0).client().call(&["SET", "k", "v"]), ok());
    eventually("a check on which all agree", || {
        let of = |at: usize| {
            let mut client = cluster.server(at).client();
            ["index", "agreed_index", "digest"].map(|field| client.info(&format!("quorate_check_{field}")))
        };
        let checks: Vec<_> = (0..3).map(of).collect();
        let [last, agreed, _] = &checks[0];
        last != "0" && last == agreed && checks.iter().all(|check| *check == checks[0])
    });
    assert!((0..3).all(|at| cluster.server(at).info("quorate_standing") == "member"));
}

#[test]
fn a_pipeline_through_a_follower_keeps_its_order() {
    let cluster = Cluster::start(3);
    let follower = cluster.other(cluster.leader());
    let mut client = cluster.server(follower).client();
    for length in 1..=200 {
        client.send(&["APPEND", "k", "x"]);
        client.send(&["STRLEN", "k"]);
        if length % 7 == 0 {
            client.send(&["PING"]);
        }
    }
    for length in 1..=200 {
        assert_eq!(client.receive(), Some(Frame::Integer(length)));
        assert_eq!(
            client.receive(),
            Some(Frame::Integer(length)),
            "a read after a write of its own connection"
        );
        if length % 7 == 0 {
            assert_eq!(client.receive(), Some(Frame::simple("PONG")));
        }
    }
}

#[test]
fn role_answers_like_redis() {
    let cluster = Cluster::start(3);
    let leader = cluster.leader();
    for at in 0..3 {
        eventually("a role with the other servers' addresses", || {
            let Frame::Array(role) = cluster.server(at).client().call(&["ROLE"]) else { panic!("no list") };
            assert_eq!(role[0], bulk("master"), "to its clients every server is one");
            matches!(&role[2], Frame::Array(replicas) if replicas.len() == 2)
        });
        let mut client = cluster.server(at).client();
        assert_eq!(client.info("role"), "master");
        assert_eq!(client.info("raft_role"), if at == leader { "leader" } else { "follower" });
        assert_eq!(client.info("raft_id"), (at + 1).to_string());
        assert_eq!(client.info("raft_leader"), (leader + 1).to_string());
        assert_eq!(client.info("raft_members"), "1,2,3");
        assert_eq!(client.info("raft_snapshot"), "0");
        assert_eq!(client.info("loading"), "0");
        assert_eq!(client.info("redis_mode"), "standalone");
    }
}

#[test]
fn info_shows_the_requested_sections() {
    let server = Server::alone(&[]);
    let mut client = server.client();
    let raft = text(&client.call(&["INFO", "raft"]));
    let fields: Vec<&str> = raft.lines().map(|line| line.split(':').next().unwrap()).collect();
    assert_eq!(
        fields,
        [
            "# Raft",
            "raft_id",
            "raft_role",
            "raft_term",
            "raft_leader",
            "raft_commit",
            "raft_applied",
            "raft_last",
            "raft_snapshot",
            "raft_members"
        ]
    );
    let both = text(&client.call(&["INFO", "keyspace", "CLUSTER"]));
    assert_eq!(both, "# Cluster\r\ncluster_enabled:0\r\n\r\n# Keyspace\r\n");
    assert!(text(&client.call(&["INFO", "everything"])).contains("# Quorate"));
    assert_eq!(text(&client.call(&["INFO", "nothing"])), "");
}

#[test]
fn a_stopped_server_continues_with_its_data() {
    let (_directory, plan) = Plan::temporary();
    for (round, signal) in [Signal::TERM, Signal::INT, Signal::TERM].into_iter().enumerate() {
        let server = plan.start_serving();
        let mut client = server.client();
        assert_eq!(client.call(&["APPEND", "k", "x"]), Frame::Integer(round as i64 + 1));
        server.signal(signal);
        let (status, log) = server.ended();
        assert_eq!(status, Some(0), "{log}");
        assert_eq!(client.receive(), None, "the connection is closed");
    }
}

#[test]
fn flags_win_over_the_environment_and_the_file() {
    let directory = TempDir::new().unwrap();
    let (port, peer_port) = (free_port(), free_port());
    let file = directory.path().join("quorate.toml");
    let settings = format!(
        "id = 1\nlisten = \"127.0.0.1:1\"\nmax-connections = 1\nelection-hold = \"1s\"\n[peers]\n1 = \"127.0.0.1:{peer_port}\"\n"
    );
    std::fs::write(&file, settings).unwrap();
    let mut command = quorate();
    command.arg("serve").arg("--config").arg(&file).args(["--listen", &format!("127.0.0.1:{port}")]);
    let mut server = Server::spawn(command.env("QUORATE_DATA", directory.path().join("data")), port);
    server.ready(1);
    let mut first = Client::connect(port);
    assert_eq!(first.call(&["PING"]), Frame::simple("PONG"));
    // The file limits the server to one connection.
    let mut second = Client::connect(port);
    assert_eq!(text(&second.receive().unwrap()), "ERR max number of clients reached");
    assert_eq!(second.receive(), None);
}

#[test]
fn wrong_usage_exits_with_2_and_says_what_is_wrong() {
    for (arguments, said) in [
        (&["serve"][..], "--id <N>"),
        (&["serve", "--id", "0"], "the number of a server is 1 or more"),
        (
            &["serve", "--id", "1", "--data", "d", "--peers", "2=a:1"],
            "--peers must name all founding servers",
        ),
        (&["serve", "--nonsense"], "--nonsense"),
        (&["serve", "--config", "/nothing/there.toml"], "/nothing/there.toml"),
        (&["put", "k"], "<VALUE>"),
        (&["get", "k", "--timeout", "soon"], "soon"),
        (&["nonsense"], "nonsense"),
        (&[], "Usage"),
    ] {
        let (status, out, err) = run(arguments, b"");
        assert_eq!((status, out.as_str()), (2, ""), "{arguments:?}: {err}");
        assert!(err.contains(said), "{arguments:?}: {err}");
    }
    assert_eq!(
        run(&["--version"], b""),
        (0, format!("quorate {}\n", env!("CARGO_PKG_VERSION")), String::new())
    );
}

#[test]
fn the_command_line_writes_and_reads_keys() {
    let cluster = Cluster::start(3);
    let servers = cluster.addresses();
    let quorate = |arguments: &[&str], stdin: &[u8]| {
        let (status, out, err) = run(&[arguments, &["--servers", &servers]].concat(), stdin);
        assert_eq!(err, "", "{arguments:?}");
        (status, out)
    };
    assert_eq!(quorate(&["put", "greeting", "hello"], b""), (0, "OK\n".to_owned()));
    assert_eq!(quorate(&["append", "greeting", " world"], b""), (0, "11\n".to_owned()));
    assert_eq!(quorate(&["get", "greeting"], b""), (0, "hello world\n".to_owned()));
    assert_eq!(quorate(&["put", "k", "-"], b"from\nstdin\n"), (0, "OK\n".to_owned()));
    assert_eq!(quorate(&["get", "k"], b""), (0, "from\nstdin\n\n".to_owned()));
    assert_eq!(quorate(&["put", "k", "-5"], b""), (0, "OK\n".to_owned()));
}

#[test]
fn a_missing_key_is_not_an_empty_value() {
    let cluster = Cluster::start(1);
    let quorate = |arguments: &[&str]| run(&[arguments, &["--servers", &cluster.addresses()]].concat(), b"");
    let said = |status: i32, out: &str, err: &str| (status, out.to_owned(), err.to_owned());
    let missing = said(4, "", "quorate: the key 'k' does not exist\n");
    assert_eq!(quorate(&["get", "k"]), missing);
    assert_eq!(quorate(&["put", "k", ""]), said(0, "OK\n", ""));
    assert_eq!(quorate(&["get", "k"]), said(0, "\n", ""));
    assert_eq!(quorate(&["del", "k"]), said(0, "1\n", ""));
    assert_eq!(quorate(&["del", "k"]), said(0, "0\n", ""));
    assert_eq!(quorate(&["get", "k"]), missing);
}

#[test]
fn status_says_first_whether_the_cluster_serves() {
    let mut cluster = Cluster::start(3);
    let servers = cluster.addresses();
    let status = || {
        let (status, out, err) = run(&["status", "--servers", &servers], b"");
        assert_eq!(err, "");
        (status, out)
    };
    let (code, table) = wait_for("three servers that are up", || {
        Some(status()).filter(|(_, table)| table.starts_with("Healthy"))
    });
    let rows: Vec<Vec<&str>> = table.lines().skip(1).map(|line| line.split_whitespace().collect()).collect();
    assert_eq!((code, table.lines().next()), (0, Some("Healthy: 3 of 3 servers are up, 1 may fail.")));
    assert_eq!(rows.len(), 4, "{table}");
    assert_eq!(rows[0][..3], ["SERVER", "ID", "ROLE"]);
    assert_eq!(rows[1..].iter().filter(|row| row[2] == "leader").count(), 1, "{table}");

    cluster.take(0).kill();
    let degraded = "Degraded: 2 of 3 servers are up, none may fail. Server 1 is down: start it.";
    eventually("a degraded cluster", || {
        let (code, text) = status();
        code == 0 && text.lines().next() == Some(degraded)
    });

    // The server that is left knows why it cannot serve.
    cluster.take(1).kill();
    let mut client = cluster.server(2).client();
    let notice =
        wait_for("a notice", || Some(client.info("quorate_notice")).filter(|notice| !notice.is_empty()));
    assert!(notice.starts_with("no majority (no connection to servers 1 and 2: "), "{notice}");
    let (code, text) = status();
    let verdict = "Not serving: no majority (no connection to servers 1 and 2: ";
    assert!(code == 1 && text.starts_with(verdict), "{text}");
    cluster.take(2).kill();
    let (code, text) = status();
    assert!(code == 1 && text.starts_with("Not serving: no server answers."), "{text}");
}

/// If the answer cannot be written, the write still counts: with an error, a script would do it twice.
#[test]
fn a_write_on_the_command_line_happens_once_and_leaves_no_session() {
    let cluster = Cluster::start(3);
    for _ in 0..3 {
        let full = std::fs::File::options().write(true).open("/dev/full").unwrap();
        let status = quorate()
            .args(["append", "k", "x", "--servers", &cluster.addresses()])
            .stdout(full)
            .stderr(std::process::Stdio::null())
            .status()
            .unwrap();
        assert_eq!(status.code(), Some(0));
    }
    assert_eq!(cluster.server(0).client().call(&["GET", "k"]), bulk("xxx"));
    assert_eq!(cluster.server(0).info("quorate_sessions"), "0");
}

#[test]
fn the_command_line_does_not_wait_for_a_single_server_that_is_down() {
    let server = format!("127.0.0.1:{}", free_port());
    let begun = std::time::Instant::now();
    let (status, out, err) = run(&["put", "k", "v", "--servers", &server], b"");
    assert_eq!((status, out.as_str()), (1, ""));
    assert!(err.contains(&server) && err.contains("quorate demo"), "{err}");
    assert!(begun.elapsed() < Duration::from_secs(5));
    // With several servers, one may come back in time.
    let two = format!("{server},127.0.0.1:{}", free_port());
    let (status, _, err) = run(&["get", "k", "--servers", &two, "--timeout", "300ms"], b"");
    assert_eq!(status, 1, "{err}");
    assert_eq!(run(&["status", "--servers", &server], b"").0, 1);
}

#[test]
fn bench_starts_the_program_of_that_name() {
    let directory = TempDir::new().unwrap();
    let program = directory.path().join("quorate");
    std::fs::copy(binary(), &program).unwrap();
    let bench = |path: &Path| {
        let output =
            quorate_at(&program).args(["bench", "set", "-n", "5", "--help"]).env("PATH", path).output();
        output.unwrap()
    };
    let missing = String::from_utf8(bench(directory.path()).stderr).unwrap();
    assert!(missing.contains("`cargo build --release -p quorate-bench`"), "{missing}");
    let script = directory.path().join("quorate-bench");
    std::fs::write(&script, "#!/bin/sh\necho \"$@\"\n").unwrap();
    std::fs::set_permissions(&script, PermissionsExt::from_mode(0o755)).unwrap();
    assert_eq!(bench(Path::new("/bin")).stdout, b"set -n 5 --help\n");
}

#[test]
fn many_sessions_can_be_opened_at_once() {
    let server = Server::alone(&[]);
    let mut client = server.client();
    client.send_raw(&b"SESSION OPEN\r\n".repeat(100));
    client.send(&["PING"]);
    let opened: BTreeSet<String> = (0..100).map(|_| text(&client.receive().unwrap())).collect();
    assert_eq!(opened.len(), 100);
    assert_eq!(client.receive(), Some(Frame::simple("PONG")));
}
