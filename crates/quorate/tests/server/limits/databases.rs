//! Databases with their own memory limits and eviction policies. `scripts/databases` has the tests with a job
//! queue and many faults, and compares the hit rates with those of Redis.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::ops::Range;
use std::process::Command;
use std::sync::mpsc::{Receiver, channel};
use std::thread;

use quorate_harness::{
    Client, Cluster, Redis, Server, assert_says, eventually, ok, quorate, run_merged, text,
};
use quorate_resp::Frame;
use serde_json::Value;

use crate::support::lines::answers;
use crate::support::programs::run;

fn tool(cluster: &Cluster, line: &str) -> (i32, String) {
    let servers = cluster.addresses();
    run_merged(&Vec::from_iter(line.split(' ').chain(["--servers", &servers])), b"")
}

#[track_caller]
fn succeeds(cluster: &Cluster, line: &str) -> String {
    let (code, said) = tool(cluster, line);
    assert_eq!(code, 0, "{said}");
    said
}

fn figure(cluster: &Cluster, database: u64, name: &str) -> u64 {
    let listed: Vec<Value> = serde_json::from_str(&succeeds(cluster, "databases list --json")).unwrap();
    listed.iter().find(|it| it["number"] == database).unwrap()[name].as_u64().unwrap()
}

fn client_in(cluster: &Cluster, server: usize, database: u8) -> Client {
    let mut client = cluster.server(server).client();
    assert_eq!(client.call(&["SELECT", &database.to_string()]), ok());
    client
}

/// Sets these keys to values of 1,000 bytes. No write may be refused.
fn fill(client: &mut Client, keys: Range<usize>) {
    client.set_in_pipelines(20, keys.map(|key| (key.to_string(), "v".repeat(1_000))));
}

fn count_existing(client: &mut Client, keys: Range<usize>) -> i64 {
    let words = Vec::from_iter(["EXISTS".to_owned()].into_iter().chain(keys.map(|key| key.to_string())));
    let Frame::Integer(count) = client.call(&words) else { panic!("no count") };
    count
}

#[test]
fn a_cache_evicts_only_its_own_keys_and_a_queue_keeps_all_of_its_keys() {
    let mut cluster = Cluster::start_with(3, &["--memory-max", "4MiB", "--memory-policy", "allkeys-random"]);
    cluster.server(0).serving_at_newest_level();
    succeeds(&cluster, "databases set 1 --memory-max 1mb --memory-policy allkeys-lru");
    succeeds(&cluster, "databases set 5 --memory-policy noeviction");
    fill(&mut client_in(&cluster, 0, 2), 0..500);
    fill(&mut client_in(&cluster, 1, 5), 0..500);
    fill(&mut client_in(&cluster, 2, 1), 0..5_000);
    assert!((900_000..=1 << 20).contains(&figure(&cluster, 1, "memory_bytes")));
    assert_eq!([2, 5].map(|database| figure(&cluster, database, "keys")), [500; 2]);

    // At the limit of the group, the queue takes the memory of the two other databases.
    cluster.kill_all();
    cluster.start_all();
    cluster.serving();
    let mut queue = client_in(&cluster, 0, 5);
    fill(&mut queue, 500..3_200);
    assert_eq!(count_existing(&mut queue, 0..3_200), 3_200);
    assert!(figure(&cluster, 1, "keys") < 700 && figure(&cluster, 2, "keys") < 400);

    succeeds(&cluster, "databases set 5 --memory-max 1mb");
    let refusal = text(&queue.call(&["SET", "k", "v"]));
    assert_says(&refusal, &["OOM", "database 5 has reached its limit of 1048576 bytes"]);
    answers(&mut queue, &[("swapdb 1 5", "-ERR these databases have different"), ("dbsize", ":3200")]);
    let (_, status) = tool(&cluster, "status");
    assert_says(&status, &["database 5 uses 3.", "allkeys-random (default)", "COMMANDS/S"]);
    assert_says(&tool(&cluster, "databases set 1").1, &["--memory-max", "--memory-policy"]);
}

/// The hot keys are read only at a follower, and before all other keys are written.
#[test]
fn frequently_read_keys_stay_also_after_a_failover() {
    let mut cluster = Cluster::start(3);
    cluster.server(0).serving_at_newest_level();
    succeeds(&cluster, "databases set 1 --memory-max 1mb --memory-policy allkeys-lfu");
    let leader = cluster.leader();
    let reader = cluster.other(leader);
    let mut client = client_in(&cluster, reader, 1);
    fill(&mut client, 0..100);
    let mut reads = 0;
    // Two samples of the rate are more than a second apart, so the reports of earlier reads have left by
    // then.
    eventually("the rate of the reads", || {
        reads += 1;
        client.call(&Vec::from_iter(
            ["MGET".to_owned()].into_iter().chain((0..100).map(|key| key.to_string())),
        ));
        figure(&cluster, 1, "commands_per_s") > 0 && reads > 20
    });
    eventually("the end of the reads", || figure(&cluster, 1, "commands_per_s") == 0);
    cluster.kill_and_restart(reader);
    let third = 3 - leader - reader;
    succeeds(&cluster, &format!("members transfer {}", third + 1));
    let mut client = client_in(&cluster, third, 1);
    fill(&mut client, 100..4_000);
    // A random choice, or LRU, would leave about 3 of them.
    assert!(count_existing(&mut client, 0..100) > 90);
}

/// Starts a relay in front of this port, and returns its address. It keeps the first `count` requests that
/// contain `SETLIMITS`, and ends their connections, like a server that stalls before it reads a request.
fn keep_changes(port: u16, mut count: usize) -> (String, Receiver<Vec<u8>>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (address, (keep, kept)) = (listener.local_addr().unwrap().to_string(), channel());
    thread::spawn(move || {
        for mut client in listener.incoming().map_while(Result::ok) {
            let mut server = TcpStream::connect(("127.0.0.1", port)).unwrap();
            let (mut from, mut to) = (server.try_clone().unwrap(), client.try_clone().unwrap());
            thread::spawn(move || drop(io::copy(&mut from, &mut to)));
            let mut buffer = [0; 4_096];
            while let Ok(length @ 1..) = client.read(&mut buffer) {
                let request = &buffer[..length];
                if count > 0 && request.windows(9).any(|word| word == b"SETLIMITS") {
                    count -= 1;
                    keep.send(request.to_vec()).unwrap();
                    break;
                }
                server.write_all(request).unwrap();
            }
            drop([client, server].map(|socket| socket.shutdown(Shutdown::Both)));
        }
    });
    (address, kept)
}

#[test]
fn a_late_copy_of_a_change_does_not_undo_a_newer_change() {
    let cluster = Cluster::start(1);
    cluster.server(0).serving_at_newest_level();
    let (relay, kept) = keep_changes(cluster.server(0).port, 1);
    let first = ["databases", "set", "5", "--memory-max", "1mb", "--servers", &relay];
    assert_eq!(run_merged(&first, b"").0, 0);
    succeeds(&cluster, "databases set 5 --memory-max 2mb");
    eventually("no session of the tool", || cluster.server(0).number("quorate_sessions") == 0);
    let mut late = cluster.server(0).client();
    late.send_raw(&kept.try_recv().unwrap());
    late.receive().unwrap();
    assert_eq!(figure(&cluster, 5, "memory_bytes_max"), 2 << 20);
}

/// The tool gives up, so its session stays open, and nothing has run under its sequence number.
#[test]
fn a_change_without_a_reply_does_not_undo_a_newer_change() {
    let mut cluster = Cluster::plan(1, &[]);
    let (relay, kept) = keep_changes(cluster.plans[0].port, usize::MAX);
    // The tool finds the server only through the relay.
    cluster.plans[0].flags = vec!["--advertise".to_owned(), relay.clone()];
    cluster.start_all();
    cluster.server(0).serving_at_newest_level();
    cluster.server(0).client().call_all(&["ACL SETUSER default -info"]);
    let first = ["databases", "set", "5", "--memory-max", "1mb", "--timeout", "3s", "--servers", &relay];
    assert_says(&run_merged(&first, b"").1, &["may have been executed"]);
    cluster.server(0).client().call_all(&["ACL SETUSER default +info", "DATABASE SETLIMITS 5 MAXMEMORY 2mb"]);
    // The version survives a snapshot and a restart.
    let before = cluster.server(0).info("quorate_snapshots_taken");
    cluster.server(0).client().call(&["BGSAVE"]);
    eventually("a snapshot", || cluster.server(0).info("quorate_snapshots_taken") != before);
    cluster.kill_and_restart(0);
    cluster.server(0).serving();
    let mut late = cluster.server(0).client();
    late.send_raw(&kept.try_recv().unwrap());
    assert_says(&text(&late.receive().unwrap()), &["have another version"]);
    assert_eq!(figure(&cluster, 5, "memory_bytes_max"), 2 << 20);
}

#[test]
fn a_policy_can_be_set_while_the_memory_is_full() {
    let cluster = Cluster::start_with(1, &["--memory-max", "1MiB"]);
    cluster.server(0).serving_at_newest_level();
    let (mut client, value) = (client_in(&cluster, 0, 1), "v".repeat(10_000));
    let mut replies = (0..1_000).map(|key| client.call(&["SET", &key.to_string(), &value]));
    assert_says(&text(&replies.find(|reply| *reply != ok()).unwrap()), &["OOM"]);
    succeeds(&cluster, "databases set 1 --memory-policy allkeys-lru");
    eventually("room for a write", || client.call(&["SET", "new", &value]) == ok());
}

#[test]
fn the_check_of_an_import_knows_the_limits() {
    let (redis, cluster) = (Redis::start(), Cluster::start(1));
    cluster.server(0).serving_at_newest_level();
    let mut source = redis.client();
    source.set_keys(3_000, "small");
    assert_eq!(source.call(&["SELECT", "1"]), ok());
    fill(&mut source, 0..500);
    let check = || tool(&cluster, &format!("import --check redis://127.0.0.1:{}", redis.port)).1;
    succeeds(&cluster, "databases set 0 --memory-max 400kb");
    succeeds(&cluster, "databases set 1 --memory-max 400kb --memory-policy allkeys-lru");
    assert_says(&check(), &["FAILED: database 1 has about", "quorate databases set --help"]);
    succeeds(&cluster, "databases set 1 --memory-max 1mb");
    assert!(!check().contains("limit in the cluster"));
}

#[test]
fn the_search_for_hot_keys_works_through_a_proxy_and_ignores_a_client_that_does_not_touch() {
    let cluster = Cluster::start(1);
    cluster.server(0).serving_at_newest_level();
    succeeds(&cluster, "databases set 0 --memory-policy allkeys-lfu");
    let proxy = Server::proxy(&cluster.addresses(), &[]);
    let mut tool = proxy.listening();
    tool.call_all(&["CLIENT NO-TOUCH ON", "MSET hot 1 cold 1"]);
    eventually("the policy", || tool.call(&["OBJECT", "FREQ", "hot"]) == Frame::Integer(0));
    answers(&mut tool, &[("get cold", "$1"); 9]);
    drop(tool);
    answers(&mut proxy.client(), &[("get hot", "$1"); 5]);
    let port = proxy.address().rsplit_once(':').unwrap().1.to_owned();
    let found = run(Command::new("redis-cli").args(["-p", &port, "--hotkeys"]));
    assert!(found.contains("counter: 5") && !found.contains("cold"), "{found}");
}

#[test]
fn on_a_terminal_the_tool_asks_before_it_evicts() {
    let cluster = Cluster::start(1);
    cluster.server(0).serving_at_newest_level();
    fill(&mut client_in(&cluster, 0, 1), 0..100);
    let program = quorate().get_program().to_str().unwrap().to_owned();
    let line = format!(
        "databases set 1 --memory-max 50kb --memory-policy allkeys-lru --servers {}",
        cluster.addresses()
    );
    for (answer, limit) in [("n", 0), ("y", 50 << 10)] {
        let said = run(Command::new("sh")
            .args(["-c", &format!("echo {answer} | script -qc '{program} {line}' /dev/null")]));
        assert_says(&said, &["in 100 keys", "Continue?"]);
        assert_eq!(figure(&cluster, 1, "memory_bytes_max"), limit);
    }
}

#[test]
fn with_a_limit_one_user_cannot_take_all_room_for_scripts() {
    let mut cluster = Cluster::start(1);
    cluster.server(0).serving_at_newest_level();
    succeeds(&cluster, "databases set 1 --memory-max 1mb");
    let script = |number: usize| format!("return {number} --{}", "x".repeat(1_000_000));
    let mut client = cluster.server(0).client();
    client.call_all(&["ACL SETUSER other on >secret ~* +@all"]);
    (0..4).for_each(|number| assert_eq!(text(&client.call(&["SCRIPT", "LOAD", &script(number)])).len(), 40));
    succeeds(&cluster, "snapshot");
    cluster.kill_and_restart(0);
    cluster.serving();
    let mut client = cluster.server(0).client();
    let library = format!("#!lua name=large\nredis.register_function('f', function() end) --{}", script(0));
    for command in [["SCRIPT", "LOAD", &script(4)], ["FUNCTION", "LOAD", &library]] {
        client.is_refused(&command, "ERR the scripts and libraries of this user");
    }
    client.call_all(&["AUTH other secret"]);
    assert_eq!(text(&client.call(&["FUNCTION", "LOAD", &library])), "large");
}
