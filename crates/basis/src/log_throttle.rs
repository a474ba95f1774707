//! Keeps remote peers from flooding the log output: logs at most one warning a second, and counts the omitted
//! warnings.

use std::cell::Cell;
use std::fmt::Display;
use std::time::{Duration, Instant};

use tracing::warn;

/// The shortest time between two warnings of one kind.
const LOG_EVERY: Duration = Duration::from_secs(1);

/// One kind of warning that clients or other servers can cause.
#[derive(Debug, Default)]
pub struct LogThrottle {
    logged: Cell<Option<Instant>>,
    /// The number of warnings that were omitted since the last logged warning.
    omitted: Cell<u64>,
}

impl LogThrottle {
    /// Logs a warning, unless the last one is less than a second old.
    pub fn warn(&self, text: impl Display) {
        if self.logged.get().is_some_and(|logged| logged.elapsed() < LOG_EVERY) {
            return self.omitted.set(self.omitted.get() + 1);
        }
        self.logged.set(Some(Instant::now()));
        match self.omitted.replace(0) {
            0 => warn!("{text}"),
            omitted => warn!("{text} (and {omitted} more like this)"),
        }
    }
}
