//! Checks the history of a run: each key must be linearizable. The order of effects in the log only guides
//! the search.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::checks::effects::Effects;
use crate::checks::history::{Operation, OperationId};
use crate::invariants::Violation;
use crate::linearizability::{self, Refused};
use crate::report::explain::{self, Explanation};

/// The maximum number of contradicting operations that are printed.
const SHOWN_MAX: usize = 12;

#[derive(Clone, Debug)]
pub struct BadHistory {
    pub violation: Violation,
    /// The operations that contradict each other, if they were found.
    pub explanation: Option<Explanation>,
}

/// When each operation took effect, according to the log.
pub fn ranks(operations: &[Operation], effects: &Effects) -> Vec<Option<u64>> {
    let rank = |operation: &Operation| {
        let ran = operation.token.as_ref().and_then(|token| effects.ran(token))?;
        ran.at.first().map(|number| number.0)
    };
    operations.iter().map(rank).collect()
}

/// Checks each key. `ranks` contains a suggested position for each operation.
pub fn check_keys(operations: &[Operation], ranks: &[Option<u64>]) -> Result<(), Box<BadHistory>> {
    let mut keys: BTreeMap<&Bytes, Vec<usize>> = BTreeMap::new();
    for (at, operation) in operations.iter().enumerate() {
        keys.entry(&operation.key).or_default().push(at);
    }
    for (key, places) in keys {
        let of_key: Vec<&Operation> = places.iter().map(|at| &operations[*at]).collect();
        let ranks: Vec<Option<u64>> = places.iter().map(|at| ranks[*at]).collect();
        let Err(refused) = linearizability::check_ranked(&of_key, &ranks) else { continue };
        let named: Vec<(OperationId, &Operation)> =
            places.iter().map(|at| (OperationId(*at), &operations[*at])).collect();
        let explanation = explain::explain(&named, &ranks);
        let description = match &explanation {
            Some(explanation) => describe(operations, explanation),
            None => describe_search(&of_key, &refused),
        };
        let details = format!("key {}: {description}", key.escape_ascii());
        return Err(Box::new(BadHistory {
            violation: Violation { invariant: "linearizability", details },
            explanation,
        }));
    }
    Ok(())
}

fn describe(operations: &[Operation], explanation: &Explanation) -> String {
    let mut details = format!("no order of effects explains {}", operations[explanation.culprit.0]);
    if let Some(why) = &explanation.why {
        details.push_str(&format!(": {why}"));
    }
    details
        .push_str(&format!("; these {} operations already contradict each other:", explanation.core.len()));
    let hidden = explanation.core.len().saturating_sub(SHOWN_MAX);
    if hidden > 0 {
        details.push_str(&format!("\n  ({hidden} earlier ones)"));
    }
    for id in &explanation.core[hidden..] {
        let sign = if *id == explanation.culprit { "  ← impossible" } else { "" };
        details.push_str(&format!("\n  {}{sign}", operations[id.0]));
    }
    details
}

fn describe_search(operations: &[&Operation], refused: &Refused) -> String {
    let (what, placed, stuck) = match refused {
        Refused::NoOrder { placed, stuck } => ("no order explains more than", placed, stuck),
        Refused::TooLarge { placed, stuck } => {
            ("the search was given up; the best order explains", placed, stuck)
        }
    };
    let stuck: Vec<String> = stuck.iter().map(|at| operations[*at].to_string()).collect();
    let (all, stuck) = (operations.len(), stuck.join("\n  "));
    format!("{what} {placed} of {all} operations; one of these must come next and none fits:\n  {stuck}")
}
