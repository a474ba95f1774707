//! Tests of the checks: they accept a recording of real servers and reject every damaged copy of it.

use bytes::Bytes;
use quorate_faults::findings::{examine, of_appends, of_connections};
use quorate_sim::checks::history::{Action, Operation, Outcome};
use quorate_sim::linearizability;
use quorate_sim::report::jsonl;

use crate::program::Program;

/// The history of a run without faults, which has passed.
fn recording() -> Vec<Operation> {
    let mut program = Program::new();
    program.write_setup("quorate-strict", "schedule = { kind = 'calm', seconds = 3 }");
    program.pass(&["quorate-strict.toml", "--keep", "--branches-max=5000000"]);
    jsonl::read(program.read("quorate-strict-1/history.jsonl").as_bytes()).unwrap().0
}

fn tokens(value: &Bytes) -> Vec<Bytes> {
    value.split_inclusive(|byte| *byte == b';').map(Bytes::copy_from_slice).collect()
}

/// The index of the last read of some key that returned at least this many tokens.
fn last_read(operations: &[Operation], kind: u8, tokens_min: usize) -> usize {
    let is_wanted = |operation: &Operation| {
        operation.key.starts_with(&[kind])
            && operation.action == Action::Get
            && operation.outcome.value().is_some_and(|value| tokens(value).len() >= tokens_min)
    };
    operations.iter().rposition(is_wanted).expect("a key that was appended to")
}

/// Which checks refuse a history.
struct Refusals {
    by_appends: bool,
    by_connections: bool,
    by_search: bool,
}

/// Checks the operations of one key, with another reply to one of them. The examination of a run must find
/// the damage in any case.
fn with(operations: &[Operation], at: usize, outcome: Outcome) -> Refusals {
    let mut damaged = operations.to_vec();
    damaged[at].outcome = outcome;
    damaged.retain(|operation| operation.key == operations[at].key);
    assert!(!examine(&damaged, 5_000_000).findings.is_empty(), "damage to {} was accepted", operations[at]);
    let own: Vec<&Operation> = damaged.iter().collect();
    Refusals {
        by_appends: !of_appends(&own).is_empty(),
        by_connections: of_connections(&own).is_some(),
        by_search: linearizability::check(&own).is_err(),
    }
}

#[test]
fn every_damaged_copy_of_a_recording_is_refused_needs_namespaces() {
    let operations = recording();

    // The last read of a key, with one append removed, duplicated or moved.
    let last = last_read(&operations, b'a', 4);
    let seen = tokens(operations[last].outcome.value().unwrap());
    let middle = seen.len() / 2;
    let mut lost = seen.clone();
    lost.remove(middle);
    let mut doubled = seen.clone();
    doubled.insert(middle, seen[middle].clone());
    let mut swapped = seen.clone();
    swapped.swap(middle - 1, middle);
    for (name, tokens) in [("lost", &lost), ("doubled", &doubled), ("swapped", &swapped)] {
        let refusals = with(&operations, last, Outcome::Value(tokens.concat().into()));
        assert!(refusals.by_search, "a value with a {name} append was accepted");
        assert!(name == "swapped" || refusals.by_appends, "a value with a {name} append was accepted");
    }

    // A stale read.
    for kind in [b'a', b'm'] {
        let is_read =
            |o: &Operation| o.key.starts_with(&[kind]) && o.action == Action::Get && o.is_complete();
        let earlier = |late: usize| {
            let is_earlier = |o: &&Operation| {
                is_read(o) && o.key == operations[late].key && o.outcome != operations[late].outcome
            };
            operations[..late].iter().find(is_earlier).map(|early| (late, early.outcome.clone()))
        };
        let has_tokens = |at: &usize| {
            is_read(&operations[*at])
                && operations[*at].outcome.value().is_some_and(|value| tokens(value).len() >= 2)
        };
        let found = (0..operations.len()).rev().filter(has_tokens).find_map(earlier);
        let (late, stale) = found.expect("two reads of one key with different values");
        assert!(with(&operations, late, stale).by_search, "a stale read was accepted");
    }

    // A write that was answered "not executed", but is visible.
    let is_seen = |o: &Operation| matches!(&o.action, Action::Append { value } if *value == seen[middle]);
    let append = operations.iter().position(is_seen).unwrap();
    let refusals = with(&operations, append, Outcome::NotExecuted);
    assert!(refusals.by_appends && refusals.by_search, "a broken promise");

    // A read that does not see an earlier append of its own connection.
    let (at, outcome) = overtaken(&operations);
    assert!(with(&operations, at, outcome).by_connections, "a read overtook a write");
}

/// A read after an append to the same key on one connection, and the value before the append.
fn overtaken(operations: &[Operation]) -> (usize, Outcome) {
    for (at, read) in operations.iter().enumerate() {
        let is_read = read.key.starts_with(b"a") && read.action == Action::Get && read.is_complete();
        let mine = |o: &&Operation| o.connection == read.connection && o.key == read.key;
        let before = operations[..at].iter().rev().find(mine);
        if is_read
            && read.connection != 0
            && let Some(Operation {
                action: Action::Append { value }, outcome: Outcome::Integer(length), ..
            }) = before
            && let Some(seen) = read.outcome.value()
        {
            let earlier = usize::try_from(*length).unwrap() - value.len();
            return (at, Outcome::Value(seen.slice(..earlier)));
        }
    }
    panic!("no connection has read what it had appended");
}
