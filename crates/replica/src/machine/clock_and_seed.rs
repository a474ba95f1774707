//! What a read outside of the log gets from its server instead of from a log entry.

use quorate_keyspace::{Context, Limits};

/// The time and the randomness of one read.
#[derive(Clone, Copy, Debug, Default)]
pub struct ClockAndSeed {
    /// The current time in milliseconds since 1970, for replies like that of `TTL`.
    pub clock_ms: u64,
    /// Determines the random choices of the read.
    pub seed: u64,
}

impl ClockAndSeed {
    /// Advances the clock to the replicated time, if the clock of this server is behind it.
    #[inline]
    pub(crate) fn not_before(self, now_ms: u64) -> Self {
        Self { clock_ms: self.clock_ms.max(now_ms), ..self }
    }

    /// The context of a read with this clock and seed.
    #[inline]
    pub(crate) fn context(self, limits: Limits) -> Context {
        Context::new(limits, self.clock_ms, self.seed)
    }
}
