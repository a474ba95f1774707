//! Runs lines of commands, and checks their replies.

use quorate_keyspace::levels::LEVEL_OF_DATA_BUDGETS;
use quorate_keyspace::{Call, Command, Context, Keyspace, Limits, Reply, Transaction};

use crate::common::text;

pub(crate) const LIMITS: Limits =
    Limits { key_bytes_max: 1 << 10, value_bytes_max: 8 << 20, memory_bytes_max: 0, other_bytes: 0 };

pub(crate) fn command(line: &str) -> Command {
    of_words(&line.split(' ').collect::<Vec<_>>())
}

pub(crate) fn of_words(words: &[&str]) -> Command {
    Command::of(&words.iter().map(|word| word.as_bytes()).collect::<Vec<_>>()).unwrap()
}

pub(crate) fn call(words: &[&str]) -> Call {
    of_words(words).calls()[0].clone()
}

pub(crate) fn transaction(commands: Vec<Call>) -> Command {
    Command::Transaction(Box::new(Transaction { watched: Vec::new(), commands }))
}

pub(crate) fn run_in(keyspace: &mut Keyspace, command: &Command, context: &Context) -> Reply {
    let reply =
        if command.is_write() { keyspace.write(command, context) } else { keyspace.read(command, context) };
    reply.expanded()
}

pub(crate) fn run_command(keyspace: &mut Keyspace, command: &Command, limits: Limits) -> Reply {
    let context = Context::new(limits, keyspace.now_ms(), 1);
    run_in(keyspace, command, &context)
}

/// Runs a command at format level 10, whose limits never change.
pub(crate) fn run_old(keyspace: &mut Keyspace, command: &Command) -> Reply {
    let context = Context::new(LIMITS, keyspace.now_ms(), 1).at_level(LEVEL_OF_DATA_BUDGETS);
    run_in(keyspace, command, &context)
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
