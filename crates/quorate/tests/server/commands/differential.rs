//! Random commands run on Redis and on Quorate, and the answers must be equal, byte for byte. Three
//! connections alternate, two of them with RESP3, and another one listens to the key events. If the answers
//! or events differ, the test looks for a short sequence that shows it.
//!
//! `QUORATE_DIFFERENTIAL_SEEDS=1000` runs more sequences than usual. Redis 7.0 is the reference for its own
//! commands, because later servers differ from it, and from each other, in details of these commands.
//! `./check --long comparison` compares the newer commands with Redis 8.8 and Valkey 9.1.

mod commands;
mod extensions;

use commands::{COLLECTIONS, COMMANDS, OTHERS, SCRIPTS, STREAMS, TIMES, UNORDERED};
use extensions::{OF_REDIS, OF_VALKEY, STREAMS_OF_REDIS};
use quorate_harness::{Client, Redis, Server};
use quorate_resp::Frame;

/// Sequences, and commands of each.
const SEEDS: u64 = 40;
const STEPS: usize = 400;
const CONNECTIONS: usize = 3;

/// Commands whose answers may differ, and why. `docs/reference/commands.md` lists them for users.
const DIFFERENCES: [(&str, &str); 9] = [
    ("exec", "A transaction can also fail if a watched key was missing and other keys were deleted."),
    ("object|encoding", "The encoding depends only on the value, not on the commands that built the value."),
    ("incrbyfloat", "Computes exact decimals. Redis shows the rounding errors of binary numbers."),
    ("object|refcount", "Keys never share a value."),
    ("object|idletime", "Access times are not tracked."),
    ("xinfo|consumers", "The reply also contains `inactive`, as in Redis 7.2."),
    ("xinfo|groups", "`lag` and `entries-read` have the values of Redis 7.4."),
    ("xsetid", "Refuses an id below the highest deleted id, as in Redis 7.4."),
    ("xread", "The id `+` stands for the last entry, as in Redis 7.4."),
];

/// One command of one connection.
#[derive(Clone, Debug)]
struct Step {
    connection: usize,
    words: Vec<Vec<u8>>,
    /// Sends the command inside this script.
    script: Option<&'static str>,
}

impl Step {
    fn sent(&self) -> Vec<Vec<u8>> {
        let Some(script) = self.script else { return self.words.clone() };
        let before = ["eval", script, "0"].map(|word| word.as_bytes().to_vec());
        before.into_iter().chain(self.words.iter().cloned()).collect()
    }
}

impl std::fmt::Display for Step {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let words: Vec<String> =
            self.words.iter().map(|word| format!("\"{}\"", word.escape_ascii())).collect();
        let script = self.script.map_or(String::new(), |script| format!(" in \"{script}\""));
        write!(f, "{}: {}{script}", self.connection, words.join(" "))
    }
}

/// `splitmix64`.
pub(crate) struct Random(pub(crate) u64);

impl Random {
    pub(crate) fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ (mixed >> 31)) % limit as u64) as usize
    }

    pub(crate) fn one_of(&mut self, words: &[&str]) -> Vec<u8> {
        words[self.below(words.len())].as_bytes().to_vec()
    }

    fn word(&mut self, word: &str) -> Vec<u8> {
        const INTEGERS: [&str; 12] = [
            "0",
            "1",
            "-1",
            "2",
            "-3",
            "7",
            "100",
            "9223372036854775807",
            "-9223372036854775808",
            "x",
            "1.5",
            "",
        ];
        match word {
            "K" => self.one_of(&["a", "b", "c", "d", ""]),
            "V" => match self.below(4) {
                0 => self.one_of(&INTEGERS),
                1 => vec![b'x'; self.below(60)],
                2 => (0..self.below(9)).map(|_| self.below(256) as u8).collect(),
                _ => self.one_of(&["hello", "ohmytext", "mynewtext", "3.0e3", " 1", "0012", "+5", "-0"]),
            },
            "I" => self.one_of(&INTEGERS),
            "F" => self.one_of(&["0.1", "-2.5", "3", "1e3", "nan", "inf", "x", " 1", ""]),
            "T" => self.one_of(&["100", "2000", "0", "-1", "x", "9223372036854775807"]),
            "M" => self.one_of(&["100000", "3000000", "0", "-1", "x", "9223372036854775807"]),
            "U" => self.one_of(&["4000000000", "5000000000", "0", "-5", "x"]),
            "W" => self.one_of(&["4000000000000", "5000000000000", "0", "-5", "x"]),
            "O" => self.one_of(&["0", "1", "7", "8", "100", "-1", "#1", "x", "4294967296"]),
            "B" => self.one_of(&["0", "1", "1", "2", "x"]),
            "D" => self.one_of(&["0", "1", "1", "15", "16", "-1", "x"]),
            "N" => self.one_of(&["f", "g", "h", "1", "2", "", "long name"]),
            "S" => self.one_of(&["0", "1", "-1.5", "2", "1e3", "inf", "-inf", "x", ""]),
            "L" => self.one_of(&["-inf", "+inf", "0", "1", "(1", "2", "(-1.5", "x", "("]),
            "Y" => self.one_of(&["-", "+", "[f", "(f", "(g", "[h", "[", "x"]),
            "J" => self.one_of(&["0", "1", "2", "7", "-1", "-2", "x"]),
            "R" => self.one_of(&["g", "g", "h"]),
            "E" => self
                .one_of(&["1-1", "1-2", "2", "2-*", "3-5", "3-6", "4-*", "5", "6-0", "7-1", "0-1", "0", "x"]),
            "Z" => self.one_of(&["-", "+", "1-1", "(1-2", "2", "(3-5", "5", "(x"]),
            "P" => self.one_of(&["*", "?", "[ab]", "[^a]", "a*", "\\a", "[a-c]", ""]),
            "Q" => self.one_of(&["13.361389", "38.115556", "37.5", "0", "-85", "12.75", "200", "x"]),
            "H" => self.one_of(&["0", "100", "400", "5000", "30000", "-1", "x"]),
            "A" => self.one_of(&["*", "a*", "*->f", "*->g", "c", "*->", "x*->f"]),
            "G" => self.one_of(&["u8", "i8", "u4", "i16", "u63", "i64", "u64", "i65", "u0", "x"]),
            "X" => self.one_of(&["wrap", "sat", "fail", "x"]),
            "C" => self.one_of(&["65cd25028f98f158", "2D06800538D394C2", "0000000000000000"]),
            "DECIMAL" => self.one_of(&["0.5", "-2.25", "3", "1e3", "0", "inf", "-inf", "x"]),
            "REFERENCES" => self.one_of(&["keepref", "delref", "acked", "acked"]),
            "ID" => format!("1-{}", self.below(16)).into_bytes(),
            word => word.as_bytes().to_vec(),
        }
    }

    fn step(&mut self, commands: &[&str]) -> Step {
        let template = commands[self.below(commands.len())];
        let mut words = Vec::new();
        for word in template.split(' ') {
            match word.strip_prefix('[').and_then(|word| word.strip_suffix(']')) {
                Some(_) if self.below(2) == 0 => {}
                Some(word) => words.push(self.word(word)),
                None => words.push(self.word(word)),
            }
        }
        match self.below(20) {
            0 if words.len() > 1 => drop(words.pop()),
            // Later versions of Redis have an option there.
            1 if !words[0].ends_with(b"rank") => words.push(self.word("V")),
            _ => {}
        }
        let alone = ["multi", "exec", "discard", "watch", "unwatch", "client", "wait", "script", "eval"];
        let is_alone = alone.iter().any(|name| words[0] == name.as_bytes());
        let script = SCRIPTS.get(self.below(10)).copied().filter(|_| !is_alone);
        Step { connection: self.below(CONNECTIONS), words, script }
    }
}

/// Hears what happens to keys.
struct Listener(Client);

impl Listener {
    fn new(port: u16) -> Self {
        let mut client = Client::connect(port);
        client.call(&["HELLO", "3"]);
        client.call(&["CONFIG", "SET", "notify-keyspace-events", "KEAn"]);
        client.call(&["PSUBSCRIBE", "__key*"]);
        Self(client)
    }

    /// The events since the last call.
    fn events(&mut self) -> Vec<String> {
        self.0.send(&["PING"]);
        let mut events = Vec::new();
        while let Frame::Push(parts) = self.0.receive().expect("an answer") {
            let text = |part: &Frame| part.as_text().map(|text| text.escape_ascii().to_string());
            events.push(parts[2..].iter().filter_map(text).collect::<Vec<_>>().join(" "));
        }
        // The order of the events of one command may differ.
        events.sort();
        events
    }
}

struct Pair {
    redis: Redis,
    quorate: Server,
}

impl Pair {
    /// Runs the steps on empty databases. Returns the number of the first step with different answers, and
    /// what they are.
    fn difference(&self, steps: &[Step]) -> Option<(usize, String)> {
        let connect = |port| {
            let mut clients: Vec<Client> = (0..CONNECTIONS).map(|_| Client::connect(port)).collect();
            clients[0].call(&["FLUSHALL"]);
            clients[1..].iter_mut().for_each(|client| drop(client.call(&["HELLO", "3"])));
            clients
        };
        let (mut redis, mut quorate) = (connect(self.redis.port), connect(self.quorate.port));
        let mut listeners = [self.redis.port, self.quorate.port].map(Listener::new);
        // Whether the transaction of each connection contains a command whose answer may differ.
        let mut is_loose = [false; CONNECTIONS];
        for (number, step) in steps.iter().enumerate() {
            let answer = |clients: &mut [Client]| {
                clients[step.connection].send(&step.sent());
                clients[step.connection].receive_raw().expect("an answer")
            };
            let found = answer(&mut quorate);
            if !matches!(found.0, Frame::Error(_)) {
                create_consumers(&step.words, &mut redis[0]);
            }
            let expected = answer(&mut redis);
            let name = String::from_utf8_lossy(&step.words[0]).into_owned();
            let loose = &mut is_loose[step.connection];
            if expected.1 == b"+QUEUED\r\n" {
                *loose |= is_different(&step.words)
                    || name == "bitcount" && step.words.len() == 3
                    || TIMES.contains(&&*name)
                    || UNORDERED.contains(&&*name);
            }
            let is_aborted = name == "exec" && expected.0 != Frame::Null && found.0 == Frame::Null;
            if is_aborted || may_have_other_effect(&step.words) && expected.0 != found.0 {
                // These differences are known. From here on, the databases are different.
                return None;
            }
            let is_exec = ["exec", "discard"].contains(&&*name);
            let is_same = expected.1 == found.1
                || is_close(&step.words, &expected.0, &found.0)
                || is_other_part_of_set(&step.words, &expected.0, &found.0, &mut redis[step.connection])
                || is_exec && std::mem::take(loose);
            if is_exec {
                *loose = false;
            }
            if !is_same {
                let show = |answer: &[u8]| answer.escape_ascii().to_string();
                return Some((number, format!("Redis: {}\nQuorate: {}", show(&expected.1), show(&found.1))));
            }
            let [expected, found] = listeners.each_mut().map(Listener::events);
            if expected != found {
                return Some((number, format!("Redis: {expected:?}\nQuorate: {found:?}")));
            }
        }
        None
    }

    /// Removes all steps that are not needed for the difference.
    fn shrink(&self, mut steps: Vec<Step>, (last, mut text): (usize, String)) -> (Vec<Step>, String) {
        steps.truncate(last + 1);
        let mut width = steps.len() / 2;
        while width > 0 {
            let mut at = 0;
            while at < steps.len() {
                let mut fewer = steps.clone();
                fewer.drain(at..(at + width).min(steps.len()));
                match self.difference(&fewer) {
                    Some((last, shorter)) => {
                        fewer.truncate(last + 1);
                        (steps, text) = (fewer, shorter);
                    }
                    None => at += width,
                }
            }
            width /= 2;
        }
        (steps, text)
    }
}

/// Since version 7.2, Redis creates a consumer even if it gets nothing.
fn create_consumers(words: &[Vec<u8>], redis: &mut Client) {
    let all: Vec<&str> = words.iter().map(|word| std::str::from_utf8(word).unwrap_or("")).collect();
    match &all[..] {
        ["xreadgroup", _, group, consumer, rest @ ..] => {
            let streams =
                rest.iter().position(|word| *word == "streams").map_or(&[][..], |at| &rest[at + 1..]);
            for key in &streams[..streams.len() / 2] {
                redis.call(&["xgroup", "createconsumer", key, group, consumer]);
            }
        }
        ["xclaim" | "xautoclaim", key, group, consumer, ..] => {
            redis.call(&["xgroup", "createconsumer", key, group, consumer]);
        }
        _ => {}
    }
}

/// Whether a known difference lets this command change the data of only one server, or in another way.
fn may_have_other_effect(words: &[Vec<u8>]) -> bool {
    let ends_with = |word: &str| words.last().is_some_and(|last| last == word.as_bytes());
    match &words[0][..] {
        b"incrbyfloat" | b"hincrbyfloat" | b"xsetid" => true,
        // Options may follow the fields in Redis, but not in Valkey.
        b"hsetex" => ends_with("xx"),
        // Redis accepts a space before an id.
        b"xclaim" => ends_with(" 1"),
        _ => false,
    }
}

/// A set has no order, so `SORT … BY nosort LIMIT` may return any of its members.
fn is_other_part_of_set(words: &[Vec<u8>], expected: &Frame, found: &Frame, redis: &mut Client) -> bool {
    matches!((expected, found), (Frame::Array(expected), Frame::Array(found)) if expected.len() == found.len())
        && has(words, "nosort")
        && has(words, "limit")
        && redis.call(&[&b"type"[..], &words[1]]) == Frame::Simple("set".into())
}

/// The answer of `XINFO STREAM`, without the sizes of the radix tree, which Quorate estimates.
fn without_tree(answer: &Frame) -> Vec<(&Frame, &Frame)> {
    let mut fields: Vec<_> = if let Frame::Map(pairs) = answer {
        pairs.iter().map(|(name, value)| (name, value)).collect()
    } else if let Frame::Array(parts) = answer {
        parts.chunks(2).map(|pair| (&pair[0], &pair[1])).collect()
    } else {
        Vec::new()
    };
    fields.retain(|(name, _)| !name.as_text().is_some_and(|name| name.starts_with(b"radix-tree")));
    fields
}

/// Whether the answer may differ by [`DIFFERENCES`].
fn is_different(words: &[Vec<u8>]) -> bool {
    let lower = |word: &Vec<u8>| String::from_utf8_lossy(word).to_lowercase();
    let name = lower(&words[0]);
    let full = words.get(1).map(|second| format!("{name}|{}", lower(second)));
    let is_known = |known: &str| known == name || Some(known) == full.as_deref();
    name != "exec" && DIFFERENCES.iter().any(|(known, _)| is_known(known))
}

/// The answer of `XPENDING`. The third part of each entry is the time since its last delivery.
fn without_time(entries: &[Frame]) -> Vec<Vec<&Frame>> {
    let parts = entries.iter().map(|entry| {
        let Frame::Array(parts) = entry else { return vec![entry] };
        parts.iter().enumerate().filter(|(place, _)| *place != 2).map(|(_, part)| part).collect()
    });
    parts.collect()
}

/// The answer of `XREADGROUP … CLAIM`, without the idle times of the entries and without their order.
fn claimed(answer: &Frame) -> Vec<String> {
    let mut entries = if let Frame::Array(parts) = answer {
        match &parts[..] {
            [id, fields, Frame::Integer(_), times] => vec![format!("{id:?} {fields:?} {times:?}")],
            _ => parts.iter().flat_map(claimed).collect(),
        }
    } else if let Frame::Map(streams) = answer {
        streams.iter().flat_map(|(key, entries)| [key, entries]).flat_map(claimed).collect()
    } else {
        vec![format!("{answer:?}")]
    };
    entries.sort();
    entries
}

/// Whether two different answers mean the same.
fn is_close(words: &[Vec<u8>], expected: &Frame, found: &Frame) -> bool {
    let name = String::from_utf8_lossy(&words[0]).to_lowercase();
    match (expected, found) {
        (Frame::Integer(expected), Frame::Integer(found)) if TIMES.contains(&&*name) => {
            let tolerance = if name.starts_with('p') { 2_000 } else { 2 };
            *expected > 0 && (expected - found).abs() <= tolerance
        }
        // Redis ignores arguments after the consumer.
        (_, Frame::Error(error)) if name == "xpending" && words.len() > 7 && words[2] != b"idle" => {
            error.starts_with(b"ERR syntax error")
        }
        // Quorate checks the arguments first, even if the key is missing or has another type.
        (expected, Frame::Error(_)) if is_for_collections(&name) => {
            let nothing = [Frame::Integer(0), Frame::Null, Frame::Array(Vec::new()), Frame::Set(Vec::new())];
            let empty_scan = Frame::Array(vec![Frame::bulk("0"), Frame::Array(Vec::new())]);
            let no_entries =
                matches!(expected, Frame::Array(all) if all.iter().all(|it| *it == Frame::Integer(-1)));
            matches!(expected, Frame::Error(_))
                || nothing.contains(expected)
                || *expected == empty_scan
                || no_entries
        }
        (Frame::Error(error), found) if is_known_difference(words, error, found) => true,
        (expected, found) if name == "xreadgroup" && has(words, "claim") => {
            claimed(expected) == claimed(found)
        }
        (expected, found) if UNORDERED.contains(&&*name) && !matches!(expected, Frame::Error(_)) => {
            is_different(words) || sorted(expected) == sorted(found)
        }
        (Frame::Array(expected), Frame::Array(found)) if name == "xpending" && words.len() > 3 => {
            // Entries that were delivered but not confirmed.
            without_time(expected) == without_time(found)
        }
        (Frame::Array(_), Frame::Array(_)) | (Frame::Map(_), Frame::Map(_))
            if name == "xinfo" && has(words, "stream") =>
        {
            without_tree(expected) == without_tree(found)
        }
        (expected, found) if name.starts_with("geo") && !matches!(expected, Frame::Error(_)) => {
            // Coordinates have different numbers of digits.
            numbers(expected) == numbers(found)
        }
        // Elements with the same weight have no order.
        (Frame::Array(_), Frame::Array(_)) if name.starts_with("sort") && has(words, "by") => {
            sorted(expected) == sorted(found)
        }
        _ => is_different(words) || is_equal(expected, found),
    }
}

/// Whether `found` may stand for this error of the other server, for a command in which the servers differ
/// among themselves.
fn is_known_difference(words: &[Vec<u8>], error: &[u8], found: &Frame) -> bool {
    let is_error = matches!(found, Frame::Error(_));
    match &words[0][..] {
        // Only Valkey has `BITCOUNT key start`.
        b"bitcount" if words.len() == 3 && error.starts_with(b"ERR syntax") => true,
        // Valkey checks the arguments even if the key is missing.
        b"bitcount" => has(words, "string") && *found == Frame::Integer(0),
        // The errors of `HSETEX` are those of Redis.
        b"hsetex" => is_error && error.starts_with(b"ERR numfields"),
        _ => false,
    }
}

fn is_for_collections(name: &str) -> bool {
    let is_in = |commands: &[&str]| commands.iter().any(|command| command.split(' ').next() == Some(name));
    (is_in(COLLECTIONS) || is_in(STREAMS) || is_in(STREAMS_OF_REDIS) || is_in(OTHERS)) && !is_in(COMMANDS)
}

fn has(words: &[Vec<u8>], option: &str) -> bool {
    words.iter().any(|word| word == option.as_bytes())
}

/// The parts of an answer, with numbers as numbers.
fn numbers(answer: &Frame) -> Vec<String> {
    if let Frame::Array(items) = answer {
        return items.iter().flat_map(numbers).chain(["end".to_owned()]).collect();
    }
    let text = answer.as_text().and_then(|text| std::str::from_utf8(text).ok()?.parse::<f64>().ok());
    let number = if let Frame::Double(number) = answer { Some(*number) } else { text };
    vec![number.map_or_else(|| format!("{answer:?}"), |number| format!("{number:.12}"))]
}

/// The parts of an answer in a defined order.
fn sorted(answer: &Frame) -> Vec<String> {
    let mut parts = if let Frame::Array(items) | Frame::Set(items) = answer {
        items.iter().flat_map(sorted).collect()
    } else if let Frame::Map(pairs) = answer {
        pairs.iter().map(|pair| format!("{pair:?}")).collect()
    } else {
        vec![format!("{answer:?}")]
    };
    parts.sort();
    parts
}

/// Whether two answers are equal, except that errors may have more or less detail.
fn is_equal(expected: &Frame, found: &Frame) -> bool {
    match (expected, found) {
        (Frame::Error(expected), Frame::Error(found)) => {
            // Valkey has removed this word from its errors.
            let [expected, found] =
                [expected, found].map(|text| String::from_utf8_lossy(text).replace("Redis ", ""));
            // Quorate's error names the range of decimal numbers.
            let is_out_of_range = expected.starts_with("ERR applied increment would be Infinity")
                && found.starts_with("ERR INCREX");
            expected.starts_with(&found) || found.starts_with(&expected) || is_out_of_range
        }
        (Frame::Array(expected), Frame::Array(found)) => {
            expected.len() == found.len()
                && expected.iter().zip(found).all(|(expected, found)| is_equal(expected, found))
        }
        _ => expected == found,
    }
}

#[test]
fn redis_gives_the_same_answers() {
    compare_with("redis-server", "redis_version:7.0.", &[COMMANDS, COLLECTIONS, STREAMS, OTHERS]);
}

#[test]
fn newer_commands_answer_as_in_redis_8() {
    compare_with("redis-server-8.8", "redis_version:8.8.", &[OF_REDIS, STREAMS_OF_REDIS]);
}

#[test]
fn newer_commands_answer_as_in_valkey() {
    compare_with("valkey-server-9.1", "valkey_version:9.1.", &[OF_VALKEY]);
}

/// Each sequence draws its commands from one of the lists. `version` must be in the `INFO` of the program.
fn compare_with(program: &str, version: &str, lists: &[&[&str]]) {
    let redis = Redis::start_program(program);
    let info = quorate_harness::text(&redis.client().call(&["INFO", "server"]));
    assert!(
        info.contains(version),
        "this test needs a {program} with {version}x in PATH, but found:\n{info}"
    );
    let pair = Pair { redis, quorate: Server::alone(&[]) };
    let seeds = std::env::var("QUORATE_DIFFERENTIAL_SEEDS").map_or(SEEDS, |seeds| seeds.parse().unwrap());
    let mut differences = Vec::new();
    for seed in 1..=seeds {
        let mut random = Random(seed);
        let commands = lists[seed as usize % lists.len()];
        let steps: Vec<Step> = (0..STEPS).map(|_| random.step(commands)).collect();
        if let Some(difference) = pair.difference(&steps) {
            let (steps, text) = pair.shrink(steps, difference);
            let steps: Vec<String> = steps.iter().map(Step::to_string).collect();
            differences.push(format!("seed {seed}:\n{}\n{text}\n", steps.join("\n")));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn the_documentation_lists_the_differences() {
    let text = include_str!("../../../../../docs/reference/commands.md");
    for (command, reason) in DIFFERENCES {
        let row = format!("| `{}` | {reason} |", command.replace('|', " ").to_uppercase());
        assert!(text.contains(&row), "docs/reference/commands.md lacks: {row}");
    }
}
