use std::cell::Cell;

use super::*;
use crate::basics::error::ErrorText;
use crate::cluster::levels::{LEVEL_MAX, LEVEL_OF_DATA_BUDGETS};
use crate::databases::keyspace::Keyspace;
use crate::execution::command::{Call, Command};
use crate::execution::edit::{Deadline, Edit};
use crate::execution::spec::{Args, CommandResult, Keys, Spec};
use crate::execution::view::{Context, Limits, View};
use crate::values::reply::Reply;

const LIMITS: Limits =
    Limits { key_bytes_max: 64 << 10, value_bytes_max: 8 << 20, memory_bytes_max: 0, other_bytes: 0 };

mod limits;

#[test]
fn a_blown_fuse_stays_blown() {
    let data_budget = DataBudget::of_old_write();
    let lit = data_budget.light();
    assert!(data_budget.charge(WORK_MAX, BYTES_MAX) && !data_budget.is_exceeded());
    assert!(
        !data_budget.charge(WORK_MAX, 0) && data_budget.is_exceeded() && !charge_ns(0) && !charge_bytes(0)
    );
    drop(lit);
    assert!(data_budget.is_exceeded() && charge_ns(u64::MAX), "nothing is paid between two commands");
    assert_eq!(data_budget.charged(), (2 * WORK_MAX, BYTES_MAX));
}

#[test]
fn an_endless_or_sealed_fuse_only_counts() {
    for is_sealed in [false, true] {
        let data_budget = if is_sealed { DataBudget::of_write() } else { DataBudget::endless() };
        let lit = data_budget.light();
        if is_sealed {
            seal();
        }
        assert!(data_budget.charge(9 * WORK_MAX, 9 * BYTES_MAX) && !data_budget.is_exceeded());
        drop(lit);
        assert_eq!(data_budget.charged(), (9 * WORK_MAX, 9 * BYTES_MAX));
    }
}

thread_local! {
    static CALLS: Cell<u64> = const { Cell::new(0) };
}

/// A careless read: it looks at keys again and again, estimates no work, and ignores errors.
fn forgetful_read(view: &View<'_>, args: &Args<'_>) -> CommandResult {
    let mut found = 0;
    for _ in 0..20_000_000 {
        CALLS.set(CALLS.get() + 1);
        found += args.iter().filter(|key| matches!(view.get(key), Ok(Some(_)))).count();
        if view.get(args[0]).is_err() {
            break;
        }
    }
    Ok(Reply::count(found))
}

/// A careless write: it changes millions of keys, and estimates no work.
fn forgetful_write(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    for number in 0..10_000_000 {
        edit.remove(args[0])?;
        edit.set(number.to_string().as_bytes(), b"value", Deadline::Never)?;
    }
    Ok(Reply::Ok)
}

static FORGETFUL: [Spec; 2] = [
    Spec::read(9_001, "forgetful-read", -2, Keys::ALL, forgetful_read),
    Spec::write(9_002, "forgetful-write", -2, Keys::ALL, forgetful_write),
];

fn command(spec: &'static Spec) -> Command {
    Command::Single(Call::new(0, spec, &["a", "b"]))
}

fn with_keys() -> Keyspace {
    let mut keyspace = Keyspace::new(7);
    let context = Context::new(LIMITS, 0, 1);
    assert_eq!(
        keyspace.write(&Command::of(&[b"mset", b"a", b"1", b"b", b"2"]).unwrap(), &context),
        Reply::Ok
    );
    keyspace
}

fn content(keyspace: &Keyspace) -> Vec<(Vec<u8>, u64)> {
    let mut all: Vec<_> = keyspace.iter(0).map(|(key, value)| (key.to_vec(), value.digest(1))).collect();
    all.sort_unstable();
    all
}

#[test]
fn a_read_that_forgets_to_count_ends() {
    let keyspace = with_keys();
    let quick = Context::new(LIMITS, 0, 1).within(1_000);
    keyspace.read(&command(&FORGETFUL[0]), &quick);
    assert!(quick.is_exhausted(), "another thread continues");
    let first = CALLS.replace(0);
    let context = Context::new(LIMITS, 0, 1);
    let reply = keyspace.read(&command(&FORGETFUL[0]), &context);
    assert_eq!(reply, Reply::Error(ErrorText::TooMuchWork.into()));
    assert!(10 * first < CALLS.get() && CALLS.get() < 20_000_000);
}

#[test]
fn a_write_that_forgets_to_count_changes_nothing() {
    let mut keyspace = with_keys();
    let before = content(&keyspace);
    let transaction = crate::execution::command::Transaction {
        commands: vec![Call::new(0, &FORGETFUL[1], &["a"])],
        ..Default::default()
    };
    let context = Context::new(LIMITS, 0, 1).at_level(LEVEL_OF_DATA_BUDGETS);
    let reply = keyspace.write(&Command::Transaction(Box::new(transaction)), &context);
    assert_eq!(reply, Reply::Error(ErrorText::TooMuchWork.into()));
    assert_eq!(content(&keyspace), before);
}
