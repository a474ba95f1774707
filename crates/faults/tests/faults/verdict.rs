//! Checks whether the replies that the clients got are possible. Uses only the history.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use bytes::Bytes;
use quorate_faults::findings::{Finding, by_key, is_append_key, of_appends};
use quorate_sim::checks::history::{Operation, Outcome};
use quorate_sim::linearizability::{self, Refused};
use quorate_sim::report::jsonl;

use crate::Violation;

/// The number of operations that are shown around a violation.
const SHOWN: usize = 40;

pub(crate) fn judge(operations: &[Operation]) -> Result<(), Violation> {
    appends_stand(operations)?;
    connections_are_in_order(operations)?;
    is_linearizable(operations)
}

/// Some order explains all replies and respects real time. If the search gives up, the check fails.
pub(crate) fn is_linearizable(operations: &[Operation]) -> Result<(), Violation> {
    for (key, own) in by_key(operations) {
        let (what, placed, stuck) = match linearizability::check(&own) {
            Ok(()) => continue,
            Err(Refused::NoOrder { placed, stuck }) => ("no order explains", placed, stuck),
            Err(Refused::TooLarge { placed, stuck }) => ("the search was given up for", placed, stuck),
        };
        let mut details =
            format!("{what} the {} operations of {}; {placed} have a place\n", own.len(), key.escape_ascii());
        let _ = writeln!(details, "one of these must come next, but none is possible:");
        for at in &stuck {
            let _ = writeln!(details, "  {}", own[*at]);
        }
        let around = stuck.iter().min().copied().unwrap_or(own.len());
        let from = around.saturating_sub(SHOWN / 2);
        let _ = writeln!(details, "the operations around it, in the order of their calls:");
        for operation in own.iter().skip(from).take(SHOWN) {
            let _ = writeln!(details, "  {operation}");
        }
        return Err(Violation { property: "linearizability", key: Some(key.clone()), details });
    }
    Ok(())
}

/// For append-only keys: every acknowledged append is there once, refused ones are not there, nothing is
/// there twice, no read is stale, and the appends of one connection are in the order sent.
pub(crate) fn appends_stand(operations: &[Operation]) -> Result<(), Violation> {
    for (key, own) in by_key(operations) {
        if is_append_key(key)
            && let Some(Finding { details, .. }) = of_appends(&own).into_iter().next()
        {
            return Err(Violation {
                property: "every append is there once",
                key: Some(key.clone()),
                details,
            });
        }
    }
    Ok(())
}

/// For append-only keys: the lengths that one connection sees never decrease, and each of its appends
/// increases them. (Linearizability guarantees this only for operations that do not overlap, but pipelined
/// ones do.)
pub(crate) fn connections_are_in_order(operations: &[Operation]) -> Result<(), Violation> {
    let mut reached: BTreeMap<(u64, &Bytes), (usize, &Operation)> = BTreeMap::new();
    let on_append_keys = operations.iter().filter(|operation| is_append_key(&operation.key));
    for operation in on_append_keys.filter(|operation| operation.connection != 0 && operation.is_complete()) {
        let length = match &operation.outcome {
            Outcome::Value(value) => value.len(),
            Outcome::Integer(length) => usize::try_from(*length).unwrap_or(usize::MAX),
            Outcome::Nil | Outcome::Ok | Outcome::NotExecuted | Outcome::Unknown => 0,
        };
        let before = reached.insert((operation.connection, &operation.key), (length, operation));
        let Some((before, earlier)) = before else { continue };
        if length < before || (operation.is_write() && length == before) {
            let details = format!("{operation} contradicts {earlier}, which was sent first");
            return Err(Violation {
                property: "order on a connection",
                key: Some(operation.key.clone()),
                details,
            });
        }
    }
    Ok(())
}

pub(crate) fn keys(operations: &[Operation]) -> BTreeSet<Bytes> {
    operations.iter().map(|operation| operation.key.clone()).collect()
}

pub(crate) fn json_lines(operations: &[Operation]) -> Vec<u8> {
    let mut lines = Vec::new();
    jsonl::write(&mut lines, operations, &vec![None; operations.len()]).expect("memory accepts everything");
    lines
}
