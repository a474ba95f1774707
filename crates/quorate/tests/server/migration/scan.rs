//! `quorate import --scan`, for a server that lets no replica copy it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_harness::{Cluster, Outcome, Redis, run, text};

use crate::migration::live::{assert_same, fill, start_import, start_writers, take_over};

/// What managed services forbid, and their setting for events.
const SETTINGS: &str = "notify-keyspace-events AE\nrename-command PSYNC \"\"\nrename-command SYNC \"\"\nrename-command REPLCONF \"\"\n\
                        rename-command CONFIG \"\"\n";

#[test]
fn a_managed_redis_moves_while_it_is_used() {
    let (redis, cluster) = (Redis::start_as(SETTINGS), Cluster::start(3));
    let (source, servers) = (redis.url(), cluster.addresses());
    let arguments = [&*source, "--servers", &servers];
    let mut theirs = redis.client();
    fill(&mut theirs);
    theirs.call(&[
        "FUNCTION",
        "LOAD",
        "#!lua name=l\nredis.register_function('f', function() return '7' end)",
    ]);
    theirs.call(&["XGROUP", "CREATE", "queue", "g", "$", "MKSTREAM"]);
    run(&[&["import"], &arguments[..]].concat(), b"").failed_with("For a managed service, add --scan");
    let arguments = [&*source, "--scan", "--servers", &servers];
    let (status, out, err) = run(&[&["import", "--check"], &arguments[..]].concat(), b"");
    assert!(out.contains("permissions    ok"), "{status} {out}{err}");

    let stops = Arc::new(AtomicBool::new(false));
    let writers = start_writers(redis.port, 2, &stops);
    drop(start_import(&arguments));
    // No event reports these.
    theirs.call(&["FLUSHDB"]);
    fill(&mut theirs);
    theirs.call(&["XGROUP", "CREATE", "queue", "g", "$", "MKSTREAM"]);
    theirs.call(&["XADD", "queue", "1-1", "job", "1"]);
    let second = start_import(&arguments);
    theirs.call(&["XREADGROUP", "GROUP", "g", "worker", "STREAMS", "queue", ">"]);
    take_over(&arguments);
    drop(second);
    stops.store(true, Ordering::Relaxed);
    // The last writes of the applications wait, and must not happen after all.
    theirs.call(&["CLIENT", "KILL", "TYPE", "normal"]);
    theirs.call(&["CLIENT", "UNPAUSE"]);
    let mut ours = cluster.server(cluster.leader()).client();
    assert_same(&mut theirs, &mut ours);
    assert_eq!(text(&ours.call(&["FCALL", "f", "0"])), "7");
    for (seed, writer) in writers {
        assert_eq!(text(&ours.call(&["GET", &format!("sum{seed}")])), writer.join().unwrap().to_string());
    }
}

#[test]
fn a_redis_that_does_not_report_changes_is_refused() {
    let (redis, cluster) = (Redis::start_as("notify-keyspace-events E$gl\n"), Cluster::start(1));
    let source = redis.url();
    let arguments = ["import", &source, "--scan", "--servers", &cluster.addresses()];
    run(&arguments, b"").failed_with("set notify-keyspace-events to AE");
    let (status, out, _) = run(&[&arguments[..], &["--check"]].concat(), b"");
    assert!(status == 1 && out.contains("FAILED: changes are not reported"), "{out}");
}
