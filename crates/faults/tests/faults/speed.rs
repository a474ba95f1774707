//! The speed tests of the course again, in real time, with real servers and the real Clerk.

use std::time::{Duration, Instant};

use quorate_client::blocking::Clerk;
use quorate_harness::{Cluster, SOON, wait_for};

/// The limit of the course for `Speed3A` and `Speed3B`: 33.3 ms per append.
const LAB_LIMIT: Duration = Duration::from_millis(33_300);
const APPENDS: usize = 1_000;

/// The size of each append in `Speed3B`. The log limit of 1 MiB, the smallest possible, is exceeded several
/// times.
const LONG_WORD_BYTES: usize = 4 << 10;

fn started() -> (Cluster, Clerk) {
    let cluster = Cluster::start_with(3, &["--request-timeout=5s", "--log-max=1MiB", "--log-tail=16KiB"]);
    let clerk = Clerk::connect(cluster.addresses().split(',')).unwrap();
    // As in the course, session and connections exist before the time is measured.
    clerk.append("0", "", SOON).unwrap();
    (cluster, clerk)
}

/// Uses the generous limit of the course, because other tests run at the same time. The result is printed.
fn appends_in_time(name: &str, clerk: &Clerk, word: impl Fn(usize) -> String) {
    let begun = Instant::now();
    let mut bytes = 0;
    for number in 0..APPENDS {
        let word = word(number);
        bytes += word.len() as u64;
        assert_eq!(clerk.append("0", word, SOON), Ok(bytes), "each append once and in order");
    }
    let took = begun.elapsed();
    println!("{name} in real time: {APPENDS} appends in {} ms (lab 33300)", took.as_millis());
    assert!(took <= LAB_LIMIT, "{APPENDS} appends in {took:?}");
}

#[test]
fn speed_3a_in_real_time() {
    let (_cluster, clerk) = started();
    appends_in_time("Speed3A", &clerk, |number| format!("x 0 {number} y"));
}

#[test]
fn speed_3b_in_real_time() {
    let (cluster, clerk) = started();
    appends_in_time("Speed3B", &clerk, |number| format!("x 0 {number:>LONG_WORD_BYTES$} y"));
    for server in cluster.servers.iter().flatten() {
        wait_for("a snapshot on each server", || (server.info("raft_snapshot") != "0").then_some(()));
    }
}
