//! Counts the commands that were refused because their keys are in several slots. Some applications ignore
//! that error and report success, so the operator must be told. Only the names of the commands are kept,
//! because the proxy's status page needs no login.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use quorate_routing::BrokenRule;
use tokio::time::Instant;
use tracing::warn;

/// The proxy's log output has at most one line for each command name within this time.
const LOG_EVERY: Duration = Duration::from_secs(60);
/// The most command names that are counted. This is more than the number of commands that take keys.
const NAMES_MAX: usize = 500;

/// What an operator can do about commands that get `CROSSSLOT`.
pub const ADVICE: &str = "Give the keys of one command, transaction or script the same {tag}, and name those of a script in KEYS; or let \
     the application use one of the databases 1 to 15, which need no tags. With the setting parallel-groups, \
     MGET, MSET, DEL, UNLINK, EXISTS and TOUCH need no tags outside of transactions and scripts";

/// For each command, how often it was refused since the proxy started, and when that was last logged.
#[derive(Default)]
pub(crate) struct CrossSlots(Mutex<BTreeMap<String, (u64, Instant)>>);

impl CrossSlots {
    /// Records that a command with this name was refused.
    pub(crate) fn note(&self, name: &str) {
        let (mut all, now) = (self.0.lock().unwrap_or_else(PoisonError::into_inner), Instant::now());
        if all.len() >= NAMES_MAX && !all.contains_key(name) {
            return;
        }
        let (count, logged) = all.entry(name.to_owned()).or_insert((0, now));
        *count += 1;
        if *count == 1 || now >= *logged + LOG_EVERY {
            *logged = now;
            warn!(
                "{name} was refused with CROSSSLOT or WRONGGROUP, and has changed nothing ({count} since the start). {ADVICE}"
            );
        }
    }

    /// The commands in the order of their names, each with its count.
    pub(crate) fn counts(&self) -> Vec<(String, u64)> {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.iter().map(|(name, (count, _))| (name.clone(), *count)).collect()
    }
}

/// Counts the commands that will be refused after the first split.
#[derive(Default)]
pub(crate) struct ForecastCounts(Mutex<BTreeMap<(&'static str, BrokenRule), u64>>);

impl ForecastCounts {
    pub(crate) fn note(&self, command: (&'static str, BrokenRule)) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner).entry(command).or_default() += 1;
    }

    /// The commands that break this rule, each with its count.
    pub(crate) fn of(&self, rule: BrokenRule) -> BTreeMap<String, u64> {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.iter()
            .filter(|((_, broken), _)| *broken == rule)
            .map(|((name, _), count)| (name.to_uppercase(), *count))
            .collect()
    }
}
