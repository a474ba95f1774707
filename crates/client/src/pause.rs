//! Exponential backoff with jitter, so that many Clerks do not retry at the same time.

/// Pauses that double from `ms_min` to `ms_max`, each shortened at random by up to half. Equal seeds give
/// equal pauses.
#[derive(Debug)]
pub(crate) struct Pauses {
    ms_min: u64,
    ms_max: u64,
    state: u64,
}

impl Pauses {
    pub(crate) fn new(ms_min: u64, ms_max: u64, seed: u64) -> Self {
        assert!(0 < ms_min && ms_min <= ms_max, "the pause must be positive, and at most its limit");
        Self { ms_min, ms_max, state: seed }
    }

    /// The pause after this number of failures.
    pub(crate) fn next_ms(&mut self, failures: u32) -> u64 {
        let span = doubled(self.ms_min, failures.saturating_sub(1), self.ms_max);
        // Knuth's linear congruential generator. Only its upper bits are random enough.
        self.state =
            self.state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        span - (self.state >> 33) % (span / 2 + 1)
    }
}

/// Doubles `ms` as often as `times` says. The result is at most `ms_max`.
pub(crate) fn doubled(ms: u64, times: u32, ms_max: u64) -> u64 {
    let factor = 1_u64.checked_shl(times).unwrap_or(u64::MAX);
    ms.saturating_mul(factor).min(ms_max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_the_limit_and_depend_on_the_seed() {
        let mut pauses = Pauses::new(10, 1_000, 7);
        for (failures, span) in [(0, 10), (1, 10), (2, 20), (3, 40), (7, 640), (8, 1_000), (u32::MAX, 1_000)]
        {
            for _ in 0..50 {
                let pause = pauses.next_ms(failures);
                assert!((span / 2..=span).contains(&pause), "{failures} failures: {pause} ms");
            }
        }
        let mut other = Pauses::new(10, 1_000, 8);
        let mut same = Pauses::new(10, 1_000, 8);
        let draws: Vec<u64> = (0..20).map(|_| other.next_ms(9)).collect();
        assert_eq!(draws, (0..20).map(|_| same.next_ms(9)).collect::<Vec<_>>());
        assert_ne!(draws, (0..20).map(|_| pauses.next_ms(9)).collect::<Vec<_>>());
    }
}
