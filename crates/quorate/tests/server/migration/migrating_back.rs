//! `quorate export --listen`: a Redis server follows the cluster, so that a migration can be undone.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_harness::{Client, Cluster, Process, Redis, bulk, eventually, free_port, ok, quorate};
use quorate_resp::Frame;

use crate::migration::live::{assert_same, fill, start_writers};

/// Returns when the source has everything that the cluster has now.
fn catch_up(number: u32, ours: &mut Client, theirs: &mut Client) {
    let number = number.to_string();
    assert_eq!(ours.call(&["SET", "last-change", &number]), ok());
    eventually("the last change", || theirs.call(&["GET", "last-change"]) == bulk(&number));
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
    let writers = start_writers(cluster.plans[used].port, 2, &stops);
    let export = start_export(port, &servers);
    assert_eq!(theirs.call(&["REPLICAOF", "127.0.0.1", &port.to_string()]), ok());
    let mut ours = cluster.server(used).client();
    fill(&mut ours);
    catch_up(1, &mut ours, &mut theirs);
    assert_eq!(theirs.call(&["GET", "of before"]), Frame::Null);

    // The source continues to follow after each of these faults.
    cluster.kill_and_restart(leader);
    catch_up(2, &mut ours, &mut theirs);
    theirs.call(&["CLIENT", "KILL", "TYPE", "master"]);
    catch_up(3, &mut ours, &mut theirs);
    drop(export);
    let _export = start_export(port, &servers);
    catch_up(4, &mut ours, &mut theirs);

    stops.store(true, Ordering::Relaxed);
    assert!(writers.into_iter().all(|(_, writer)| writer.join().unwrap() > 0));
    catch_up(5, &mut ours, &mut theirs);
    assert_eq!(theirs.call(&["REPLICAOF", "NO", "ONE"]), ok());
    assert_same(&mut theirs, &mut ours);
}

#[test]
fn users_that_change_are_named() {
    let cluster = Cluster::start(1);
    let export = start_export(free_port(), &cluster.addresses());
    let (mut client, mut count) = (cluster.server(0).client(), 0);
    // The export may look at the users only after the first change.
    eventually("the name", || {
        count += 1;
        assert_eq!(client.call(&["ACL", "SETUSER", "bob", &format!("~{count}")]), ok());
        export.log().contains("the user bob has changed. The source")
    });
}
