//! A move into several groups. **The log of the first group decides**, as if it were the only one. After each of its answers, the run brings the
//! move of every other group to the same phase, and only then goes on. So no group opens before the first one has taken over, and a command that is
//! repeated finishes what an earlier one has begun.
//!
//! A run must look at the other group first, and then at the first one. Otherwise it could undo the steps of a run that has come between.

use crate::phase::{Migration, Phase};

/// What brings the move of a group nearer to that of the first group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupStep {
    /// Create it, with the same number.
    Begin,
    /// Take the place of the run that it has.
    Join,
    /// It lacks some of the databases.
    AddDatabases,
    /// Go on to this phase, or end it and delete the copy.
    Change(Option<Phase>),
}

/// No step leads there. Someone has restored a group, or has given it another import.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutOfStep;

impl GroupStep {
    /// The next step of this run for a group whose move of the same old server is `own`; `None` if there is nothing to do. `aborts`: the user wants the copy deleted.
    ///
    /// # Errors
    /// See [`OutOfStep`].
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
        // That is decided for good, so each run may open the other groups.
        if !is_mine && first.phase != TakenOver {
            return Ok(None);
        }
        // An abort has ended before it came to this group.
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
            // It has given up waiting for the way back.
            (TakenOver, GivenBack) => Returning,
            // It had no keys when a `Begin` came late.
            (Copying, TakenOver) => Following,
            (Following, TakenOver) => Switching,
            _ => return Err(OutOfStep),
        };
        Ok(Some(Self::Change(Some(next))))
    }
}

/// How far a group has come in the stream of the old server. Each stores that with its data, because no transaction spans two of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// Everything up to this position has run.
    pub to: u64,
    /// Some keys may contain changes up to this one, so those that change before it must be read again.
    pub ahead: u64,
}

impl Progress {
    /// The progress of two groups together.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        sabotage!(progress_of_both(self));
        let further = if self.to == other.to { 0 } else { self.to.max(other.to) };
        Self { to: self.to.min(other.to), ahead: self.ahead.max(other.ahead).max(further) }
    }
}
