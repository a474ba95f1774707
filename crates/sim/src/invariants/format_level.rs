//! A cluster begins at the newest format level that its servers support. No simulated operator finishes an
//! upgrade, so the level does not rise afterwards.

use quorate_replica::Machine;

use super::{Violation, violation};

/// What decides about a state's format level.
#[derive(Clone, Copy, Debug)]
pub struct Level {
    is_founded: bool,
    level: u16,
}

impl Level {
    pub fn of(machine: &Machine) -> Self {
        Self { is_founded: machine.is_founded(), level: machine.level() }
    }
}

/// Checks one committed entry. All founders support `founding_level`.
pub fn check(before: Level, after: Level, founding_level: u16) -> Result<(), Violation> {
    let details = match (before.is_founded, after.is_founded) {
        (false, true) if after.level < founding_level => {
            format!("the cluster is founded at level {}, but its servers support {founding_level}", after.level)
        }
        (true, true) if after.level > before.level => {
            format!("the level rises from {} to {}, although no operator has asked", before.level, after.level)
        }
        _ => return Ok(()),
    };
    violation("format level", details)
}
