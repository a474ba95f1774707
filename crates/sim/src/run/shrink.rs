//! Finds a smaller run that fails in the same way: fewer faults, servers, clients and operations, and less
//! time. The shrinker handles options as paths and values, so a new option is reduced without a change here.

use std::collections::BTreeMap;
use std::fmt;

use serde_json::Value;

use crate::invariants::Violation;
use crate::report::trace::Trace;
use crate::run::case::Case;
use crate::run::duration;
use crate::run::options::Options;
use crate::run::overrides::{self, Override, Refused, apply, difference, leaves};
use crate::run::{Report, run_with};
use crate::world::schedule::{MS, SECOND};

pub const ATTEMPTS: u64 = 300;

/// How many runs, each with another `Options::variation`, are tried for one change of the options. A changed
/// run draws different events, so the first variation may pass by accident. A change that removes servers
/// gets `VARIATIONS_MANY` runs, because it makes the run much smaller.
const VARIATIONS_MANY: u64 = 8;
const VARIATIONS: u64 = 3;

/// The most times that the same change is tried.
const TRIES: u32 = 2;

/// Groups of options that can be turned off at once.
const PARTS: [&str; 5] = ["faults", "network", "host", "workload", "faults.flags"];

/// A failing run and its size.
#[derive(Clone)]
pub struct Shrunk {
    pub case: Case,
    pub options: Options,
    pub violation: Violation,
    pub operations: usize,
    pub simulated: u64,
}

/// Prints, for example,
/// `3 servers, 2 clients, 14 operations, 3.2 simulated seconds, faults: partition, pause`.
impl fmt::Display for Shrunk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { options, operations, simulated, .. } = self;
        let clients = options.workload.clerks + options.workload.pipelined_clients;
        let seconds = *simulated as f64 / SECOND as f64;
        let many = |count: u64, what: &str| format!("{count} {what}{}", if count == 1 { "" } else { "s" });
        let (servers, clients) = (many(options.nodes, "server"), many(clients.into(), "client"));
        let operations = many(*operations as u64, "operation");
        write!(f, "{servers}, {clients}, {operations}, {seconds:.1} s")?;
        match faults(options) {
            on if on.is_empty() => f.write_str(", no faults"),
            on => write!(f, ", faults: {}", on.join(", ")),
        }
    }
}

/// The faults in these options, by field name.
pub fn faults(options: &Options) -> Vec<String> {
    let name = |path: String| path.rsplit('.').next().unwrap_or_default().to_owned();
    wrong(options).into_iter().filter(|path| !is_size(path)).map(name).collect()
}

/// The options that differ from a run without faults.
fn wrong(options: &Options) -> Vec<String> {
    let calm = leaves(&options.without_faults());
    let on = leaves(options).into_iter().zip(calm).filter(|(on, off)| on.1 != off.1);
    on.map(|((path, _), _)| path).collect()
}

/// Options that only say how long or how strong a fault is.
fn is_size(path: &str) -> bool {
    let sizes = ["faults.lasts_min", "faults.lasts_max", "faults.clock_jump_ms", "network.delay_max"];
    sizes.contains(&path)
}

/// Shrinks a run. Calls `progress` after each step. Returns `None` if the run does not fail.
pub fn shrink(
    case: &Case,
    attempts: u64,
    progress: impl FnMut(&Progress<'_>),
) -> Result<Option<(Shrunk, u64)>, Refused> {
    let (options, _) = case.options()?;
    let report = case.run(Trace::default())?;
    let Some(violation) = report.violation.clone() else { return Ok(None) };
    let first = Shrunk {
        case: case.clone(),
        options,
        violation,
        operations: report.operations.0,
        simulated: report.simulated,
    };
    let mut shrinker = Shrinker { best: first, used: 1, attempts, failed: BTreeMap::new(), progress };
    shrinker.tell("as it is");
    while shrinker.pass()? {}
    Ok(Some((shrinker.best, shrinker.used)))
}

pub struct Progress<'a> {
    /// Runs so far.
    pub attempts: u64,
    pub step: &'a str,
    pub left: &'a Shrunk,
}

struct Shrinker<P> {
    best: Shrunk,
    used: u64,
    attempts: u64,
    /// How often each change was tried in vain. Such a change is tried once more, after other options have
    /// become smaller.
    failed: BTreeMap<String, u32>,
    progress: P,
}

impl<P: FnMut(&Progress<'_>)> Shrinker<P> {
    fn tell(&mut self, step: &str) {
        (self.progress)(&Progress { attempts: self.used, step, left: &self.best });
    }

    /// Tries every change once. Returns whether any was kept.
    fn pass(&mut self) -> Result<bool, Refused> {
        let mut any = false;
        for part in PARTS {
            any |= self.step(part, &Value::from("off"), VARIATIONS)?;
        }
        any |= self.shorter()?;
        let nodes = self.best.options.nodes;
        for nodes in [1, 3, 5].into_iter().filter(|fewer| *fewer < nodes) {
            if self.step("nodes", &Value::from(nodes), VARIATIONS_MANY)? {
                any = true;
                break;
            }
        }
        for path in wrong(&self.best.options) {
            any |= self.step(&path, &Value::from("off"), VARIATIONS)?;
        }
        any |= self.fewer_operations()?;
        for (path, _) in leaves(&self.best.options) {
            for value in smaller(&path, &self.best.options) {
                if self.step(&path, &value, VARIATIONS)? {
                    any = true;
                    break;
                }
            }
        }
        Ok(any && self.used < self.attempts)
    }

    fn shorter(&mut self) -> Result<bool, Refused> {
        let mut any = false;
        for (times, of) in [(1, 8), (1, 4), (1, 2), (3, 4)] {
            loop {
                let last = self.best.options.faults_last / of * times / (100 * MS) * (100 * MS);
                if last == 0
                    || !self.step("faults_last", &Value::from(duration::written(last)), VARIATIONS)?
                {
                    break;
                }
                any = true;
            }
        }
        Ok(any)
    }

    fn fewer_operations(&mut self) -> Result<bool, Refused> {
        let mut any = false;
        for (times, of) in [(1, 8), (1, 2), (3, 4), (9, 10)] {
            loop {
                let called = self.best.operations as u64;
                let most = self.best.options.workload.operations_max.unwrap_or(called).min(called);
                let fewer = most * times / of;
                if fewer == 0 || !self.step("workload.operations_max", &Value::from(fewer), VARIATIONS)? {
                    break;
                }
                any = true;
            }
        }
        Ok(any)
    }

    /// Tries one change in a few variations. Keeps the change if the same invariant still fails.
    fn step(&mut self, path: &str, value: &Value, variations: u64) -> Result<bool, Refused> {
        let change = Override::new(path, value);
        let mut options = self.best.options.clone();
        let is_change = apply(std::slice::from_ref(&change), &mut options).is_ok();
        let failed = self.failed.entry(change.to_string()).or_default();
        if !is_change || options == self.best.options || *failed >= TRIES {
            return Ok(false);
        }
        *failed += 1;
        let variation = options.variation;
        for attempt in 0..variations {
            if self.used >= self.attempts {
                return Ok(false);
            }
            options.variation = if attempt == 0 { variation } else { self.used };
            if let Some(shrunk) = self.attempt(&options)? {
                self.best = shrunk;
                self.tell(&change.to_string());
                self.failed.remove(&change.to_string());
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn attempt(&mut self, options: &Options) -> Result<Option<Shrunk>, Refused> {
        self.used += 1;
        let Case { seed, sabotage, .. } = self.best.case;
        let (seeds, _) = Case { seed, sabotage, overrides: Vec::new() }.options()?;
        let case = Case { seed, sabotage, overrides: shortest(&seeds, options) };
        let Report { violation, operations, simulated, .. } = case.run(Trace::default())?;
        let Some(violation) = violation.filter(|violation| is_alike(violation, &self.best.violation)) else {
            return Ok(None);
        };
        if sabotage.is_some() {
            // If the run also fails without the bug, the bug is not the cause.
            self.used += 1;
            let (options, mut prng) = case.options()?;
            if run_with(seed, options, &mut prng, Trace::default()).violation.is_some() {
                return Ok(None);
            }
        }
        let options = options.clone();
        Ok(Some(Shrunk { case, options, violation, operations: operations.0, simulated }))
    }
}

/// Whether both violations concern the same invariant. Panics must also have the same message, apart from
/// numbers.
fn is_alike(one: &Violation, other: &Violation) -> bool {
    let words = |details: &str| -> String { details.chars().filter(|c| !c.is_ascii_digit()).collect() };
    one.invariant == other.invariant
        && (one.invariant != "panic" || words(&one.details) == words(&other.details))
}

/// Smaller values for an option, the smallest first.
fn smaller(path: &str, options: &Options) -> Vec<Value> {
    let Some((_, value)) = leaves(options).into_iter().find(|(name, _)| name == path) else {
        return Vec::new();
    };
    match &value {
        Value::Number(number) if number.is_f64() && wrong(options).iter().any(|name| name == path) => {
            let rarer = number.as_f64().unwrap_or_default() / 4.0;
            if rarer > 0.000_001 { vec![Value::from(rarer)] } else { Vec::new() }
        }
        // These options are amounts: of clients, keys, commands in flight, or padding.
        Value::Number(number) if path.starts_with("workload.") && path != "workload.operations_max" => {
            let number = number.as_u64().unwrap_or_default();
            let mut fewer = vec![0, 1, number / 2, number.saturating_sub(1)];
            fewer.retain(|fewer| *fewer < number);
            fewer.dedup();
            fewer.into_iter().map(Value::from).collect()
        }
        Value::String(text) if overrides::can_be_off(path, options) => {
            let every = duration::read(text).unwrap_or_default();
            // Skip intervals that are longer than the run: they equal "off", which was tried before.
            let rarer = [every.saturating_mul(4), every.saturating_mul(2)];
            let rarer = rarer.into_iter().filter(|rarer| *rarer < options.faults_last);
            rarer.map(|rarer| Value::from(duration::written(rarer))).collect()
        }
        Value::Null
        | Value::Bool(_)
        | Value::Number(_)
        | Value::String(_)
        | Value::Array(_)
        | Value::Object(_) => Vec::new(),
    }
}

/// The fewest overrides that turn one set of options into another. Groups that are mostly off are turned off
/// first.
fn shortest(from: &Options, to: &Options) -> Vec<Override> {
    let mut start = from.clone();
    let mut first = Vec::new();
    for part in PARTS {
        let mut off = start.clone();
        let change = Override::new(part, &Value::from("off"));
        if apply(std::slice::from_ref(&change), &mut off).is_ok()
            && difference(&off, to).len() + 1 < difference(&start, to).len()
        {
            start = off;
            first.push(change);
        }
    }
    first.extend(difference(&start, to));
    first
}
