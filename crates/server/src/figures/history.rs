//! The last hour of this server, for `HISTORY` and the console: measurements and events.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;

use serde::Serialize;

/// Time between two samples, in seconds.
pub(crate) const SAMPLE_EVERY_S: u64 = 10;
/// The samples of one hour.
const SAMPLES_MAX: usize = 360;
const EVENTS_MAX: usize = 500;

/// Measurements of the period since the previous sample.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Sample {
    /// Milliseconds since 1970.
    pub(crate) time_ms: u64,
    pub(crate) commands_per_s: u64,
    /// The median latency of commands, in microseconds.
    pub(crate) median_us: u64,
    /// The 99th percentile of the latency of commands, in microseconds.
    pub(crate) p99_us: u64,
    /// The 99th percentile of the duration of syncs of the log, in microseconds.
    pub(crate) sync_p99_us: u64,
    pub(crate) clients: u64,
    pub(crate) memory_bytes: u64,
    /// The real memory of the process.
    pub(crate) resident_bytes: u64,
    /// The processor time of the process, as a percentage of one core.
    pub(crate) processor_percent: u64,
    pub(crate) disk_free_bytes: u64,
}

/// Something that has happened.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Event {
    /// Milliseconds since 1970.
    pub(crate) time_ms: u64,
    /// The name of the event in the server's log output.
    pub(crate) event: &'static str,
    pub(crate) text: String,
}

/// The latest samples and events, each with its number.
#[derive(Debug, Default)]
pub(crate) struct History {
    samples: RefCell<VecDeque<(u64, Sample)>>,
    events: RefCell<VecDeque<(u64, Event)>>,
    /// The last number that was given to a sample or an event. A timestamp would not do, because clocks can
    /// jump.
    last: Cell<u64>,
}

/// The part of the history that was asked for.
#[derive(Debug, Serialize)]
pub(crate) struct Page {
    /// The number to pass to the next `HISTORY`.
    pub(crate) last: u64,
    pub(crate) samples: Vec<Sample>,
    pub(crate) events: Vec<Event>,
}

fn push<T>(all: &RefCell<VecDeque<T>>, new: T, count_max: usize) {
    let mut all = all.borrow_mut();
    if all.len() >= count_max {
        all.pop_front();
    }
    all.push_back(new);
}

impl History {
    pub(crate) fn add_sample(&self, sample: Sample) {
        push(&self.samples, (self.next(), sample), SAMPLES_MAX);
    }

    pub(crate) fn add_event(&self, event: Event) {
        push(&self.events, (self.next(), event), EVENTS_MAX);
    }

    /// The 99th percentile of the latency in the latest sample, unless that sample has no commands.
    pub(crate) fn latest_p99_us(&self) -> Option<u64> {
        self.samples.borrow().back().map(|(_, sample)| sample.p99_us).filter(|us| *us > 0)
    }

    fn next(&self) -> u64 {
        self.last.set(self.last.get() + 1);
        self.last.get()
    }

    /// The samples and events whose numbers are above `last`.
    pub(crate) fn after(&self, last: u64) -> Page {
        fn later<T: Clone>(all: &RefCell<VecDeque<(u64, T)>>, last: u64) -> Vec<T> {
            all.borrow().iter().filter(|(number, _)| *number > last).map(|(_, item)| item.clone()).collect()
        }
        Page { last: self.last.get(), samples: later(&self.samples, last), events: later(&self.events, last) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_history_is_limited_and_can_be_asked_for_in_parts() {
        let history = History::default();
        for time_ms in 1..=SAMPLES_MAX as u64 + 2 {
            history.add_sample(Sample { time_ms, ..Sample::default() });
        }
        let all = history.after(0).samples;
        assert_eq!((all.len(), all[0].time_ms), (SAMPLES_MAX, 3));
        assert_eq!(history.after(SAMPLES_MAX as u64).samples.len(), 2);
    }
}
