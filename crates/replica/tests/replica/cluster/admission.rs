//! Requests that wait for their turn.

use quorate_keyspace::DatabaseSet;

use super::*;

const SLOW: [&str; 3] = ["eval", "for i = 1, 5000 do end return redis.call('incr', 'n')", "0"];

/// The bound has room for one or two slow scripts, or about 60 small writes.
fn crowded(size: u64) -> Cluster {
    founded_with(size, |config| config.work_in_flight_ns = 200_000..=200_000)
}

fn pipeline(connection: u64, count: u64, operation: &Operation) -> Vec<Event> {
    (0..count).map(|tag| request_event(connection, tag, operation.clone())).collect()
}

/// The connections of the answers, none of which may be an error.
fn answered(cluster: &mut Cluster, node: NodeId) -> Vec<u64> {
    cluster.settle();
    let answers = std::mem::take(&mut cluster.servers.get_mut(&node).unwrap().answers);
    answers
        .iter()
        .for_each(|it| assert!(!matches!(it.reply, Reply::Error(_) | Reply::Data(Data::Error(_))), "{it:?}"));
    answers.iter().map(|answer| answer.connection.0).collect()
}

#[test]
fn one_pipeline_gets_as_much_work_as_many_connections_of_another_database() {
    let slow_read = ["eval_ro", "for i = 1, 5000 do end return 1", "0"];
    for words in [&SLOW[..], &slow_read, &["set", "k", "v"]] {
        let mut cluster = crowded(1);
        let mut events = Vec::from_iter((1..=200).flat_map(|it| pipeline(it, 5, &operation_in(1, words))));
        events.extend(pipeline(0, 1_000, &operation_in(2, words)));
        cluster.busy.insert(id(1));
        cluster.step_at_once(id(1), events);
        (0..2_000).for_each(|_| cluster.step_at_once(id(1), Vec::new()));
        let order = answered(&mut cluster, id(1));
        let own = order[..1_000].iter().filter(|connection| **connection == 0).count();
        assert!((400..=600).contains(&own) && order.len() == 2_000, "{words:?}: {own} of {}", order.len());
    }
}

#[test]
fn a_quiet_client_of_the_busy_database_waits_for_few_scripts() {
    let mut cluster = crowded(1);
    let mut events = Vec::from_iter((1..=50).flat_map(|it| pipeline(it, 4, &operation_in(0, &SLOW))));
    events.extend([request_event(0, 0, put("k", "v")), request_event(99, 0, read(&[b"dbsize"]))]);
    cluster.step_at_once(id(1), events);
    let order = answered(&mut cluster, id(1));
    assert!(order[..5].contains(&0) && order[..5].contains(&99), "{order:?}");
}

/// The other client's next write already waits for its turn when the job ends.
#[test]
fn a_job_rests_after_a_long_write_even_if_another_write_waits() {
    let job = operation_in(0, &["eval", "for i = 1, 5000000 do end return 1", "0"]);
    let mut cluster = crowded(1);
    for tag in 0..2 {
        let events = vec![request_event(1, tag, job.clone()), request_event(2, tag, put("k", "v"))];
        cluster.step_at_once(id(1), events);
        assert_eq!(answered(&mut cluster, id(1)), [1, 2]);
    }
    cluster.request(id(1), 1, 2, job);
    for tag in 2..10 {
        cluster.request(id(1), 2, tag, put("k", "v"));
        assert_eq!(answered(&mut cluster, id(1)), [2]);
    }
    cluster.run(100);
    assert_eq!(answered(&mut cluster, id(1)), [1]);
}

/// The disk finishes one write in each second.
#[test]
fn a_pipeline_may_wait_for_longer_than_the_time_limit_while_writes_advance() {
    let mut cluster = crowded(1);
    cluster.stopped.insert(id(1));
    let mut events = pipeline(1, 1_000, &put("k", "v"));
    events.push(request_event(1, 1_000, get("k")));
    cluster.step_at_once(id(1), events);
    for _ in 0..8 {
        cluster.run(100);
        cluster.sync(id(1));
    }
    assert!(cluster.status(id(1)).admission_waiting > 0);
    cluster.stopped.clear();
    assert_eq!(answered(&mut cluster, id(1)).len(), 1_001);
}

#[test]
fn without_a_majority_waiting_writes_are_refused_in_time_and_never_run() {
    let mut cluster = crowded(3);
    let (follower, leader) = cluster.follower_and_leader();
    cluster.cut.insert(follower);
    cluster.step_at_once(follower, pipeline(1, 1_000, &append("k", "x")));
    cluster.run(301);
    let refused = cluster.take_answers(follower);
    assert!(refused.len() > 800 && refused.iter().all(|it| it.1 == Reply::Error(ReplyError::ClusterDown)));
    cluster.cut.clear();
    cluster.run(100);
    assert_eq!(cluster.call(leader, get("k")), value(&"x".repeat(1_000 - refused.len())));
}

#[test]
fn the_writes_of_a_closed_connection_get_turns_for_a_second_but_take_no_element() {
    for (ticks, are_all_run) in [(50, true), (150, false)] {
        let mut cluster = crowded(1);
        cluster.stopped.insert(id(1));
        let mut events = pipeline(2, 1_000, &operation_in(0, &["rpush", "jobs", "x"]));
        events.push(request_event(2, 1_000, operation_in(0, &["blpop", "jobs", "0"])));
        events.push(Event::Disconnected(ConnectionId(2)));
        cluster.step_at_once(id(1), events);
        cluster.run(ticks);
        cluster.stopped.clear();
        cluster.run(200);
        assert_eq!(cluster.call(id(1), read(&[b"llen", b"jobs"])) == Reply::integer(1_000), are_all_run);
        assert_eq!(cluster.status(id(1)).admission_waiting, 0);
    }
}

#[test]
fn only_the_database_with_many_waiting_bytes_is_crowded() {
    let mut cluster = crowded(1);
    let mut events = pipeline(1, 20, &operation_in(3, &["set", "k", &"v".repeat(1 << 20)]));
    events.extend(pipeline(2, 1_000, &put("k", "v")));
    let now = cluster.now_of(id(1));
    let replica = &mut cluster.servers.get_mut(&id(1)).unwrap().replica;
    assert_eq!(replica.step(now, &mut events).crowded, DatabaseSet::of(3));
    assert!(replica.has_room());
}

#[test]
fn a_bulk_load_has_several_entries_in_flight() {
    let mut cluster = crowded(1);
    cluster.step_at_once(id(1), pipeline(1, 1_000, &put("k", "v")));
    cluster.sync(id(1));
    let node = raft(&cluster, id(1));
    assert!(node.last().index.distance_from(node.commit()) >= 3);
    assert_eq!(answered(&mut cluster, id(1)).len(), 1_000);
}

#[test]
fn small_json_writes_share_entries_again_after_a_large_one() {
    let mut cluster = founded_with(1, |config| config.work_in_flight_ns = 1 << 40..=1 << 40);
    let large = format!("[{}0]", "1234,".repeat(100_000));
    let mut entries_for = |count: u64, words: &[&str]| {
        let before = raft(&cluster, id(1)).last().index;
        cluster.step_at_once(id(1), pipeline(1, count, &operation_in(0, words)));
        assert_eq!(answered(&mut cluster, id(1)).len() as u64, count);
        raft(&cluster, id(1)).last().index.distance_from(before)
    };
    let small = ["json.set", "small", "$", "[1]"];
    entries_for(1, &small);
    assert_eq!(entries_for(32, &small), 2);
    entries_for(1, &["json.set", "large", "$", &large]);
    assert_eq!(entries_for(32, &small), 32, "the next write may make a document large again");
    entries_for(1_000, &small);
    assert_eq!(entries_for(32, &small), 2);
    assert_eq!(entries_for(4, &["json.set", "large", "$[*]", "1235"]), 4);
}

#[test]
fn the_reply_to_a_quick_write_does_not_wait_for_the_slow_write_behind_it() {
    let slow = operation_in(1, &["eval", "for i = 1, 500000 do end return 1", "0"]);
    let mut cluster = founded_with(1, |_| {});
    assert_eq!(cluster.call(id(1), slow.clone()), Reply::integer(1));
    cluster.busy.insert(id(1));
    cluster.step_at_once(id(1), vec![request_event(1, 0, put("k", "v")), request_event(2, 0, slow)]);
    // Both writes are committed in one step.
    cluster.late.insert(id(1), Vec::new());
    while cluster.sync(id(1)) {}
    let synced = cluster.late.remove(&id(1)).unwrap();
    cluster.step_at_once(id(1), synced);
    cluster.step_at_once(id(1), Vec::new());
    assert_eq!(cluster.take_answers(id(1)), [(0, Reply::OK)]);
}

#[test]
fn followers_need_not_wait_until_the_leader_has_applied_a_slow_write() {
    let slow = operation_in(0, &["eval", "for i = 1, 1000000 do end return redis.call('incr', 'n')", "0"]);
    let mut cluster = Cluster::new(3);
    cluster.run(100);
    let (follower, leader) = cluster.follower_and_leader();
    assert_eq!(cluster.call(follower, slow.clone()), Reply::integer(1));
    // The leader takes no step without an event, and the followers' acknowledgements arrive in one step.
    cluster.busy.insert(leader);
    cluster.stopped.extend(nodes());
    cluster.request(follower, 1, 0, slow);
    cluster.settle();
    let index = raft(&cluster, leader).last().index;
    nodes().for_each(|node| while cluster.sync(node) {});
    let acknowledgements = cluster.network.drain(..).map(Event::Peer).collect();
    cluster.step_at_once(leader, acknowledgements);
    cluster.deaf.insert(leader);
    cluster.settle();
    assert_eq!(cluster.take_answers(follower), [(0, Reply::integer(2))]);
    assert!(nodes().all(|node| (raft(&cluster, node).applied() < index) == (node == leader)));
}
