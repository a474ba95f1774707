//! The results, as they are written to JSON and shown as text.
//!
//! The JSON is one object. Latencies are in milliseconds.
//!
//! | field | meaning |
//! |---|---|
//! | `program`, `started` | version of the binary; start time in UTC |
//! | `server`, `servers` | what the first server calls itself, such as `Redis 7.0.15`; all addresses |
//! | `machine` | the machine that sent the requests |
//! | `settings` | `protocol`, `connections`, `pipeline`, `rate`, `keys`, `value_size`, `wait`, `requests` |
//! | `runs` | one object for each workload, in order |
//!
//! Each run:
//!
//! | field | meaning |
//! |---|---|
//! | `workload` | `set`, `set=1,get=9` |
//! | `seconds` | from the end of the warm-up to the last reply |
//! | `requests`, `requests_per_second` | successful requests |
//! | `latency_ms` | `mean`, `p50`, `p90`, `p99`, `p99_9`, `max`; all 0 if nothing succeeded |
//! | `commands` | the same three for each of `set`, `get`, `append` |
//! | `not_found` | replies that there is no such key |
//! | `errors`, `error_classes` | failed requests; by class, each with `count` and `example` |
//! | `longest_pause_ms`, `longest_pause_at_seconds` | the longest time without a successful reply, and when it began |
//! | `cpu_seconds` | CPU time of `quorate-bench`, with the warm-up |
//! | `intervals` | the run over time, in at most 600 steps: `at_seconds`, `seconds`, `requests`, `errors`, `p50_ms`, `p99_ms`, `max_ms` |
//! | `percentiles` | points of `percent` and `ms` |

use std::collections::BTreeMap;

use hdrhistogram::Histogram;
use jiff::Timestamp;
use rustix::time::{ClockId, clock_gettime};
use serde::Serialize;

use crate::Load;
use crate::record::{ErrorClass, Latencies, Record, latencies};
use crate::schedule::SECOND;
use crate::workload::Workload;

/// The fraction of a core above which the load generator counts as busy, and may be slower than the servers.
const BUSY: f64 = 0.9;
/// The shortest time without any answer that the report mentions.
const PAUSE_MS_MIN: f64 = 100.0;

#[derive(Debug, Serialize)]
pub(crate) struct Report {
    /// The version of `quorate-bench`.
    pub(crate) program: String,
    pub(crate) started: String,
    /// The name and version that the first server reports, such as `Redis 7.0.15`.
    pub(crate) server: String,
    pub(crate) servers: Vec<String>,
    /// The machine that sent the requests.
    pub(crate) machine: String,
    pub(crate) settings: Load,
    pub(crate) runs: Vec<Run>,
}

/// The results of one workload.
#[derive(Debug, Serialize)]
pub(crate) struct Run {
    pub(crate) workload: String,
    /// From the end of the warm-up to the last answer.
    pub(crate) seconds: f64,
    #[serde(flatten)]
    pub(crate) total: Summary,
    /// A summary for each command of a mix.
    pub(crate) commands: BTreeMap<&'static str, Summary>,
    /// The number of replies that say that the key does not exist.
    pub(crate) not_found: u64,
    pub(crate) errors: u64,
    pub(crate) error_classes: BTreeMap<String, ErrorClass>,
    /// The longest time without any answer, and when it began.
    pub(crate) longest_pause_ms: f64,
    pub(crate) longest_pause_at_seconds: f64,
    /// The CPU time of `quorate-bench`, including the warm-up.
    pub(crate) cpu_seconds: f64,
    #[serde(skip)]
    is_busy: bool,
    pub(crate) intervals: Vec<Interval>,
    pub(crate) percentiles: Vec<Percentile>,
}

#[derive(Debug, Serialize)]
pub(crate) struct Summary {
    /// The number of replies without an error.
    pub(crate) requests: u64,
    pub(crate) requests_per_second: f64,
    pub(crate) latency_ms: Quantiles,
}

#[derive(Debug, Serialize)]
pub(crate) struct Quantiles {
    pub(crate) mean: f64,
    pub(crate) p50: f64,
    pub(crate) p90: f64,
    pub(crate) p99: f64,
    pub(crate) p99_9: f64,
    pub(crate) max: f64,
}

#[derive(Debug, Serialize)]
pub(crate) struct Interval {
    pub(crate) at_seconds: f64,
    pub(crate) seconds: f64,
    pub(crate) requests: u64,
    pub(crate) errors: u64,
    pub(crate) p50_ms: f64,
    pub(crate) p99_ms: f64,
    pub(crate) max_ms: f64,
}

/// A point of the latency distribution: `percent` % of the requests took at most `ms` milliseconds.
#[derive(Debug, Serialize)]
pub(crate) struct Percentile {
    pub(crate) percent: f64,
    pub(crate) ms: f64,
}

impl Report {
    pub(crate) fn new(load: &Load, servers: &[String], server: String) -> Self {
        Self {
            program: format!("quorate-bench {}", env!("CARGO_PKG_VERSION")),
            started: Timestamp::now().strftime("%Y-%m-%d %H:%M UTC").to_string(),
            server,
            servers: servers.to_vec(),
            machine: machine(),
            settings: load.clone(),
            runs: Vec::new(),
        }
    }

    /// Describes the conditions of the measurement in one line.
    pub(crate) fn conditions(&self) -> String {
        let load = &self.settings;
        let pace = match load.rate {
            Some(rate) => format!("{} requests per second", thousands(rate)),
            None => "closed loop".to_owned(),
        };
        let pipeline =
            if load.pipeline > 1 { format!(", pipeline {}", load.pipeline) } else { String::new() };
        format!(
            "{} connections{pipeline}, {pace}, {} keys, values of {} bytes, sent from {}",
            load.connections,
            thousands(load.keys),
            thousands(load.value_size as u64),
            self.machine
        )
    }

    /// The table of results; the first row holds the titles.
    pub(crate) fn rows(&self) -> Vec<[String; 9]> {
        let titles = [
            "workload",
            "requests",
            "per second",
            "p50 ms",
            "p90 ms",
            "p99 ms",
            "p99.9 ms",
            "max ms",
            "errors",
        ];
        let mut rows = vec![titles.map(str::to_owned)];
        for run in &self.runs {
            rows.push(row(run.workload.clone(), &run.total, thousands(run.errors)));
            if run.commands.len() > 1 {
                let commands = run.commands.iter();
                rows.extend(commands.map(|(name, summary)| row(format!("  {name}"), summary, String::new())));
            }
        }
        rows
    }

    pub(crate) fn text(&self) -> String {
        let rows = self.rows();
        let mut text = format!(
            "{} at {}, {}\n{}\n\n",
            self.server,
            self.servers.join(" "),
            self.started,
            self.conditions()
        );
        for row in &rows {
            for (column, cell) in row.iter().enumerate() {
                let width = rows.iter().map(|row| row[column].len()).max().unwrap_or(0);
                let cell = if column == 0 { format!("{cell:width$}") } else { format!("  {cell:>width$}") };
                text.push_str(&cell);
            }
            text.push('\n');
        }
        for run in &self.runs {
            for note in run.notes() {
                text.push_str(&format!("{}: {note}\n", run.workload));
            }
        }
        text
    }
}

fn row(name: String, summary: &Summary, errors: String) -> [String; 9] {
    let (ms, per_second) = (&summary.latency_ms, summary.requests_per_second.round() as u64);
    let [p50, p90, p99, p99_9, max] = [ms.p50, ms.p90, ms.p99, ms.p99_9, ms.max].map(|ms| format!("{ms:.3}"));
    [name, thousands(summary.requests), thousands(per_second), p50, p90, p99, p99_9, max, errors]
}

impl Run {
    pub(crate) fn new(workload: &Workload, record: &Record, cpu_seconds: f64) -> Self {
        let span = seconds(record.last - record.start);
        let mut all = latencies();
        let mut commands = BTreeMap::new();
        for kind in workload.kinds() {
            let latencies = &record.latencies[kind as usize];
            all.add(latencies).expect("the bounds are the same");
            commands.insert(kind.name(), Summary::new(latencies, span));
        }
        let (pause_at, pause) = record.longest_pause;
        Self {
            workload: workload.name.clone(),
            seconds: span,
            total: Summary::new(&all, span),
            commands,
            not_found: record.not_found,
            errors: record.error_count(),
            error_classes: record.errors.clone(),
            longest_pause_ms: ms(pause),
            longest_pause_at_seconds: seconds(pause_at - record.start),
            cpu_seconds,
            is_busy: cpu_seconds > BUSY * seconds(record.end),
            intervals: intervals(record),
            percentiles: percentiles(&all),
        }
    }

    /// Remarks that the table does not show: errors, missing keys, pauses, and a busy generator.
    pub(crate) fn notes(&self) -> Vec<String> {
        let mut notes: Vec<String> = Vec::new();
        for (class, errors) in &self.error_classes {
            notes.push(format!("{} × {class}, the first: {}", thousands(errors.count), errors.example));
        }
        if self.not_found > 0 {
            let missing = thousands(self.not_found);
            notes.push(format!("{missing} keys did not exist: measure `fill` first, with the same --keys"));
        }
        if self.longest_pause_ms >= PAUSE_MS_MIN {
            let (ms, at) = (self.longest_pause_ms, self.longest_pause_at_seconds);
            notes.push(format!("no request was answered for {ms:.0} ms, from {at:.1} s on"));
        }
        if self.is_busy {
            notes.push("the benchmark used a whole core: the servers may be faster than measured".to_owned());
        }
        notes
    }
}

impl Summary {
    fn new(latencies: &Latencies, seconds: f64) -> Self {
        let at = |quantile| ms(latencies.value_at_quantile(quantile));
        let latency_ms = Quantiles {
            mean: (latencies.mean() / 1e3).round() / 1e3,
            p50: at(0.5),
            p90: at(0.9),
            p99: at(0.99),
            p99_9: at(0.999),
            max: ms(latencies.max()),
        };
        let requests = latencies.len();
        let requests_per_second = if seconds > 0.0 { (requests as f64 / seconds).round() } else { 0.0 };
        Self { requests, requests_per_second, latency_ms }
    }
}

/// The results over time. A last interval that is shorter than half of the others is merged into the previous
/// interval. Otherwise, the replies that arrive after the last request was sent would look like a peak.
fn intervals(record: &Record) -> Vec<Interval> {
    let width = record.interval_nanos;
    let mut merged = Vec::new();
    for (at, interval) in record.intervals.iter().enumerate() {
        let begun = at as u64 * width;
        let length = width.min(record.end.saturating_sub(record.start + begun));
        merged.push((begun, length, interval.latencies.clone(), interval.errors));
    }
    if let [.., (_, before, latencies, errors), (_, length, last, last_errors)] = &mut merged[..]
        && *length < width / 2
    {
        *before += *length;
        latencies.add(&*last).expect("the bounds are the same");
        *errors += *last_errors;
        merged.pop();
    }
    let interval = |(begun, length, latencies, errors): (u64, u64, Histogram<u32>, u64)| Interval {
        at_seconds: seconds(begun),
        seconds: seconds(length),
        requests: latencies.len(),
        errors,
        p50_ms: ms(latencies.value_at_quantile(0.5)),
        p99_ms: ms(latencies.value_at_quantile(0.99)),
        max_ms: ms(latencies.max()),
    };
    merged.into_iter().map(interval).collect()
}

/// The points of the latency distribution. The ranges from 0 to 50 %, from 50 to 75 %, and so on, each have
/// the same number of points.
fn percentiles(latencies: &Latencies) -> Vec<Percentile> {
    const POINTS_EACH_HALF: u32 = 5;
    let points = latencies.iter_quantiles(POINTS_EACH_HALF);
    points
        .map(|point| Percentile {
            percent: point.quantile_iterated_to() * 100.0,
            ms: ms(point.value_iterated_to()),
        })
        .collect()
}

/// CPU time of this process.
pub(crate) fn cpu_seconds() -> f64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

/// Describes this machine, such as `AMD EPYC, 2 cores, Linux 6.18.44`.
fn machine() -> String {
    let info = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = info.lines().find_map(|line| line.strip_prefix("model name")?.split_once(": "));
    let model = model.map_or(std::env::consts::ARCH, |(_, model)| model);
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let system = rustix::system::uname();
    let (name, release) = (system.sysname().to_string_lossy(), system.release().to_string_lossy());
    // The rest is the name of a build.
    let release = release.split('-').next().unwrap_or_default();
    format!("{model}, {cores} cores, {name} {release}")
}

fn seconds(nanos: u64) -> f64 {
    nanos as f64 / SECOND as f64
}

/// Converts nanoseconds to milliseconds, rounded to a microsecond.
fn ms(nanos: u64) -> f64 {
    (nanos as f64 / 1e3).round() / 1e3
}

/// Formats a number with thousands separators, such as `1,234,567`.
pub(crate) fn thousands(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::Kind;

    #[test]
    fn an_answer_after_the_end_does_not_look_like_a_peak() {
        const MS: u64 = SECOND / 1_000;
        let mut record = Record::new(0);
        for at in [50 * MS, 150 * MS, 200 * MS + 1_000] {
            record.answered(Kind::Set, 0, at, true);
        }
        record.finish(200 * MS);
        let rates =
            intervals(&record).iter().map(|one| one.requests as f64 / one.seconds).collect::<Vec<_>>();
        assert!(rates.len() == 2 && rates.iter().all(|rate| *rate < 21.0), "{rates:?}");
    }
}
