//! The format level rises by itself only to that of the previous release. Until the operator finishes the
//! upgrade, a server can go back to that release.

use quorate_keyspace::levels::{LEVEL_MAX, LEVEL_SERVED_MIN};
use quorate_keyspace::long_strings::VALUE_BYTES_MAX;
use quorate_replica::EvictionPolicy;
use quorate_replica::cluster::members::{ChangeStage, MembersAsk, MembersCall, MembersReply, Neighbour};
use quorate_replica::replica::{OwnLimit, PeerReport, Raise};

use super::*;

type Binary = fn(&mut Config);

/// A binary that supports the format levels up to this one, and serves at all of them.
pub(super) fn older<const LEVEL_MAX: u16>(config: &mut Config) {
    (config.level_max, config.level_served_min) = (LEVEL_MAX, 1);
}

const PREVIOUS: Binary = older::<LEVEL_SERVED_MIN>;
const CURRENT: Binary = |_| {};
const LIMIT: u64 = 1 << 20;
/// This version, as a cache with a limit.
const CACHE: Binary =
    |config| (config.memory_bytes_max, config.eviction) = (LIMIT, EvictionPolicy::AllKeysRandom);

/// Three servers. Their binaries support different levels.
struct Fleet {
    cluster: Cluster,
}

impl Fleet {
    fn found(binary: Binary) -> Self {
        let mut cluster = Cluster::configured(3, binary);
        cluster.run(300);
        Self { cluster }
    }

    /// Restarts a server with another binary.
    fn install(&mut self, node: u64, binary: Binary) {
        self.restart(node, binary);
        self.cluster.run(300);
    }

    fn restart(&mut self, node: u64, binary: Binary) {
        self.cluster.configure = binary;
        let server = self.cluster.servers.remove(&id(node)).unwrap();
        self.cluster.start(3, server.identity, server.log);
    }

    /// Stops all servers, and starts them with another binary.
    fn install_at_once(&mut self, binary: Binary) {
        (1..=3).for_each(|node| self.restart(node, binary));
        self.cluster.run(300);
    }

    /// Each server tells the others its memory limit.
    fn report(&mut self, memory_bytes_max: u64) {
        for node in nodes() {
            let report =
                PeerReport { memory_limit: OwnLimit::fixed(memory_bytes_max), ..succession::healthy(node) };
            others_than(node)
                .into_iter()
                .for_each(|to| self.cluster.step(to, Event::Reported(report.clone())));
        }
        self.cluster.run(100);
    }

    fn keys(&mut self) -> Reply {
        self.cluster.call(id(1), read(&[b"dbsize"]))
    }

    /// The temporary error that this operation gets at a follower.
    #[track_caller]
    fn refusal_of(&mut self, operation: Operation) -> String {
        let (follower, _) = self.cluster.follower_and_leader();
        let reply = self.cluster.call(follower, operation);
        let Reply::Error(ReplyError::NotServing(why)) = reply else { panic!("{reply:?}") };
        assert!(why.contains(&self.cluster.status(follower).refuses_data.unwrap()), "{why}");
        why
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

#[test]
fn a_new_cluster_begins_at_the_newest_level() {
    assert_eq!(Fleet::found(PREVIOUS).levels(), [Some(LEVEL_SERVED_MIN); 3]);
    assert_eq!(Fleet::found(CURRENT).levels(), [Some(LEVEL_MAX); 3]);
}

#[test]
fn a_founding_that_was_interrupted_waits_for_the_versions_of_all_servers() {
    let mut fleet = Fleet { cluster: Cluster::new(3) };
    fleet.cluster.run(15);
    assert!(nodes().all(|node| raft(&fleet.cluster, node).last().index == Index::ZERO), "all are members");
    fleet.cluster.cut.insert(id(3));
    (1..=2).for_each(|node| fleet.restart(node, CURRENT));
    fleet.cluster.run(300);
    let why = fleet.cluster.status(fleet.cluster.leader()).refuses_data.unwrap();
    assert!(why.contains("waits for server 3"), "{why}");
    fleet.cluster.cut.clear();
    fleet.install(3, CURRENT);
    assert_eq!(fleet.levels(), [Some(LEVEL_MAX); 3]);
}

#[test]
fn the_level_rises_when_the_operator_finishes_the_upgrade() {
    let mut fleet = Fleet::found(PREVIOUS);
    fleet.accepts(ChangeStage::Done);
    fleet.install(1, CURRENT);
    fleet.install(2, CURRENT);
    fleet.refuses("upgrade all servers first");
    fleet.install_at_once(CURRENT);
    assert_eq!(fleet.levels(), [Some(LEVEL_SERVED_MIN); 3], "there was no request");
    for node in 1..=3 {
        fleet.install(node, PREVIOUS);
        assert_eq!(fleet.cluster.call(id(node), append("k", "v")), Reply::integer(node.cast_signed()));
    }
    (1..=3).for_each(|node| fleet.install(node, CURRENT));
    let (silent, _) = fleet.cluster.follower_and_leader();
    fleet.cluster.cut.insert(silent);
    fleet.cluster.run(300);
    fleet.refuses("is down");
    fleet.cluster.cut.clear();
    fleet.cluster.run(300);
    fleet.accepts(ChangeStage::Begun);
    assert_eq!(fleet.levels(), [Some(LEVEL_MAX); 3]);
    fleet.accepts(ChangeStage::Done);
    fleet.install(1, CURRENT);
    assert_eq!(fleet.levels(), [Some(LEVEL_MAX); 3], "it is in the log");
    assert_eq!(fleet.cluster.digests().len(), 1);
}

#[test]
#[should_panic(expected = "this binary supports at most 14: start the version that the other servers run")]
fn afterwards_the_older_program_stops() {
    Fleet::found(CURRENT).install(3, PREVIOUS);
}

#[test]
fn a_write_that_arrives_before_the_raise_runs_after_it() {
    let mut fleet = Fleet::found(older::<11>);
    (1..=3).for_each(|node| fleet.restart(node, CURRENT));
    // Format level 11 refuses a value of this size.
    fleet.cluster.request(id(1), 1, 0, plain(set("k", vec![b'x'; VALUE_BYTES_MAX as usize])));
    fleet.cluster.run(200);
    assert_eq!(fleet.cluster.take_answers(id(1)), [(0, Reply::OK)]);
    assert_eq!(fleet.levels(), [Some(LEVEL_SERVED_MIN); 3]);
}

#[test]
fn one_upgraded_follower_takes_over_in_one_attempt_while_clients_write() {
    let mut fleet = Fleet::found(older::<13>);
    (1..=3).for_each(|node| fleet.install(node, PREVIOUS));
    let (follower, leader) = fleet.cluster.follower_and_leader();
    let term = raft(&fleet.cluster, leader).term();
    fleet.restart(follower.get(), CURRENT);
    let cluster = &mut fleet.cluster;
    // The leader gets a write before each message and each sync, so its log is never at rest.
    for tag in 0..500 {
        cluster.request(leader, 1, tag, append("k", "v"));
        nodes().for_each(|node| _ = cluster.sync(node));
        cluster.deliver_once();
        if tag % 5 == 0 {
            cluster.now_ms += 10;
            nodes().for_each(|node| cluster.step(node, Event::Tick));
        }
    }
    assert_eq!((cluster.leader(), raft(cluster, follower).term().0), (follower, term.0 + 2));
    cluster.run(100);
    assert_eq!(cluster.call(follower, get("k")), value(&"v".repeat(500)));
    assert_eq!(fleet.levels(), [Some(LEVEL_SERVED_MIN); 3]);
    fleet.install(follower.get(), PREVIOUS);
    assert_eq!(fleet.cluster.digests().len(), 1);
}

/// A cache of format level 10 whose data fits into the limit only by the formula of that level.
fn full_cache() -> Fleet {
    let mut fleet = Fleet::found(older::<10>);
    // Each needs an allocation of 5,120 bytes.
    for number in 0..230 {
        assert_eq!(fleet.cluster.call(id(1), put(&number.to_string(), &"x".repeat(4_200))), Reply::OK);
    }
    fleet.install_at_once(CACHE);
    fleet.report(LIMIT);
    assert_eq!((fleet.levels(), fleet.keys()), (vec![Some(10); 3], Reply::integer(230)));
    fleet
}

#[test]
fn an_old_level_is_raised_when_the_operator_has_raised_the_memory_limit() {
    let mut fleet = full_cache();
    assert!(fleet.refusal_of(put("k", "v")).contains("give all servers --memory-max 2MiB or more"));
    fleet.refusal_of(operation_in(0, &["eval", "return redis.call('del', '0')", "0"]));
    fleet.refuses("give all servers --memory-max 2MiB or more");
    let leader = fleet.cluster.leader();
    fleet.cluster.step(leader, Event::MemoryLeft(Some(100_000)));
    fleet.cluster.step(
        leader,
        Event::LimitMemory { limit: OwnLimit::fixed(2 * LIMIT), policy: EvictionPolicy::AllKeysRandom },
    );
    fleet.refuses(&format!("server {} has nearly no memory left", leader.get()));
    fleet.cluster.step(leader, Event::MemoryLeft(Some(LIMIT)));
    fleet.cluster.run(100);
    assert_eq!((fleet.levels(), fleet.keys()), (vec![Some(LEVEL_SERVED_MIN); 3], Reply::integer(230)));
    assert_eq!(fleet.cluster.call(id(1), put("k", "v")), Reply::OK);
}

#[test]
fn an_old_level_is_raised_when_clients_have_deleted_enough() {
    let mut fleet = full_cache();
    let session = fleet.cluster.open_session(id(2));
    for number in 1..=50 {
        let delete = command_in(0, &["del", &number.to_string()]);
        assert_eq!(fleet.cluster.call(id(2), once(session, number, number - 1, delete)), Reply::integer(1));
        fleet.cluster.run(1);
    }
    assert_eq!(fleet.levels(), [Some(LEVEL_SERVED_MIN); 3]);
    let Reply::Data(Data::Integer(keys)) = fleet.keys() else { panic!("no number") };
    assert_eq!((keys, fleet.cluster.status(id(1)).removed_keys.1), (180, 0));
}

/// The leader's own limit would be enough, but the cluster uses that of a majority.
#[test]
fn a_leader_raises_the_level_only_when_it_knows_the_limits_of_a_majority() {
    let mut fleet = full_cache();
    fleet.install_at_once(CURRENT);
    assert_eq!(fleet.levels(), [Some(10); 3]);
    fleet.report(LIMIT);
    assert_eq!(fleet.levels(), [Some(10); 3]);
    fleet.report(0);
    assert_eq!(fleet.levels(), [Some(LEVEL_SERVED_MIN); 3]);
}

#[test]
fn the_level_stays_if_building_an_index_again_could_evict_keys() {
    let mut fleet = Fleet::found(older::<13>);
    let create =
        operation_in(0, &["ft.create", "titles", "on", "json", "schema", "$title", "as", "t", "tag"]);
    assert_eq!(fleet.cluster.call(id(1), create), Reply::OK);
    for number in 0..195 {
        assert_eq!(fleet.cluster.call(id(1), put(&number.to_string(), &"x".repeat(4_200))), Reply::OK);
    }
    fleet.install_at_once(CACHE);
    fleet.report(LIMIT);
    assert!(fleet.refusal_of(put("k", "v")).contains("builds the index titles of database 0 again"));
    assert_eq!(fleet.cluster.call(id(1), operation_in(0, &["ft.dropindex", "titles"])), Reply::OK);
    fleet.cluster.run(100);
    assert_eq!((fleet.levels(), fleet.keys()), (vec![Some(LEVEL_SERVED_MIN); 3], Reply::integer(195)));
}

const RAISING: Binary = |config| {
    (config.memory_bytes_max, config.memory_raise) = (10_000, Raise { bytes: 3_000, bytes_max: 3_000 });
};

/// The followers report default limits that their disks allow to rise by so much.
fn report_disks(fleet: &mut Fleet, raises: [u64; 2]) {
    let leader = fleet.cluster.leader();
    for (node, bytes) in others_than(leader).into_iter().zip(raises) {
        let memory_limit = OwnLimit { bytes: 10_000, raise: Raise { bytes, bytes_max: 3_000 } };
        fleet.cluster.step(leader, Event::Reported(PeerReport { memory_limit, ..succession::healthy(node) }));
    }
    fleet.cluster.run(100);
}

/// Exceeds the limit with one key, and returns the limit that the next write is told.
fn limit_in_force(fleet: &mut Fleet) -> Option<u64> {
    let leader = fleet.cluster.leader();
    assert_eq!(fleet.cluster.call(leader, put("large", &"x".repeat(20_000))), Reply::OK);
    let limit = limits::limit_in(&fleet.cluster.call(leader, put("l", "")));
    assert_eq!(fleet.cluster.call(leader, operation_in(0, &["del", "large"])), Reply::integer(1));
    limit
}

/// A server that has just started cannot know the format level, so its report must not depend on it.
#[test]
fn a_default_limit_rises_when_the_upgrade_is_finished_as_far_as_the_smallest_disk_allows() {
    let mut fleet = Fleet::found(PREVIOUS);
    fleet.install_at_once(RAISING);
    report_disks(&mut fleet, [1_000, 3_000]);
    assert_eq!(limit_in_force(&mut fleet), Some(10_000));
    fleet.finish();
    fleet.cluster.run(100);
    assert_eq!(limit_in_force(&mut fleet), Some(11_000));
    let leader = fleet.cluster.leader();
    assert_eq!(fleet.cluster.status(leader).memory_bytes_max, 13_000);
}

#[test]
fn a_full_memory_names_the_disk_that_holds_the_limit_down() {
    let mut fleet = Fleet::found(PREVIOUS);
    fleet.install_at_once(RAISING);
    fleet.finish();
    report_disks(&mut fleet, [3_000, 1_000]);
    let leader = fleet.cluster.leader();
    assert_eq!(fleet.cluster.call(leader, put("large", &"x".repeat(20_000))), Reply::OK);
    let why = fleet.cluster.status(leader).refuses_data.unwrap();
    let smallest = others_than(leader)[1].get();
    assert!(why.contains(&format!("the disk of server {smallest} limits it to 11000")), "{why}");
}

#[test]
fn disks_that_have_lost_room_lower_the_limit_only_if_the_data_fits() {
    let mut fleet = Fleet::found(PREVIOUS);
    fleet.install_at_once(RAISING);
    fleet.finish();
    report_disks(&mut fleet, [3_000, 3_000]);
    let leader = fleet.cluster.leader();
    assert_eq!(fleet.cluster.call(leader, put("k", &"x".repeat(10_100))), Reply::OK);
    report_disks(&mut fleet, [0, 0]);
    assert_eq!(limit_in_force(&mut fleet), Some(13_000));
    assert_eq!(fleet.cluster.call(leader, put("k", "")), Reply::OK);
    fleet.cluster.run(100);
    assert_eq!(limit_in_force(&mut fleet), Some(10_000));
}
