//! The budget for access to strings and tables.
//!
//! A script's work is counted in *steps*, one for each instruction. Library functions estimate their own
//! steps, but an estimate can miss something. So [`Strings`](crate::strings::Strings) and
//! [`Table`](crate::table::Table), the only ways to reach the contents of strings and tables, charge this
//! *data budget* themselves. Its unit is called a *cost unit*.
//!
//! **Every charge is part of the log format**, because it decides whether a script is stopped and undone.

use std::cell::Cell;

use crate::machine::{Fail, Left, Stopped};

/// The steps and the free cost units that a script has left. Once the free units are used up, each further
/// unit costs a step, so all work has one limit. See [`Budget`](crate::Budget).
#[derive(Debug)]
pub(crate) struct DataBudget {
    steps: Cell<u64>,
    free: Cell<u64>,
}

/// The budget is exhausted, so the script ends.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Spent;

pub(crate) type Charged<T> = Result<T, Spent>;

impl Default for DataBudget {
    fn default() -> Self {
        Self { steps: Cell::new(u64::MAX), free: Cell::new(u64::MAX) }
    }
}

impl DataBudget {
    /// Charges `data_budget` cost units, before the work is done.
    #[inline(always)]
    pub(crate) fn burn(&self, data_budget: u64) -> Charged<()> {
        if data_budget == 0 {
            return Ok(());
        }
        let free = self.free.get();
        if data_budget > free {
            return self.burn_steps(data_budget);
        }
        self.free.set(free - data_budget);
        Ok(())
    }

    #[cold]
    fn burn_steps(&self, data_budget: u64) -> Charged<()> {
        let free = self.free.get();
        self.free.set(free.saturating_sub(data_budget));
        if self.take_steps(data_budget.saturating_sub(free)) {
            return Ok(());
        }
        self.steps.set(0);
        Err(Spent)
    }

    /// Charges for one instruction. Returns whether a step was left.
    #[inline(always)]
    pub(crate) fn step(&self) -> bool {
        self.take_steps(1)
    }

    /// Charges steps. Returns `false`, and changes nothing, if too few are left.
    #[inline(always)]
    pub(crate) fn take_steps(&self, steps: u64) -> bool {
        self.steps.get().checked_sub(steps).map(|left| self.steps.set(left)).is_some()
    }

    pub(crate) fn left(&self) -> Left {
        Left { steps: self.steps.get(), data_budget: self.free.get() }
    }

    pub(crate) fn set(&self, Left { steps, data_budget }: Left) {
        self.steps.set(steps);
        self.free.set(data_budget);
    }
}

impl From<Spent> for Fail {
    fn from(_: Spent) -> Self {
        Self::Stopped(Stopped::DataBudget)
    }
}
