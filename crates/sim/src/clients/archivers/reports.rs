//! Checks what the replicated state remembers of the archive. The state must learn the progress that the
//! archiver reports. After `BACKUP FORGET`, the state must expect no archive until the archiver reports
//! again.

use quorate_replica::Machine;

use crate::invariants::{Violation, violation};
use crate::world::schedule::{Micros, SECOND};

/// A server passes on at most one report in this time.
const ROUND_EVERY: Micros = SECOND;
/// The most rounds until a reported time must have reached the log. Several rounds are allowed, because a
/// fault can make a server drop a report.
const ROUNDS_MAX: u32 = 5;

/// Tracks the reports of the archiver. In a *round*, the archiver sends a request that contains a report, and
/// then a write on the same connection. The server sends its writes in order, so the report is in the log
/// when the write is acknowledged.
#[derive(Debug, Default)]
pub(super) struct Reports {
    /// The replicated time until which the archiver has everything.
    pub(super) stored_ms: u64,
    /// A reported time that the state does not know yet, and the rounds since it was reported.
    awaited: Option<(u64, u32)>,
    next_round: Micros,
}

impl Reports {
    /// Whether a round should follow the answer that has just arrived.
    pub(super) fn begins_round(&mut self, now: Micros) -> bool {
        let is_due = now >= self.next_round;
        if is_due {
            self.next_round = now + ROUND_EVERY;
        }
        is_due
    }

    /// Checks the state after the write of a round was acknowledged. `committed` is the state after all
    /// committed entries.
    pub(super) fn round_ended(&mut self, committed: &Machine) -> Result<(), Violation> {
        let is_unknown = |stored_ms| committed.archive().is_behind(stored_ms);
        let (stored_ms, rounds) = match self.awaited {
            Some((stored_ms, rounds)) if is_unknown(stored_ms) => (stored_ms, rounds + 1),
            Some(_) | None => (self.stored_ms, 0),
        };
        self.awaited = Some((stored_ms, rounds));
        if rounds < ROUNDS_MAX {
            return Ok(());
        }
        let mark = committed.archive();
        violation(
            "archive",
            format!(
                "the archive has reported the time {stored_ms} in {rounds} rounds, and the state has {mark:?}"
            ),
        )
    }
}

/// Checks that the state expects no archive. The archiver must not have reported anything since the cluster
/// acknowledged `BACKUP FORGET`.
pub(super) fn check_forgotten(committed: &Machine) -> Result<(), Violation> {
    let mark = committed.archive();
    if mark.is_expected() {
        return violation(
            "archive",
            format!("the archive was ended and forgotten, and the state has {mark:?}"),
        );
    }
    Ok(())
}
