//! `quorate export --listen`: a Redis server follows the cluster, so that a migration can be undone.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use quorate_harness::{Client, Cluster, Process, Redis, bulk, free_port, ok, quorate, wait_for};
use quorate_resp::Frame;

use crate::migration::live::{assert_same, fill, write};

/// Returns when the source has everything that the cluster has now.
fn catch_up(number: u32, ours: &mut Client, theirs: &mut Client) {
    let number = number.to_string();
    assert_eq!(ours.call(&["SET", "last-change", &number]), ok());
    wait_for("the last change", || (theirs.call(&["GET", "last-change"]) == bulk(&number)).then_some(()));
}

/// A `quorate export` that runs until it is killed.
fn start_export(port: u16, servers: &str) -> Process {
    Process::spawn(quorate().args(["export", "--listen", &format!("127.0.0.1:{port}"), "--servers", servers]))
}

#[test]
fn an_old_server_follows_the_cluster_and_takes_over_again() {
    let (redis, mut cluster) = (Redis::start(), Cluster::start(3));
    let (port, servers) = (free_port(), cluster.addresses());
    let mut theirs = redis.client();
    theirs.call(&["SET", "of before", "x"]);
    let leader = cluster.leader();
    let used = (leader + 1) % 3;
    let stops = Arc::new(AtomicBool::new(false));
    let writers: Vec<_> = (1..=2)
        .map(|seed| {
            let (port, stops) = (cluster.plans[used].port, Arc::clone(&stops));
            thread::spawn(move || write(port, seed, &stops))
        })
        .collect();
    let export = start_export(port, &servers);
    assert_eq!(theirs.call(&["REPLICAOF", "127.0.0.1", &port.to_string()]), ok());
    let mut ours = cluster.server(used).client();
    fill(&mut ours);
    catch_up(1, &mut ours, &mut theirs);
    assert_eq!(theirs.call(&["GET", "of before"]), Frame::Null);

    // The source continues to follow after each of these faults.
    cluster.take(leader).kill();
    cluster.restart(leader);
    catch_up(2, &mut ours, &mut theirs);
    theirs.call(&["CLIENT", "KILL", "TYPE", "master"]);
    catch_up(3, &mut ours, &mut theirs);
    drop(export);
    let _export = start_export(port, &servers);
    catch_up(4, &mut ours, &mut theirs);

    stops.store(true, Ordering::Relaxed);
    assert!(writers.into_iter().all(|writer| writer.join().unwrap() > 0));
    catch_up(5, &mut ours, &mut theirs);
    assert_eq!(theirs.call(&["REPLICAOF", "NO", "ONE"]), ok());
    assert_same(&mut theirs, &mut ours);
}

#[test]
fn users_that_change_are_named() {
    let cluster = Cluster::start(1);
    let mut export = quorate()
        .args(["export", "--listen", &format!("127.0.0.1:{}", free_port())])
        .args(["--servers", &cluster.addresses()])
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let said = BufReader::new(export.stderr.take().unwrap()).lines();
    let _export = Export(export);
    let is_named = thread::spawn(move || {
        said.map_while(Result::ok).any(|line| line.contains("the user bob has changed. The source"))
    });
    let (mut client, mut count) = (cluster.server(0).client(), 0);
    // The export may look at the users only after the first change.
    wait_for("the name", || {
        count += 1;
        assert_eq!(client.call(&["ACL", "SETUSER", "bob", &format!("~{count}")]), ok());
        is_named.is_finished().then_some(())
    });
    assert!(is_named.join().unwrap());
}
