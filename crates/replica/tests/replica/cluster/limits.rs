//! Limits for memory and disk space. All servers give the same answer, because the log contains the limit of
//! the leader, and the writes that it refused.

use quorate_keyspace::{CommandError, Transaction};
use quorate_replica::EvictionPolicy;
use quorate_replica::replica::{OwnLimit, PeerReport};

use super::*;

const MEMORY_BYTES_MAX: u64 = 1_000;

/// Each server has another limit. Only that of the leader counts.
fn limited() -> Cluster {
    founded_with(3, |config| {
        config.memory_bytes_max = MEMORY_BYTES_MAX + config.id.get();
    })
}

/// The memory limit that a reply mentions.
pub(super) fn limit_in(reply: &Reply) -> Option<u64> {
    let Reply::Data(Data::Error(CommandError::OutOfMemory { limit, .. })) = reply else { return None };
    Some(*limit)
}

#[test]
fn above_the_memory_limit_only_commands_that_may_add_data_are_refused() {
    let mut cluster = limited();
    let leader = cluster.leader();
    let large = "x".repeat(1_000);
    for node in [1, 2, 3].map(id) {
        assert_eq!(cluster.call(node, put("k", &large)), Reply::OK);
        let limit = Some(MEMORY_BYTES_MAX + leader.get());
        assert_eq!(limit_in(&cluster.call(node, put("l", ""))), limit);
        assert_eq!(limit_in(&cluster.call(node, append("k", "y"))), limit);
        assert_eq!(cluster.call(node, get("l")), Reply::NIL);
        assert_eq!(cluster.call(node, get("k")), value(&large));
        assert_eq!(cluster.call(node, delete("k")), Reply::integer(1));
        cluster.run(10);
        assert_eq!(cluster.digests().len(), 1);
    }
    assert_eq!(cluster.status(leader).memory.total(), 0);
}

/// Small keys use more memory than their bytes.
#[test]
fn keys_without_values_count_too() {
    let mut cluster = limited();
    let leader = cluster.leader();
    let is_accepted = |number: &u64| cluster.call(leader, put(&number.to_string(), "")) == Reply::OK;
    let accepted = (10..99).take_while(is_accepted).count() as u64;
    assert_eq!(accepted, (MEMORY_BYTES_MAX + leader.get()) / (14 + 2) + 1);
}

/// A follower says this to all others.
fn report_memory_left(cluster: &mut Cluster, node: NodeId, memory_left_bytes: Option<u64>) {
    let report = PeerReport { memory_left_bytes, ..succession::healthy(node) };
    for other in (1..=3).map(id).filter(|other| *other != node) {
        cluster.step(other, Event::Reported(report.clone()));
    }
    cluster.step(node, Event::MemoryLeft(memory_left_bytes));
    cluster.run(1);
}

#[test]
fn the_data_stops_growing_before_one_server_has_no_memory_left() {
    let mut cluster = founded(3);
    let (small, _) = cluster.follower_and_leader();
    report_memory_left(&mut cluster, small, Some(1_000));
    let value = "x".repeat(100);
    let is_accepted =
        |number: &u64| cluster.call(id(number % 3 + 1), put(&number.to_string(), &value)) == Reply::OK;
    assert_eq!((0..99).take_while(is_accepted).count(), 5, "the sixth would end above the hard limit");
    report_memory_left(&mut cluster, small, Some(0));
    for node in (1..=3).map(id) {
        assert!(limit_in(&cluster.call(node, put("k", ""))).is_some());
        let why = cluster.status(node).refuses_data.unwrap();
        assert!(why.starts_with(&format!("server {} has nearly no memory left", small.get())), "{why}");
    }
    assert_eq!(cluster.call(small, delete("0")), Reply::integer(1));
    report_memory_left(&mut cluster, small, Some(1_000));
    assert_eq!(cluster.call(small, put("k", "")), Reply::OK);
    cluster.run(10);
    assert_eq!(cluster.digests().len(), 1);
}

/// The process keeps the memory of deleted keys, and larger values do not fit into their gaps.
#[test]
fn deleted_keys_make_no_room_until_a_server_reports_it() {
    let mut cluster = founded(3);
    let (small, leader) = cluster.follower_and_leader();
    let value = "x".repeat(100);
    (0..50).for_each(|number| assert_eq!(cluster.call(leader, put(&number.to_string(), &value)), Reply::OK));
    report_memory_left(&mut cluster, small, Some(1_000));
    (0..50)
        .for_each(|number| assert_eq!(cluster.call(leader, delete(&number.to_string())), Reply::integer(1)));
    cluster.run(1);
    let is_accepted = |number: &u64| cluster.call(leader, put(&number.to_string(), &value)) == Reply::OK;
    assert_eq!((0..99).take_while(is_accepted).count(), 5, "the sixth would end above the hard limit");
}

/// A small deletion makes room for one write of any size. So does an eviction, if the command is shorter than
/// what it writes.
#[test]
fn writes_that_exceed_the_limit_of_a_full_server_do_not_raise_it() {
    for policy in [EvictionPolicy::NoEviction, EvictionPolicy::VolatileLru, EvictionPolicy::AllKeysLru] {
        let mut cluster = founded(3);
        let leader = cluster.leader();
        cluster.step(leader, Event::LimitMemory { limit: OwnLimit::fixed(0), policy });
        (0..200).for_each(|number| assert_eq!(cluster.call(leader, put(&number.to_string(), "")), Reply::OK));
        let used = |cluster: &Cluster| cluster.status(leader).memory.total();
        let before = used(&cluster);
        for number in 0..10 {
            report_memory_left(&mut cluster, leader, Some(0));
            cluster.call(leader, delete(&number.to_string()));
            let key = format!("large:{number}");
            cluster.call(leader, plain(Command::of(&[b"setrange", key.as_bytes(), b"900", b"x"]).unwrap()));
        }
        assert!(
            used(&cluster) < before + 1_500,
            "{policy:?}: {before} bytes before, {} after",
            used(&cluster)
        );
    }
}

#[test]
fn a_leader_does_not_evict_what_was_written_since_its_last_look_as_a_follower() {
    let mut cluster = founded_with(3, |config| config.eviction = EvictionPolicy::AllKeysLru);
    let leader = cluster.leader();
    for follower in (1..=3).map(id).filter(|node| *node != leader) {
        cluster.step(follower, Event::MemoryLeft(Some(5_000)));
    }
    (0..200).for_each(|number| assert_eq!(cluster.call(leader, put(&number.to_string(), "")), Reply::OK));
    cluster.cut.insert(leader);
    cluster.run(100);
    let next = cluster.leader();
    assert_eq!(cluster.call(next, put("k", "")), Reply::OK);
    assert_eq!(cluster.status(next).keys, 201);
}

#[test]
fn a_shortage_of_memory_ends_without_a_write() {
    let mut cluster = founded(3);
    let leader = cluster.leader();
    assert_eq!(cluster.call(leader, put("k", "")), Reply::OK);
    report_memory_left(&mut cluster, leader, Some(0));
    assert!(limit_in(&cluster.call(leader, put("k", ""))).is_some());
    report_memory_left(&mut cluster, leader, Some(1_000));
    cluster.run(200);
    for server in cluster.servers.values() {
        assert_eq!(server.replica.status().refuses_data, None);
    }
}

#[test]
fn a_server_without_memory_does_not_empty_a_cache() {
    let mut cluster = founded_with(3, |config| config.eviction = EvictionPolicy::AllKeysLru);
    let (leader, value) = (cluster.leader(), "x".repeat(100));
    (0..200).for_each(|number| assert_eq!(cluster.call(leader, put(&number.to_string(), &value)), Reply::OK));
    let before = cluster.status(leader).memory.total();
    report_memory_left(&mut cluster, leader, Some(0));
    (200..400)
        .for_each(|number| assert_eq!(cluster.call(leader, put(&number.to_string(), &value)), Reply::OK));
    let after = cluster.status(leader).memory.total();
    assert!((before * 9 / 10..=before).contains(&after), "{before} bytes before, {after} after");
}

#[test]
fn a_refused_command_of_a_session_can_be_sent_again() {
    let mut cluster = limited();
    for node in [1, 2, 3].map(id) {
        let session = cluster.open_session(node);
        assert_eq!(cluster.call(node, put("large", &"x".repeat(1_000))), Reply::OK);
        let command = add("k", "zz");
        let refused = cluster.call(node, once(session, 1, 0, command.clone()));
        assert!(limit_in(&refused).is_some(), "{refused:?}");
        assert_eq!(cluster.call(node, delete("large")), Reply::integer(1));
        assert_eq!(cluster.call(node, once(session, 1, 0, add("k", "a"))), Reply::integer(1), "not recorded");
        assert_eq!(
            cluster.call(node, once(session, 1, 0, command)),
            Reply::Error(ReplyError::SequenceReused { seq: Seq(1) })
        );
        let close = Operation::InSession(session.cluster, LoggedWrite::CloseSession { session: session.key });
        assert_eq!(cluster.call(node, close), Reply::OK);
        assert_eq!(cluster.call(node, delete("k")), Reply::integer(1));
    }
    cluster.run(10);
    assert_eq!(cluster.digests().len(), 1);
}

/// The command has run, so a retry gets its reply although there is no memory to run it again.
#[test]
fn a_repeated_command_gets_its_recorded_reply_even_above_the_memory_limit() {
    let mut cluster = limited();
    let session = cluster.open_session(id(1));
    let filling = add("k", "z".repeat(1_000));
    assert_eq!(cluster.call(id(1), once(session, 1, 0, filling.clone())), Reply::integer(1_000));
    let refused = cluster.call(id(1), once(session, 2, 0, filling.clone()));
    assert!(limit_in(&refused).is_some(), "{refused:?}");
    for node in [1, 2, 3].map(id) {
        assert_eq!(cluster.call(node, once(session, 1, 0, filling.clone())), Reply::integer(1_000));
    }
}

/// The memory use follows from the state, so it is the same after a start from a snapshot.
#[test]
fn the_memory_use_is_the_same_after_a_snapshot() {
    let mut cluster = founded(1);
    let session = cluster.open_session(id(1));
    let hundred = "x".repeat(100);
    for (seq, key) in (1..).zip(["a", "bb", "ccc"]) {
        let words = [&b"set"[..], key.as_bytes(), hundred.as_bytes(), b"get"];
        let set = Command::of(&words).unwrap();
        let _ = cluster.call(id(1), once(session, seq, 0, set.clone()));
        let _ = cluster.call(id(1), once(session, seq + 10, 0, set));
    }
    assert_eq!(cluster.call(id(1), delete("bb")), Reply::integer(1));
    let machine = cluster.servers[&id(1)].replica.machine().unwrap();
    let mut loader = quorate_replica::Loader::new(
        cluster.servers[&id(1)].identity.cluster().unwrap(),
        machine.applied_position(),
    );
    for block in machine.snapshot().blocks() {
        loader.block(&block).unwrap();
    }
    let loaded = loader.finish().unwrap();
    let memory = machine.memory();
    assert_eq!(loaded.memory(), memory);
    assert_eq!(memory.data_bytes, 2 * 100 + 4);
    assert_eq!(memory.overhead_bytes, 2 * (14 + 18));
    assert!(memory.session_bytes > 6 * 64 + 300, "{memory:?}");
}

/// The server keeps 1,000 bytes free on its disk.
fn keep_reserve(config: &mut Config) {
    config.disk_reserve_bytes = 1_000;
    config.directory = format!("/data/{}", config.id.get()).into();
}

fn with_reserve() -> Cluster {
    let mut cluster = founded_with(3, keep_reserve);
    assert_eq!(cluster.call(id(1), put("l", "")), Reply::OK);
    cluster
}

fn see_room(cluster: &mut Cluster, node: NodeId, free_bytes: u64) {
    let (held_bytes, is_held) = (0, false);
    cluster.step(node, Event::DiskSpace(DiskSpace { free_bytes, held_bytes, is_held }));
    cluster.settle();
}

/// The server with the full disk that a reply mentions.
fn server_in(reply: &Reply) -> Option<NodeId> {
    let Reply::Error(ReplyError::DiskFull(shortage)) = reply else { return None };
    assert_eq!(*shortage.directory, format!("/data/{}", shortage.server.get()));
    Some(shortage.server)
}

/// All servers refuse writes that may add data because of this disk, or none does; other requests work.
#[track_caller]
fn check_refused(cluster: &mut Cluster, by: Option<NodeId>) {
    for node in [1, 2, 3].map(id) {
        let reply = cluster.call(node, append("k", "x"));
        assert_eq!(server_in(&reply), by, "{reply:?}");
        assert_eq!(cluster.call(node, get("l")), value(""));
        assert_eq!(cluster.call(node, delete("nothing")), Reply::integer(0));
    }
}

#[test]
fn writes_are_refused_if_the_disk_of_the_leader_or_of_a_majority_is_full() {
    let mut cluster = with_reserve();
    let leader = cluster.leader();
    let others = others_than(leader);
    check_refused(&mut cluster, None);
    see_room(&mut cluster, others[0], 999);
    check_refused(&mut cluster, None);
    see_room(&mut cluster, others[1], 10);
    check_refused(&mut cluster, Some(others[0]));
    // The servers repeat this every second.
    cluster.run(500);
    check_refused(&mut cluster, Some(others[0]));
    see_room(&mut cluster, others[1], 1_000);
    check_refused(&mut cluster, None);
    see_room(&mut cluster, leader, 0);
    check_refused(&mut cluster, Some(leader));
    see_room(&mut cluster, leader, 5_000);
    check_refused(&mut cluster, None);
    cluster.run(10);
    assert_eq!(cluster.digests().len(), 1);
}

#[test]
fn a_leader_with_a_full_disk_hands_over_once_to_a_server_with_free_space() {
    let mut cluster = with_reserve();
    let full = cluster.leader();
    let others = others_than(full);
    let term = |cluster: &Cluster| raft(cluster, cluster.leader()).term();
    see_room(&mut cluster, full, 10);
    assert_eq!(server_in(&cluster.call(full, append("k", "x"))), Some(full));
    cluster.run(150);
    let leader = cluster.leader();
    assert!(others.contains(&leader));
    check_refused(&mut cluster, None);
    let elected = term(&cluster);
    cluster.run(2_000);
    check_refused(&mut cluster, None);
    // If two of three disks are full, no server can lead any better.
    see_room(&mut cluster, leader, 10);
    cluster.run(2_000);
    assert_eq!((cluster.leader(), term(&cluster)), (leader, elected));
    check_refused(&mut cluster, Some(leader));
}

/// The new leader would need the full disk for a majority, and fill it up.
#[test]
fn a_leader_with_a_full_disk_stays_if_too_few_servers_with_free_space_are_connected() {
    let mut cluster = with_reserve();
    let (stopped, full) = cluster.follower_and_leader();
    cluster.cut.insert(stopped);
    cluster.run(400);
    see_room(&mut cluster, full, 10);
    cluster.run(2_000);
    assert_eq!(cluster.leader(), full);
    assert_eq!(server_in(&cluster.call(full, append("k", "x"))), Some(full));
}

#[test]
fn the_full_disk_of_a_stopped_server_is_forgotten() {
    let mut cluster = with_reserve();
    let leader = cluster.leader();
    let others = others_than(leader);
    others.iter().for_each(|node| see_room(&mut cluster, *node, 0));
    assert!(server_in(&cluster.call(leader, append("k", "x"))).is_some());
    cluster.cut.insert(others[0]);
    cluster.run(400);
    assert_eq!(cluster.call(leader, append("k", "x")), Reply::integer(1));
}

/// Otherwise a server that has just started could hand over to the one with the full disk.
#[test]
fn a_server_that_connects_is_told_of_a_full_disk_at_once() {
    let mut cluster = with_reserve();
    let full = id(1);
    see_room(&mut cluster, full, 10);
    let tells = |cluster: &mut Cluster| {
        cluster.step(full, Event::Tick);
        let is_it = |sent: &PeerEnvelope| matches!(&sent.message, PeerMessage::Service(ServiceMessage::DiskRoom(room)) if room.is_short);
        let told = cluster.network.iter().filter(|sent| is_it(sent)).count();
        cluster.settle();
        told
    };
    cluster.run(5);
    assert_eq!(tells(&mut cluster), 0, "all have heard it");
    cluster.greet(id(2), full);
    assert_eq!(tells(&mut cluster), 2);
}

/// The leader learns about the full disk while the write is on its way, so it refuses the write in the log.
#[test]
fn a_forwarded_write_is_refused_in_the_log_if_the_disk_is_full() {
    let mut cluster = with_reserve();
    let (other, leader) = cluster.follower_and_leader();
    for (tag, operation) in (0..).zip([append("k", "a"), append("k", "b")]) {
        cluster.request(other, 5, tag, operation);
    }
    let (free_bytes, held_bytes, is_held) = (5_000, 1, true);
    cluster.step(leader, Event::DiskSpace(DiskSpace { free_bytes, held_bytes, is_held }));
    cluster.settle();
    let answers = cluster.take_answers(other);
    assert!(answers.iter().all(|(_, reply)| server_in(reply) == Some(leader)), "{answers:?}");
    see_room(&mut cluster, leader, 5_000);
    assert_eq!(cluster.call(other, append("k", "c")), Reply::integer(1));
}

/// The leader cannot know what a script will do, so the commands inside are refused one by one.
#[test]
fn scripts_cannot_add_data_if_the_disk_is_full() {
    let mut cluster = founded_with(1, keep_reserve);
    let eval = |script: &str| {
        let command = Command::of(&[b"eval", script.as_bytes(), b"0"]).unwrap();
        Operation::Write(LoggedWrite::Plain(command))
    };
    assert_eq!(cluster.call(id(1), eval("return redis.call('incr', 'k')")), Reply::integer(1));
    see_room(&mut cluster, id(1), 10);
    let refused = cluster.call(id(1), eval("return redis.call('incr', 'k')"));
    let Reply::Data(Data::OtherError(text)) = refused else { panic!("{refused:?}") };
    assert!(text.starts_with(b"OOM disk full"), "{}", text.escape_ascii());
    assert_eq!(cluster.call(id(1), eval("return redis.call('del', 'k')")), Reply::integer(1));
    see_room(&mut cluster, id(1), 5_000);
    assert_eq!(cluster.call(id(1), eval("return redis.call('incr', 'k')")), Reply::integer(1));
}

#[test]
fn a_script_that_a_full_disk_refused_can_be_sent_again() {
    let mut cluster = founded_with(1, keep_reserve);
    let session = cluster.open_session(id(1));
    // With a first line like this, a script does not begin without space.
    let script = b"#!lua\nreturn redis.call('incr', 'k')";
    let eval = || Command::of(&[b"eval", script, b"0"]).unwrap();
    let commands = [eval(), eval()].iter().flat_map(Command::calls).cloned().collect();
    let both = Command::Transaction(Box::new(Transaction { watched: Vec::new(), commands }));
    for (seq, command, expected) in [
        (1, eval(), Reply::integer(1)),
        (2, both, Reply::Data(Data::Array(vec![Data::Integer(2), Data::Integer(3)]))),
    ] {
        see_room(&mut cluster, id(1), 10);
        let refused = cluster.call(id(1), once(session, seq, 0, command.clone()));
        let Reply::Data(Data::Error(error)) = refused else { panic!("{refused:?}") };
        assert!(error.lacks_room(), "{error}");
        see_room(&mut cluster, id(1), 5_000);
        assert_eq!(cluster.call(id(1), once(session, seq, 0, command)), expected);
    }
}

/// The snapshot is due after an eighth of the usual log size.
#[test]
fn a_snapshot_is_taken_early_if_the_disk_is_full() {
    let mut cluster = founded_with(1, |config| {
        (config.log_bytes_max, config.log_tail_bytes) = (8_000, 4_000);
        keep_reserve(config);
    });
    for number in 0..20 {
        assert_eq!(cluster.call(id(1), put("k", &number.to_string())), Reply::OK);
    }
    cluster.run(10);
    assert!(cluster.servers[&id(1)].jobs.is_empty());
    see_room(&mut cluster, id(1), 10);
    cluster.run(1);
    let jobs = &cluster.servers[&id(1)].jobs;
    assert!(matches!(jobs.front(), Some(SnapshotJob::Take(_))), "{jobs:?}");
}

/// A follower with a full disk acknowledges nothing, and the leader sends at most 8 MiB without an
/// acknowledgement. Until then the follower can answer reads.
#[test]
fn a_follower_with_a_full_disk_answers_reads_until_it_falls_behind() {
    let mut cluster = founded(3);
    let (held, leader) = cluster.follower_and_leader();
    let exists = || read(&[b"exists", b"k399"]);
    cluster.stopped.insert(held);
    let (free_bytes, held_bytes, is_held) = (0, 1, true);
    let write = |cluster: &mut Cluster, numbers: std::ops::Range<u64>, value: &str| {
        for number in numbers {
            assert_eq!(cluster.call(leader, put(&format!("k{number}"), value)), Reply::OK);
            cluster.run(1);
        }
    };
    // More than 256 messages, which is the limit for those that have not arrived.
    write(&mut cluster, 0..400, "v");
    cluster.step(held, Event::DiskSpace(DiskSpace { free_bytes, held_bytes, is_held }));
    cluster.settle();
    cluster.run(10);
    assert_eq!(cluster.call(held, exists()), Reply::integer(1));
    write(&mut cluster, 400..600, &"v".repeat(50_000));
    cluster.take_answers(held);
    cluster.request(held, 5, 1, exists());
    cluster.run(510);
    let answers = cluster.take_answers(held);
    let [(1, Reply::Error(ReplyError::NotServing(why)))] = &answers[..] else { panic!("{answers:?}") };
    assert!(why.contains("free some space there, or ask another server"), "{why}");
    // It can no longer see the results of writes, so it refuses them before it is unknown whether they are
    // executed.
    cluster.step(held, Event::DiskSpace(DiskSpace { free_bytes, held_bytes: 4 << 20, is_held }));
    cluster.request(held, 5, 2, put("refused", "v"));
    let answers = cluster.take_answers(held);
    assert!(matches!(&answers[..], [(2, Reply::Error(ReplyError::NotServing(_)))]), "{answers:?}");
    // It writes the waiting entries and receives the others.
    cluster.stopped.remove(&held);
    see_room(&mut cluster, held, 1 << 40);
    cluster.run(50);
    assert_eq!(cluster.call(held, exists()), Reply::integer(1));
}

/// The first attempt is in the log, but not yet applied on the server that gets the retry. "Not executed"
/// would be wrong.
#[test]
fn a_session_write_is_not_refused_while_another_copy_of_it_is_in_progress() {
    let mut cluster = with_reserve();
    let (other, leader) = cluster.follower_and_leader();
    let session = cluster.open_session(other);
    cluster.request(other, 5, 1, once(session, 1, 0, add("k", "zz")));
    cluster.deliver_once();
    let (free_bytes, held_bytes, is_held) = (0, 0, true);
    cluster.step(leader, Event::DiskSpace(DiskSpace { free_bytes, held_bytes, is_held }));
    cluster.request(leader, 6, 2, once(session, 1, 0, add("k", "zz")));
    assert_eq!(cluster.take_answers(leader), []);
    cluster.settle();
    cluster.run(50);
    assert_eq!(cluster.take_answers(other), [(1, Reply::integer(2))]);
    assert_eq!(cluster.take_answers(leader), [(2, Reply::integer(2))]);
}
