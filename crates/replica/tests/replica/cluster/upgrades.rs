//! The format level rises only when the operator asks for it. Until then, a server can be downgraded to the
//! older binary.

use quorate_keyspace::levels::{LEVEL_OF_LARGE_VALUES, LEVEL_OF_REAL_MEMORY};
use quorate_keyspace::long_strings::VALUE_BYTES_MAX;
use quorate_replica::cluster::members::{ChangeStage, MembersAsk, MembersCall, MembersReply, Neighbour};

use super::*;

/// Three servers. Their binaries support different levels.
struct Fleet {
    cluster: Cluster,
}

impl Fleet {
    fn found(level_max: u16) -> Self {
        let mut cluster = Cluster::configured(3, configure(level_max));
        cluster.run(300);
        Self { cluster }
    }

    /// Restarts a server with another binary.
    fn install(&mut self, node: u64, level_max: u16) {
        self.cluster.configure = configure(level_max);
        let server = self.cluster.servers.remove(&id(node)).unwrap();
        self.cluster.start(3, server.identity, server.log);
        self.cluster.run(300);
    }

    fn finish(&mut self) -> Reply {
        let leader = self.cluster.leader();
        let version = format!("0.{}.0", self.cluster.servers[&leader].level_max).into();
        let own = Neighbour { version, ..Neighbour::default() };
        let neighbours = nodes().map(|node| (node, own.clone())).collect();
        let call = MembersCall { ask: MembersAsk::FinishUpgrade { level: None }, neighbours };
        self.cluster.call(leader, Operation::Members(Box::new(call)))
    }

    #[track_caller]
    fn refuses(&mut self, sentence: &str) {
        let Reply::Error(error) = self.finish() else { panic!("it was accepted") };
        assert!(error.to_string().contains(sentence), "{error}");
    }

    #[track_caller]
    fn accepts(&mut self, expected: ChangeStage) {
        let Reply::Members(reply) = self.finish() else { panic!("it was refused") };
        assert!(matches!(*reply, MembersReply::Change { stage, .. } if stage == expected), "{reply:?}");
        self.cluster.run(100);
    }

    fn levels(&self) -> Vec<Option<u16>> {
        self.cluster.servers.values().map(|server| server.replica.level()).collect()
    }
}

fn configure(level_max: u16) -> fn(&mut Config) {
    match level_max {
        1 => |config| config.level_max = 1,
        2 => |config| config.level_max = 2,
        LEVEL_OF_LARGE_VALUES => |config| config.level_max = LEVEL_OF_LARGE_VALUES,
        10 => |config| (config.level_max, config.memory_bytes_max) = (10, 1 << 20),
        _ => |config| (config.level_max, config.memory_bytes_max) = (LEVEL_OF_REAL_MEMORY, 1 << 20),
    }
}

/// Otherwise, the cluster would refuse all writes that add data, or evict keys.
#[test]
fn an_upgrade_is_not_finished_if_the_new_count_exceeds_the_memory_limit() {
    let mut fleet = Fleet::found(10);
    // Each needs an allocation of 5,120 bytes.
    for number in 0..230 {
        assert_eq!(fleet.cluster.call(id(1), put(&number.to_string(), &"x".repeat(4_200))), Reply::OK);
    }
    (1..=3).for_each(|node| fleet.install(node, LEVEL_OF_REAL_MEMORY));
    fleet.refuses("give all servers --memory-max 2MiB or more");
    assert_eq!(fleet.levels(), [Some(10); 3]);
    let limit =
        Event::LimitMemory { bytes_max: 2 << 20, policy: quorate_replica::EvictionPolicy::NoEviction };
    fleet.cluster.step(fleet.cluster.leader(), limit);
    let leader = fleet.cluster.leader();
    fleet.cluster.step(leader, Event::MemoryLeft(Some(1_000)));
    fleet.refuses(&format!("server {} has nearly no memory left", leader.get()));
    fleet.cluster.step(leader, Event::MemoryLeft(Some(1 << 20)));
    fleet.accepts(ChangeStage::Begun);
    assert_eq!(fleet.levels(), [Some(LEVEL_OF_REAL_MEMORY); 3]);
    assert_eq!(fleet.cluster.call(id(1), put("k", "v")), Reply::OK);
}

#[test]
fn a_new_cluster_begins_at_the_newest_level() {
    assert_eq!(Fleet::found(1).levels(), [Some(1); 3]);
    assert_eq!(Fleet::found(2).levels(), [Some(2); 3]);
}

#[test]
fn the_level_rises_when_the_operator_finishes_the_upgrade() {
    let mut fleet = Fleet::found(1);
    fleet.accepts(ChangeStage::Done);
    fleet.install(1, 2);
    fleet.install(2, 2);
    fleet.refuses("upgrade all servers first");
    fleet.install(3, 2);
    assert_eq!(fleet.levels(), [Some(1); 3], "there was no request");
    for node in 1..=3 {
        fleet.install(node, 1);
        assert_eq!(fleet.cluster.call(id(node), append("k", "v")), Reply::integer(node.cast_signed()));
    }
    for node in 1..=3 {
        fleet.install(node, 2);
    }
    let (silent, _) = fleet.cluster.follower_and_leader();
    fleet.cluster.cut.insert(silent);
    fleet.cluster.run(300);
    fleet.refuses("is down");
    fleet.cluster.cut.clear();
    fleet.cluster.run(300);
    fleet.accepts(ChangeStage::Begun);
    assert_eq!(fleet.levels(), [Some(2); 3]);
    fleet.accepts(ChangeStage::Done);
    fleet.install(1, 2);
    assert_eq!(fleet.levels(), [Some(2); 3], "it is in the log");
    assert_eq!(fleet.cluster.digests().len(), 1);
}

#[test]
#[should_panic(expected = "this binary supports at most 1: start the version that the other servers run")]
fn afterwards_the_older_program_stops() {
    Fleet::found(2).install(3, 1);
}

/// An older version could not follow a cluster that has accepted a larger value.
#[test]
fn larger_values_are_accepted_only_after_the_upgrade_is_finished() {
    let mut fleet = Fleet::found(LEVEL_OF_LARGE_VALUES - 1);
    (1..=3).for_each(|node| fleet.install(node, LEVEL_OF_LARGE_VALUES));
    let (follower, _) = fleet.cluster.follower_and_leader();
    let value = vec![b'x'; VALUE_BYTES_MAX as usize + 1];
    let largest = plain(set("k", &value[1..]));
    let far_bit = plain(Command::of(&[b"setbit", b"bits", b"134217728", b"1"]).unwrap());
    let Reply::Data(Data::OtherError(text)) = fleet.cluster.call(follower, largest.clone()) else {
        panic!("it was accepted")
    };
    assert!(text.ends_with(b"the limit is 8388608 until `quorate upgrade finish`"));
    assert!(matches!(fleet.cluster.call(follower, far_bit.clone()), Reply::Data(Data::Error(_))));
    fleet.accepts(ChangeStage::Begun);
    assert_eq!(fleet.cluster.call(follower, largest), Reply::OK);
    assert_eq!(fleet.cluster.call(follower, far_bit), Reply::integer(0));
    assert!(matches!(fleet.cluster.call(follower, plain(set("k", &value))), Reply::Data(Data::Error(_))));
    fleet.cluster.run(10);
    assert_eq!(fleet.cluster.digests().len(), 1);
}
