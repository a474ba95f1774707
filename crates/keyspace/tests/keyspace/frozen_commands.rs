//! Every command of format level 14 keeps its replies, its costs and its effect on the accounted memory and
//! on the digest. `frozen_commands.txt` has the commands, and the numbers are those of commit 491173f4.
//!
//! If one of these tests fails, a log of a released version would replay differently. Keep the numbers, and
//! let the change begin at a new format level.

use std::collections::BTreeSet;

use quorate_keyspace::{Command, Context, Keyspace, Limits, Reply, commands, mix};

use crate::random_commands::{Draws, family};

const UNLIMITED: Limits =
    Limits { key_bytes_max: 64 << 10, value_bytes_max: 1 << 20, memory_bytes_max: 0, other_bytes: 0 };

/// Applies random commands as a server applies log entries, and notes everything that happens.
struct Replay {
    keyspace: Keyspace,
    limits: Limits,
    draws: Draws,
    digest: u64,
    /// The names of the commands that have returned something else than an error.
    succeeded: BTreeSet<&'static str>,
}

impl Replay {
    fn new(level: u16, limits: Limits) -> Self {
        let mut keyspace = Keyspace::new(7);
        keyspace.set_level(level);
        Self { keyspace, limits, draws: Draws::default(), digest: 0, succeeded: BTreeSet::new() }
    }

    fn apply(&mut self, command: &Command) {
        let level = self.keyspace.level();
        if command.calls().iter().any(|call| call.spec.level > level) {
            return;
        }
        let before_ms = self.keyspace.now_ms();
        let now_ms = before_ms + 1 + self.draws.below(4) as u64;
        self.keyspace.advance(now_ms, 2);
        let context = Context::new(self.limits, now_ms, now_ms).at_level(level);
        let reply = self.keyspace.write(command, &context);
        if let Command::Single(call) = command
            && !matches!(reply, Reply::Error(_) | Reply::OtherError(_))
        {
            self.succeeded.insert(call.spec.name);
        }
        let build_work = self.keyspace.continue_build(before_ms, &self.limits);
        let (work, bytes) = context.charged();
        let [data, overhead] = self.keyspace.used_bytes(level);
        let facts = [reply.digest(), work, bytes, build_work, data, overhead, self.keyspace.digest()];
        self.digest = facts.into_iter().fold(self.digest, |digest, fact| mix(digest ^ fact));
    }

    fn run(mut self, name: &str) -> Self {
        let lines = family(name);
        for number in 0..Draws::count(&lines) {
            let command = self.draws.command(&lines, number);
            self.apply(&command);
        }
        self
    }
}

/// For each family of commands: a memory limit that it reaches, and its digests without and with that limit.
const FAMILIES: [(&str, u64, [u64; 2]); 12] = [
    ("strings", 6_000, [958_627_739_138_671_306, 4_048_250_905_141_313_484]),
    ("keys", 6_000, [2_619_768_490_320_536_792, 16_731_007_206_528_628_050]),
    ("hashes", 5_000, [11_925_819_583_115_062_424, 9_972_160_980_103_691_100]),
    ("sets", 5_000, [197_695_515_736_529_482, 3_575_570_855_902_464_120]),
    ("sorted sets", 5_000, [17_263_165_076_760_646_643, 18_014_334_342_231_589_645]),
    ("lists", 5_000, [10_071_877_474_442_856_016, 222_001_677_249_102_615]),
    ("streams", 5_000, [18_350_146_254_823_657_524, 11_513_715_477_601_808_257]),
    ("places and counts", 5_000, [10_898_530_341_541_324_824, 3_836_972_180_675_078_632]),
    ("scripts", 3_000, [17_280_770_304_899_898_060, 7_746_011_167_064_335_770]),
    ("documents", 2_000, [12_647_698_848_210_015_805, 10_140_499_663_473_226_262]),
    ("Bloom filters", 2_000, [4_689_993_709_531_949_121, 17_160_735_715_198_693_238]),
    ("search", 150_000, [891_013_396_152_381_845, 17_321_683_408_838_670_955]),
];

#[test]
fn every_command_of_format_level_14_replays_as_it_was_written() {
    let mut succeeded = BTreeSet::<&str>::new();
    let found = FAMILIES.map(|(name, memory_bytes_max, _)| {
        let replays = [UNLIMITED, Limits { memory_bytes_max, ..UNLIMITED }]
            .map(|limits| Replay::new(14, limits).run(name));
        succeeded.extend(&replays[0].succeeded);
        (name, memory_bytes_max, replays.map(|replay| replay.digest))
    });
    assert_eq!(found, FAMILIES);
    for (name, _, [unlimited, limited]) in found {
        assert_ne!(unlimited, limited, "the {name} do not reach their memory limit");
    }
    let of_level = commands::all().filter(|spec| spec.level <= 14).map(|spec| spec.name);
    let failed = BTreeSet::from_iter(of_level.filter(|name| !succeeded.contains(name)));
    // The log refuses to read indexes. For the other commands, the file has no valid binary argument.
    let expected = "restore bf.loadchunk ft.search ft.info ft._list ft.aggregate ft.tagvals function|restore";
    assert_eq!(failed, BTreeSet::from_iter(expected.split(' ')));
}

/// The rise to format level 14 revises the indexes in slices, and builds those again that have a path
/// without a dot.
#[test]
fn indexes_of_format_level_13_and_their_revision_replay_as_they_were_written() {
    let digests = [0, 150_000].map(|memory_bytes_max| {
        let mut replay = Replay::new(13, Limits { memory_bytes_max, ..UNLIMITED }).run("search");
        let before = replay.digest;
        replay.keyspace.set_level(14);
        [before, replay.run("search").digest]
    });
    assert_eq!(
        digests,
        [
            [9_338_487_328_327_829_925, 2_858_474_245_874_033_532],
            [9_229_298_111_983_170_619, 7_837_340_187_490_026_390]
        ]
    );
}
