//! The stored replies of the user of a small database.

use quorate_keyspace::ErrorText;
use quorate_keyspace::levels::LEVEL_OF_USER_SHARES;
use quorate_replica::replica::OwnLimit;

use super::*;

/// Up to 70 sessions each store the value of `large` in database 1. Returns the sessions that have succeeded.
fn store_large_replies(cluster: &mut Cluster, limit: &str) -> Vec<SessionId> {
    let leader = cluster.leader();
    let large = "v".repeat(100_000);
    cluster.step(
        leader,
        Event::LimitMemory { limit: OwnLimit::fixed(6 << 20), policy: "noeviction".parse().unwrap() },
    );
    assert_eq!(
        cluster.call(leader, operation_in(1, &["database", "setlimits", "1", "maxmemory", limit])),
        Reply::OK
    );
    assert_eq!(cluster.call(leader, operation_in(1, &["set", "large", &large])), Reply::OK);
    let store = |_| {
        let session = cluster.open_session(leader);
        let reply = cluster.call(leader, once(session, 1, 0, command_in(1, &["getex", "large"])));
        (reply == value(&large)).then_some(session)
    };
    (0..70).map_while(store).collect()
}

#[test]
fn stored_replies_leave_room_for_other_databases_and_none_is_dropped() {
    let mut cluster = founded(1);
    let sessions = store_large_replies(&mut cluster, "2mb");
    assert_eq!(sessions.len(), 11, "a quarter of the 4 MiB that the limit leaves, and one reply more");
    let late = cluster.open_session(id(1));
    let large = value(&"v".repeat(100_000));
    let mut call =
        |session, seq, words: &[&str]| cluster.call(id(1), once(session, seq, 0, command_in(1, words)));
    assert_eq!(
        call(late, 1, &["getdel", "large"]),
        Reply::Data(Data::Error(ErrorText::RepliesOfUser.into()))
    );
    assert_eq!(call(late, 2, &["set", "small", "v"]), Reply::OK);
    assert_eq!(call(sessions[0], 1, &["getex", "large"]), large);
    assert_eq!(cluster.call(id(1), operation_in(5, &["rpush", "jobs", "job"])), Reply::integer(1));

    // An acknowledgement makes room, and the refused command has left the key alone.
    assert_eq!(
        cluster.call(id(1), once(sessions[0], 2, 1, command_in(1, &["del", "small"]))),
        Reply::integer(1)
    );
    assert_eq!(cluster.call(id(1), once(late, 1, 0, command_in(1, &["getdel", "large"]))), large);
}

#[test]
fn without_limits_or_at_an_older_level_replies_may_take_all_memory() {
    assert!(store_large_replies(&mut founded(1), "0").len() > 60);
    let older = &mut founded_with(1, upgrades::older::<{ LEVEL_OF_USER_SHARES - 1 }>);
    assert!(store_large_replies(older, "2mb").len() > 60);
}
