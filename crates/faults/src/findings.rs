//! Finds what is wrong in a history. Each append carries a unique token, so the last value of a key that is
//! only appended to shows which writes were lost or duplicated. The linearizability checker examines the
//! rest. A write with an unknown outcome may run once at any later time, or never.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::AddAssign;

use bytes::Bytes;
use quorate_sim::checks::history::{Action, Operation, OperationId, Outcome};
use quorate_sim::linearizability::{Refused, check_within};
use quorate_sim::report::explain::explain;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Harm {
    /// An acknowledged append is not in the last value.
    Lost,
    /// An append is in the last value more than once.
    Duplicated,
    /// A read lacks an append that was acknowledged before the read began, and that is not lost.
    Stale,
    /// Any other reply that no order of the operations explains.
    Impossible,
}

#[derive(Clone, Debug)]
pub struct Finding<'a> {
    pub harm: Harm,
    pub details: String,
    /// The operation that has suffered the harm, followed by the operations that prove it.
    pub operations: Vec<&'a Operation>,
}

/// The figures of one or more runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tally {
    /// Operations of all kinds that have a result.
    pub answered: usize,
    /// This and the following figures count only keys that are only appended to.
    pub acknowledged: usize,
    pub lost: usize,
    pub duplicated: usize,
    pub stale: usize,
    /// Appends with an unknown outcome.
    pub unknown: usize,
    /// Appends with an unknown outcome that are in the last value. A plain retry would have duplicated them.
    pub unknown_executed: usize,
}

impl AddAssign for Tally {
    fn add_assign(&mut self, other: Self) {
        self.answered += other.answered;
        self.acknowledged += other.acknowledged;
        self.lost += other.lost;
        self.duplicated += other.duplicated;
        self.stale += other.stale;
        self.unknown += other.unknown;
        self.unknown_executed += other.unknown_executed;
    }
}

#[derive(Debug, Default)]
pub struct Examination<'a> {
    /// In the order of time.
    pub findings: Vec<Finding<'a>>,
    /// The keys for which the checker has given up.
    pub undecided: Vec<&'a Bytes>,
    pub tally: Tally,
}

/// `branches_max` limits the checker's search for each key.
pub fn examine(operations: &[Operation], branches_max: u64) -> Examination<'_> {
    let mut result = Examination::default();
    for (key, own) in by_key(operations) {
        let mut findings = Vec::new();
        if is_append_key(key) {
            findings.extend(of_appends(&own).into_iter().chain(of_connections(&own)));
        }
        result.tally += tally(&own, &findings);
        if !findings.is_empty() {
            // Each of these findings is a violation already, and a search would only add to it.
            result.findings.extend(findings);
            continue;
        }
        match check_within(&own, &vec![None; own.len()], branches_max) {
            Ok(()) => {}
            Err(Refused::NoOrder { stuck, .. }) => result.findings.push(contradiction(&own, &stuck)),
            Err(Refused::TooLarge { .. }) => result.undecided.push(key),
        }
    }
    result.findings.sort_by_key(|finding| finding.operations[0].call);
    result
}

pub fn by_key(operations: &[Operation]) -> BTreeMap<&Bytes, Vec<&Operation>> {
    let mut keys: BTreeMap<&Bytes, Vec<&Operation>> = BTreeMap::new();
    for operation in operations {
        keys.entry(&operation.key).or_default().push(operation);
    }
    keys
}

fn is_append_key(key: &Bytes) -> bool {
    key.starts_with(b"a")
}

/// The tokens in the value that a read has returned.
fn tokens(read: &Operation) -> impl Iterator<Item = &[u8]> {
    read.outcome.value().into_iter().flat_map(|value| value.split_inclusive(|byte| *byte == b';'))
}

fn reads<'a>(own: &[&'a Operation]) -> impl DoubleEndedIterator<Item = &'a Operation> {
    own.iter().copied().filter(|operation| operation.action == Action::Get && operation.is_complete())
}

fn is_before(earlier: &Operation, later: &Operation) -> bool {
    earlier.is_complete() && earlier.returned < Some(later.call)
}

/// Compares the operations of a key that is only appended to with the key's last value. Besides the named
/// harms, finds appends that were refused or never sent, and appends of one connection that changed places.
pub fn of_appends<'a>(own: &[&'a Operation]) -> Vec<Finding<'a>> {
    let Some(last) = reads(own).next_back() else { return Vec::new() };
    let mut findings = Vec::new();
    let mut find = |harm, details, operations| findings.push(Finding { harm, details, operations });
    let mut places: BTreeMap<&[u8], Vec<usize>> = BTreeMap::new();
    for (place, token) in tokens(last).enumerate() {
        places.entry(token).or_default().push(place);
    }
    let mut kept = Vec::new();
    let mut reached: BTreeMap<u64, (usize, &Operation)> = BTreeMap::new();
    for &append in own {
        let Action::Append { value: token } = &append.action else { continue };
        let Some(own_places) = places.remove(token.as_ref()) else {
            if is_before(append, last) {
                find(Harm::Lost, format!("lost: {append} is missing in {last}"), vec![append, last]);
            }
            continue;
        };
        kept.push((token.as_ref(), append));
        if let count @ 2.. = own_places.len() {
            find(
                Harm::Duplicated,
                format!("duplicated: {append} is {count} times in {last}"),
                vec![append, last],
            );
        }
        if append.outcome == Outcome::NotExecuted {
            find(
                Harm::Impossible,
                format!("refused, but executed: {append} is in {last}"),
                vec![append, last],
            );
        }
        if append.connection != 0
            && let Some((before, earlier)) = reached.insert(append.connection, (own_places[0], append))
            && before > own_places[0]
        {
            let details = format!("out of order: {append} comes before {earlier}, which was sent first");
            find(Harm::Impossible, details, vec![append, earlier, last]);
        }
    }
    if let Some(token) = places.into_keys().next() {
        find(Harm::Impossible, format!("never appended: {} is in {last}", token.escape_ascii()), vec![last]);
    }
    for read in reads(own) {
        let seen: BTreeSet<&[u8]> = tokens(read).collect();
        if let Some((_, missed)) =
            kept.iter().find(|(token, it)| is_before(it, read) && !seen.contains(token))
        {
            find(Harm::Stale, format!("stale: {read} lacks {missed}"), vec![read, missed]);
        }
    }
    findings
}

/// Checks the operations of a key that is only appended to: the lengths that one connection sees never
/// decrease, and each of its appends increases them. Linearizability guarantees this only for operations that
/// do not overlap, but pipelined operations do.
pub fn of_connections<'a>(own: &[&'a Operation]) -> Option<Finding<'a>> {
    let mut reached: BTreeMap<u64, (usize, &Operation)> = BTreeMap::new();
    for &operation in own.iter().filter(|operation| operation.connection != 0 && operation.is_complete()) {
        let length = match &operation.outcome {
            Outcome::Value(value) => value.len(),
            Outcome::Integer(length) => usize::try_from(*length).unwrap_or(usize::MAX),
            Outcome::Nil | Outcome::Ok | Outcome::NotExecuted | Outcome::Unknown => 0,
        };
        if let Some((before, earlier)) = reached.insert(operation.connection, (length, operation))
            && (length < before || (operation.is_write() && length == before))
        {
            let details = format!("out of order: {operation} contradicts {earlier}, which was sent first");
            return Some(Finding { harm: Harm::Impossible, details, operations: vec![operation, earlier] });
        }
    }
    None
}

/// Describes a history that the checker has rejected at the operations `stuck`.
fn contradiction<'a>(own: &[&'a Operation], stuck: &[usize]) -> Finding<'a> {
    let numbered: Vec<_> = own.iter().enumerate().map(|(at, it)| (OperationId(at), *it)).collect();
    let (places, why) = match explain(&numbered, &vec![None; own.len()]) {
        Some(found) => {
            let others = found.core.iter().filter(|id| **id != found.culprit);
            ([&found.culprit].into_iter().chain(others).map(|id| id.0).collect(), found.why)
        }
        None if stuck.is_empty() => (vec![0], None),
        None => (stuck.to_vec(), None),
    };
    let operations: Vec<&Operation> = places.iter().map(|at| own[*at]).collect();
    let why =
        why.unwrap_or_else(|| "no order of the key's operations explains the replies up to here".to_owned());
    Finding {
        harm: Harm::Impossible,
        details: format!("not linearizable: {}: {why}", operations[0]),
        operations,
    }
}

fn tally(own: &[&Operation], findings: &[Finding<'_>]) -> Tally {
    let harmed = |harm| findings.iter().filter(|finding| finding.harm == harm).count();
    let kept: BTreeSet<&[u8]> = reads(own).next_back().into_iter().flat_map(tokens).collect();
    let appends = || own.iter().filter(|operation| is_append_key(&operation.key) && operation.is_write());
    let unknown = || appends().filter(|append| append.outcome == Outcome::Unknown);
    Tally {
        answered: own.iter().filter(|operation| operation.is_complete()).count(),
        acknowledged: appends().filter(|append| append.is_complete()).count(),
        lost: harmed(Harm::Lost),
        duplicated: harmed(Harm::Duplicated),
        stale: harmed(Harm::Stale),
        unknown: unknown().count(),
        unknown_executed: unknown()
            .filter(|it| it.token.as_deref().is_some_and(|it| kept.contains(it)))
            .count(),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use quorate_sim::checks::history::{Condition, History};

    use super::*;

    /// A history in which no operations overlap.
    pub(crate) fn history(key: &'static str, steps: Vec<(Action, Outcome)>) -> Vec<Operation> {
        let mut history = History::default();
        for (now, (action, outcome)) in (0..).step_by(1_000).zip(steps) {
            let id = history.call(now, 0, 0, key.into(), action);
            if outcome != Outcome::Unknown {
                history.returned(now + 500, id, outcome);
            }
        }
        history.operations().to_vec()
    }

    pub(crate) fn append(token: &'static str, outcome: Outcome) -> (Action, Outcome) {
        (Action::Append { value: token.into() }, outcome)
    }

    pub(crate) fn read(value: &'static str) -> (Action, Outcome) {
        (Action::Get, Outcome::Value(value.into()))
    }

    fn harms(key: &'static str, steps: Vec<(Action, Outcome)>) -> Vec<Harm> {
        let operations = history(key, steps);
        let examination = examine(&operations, 1_000);
        assert!(examination.undecided.is_empty());
        examination.findings.iter().map(|finding| finding.harm).collect()
    }

    #[test]
    fn each_harm_is_found_and_named() {
        let after_two = |reads: &[&'static str]| {
            let appends = [append("x;", Outcome::Integer(2)), append("y;", Outcome::Integer(4))];
            harms("a", appends.into_iter().chain(reads.iter().map(|value| read(value))).collect())
        };
        assert_eq!(after_two(&["x;y;"]), []);
        assert_eq!(after_two(&["x;", "x;"]), [Harm::Lost]);
        assert_eq!(after_two(&["x;y;y;"]), [Harm::Duplicated]);
        assert_eq!(after_two(&["x;", "x;y;"]), [Harm::Stale]);
        assert_eq!(after_two(&["y;x;"]), [Harm::Impossible]);
        assert_eq!(after_two(&["x;y;z;"]), [Harm::Impossible]);
        assert_eq!(harms("a", vec![append("x;", Outcome::NotExecuted), read("x;")]), [Harm::Impossible]);
    }

    #[test]
    fn the_checker_examines_keys_that_are_overwritten() {
        let put = |value: &'static str| {
            (Action::Put { value: value.into(), condition: Condition::Always, get: false }, Outcome::Ok)
        };
        assert_eq!(harms("m", vec![put("x;"), put("y;"), read("y;")]), []);
        assert_eq!(harms("m", vec![put("x;"), put("y;"), read("x;")]), [Harm::Impossible]);
    }

    #[test]
    fn a_write_with_an_unknown_outcome_may_run_late_or_never() {
        let unknown = |token| append(token, Outcome::Unknown);
        let steps =
            vec![unknown("x;"), unknown("y;"), append("z;", Outcome::Integer(2)), read("z;"), read("z;x;")];
        let operations = history("a", steps);
        let Examination { findings, undecided, tally } = examine(&operations, 1_000);
        assert!(findings.is_empty() && undecided.is_empty(), "{findings:?}");
        assert_eq!(
            tally,
            Tally { answered: 3, acknowledged: 1, unknown: 2, unknown_executed: 1, ..Tally::default() }
        );
    }

    #[test]
    fn a_search_that_reaches_its_limit_decides_nothing() {
        let unknown = |token| append(token, Outcome::Unknown);
        let operations = history("a", vec![unknown("x;"), unknown("y;"), unknown("z;"), read("z;y;x;")]);
        let examination = examine(&operations, 1);
        assert!(examination.findings.is_empty());
        assert_eq!(examination.undecided, ["a"]);
    }
}
