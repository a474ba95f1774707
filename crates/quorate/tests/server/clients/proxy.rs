//! `quorate proxy`: ordinary clients see one server that is always there, while the servers behind it are
//! killed, hang, and lose their connections.

use std::process::Command;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use quorate_client::Config;
use quorate_client::pipeline::{Pipeline, Unanswered};
use quorate_harness::{
    Client, Cluster, Machines, Plan, Process, SOON, Server, ask, bulk, eventually, free_port, ok, run,
    succeeds, text, wait_for, wait_until,
};
use quorate_resp::{Frame, encode_command};
use rustix::process::Signal;

use crate::cluster::members::cases::done;
use crate::support::programs::{IOREDIS, REDIS_PY, node, python, script};

/// Kills each server once, stops it for a while once, and cuts all connections, until the condition holds.
fn trouble(cluster: &mut Cluster, mut is_over: impl FnMut() -> bool) {
    for round in 0.. {
        let server = round % cluster.plans.len();
        if (round / cluster.plans.len()).is_multiple_of(2) {
            cluster.kill_and_restart(server);
        } else {
            // Longer than the proxy waits for a silent server.
            cluster.server(server).signal(Signal::STOP);
            wait_until(Instant::now() + Duration::from_secs(3));
            cluster.server(server).signal(Signal::CONT);
        }
        for plan in &cluster.plans {
            if let Some(mut client) = Client::try_connect(plan.port) {
                client.try_call(&["CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes"]);
            }
        }
        if is_over() && round >= 2 * cluster.plans.len() {
            return;
        }
    }
}

/// The programs of a shop, each with the plain library of its language.
fn shops(port: u16, payments: &str) -> Vec<(&'static str, Process)> {
    let python = python(&[REDIS_PY], "shop/shop.py");
    let node = node(&[IOREDIS], "shop/shop.cjs");
    let mut shops = vec![("python", python), ("javascript", node)];
    for (name, program, file) in
        [("php", "php", "shop.php"), ("ruby", "ruby", "shop.rb"), ("shell", "sh", "shop.sh")]
    {
        let mut command = Command::new(program);
        command.arg(script(&format!("shop/{file}")));
        shops.push((name, command));
    }
    let start = |(name, mut command): (&'static str, Command)| {
        (name, Process::spawn_as(command.args([&port.to_string(), payments])))
    };
    shops.into_iter().map(start).collect()
}

#[test]
fn each_payment_counts_once_in_every_language() {
    let payments = std::env::var("QUORATE_PAYMENTS").unwrap_or_else(|_| "1000".to_owned());
    let mut cluster = Cluster::start(3);
    let proxy = Server::proxy(&cluster.addresses(), &["--threads", "3"]);
    let mut shops = shops(proxy.port, &payments);
    trouble(&mut cluster, || shops.iter_mut().all(|(_, shop)| shop.status().is_some()));
    let mut db = proxy.client();
    for (name, mut shop) in shops {
        assert!(shop.child.wait().unwrap().success(), "{name}");
        assert_eq!(db.call(&["GET", &format!("{name}:paid")]), bulk(&payments), "{name}");
        let Frame::Array(log) = db.call(&["LRANGE", &format!("{name}:log"), "0", "-1"]) else {
            panic!("no log")
        };
        let expected: Vec<Frame> =
            (0..payments.parse().unwrap()).map(|payment: u32| bulk(&payment.to_string())).collect();
        assert_eq!(log, expected, "{name}");
    }
}

/// Tools that rotate logs send this signal.
#[test]
fn a_proxy_survives_the_signal_to_open_its_log_again() {
    let cluster = Cluster::start(1);
    let proxy = Server::proxy(&cluster.addresses(), &[]);
    let mut client = proxy.client();
    assert_eq!(client.call(&["SET", "k", "v"]), ok());
    proxy.signal(Signal::HUP);
    proxy.signal(Signal::TERM);
    assert_eq!(proxy.ended().0, Some(0), "it ends in order");
}

/// The server that the proxy chose when it started.
fn first_server_of(proxy: &Server, cluster: &Cluster) -> usize {
    wait_for("the server in use", || {
        let text = proxy.log();
        (0..3).find(|at| text.contains(&format!("cluster behind 127.0.0.1:{}", cluster.plans[*at].port)))
    })
}

#[test]
fn a_waiting_command_finds_the_only_member_among_removed_servers() {
    let cluster = Cluster::start(3);
    let proxy = Server::proxy(&cluster.addresses(), &[]);
    let mut worker = proxy.client();
    assert_eq!(worker.call(&["SET", "a", "1"]), ok());
    worker.send(&["BLPOP", "jobs", "0"]);
    let used = first_server_of(&proxy, &cluster);
    for removed in [used, (used + 1) % 3] {
        done(&cluster, &["remove", &cluster.plans[removed].id.to_string()]);
    }
    assert_eq!(proxy.client().call(&["RPUSH", "jobs", "first"]), Frame::Integer(1));
    assert_eq!(worker.receive(), Some(Frame::Array(vec![bulk("jobs"), bulk("first")])));
}

#[test]
fn a_waiting_command_leaves_a_server_that_hangs() {
    let cluster = Cluster::start(3);
    let proxy = Server::proxy(&cluster.addresses(), &[]);
    let mut worker = proxy.client();
    assert_eq!(worker.call(&["SET", "a", "1"]), ok());
    worker.send(&["BLPOP", "jobs", "0"]);
    let address = first_server_of(&proxy, &cluster);
    eventually("the worker", || cluster.server(address).info("blocked_clients") == "1");
    cluster.server(address).signal(Signal::STOP);
    proxy.has_logged("continuing on");
    let other = cluster.server(cluster.other(address));
    assert_eq!(other.client().call(&["RPUSH", "jobs", "first"]), Frame::Integer(1));
    assert_eq!(worker.receive(), Some(Frame::Array(vec![bulk("jobs"), bulk("first")])));
    cluster.server(address).signal(Signal::CONT);
    assert_eq!(worker.call(&["GET", "a"]), bulk("1"));
}

/// Regression: the client took the proxy's refusal of its `SELECT` for a reply, and continued in database 0.
#[test]
fn a_client_with_a_session_keeps_its_database_through_a_long_outage() {
    let mut cluster = Cluster::start(1);
    let proxy = Server::proxy(&cluster.addresses(), &["--wait", "200ms"]);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let _inside = runtime.enter();
    let db = Pipeline::new(Config::new([proxy.address()])).unwrap();
    let call = |words: &[&str], patience: Duration| {
        let mut bytes = BytesMut::new();
        encode_command(&mut bytes, words);
        runtime.block_on(db.clone().retry_for(patience).request(bytes)).map(|mut answers| answers.remove(0))
    };
    assert_eq!(call(&["SELECT", "1"], SOON), Ok(ok()));
    assert_eq!(call(&["INCR", "n"], SOON), Ok(Frame::Integer(1)));
    cluster.take(0).kill();
    let answer = call(&["GET", "n"], Duration::from_secs(2));
    cluster.restart(0);
    proxy.has_logged("answers again");
    assert_eq!(call(&["INCR", "n"], SOON), Ok(Frame::Integer(2)));
    assert!(matches!(answer, Err(Unanswered::Late { .. })), "{answer:?}");
}

/// Regression: the proxy took the error for an error about its own session. The client never received the
/// error, and so opened no new session.
#[test]
fn a_client_hears_that_the_session_of_its_command_has_ended() {
    let cluster = Cluster::start(1);
    let proxy = Server::proxy(&cluster.addresses(), &["--wait", "1s"]);
    let mut client = proxy.client();
    let session = text(&client.call(&["SESSION", "OPEN"]));
    assert_eq!(client.call(&["SESSION", "CLOSE", &session]), ok());
    client.is_refused(&["ONCE", &session, "1", "0", "INCR", "n"], "SESSIONEXPIRED");
    assert_eq!(client.call(&["INCR", "n"]), Frame::Integer(1));
}

#[test]
fn without_a_majority_a_write_is_in_doubt_and_the_connection_stays() {
    let mut cluster = Cluster::start(3);
    let proxy = Server::proxy(&cluster.addresses(), &["--wait", "1s"]);
    let mut client = proxy.client();
    assert_eq!(client.call(&["INCR", "n"]), Frame::Integer(1));
    cluster.kill_all();
    let refusal = text(&client.call(&["INCR", "n"]));
    assert!(
        refusal.starts_with("INDOUBT ") || refusal.starts_with("ERR the command was not sent"),
        "{refusal}"
    );
    (0..3).for_each(|server| cluster.servers[server] = Some(cluster.plans[server].spawn()));
    let next = wait_for("the next answer", || {
        let answer = client.call(&["INCR", "n"]);
        if let Frame::Integer(number) = answer { Some(number) } else { None }
    });
    assert!(next >= 2);
}

#[test]
fn a_long_pipeline_and_transactions_pass() {
    let cluster = Cluster::start(3);
    let proxy = Server::proxy(&cluster.addresses(), &[]);
    let mut client = proxy.client();
    let mut sender = client.sender();
    let count = 50_000;
    let writer = std::thread::spawn(move || {
        std::io::Write::write_all(&mut sender, "INCR n\r\n".repeat(count).as_bytes()).unwrap();
    });
    for number in 1..=count {
        assert_eq!(client.receive(), Some(Frame::Integer(number as i64)));
    }
    writer.join().unwrap();
    for (command, answer) in [("WATCH n", ok()), ("MULTI", ok()), ("INCR n", Frame::simple("QUEUED"))] {
        assert_eq!(client.call(&command.split(' ').collect::<Vec<_>>()), answer);
    }
    assert_eq!(client.call(&["EXEC"]), Frame::Array(vec![Frame::Integer(count as i64 + 1)]));
    // A program that writes and ends.
    let mut last = proxy.client();
    last.send(&["INCR", "n"]);
    drop(last);
    eventually("the last command", || client.call(&["GET", "n"]) == bulk(&(count + 2).to_string()));
}

/// The proxy is ready, or says why not with this text.
#[track_caller]
fn wait_for_health(http: u16, trouble: Option<&str>) {
    eventually("the page about the health of the proxy", || {
        let (status, answer) = ask(http, "/readyz");
        trouble.map_or(status == 200, |text| answer.contains(text))
    });
    assert_eq!(ask(http, "/livez").0, 200);
}

/// Regression: 540 unfinished requests used up the memory of a sidecar.
#[test]
fn unfinished_http_requests_neither_fill_the_proxy_nor_keep_probes_out() {
    let server = Server::alone(&[]);
    let http_port = free_port();
    let proxy = Server::proxy(&server.address(), &["--http-listen", &format!("127.0.0.1:{http_port}")]);
    wait_for_health(http_port, None);
    let before = proxy.peak_bytes();
    // The first size is below the limit for the head of a request, and the second is above it.
    for header_bytes in [30_000, 300_000] {
        let unfinished = format!("GET /livez HTTP/1.1\r\nCookie: {}", "x".repeat(header_bytes));
        let clients: Vec<Client> = (0..600)
            .map(|_| {
                let mut client = Client::connect(http_port);
                client.try_send_raw(unfinished.as_bytes());
                client
            })
            .collect();
        assert_eq!(ask(http_port, "/livez").0, 200);
        let growth = proxy.peak_bytes().saturating_sub(before);
        assert!(growth < 32 << 20, "{} requests have taken {growth} bytes", clients.len());
    }
}

#[test]
fn a_new_password_needs_no_restart_of_the_proxy() {
    let cluster = Cluster::start(1);
    let mut admin = cluster.server(0).client();
    let mut set_user = |rules: &str| {
        let command = format!("ACL SETUSER app on {rules} ~* +@all");
        assert_eq!(admin.call(&command.split(' ').collect::<Vec<_>>()), ok());
    };
    set_user(">old");
    let directory = tempfile::tempdir().unwrap();
    let password = directory.path().join("password");
    std::fs::write(&password, "old\n").unwrap();
    let http_port = free_port();
    let http = format!("127.0.0.1:{http_port}");
    let flags = ["--user", "app", "--password-file", password.to_str().unwrap(), "--http-listen", &http];
    let proxy = Server::proxy(&cluster.addresses(), &flags);
    let mut client = proxy.client();
    assert_eq!(client.call(&["INCR", "n"]), Frame::Integer(1));
    set_user(">new <old");
    client.send(&["INCR", "n"]);
    std::fs::write(&password, "new\n").unwrap();
    assert_eq!(client.receive(), Some(Frame::Integer(2)));
    set_user(">newest <new");
    wait_for_health(http_port, Some("refuses the login of the proxy"));
    client.send(&["INCR", "n"]);
    std::fs::write(&password, "newest\n").unwrap();
    assert_eq!(client.receive(), Some(Frame::Integer(3)));
    wait_for_health(http_port, None);
    assert_eq!(proxy.client().call(&["INCR", "n"]), Frame::Integer(4));
}

#[test]
fn a_new_key_of_the_cluster_needs_no_restart_of_the_proxy() {
    let directory = tempfile::tempdir().unwrap();
    let [old, new, key, ca] =
        ["old", "new", "key", "ca"].map(|name| directory.path().join(name).display().to_string());
    let authority = |key: &str| {
        succeeds(&["certs", "init", key]);
        run(&["certs", "ca", "--cluster-key", key], b"").1
    };
    let (old_ca, new_ca) = (authority(&old), authority(&new));
    std::fs::copy(&old, &key).unwrap();
    std::fs::write(&ca, old_ca).unwrap();
    let mut plan = Plan::alone(&directory.path().join("data"));
    plan.flags = vec!["--cluster-key".to_owned(), key.clone()];
    let server = plan.start();
    let http_port = free_port();
    let http = format!("127.0.0.1:{http_port}");
    let proxy = Server::proxy(&format!("localhost:{}", server.port), &["--ca", &ca, "--http-listen", &http]);
    assert_eq!(proxy.client().call(&["INCR", "n"]), Frame::Integer(1));
    std::fs::write(&key, std::fs::read(&new).unwrap()).unwrap();
    wait_for_health(http_port, Some("no server of the cluster answers"));
    std::fs::write(&ca, new_ca).unwrap();
    wait_for_health(http_port, None);
    assert_eq!(proxy.client().call(&["INCR", "n"]), Frame::Integer(2));
}

#[test]
fn the_proxy_checks_its_settings() {
    let cluster = Cluster::start(1);
    let mut admin = cluster.server(0).client();
    admin.call_all(&["ACL SETUSER admin on >secret ~* &* +@all", "ACL SETUSER default off"]);
    let directory = tempfile::tempdir().unwrap();
    let [right, wrong, socket] =
        ["right", "wrong", "socket"].map(|name| directory.path().join(name).display().to_string());
    std::fs::write(&right, "secret\n").unwrap();
    std::fs::write(&wrong, "secrets\n").unwrap();
    let servers = cluster.addresses();
    let refused = |listen: &str, password: &str| {
        let flags = [
            "proxy",
            "--servers",
            &servers,
            "--user",
            "admin",
            "--listen",
            listen,
            "--password-file",
            password,
        ];
        let (status, _, log) = run(&flags, b"");
        assert_eq!(status, 1, "{log}");
        log
    };
    assert!(refused(&servers, &right).contains(&format!("--listen {servers}")));
    assert!(refused("0.0.0.0:6379", &right).contains("rights of user admin"));
    assert!(refused(&socket, &wrong).contains("Check --user and --password-file"));
    let http_port = free_port();
    let http = format!("127.0.0.1:{http_port}");
    let proxy = Server::proxy(
        &servers,
        &["--user", "admin", "--password-file", &right, "--http-listen", &http, "--listen", &socket],
    );
    let out = crate::support::programs::run(Command::new("redis-cli").args(["-s", &socket, "SET", "a", "1"]));
    assert_eq!(out, "OK\n");
    proxy.has_logged("serving on");
    for (path, expected) in [
        ("/livez", "alive"),
        ("/readyz", "answers"),
        ("/servez", "answers"),
        ("/metrics", "quorate_proxy_commands_total"),
    ] {
        let (status, answer) = ask(http_port, path);
        assert!(status == 200 && answer.contains(expected), "{path}: {answer}");
    }
}

#[test]
fn clients_get_their_last_answers_and_learn_what_they_have_missed() {
    let cluster = Cluster::start(3);
    let proxy = Server::proxy(&cluster.addresses(), &["--threads", "2"]);
    // A client that closes its side of the connection, as a shell script does.
    let mut script = proxy.client();
    script.send(&["INCR", "n"]);
    script.sender().shutdown(std::net::Shutdown::Write).unwrap();
    assert_eq!(script.receive(), Some(Frame::Integer(1)));
    // A client with a cache, and one with a subscription.
    let (mut caching, mut subscriber) = (proxy.client(), proxy.client());
    caching.call(&["HELLO", "3"]);
    assert_eq!(caching.call(&["CLIENT", "TRACKING", "ON"]), ok());
    assert_eq!(caching.call(&["GET", "n"]), bulk("1"));
    subscriber.call(&["SUBSCRIBE", "news"]);
    for plan in &cluster.plans {
        Client::connect(plan.port).call(&["CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes"]);
        Client::connect(plan.port).call(&["CLIENT", "KILL", "TYPE", "pubsub"]);
    }
    assert_eq!(caching.receive(), Some(Frame::Push(vec![bulk("invalidate"), Frame::Null])));
    assert_eq!(caching.call(&["GET", "n"]), bulk("1"));
    assert_eq!(subscriber.receive(), None);
    // When the proxy ends, clients without commands are disconnected.
    assert!(proxy.stop().success());
    assert_eq!(caching.receive(), None);
}

/// Regression: a later write got the number and the stored reply of the subscriber's write, and did not run.
#[test]
fn no_write_is_lost_after_a_subscriber_has_written() {
    let (server, machines) = (Server::alone(&[]), Machines::start(1, 2, &[]));
    for proxy in [Server::proxy(&server.address(), &[]), machines.proxy(&[])] {
        let mut client = proxy.client();
        client.call(&["HELLO", "3"]);
        let mut counts = 1..;
        for command in [&["PING"][..], &["SUBSCRIBE", "n"], &["UNSUBSCRIBE"]] {
            client.call(command);
            for count in counts.by_ref().take(3) {
                assert_eq!(client.call(&["INCR", "n"]), Frame::Integer(count), "after {command:?}");
            }
        }
    }
}

#[test]
fn the_next_client_can_be_another_user() {
    let cluster = Cluster::start(3);
    let user = ["ACL", "SETUSER", "app", "on", ">secret", "~*", "&*", "+@all"];
    assert_eq!(cluster.server(0).client().call(&user), ok());
    let proxy = Server::proxy(&cluster.addresses(), &["--threads", "2"]);
    for _ in 0..3 {
        assert_eq!(proxy.client().call(&["SET", "a", "1"]), ok());
        // The session of the client that has left belongs to another user.
        let mut other = proxy.client();
        assert_eq!(other.call(&["AUTH", "app", "secret"]), ok());
        assert_eq!(other.call(&["SET", "a", "2"]), ok());
    }
}
