//! A log of a lower format level that was written at the memory limit must give the same replies, costs,
//! accounted memory and digests as in the version that wrote it, however keys are stored today.

use quorate_keyspace::{Call, Command, CommandError, Context, Keyspace, Limits, Reply, mix};

use crate::checked::transaction;

const LIMITS: Limits =
    Limits { key_bytes_max: 64 << 10, value_bytes_max: 1 << 20, memory_bytes_max: 300_000, other_bytes: 0 };
const COMMANDS: u64 = 30_000;

/// `K` is a key, `V` a value, `M` a member, `N` a number. `*` repeats the words behind it.
const LINES: [&str; 34] = [
    "set K V",
    "set K V px N",
    "set K V get",
    "append K V",
    "setrange K N V",
    "incrby K N",
    "getdel K",
    "mget K K",
    "del K",
    "del K K",
    "pexpire K N",
    "persist K",
    "rename K K",
    "copy K K replace",
    "move K 1",
    "memory usage K",
    "hset K * M M",
    "hset K M V",
    "hdel K * M",
    "hincrby K M N",
    "hgetall K",
    "sadd K * M",
    "srem K * M",
    "spop K",
    "zadd K * N M",
    "zrem K * M",
    "zpopmin K N",
    "rpush K * M",
    "lpush K V",
    "lpop K N",
    "xadd K N M V",
    "hpexpire K N fields 1 M",
    "scan N count 1000",
    "setbit K N 1",
];
/// Commands whose costs or limits differ from format level 12 on. `Q` is one of a few keys, whose collections
/// become large, and `L` is a long value.
const LARGE_LINES: [&str; 26] = [
    "rpush list * L",
    "lpush list * M",
    "lpop list 3",
    "rpop list N",
    "ltrim list 20 -30",
    "lrem list -2 M",
    "lrem list 1 M",
    "lrem list 0 M",
    "lpos list M rank -1 count 2",
    "linsert list after M V",
    "lrange list 0 -1",
    "xadd stream maxlen 300 ID * M L",
    "xtrim stream maxlen 20",
    "xgroup create stream g 0",
    "xreadgroup group g c streams stream >",
    "xgroup delconsumer stream g c",
    "xgroup destroy stream g",
    "zadd sorted * N L",
    "zremrangebyrank sorted 0 20",
    "hset hash * M L",
    "copy Q K replace",
    "rename Q K",
    "del K K K K",
    "set K V",
    "randomkey",
    "scan N count 3",
];
/// The commands and options of format level 12, among older commands whose code they share. `CALL` is a
/// script that runs its arguments as a command.
const EXTENSION_LINES: [&str; 44] = [
    "set Q V",
    "set Q V ifeq V",
    "set Q V ifne V",
    "set Q V ifdeq M get",
    "eval CALL 0 set Q V ifdne M",
    "eval CALL 0 delex Q",
    "eval CALL 0 digest Q",
    "eval CALL 0 increx Q",
    "eval CALL 0 script show M",
    "eval CALL 0 xdelex s ids 1 N",
    "eval CALL 0 xackdel s g ids 1 N",
    "eval CALL 0 xnack s g fail ids 1 N",
    "eval SERVER 0",
    "eval GLOBALS 0",
    "function load replace LIBRARY",
    "fcall f 0",
    "bitop and Q Q Q Q",
    "bitop xor Q Q Q",
    "bitop not Q Q",
    "bitop diff Q Q Q",
    "eval CALL 0 bitop one Q Q",
    "bitcount Q 1",
    "hsetex h fields 1 M V",
    "hsetex h nx fields 1 M V",
    "zadd z N M",
    "zscan z 0 noscores",
    "zunionstore u 2 z z weights 2 3",
    "zinterstore u 2 z z aggregate max",
    "zunionstore u 2 z z aggregate count",
    "xadd s ID M V",
    "xadd s maxlen 40 ID M V",
    "xadd s acked maxlen 1 ID M V",
    "xtrim s maxlen 30",
    "xtrim s maxlen 1 delref",
    "xgroup create s g 0",
    "xgroup delconsumer s g M",
    "xreadgroup group g c count 2 streams s >",
    "xreadgroup group g c count 2 streams s 0",
    "xreadgroup group g c claim 0 streams s >",
    "xread claim 0 streams s 0",
    "xautoclaim s g M 100 0 count 2",
    "xpending s g - + 10",
    "eval FATAL 0",
    "eval RESTORE 0",
];
/// Commands that are cheaper from format level 13 on. `B` is one of a few strings, which become long.
const CHEAPER_LINES: [&str; 26] = [
    "append B V",
    "append B V",
    "setbit B 3000000 1",
    "setrange B N V",
    "bitfield B incrby u8 N 1",
    "bitcount B",
    "del B K K",
    "copy B B replace",
    "bitop or B B B K",
    "bitop and K B B",
    "bitop not K B",
    "bitop diff K B B B",
    "bitop one K B B B",
    "bf.reserve f 0.01 100000",
    "bf.reserve K 0.01 1000 4",
    "bf.madd f * N",
    "eval CALL 0 bf.add f N",
    "sadd K * M",
    "xadd s ID M L",
    "xadd s delref maxlen ~ 20 ID M V",
    "xtrim s acked maxlen ~ 10",
    "xgroup create s g 0",
    "xreadgroup group g c count 3 streams s >",
    "xreadgroup group g d count 3 streams s >",
    "xgroup delconsumer s g c",
    "xgroup destroy s g",
];
/// The scripts in [`EXTENSION_LINES`].
const SCRIPTS: [(&str, &str); 10] = [
    ("CALL", "return redis.pcall(unpack(ARGV))"),
    ("SERVER", "return server.call('incr', 'n')"),
    ("GLOBALS", "local all = {} for name in pairs(_G) do all[#all + 1] = name end return all"),
    ("LIBRARY", "#!lua name=l\nredis.register_function('f', function() return server.call('time') end)"),
    (
        "FATAL",
        "local id = redis.call('xpending', 's', 'g')[2] \
         redis.call('xclaim', 's', 'g', 'c', 0, id, 'retrycount', '9223372036854775807') \
         redis.call('xclaim', 's', 'g', 'c', 0, id)",
    ),
    ("R", "return redis.call(unpack(ARGV))"),
    ("R3", "redis.setresp(3) return redis.call(unpack(ARGV))"),
    (
        "CHANGED",
        "local at = 16 + ARGV[1] if redis.call('strlen', 'dense') < 12304 then return redis.call('pfcount', 'none') end \
         local function after(...) redis.call(...) return redis.call('pfcount', 'dense') end \
         return {after('ping'), after('setrange', 'dense', at, '\\0\\0\\0'), after('setbit', 'dense', 8 * at + 5, 1), \
         after('bitfield', 'dense', 'set', 'u32', 8 * at, 0)}",
    ),
    (
        "UNDONE",
        "for i = 1, 50 do redis.call('pfadd', 'dense', ARGV[1] .. i) end redis.call('pfcount', 'dense') \
         return string.rep('x', 2^30)",
    ),
    ("RESTORE", "return redis.call('restore', 't', 0, redis.call('dump', 's'), 'replace')"),
];
/// Reads whose replies are encoded at once, and commands that do less work than they are charged for. `R` is
/// a script that returns the reply of a command, and `R3` does so with RESP3.
const TUNED_LINES: [&str; 46] = [
    "hset hash * M V",
    "hdel hash * M",
    "hgetall Q",
    "hkeys hash",
    "hvals hash",
    "sadd set * M",
    "srem set * M",
    "sadd other M V",
    "smembers set",
    "sdiff set other",
    "sunionstore K set other",
    "sinterstore K set set",
    "rpush list M V",
    "ltrim list -40 -1",
    "lrange list 2 -2",
    "zadd sorted * N M",
    "zincrby sorted 0.1 M",
    "zrem sorted * M",
    "zpopmin sorted N",
    "zrank sorted M",
    "zrange sorted 0 N",
    "zrange Q N 0 byscore rev withscores",
    "xadd stream maxlen 30 ID M V N N",
    "xrange stream - +",
    "xrevrange Q + - count 3",
    "xread streams stream 0",
    "scan 0 count 20",
    "keys key*",
    "geoadd places X X M X X M",
    "geosearch places fromlonlat X X byradius N km",
    "geosearch places fromlonlat X X bybox N N km asc withdist",
    "pfadd dense * E",
    "pfadd dense * E E E",
    "pfadd sparse M",
    "pfcount dense",
    "pfcount sparse",
    "pfcount dense sparse missing",
    "eval CHANGED 0 N",
    "eval UNDONE 0 E",
    "eval R 0 hgetall hash",
    "eval R3 0 hgetall hash",
    "eval R3 0 smembers set",
    "eval R 0 zrange sorted 0 9 withscores",
    "eval R3 0 zrange sorted 0 9 withscores",
    "eval R 0 xread streams stream 0",
    "eval R 0 scan 0",
];
/// Around the lengths at which the form of a key or value changes.
const LENGTHS: [u64; 10] = [0, 0, 0, 0, 0, 90, 245, 2_030, 4_080, 32_760];

struct Random(u64);

impl Random {
    fn below(&mut self, end: u64) -> u64 {
        self.0 += 1;
        mix(self.0) % end
    }

    fn word(&mut self, form: &str) -> Vec<u8> {
        match form {
            "K" => match self.below(200) {
                0 => Vec::new(),
                number @ 1..20 => vec![b'k'; (LENGTHS[5 + number as usize % 4] + number) as usize],
                number => format!("key:{number}").into_bytes(),
            },
            "V" => vec![b'1'; (LENGTHS[self.below(10) as usize] + self.below(20)) as usize],
            "M" => format!("{}{}", ["", "member"][self.below(2) as usize], self.below(300)).into_bytes(),
            "N" => (1 + self.below(5_000)).to_string().into_bytes(),
            "Q" => ["list", "stream", "sorted", "hash", "missing", "missing"][self.below(6) as usize].into(),
            "E" => self.below(1 << 40).to_string().into_bytes(),
            "X" => format!("{}.{}", self.below(60), self.below(1_000)).into_bytes(),
            "B" => format!("bits:{}", self.below(4)).into_bytes(),
            "L" => format!("{:3000}", self.below(1_000)).into_bytes(),
            "ID" => b"*".to_vec(),
            word => SCRIPTS.iter().find(|(name, _)| *name == word).map_or(word, |(_, text)| text).into(),
        }
    }

    fn call(&mut self, lines: &[&str]) -> Call {
        let line = lines[self.below(lines.len() as u64) as usize];
        let (first, repeated) = line.split_once(" * ").unwrap_or((line, ""));
        let count = [1, 3, 10, 40, 200][self.below(5) as usize];
        let forms = first.split(' ').chain((0..count).flat_map(|_| repeated.split_whitespace()));
        let words: Vec<Vec<u8>> = forms.map(|form| self.word(form)).collect();
        let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        Command::of(&words).unwrap().calls()[0].clone()
    }
}

/// A digest of everything that has happened, and how many commands were refused.
fn replay(level: u16, lines: &[&str], limits: Limits, commands: u64) -> (u64, usize) {
    let (mut keyspace, mut random) = (Keyspace::new(7), Random(0));
    let (mut digest, mut refused) = (0, 0);
    for now_ms in 1..=commands {
        keyspace.advance(now_ms, 2);
        let command = match random.below(10) {
            0 => transaction((0..4).map(|_| random.call(lines)).collect()),
            _ => Command::Single(random.call(lines)),
        };
        if command.calls().iter().any(|call| call.spec.level > level) {
            continue;
        }
        let context = Context::new(limits, now_ms, now_ms).at_level(level);
        let reply = keyspace.write(&command, &context);
        refused += usize::from(matches!(reply, Reply::Error(CommandError::OutOfMemory { .. })));
        let ((work, bytes), [data, overhead]) = (context.charged(), keyspace.used_bytes(level));
        let facts = [reply.digest(), work, bytes, data, overhead, keyspace.digest()];
        digest = facts.into_iter().fold(digest, |digest, fact| mix(digest ^ fact));
    }
    (digest, refused)
}

/// The numbers are those of this file in commit bcc8f6d5.
#[test]
fn logs_at_the_memory_limit_replay_as_they_were_written() {
    let written = [
        (10_423_082_093_913_869_101, 13_348),
        (10_610_734_010_427_234_779, 15_292),
        (313_887_020_487_991_838, 15_876),
    ];
    assert_eq!([1, 9, 10].map(|level| replay(level, &LINES, LIMITS, COMMANDS)), written);
}

/// The numbers are those of this file in commit 45e8d8d1.
#[test]
fn logs_with_large_collections_replay_as_they_were_written() {
    let limits = Limits { memory_bytes_max: 0, ..LIMITS };
    let digests = [9, 10, 11].map(|level| replay(level, &LARGE_LINES, limits, 3_000).0);
    assert_eq!(digests, [5_694_313_257_584_836_280, 9_493_549_892_447_495_661, 9_886_530_702_905_024_370]);
}

/// The numbers are those of this file in commit fdc7e548, which has none of the extensions.
#[test]
fn logs_with_unknown_commands_and_options_replay_as_they_were_written() {
    let limits = Limits { memory_bytes_max: 0, ..LIMITS };
    let digests = [1, 9, 10, 11].map(|level| replay(level, &EXTENSION_LINES, limits, 1_200).0);
    assert_eq!(
        digests,
        [
            9_525_132_102_368_052_150,
            7_765_699_098_470_748_096,
            17_496_977_656_249_094_754,
            2_558_667_450_032_771_200
        ]
    );
}

/// The numbers are those of this file in commit 0c807959.
#[test]
fn logs_of_format_level_12_replay_as_they_were_written() {
    let unlimited = Limits { memory_bytes_max: 0, ..LIMITS };
    let digests = [
        replay(12, &LINES, LIMITS, COMMANDS).0,
        replay(12, &LARGE_LINES, unlimited, 3_000).0,
        replay(12, &EXTENSION_LINES, unlimited, 1_200).0,
    ];
    assert_eq!(digests, [6_928_660_881_134_290_062, 14_886_376_954_213_367_593, 14_407_368_405_033_399_982]);
}

/// The numbers are those of this file in commit 01815a7e.
#[test]
fn tuned_commands_keep_their_replies_and_costs() {
    let limits = Limits { memory_bytes_max: 0, ..LIMITS };
    let digests = [9, 10, 12, 13].map(|level| replay(level, &TUNED_LINES, limits, 1_500).0);
    assert_eq!(
        digests,
        [
            7_722_217_828_110_774_159,
            15_267_434_408_165_363_489,
            5_841_045_394_774_403_499,
            10_118_572_828_868_562_531
        ]
    );
}

/// The numbers are those of this file in commit 0c807959.
#[test]
fn work_that_became_cheaper_keeps_its_old_costs() {
    let limits = Limits { memory_bytes_max: 0, ..LIMITS };
    let digests = [9, 10, 11, 12].map(|level| replay(level, &CHEAPER_LINES, limits, 1_500).0);
    assert_eq!(
        digests,
        [
            13_072_398_085_625_930_944,
            3_575_202_040_359_960_122,
            5_246_537_311_464_197_413,
            16_711_230_729_683_584_585
        ]
    );
}

/// The numbers are those of this file in commit 491173f4.
#[test]
fn logs_of_the_format_levels_11_13_and_14_at_the_memory_limit_replay_as_they_were_written() {
    let written = [
        (6_928_660_881_134_290_062, 14_814),
        (10_679_815_397_340_942_914, 14_814),
        (10_679_815_397_340_942_914, 14_814),
    ];
    assert_eq!([11, 13, 14].map(|level| replay(level, &LINES, LIMITS, COMMANDS)), written);
}

/// The numbers are those of this file in commit 491173f4.
#[test]
fn logs_of_the_format_levels_13_and_14_replay_as_they_were_written() {
    let limits = Limits { memory_bytes_max: 0, ..LIMITS };
    let digests = [
        replay(13, &LARGE_LINES, limits, 3_000).0,
        replay(13, &EXTENSION_LINES, limits, 1_200).0,
        replay(13, &CHEAPER_LINES, limits, 1_500).0,
        replay(14, &LARGE_LINES, limits, 3_000).0,
        replay(14, &EXTENSION_LINES, limits, 1_200).0,
        replay(14, &CHEAPER_LINES, limits, 1_500).0,
        replay(14, &TUNED_LINES, limits, 1_500).0,
    ];
    assert_eq!(
        digests,
        [
            1_807_841_985_570_737_889,
            12_327_907_309_139_904_326,
            6_928_035_018_070_680_712,
            1_807_841_985_570_737_889,
            12_327_907_309_139_904_326,
            6_928_035_018_070_680_712,
            10_118_572_828_868_562_531
        ]
    );
}
