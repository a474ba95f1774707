//! Migrations from files, from Redis and from other clusters into a sharded cluster, and out of it.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicBool;
use std::thread;

use quorate_harness::{Client, Cluster, Machines, Outcome, Redis, bulk, eventually, ok, run, succeeds, text};
use quorate_resp::Frame;

use super::files::LIBRARY;
use super::{answers, items};
use crate::migration::files::saved;
use crate::migration::live::{assert_same, fill, start_import, write};

#[test]
fn a_file_with_three_times_what_one_process_holds_fits_into_four_groups() {
    const LIMIT: usize = 12 << 20;
    let (redis, machines) = (Redis::start(), Machines::start(1, 4, &["--memory-max", &format!("{LIMIT}b")]));
    let (mut theirs, value) = (redis.client(), "x".repeat(10_000));
    let mut keys: BTreeSet<String> =
        (0..=3 * LIMIT / value.len()).map(|number| format!("key:{number}")).collect();
    assert_eq!(theirs.call(&["CONFIG", "SET", "rdbcompression", "no"]), ok());
    keys.iter().for_each(|key| assert_eq!(theirs.call(&["SET", key, &value]), ok()));
    // Such values are built under another name.
    for key in ["a", "b"] {
        theirs.call(&["RPUSH", key, &value.repeat(60), &value.repeat(60)]);
        keys.insert(key.to_owned());
    }
    theirs.call(&["FUNCTION", "LOAD", LIBRARY]);
    std::fs::write(machines.path("dump.rdb"), saved(&mut theirs)).unwrap();
    let said = machines.succeeds(&["import", &machines.path("dump.rdb")]);
    assert!(said.contains("1 library"), "{said}");

    let proxy = machines.proxy(&[]);
    let (mut client, mut found, mut cursor) = (proxy.client(), Vec::new(), "0".to_owned());
    while found.is_empty() || cursor != "0" {
        let [next, page] = items(client.call(&["SCAN", &cursor, "COUNT", "300"])).try_into().unwrap();
        cursor = text(&next);
        found.extend(items(page).iter().map(text));
    }
    found.sort();
    assert!(found.iter().eq(&keys));
    answers(
        &mut client,
        &[("llen a", ":2"), ("llen b", ":2"), ("fcall one 1 a", ":1"), ("fcall one 1 b", ":1")],
    );
    assert!(machines.run(&["import", &machines.path("dump.rdb")]).1.contains("keys already"));
}

/// Applications write to these ports of the source while the import is killed and servers die. They use keys
/// of several groups together.
fn move_while_used(source: &str, ports: &[u16], machines: &mut Machines) {
    let (stops, servers, mut theirs) =
        (AtomicBool::new(false), machines.addresses(), Client::connect(ports[0]));
    fill(&mut theirs);
    let arguments = [source, "--servers", &servers, "--groups", "3"];
    let proxy = machines.proxy(&[]);
    let sums: Vec<i64> = thread::scope(|scope| {
        let stops = &stops;
        let writers: Vec<_> =
            (1..).zip(ports).map(|(seed, port)| scope.spawn(move || write(*port, seed, stops))).collect();
        let moved = scope.spawn(|| {
            for group in 1..=3 {
                let _import = start_import(&arguments);
                let value = format!("before {group} restarts");
                // A sharded source refuses keys of several slots.
                if theirs.call(&["MSET", "a", &value, "b", &value]) != ok() {
                    assert_eq!(theirs.call(&["SET", "a", &value]), ok());
                }
                machines.restart(0, group);
                eventually("the change", || proxy.client().call(&["GET", "a"]) == bulk(&value));
            }
            answers(&mut proxy.client(), &[("set a x", "-READONLY"), ("set b x", "-READONLY")]);
            assert!(
                machines.succeeds(&["import", "--switch", source]).contains("the cluster has taken over")
            );
        });
        let result = moved.join();
        // After a cutover, they end by themselves.
        stops.store(result.is_err(), std::sync::atomic::Ordering::Relaxed);
        let sums = writers.into_iter().map(|writer| writer.join().unwrap()).collect();
        result.unwrap();
        sums
    });
    let mut ours = proxy.client();
    for (seed, sum) in (1..).zip(sums) {
        assert_eq!(ours.call(&["GET", &format!("sum{seed}")]), bulk(&sum.to_string()));
    }
    for key in ["a", "b", "c"] {
        assert_eq!(ours.call(&["SET", &format!("{{{key}}}new"), "1"]), ok());
        assert_eq!(ours.call(&["DEL", &format!("{{{key}}}new")]), Frame::Integer(1));
    }
    assert!(machines.succeeds(&["import", source]).contains("nothing to do"));
}

#[test]
fn a_redis_moves_into_groups_while_it_is_used() {
    let (redis, mut machines) = (Redis::start_as("repl-diskless-sync-delay 0"), Machines::start(1, 3, &[]));
    let mut theirs = redis.client();
    move_while_used(&redis.url(), &[redis.port; 3], &mut machines);
    // The source counts some commands of the comparison as writes.
    theirs.call(&["CONFIG", "SET", "min-replicas-to-write", "0"]);
    assert_same(&mut theirs, &mut machines.proxy(&[]).client());
}

#[test]
fn a_cluster_with_one_group_moves_into_groups_while_all_its_servers_are_used() {
    let (mut old, mut machines) = (Cluster::start(3), Machines::start(1, 3, &[]));
    let ports: Vec<u16> = old.plans.iter().map(|plan| plan.port).collect();
    let source = format!("redis://127.0.0.1:{}", ports[0]);
    run(&["import", &source, "--replace", "--servers", &old.addresses()], b"")
        .failed_with("belongs to the cluster of --servers");
    move_while_used(&source, &ports, &mut machines);
    assert_same(&mut old.server(1).client(), &mut machines.proxy(&[]).client());

    succeeds(&["snapshot", "--servers", &old.addresses()]);
    old.kill_and_restart(2);
    old.server(2).serving();
    answers(&mut old.server(2).client(), &[("set late 1", "-READONLY"), ("flushall", "-READONLY")]);
    let (_, shown, _) = run(&["status", "--servers", &old.addresses()], b"");
    assert!(shown.contains("another cluster has taken the place of this one"), "{shown}");
    machines.succeeds(&["import", "--abort", "--discard-writes", &source]);
    answers(&mut old.server(2).client(), &[("set late 1", "+OK")]);
    answers(
        &mut machines.proxy(&[]).client(),
        &[("dbsize", ":0"), ("set a 1", "+OK"), ("select 3", "+OK"), ("dbsize", ":0")],
    );
}

#[test]
fn two_groups_become_three_while_they_are_used() {
    let (old, mut machines) = (Machines::start(1, 2, &[]), Machines::start(1, 3, &[]));
    let proxy = old.proxy_of(0, &[]);
    let source = format!("redis://127.0.0.1:{}", proxy.port);
    assert!(old.run(&["import", &source, "--replace"]).1.contains("belongs to the cluster of --servers"));
    move_while_used(&source, &[proxy.port; 3], &mut machines);
    assert_same(&mut proxy.client(), &mut machines.proxy(&[]).client());
    answers(&mut proxy.client(), &[("set a 1", "-READONLY"), ("set b 1", "-READONLY")]);
    // The server of any group leads to the same migration.
    machines.succeeds(&[
        "import",
        "--abort",
        "--discard-writes",
        &format!("redis://127.0.0.1:{}", proxy.port + 20),
    ]);
    answers(&mut proxy.client(), &[("set a 1", "+OK"), ("set b 1", "+OK")]);
}

#[test]
fn three_groups_become_one_while_a_server_of_the_source_restarts_and_a_group_is_emptied() {
    let (mut old, cluster) = (Machines::start(1, 3, &[]), Cluster::start(1));
    let (proxy, source) = (old.proxy(&[]), format!("redis://127.0.0.1:{}", old.plans[0].port + 10));
    let (mut theirs, mut ours) = (proxy.client(), cluster.server(0).client());
    fill(&mut theirs);
    let _import = start_import(&[&source, "--servers", &cluster.addresses()]);
    old.kill_group(2);
    eventually("the end of the run", || {
        let clients = text(&old.groups[0][0].client().call(&["CLIENT", "LIST"]));
        !clients.contains("quorate-move")
    });
    old.start_group(2);
    answers(&mut theirs, &[("set a 1", "+OK"), ("set b 1", "+OK"), ("set c 1", "+OK")]);
    eventually("the changes", || ours.call(&["EXISTS", "a", "b", "c"]) == Frame::Integer(3));
    answers(&mut old.groups[2][0].client(), &[("flushdb", "+OK")]);
    eventually("the flush", || ours.call(&["EXISTS", "a"]) == Frame::Integer(0));
    assert_eq!(ours.call(&["EXISTS", "b", "c"]), Frame::Integer(2));
    fill(&mut theirs);
    succeeds(&["import", "--switch", &source, "--servers", &cluster.addresses()]);
    assert_same(&mut theirs, &mut ours);
}

#[test]
fn databases_that_are_emptied_or_exchanged_arrive_and_keys_in_use_stay() {
    let (redis, machines) = (Redis::start_as("repl-diskless-sync-delay 0"), Machines::start(1, 2, &[]));
    let (mut theirs, source, proxy) = (redis.client(), redis.url(), machines.proxy(&[]));
    let mut ours = proxy.client();
    answers(&mut theirs, &[("set a 1", "+OK"), ("set b 1", "+OK")]);
    answers(&mut ours, &[("set a mine", "+OK")]);
    assert!(machines.run(&["import", &source]).1.contains("has 1 key already"));
    answers(&mut ours, &[("set b mine", "+OK")]);

    let import = start_import(&[&source, "--replace", "--servers", &machines.addresses(), "--groups", "2"]);
    answers(
        &mut theirs,
        &[
            ("flushall", "+OK"),
            ("set c 2", "+OK"),
            ("set d 2", "+OK"),
            ("select 1", "+OK"),
            ("set k 3", "+OK"),
            ("move k 2", ":1"),
        ],
    );
    answers(&mut ours, &[("select 2", "+OK")]);
    eventually("the key", || ours.call(&["GET", "k"]) == bulk("3"));
    drop(import);
    answers(&mut theirs, &[("swapdb 1 2", "+OK")]);
    assert!(machines.run(&["import", "--switch", &source]).1.contains("has swapped two databases"));
    machines.succeeds(&["import", "--switch", &source]);
    answers(
        &mut ours,
        &[
            ("dbsize", ":0"),
            ("select 1", "+OK"),
            ("keys *", "*1 $1 k"),
            ("select 0", "+OK"),
            ("dbsize", ":2"),
            ("get a", "$-1"),
        ],
    );
}
