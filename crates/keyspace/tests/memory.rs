//! Small collections need at most 1.1 times the memory of Redis, and their accounted memory matches what they
//! need. `scripts/memory` measures whole processes.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on panics")]

use peak_alloc::PeakAlloc;
use quorate_keyspace::levels::LEVEL_MAX;
use quorate_keyspace::{Command, Context, Keyspace, Limits, Reply};

#[global_allocator]
static MEMORY: PeakAlloc = PeakAlloc;

const KEYS: usize = 100_000;
const LIMITS: Limits =
    Limits { key_bytes_max: 1_000, value_bytes_max: 1_000, memory_bytes_max: 0, other_bytes: 0 };

/// The commands, and the memory of each key in Redis 7.0.15: `used_memory` with 200,000 of them, divided by
/// their number.
const COLLECTIONS: [(&str, usize); 7] = [
    ("zadd % 0 m0 7 m1 14 m2 21 m3 28 m4 35 m5 42 m6 49 m7 56 m8 63 m9", 155),
    ("zadd % 0.37 member0 1.37 member1 2.37 member2 3.37 member3 4.37 member4", 256),
    ("hset % name Anna age 30 city Berlin", 123),
    (
        "hset % field00 value-0000000000 field01 value-0000000001 field02 value-0000000002 field03 value-0000000003 field04 value-0000000004 \
         field05 value-0000000005 field06 value-0000000006 field07 value-0000000007 field08 value-0000000008 field09 value-0000000009 \
         field10 value-0000000010 field11 value-0000000011",
        458,
    ),
    ("sadd % 1000 1013 1026 1039 1052 1065 1078 1091 1104 1117", 107),
    ("sadd % tag-0 tag-1 tag-2 tag-3 tag-4 tag-5 tag-6 tag-7 tag-8 tag-9", 730),
    ("rpush % job:000000 job:000001 job:000002 job:000003 job:000004 job:000005 job:000006 job:000007", 299),
];

fn run(keyspace: &mut Keyspace, line: &str) -> Reply {
    let words: Vec<&[u8]> = line.split_whitespace().map(str::as_bytes).collect();
    keyspace.write(&Command::of(&words).unwrap(), &Context::new(LIMITS, 0, 0).at_level(LEVEL_MAX))
}

#[test]
fn small_collections_need_little_more_memory_than_in_redis() {
    for (line, in_redis) in COLLECTIONS {
        let mut keyspace = Keyspace::new(7);
        keyspace.history_mut().limit(0);
        let before = MEMORY.current_usage();
        for key in 0..KEYS {
            assert!(!matches!(
                run(&mut keyspace, &line.replace('%', &format!("k:{key:06}"))),
                Reply::Error(_)
            ));
        }
        let needed = (MEMORY.current_usage() - before) / KEYS;
        let counted = keyspace.used_bytes(LEVEL_MAX).iter().sum::<u64>() as usize / KEYS;
        for bytes in [needed, counted] {
            assert!(
                bytes * 10 <= in_redis * 11,
                "{line}: {needed} needed, {counted} counted, {in_redis} in Redis"
            );
        }
        // The allocator rounds up what is needed.
        assert!(
            (needed * 9 / 10..needed * 12 / 10).contains(&counted),
            "{line}: {needed} needed, {counted} counted"
        );
    }
}

/// Otherwise servers of the older and the newer version would disagree about whether memory is full.
#[test]
fn a_log_of_an_older_level_counts_as_before() {
    let mut keyspace = Keyspace::new(7);
    for (number, (line, _)) in COLLECTIONS.iter().enumerate() {
        run(&mut keyspace, &line.replace('%', &number.to_string()));
    }
    assert_eq!(keyspace.used_bytes(9), [907, 1_889]);
}
