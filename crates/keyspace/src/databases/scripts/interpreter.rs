//! The interpreter of this thread, and the limits of one script.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use std::cell::RefCell;
use std::sync::Arc;

use quorate_lua::{Budget, Function, Left, Machine, Outcome, Program};

use crate::basics::limits::WORK_MAX;

/// The number of steps (Lua instructions) of a script that count as one unit of work (`WORK_NS`).
pub(crate) const STEPS_PER_WORK: u64 = 8;
/// The most steps of one script.
pub(super) const STEPS_MAX: u64 = WORK_MAX * STEPS_PER_WORK;
/// The most bytes that a script may allocate in total.
pub(crate) const BYTES_MAX: u64 = 64 << 20;

thread_local! {
    /// The interpreter of this thread. It keeps nothing from one script to the next, so it is not part of the
    /// replicated state.
    pub(crate) static MACHINE: RefCell<Machine> = RefCell::new(Machine::new());
}

/// Runs the text of a library to find its functions. Also returns the remaining budget.
pub(super) fn functions_of(program: &Arc<Program>, left: Left) -> (Result<Vec<Function>, Outcome>, Left) {
    MACHINE.with_borrow_mut(|machine| {
        let budget = Budget { steps: left.steps, bytes: BYTES_MAX, data_budget: left.data_budget };
        let functions = machine.functions(program, budget);
        (functions, machine.left())
    })
}
