//! Random scripts have the same replies as in redis-server.
//!
//! `QUORATE_LUA_SECONDS=3600` runs them for an hour, and `QUORATE_LUA_SEED` begins with another one.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    clippy::zombie_processes,
    reason = "the test has a clock"
)]
#![allow(clippy::unwrap_used, reason = "a test that cannot go on panics")]

#[path = "lua/common.rs"]
mod common;
#[path = "lua/generator.rs"]
mod generator;

use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use quorate_lua::{Budget, Edition, Machine, Reply};
use tempfile::TempDir;

use crate::common::evaluate;
use crate::generator::Generator;

/// How many scripts run if no duration is set.
const SCRIPTS: u64 = 1_500;
const DIFFERENCES_MAX: usize = 8;

/// Redis on a Unix socket, so that it needs no free port. The crate `harness` depends on this crate, so its
/// Redis is out of reach.
struct Redis {
    process: Child,
    stream: BufReader<UnixStream>,
    _directory: TempDir,
}

impl Redis {
    fn start() -> Self {
        let directory = TempDir::new().unwrap();
        let socket = directory.path().join("socket");
        let mut command = Command::new("redis-server");
        command.args(["--port", "0", "--save", "", "--unixsocket"]).arg(&socket).current_dir(&directory);
        let process = command.stdout(Stdio::null()).spawn().expect("redis-server is installed");
        let begun = Instant::now();
        loop {
            if let Ok(stream) = UnixStream::connect(&socket) {
                return Self { process, stream: BufReader::new(stream), _directory: directory };
            }
            assert!(begun.elapsed() < Duration::from_secs(30), "redis-server does not start");
            std::thread::yield_now();
        }
    }

    fn evaluate(&mut self, script: &str) -> Reply {
        let head = format!("*3\r\n$4\r\nEVAL\r\n${}\r\n", script.len());
        let command = [head.as_bytes(), script.as_bytes(), b"\r\n$1\r\n0\r\n"].concat();
        self.stream.get_mut().write_all(&command).unwrap();
        self.reply()
    }

    fn reply(&mut self) -> Reply {
        let mut line = Vec::new();
        self.stream.read_until(b'\n', &mut line).unwrap();
        let (kind, text) = (line[0], line[1..line.len() - 2].to_vec());
        let number = || String::from_utf8_lossy(&text).parse::<i64>().unwrap();
        match kind {
            b'+' => Reply::Status(text),
            b'-' => Reply::Error(text),
            b':' => Reply::Integer(number()),
            b'$' | b'*' if number() < 0 => Reply::Nil,
            b'$' => {
                let mut bytes = vec![0; number() as usize + 2];
                self.stream.read_exact(&mut bytes).unwrap();
                bytes.truncate(bytes.len() - 2);
                Reply::Text(bytes)
            }
            _ => Reply::Array((0..number()).map(|_| self.reply()).collect()),
        }
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Redis sometimes knows the name of a variable that is at fault, and sometimes not. The rest of the text
/// must be the same: `on local 'n1' (a nil value)` is `on a nil value`.
fn without_names(reply: Reply) -> Reply {
    let Reply::Error(text) = &reply else { return reply };
    let mut text = String::from_utf8_lossy(text).into_owned();
    for kind in ["local", "global", "field", "upvalue", "method"] {
        if let Some((before, rest)) = text.split_once(&format!(" {kind} '"))
            && let Some((_, rest)) = rest.split_once("' (a ")
        {
            text = format!("{before} a {}", rest.replacen(')', "", 1));
        }
    }
    Reply::Error(text.into_bytes())
}

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().unwrap())
}

#[test]
fn random_scripts_answer_as_in_redis() {
    let (wrong, counts) = differences(Edition::Exact);
    println!("{counts}");
    assert!(wrong.is_empty(), "{} differ:\n{}", wrong.len(), wrong.join("\n"));
}

/// The generator must find the mistakes of the first edition, or it would not find such mistakes in the exact
/// edition either.
#[test]
fn the_generator_finds_the_differences_of_the_first_edition() {
    assert!(differences(Edition::First).0.len() >= DIFFERENCES_MAX);
}

/// Compares until there are enough differences. Returns them with short scripts, and how many scripts there
/// were.
fn differences(edition: Edition) -> (Vec<String>, String) {
    let mut pair = Pair { redis: Redis::start(), machine: Machine::new(), edition, errors: 0 };
    let seconds = setting("QUORATE_LUA_SECONDS", 0);
    let (begun, mut seed) = (Instant::now(), setting("QUORATE_LUA_SEED", 1));
    let (mut wrong, first) = (Vec::new(), seed);
    while (seed < first + SCRIPTS || begun.elapsed() < Duration::from_secs(seconds))
        && wrong.len() < DIFFERENCES_MAX
    {
        let script = Generator::new(seed).script();
        if pair.difference(&script).is_some() {
            let script = pair.shorten(script);
            let (expected, found) = pair.difference(&script).expect("it differs");
            wrong.push(format!("seed {seed}:\n{script}\n  Redis:   {expected}\n  Quorate: {found}\n"));
        }
        seed += 1;
    }
    (wrong, format!("{} scripts, {} of them with errors", seed - first, pair.errors))
}

struct Pair {
    redis: Redis,
    machine: Machine,
    edition: Edition,
    errors: u64,
}

impl Pair {
    /// Both replies as text, if they differ.
    fn difference(&mut self, script: &str) -> Option<(String, String)> {
        let budget = Budget { steps: 300_000_000, bytes: 512 << 20, data_budget: 150_000_000 };
        let expected = self.redis.evaluate(script);
        self.errors += u64::from(matches!(expected, Reply::Error(_)));
        let found = evaluate(self.edition, &mut self.machine, script, 0, budget);
        let texts = (
            text(&without_names(expected)),
            found.map_or("stopped".to_owned(), |it| text(&without_names(it))),
        );
        // Addresses are always different.
        (texts.0 != texts.1 && !texts.0.contains(": 0x")).then_some(texts)
    }

    /// Removes lines as long as there is a difference.
    fn shorten(&mut self, mut script: String) -> String {
        loop {
            let lines: Vec<&str> = script.lines().collect();
            let without = |at: usize| [&lines[..at], &lines[at + 1..]].concat().join("\n");
            let Some(shorter) =
                (0..lines.len()).map(without).find(|shorter| self.difference(shorter).is_some())
            else {
                return script;
            };
            script = shorter;
        }
    }
}

fn text(reply: &Reply) -> String {
    match reply {
        Reply::Text(text) => format!("'{}'", text.escape_ascii()),
        Reply::Status(text) => format!("+{}", text.escape_ascii()),
        Reply::Error(text) => format!("-{}", text.escape_ascii()),
        Reply::Array(replies) => format!("[{}]", replies.iter().map(text).collect::<Vec<_>>().join(", ")),
        Reply::Nil
        | Reply::Integer(_)
        | Reply::Set(_)
        | Reply::Map(_)
        | Reply::Double(_)
        | Reply::Bool(_) => {
            format!("{reply:?}")
        }
    }
}
