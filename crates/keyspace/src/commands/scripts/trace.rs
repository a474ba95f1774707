//! Records the commands that scripts run, for `MONITOR`, `CLIENT TRACKING` and eviction. No result depends on
//! the record.

use std::cell::RefCell;

use crate::execution::command::Call;
use crate::execution::spec::{Args, Spec};

/// The most commands that are recorded for one script.
const CALLS_MAX: usize = 10_000;
/// The most bytes of arguments that are recorded for one script.
const BYTES_MAX: usize = 16 << 20;

thread_local! {
    static TRACE: RefCell<Option<Trace>> = const { RefCell::new(None) };
}

/// The commands that scripts have run since [`begin`].
#[derive(Debug, Default)]
pub struct Trace {
    /// The commands, in the order in which they ran.
    pub calls: Vec<Call>,
    bytes: usize,
    /// More commands ran than `calls` contains.
    pub is_cut: bool,
}

/// Starts to record the commands that scripts run on this thread.
pub fn begin() {
    TRACE.set(Some(Trace::default()));
}

/// Stops recording, and returns the record. `None` if no script has run a command.
pub fn take() -> Option<Trace> {
    TRACE.take().filter(|trace| trace.is_cut || !trace.calls.is_empty())
}

pub(super) fn note(database: u8, spec: &'static Spec, arguments: &Args<'_>) {
    TRACE.with_borrow_mut(|trace| {
        let Some(trace) = trace else { return };
        trace.bytes += arguments.iter().map(|argument| argument.len()).sum::<usize>();
        trace.is_cut |= trace.calls.len() >= CALLS_MAX || trace.bytes > BYTES_MAX;
        if !trace.is_cut {
            trace.calls.push(Call::new(database, spec, arguments));
        }
    });
}
