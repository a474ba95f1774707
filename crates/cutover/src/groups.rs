//! A migration into a sharded cluster. **The log of the first group decides**, as if there were no other
//! group. After each reply of the first group, the run brings every other group to the same phase, and only
//! then continues. So no group accepts the writes of applications before the first group has taken over from
//! the source, and a repeated command finishes what an earlier command began.
//!
//! A *run* is one execution of `quorate import` or `quorate export`.
//!
//! A run must read the state of any other group before it reads the state of the first group. Otherwise the
//! run could undo the steps of a later run that has superseded it.

use crate::phase::{Migration, Phase};

/// A step that brings the migration in one group closer to its state in the first group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupStep {
    /// Create the migration, with the number that it has in the first group.
    Begin,
    /// Supersede the run that the group has recorded.
    Join,
    /// Add the databases that the migration owns in the first group, but not in this group.
    AddDatabases,
    /// Change to this phase. `None` ends the migration and deletes the copy.
    Change(Option<Phase>),
}

/// The error if no step can bring a group to the phase of the first group. That happens if a group was
/// restored from a backup, or was the target of another import.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutOfStep;

impl GroupStep {
    /// The next step of this run for a group, or `None` if there is nothing to do. `first` and `own` are the
    /// migrations of one source in the first group and in this group. `aborts` means that the user wants the
    /// copy deleted.
    ///
    /// # Errors
    /// If no step leads from `own` to the phase of `first`.
    pub fn next(
        first: Option<&Migration>,
        own: Option<&Migration>,
        run: u64,
        aborts: bool,
    ) -> Result<Option<Self>, OutOfStep> {
        use Phase::{Copying, Following, GivenBack, Returning, Switching, TakenOver};
        sabotage!(next_group_step(first, own, run));
        let Some(first) = first else {
            return Ok(own.filter(|own| aborts && own.may_become(None)).map(|_| Self::Change(None)));
        };
        let is_mine = first.run == run;
        // A takeover is final, so any run may then open the other groups.
        if !is_mine && first.phase != TakenOver {
            return Ok(None);
        }
        // An abort was interrupted before it reached this group.
        if is_mine && own.is_some_and(|own| own.number != first.number && own.may_become(None)) {
            return Ok(Some(Self::Change(None)));
        }
        let Some(own) = own.filter(|own| own.number == first.number) else {
            return match first.phase {
                _ if aborts => Ok(None),
                TakenOver => Ok(None),
                Copying if !first.was_complete => Ok(Some(Self::Begin)),
                Copying | Following | Switching | Returning | GivenBack => Err(OutOfStep),
            };
        };
        let lacks_databases = first.databases & !own.databases != 0 && first.phase != TakenOver && !aborts;
        let next = match (own.phase, first.phase) {
            _ if is_mine && own.run != run => return Ok(Some(Self::Join)),
            _ if lacks_databases => return Ok(Some(Self::AddDatabases)),
            (own, first) if own == first => return Ok(None),
            (_, first) if own.may_become(Some(first)) => first,
            // The first group has migrated back, and this group has missed the phase in between.
            (TakenOver, GivenBack) => Returning,
            // A delayed `Begin` has created the migration in this group, which had no keys then. Advance it
            // phase by phase.
            (Copying, TakenOver) => Following,
            (Following, TakenOver) => Switching,
            _ => return Err(OutOfStep),
        };
        Ok(Some(Self::Change(Some(next))))
    }
}

/// A group's position in the replication stream of the source. Each group stores its position with its data,
/// because no transaction spans two groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The group has applied all changes up to this position.
    pub to: u64,
    /// Some keys may already contain changes up to this position. A key that the stream changes before this
    /// position must therefore be read from the source again.
    pub ahead: u64,
}

impl Progress {
    /// Whether the stream can continue on a replica that was promoted, and that has the stream of its former
    /// master up to the position `shared`. Otherwise the copy has changes that the source has lost.
    pub fn survives_failover(self, shared: u64) -> bool {
        sabotage!(survives_failover());
        self.to.max(self.ahead) <= shared
    }

    /// The combined progress of two groups.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        sabotage!(progress_of_both(self));
        let further = if self.to == other.to { 0 } else { self.to.max(other.to) };
        Self { to: self.to.min(other.to), ahead: self.ahead.max(other.ahead).max(further) }
    }
}
