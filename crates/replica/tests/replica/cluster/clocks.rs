//! Wrong wall clocks. A key expires when its TTL has passed, whatever the clocks show.

use super::*;

const SECOND_MS: u64 = 1_000;
const HOUR_MS: u64 = 3_600 * SECOND_MS;
const DAY_MS: u64 = 24 * HOUR_MS;

fn lock(owner: &str, ttl_ms: u64) -> Operation {
    let ttl = ttl_ms.to_string();
    plain(Command::of(&[b"set", b"lock", owner.as_bytes(), b"nx", b"px", ttl.as_bytes()]).unwrap())
}

/// Three servers whose clocks are this many milliseconds ahead.
fn with_clocks(ahead_ms: [i64; 3]) -> Cluster {
    let mut cluster = Cluster::new(3);
    cluster.ahead_ms = (1..=3).map(id).zip(ahead_ms).collect();
    cluster.run(200);
    cluster
}

fn stop(cluster: &mut Cluster, node: NodeId) -> (Identity, Restored) {
    let Server { identity, log, .. } = cluster.servers.remove(&node).unwrap();
    (identity, log)
}

fn restart(cluster: &mut Cluster, (identity, log): (Identity, Restored)) {
    cluster.start(3, identity, log);
}

/// How long a lock lives that is set on `node` now. `meanwhile` happens right after that.
fn measured_ttl(cluster: &mut Cluster, node: NodeId, ms: u64, meanwhile: impl FnOnce(&mut Cluster)) -> u64 {
    assert_eq!(cluster.call(node, lock("alice", ms)), Reply::OK);
    let set_ms = cluster.now_ms;
    meanwhile(cluster);
    loop {
        cluster.servers.get_mut(&node).unwrap().answers.clear();
        cluster.request(node, 1, 7, lock("bob", ms));
        for _ in 0..100 {
            cluster.run(1);
            match &cluster.take_answers(node)[..] {
                [] => {}
                [(_, reply)] if *reply == Reply::OK => return cluster.now_ms - set_ms,
                answers => {
                    assert_eq!(answers, [(7, Reply::NIL)]);
                    break;
                }
            }
        }
        assert!(cluster.now_ms - set_ms < ms + 60 * SECOND_MS, "the lock never ends");
    }
}

#[track_caller]
fn is_right(measured_ms: u64, ms: u64) {
    assert!((ms..ms + SECOND_MS).contains(&measured_ms), "a lock of {ms} ms lived for {measured_ms} ms");
}

/// The clock of a majority was 10 seconds behind while server 3 was away, and jumped when it returned.
#[test]
fn a_lock_does_not_end_early_when_a_server_returns() {
    let mut cluster = with_clocks([-10_000, 0, 0]);
    let stopped = stop(&mut cluster, id(3));
    cluster.run(1_100);
    let measured_ms = measured_ttl(&mut cluster, id(2), 10_000, |cluster| restart(cluster, stopped));
    is_right(measured_ms, 10_000);
}

#[test]
fn a_lock_ends_in_time_although_the_clock_of_a_remaining_server_is_behind() {
    let mut cluster = with_clocks([-60_000, 0, 0]);
    stop(&mut cluster, id(3));
    cluster.run(100);
    is_right(measured_ttl(&mut cluster, id(2), 1_000, |_| {}), 1_000);
}

#[test]
fn locks_end_in_time_while_all_clocks_are_corrected() {
    for by_ms in [-300_000, 300_000] {
        let mut cluster = with_clocks([by_ms; 3]);
        let correct = |cluster: &mut Cluster| {
            cluster.ahead_ms.clear();
        };
        is_right(measured_ttl(&mut cluster, id(1), 5_000, correct), 5_000);
        assert_eq!(cluster.call(id(1), delete("lock")), Reply::integer(1));
        is_right(measured_ttl(&mut cluster, id(1), 1_000, |_| {}), 1_000);
    }
}

/// The only server that knows the time is not the one that leads.
#[test]
fn a_new_leader_that_has_just_started_asks_the_others_for_the_time() {
    for node in 1..=3 {
        let mut cluster = with_clocks([-HOUR_MS.cast_signed(), HOUR_MS.cast_signed(), HOUR_MS.cast_signed()]);
        let old = cluster.leader();
        let others = others_than(old);
        let measured_ms = measured_ttl(&mut cluster, others[0], 10_000, |cluster| {
            cluster.run(10);
            let stopped = stop(cluster, others[1]);
            // Until it has heard from a leader, it knows only the time in its log.
            let others_first = node == 1;
            stop(cluster, old);
            if others_first {
                cluster.run(1);
            }
            restart(cluster, stopped);
        });
        is_right(measured_ms, 10_000);
    }
}

/// Its clock was ahead of the one that the others continued, and its writes were lost.
#[test]
fn a_leader_that_returns_does_not_continue_at_the_time_of_its_lost_writes() {
    let mut cluster = with_clocks([-HOUR_MS.cast_signed(); 3]);
    let old = cluster.leader();
    let others = others_than(old);
    assert_eq!(cluster.call(old, put("a", "kept")), Reply::OK);
    cluster.cut.insert(old);
    // The others do not know how long they were off, because their clocks are wrong.
    let stopped: Vec<_> = others.iter().map(|node| stop(&mut cluster, *node)).collect();
    cluster.now_ms += 30_000;
    cluster.request(old, 1, 1, put("a", "lost"));
    cluster.ahead_ms.extend(others.iter().map(|node| (*node, -2 * HOUR_MS.cast_signed())));
    for server in stopped {
        restart(&mut cluster, server);
    }
    cluster.run(200);
    let measured_ms = measured_ttl(&mut cluster, others[0], 60_000, |cluster| {
        cluster.cut.clear();
        cluster.run(100);
        while cluster.leader() != old {
            let leader = cluster.leader();
            cluster.cut.insert(leader);
            cluster.run(100);
            cluster.cut.clear();
            cluster.run(10);
        }
    });
    is_right(measured_ms, 60_000);
}

fn restart_all(cluster: &mut Cluster, off_ms: u64) {
    let stopped: Vec<_> = (1..=3).map(|node| stop(cluster, id(node))).collect();
    cluster.now_ms += off_ms;
    for server in stopped {
        restart(cluster, server);
    }
    cluster.run(200);
}

#[test]
fn the_time_counts_while_all_servers_are_off() {
    let mut cluster = with_clocks([0; 3]);
    assert_eq!(cluster.call(id(1), lock("alice", 2 * DAY_MS)), Reply::OK);
    restart_all(&mut cluster, DAY_MS);
    assert_eq!(cluster.call(id(1), get("lock")), value("alice"));
    restart_all(&mut cluster, DAY_MS);
    assert_eq!(cluster.call(id(1), get("lock")), Reply::NIL);
}

#[test]
fn machines_that_start_in_the_wrong_year_delete_nothing() {
    let year_ms = (365 * DAY_MS).cast_signed();
    for wrong_ms in [year_ms, 10 * year_ms] {
        let mut cluster = with_clocks([0; 3]);
        assert_eq!(cluster.call(id(1), lock("alice", 3 * HOUR_MS)), Reply::OK);
        cluster.ahead_ms = (1..=3).map(|node| (id(node), wrong_ms)).collect();
        restart_all(&mut cluster, HOUR_MS);
        assert_eq!(cluster.call(id(1), get("lock")), value("alice"));
        // Once the clocks are right, nothing happens either.
        cluster.ahead_ms.clear();
        cluster.run(100);
        assert_eq!(cluster.call(id(1), get("lock")), value("alice"));
    }
}

/// A paused virtual machine, for example. The wall clocks are ahead, so the time is being corrected.
#[test]
fn the_time_does_not_jump_after_all_servers_stood_still() {
    let mut cluster = with_clocks([0; 3]);
    assert_eq!(cluster.call(id(1), lock("alice", HOUR_MS)), Reply::OK);
    let left_ms = |cluster: &mut Cluster| {
        let node = cluster.leader();
        let reply = cluster.call(node, plain(Command::of(&[b"pttl", b"lock"]).unwrap()));
        let Reply::Data(Data::Integer(left_ms)) = reply else { panic!("{reply:?}") };
        left_ms
    };
    cluster.ahead_ms = (1..=3).map(|node| (id(node), 10_000)).collect();
    cluster.now_ms += 600 * SECOND_MS;
    let before_ms = left_ms(&mut cluster);
    cluster.run(1);
    let passed_ms = before_ms - left_ms(&mut cluster);
    assert!((10..=11).contains(&passed_ms), "{passed_ms} ms passed within 10 ms");
}
