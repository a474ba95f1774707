//! Measures how long clients wait because a pipeline changes its group, and tells the operator if that is
//! most of their time. An application notices only that it is slow, and nothing else would point to the
//! cause.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use quorate_routing::Activity;
use tokio::time::Instant;
use tracing::warn;

use crate::metrics::Metrics;

/// The share is judged whenever the clients together have waited for answers for this long.
const SAMPLE: Duration = Duration::from_secs(10);
/// The proxy's log output has at most one warning within this time.
const LOG_EVERY: Duration = Duration::from_secs(3_600);

/// The sums of [`Metrics::waits`] at the beginning of the current sample.
#[derive(Default)]
struct Sample {
    busy: Duration,
    between_groups: Duration,
    logged: Option<Instant>,
}

impl Sample {
    /// Takes the current sums. Returns the percentage of waiting between groups if a warning is due.
    fn judge(&mut self, sums: (Duration, Duration), now: Instant) -> Option<u128> {
        let (busy, between_groups) = (sums.0 - self.busy, sums.1 - self.between_groups);
        if busy < SAMPLE {
            return None;
        }
        (self.busy, self.between_groups) = sums;
        let percent = 100 * between_groups.as_nanos() / busy.as_nanos();
        let is_due = percent > 50 && self.logged.is_none_or(|logged| now >= logged + LOG_EVERY);
        is_due.then(|| self.logged = Some(now)).map(|()| percent)
    }
}

/// The times of all clients of a proxy.
pub(crate) struct GroupWaits {
    sample: Mutex<Sample>,
    metrics: Metrics,
    has_setting: bool,
}

/// What one client waits for, and since when that time is not counted yet. `None` while the client is idle.
pub(crate) type Stopwatch = Option<(Activity, Instant)>;

impl GroupWaits {
    pub(crate) fn new(metrics: Metrics, has_setting: bool) -> Self {
        Self { sample: Mutex::default(), metrics, has_setting }
    }

    /// Counts a client's time since the last call, and notes what the client waits for from now on.
    pub(crate) fn count(&self, stopwatch: &mut Stopwatch, activity: Activity) {
        let is_same = stopwatch.map_or(Activity::Idle, |(before, _)| before) == activity;
        // A long pipeline must be counted before it ends.
        if is_same && activity != Activity::BetweenGroups {
            return;
        }
        let now = Instant::now();
        let next = (activity != Activity::Idle).then_some((activity, now));
        let Some((before, since)) = std::mem::replace(stopwatch, next) else { return };
        if !self.metrics.count_wait(now - since, before == Activity::BetweenGroups) {
            return;
        }
        let due = self.sample.lock().unwrap_or_else(PoisonError::into_inner).judge(self.metrics.waits(), now);
        if let Some(percent) = due {
            let advice = if self.has_setting {
                "These clients have sessions that do not use parallel-groups: let them connect again"
            } else {
                "If the applications need no order between keys of different groups, set parallel-groups"
            };
            warn!(
                "clients spend {percent}% of their time waiting, because their pipelines change between groups. {advice}"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_majority_of_the_time_is_reported_and_not_too_often() {
        let (mut sample, start) = (Sample::default(), Instant::now());
        let mut sums = (Duration::ZERO, Duration::ZERO);
        let mut report = |tenths: u32, after: Duration| {
            sums = (sums.0 + SAMPLE / 10 * tenths, sums.1 + SAMPLE / 10 * tenths);
            assert_eq!(sample.judge(sums, start + after), None);
            sums.0 += SAMPLE / 10 * (10 - tenths);
            sample.judge(sums, start + after)
        };
        assert_eq!(report(5, Duration::ZERO), None);
        assert_eq!(report(9, Duration::ZERO), Some(90));
        assert_eq!(report(9, LOG_EVERY / 2), None);
        assert_eq!(report(6, LOG_EVERY), Some(60));
    }
}
