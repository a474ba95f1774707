//! A cluster grows and shrinks under load, and its leader is removed. Clients notice only a short pause.

#![allow(clippy::print_stdout, reason = "shown where the test fails, to tell which step did")]

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use quorate_harness::{Client, Cluster, Over, Plan, eventually, ok};

use super::cases::{VOTE, column, join, members};
use crate::support::appends::{append_until, each_append_is_there_once};

const CLERKS: usize = 16;
const KEYS: usize = 10;
/// The longest pause for a client of a server that stays.
const GAP_MAX: Duration = Duration::from_secs(1);

/// 3 → 5 → 7 → 3 servers. Sixteen Clerks append, and a plain client of a server that stays sets a key in a
/// loop.
#[test]
fn a_cluster_grows_from_three_to_seven_and_shrinks_to_three_others() {
    let mut cluster = Cluster::start(3);
    let servers: Vec<String> = cluster.plans.iter().map(Plan::address).collect();
    let stays = cluster.plans[2].port;
    let over = AtomicBool::new(false);
    let (acknowledged, (calls, gap)) = std::thread::scope(|scope| {
        let (servers, over) = (&servers, &over);
        let clerks: Vec<_> =
            (0..CLERKS).map(|clerk| scope.spawn(move || append_until(clerk, servers, over, KEYS))).collect();
        let plain = scope.spawn(move || sets_until(stays, over));
        let until = Over(over);
        for id in 4..=7 {
            let new = join(&mut cluster, id);
            change(&cluster, &["add", &id.to_string(), &cluster.plans[new].peer_address()]);
        }
        change(&cluster, &["transfer", "1"]);
        for id in [1, 7, 2, 6] {
            change(&cluster, &["remove", &id.to_string()]);
        }
        drop(until);
        let acknowledged: Vec<_> = clerks.into_iter().map(|clerk| clerk.join().unwrap()).collect();
        (acknowledged, plain.join().unwrap())
    });
    let votes = column(&cluster, VOTE);
    assert_eq!(votes.keys().copied().collect::<Vec<_>>(), [3, 4, 5]);
    assert!(votes.values().all(|vote| vote == "voter"), "{votes:?}");
    for at in 2..=4 {
        let all = each_append_is_there_once(&mut cluster.server(at).client(), &acknowledged, KEYS);
        assert!(all > CLERKS * 8, "too few appends to prove anything: {all}");
        println!("{all} acknowledged appends, each there once on server {}", at + 1);
    }
    println!("{calls} calls of a plain client, the longest took {} ms", gap.as_millis());
    assert!(gap < GAP_MAX, "{gap:?}");
}

#[track_caller]
fn change(cluster: &Cluster, words: &[&str]) {
    let begun = Instant::now();
    eventually("the change to be done", || {
        let (status, out, notes) = members(cluster, words);
        println!("{words:?}: {status} after {} ms: {out}{notes}", begun.elapsed().as_millis());
        status == 0
    });
}

/// Sets a key until the test is over. Returns the number of calls and the longest time.
fn sets_until(port: u16, over: &AtomicBool) -> (u64, Duration) {
    let mut client = Client::connect(port);
    let (mut calls, mut longest) = (0, Duration::ZERO);
    while !over.load(Ordering::Relaxed) {
        let begun = Instant::now();
        assert_eq!(client.call(&["SET", "plain", &calls.to_string()]), ok());
        longest = longest.max(begun.elapsed());
        calls += 1;
    }
    (calls, longest)
}
