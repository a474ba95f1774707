//! Commands of one connection take effect in the order in which they were sent, including reads
//! (`docs/guides/guarantees.md`, *In order*).
//!
//! A linearizability check does not find a violation of this, because pipelined operations overlap in time.
//! So each connection is compared with the *order of effects*: the order in which the state machine has
//! applied the writes. The connection's writes must have taken effect in the order sent. For each read there
//! must be a point in time between the surrounding writes, and not before the previous read, at which the key
//! had the value that was read. The check always takes the earliest such point, which leaves the most room
//! for later reads.
//!
//! A write with an unknown outcome may take effect after later reads, but never after a later write.

use std::collections::BTreeMap;

use super::{Violation, violation};
use crate::checks::effects::{EffectNumber, Effects, ValuePrint, print_of};
use crate::checks::history::{Action, Operation, Outcome};

pub fn check(operations: &[Operation], effects: &Effects) -> Result<(), Violation> {
    let mut connections: BTreeMap<u64, Reached> = BTreeMap::new();
    for (at, operation) in operations.iter().enumerate() {
        if operation.connection == 0 {
            continue;
        }
        let reached = connections.entry(operation.connection).or_default();
        let (place, (floor, last)) = if operation.is_write() {
            (write_place(operation, effects), reached.by_writes)
        } else {
            (read_place(operation, effects, reached.by_answers.0), reached.by_answers)
        };
        match place {
            Place::At(number) if number >= floor && (number > floor || !operation.is_write()) => {
                reached.go_on(number, at, operation);
            }
            Place::Free => {}
            Place::At(_) | Place::Nowhere => {
                let details = format!(
                    "connection {}: {operation} took effect before {}, which was sent first",
                    operation.connection, operations[last],
                );
                return violation("order on a connection", details);
            }
        }
    }
    Ok(())
}

/// How far a connection has come in the order of effects. Each field also has the index of the operation that
/// reached that effect.
#[derive(Clone, Copy, Default)]
struct Reached {
    /// The last effect of any write: later writes must take effect after it.
    by_writes: (EffectNumber, usize),
    /// The last effect that the client has seen: later reads must not be older.
    by_answers: (EffectNumber, usize),
}

impl Reached {
    fn go_on(&mut self, number: EffectNumber, at: usize, operation: &Operation) {
        let is_in_doubt = operation.is_write() && operation.outcome == Outcome::Unknown;
        self.by_writes = self.by_writes.max((number, at));
        if !is_in_doubt {
            self.by_answers = self.by_answers.max((number, at));
        }
    }
}

enum Place {
    /// The operation took effect here, or saw the state after this effect.
    At(EffectNumber),
    /// The operation had no effect, or no reply.
    Free,
    /// No point in the order of effects explains the reply.
    Nowhere,
}

fn write_place(operation: &Operation, effects: &Effects) -> Place {
    let first = operation.token.as_ref().and_then(|token| effects.ran(token)).and_then(|ran| ran.at.first());
    first.map_or(Place::Free, |number| Place::At(*number))
}

fn read_place(operation: &Operation, effects: &Effects, floor: EffectNumber) -> Place {
    if !operation.is_complete() {
        return Place::Free;
    }
    let versions = effects.versions(&operation.key);
    if versions.is_empty() {
        return if shows(operation, None) { Place::Free } else { Place::Nowhere };
    }
    // Search the value that the key had after the effect `floor`, and all its later values.
    let first = versions.partition_point(|(from, _)| *from <= floor).saturating_sub(1);
    let fitting = versions[first..].iter().find(|(_, print)| shows(operation, *print));
    fitting.map_or(Place::Nowhere, |(from, _)| Place::At((*from).max(floor)))
}

fn shows(operation: &Operation, print: ValuePrint) -> bool {
    match (&operation.action, &operation.outcome) {
        (Action::Get, Outcome::Nil) => print.is_none(),
        (Action::Get, Outcome::Value(value)) => print == Some(print_of(value)),
        (Action::Length, Outcome::Integer(length)) => print.map_or(0, |(bytes, _)| bytes as i64) == *length,
        _ => false,
    }
}
