//! The relays in Rust, Python and JavaScript must behave identically. This test records random scenarios from
//! the Rust relay, and replays them in the other two. After each step, all three must have sent the same
//! bytes to the server and to the client.
//!
//! `QUORATE_RELAY_SEEDS` says how many scenarios there are, and `QUORATE_RELAY_SEEDS_FROM` names the first
//! seed.

mod application;
mod dice;
mod scenario;
mod server;

use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};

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
        .arg(root.join("tests/client/same_relays").join(script))
        .arg(root.join("../../clients").join(package))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect(program);
    let mut input = child.stdin.take().expect("it was asked for");
    // The script stops reading at the first difference, which it prints.
    let _ = seeds().try_for_each(|seed| input.write_all(scenario::record(seed).as_bytes()));
    drop(input);
    let output = child.wait_with_output().expect(program);
    assert_eq!(String::from_utf8_lossy(&output.stdout), format!("{} scenarios are equal\n", seeds().count()));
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
        "-ERR syntax error",
        "-SESSIONEXPIRED later commands",
        "^CLOSE^",
        "^EXISTS^",
        "^0^$7^DISCARD^",
        "^COUNT^",
        "no more messages",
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
