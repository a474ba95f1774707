//! Long reads that wait for their thread.

use std::cell::Cell;

use super::*;

/// One server, whose thread is occupied by two reads of connection 1.
fn occupied() -> Cluster {
    let mut cluster = founded_with(1, |config| config.quick_read_work_max = 0);
    cluster.run(20);
    for database in [0, 5] {
        send(&mut cluster, 9, 0, database, "set k1 v");
    }
    cluster.take_sorted_answers(id(1));
    cluster.servers.get_mut(&id(1)).unwrap().long_reads = Some(VecDeque::new());
    (0..2).for_each(|tag| send(&mut cluster, 1, tag, 0, "keys k*"));
    cluster
}

fn send(cluster: &mut Cluster, connection: u64, tag: u64, database: u8, line: &str) {
    let words = Vec::from_iter(line.split(' ').map(str::as_bytes));
    let mut call = Command::of(&words).unwrap().calls()[0].clone();
    call.database = database;
    let command = Command::Single(call);
    let operation = if command.is_write() {
        Operation::Write(LoggedWrite::Plain(command))
    } else {
        Operation::Read(command)
    };
    cluster.request(id(1), connection, tag, operation);
    cluster.settle();
}

/// Lets the thread run. Returns the connection of each answered read, with its number of keys if it has run.
fn finish(cluster: &mut Cluster) -> Vec<(u64, Option<usize>)> {
    while let Some(read) = cluster.servers.get_mut(&id(1)).unwrap().long_reads.as_mut().unwrap().pop_front() {
        cluster.step(id(1), Event::Read(read.run()));
    }
    let of_read = |Answer { connection, reply, .. }: &Answer| {
        if let Reply::Data(Data::Array(keys)) = reply {
            return Some((connection.0, Some(keys.len())));
        }
        matches!(reply, Reply::Error(_) | Reply::Data(Data::Error(_))).then_some((connection.0, None))
    };
    cluster.servers[&id(1)].answers.iter().filter_map(of_read).collect()
}

#[test]
fn reads_wait_and_databases_and_connections_take_turns() {
    let mut cluster = occupied();
    (2..100).for_each(|tag| send(&mut cluster, 1, tag, 0, "keys k*"));
    send(&mut cluster, 2, 0, 0, "keys k*");
    (0..2).for_each(|tag| send(&mut cluster, 3, tag, 5, "keys k*"));
    let answers = finish(&mut cluster);
    assert_eq!(answers[..7], [1, 1, 3, 1, 3, 2, 1].map(|connection| (connection, Some(1))));
    assert_eq!(answers[7..], [(1, Some(1)); 96]);
}

#[test]
fn a_read_gets_its_state_at_its_turn_or_before_a_later_command_of_its_connection() {
    let mut cluster = occupied();
    (2..5).for_each(|connection| send(&mut cluster, connection, 0, 0, "keys k*"));
    send(&mut cluster, 2, 1, 0, "set k2 v");
    send(&mut cluster, 3, 1, 0, "dbsize");
    send(&mut cluster, 9, 1, 0, "set k3 v");
    assert_eq!(finish(&mut cluster)[2..], [(2, Some(1)), (3, Some(2)), (4, Some(3))]);
}

#[test]
fn the_reads_of_a_client_end_with_it() {
    let mut cluster = occupied();
    (1..5).for_each(|connection| send(&mut cluster, connection, 2, 0, "keys k*"));
    cluster.step(id(1), Event::InputEnded(ConnectionId(3)));
    (1..3).for_each(|connection| cluster.step(id(1), Event::Disconnected(ConnectionId(connection))));
    assert_eq!(finish(&mut cluster), [(3, None), (1, None), (1, None), (4, Some(1))]);
}

#[test]
fn a_client_that_leaves_before_its_read_is_known_to_be_long_leaves_no_read() {
    let mut cluster = occupied();
    let keys = request_event(2, 0, operation_in(0, &["keys", "k*"]));
    cluster.step_at_once(id(1), vec![keys, Event::InputEnded(ConnectionId(2))]);
    cluster.settle();
    assert_eq!(finish(&mut cluster), [(2, None), (1, Some(1)), (1, Some(1))]);
}

#[test]
fn a_client_that_only_stops_sending_gets_its_replies() {
    let mut cluster = occupied();
    send(&mut cluster, 1, 2, 0, "keys k*");
    cluster.step(id(1), Event::InputEnded(ConnectionId(1)));
    assert_eq!(finish(&mut cluster), [(1, Some(1)); 3]);
}

#[test]
fn only_the_oldest_views_are_given_up_when_they_may_hold_too_much() {
    let mut cluster = occupied();
    send(&mut cluster, 2, 0, 0, "keys k*");
    for connection in 10..50 {
        send(&mut cluster, connection, 0, 0, "keys k*");
        send(&mut cluster, connection, 1, 0, "eval redis.call('set','large',('x'):rep(8e6)) 0");
    }
    let answers = BTreeMap::from_iter(finish(&mut cluster));
    assert_eq!([2, 10, 49].map(|connection| answers[&connection]), [Some(1), None, Some(1)]);
}

#[test]
fn a_server_that_is_short_of_memory_gives_up_each_view_that_holds_old_values() {
    let answers = |left_bytes: u64, written_bytes: u64| {
        let mut cluster = occupied();
        let write = format!("eval redis.call('set','large',('x'):rep({written_bytes})) 0");
        send(&mut cluster, 9, 1, 0, &write);
        send(&mut cluster, 2, 0, 0, "keys k*");
        send(&mut cluster, 3, 0, 0, "keys k*");
        send(&mut cluster, 3, 1, 0, "dbsize");
        send(&mut cluster, 9, 2, 0, &write);
        cluster.step(id(1), Event::MemoryLeft(Some(left_bytes)));
        BTreeMap::from_iter(finish(&mut cluster)).into_values().collect::<Vec<_>>()
    };
    assert_eq!(answers(1 << 20, 8 << 20), [None, Some(1), None], "only connection 2 has no view");
    assert_eq!(answers(1 << 30, 8 << 20), [Some(1); 3]);
    assert_eq!(answers(1 << 20, 100), [Some(1); 3]);
}

#[test]
fn a_database_whose_waiting_reads_are_too_large_leaves_room_for_others() {
    let mut cluster = occupied();
    let large = format!("eval_ro return(redis.call('keys','k*')) 0 {}", "x".repeat(1 << 20));
    (10..43).for_each(|connection| send(&mut cluster, connection, 0, 0, &large));
    send(&mut cluster, 43, 0, 5, &large);
    let answers = BTreeMap::from_iter(finish(&mut cluster));
    assert_eq!([10, 41, 42, 43].map(|connection| answers[&connection]), [Some(1), Some(1), None, Some(1)]);
}

/// Each bit costs next to nothing, but its first change after a view copies 32 KiB.
#[test]
fn single_bits_count_with_the_chunks_that_they_copy() {
    const CHUNKS: u64 = 300;
    let mut cluster = occupied();
    send(&mut cluster, 9, 1, 0, &format!("eval redis.call('set','large',('x'):rep({})) 0", CHUNKS << 15));
    for connection in 10..45 {
        send(&mut cluster, connection, 0, 0, "keys k*");
        let bit = (connection % 2).to_string();
        let change = |chunk: u64| operation_in(0, &["setbit", "large", &(chunk << 18).to_string(), &bit]);
        let changes = (0..CHUNKS).map(|chunk| request_event(connection, 1 + chunk, change(chunk)));
        cluster.step_at_once(id(1), changes.collect());
        cluster.settle();
    }
    let answers = BTreeMap::from_iter(finish(&mut cluster));
    assert_eq!([10, 44].map(|connection| answers[&connection]), [None, Some(1)]);
}

thread_local! {
    static NOW_US: Cell<u64> = const { Cell::new(0) };
}

/// Ten milliseconds pass between two readings of this clock.
fn slow_processor_us() -> u64 {
    NOW_US.replace(NOW_US.get() + 10_000)
}

#[test]
fn reads_that_take_far_longer_than_their_work_leave_the_main_loop() {
    let script = ["eval_ro", "return redis.call('mget', 'k')", "0"];
    let mut cluster = founded_with(1, |config| config.read_clock_us = Some(slow_processor_us));
    cluster.call(id(1), put("k", "v"));
    // Admission control learns that the script is cheap.
    (0..100).for_each(|_| drop(cluster.call(id(1), operation_in(0, &script))));
    cluster.take_answers(id(1));
    cluster.servers.get_mut(&id(1)).unwrap().long_reads = Some(VecDeque::new());
    let reads = (0..30).map(|connection| request_event(connection, 0, operation_in(0, &script)));
    cluster.step_at_once(id(1), reads.collect());
    cluster.settle();
    let quick = cluster.servers[&id(1)].answers.len();
    assert!((1..=3).contains(&quick), "{quick} reads have run in the main loop");
    assert_eq!(finish(&mut cluster), Vec::from_iter((0..30).map(|connection| (connection, Some(1)))));
}
