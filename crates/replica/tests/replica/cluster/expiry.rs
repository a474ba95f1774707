//! Reads of keys that expire. The replicated time advances only with the log.

use super::*;

fn expiring(key: &str, milliseconds: u64) -> Operation {
    let milliseconds = milliseconds.to_string();
    plain(Command::of(&[b"set", key.as_bytes(), b"v", b"px", milliseconds.as_bytes()]).unwrap())
}

/// Runs until the server has answered one request. Returns how many milliseconds that took.
fn answer(cluster: &mut Cluster, node: NodeId) -> (u64, Reply) {
    let asked_ms = cluster.now_ms;
    loop {
        if let Some((_, reply)) = cluster.take_answers(node).pop() {
            return (cluster.now_ms - asked_ms, reply);
        }
        cluster.run(1);
    }
}

/// A new leader does not know the time at first.
#[test]
fn a_key_that_has_expired_is_not_read_after_a_leader_change() {
    let mut cluster = founded(3);
    let (follower, old) = cluster.follower_and_leader();
    assert_eq!(cluster.call(old, expiring("lock", 200)), Reply::OK);
    cluster.run(5);
    cluster.cut.insert(old);
    cluster.request(follower, 1, 1, get("lock"));
    let (waited_ms, reply) = answer(&mut cluster, follower);
    assert!(waited_ms > 200, "the key had not expired when the new leader answered");
    assert_eq!(reply, Reply::Data(Data::Nil));
}

/// Only the keys that had expired when a read arrived can delay it.
#[test]
fn reads_are_answered_while_keys_expire_all_the_time() {
    let mut cluster = founded(3);
    let leader = cluster.leader();
    for key in 1..=200 {
        assert_eq!(cluster.call(leader, expiring(&format!("k{key}"), 10 * key)), Reply::OK);
    }
    cluster.run(20);
    cluster.request(leader, 1, 1, get("missing"));
    // Each disk needs 60 ms for a write.
    cluster.stopped = cluster.servers.keys().copied().collect();
    for _ in 0..5 {
        cluster.run(6);
        for node in cluster.stopped.clone() {
            cluster.sync(node);
        }
        cluster.settle();
    }
    assert_eq!(cluster.take_answers(leader), [(1, Reply::Data(Data::Nil))]);
}

#[test]
fn reads_are_answered_although_nothing_can_be_written() {
    let mut cluster = founded(3);
    let leader = cluster.leader();
    assert_eq!(cluster.call(leader, expiring("k", 100)), Reply::OK);
    cluster.stopped = cluster.servers.keys().copied().collect();
    cluster.run(20);
    cluster.request(leader, 1, 1, get("k"));
    let (waited_ms, reply) = answer(&mut cluster, leader);
    assert_eq!(reply, value("v"));
    assert!((500..=1_000).contains(&waited_ms), "{waited_ms} ms");
    assert_eq!(cluster.call(leader, get("k")), value("v"), "only the first read waits");
}

/// One write can give thousands of keys a TTL, so it must also remove thousands.
#[test]
fn transactions_do_not_add_keys_faster_than_expired_keys_are_removed() {
    let mut cluster = founded(1);
    let leader = cluster.leader();
    for round in 0..20 {
        let call = |key: u64| {
            let key = format!("{round}:{key}");
            Command::of(&[b"set", key.as_bytes(), b"v", b"px", b"1"]).unwrap().calls()[0].clone()
        };
        let commands = (0..2_000).map(call).collect();
        let transaction = quorate_keyspace::Transaction { watched: Vec::new(), commands };
        let reply = cluster.call(leader, plain(Command::Transaction(Box::new(transaction))));
        assert!(matches!(reply, Reply::Data(Data::Array(_))), "{reply:?}");
        cluster.run(1);
    }
    let keys = cluster.servers[&leader].replica.machine().unwrap().keyspace().keys();
    assert!(keys <= 4_000, "{keys} keys of 40,000 are left");
}
