//! Explains why a history is not linearizable: finds the first reply that cannot be right, and a small set of
//! operations that already contradict each other.
//!
//! To *ignore* an operation means to treat its outcome as unknown: then a read shows nothing, and a write may
//! take effect at any time. Ignoring operations never makes a valid history invalid. So if a history is still
//! rejected with most operations ignored, the few others contradict each other. To find the first impossible
//! reply, all operations that returned after some time are ignored. The earliest time for which the history
//! is still rejected is the time of that reply.
//!
//! Early operations are dropped with the help of a *known state*: when a value was set or read, the key had
//! that value, whatever came before. Only that operation and those called after its return are needed. Writes
//! that overlap it are ignored.

use std::fmt;

use crate::checks::history::Condition;
use bytes::Bytes;

use crate::checks::history::{Action, Operation, OperationId, Outcome, Stamp};
use crate::linearizability::{Refused, check_within};
use crate::world::schedule::Micros;

/// The most branches in one check. If a check gives up, the operations that it tried to ignore stay in the
/// set.
const BRANCHES_MAX: u64 = 5_000;

/// The maximum number of known states that are tried, the latest first.
const STATES_MAX: usize = 100;

/// The most checks that are spent on making the set small.
const CHECKS_MAX: usize = 250;

/// The operations that contradict each other.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Explanation {
    pub key: Bytes,
    /// The operation whose reply cannot be right.
    pub culprit: OperationId,
    /// Operations that no order explains, including the culprit, in the order of their calls.
    pub core: Vec<OperationId>,
    /// The contradiction in one sentence, if there is a simple one.
    pub why: Option<String>,
}

/// Explains why the history of one key is rejected. `None` if the checker could not tell in time.
pub fn explain(operations: &[(OperationId, &Operation)], ranks: &[Option<u64>]) -> Option<Explanation> {
    let mut minimizer = Minimizer {
        operations: operations.iter().map(|(_, operation)| (*operation).clone()).collect(),
        ranks,
        ignored: vec![false; operations.len()],
        dropped: vec![false; operations.len()],
        known: None,
        checks: 0,
    };
    let culprit = minimizer.first_impossible()?;
    minimizer.drop_before_known_state(culprit);
    minimizer.ignore_all_but(culprit);
    let core: Vec<usize> = minimizer.remaining().collect();
    let remaining: Vec<&Operation> = core.iter().map(|at| operations[*at].1).collect();
    let all: Vec<&Operation> = operations.iter().map(|(_, operation)| *operation).collect();
    Some(Explanation {
        key: operations[culprit].1.key.clone(),
        culprit: operations[culprit].0,
        core: core.iter().map(|at| operations[*at].0).collect(),
        why: why(operations[culprit].1, &remaining, &all),
    })
}

struct Minimizer<'a> {
    operations: Vec<Operation>,
    ranks: &'a [Option<u64>],
    ignored: Vec<bool>,
    /// For each operation: whether it is dropped, because it came before the known state.
    dropped: Vec<bool>,
    /// The operation that wrote or read the known state.
    known: Option<usize>,
    checks: usize,
}

impl Minimizer<'_> {
    /// Operations with a reply that are neither ignored nor dropped.
    fn remaining(&self) -> impl Iterator<Item = usize> {
        (0..self.operations.len()).filter(|at| self.still_counts(*at))
    }

    fn still_counts(&self, at: usize) -> bool {
        !self.ignored[at] && !self.dropped[at] && self.is_answered(at)
    }

    fn is_answered(&self, at: usize) -> bool {
        self.operations[at].returned.is_some() && self.operations[at].outcome != Outcome::Unknown
    }

    /// Whether the remaining operations are still rejected. Returns false if the search gives up.
    fn is_rejected(&mut self) -> bool {
        self.checks += 1;
        let places = (0..self.operations.len()).filter(|at| !self.dropped[*at]);
        let (left, ranks): (Vec<Operation>, Vec<Option<u64>>) =
            places.map(|at| (self.left_of(at), self.ranks[at])).unzip();
        let verdict = check_within(&left.iter().collect::<Vec<_>>(), &ranks, BRANCHES_MAX);
        matches!(verdict, Err(Refused::NoOrder { .. }))
    }

    /// The operation as the check sees it, after parts of the history were ignored.
    fn left_of(&self, at: usize) -> Operation {
        let operation = self.operations[at].clone();
        if self.ignored[at] {
            return Operation { returned: None, outcome: Outcome::Unknown, ..operation };
        }
        match (&operation.outcome, self.known == Some(at)) {
            // At that time the key had the value that was read, as if it had just been set.
            (Outcome::Value(value), true) => {
                let put = Action::Put { value: value.clone(), condition: Condition::Always, get: false };
                Operation { action: put, outcome: Outcome::Ok, ..operation }
            }
            _ => operation,
        }
    }

    /// Finds the latest known state after which the rest is still rejected.
    fn drop_before_known_state(&mut self, culprit: usize) {
        let is_known_state = |operation: &Operation| {
            matches!(
                (&operation.action, &operation.outcome),
                (Action::Put { condition: Condition::Always, get: false, .. }, Outcome::Ok)
                    | (Action::Get, Outcome::Value(_))
            )
        };
        let mut states: Vec<usize> = self.remaining().collect();
        states.retain(|at| *at != culprit && is_known_state(&self.operations[*at]));
        states.sort_by_key(|at| std::cmp::Reverse(self.operations[*at].returned));
        let before = self.ignored.clone();
        for known in states.into_iter().take(STATES_MAX) {
            let (call, returned) = (self.operations[known].call, self.operations[known].returned);
            for (at, was_ignored) in before.iter().enumerate() {
                let operation = &self.operations[at];
                let is_after = Some(operation.call) > returned || at == known;
                self.dropped[at] = self.is_answered(at) && operation.returned < Some(call);
                self.ignored[at] = *was_ignored || !is_after;
            }
            self.known = Some(known);
            if !self.ignored[culprit] && !self.dropped[culprit] && self.is_rejected() {
                return;
            }
        }
        self.ignored = before;
        self.dropped.fill(false);
        self.known = None;
    }

    fn ignore_after(&mut self, last: Stamp) {
        for (ignored, operation) in self.ignored.iter_mut().zip(&self.operations) {
            *ignored = operation.returned > Some(last);
        }
    }

    /// Finds the operation that returns last in the shortest rejected prefix of the history. Ignores
    /// everything later.
    fn first_impossible(&mut self) -> Option<usize> {
        let mut returns: Vec<(Stamp, usize)> =
            self.remaining().filter_map(|at| Some((self.operations[at].returned?, at))).collect();
        returns.sort_unstable();
        let (mut passes, mut refused) = (0, returns.len());
        while passes < refused {
            let middle = passes.midpoint(refused);
            self.ignore_after(returns[middle].0);
            if self.is_rejected() {
                refused = middle;
            } else {
                passes = middle + 1;
            }
        }
        let (last, culprit) = *returns.get(refused)?;
        self.ignore_after(last);
        // If the checker gave up on the way, this operation may be the wrong one.
        self.is_rejected().then_some(culprit)
    }

    /// Ignores as many operations as possible, in smaller and smaller groups, the oldest first.
    fn ignore_all_but(&mut self, culprit: usize) {
        let mut size = self.operations.len().next_power_of_two();
        while size > 0 {
            let known = self.known;
            let others = self.remaining().filter(|at| *at != culprit && Some(*at) != known);
            let remaining: Vec<usize> = others.collect();
            for group in remaining.chunks(size) {
                if self.checks >= CHECKS_MAX {
                    return;
                }
                group.iter().for_each(|at| self.ignored[*at] = true);
                if !self.is_rejected() {
                    group.iter().for_each(|at| self.ignored[*at] = false);
                }
            }
            size /= 2;
        }
    }
}

/// Explains a read that missed a write, in one sentence.
fn why(culprit: &Operation, core: &[&Operation], all: &[&Operation]) -> Option<String> {
    let seen = match &culprit.outcome {
        Outcome::Value(value) => Some(value),
        Outcome::Nil => None,
        Outcome::Ok | Outcome::Integer(_) | Outcome::NotExecuted | Outcome::Unknown => return None,
    };
    let source = seen.and_then(|seen| all.iter().find(|operation| leaves(operation, seen)));
    let is_over = |operation: &&&Operation| {
        let began_after = source.is_none_or(|source| {
            source.returned.is_some_and(|returned| returned < operation.call) && source.call != operation.call
        });
        operation.returned.is_some_and(|returned| returned < culprit.call) && began_after
    };
    let later = core.iter().filter(is_over).max_by_key(|operation| operation.returned)?;
    let before = Before(culprit.call_at - later.returned_at);
    let saw = match source {
        Some(source) => format!("it saw the value after c{} {}", source.client, source.action),
        None if seen.is_some() => "it saw a value that was never written".to_owned(),
        None => "it saw nothing".to_owned(),
    };
    let later = if later.is_write() {
        format!("c{} {} had returned {before} before it was called", later.client, later.action)
    } else {
        format!("c{} had read {} {before} before it was called", later.client, later.outcome)
    };
    Some(format!("{saw}, although {later}"))
}

/// Whether this write can have produced the value.
fn leaves(operation: &Operation, value: &Bytes) -> bool {
    match &operation.action {
        Action::Put { value: put, .. } => put == value,
        Action::Append { value: appended } => value.ends_with(appended),
        Action::Delete { .. } | Action::Get | Action::Length => false,
    }
}

/// A time span, printed as how much earlier something happened.
struct Before(Micros);

impl fmt::Display for Before {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            0 => f.write_str("immediately"),
            time => write!(f, "{:.1} ms", time as f64 / 1_000.0),
        }
    }
}
