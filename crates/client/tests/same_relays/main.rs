//! The relays in Rust, Python and JavaScript must behave identically. This test records random scenarios from
//! the Rust relay, and replays them in the other two. After each step, all three must have sent the same
//! bytes to the server and to the client.
//!
//! `QUORATE_RELAY_SEEDS` says how many scenarios there are, and `QUORATE_RELAY_SEEDS_FROM` names the first
//! seed.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on panics")]

mod application;
mod dice;
mod scenario;
mod server;

use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};

use quorate_keyspace::{Call, Command as Data, Flags, Spec, commands};

/// The default number of scenarios.
const SEEDS: u64 = 3_000;
/// These scenarios always run, because they need the steps between commands or replies that Python handles
/// together. In the first, the replies to `WATCH` and `UNWATCH` arrive at once in an old session. In the
/// second, a command arrives without a connection, behind an `EXEC` that the relay answers itself.
const RARE_SEEDS: [u64; 2] = [4_739, 13_965];

fn seeds() -> impl Iterator<Item = u64> {
    let number = |name, usual| std::env::var(name).map_or(usual, |text| text.parse().expect(name));
    let first = number("QUORATE_RELAY_SEEDS_FROM", 1);
    (first..first + number("QUORATE_RELAY_SEEDS", SEEDS)).chain(RARE_SEEDS)
}

/// Gives the scenarios to `script`, which replays them with the client library in `clients/<package>`.
fn replay(program: &str, script: &str, package: &str) {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut child = Command::new(program)
        .arg(root.join("tests/same_relays").join(script))
        .arg(root.join("../../clients").join(package))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect(program);
    let mut input = child.stdin.take().expect("it was asked for");
    // The script stops reading at the first difference, which it prints.
    let mut records = seeds().map(scenario::record).chain(commands::all().map(record_around));
    let _ = records.try_for_each(|record| input.write_all(record.as_bytes()));
    drop(input);
    let output = child.wait_with_output().expect(program);
    let count = seeds().count() + commands::all().count();
    assert_eq!(String::from_utf8_lossy(&output.stdout), format!("{count} scenarios are equal\n"));
}

/// A scenario in which a command stands before a write, and then behind a read that cannot be stored. What
/// the relay sends shows how it has classified the command.
fn record_around(spec: &Spec) -> String {
    let name = spec.name.replace('|', " ");
    scenario::record_pipelines(&["SET a 1", &format!("{name} b, SET a 2"), &format!("DBSIZE, {name} c")])
}

#[test]
fn the_relay_knows_each_command_that_a_retry_would_run_again() {
    // These commands show no data.
    let shows_data =
        |spec: &&Spec| !spec.has(Flags::WATCHES) && !["echo", "ping", "time"].contains(&spec.name);
    for spec in commands::all().filter(shows_data) {
        let record = record_around(spec);
        let sent =
            record.lines().filter(|line| line.starts_with("client")).map(|line| line.split('\t').nth(2));
        let sent = sent.flatten().nth(1).expect("three pipelines");
        let is_stored = sent.contains("^STORED^");
        if is_stored {
            let command = Data::Single(Call::new(0, spec, &[b"a"]));
            assert!(command.is_storable_read(), "{} is not stored", spec.name);
        }
        let runs_again = spec.is_blocking() || !spec.is_write();
        let holds_write = is_stored || !sent.contains("^SET^$1^a^$1^2^");
        assert_eq!(holds_write, runs_again, "{}", spec.name);
    }
}

#[test]
fn python_sends_the_same_bytes() {
    replay("python3", "replay.py", "python/src/quorate");
}

#[test]
fn javascript_sends_the_same_bytes() {
    replay("node", "replay.cjs", "javascript");
}

/// Without this test, a change of the model could make the comparison worthless unnoticed.
#[test]
fn the_scenarios_reach_the_rare_cases() {
    let all: String = (1..=1_000).map(scenario::record).collect();
    for text in [
        "^WATCHED^",
        "^PARALLEL^",
        "^STORED^",
        "^STORED^*",
        "-TRYAGAIN the reply cannot be stored",
        "-ERR syntax error",
        "-SESSIONEXPIRED later commands",
        "^CLOSE^",
        "^EXISTS^",
        "^0^$7^DISCARD^",
        "^COUNT^",
        "^0.001^",
        "its retry was refused: NOPERM no incr",
        "its retry was refused: NOPERM no multi",
        "its retry was refused: EXECABORT",
        "-INDOUBT the change of the users",
        "$7^CACHING^$3^YES^*",
        "-ERR not executed",
        "-INDOUBT the command may have run: two",
        "-EXECABORT",
        "-SESSIONEXPIRED",
        "-PARTIAL",
        "invalidate^_^",
        "?unknown",
        "?unsent",
        "over",
    ] {
        assert!(all.matches(text).count() >= 3, "{text}");
    }
}
