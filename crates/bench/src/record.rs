//! Records the latencies and errors of the requests, in a bounded amount of memory. Times are nanoseconds
//! since the start of the run, which is the measurement of one workload.

use std::collections::BTreeMap;

use hdrhistogram::Histogram;
use serde::Serialize;

use crate::workload::Kind;

/// The range of the recorded latencies: from 100 ns to an hour.
const LATENCY_MIN: u64 = 100;
const LATENCY_MAX: u64 = 3_600_000_000_000;
/// The significant digits of the latencies, for the whole run and for one interval.
const DIGITS: u8 = 3;
const INTERVAL_DIGITS: u8 = 2;
/// The most time intervals into which a run is divided. Beyond this number, adjacent intervals are merged in
/// pairs.
const INTERVALS_MAX: usize = 600;
const INTERVAL_NANOS: u64 = 100_000_000;
const ERROR_CLASSES_MAX: usize = 32;

pub(crate) type Latencies = Histogram<u64>;

pub(crate) fn latencies() -> Latencies {
    Histogram::new_with_bounds(LATENCY_MIN, LATENCY_MAX, DIGITS).expect("the bounds are valid")
}

/// What happened during a part of the run.
#[derive(Debug)]
pub(crate) struct Interval {
    pub(crate) latencies: Histogram<u32>,
    pub(crate) errors: u64,
}

impl Interval {
    fn new() -> Self {
        let latencies = Histogram::new_with_bounds(LATENCY_MIN, LATENCY_MAX, INTERVAL_DIGITS);
        Self { latencies: latencies.expect("the bounds are valid"), errors: 0 }
    }

    fn add(&mut self, other: &Self) {
        self.latencies.add(&other.latencies).expect("the bounds are the same");
        self.errors += other.errors;
    }
}

/// Errors that begin with the same word.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct ErrorClass {
    pub(crate) count: u64,
    pub(crate) example: String,
}

#[derive(Debug)]
pub(crate) struct Record {
    /// End of the warm-up.
    pub(crate) start: u64,
    /// When the last request was answered.
    pub(crate) last: u64,
    /// End of the run.
    pub(crate) end: u64,
    /// The longest time without an answer: when it began, and how long it was.
    pub(crate) longest_pause: (u64, u64),
    /// The latencies of each kind of command.
    pub(crate) latencies: [Latencies; Kind::ALL.len()],
    pub(crate) not_found: u64,
    pub(crate) errors: BTreeMap<String, ErrorClass>,
    pub(crate) intervals: Vec<Interval>,
    pub(crate) interval_nanos: u64,
}

impl Record {
    /// Ignores requests that begin before `start`.
    pub(crate) fn new(start: u64) -> Self {
        Self {
            start,
            last: start,
            end: start,
            longest_pause: (start, 0),
            latencies: Kind::ALL.map(|_| latencies()),
            not_found: 0,
            errors: BTreeMap::new(),
            intervals: vec![Interval::new()],
            interval_nanos: INTERVAL_NANOS,
        }
    }

    pub(crate) fn answered(&mut self, kind: Kind, begun: u64, now: u64, is_found: bool) {
        if begun < self.start {
            return;
        }
        self.end_pause(now);
        self.last = now;
        self.latencies[kind as usize].saturating_record(now - begun);
        self.not_found += u64::from(!is_found);
        self.interval(now).latencies.saturating_record(now - begun);
    }

    /// Records `count` failed requests. `text` begins with the class of the error, as Redis errors do.
    pub(crate) fn failed(&mut self, begun: u64, now: u64, text: &str, count: u64) {
        if begun < self.start || count == 0 {
            return;
        }
        self.interval(now).errors += count;
        let class = text.split(' ').next().unwrap_or_default();
        let is_known = self.errors.contains_key(class) || self.errors.len() < ERROR_CLASSES_MAX;
        let class = if is_known { class } else { "others" };
        let new = || ErrorClass { count: 0, example: text.to_owned() };
        self.errors.entry(class.to_owned()).or_insert_with(new).count += count;
    }

    /// Ends the run. The time since the last answer counts as a pause.
    pub(crate) fn finish(&mut self, end: u64) {
        self.end_pause(end);
        self.end = end.max(self.last);
        self.interval(self.end);
    }

    fn end_pause(&mut self, now: u64) {
        let pause = now.saturating_sub(self.last);
        if pause > self.longest_pause.1 {
            self.longest_pause = (self.last, pause);
        }
    }

    pub(crate) fn answers(&self) -> u64 {
        self.latencies.iter().map(Histogram::len).sum()
    }

    pub(crate) fn error_count(&self) -> u64 {
        self.errors.values().map(|class| class.count).sum()
    }

    fn interval(&mut self, now: u64) -> &mut Interval {
        let since_start = now - self.start;
        while since_start / self.interval_nanos >= INTERVALS_MAX as u64 {
            let mut pairs = std::mem::take(&mut self.intervals).into_iter();
            while let Some(mut first) = pairs.next() {
                if let Some(second) = pairs.next() {
                    first.add(&second);
                }
                self.intervals.push(first);
            }
            self.interval_nanos *= 2;
        }
        let at = (since_start / self.interval_nanos) as usize;
        if at >= self.intervals.len() {
            self.intervals.resize_with(at + 1, Interval::new);
        }
        &mut self.intervals[at]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    #[test]
    fn the_warm_up_does_not_count() {
        let mut record = Record::new(100);
        record.answered(Kind::Get, 99, 500, false);
        record.failed(99, 500, "ERR no", 1);
        assert_eq!((record.answers(), record.not_found, record.error_count()), (0, 0, 0));
        record.answered(Kind::Get, 100, 500, false);
        record.failed(100, 500, "ERR no", 1);
        assert_eq!((record.answers(), record.not_found, record.error_count()), (1, 1, 1));
    }

    #[test]
    fn a_long_run_has_a_limited_number_of_intervals_and_loses_nothing() {
        let mut record = Record::new(0);
        for second in 0..10_000 {
            let begun = second * 1_000 * MS;
            record.answered(Kind::Set, begun, begun + MS, true);
            record.failed(begun, begun + MS, "ERR", 1);
        }
        assert!((INTERVALS_MAX / 2..=INTERVALS_MAX).contains(&record.intervals.len()));
        assert_eq!(record.intervals.iter().map(|interval| interval.latencies.len()).sum::<u64>(), 10_000);
        assert_eq!(record.intervals.iter().map(|interval| interval.errors).sum::<u64>(), 10_000);
    }

    #[test]
    fn the_longest_time_without_an_answer_is_kept() {
        let mut record = Record::new(0);
        for at in [1, 2, 302, 303] {
            record.answered(Kind::Set, 0, at * MS, true);
        }
        record.finish(400 * MS);
        assert_eq!(record.longest_pause, (2 * MS, 300 * MS));
        record.finish(903 * MS);
        assert_eq!(record.longest_pause, (303 * MS, 600 * MS));
    }

    #[test]
    fn errors_are_counted_by_class_up_to_a_limit() {
        let mut record = Record::new(0);
        for number in 0..100 {
            record.failed(0, 1, &format!("E{number:03} text"), 2);
        }
        record.failed(0, 1, "E000 another text", 1);
        assert_eq!((record.error_count(), record.errors.len()), (201, ERROR_CLASSES_MAX + 1));
        assert_eq!(record.errors["E000"], ErrorClass { count: 3, example: "E000 text".to_owned() });
    }
}
