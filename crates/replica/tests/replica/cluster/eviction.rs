//! Which keys a cache loses.

use quorate_replica::replica::OwnLimit;
use std::ops::Range;

use super::*;

struct Cache(Cluster);

impl Cache {
    /// A cache in database 0 that is as large as these keys, with values of this size.
    fn full(policy: &str, keys: usize, value: &str) -> Self {
        let mut cache = Self(founded(1));
        cache.each(0..keys, &["set", "#", value]);
        cache.limit(policy, 100);
        cache
    }

    /// Sets the limit to this percentage of the data.
    fn limit(&mut self, policy: &str, percent: u64) {
        let bytes = (self.0.status(id(1)).databases[0].used_bytes * percent / 100).to_string();
        self.each(0..1, &["database", "setlimits", "0", "maxmemory", &bytes, "policy", policy]);
        self.0.run(30);
    }

    /// Sends a pipeline in which `#` stands for each of these keys. No command may fail.
    fn each(&mut self, keys: Range<usize>, words: &[&str]) {
        self.each_as(&Caller::default(), keys, words);
    }

    fn each_as(&mut self, caller: &Caller, keys: Range<usize>, words: &[&str]) {
        let request = |key: usize| {
            let name = format!("{key:06}");
            let words = Vec::from_iter(words.iter().map(|word| if *word == "#" { &name } else { *word }));
            let operation = operation_in(0, &words);
            Event::Request(Request {
                connection: ConnectionId(1),
                tag: key as u64,
                caller: caller.clone(),
                operation,
            })
        };
        self.0.step_at_once(id(1), keys.clone().map(request).collect());
        self.0.settle();
        let answers = self.0.take_answers(id(1));
        let failed = |reply: &Reply| {
            matches!(reply, Reply::Error(_) | Reply::Data(Data::Error(_) | Data::OtherError(_)))
        };
        assert_eq!((answers.len(), answers.iter().find(|it| failed(&it.1))), (keys.len(), None));
    }

    fn count(&self, keys: Range<usize>) -> usize {
        let keyspace = self.0.servers[&id(1)].replica.machine().unwrap().keyspace();
        keys.filter(|key| keyspace.get(0, format!("{key:06}").as_bytes()).is_some()).count()
    }
}

#[test]
fn halving_the_limit_or_one_large_value_keeps_the_hot_keys() {
    for policy in ["allkeys-lfu", "allkeys-lru"] {
        let mut cache = Cache::full(policy, 50_000, "v");
        (0..3).for_each(|_| cache.each(0..500, &["get", "#"]));
        cache.limit(policy, 50);
        assert_eq!((cache.count(0..500), cache.count(0..50_000)), (500, 25_000), "{policy}");
        let half = cache.0.status(id(1)).databases[0].used_bytes as usize / 2;
        cache.each(0..1, &["set", "large", &"v".repeat(half)]);
        assert_eq!(cache.count(0..500), 500, "{policy}");
    }
}

#[test]
fn the_reads_of_scripts_are_uses_but_inspections_are_not() {
    let quick = "return redis.call('get', ARGV[1])";
    let long = &format!("for i = 1, 300000 do end {quick}");
    for read in [
        &["get", "#"][..],
        &["eval", quick, "0", "#"],
        &["eval_ro", quick, "0", "#"],
        &["eval_ro", long, "0", "#"],
    ] {
        let mut cache = Cache::full("allkeys-lru", 1_000, "v");
        cache.limit("allkeys-lru", 200);
        cache.each(0..10, read);
        cache.each(0..1, &["del", "absent"]);
        for inspection in [&["exists", "#"][..], &["ttl", "#"], &["type", "#"], &["memory", "usage", "#"]] {
            cache.each(10..1_000, inspection);
        }
        cache.each_as(&Caller::default().with_no_touch(true), 10..1_000, &["strlen", "#"]);
        cache.limit("allkeys-lru", 50);
        assert_eq!(cache.count(0..10), 10, "{read:?}");
    }
}

#[test]
fn overwriting_evicts_only_what_the_values_grow() {
    let value = "v".repeat(1_000);
    for is_of_group in [false, true] {
        let mut cache = Cache::full("allkeys-lru", 2_000, &value);
        cache.limit("allkeys-lru", 0);
        cache.each(2_000..4_000, &["hset", "#", "field", &value]);
        if is_of_group {
            let bytes_max = cache.0.status(id(1)).memory.total() + 20_000;
            cache.0.step(
                id(1),
                Event::LimitMemory {
                    limit: OwnLimit::fixed(bytes_max),
                    policy: "allkeys-lru".parse().unwrap(),
                },
            );
        }
        cache.limit("allkeys-lru", if is_of_group { 0 } else { 100 });
        cache.each(0..2_000, &["set", "#", &value]);
        cache.each(2_000..4_000, &["hset", "#", "field", &value]);
        assert_eq!(cache.count(0..4_000), 4_000);
        cache.each(0..100, &["set", "#", &value.repeat(2)]);
        assert!((3_500..4_000).contains(&cache.count(0..4_000)));
    }
}

#[test]
fn a_full_cache_makes_room_for_many_tags() {
    let mut cache = Cache(founded(1));
    cache.each(0..1, &["database", "setlimits", "0", "maxmemory", "4mb", "policy", "allkeys-lru"]);
    cache.each(0..1, &["ft.create", "index", "schema", "tags", "tag"]);
    let tags = Vec::from_iter((0..100).map(|tag| tag.to_string())).join(",");
    (0..3_000).step_by(50).for_each(|first| cache.each(first..first + 50, &["hset", "#", "tags", &tags]));
    assert!(cache.count(0..3_000) < 2_500);
}

#[test]
fn the_frequency_of_a_key_is_known_only_outside_of_the_log() {
    let mut cache = Cache::full("allkeys-lfu", 2, "v");
    (0..7).for_each(|_| cache.each(0..1, &["get", "#"]));
    let frequency = command_in(0, &["object", "freq", "000000"]);
    assert_eq!(cache.0.call(id(1), Operation::Read(frequency.clone())), Reply::integer(7));
    let session = cache.0.open_session(id(1));
    assert!(matches!(cache.0.call(id(1), once(session, 1, 0, frequency)), Reply::Data(Data::Error(_))));
}
