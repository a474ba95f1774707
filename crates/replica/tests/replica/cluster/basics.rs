//! Commands, sessions, failover and founding in a healthy or briefly disturbed cluster.

use super::*;

#[test]
fn every_server_accepts_every_command() {
    let mut cluster = founded(3);
    for node in 1..=3 {
        let text = format!("v{node}");
        assert_eq!(cluster.call(id(node), put("k", &text)), Reply::OK);
        for other in 1..=3 {
            assert_eq!(cluster.call(id(other), get("k")), value(&text));
        }
    }
    cluster.run(10);
    assert_eq!(cluster.digests().len(), 1);
}

/// Long reads run on another thread, on the state from the time when they were due.
#[test]
fn long_reads_keep_their_place_in_the_order_of_a_connection() {
    let mut cluster = founded_with(3, |config| config.quick_read_work_max = 0);
    for (tag, operation) in (0..).zip([append("k", "a"), read(&[b"keys", b"*"]), append("k", "b"), get("k")])
    {
        cluster.request(id(2), 5, tag, operation);
    }
    cluster.settle();
    let answers = cluster.take_sorted_answers(id(2));
    let keys = Reply::Data(Data::Array(vec![Data::bytes(b"k")]));
    assert_eq!(answers, [(0, Reply::integer(1)), (1, keys), (2, Reply::integer(2)), (3, value("ab"))]);
}

#[test]
fn a_single_server_serves() {
    let mut cluster = founded(1);
    assert_eq!(cluster.call(id(1), append("k", "ab")), Reply::integer(2));
    assert_eq!(cluster.call(id(1), get("k")), value("ab"));
}

#[test]
fn pipelined_commands_of_a_connection_keep_their_order() {
    let mut cluster = founded(3);
    for node in 1..=3 {
        let key = format!("k{node}");
        let node = id(node);
        let operations =
            [get(&key), append(&key, "a"), get(&key), append(&key, "b"), append(&key, "c"), get(&key)];
        for (tag, operation) in (0..).zip(operations) {
            cluster.request(node, 5, tag, operation);
        }
        cluster.settle();
        let answers = cluster.take_sorted_answers(node);
        let replies: Vec<Reply> = answers.into_iter().map(|(_, reply)| reply).collect();
        let expected =
            [Reply::NIL, Reply::integer(1), value("a"), Reply::integer(2), Reply::integer(3), value("abc")];
        assert_eq!(replies, expected);
    }
}

#[test]
fn a_command_of_a_session_runs_once() {
    let mut cluster = founded(3);
    let session = cluster.open_session(id(1));
    assert_eq!(session.to_string().parse(), Ok(session));
    let command = add("k", "x");
    assert_eq!(cluster.call(id(2), once(session, 1, 0, command.clone())), Reply::integer(1));
    assert_eq!(cluster.call(id(3), once(session, 1, 0, command.clone())), Reply::integer(1));
    assert_eq!(cluster.call(id(1), get("k")), value("x"));
    let other = add("k", "y");
    let error = |error| Reply::Error(error);
    assert_eq!(
        cluster.call(id(1), once(session, 1, 0, other)),
        error(ReplyError::SequenceReused { seq: Seq(1) })
    );
    assert_eq!(cluster.call(id(1), once(session, 3, 1, command.clone())), Reply::integer(2));
    assert_eq!(
        cluster.call(id(1), once(session, 1, 0, command.clone())),
        error(ReplyError::StaleSequence { seq: Seq(1) })
    );
    let close = Operation::InSession(session.cluster, LoggedWrite::CloseSession { session: session.key });
    assert_eq!(cluster.call(id(2), close.clone()), Reply::OK);
    assert_eq!(cluster.call(id(2), close), Reply::NIL);
    assert_eq!(cluster.call(id(1), once(session, 4, 1, command)), error(ReplyError::SessionExpired));
}

#[test]
fn a_session_expires_by_replicated_time() {
    let mut cluster = founded(3);
    let open = Operation::Write(LoggedWrite::OpenSession { ttl_ms: Some(2_000) });
    let Reply::Session(session) = cluster.call(id(1), open) else { panic!("no session") };
    let command = add("k", "x");
    cluster.run(150);
    assert_eq!(cluster.call(id(1), once(session, 1, 0, command.clone())), Reply::integer(1));
    cluster.run(150);
    assert_eq!(cluster.call(id(1), once(session, 2, 1, command.clone())), Reply::integer(2));
    cluster.run(400);
    let expired = Reply::Error(ReplyError::SessionExpired);
    assert_eq!(cluster.call(id(1), once(session, 3, 2, command)), expired);
    let sessions = |cluster: &Cluster| cluster.status(id(2)).sessions;
    assert_eq!(sessions(&cluster), 0);
}

/// One entry removes only a few expired sessions, and the others would keep new clients out.
#[test]
fn an_idle_cluster_removes_many_expired_sessions_quickly() {
    let mut cluster = founded(3);
    let leader = cluster.leader();
    for tag in 0..3_000 {
        cluster.request(leader, 1, tag, Operation::Write(LoggedWrite::OpenSession { ttl_ms: Some(2_000) }));
    }
    cluster.settle();
    cluster.run(10);
    assert_eq!(cluster.status(leader).sessions, 3_000);
    cluster.run(400);
    assert_eq!(cluster.status(leader).sessions, 0);
}

/// The first timestamp of a new leader must not be that of the last command before a quiet period.
#[test]
fn a_short_session_survives_a_leader_change_on_an_idle_cluster() {
    let mut cluster = founded(3);
    let (follower, old) = cluster.follower_and_leader();
    assert_eq!(cluster.call(follower, put("k", "v")), Reply::OK);
    cluster.run(500);
    cluster.cut.insert(old);
    cluster.request(follower, 1, 1, Operation::Write(LoggedWrite::OpenSession { ttl_ms: Some(1_500) }));
    let session = loop {
        cluster.run(1);
        match cluster.take_answers(follower).pop() {
            Some((1, Reply::Session(session))) => break session,
            None => {}
            Some(other) => panic!("{other:?}"),
        }
    };
    cluster.run(100);
    let command = add("k", "w");
    assert_eq!(cluster.call(follower, once(session, 1, 0, command)), Reply::integer(2));
}

#[test]
fn a_session_with_a_too_long_ttl_is_not_opened() {
    let mut cluster = founded(3);
    let open = |ttl_ms| Operation::Write(LoggedWrite::OpenSession { ttl_ms: Some(ttl_ms) });
    let day_ms = StateLimits::default().session_ttl_ms_max;
    assert_eq!(day_ms, 86_400_000);
    let before = cluster.servers[&cluster.leader()].replica.status().last;
    for ttl_ms in [day_ms + 1, u64::MAX] {
        let Reply::Error(error) = cluster.call(id(1), open(ttl_ms)) else { panic!("it was opened") };
        assert_eq!(error, ReplyError::TtlTooLong { ttl_ms, limit_ms: day_ms });
        assert!(error.to_string().starts_with("ERR ") && error.to_string().contains("86400000"), "{error}");
    }
    let after = cluster.servers[&cluster.leader()].replica.status().last;
    assert_eq!(after, before, "a refused session reached the log");
    assert!(matches!(cluster.call(id(1), open(day_ms)), Reply::Session(_)));
}

/// Only the log decides: a session that this server does not know yet is not expired.
#[test]
fn a_lagging_server_does_not_report_a_new_session_as_expired() {
    let mut cluster = founded(3);
    let (lagging, leader) = cluster.follower_and_leader();
    cluster.cut.insert(lagging);
    let session = cluster.open_session(leader);
    let command = add("k", "v");
    cluster.request(lagging, 9, 1, once(session, 1, 0, command));
    cluster.run(5);
    assert_eq!(cluster.take_answers(lagging), []);
    cluster.cut.clear();
    cluster.run(100);
    assert_eq!(cluster.take_answers(lagging), [(1, Reply::integer(1))]);
}

#[test]
fn a_plain_client_does_not_notice_a_change_of_leader() {
    let mut cluster = founded(3);
    let (follower, old) = cluster.follower_and_leader();
    assert_eq!(cluster.call(follower, append("k", "0")), Reply::integer(1));
    cluster.cut.insert(old);
    for (tag, text) in (1..).zip(["1", "2", "3"]) {
        cluster.request(follower, 9, tag, append("k", text));
    }
    cluster.request(follower, 9, 4, get("k"));
    cluster.settle();
    assert_eq!(cluster.take_answers(follower), []);
    cluster.run(150);
    let answers = cluster.take_sorted_answers(follower);
    let expected =
        [(1, Reply::integer(2)), (2, Reply::integer(3)), (3, Reply::integer(4)), (4, value("0123"))];
    assert_eq!(answers, expected);
    cluster.cut.clear();
    cluster.run(100);
    assert_eq!(cluster.call(old, get("k")), value("0123"));
    assert_eq!(cluster.digests().len(), 1);
}

#[test]
fn requests_to_a_minority_fail_after_their_timeout() {
    let mut cluster = founded(3);
    let old = cluster.leader();
    cluster.cut.insert(old);
    cluster.request(old, 1, 1, put("k", "lost?"));
    cluster.request(old, 2, 2, get("k"));
    cluster.settle();
    assert_eq!(cluster.take_answers(old), []);
    cluster.run(200);
    cluster.request(old, 3, 3, put("k", "never sent"));
    cluster.run(320);
    assert_eq!(
        cluster.take_answers(old),
        [
            (2, Reply::Error(ReplyError::ClusterDown)),
            (3, Reply::Error(ReplyError::ClusterDown)),
            (1, Reply::Error(ReplyError::InDoubt)),
        ]
    );
    // The write in doubt takes effect as soon as the server is back.
    cluster.cut.clear();
    cluster.run(100);
    assert_eq!(cluster.call(old, get("k")), value("lost?"));
}

#[test]
fn all_data_survives_a_restart_of_all_servers() {
    let mut cluster = founded(3);
    for round in 0..20 {
        assert_eq!(cluster.call(id(round % 3 + 1), append("k", "x")), Reply::integer(round as i64 + 1));
    }
    let servers = std::mem::take(&mut cluster.servers);
    cluster.network.clear();
    for server in servers.into_values() {
        cluster.start(3, server.identity, server.log);
    }
    cluster.run(100);
    for node in 1..=3 {
        assert_eq!(cluster.call(id(node), get("k")), value(&"x".repeat(20)));
    }
    assert_eq!(cluster.digests().len(), 1);
}

#[test]
fn a_member_with_an_empty_directory_is_refused_while_the_others_serve() {
    let mut cluster = founded(3);
    assert_eq!(cluster.call(id(1), put("k", "v")), Reply::OK);
    cluster.servers.remove(&id(3));
    cluster.network.clear();
    cluster.start(3, Identity::new(id(3), Incarnation(999)), Restored::default());
    cluster.run(200);
    assert!(matches!(cluster.servers[&id(3)].replica.standing(), Standing::Joining { .. }));
    let reply = cluster.call(id(3), get("k"));
    assert!(
        matches!(&reply, Reply::Error(ReplyError::NotServing(why)) if why.contains("forgotten its votes") && why.contains("`quorate members rebuild 3`"))
    );
    for node in 1..=2 {
        assert_eq!(cluster.call(id(node), append("k", "w")), Reply::integer(1 + node as i64));
        assert_eq!(cluster.call(id(node), get("k")), value(&format!("v{}", "w".repeat(node as usize))));
    }
}

#[test]
fn founding_waits_for_every_member_and_names_the_missing_ones() {
    let mut cluster = Cluster::new(3);
    cluster.cut.insert(id(3));
    cluster.run(200);
    let reply = cluster.call(id(1), get("k"));
    let waits = |why: &str| why.contains("waiting for server 2, 3") || why.contains("waiting for server 3");
    assert!(matches!(&reply, Reply::Error(ReplyError::NotServing(why)) if waits(why)), "{reply:?}");
    cluster.cut.clear();
    cluster.run(100);
    assert_eq!(cluster.call(id(1), put("k", "v")), Reply::OK);
}
