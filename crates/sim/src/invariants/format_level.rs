//! A cluster begins at the newest format level that its servers support. No simulated operator finishes an
//! upgrade, so afterwards the level rises at most to that of the previous release, and only if the data then
//! fits into the memory limit. Below that level, an upgraded server forwards no write that adds data.

use quorate_keyspace::Command;
use quorate_keyspace::levels::LEVEL_SERVED_MIN;
use quorate_replica::Machine;
use quorate_replica::machine::entry::{self, Item};
use quorate_replica::wire::{PeerEnvelope, PeerMessage, ServiceMessage};

use super::{Violation, violation};

/// What matters about a state when its format level changes.
#[derive(Clone, Copy, Debug)]
pub struct Level {
    is_founded: bool,
    level: u16,
    memory_bytes: u64,
}

impl Level {
    pub fn of(machine: &Machine) -> Self {
        Self {
            is_founded: machine.is_founded(),
            level: machine.level(),
            memory_bytes: machine.memory().total(),
        }
    }
}

/// Checks one committed entry. All founders support `founding_level`.
pub fn check(
    before: Level,
    after: Level,
    founding_level: u16,
    memory_bytes_max: Option<u64>,
) -> Result<(), Violation> {
    let (old, new) = (before.level, after.level);
    let is_raise = before.is_founded && new > old;
    let details = if after.is_founded && !before.is_founded && new < founding_level {
        format!("the cluster is founded at level {new}, but its servers support {founding_level}")
    } else if is_raise && new > LEVEL_SERVED_MIN {
        format!("the level rises from {old} to {new}, although no operator has asked")
    } else if is_raise
        && memory_bytes_max.is_some_and(|limit| after.memory_bytes > limit.max(before.memory_bytes))
    {
        format!("at level {new}, the data needs {} bytes, which exceeds the limit", after.memory_bytes)
    } else {
        return Ok(());
    };
    violation("format level", details)
}

/// Checks a message of an upgraded server whose state has this format level.
pub fn check_sent(level: u16, envelope: &PeerEnvelope) -> Result<(), Violation> {
    let PeerMessage::Service(ServiceMessage::Forward { items }) = &envelope.message else { return Ok(()) };
    let adds_data = |item: &Item| matches!(item, Item::Bundle(it) if it.writes.iter().filter_map(|it| it.write.command()).any(Command::grows));
    if level < LEVEL_SERVED_MIN && entry::parse_items(items).is_ok_and(|items| items.iter().any(adds_data)) {
        return violation("format level", format!("{} forwards new data at level {level}", envelope.from));
    }
    Ok(())
}
