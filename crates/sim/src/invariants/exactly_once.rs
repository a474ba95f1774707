//! Every write takes effect at most once; exactly once if it was acknowledged, and never if it was answered
//! "not executed" (thesis §6.3; `docs/guides/guarantees.md`).

use crate::checks::history::Condition;

use super::{Violation, violation};
use crate::checks::effects::Effects;
use crate::checks::history::{Action, Operation, Outcome};

pub fn check(operations: &[Operation], effects: &Effects) -> Result<(), Violation> {
    for operation in operations {
        let Some(token) = &operation.token else { continue };
        let (runs, changes) = effects.ran(token).map_or((0, 0), |ran| (ran.at.len(), ran.changes));
        let broken = match &operation.outcome {
            _ if changes > 1 => Some("had more than one effect"),
            Outcome::NotExecuted if runs > 0 => Some("was answered as not executed, but ran"),
            Outcome::Ok | Outcome::Integer(_) | Outcome::Value(_) | Outcome::Nil if runs == 0 => {
                Some("was acknowledged, but never ran")
            }
            Outcome::Ok | Outcome::Integer(_) if changes == 0 && always_changes(&operation.action) => {
                Some("was acknowledged, but changed nothing")
            }
            Outcome::NotExecuted
            | Outcome::Unknown
            | Outcome::Ok
            | Outcome::Nil
            | Outcome::Integer(_)
            | Outcome::Value(_) => None,
        };
        if let Some(broken) = broken {
            let details =
                format!("{operation} {broken} (it ran {runs} times and changed its key {changes} times)");
            return violation("exactly once", details);
        }
    }
    Ok(())
}

fn always_changes(action: &Action) -> bool {
    match action {
        Action::Put { condition, .. } => *condition == Condition::Always,
        Action::Append { .. } => true,
        Action::Delete { .. } | Action::Get | Action::Length => false,
    }
}
