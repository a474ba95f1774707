//! One server is degraded for a long time, and another server restarts. The healthy servers must serve, with
//! correct replies.

use std::io::Write as _;
use std::time::{Duration, Instant};

use quorate_harness::{
    Client, Cluster, Plan, Preload, Server, eventually, free_port, in_namespaces, ok, run, text, wait_for,
};
use quorate_resp::Frame;
use rustix::fs::{OFlags, fcntl_setfl};
use rustix::process::{Resource, Rlimit, prlimit};
use tempfile::TempDir;

use crate::limits::capacity::Mounted;

fn lead(cluster: &Cluster, at: usize) {
    let (id, servers) = ((at + 1).to_string(), cluster.addresses());
    eventually("the leader", || {
        let _ = run(&["members", "transfer", &id, "--servers", &servers], b"");
        cluster.leader() == at
    });
}

fn locks(client: &mut Client, owner: &str, ms: &str) -> bool {
    client.call(&["SET", "lock", owner, "NX", "PX", ms]) == ok()
}

/// Regression: the server voted again before its vote was on the disk.
#[test]
fn a_single_server_with_a_slow_disk_serves_needs_preloading() {
    let directory = TempDir::new().unwrap();
    let slow = directory.path().join("slow");
    std::fs::write(&slow, "").unwrap();
    let plan = Plan::alone(&directory.path().join("data"));
    let server = plan.start_with(Preload::SlowDisk(&slow));
    server.serving();
    assert_eq!(server.client().call(&["SET", "a", "b"]), ok());
    assert!(std::fs::metadata(&slow).unwrap().len() > 0, "no sync was slow");
}

/// Regression: administrative commands were refused until one more sync after the first read.
#[test]
fn a_restarted_server_that_answers_reads_knows_the_users_needs_preloading() {
    let directory = TempDir::new().unwrap();
    let plan = Plan::alone(&directory.path().join("data"));
    plan.start_serving().kill();
    let slow = directory.path().join("slow");
    std::fs::write(&slow, "").unwrap();
    let mut command = plan.command();
    Preload::SlowDisk(&slow).add_to(&mut command);
    // The server may say that it is ready only after that sync, so the test must not wait for that line.
    let server = plan.spawn_as(&mut command);
    server.listening();
    server.serving();
    let users = server.client().call(&["ACL", "USERS"]);
    assert!(matches!(users, Frame::Array(_)), "{users:?}");
}

/// The clocks of the two remaining servers disagree, and the third one returns.
#[test]
fn a_lock_does_not_change_hands_because_of_a_slow_clock_needs_preloading() {
    let directory = TempDir::new().unwrap();
    let clock = directory.path().join("behind");
    std::fs::write(&clock, "-2").unwrap();
    let mut cluster = Cluster::plan(3, &[]);
    cluster.servers[0] = Some(cluster.plans[0].start_with(Preload::SkewedClock(&clock)));
    cluster.restart(1);
    cluster.restart(2);
    cluster.leader();
    cluster.take(2).kill();
    let mut client = cluster.server(1).client();
    // Until this time has passed, the replicated time could stand still.
    assert!(wait_for("a leader", || locks(&mut client, "first", "2500").then_some(true)));
    eventually("the end of a lock", || client.call(&["EXISTS", "lock"]) == Frame::Integer(0));
    let begun = Instant::now();
    assert!(locks(&mut client, "alice", "4000"));
    cluster.restart(2);
    eventually("the next owner", || locks(&mut client, "bob", "4000"));
    let lived = begun.elapsed();
    assert!((Duration::from_secs(4)..Duration::from_secs(6)).contains(&lived), "{lived:?}");
}

/// The battery of its clock is empty.
#[test]
fn a_server_whose_clock_is_years_behind_takes_part_needs_preloading() {
    let directory = TempDir::new().unwrap();
    let clock = directory.path().join("behind");
    std::fs::write(&clock, "-1000000000").unwrap();
    let mut cluster = Cluster::plan(3, &[]);
    cluster.servers[2] = Some(cluster.plans[2].start_with(Preload::SkewedClock(&clock)));
    cluster.restart(0);
    cluster.restart(1);
    cluster.leader();
    eventually("a write", || cluster.server(2).client().call(&["SET", "k", "v"]) == ok());
    let problem = cluster.server(2).has_problem("clock-wrong", "");
    assert!(problem.contains("behind that of server"), "{problem}");
}

#[test]
fn writes_go_on_if_one_disk_is_full_and_another_server_restarts_needs_namespaces() {
    in_namespaces(|| {
        let directory = TempDir::new().unwrap();
        let mounted = Mounted::new(&directory.path().join("m"), 64 << 20);
        let mut cluster = Cluster::plan(3, &["--log-max", "4MiB", "--disk-reserve", "8MiB"]);
        cluster.plans[0].data = mounted.0.join("data");
        cluster.start_all();
        cluster.leader();
        mounted.fill_but(0);
        eventually("the full disk", || cluster.server(0).info("quorate_disk_full") == "1");
        for is_orderly in [true, false, true] {
            lead(&cluster, 2);
            // The leader prefers a server that has said that it has caught up.
            eventually("the reports", || {
                let servers = text(&cluster.server(2).client().call(&["SERVERS"]));
                !servers.contains("\"is_replaying\":true")
            });
            let leader = cluster.take(2);
            if is_orderly {
                leader.stop();
                assert_eq!(cluster.leader(), 1, "the server with free space");
            } else {
                leader.kill();
            }
            cluster.restart(2);
            for at in [1, 2] {
                let mut client = cluster.server(at).client();
                eventually("a write", || matches!(client.call(&["APPEND", "k", "v"]), Frame::Integer(_)));
            }
        }
    });
}

#[test]
fn a_leader_without_a_free_connection_does_not_mean_that_the_cluster_does_not_serve() {
    let mut cluster = Cluster::plan(3, &[]);
    cluster.plans[0].flags.extend(["--max-connections", "3"].map(str::to_owned));
    cluster.start_all();
    lead(&cluster, 0);
    let mut clients = Vec::new();
    eventually("the last connection", || {
        let mut client = cluster.server(0).client();
        let is_full = !matches!(client.try_call(&["PING"]), Some(Frame::Simple(_)));
        clients.push(client);
        is_full
    });
    let (code, out, _) = run(&["status", "--servers", &cluster.addresses()], b"");
    let verdict = out.lines().next().unwrap_or_default();
    assert!(code == 0 && verdict.starts_with("Degraded: the cluster serves, but its leader"), "{code} {out}");
    assert!(verdict.contains("max number of clients"), "{verdict}");
}

/// The limit of a majority counts, and not that of the server that happens to lead.
#[test]
fn a_leader_with_a_smaller_memory_limit_deletes_nothing() {
    let mut cluster = Cluster::plan(3, &["--memory-policy", "allkeys-lru"]);
    for (plan, limit) in cluster.plans.iter_mut().zip(["4MiB", "64MiB", "64MiB"]) {
        plan.flags.extend(["--memory-max", limit].map(str::to_owned));
    }
    cluster.start_all();
    lead(&cluster, 1);
    let mut client = cluster.server(1).client();
    let value = "x".repeat(100_000);
    client.set_keys(100, &value);
    cluster.take(2).stop();
    lead(&cluster, 0);
    assert_eq!(client.call(&["SET", "one more", "v"]), ok());
    assert_eq!(client.call(&["DBSIZE"]), Frame::Integer(101));
    cluster.restart(2);
    let problem = cluster.server(0).has_problem("limits-differ", "");
    assert!(problem.contains("--memory-max is 4.00M here and 64.00M on server"), "{problem}");
}

/// The program that collects the log hangs, and the pipe to it is full.
#[test]
fn a_server_serves_if_nothing_reads_its_log() {
    let (_directory, plan) = Plan::temporary();
    let (read, mut full) = std::io::pipe().unwrap();
    fcntl_setfl(&full, OFlags::NONBLOCK).unwrap();
    while full.write(b"\n").is_ok() {}
    fcntl_setfl(&full, OFlags::empty()).unwrap();
    let mut server = plan.spawn_as(plan.command().stderr(full));
    server.ready(1);
    let mut client = server.client();
    eventually("a write", || client.call(&["SET", "k", "v"]) == ok());
    for _ in 0..2_000 {
        client.send(&["FLUSHDB"]);
    }
    (0..2_000).for_each(|_| assert_eq!(client.receive(), Some(ok())));

    server.read_log(read);
    server.has_logged(" lines of the log are missing here");
    server.signal(rustix::process::Signal::TERM);
    let (code, log) = server.ended();
    let (before, after) = log.split_once(" lines of the log are missing here").unwrap();
    assert!(before.contains("is a member of cluster") && after.contains("stopped"), "{after}");
    let missing: usize = before.split(' ').next_back().unwrap().parse().unwrap();
    assert!((500..2_000).contains(&missing), "{missing}");
    assert_eq!(code, Some(0));
}

/// The process that started it has closed its end of the pipe.
#[test]
fn a_server_serves_if_nothing_reads_its_standard_output() {
    let (_directory, plan) = Plan::temporary();
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let server = plan.spawn_as(plan.command().stdout(writer));
    server.has_logged("standard output cannot be written: ");
    assert_eq!(server.client().call(&["SET", "k", "v"]), ok());
}

/// Otherwise, the server's process would end without a message.
#[test]
fn a_server_says_that_the_size_of_its_files_is_limited() {
    let server = Server::alone(&[]);
    let limit = Rlimit { current: Some(1 << 20), maximum: Some(1 << 20) };
    prlimit(Some(server.pid()), Resource::Fsize, limit).unwrap();
    let mut client = server.client();
    let value = "v".repeat(1 << 20);
    while client.try_call(&["SET", "k", &value]) == Some(ok()) {}
    let (code, log) = server.ended();
    assert!(code == Some(4) && log.contains("File too large"), "{code:?} {log}");
}

/// The other servers have its old address in their settings.
#[test]
fn a_server_that_has_moved_is_named_with_the_setting_to_correct() {
    let mut cluster = Cluster::start(3);
    cluster.take(0).stop();
    let (old, new) = (cluster.plans[0].peer_port, free_port());
    cluster.plans[0].peers = cluster.plans[0].peers.replace(&old.to_string(), &new.to_string());
    cluster.restart(0);
    let step = format!("listens on 127.0.0.1:{new}, but --peers of this server says 127.0.0.1:{old}: ");
    eventually("the next step", || {
        let status = run(&["status", "--servers", &cluster.addresses()], b"").1;
        let verdict = status.lines().next().unwrap_or_default();
        verdict.starts_with("Degraded: 2 of 3 ") && verdict.contains(&step)
    });
    // This server gets no answers, but the others are not missing.
    let problem = cluster.server(0).has_problem("no-majority", "");
    assert!(problem.contains(&format!("cannot connect to this server at 127.0.0.1:{new}")), "{problem}");
}

/// With the files above the new limit, nothing can be opened until clients have gone.
#[test]
fn the_log_continues_after_the_limit_of_open_files_was_lowered() {
    let server = Server::alone(&["--log-max", "1MiB"]);
    let mut clients: Vec<Client> = (0..300).map(|_| server.client()).collect();
    clients.iter_mut().for_each(|client| assert_eq!(client.call(&["PING"]), Frame::simple("PONG")));
    let limit = Rlimit { current: Some(100), maximum: Some(100) };
    prlimit(Some(server.pid()), Resource::Nofile, limit).unwrap();
    let mut client = clients.pop().unwrap();
    let value = "v".repeat(100_000);
    (0..60).for_each(|_| assert_eq!(client.call(&["SET", "k", &value]), ok()));
    server.has_logged("closed the connection of client");
}

/// Clients take every file that the process may open. Some must be left for the other servers.
#[test]
fn a_server_returns_although_clients_use_all_open_files() {
    const FILES_MAX: u64 = 100;
    let mut cluster = Cluster::start(3);
    let limit = Rlimit { current: Some(FILES_MAX), maximum: Some(FILES_MAX) };
    prlimit(Some(cluster.server(0).pid()), Resource::Nofile, limit).unwrap();
    let mut clients = Vec::new();
    let mut fill = |cluster: &Cluster| {
        for _ in 0..FILES_MAX {
            let mut client = cluster.server(0).client();
            client.send(&["PING"]);
            match client.receive() {
                Some(Frame::Simple(_)) => clients.push(client),
                answer => return assert_eq!(text(&answer.unwrap()), "ERR max number of clients reached"),
            }
        }
        panic!("every client was accepted");
    };
    fill(&cluster);
    cluster.take(2).kill();
    fill(&cluster);
    cluster.restart(2);
    cluster.take(1).kill();
    let mut client = cluster.server(2).client();
    eventually("a write", || client.call(&["SET", "k", "v"]) == ok());
    cluster.restart(1);
    let (_, out, _) = run(&["status", "--servers", &cluster.addresses()], b"");
    let verdict = out.lines().next().unwrap_or_default();
    assert!(
        verdict.starts_with("Degraded: ") && verdict.contains("ERR max number of clients reached"),
        "{out}"
    );
    // The server looks for problems once a second.
    cluster.server(0).has_logged("connections-full: ");
    cluster.server(0).has_logged("the limit of open files");
    drop(clients);
    eventually("the end of the problem", || {
        let status = run(&["status", "--servers", &cluster.addresses()], b"").1;
        status.starts_with("Healthy")
    });
}
