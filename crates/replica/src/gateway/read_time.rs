//! Bounds the real time for which searches and scripts that only read occupy the main loop.
//!
//! Their charged work can be far below their time: some processors need 30 times as long for the distance
//! between vectors of subnormal numbers. A read that is stopped here becomes a long read, so the clock
//! decides only on which thread a read runs.

use quorate_keyspace::Command;

/// The most microseconds for these reads in one step. That is several times their usual work in a step, and
/// far below an election timeout.
const STEP_US_MAX: u64 = 50_000;

/// Whether a read may go on.
type MayGoOn = Box<dyn Fn() -> bool>;

/// The time that the reads of the current step have taken.
#[derive(Debug)]
pub(crate) struct ReadTime {
    clock_us: Option<fn() -> u64>,
    used_us: u64,
}

impl ReadTime {
    pub(super) fn new(clock_us: Option<fn() -> u64>) -> Self {
        Self { clock_us, used_us: 0 }
    }

    pub(crate) fn begin_step(&mut self) {
        self.used_us = 0;
    }

    pub(crate) fn is_used_up(&self) -> bool {
        self.used_us >= STEP_US_MAX
    }

    /// Runs `read` within the time that is left. A script counts too, because it can search.
    #[inline(always)]
    pub(super) fn limit<R>(&mut self, command: &Command, read: impl FnOnce(Option<MayGoOn>) -> R) -> R {
        let Some(clock_us) = self.clock_us.filter(|_| command.checks_permissions()) else {
            return read(None);
        };
        let begun_us = clock_us();
        let end_us = begun_us + STEP_US_MAX.saturating_sub(self.used_us);
        let result = read(Some(Box::new(move || clock_us() < end_us)));
        self.used_us += clock_us().saturating_sub(begun_us);
        result
    }
}
