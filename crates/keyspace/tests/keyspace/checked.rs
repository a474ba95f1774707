//! Runs lines of commands, and checks their replies.

use quorate_keyspace::levels::LEVEL_OF_DATA_BUDGETS;
use quorate_keyspace::{Command, Context, Keyspace, Limits, Reply};

use crate::common::text;

pub(crate) const LIMITS: Limits =
    Limits { key_bytes_max: 1 << 10, value_bytes_max: 8 << 20, memory_bytes_max: 0, other_bytes: 0 };

pub(crate) fn command(line: &str) -> Command {
    let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
    Command::of(&words).unwrap()
}

pub(crate) fn run_command(keyspace: &mut Keyspace, command: &Command, limits: Limits) -> Reply {
    let context = Context::new(limits, keyspace.now_ms(), 1);
    if command.is_write() { keyspace.write(command, &context) } else { keyspace.read(command, &context) }
}

/// Runs a command at format level 10, whose limits never change.
pub(crate) fn run_old(keyspace: &mut Keyspace, command: &Command) -> Reply {
    let context = Context::new(LIMITS, keyspace.now_ms(), 1).at_level(LEVEL_OF_DATA_BUDGETS);
    if command.is_write() { keyspace.write(command, &context) } else { keyspace.read(command, &context) }
}

pub(crate) fn run(keyspace: &mut Keyspace, line: &str) -> Reply {
    run_command(keyspace, &command(line), LIMITS)
}

/// Runs commands: `command → reply` in each line, and `@5` to advance the time to 5 ms.
pub(crate) fn check(script: &str) {
    let mut keyspace = Keyspace::new(7);
    for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
        if let Some(time) = line.strip_prefix('@') {
            keyspace.advance(time.parse().unwrap(), 0);
            continue;
        }
        let (words, expected) = line.split_once(" → ").unwrap();
        assert_eq!(text(&run(&mut keyspace, words)), expected, "{words}");
    }
}
