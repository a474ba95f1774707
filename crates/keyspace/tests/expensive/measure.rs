//! Measures processor time and memory.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::Range;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use quorate_keyspace::mix;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustix::time::{ClockId, clock_gettime};

use crate::MEMORY;

pub(crate) const MIB: u64 = 1 << 20;
/// A case that takes longer, with its preparation, counts as endless. This limit does not judge the time of a
/// command: on a slow machine, preparing the data alone can take several seconds.
const PROCESS_SECONDS_MAX: u64 = 20;
/// If a command takes longer, a slow machine is no excuse: its time is not corrected.
const CORRECTED_TIME_MAX: Duration = Duration::from_secs(3);
/// The most memory of a process that runs a case.
const PROCESS_MEMORY_MAX: u64 = 4 << 30;
/// The line with the result begins like this.
const MARK: &str = "cost:";

/// The measurements of one command.
#[derive(Clone, Debug, Default)]
pub(crate) struct Cost {
    /// Processor time of the thread.
    pub(crate) time: Duration,
    /// The highest number of bytes that were allocated at one time, besides those from before.
    pub(crate) memory: u64,
    /// The work that was charged.
    pub(crate) work: u64,
    /// The beginning of the reply.
    pub(crate) reply: String,
    /// Why there is no result.
    pub(crate) end: Option<String>,
}

impl fmt::Display for Cost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(end) = &self.end {
            return write!(f, "{end}");
        }
        let (milliseconds, mib) = (self.time.as_secs_f64() * 1e3, self.memory as f64 / MIB as f64);
        write!(f, "{milliseconds:7.1} ms {mib:7.1} MiB {:9} paid  {:40}", self.work, self.reply)
    }
}

pub(crate) fn thread_time() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// Runs something, and returns its processor time and memory.
pub(crate) fn measure<R>(run: impl FnOnce() -> R) -> (R, Duration, u64) {
    MEMORY.reset_peak_usage();
    // Begins to count the memory that the system gives.
    #[expect(clippy::disallowed_methods, reason = "the test measures its process")]
    let is_reset = std::fs::write("/proc/self/clear_refs", "5").is_ok();
    let (memory, began) = (MEMORY.current_usage(), thread_time());
    let result = run();
    let time = thread_time() - began;
    // Reserved memory that was never used is only in the first number, and memory that was freed before only
    // in the second one.
    let given = is_reset.then(given_memory).flatten().unwrap_or(usize::MAX);
    (result, time, MEMORY.peak_usage().min(given).saturating_sub(memory) as u64)
}

/// The most memory that the system has given to this process.
fn given_memory() -> Option<usize> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"))?;
    Some(line.trim().strip_suffix(" kB")?.parse::<usize>().ok()? << 10)
}

/// The time that [`slowness`] takes on a quiet machine.
const REFERENCE: Duration = Duration::from_millis(30);

/// How much slower this machine currently is than a quiet one, because other processes need its caches and
/// its memory, too.
fn slowness() -> f64 {
    let text = |number: u64| mix(number).to_be_bytes().repeat(4);
    let (_, time, _) = measure(|| drop((0..100_000).map(text).collect::<BTreeSet<_>>()));
    time.div_duration_f64(REFERENCE).max(1.0)
}

#[expect(
    clippy::disallowed_methods,
    reason = "the product must not read it, but a test has no other arguments"
)]
pub(crate) fn setting(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

/// Measures up to three times if a cost is too high, each time together with the speed of the machine. The
/// last one counts.
pub(crate) fn least(cost: impl Fn() -> Cost, is_too_high: impl Fn(&Cost) -> bool) -> Cost {
    let again = || {
        limit_this_process();
        let cost = cost();
        if !is_too_high(&cost) {
            return Ok(cost);
        }
        let slowness = slowness();
        println!("measured {:.2?} on a machine that needs {slowness:.1} times as long", cost.time);
        if cost.time > CORRECTED_TIME_MAX {
            return Err(cost);
        }
        let cost = Cost { time: cost.time.div_f64(slowness), ..cost };
        if is_too_high(&cost) { Err(cost) } else { Ok(cost) }
    };
    again().or_else(|_| again()).or_else(|_| again()).unwrap_or_else(|cost| cost)
}

/// Sets resource limits that end this process if the next case never ends.
fn limit_this_process() {
    let seconds = clock_gettime(ClockId::ProcessCPUTime).tv_sec as u64 + 1 + PROCESS_SECONDS_MAX;
    for (resource, limit) in [(Resource::Cpu, seconds), (Resource::As, PROCESS_MEMORY_MAX)] {
        let maximum = getrlimit(resource).maximum;
        setrlimit(resource, Rlimit { current: Some(limit), maximum }).unwrap();
    }
}

pub(crate) fn report(cost: &Cost) {
    println!("\n{MARK} {} {} {} {}", cost.time.as_micros(), cost.memory, cost.work, cost.reply);
}

fn parse(line: &str) -> Option<Cost> {
    let mut words = line.strip_prefix(MARK)?.trim_start().splitn(4, ' ');
    let mut number = || words.next()?.parse().ok();
    let (time, memory, work) = (Duration::from_micros(number()?), number()?, number()?);
    Some(Cost { time, memory, work, reply: words.next()?.to_owned(), end: None })
}

/// Measures each case in a process of its own, because it might never end. As many run at once as there are
/// processors.
pub(crate) fn measure_in_children<'a>(names: &'a [&'a str]) -> impl Iterator<Item = (&'a str, Cost)> {
    let at_once = std::thread::available_parallelism().map_or(1, usize::from);
    names.chunks(at_once).flat_map(|names| {
        let children: Vec<Child> =
            names.iter().map(|name| spawn("one_case", "QUORATE_EXPENSIVE_CASE", name)).collect();
        names.iter().copied().zip(children.into_iter().map(|child| costs_in(child).remove(0)))
    })
}

/// Measures the programs of these seeds in two processes at once, which run this test. Each goes on until a
/// program never ends.
pub(crate) fn measure_seeds(test: &str, seeds: &Range<u64>) -> Vec<(u64, Cost)> {
    let middle = u64::midpoint(seeds.start, seeds.end);
    let mut open = vec![seeds.start..middle, middle..seeds.end];
    let mut costs = Vec::new();
    while !open.is_empty() {
        let begin = |seeds: &Range<u64>| {
            let seeds = format!("{}..{}", seeds.start, seeds.end);
            spawn(test, "QUORATE_EXPENSIVE_SEED", &seeds)
        };
        let children: Vec<Child> = open.iter().map(begin).collect();
        for (seeds, child) in open.iter_mut().zip(children) {
            for cost in costs_in(child) {
                costs.extend(seeds.next().map(|seed| (seed, cost)));
            }
        }
        open.retain(|seeds| !seeds.is_empty());
    }
    costs
}

fn spawn(test: &str, name: &str, value: &str) -> Child {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", test, "--nocapture"]).env(name, value);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

/// All results of a process, and why there are no more unless it has ended well.
fn costs_in(child: Child) -> Vec<Cost> {
    let output = child.wait_with_output().unwrap();
    let mut costs: Vec<Cost> = String::from_utf8_lossy(&output.stdout).lines().filter_map(parse).collect();
    if output.status.code() != Some(0) || costs.is_empty() {
        let error = String::from_utf8_lossy(&output.stderr);
        let error = error.lines().filter(|line| !line.is_empty()).take(3).collect::<Vec<_>>().join(" ");
        costs.push(Cost { end: Some(format!("{} {error}", output.status)), ..Cost::default() });
    }
    costs
}
