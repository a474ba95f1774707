//! No write that adds bytes ends above the hard limit of its group or database, whichever command it is.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use quorate_keyspace::levels::{LEVEL_MAX, LEVEL_OF_HARD_LIMITS};
use quorate_keyspace::view::FULL_DISK;
use quorate_keyspace::{Command, Context, Flags, Keyspace, Limits, Record, Reply, commands};

use crate::checked::{command, of_words};
use crate::random_commands::{Draws, family};

const LIMITS: Limits =
    Limits { key_bytes_max: 64 << 10, value_bytes_max: 30 << 20, memory_bytes_max: 0, other_bytes: 0 };
const MIB: u64 = 1 << 20;
/// Comparing the bytes of longer values would take most of the time of these tests.
const COMPARED_BYTES_MAX: usize = 200;

struct Data {
    keyspace: Keyspace,
    limits: Limits,
    /// A session stores the replies.
    is_stored: bool,
}

impl Data {
    fn new(level: u16, lines: &[&str]) -> Self {
        let mut data = Self { keyspace: Keyspace::new(7), limits: LIMITS, is_stored: false };
        data.keyspace.set_level(level);
        lines.iter().for_each(|line| data.accepts(&command(line), None));
        data
    }

    fn write(&mut self, command: &Command, hard_bytes_max: Option<u64>) -> Reply {
        let context = Context::new(self.limits, self.keyspace.now_ms(), 1)
            .at_level(self.keyspace.level())
            .storing(self.is_stored.then_some(LIMITS.value_bytes_max))
            .below_hard_limit(hard_bytes_max);
        self.keyspace.write(command, &context)
    }

    fn used(&self) -> u64 {
        self.keyspace.used_bytes(self.keyspace.level()).iter().sum()
    }

    /// A digest of the keys. That of the keyspace also changes if a write is undone.
    fn content(&self) -> u64 {
        let digest = |(key, value): (&[u8], Record<'_>)| {
            let mut hasher = DefaultHasher::new();
            (key, value.meta().version, value.meta().deadline_ms, value.len()).hash(&mut hasher);
            if value.len() <= COMPARED_BYTES_MAX {
                value.write_to(self.keyspace.seed(), |bytes| hasher.write(bytes));
            }
            hasher.finish()
        };
        self.keyspace.iter(0).chain(self.keyspace.iter(1)).map(digest).fold(0, u64::wrapping_add)
    }

    /// Returns the accounted memory after the write, with its stored reply. `None` if the write lacks room,
    /// and has changed nothing.
    #[track_caller]
    fn attempt(&mut self, command: &Command, hard_bytes_max: Option<u64>) -> Option<(Reply, u64)> {
        let before = (self.used(), self.content());
        let reply = self.write(command, hard_bytes_max);
        if matches!(reply, Reply::Error(error) if error.lacks_room()) {
            assert_eq!((self.used(), self.content()), before, "{}", name_of(command));
            return None;
        }
        let stored = if self.is_stored { reply.value_bytes() as u64 } else { 0 };
        Some((reply, self.used() + stored))
    }

    #[track_caller]
    fn accepts(&mut self, command: &Command, hard_bytes_max: Option<u64>) {
        let reply = self.write(command, hard_bytes_max);
        assert!(!is_error(&reply), "{}: {reply:?}", name_of(command));
    }

    #[track_caller]
    fn refuses(&mut self, command: &Command, hard_bytes_max: Option<u64>) {
        assert!(self.attempt(command, hard_bytes_max).is_none(), "{}", name_of(command));
    }
}

fn is_error(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(_) | Reply::OtherError(_))
}

fn name_of(command: &Command) -> String {
    Vec::from_iter(command.calls().iter().map(|call| call.spec.name)).join(", ")
}

/// The hard limit is near the accounted memory. A refused write is repeated without that limit, which shows
/// what it would have added.
#[test]
fn a_write_is_refused_exactly_if_it_adds_bytes_above_the_hard_limit() {
    let headings = include_str!("frozen_commands.txt").lines();
    let (mut succeeded, mut refused) = (BTreeSet::new(), BTreeSet::new());
    for name in headings.filter_map(|line| line.strip_prefix('[')?.strip_suffix(']')) {
        let (mut data, mut draws, lines) = (Data::new(LEVEL_MAX, &[]), Draws::default(), family(name));
        for number in 0..Draws::count(&lines) {
            let command = draws.command(&lines, number);
            if !command.is_write() {
                continue;
            }
            data.keyspace.advance(data.keyspace.now_ms() + 1, 2);
            data.is_stored = draws.below(3) == 0;
            let before = data.used();
            let hard = (before + [0, 100, 100, 110, 200, 2_000][draws.below(6)]).saturating_sub(100);
            let limited = data.attempt(&command, Some(hard));
            let is_refused = limited.is_none();
            // Both attempts fail if a database has reached its own limit.
            let Some((reply, after)) = limited.or_else(|| data.attempt(&command, None)) else { continue };
            let is_beyond = after > before.max(hard);
            // The keys, their reply and their indexes must each fit, even if another part frees memory.
            let is_exact = !data.is_stored && name != "search";
            assert!(
                is_refused == is_beyond || is_refused && !is_exact,
                "{command:?}: {before}, {after}, {hard}"
            );
            if let Command::Single(call) = &command {
                succeeded.extend((!is_error(&reply)).then_some(call.spec.name));
                refused.extend(
                    (is_refused && is_exact && !call.spec.has(Flags::GROWS)).then_some(call.spec.name),
                );
            }
            data.keyspace.continue_build(0, &LIMITS);
        }
    }
    let writes = commands::all().filter(|spec| spec.is_write()).map(|spec| spec.name);
    let untried = BTreeSet::from_iter(writes.filter(|name| !succeeded.contains(name)));
    // The file has no valid binary argument for these. Its scripts run the first two, and the next test
    // runs the third.
    assert_eq!(untried, ["restore", "bf.loadchunk", "function|restore"].into(), "add forms to the file");
    for name in ["pexpire", "getex", "xreadgroup", "xclaim", "eval"] {
        assert!(refused.contains(name), "{name} is not among {refused:?}");
    }
}

#[test]
fn restored_libraries_are_refused_above_the_hard_limit() {
    let code =
        format!("#!lua name=lib\nredis.register_function('f', function() end) --{}", "x".repeat(5_000));
    let mut data = Data::new(LEVEL_MAX, &[]);
    data.accepts(&of_words(&["function", "load", &code]), None);
    let dump = data.write(&command("function dump"), None);
    let Reply::Value(dump) = dump else { panic!("{dump:?}") };
    data.accepts(&command("function flush"), Some(1));
    let restore = Command::of(&[b"function", b"restore", &dump.to_bytes()]).unwrap();
    data.refuses(&restore, Some(data.used() + 1_000));
    data.accepts(&restore, Some(data.used() + 100_000));
}

#[test]
fn a_large_write_is_refused_far_from_the_hard_limit() {
    let large = "x".repeat(8 << 20);
    let mut data =
        Data::new(LEVEL_MAX, &["setrange zeros 8000000 x", "bf.reserve filter 0.01 500 expansion 16384"]);
    data.accepts(&of_words(&["sadd", "set", &large]), None);
    data.accepts(&of_words(&["rpush", "list", &large]), None);
    let items = Vec::from_iter((0..600).map(|number| number.to_string()));
    let dump = data.write(&command("dump zeros"), None);
    let Reply::Value(dump) = dump else { panic!("{dump:?}") };
    let lines = [
        "setrange new 8000000 x",
        "setrange zeros 16000000 x",
        "setbit new 64000000 1",
        "bitfield new set u8 64000000 1",
        "bitop not new zeros",
        "bf.reserve new 0.01 8000000",
        "copy zeros new",
        "copy set new",
        "sunionstore new set",
        "zunionstore new 1 set",
        "sort list by nosort store new",
    ];
    let with_values = [
        of_words(&["set", "new", &large]),
        of_words(&["append", "zeros", &large]),
        of_words(&["hset", "new", "field", &large]),
        of_words(&["xadd", "new", "*", "field", &large]),
        of_words(&["json.set", "new", "$", &format!("\"{large}\"")]),
        of_words(&Vec::from_iter(["bf.madd", "filter"].into_iter().chain(items.iter().map(String::as_str)))),
        Command::of(&[b"restore", b"new", b"0", &dump.to_bytes()]).unwrap(),
    ];
    for write in lines.map(command).into_iter().chain(with_values) {
        data.refuses(&write, Some(data.used() + 5 * MIB));
        data.accepts(&write, Some(data.used() + 50 * MIB));
        data.accepts(&command("del new"), Some(1));
    }
    data.is_stored = true;
    for line in ["getex zeros", "getex zeros ex 10"] {
        data.refuses(&command(line), Some(data.used() + 5 * MIB));
    }
    data.accepts(&command("getdel zeros"), Some(1));
}

const QUEUE: [&str; 5] =
    ["xadd queue 1-1 job a", "xadd queue 1-2 job b", "xgroup create queue workers 0", READ, "set key value"];
const READ: &str = "xreadgroup group workers one count 1 streams queue >";
const ADDING: [&str; 2] = [READ, "expire key 100"];
const DRAINING: [&str; 3] = ["xack queue workers 1-1", "xdel queue 1-1", "del key"];

#[test]
fn workers_drain_a_queue_between_the_two_limits() {
    for memory_bytes_max in [1, FULL_DISK] {
        let mut data = Data::new(LEVEL_MAX, &QUEUE);
        data.limits.memory_bytes_max = memory_bytes_max;
        ADDING.iter().for_each(|line| data.refuses(&command(line), Some(data.used())));
        ADDING.iter().for_each(|line| data.accepts(&command(line), Some(data.used() + 1_000)));
        data.accepts(&command("expire key 200"), Some(1));
        data.is_stored = true;
        DRAINING.iter().for_each(|line| data.accepts(&command(line), Some(1)));
    }
}

/// A queue in database 0, which then gets a limit that it exceeds by this many MiB.
fn over_its_limit(level: u16, mib: u64) -> Data {
    let mut data = Data::new(level, &QUEUE);
    data.accepts(&command(&format!("setrange zeros {} x", (mib + 1) * MIB)), None);
    data.accepts(&command("database setlimits 0 maxmemory 1mb"), None);
    data
}

#[test]
fn a_database_has_a_hard_limit_too() {
    let mut data = over_its_limit(LEVEL_MAX, 31);
    ADDING.iter().for_each(|line| data.accepts(&command(line), None));
    let mut data = over_its_limit(LEVEL_MAX, 33);
    ADDING.iter().for_each(|line| data.refuses(&command(line), None));
    DRAINING.iter().for_each(|line| data.accepts(&command(line), None));

    data.accepts(&command("database setlimits 1 maxmemory 1mb"), None);
    data.accepts(&command("del queue"), None);
    data.refuses(&command("move zeros 1"), None);
    data.accepts(&command("del zeros"), None);
    data.refuses(&command("setrange zeros 40000000 x"), None);
}

#[test]
fn lower_format_levels_have_no_hard_limit() {
    let mut data = over_its_limit(LEVEL_OF_HARD_LIMITS - 1, 33);
    ADDING.iter().for_each(|line| data.accepts(&command(line), Some(1)));
}
