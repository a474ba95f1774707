//! Tests of the checks: they accept a recording of real servers and reject every damaged copy of it.

use bytes::Bytes;
use quorate_sim::checks::history::{Action, Operation, Outcome};

use crate::run::{Settings, run};
use crate::verdict::{appends_stand, connections_are_in_order, is_linearizable, judge};

const RECORDED_MS: u64 = 3_000;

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

/// The recording with another reply to this operation.
fn with(operations: &[Operation], at: usize, outcome: Outcome) -> Vec<Operation> {
    let mut corrupted = operations.to_vec();
    corrupted[at].outcome = outcome;
    corrupted
}

#[test]
fn every_damaged_copy_of_a_recording_is_refused() {
    let report = run(&Settings { seed: 1, length_ms: RECORDED_MS, is_calm: true });
    let operations = report.operations;
    assert!(judge(&operations).is_ok(), "it has just passed");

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
        let corrupted = with(&operations, last, Outcome::Value(tokens.concat().into()));
        assert!(is_linearizable(&corrupted).is_err(), "a value with a {name} append was accepted");
        assert!(
            name == "swapped" || appends_stand(&corrupted).is_err(),
            "a value with a {name} append was accepted"
        );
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
        assert!(is_linearizable(&with(&operations, late, stale)).is_err(), "a stale read was accepted");
    }

    // A write that was answered "not executed", but is visible.
    let is_seen = |o: &Operation| matches!(&o.action, Action::Append { value } if *value == seen[middle]);
    let append = operations.iter().position(is_seen).unwrap();
    let corrupted = with(&operations, append, Outcome::NotExecuted);
    assert!(appends_stand(&corrupted).is_err() && is_linearizable(&corrupted).is_err(), "a broken promise");

    // A read that does not see an earlier append of its own connection.
    let (at, outcome) = overtaken(&operations);
    assert!(connections_are_in_order(&with(&operations, at, outcome)).is_err(), "a read overtook a write");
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
