//! A new cluster ends at the newest format level, whenever its servers are stopped.

use std::thread;
use std::time::{Duration, Instant};

use quorate_harness::{Cluster, Server, eventually, ok, text, wait_until};
use quorate_keyspace::levels::LEVEL_MAX;

/// Three servers need less than this time from their start to their founding entry, unless an election fails.
const FOUNDING_MS: u64 = 800;

/// Starts three empty servers with these flags, and kills all of them when `wait` returns.
fn interrupted(flags: &[&str], wait: impl FnOnce(&Cluster)) -> Cluster {
    let mut cluster = Cluster::plan(3, &[]);
    cluster.servers = cluster.plans.iter().map(|plan| Some(plan.clone().with_flags(flags).spawn())).collect();
    wait(&cluster);
    cluster.kill_all();
    cluster
}

#[track_caller]
fn assert_newest_level(cluster: &Cluster) {
    for server in cluster.servers.iter().flatten() {
        eventually("a write", || server.client().call(&["SET", "k", "v"]) == ok());
        assert_eq!(server.number("quorate_level"), u64::from(LEVEL_MAX));
    }
}

#[test]
fn a_founding_that_was_interrupted_waits_for_all_servers() {
    // Two servers of three cannot elect a leader before they are members, and then wait for this timeout.
    let is_member = |server: &Server| server.log().contains("is a member of cluster");
    let mut cluster = interrupted(&["--election-timeout=2s"], |cluster| {
        eventually("three members", || cluster.servers.iter().flatten().all(is_member));
    });
    cluster.restart(0);
    cluster.restart(1);
    // On a busy machine, the kill can come after the founding entry. Then two servers are enough.
    let waits_or_serves = |server: &Server| {
        text(&server.client().call(&["INFO"])).contains("not founded yet, and waits for server 3")
            || server.number("quorate_level") == u64::from(LEVEL_MAX)
    };
    eventually("a leader", || cluster.servers.iter().flatten().any(waits_or_serves));
    cluster.restart(2);
    assert_newest_level(&cluster);
}

#[test]
fn servers_that_are_killed_at_200_instants_of_their_founding_end_at_the_newest_level() {
    let found = |seed| {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut pause =
            || wait_until(Instant::now() + Duration::from_micros(random.u64(..FOUNDING_MS * 1_000)));
        let mut cluster = interrupted(&[], |_| pause());
        cluster.restart(0);
        cluster.restart(1);
        // The first two servers may elect a leader before the third one returns.
        pause();
        cluster.restart(2);
        assert_newest_level(&cluster);
    };
    thread::scope(|scope| {
        for first in 0..4 {
            scope.spawn(move || (first..200).step_by(4).for_each(found));
        }
    });
}
