//! Servers are killed, paused and restarted: no acknowledged write is lost, nothing runs twice, and clients
//! of the other servers hardly notice.

use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use quorate_harness::{Cluster, Over, Plan, bulk, eventually, ok, text};
use quorate_resp::Frame;
use rustix::process::Signal;

use crate::appends::{append_until, each_append_is_there_once};

#[test]
fn a_plain_connection_to_a_survivor_sees_no_error_while_the_leader_dies() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader();
    let mut client = cluster.server(cluster.other(leader)).client();
    for length in 1..=50 {
        assert_eq!(client.call(&["APPEND", "k", "x"]), Frame::Integer(length));
    }
    // Some appends are sent while the leader dies, others after that.
    for _ in 51..=100 {
        client.send(&["APPEND", "k", "x"]);
    }
    cluster.take(leader).kill();
    let killed = Instant::now();
    for length in 51..=100 {
        assert_eq!(client.receive(), Some(Frame::Integer(length)));
    }
    assert_eq!(client.call(&["APPEND", "k", "x"]), Frame::Integer(101));
    let outage = killed.elapsed();
    println!("writes went on {} ms after the kill", outage.as_millis());
    // This takes less than a second on an idle machine, but other tests run at the same time.
    assert!(outage < Duration::from_secs(3), "{outage:?}");
    cluster.restart(leader);
    let mut back = cluster.server(leader).client();
    assert_eq!(text(&back.call(&["GET", "k"])).len(), 101);
}

#[test]
fn no_acknowledged_write_is_lost_when_all_servers_die_at_once() {
    let mut cluster = Cluster::start(3);
    let mut client = cluster.server(1).client();
    client.set_keys(100, "v");
    cluster.kill_all();
    cluster.start_all();
    let mut client = cluster.server(2).client();
    assert_eq!(client.call(&["DBSIZE"]), Frame::Integer(100));
    assert_eq!(client.call(&["GET", "k99"]), bulk("v"));
}

#[test]
fn a_minority_answers_no_read_and_no_write() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader();
    let mut client = cluster.server(leader).client();
    assert_eq!(client.call(&["SET", "k", "old"]), ok());
    for at in 0..3 {
        if at != leader {
            cluster.take(at).kill();
        }
    }
    for command in [&["GET", "k"][..], &["SET", "k", "new"], &["GET", "k"], &["DBSIZE"]] {
        let refusal = text(&client.call(command));
        let class = refusal.split(' ').next().unwrap();
        assert!(["CLUSTERDOWN", "INDOUBT"].contains(&class), "{command:?}: {refusal}");
    }
    assert!(cluster.server(leader).info("raft_role") != "leader", "a leader without a majority steps down");
    // With a majority again, the cluster serves. A refused write has not run, unless its outcome was unknown.
    cluster.restart(cluster.servers.iter().position(Option::is_none).unwrap());
    eventually("service", || matches!(client.call(&["GET", "k"]), Frame::Bulk(_)));
}

#[test]
fn a_paused_leader_returns_no_stale_data_when_it_wakes() {
    let cluster = Cluster::start(3);
    let leader = cluster.leader();
    let other = cluster.other(leader);
    let mut old = cluster.server(leader).client();
    assert_eq!(old.call(&["SET", "k", "old"]), ok());
    cluster.server(leader).signal(Signal::STOP);
    // These commands are in the old leader's socket when it wakes, before it can know that it has lost
    // leadership.
    for _ in 0..100 {
        old.send(&["GET", "k"]);
    }
    let mut new = cluster.server(other).client();
    assert_eq!(new.call(&["SET", "k", "new"]), ok());
    cluster.server(leader).signal(Signal::CONT);
    for _ in 0..100 {
        assert_eq!(old.receive(), Some(bulk("new")));
    }
}

/// Sixteen Clerks append to ten keys while the leader is killed repeatedly, and finally all servers at once.
/// Each acknowledged append must be there exactly once, and those of one Clerk to one key in order.
#[test]
fn sixteen_clerks_append_while_leaders_die() {
    const CLERKS: usize = 16;
    const KEYS: usize = 10;
    const KILLS: usize = 10;
    let mut cluster = Cluster::start(3);
    let servers: Vec<String> = cluster.plans.iter().map(Plan::address).collect();
    let over = AtomicBool::new(false);
    let acknowledged: Vec<Vec<(usize, String)>> = std::thread::scope(|scope| {
        let clerk = |clerk: usize| {
            let (servers, over) = (&servers, &over);
            scope.spawn(move || append_until(clerk, servers, over, KEYS))
        };
        let clerks: Vec<_> = (0..CLERKS).map(clerk).collect();
        let until = Over(&over);
        for kill in 0..KILLS {
            let leader = cluster.leader();
            cluster.take(leader).kill();
            // Another server leads before the dead one is restarted.
            cluster.leader();
            cluster.restart(leader);
            println!("kill {} of {KILLS}: server {}", kill + 1, leader + 1);
        }
        cluster.kill_all();
        cluster.start_all();
        cluster.leader();
        drop(until);
        clerks.into_iter().map(|clerk| clerk.join().unwrap()).collect()
    });
    let all = each_append_is_there_once(&mut cluster.server(0).client(), &acknowledged, KEYS);
    println!("{all} acknowledged appends, each there once");
    assert!(all > CLERKS * KILLS, "too few appends to prove anything: {all}");
}
