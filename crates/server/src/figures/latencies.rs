//! Histograms of durations, mainly of commands by name, from their arrival until their answer.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

/// The upper limits of the buckets, in microseconds. One more bucket holds all longer durations.
pub(crate) const LIMITS_US: [u64; 16] = [
    100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000,
    2_500_000, 5_000_000, 10_000_000,
];

/// A histogram.
#[derive(Clone, Debug, Default)]
pub(crate) struct Latency {
    pub(crate) buckets: [u64; LIMITS_US.len() + 1],
    pub(crate) sum_us: u64,
}

impl Latency {
    pub(crate) fn note(&mut self, took: Duration) {
        let took_us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        self.buckets[LIMITS_US.partition_point(|limit| *limit < took_us)] += 1;
        self.sum_us = self.sum_us.saturating_add(took_us);
    }

    fn add(&mut self, other: &Self) {
        self.buckets.iter_mut().zip(other.buckets).for_each(|(sum, count)| *sum += count);
        self.sum_us = self.sum_us.saturating_add(other.sum_us);
    }

    pub(crate) fn count(&self) -> u64 {
        self.buckets.iter().sum()
    }

    /// The part that was added since `earlier`.
    pub(crate) fn since(&self, earlier: &Self) -> Self {
        let mut new = self.clone();
        new.buckets.iter_mut().zip(earlier.buckets).for_each(|(now, before)| *now -= before);
        new.sum_us -= earlier.sum_us;
        new
    }

    /// The quantile `part` / 1,000 in microseconds, interpolated within its bucket. 0 if the histogram is
    /// empty.
    pub(crate) fn quantile_us(&self, part: u64) -> u64 {
        let rank = (self.count() * part).div_ceil(1_000);
        let mut before = 0;
        for (at, count) in self.buckets.iter().enumerate() {
            if rank > 0 && before + count >= rank {
                let low = at.checked_sub(1).map_or(0, |at| LIMITS_US[at]);
                let high = LIMITS_US.get(at).copied().unwrap_or(low);
                return low + (high - low) * (rank - before) / count;
            }
            before += count;
        }
        0
    }
}

/// The histograms of commands, by name.
#[derive(Debug, Default)]
pub(crate) struct Latencies {
    /// The commands that the replica has answered.
    asked: RefCell<BTreeMap<&'static str, Latency>>,
    /// The commands that this server has answered without the replica.
    own: RefCell<BTreeMap<&'static str, Latency>>,
    /// `asked` at the last `CONFIG RESETSTAT`. `asked` itself is never reset, because metrics must not
    /// decrease.
    reset: RefCell<BTreeMap<&'static str, Latency>>,
}

impl Latencies {
    /// Records the durations of several commands with this name.
    pub(crate) fn note(&self, command: &'static str, all: impl IntoIterator<Item = Duration>) {
        let mut asked = self.asked.borrow_mut();
        let latency = asked.entry(command).or_default();
        all.into_iter().for_each(|took| latency.note(took));
    }

    /// Records a command that this server has answered without the replica.
    pub(crate) fn note_own(&self, command: &'static str, took: Duration) {
        self.own.borrow_mut().entry(command).or_default().note(took);
    }

    /// `CONFIG RESETSTAT`.
    pub(crate) fn reset(&self) {
        self.reset.replace(self.all());
        self.own.borrow_mut().clear();
    }

    /// The histograms of all commands since [`Latencies::reset`].
    pub(crate) fn latest(&self) -> BTreeMap<&'static str, Latency> {
        let (mut latest, reset) = (self.own.borrow().clone(), self.reset.borrow());
        for (name, latency) in self.asked.borrow().iter() {
            let new = reset.get(name).map_or_else(|| latency.clone(), |before| latency.since(before));
            latest.entry(name).or_default().add(&new);
        }
        latest.retain(|_, latency| latency.count() > 0);
        latest
    }

    pub(crate) fn all(&self) -> BTreeMap<&'static str, Latency> {
        self.asked.borrow().clone()
    }

    /// One histogram of all commands that the replica has answered.
    pub(crate) fn total(&self) -> Latency {
        let mut total = Latency::default();
        self.asked.borrow().values().for_each(|latency| total.add(latency));
        total
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn latency(all_us: &[u64]) -> Latency {
        let mut latency = Latency::default();
        all_us.iter().for_each(|took_us| latency.note(Duration::from_micros(*took_us)));
        latency
    }

    #[test]
    fn a_latency_falls_into_the_bucket_with_the_next_higher_limit() {
        let latency = latency(&[0, 100, 101, 11_000_000]);
        assert_eq!((latency.buckets[0], latency.buckets[1], latency.buckets[16]), (2, 1, 1));
        assert_eq!((latency.sum_us, latency.count()), (11_000_201, 4));
    }

    #[test]
    fn quantiles_are_estimated_within_a_bucket() {
        assert_eq!(latency(&[]).quantile_us(990), 0);
        let mixed = latency(&[[300; 98].as_slice(), &[2_000, 20_000_000]].concat());
        assert_eq!(mixed.quantile_us(500), 250 + 250 * 50 / 98);
        assert_eq!(mixed.quantile_us(990), 2_500);
        assert_eq!(mixed.quantile_us(1_000), 10_000_000, "more than the last limit");
        assert_eq!(mixed.since(&mixed).quantile_us(500), 0);
    }

    #[test]
    fn the_total_includes_all_commands() {
        let latencies = Latencies::default();
        latencies.note("get", [Duration::from_micros(5)]);
        latencies.note("set", [Duration::from_micros(7)]);
        assert_eq!((latencies.total().count(), latencies.total().sum_us), (2, 12));
        latencies.note_own("ping", Duration::from_micros(1));
        assert_eq!(latencies.latest().len(), 3);
        latencies.reset();
        latencies.note("get", [Duration::from_micros(9)]);
        let latest = latencies.latest();
        assert_eq!((latest.len(), latest["get"].sum_us, latencies.total().count()), (1, 9, 3));
    }
}
