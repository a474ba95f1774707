//! Timers for clients that wait in `XREADGROUP … CLAIM`. A pending entry becomes idle without any change to
//! its stream, so only a timer can wake these clients.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::Key;

/// When to look at streams again. Each stream has one timer at most.
#[derive(Debug, Default)]
pub(super) struct IdleTimers {
    by_time: BTreeSet<(Duration, Key)>,
    by_key: BTreeMap<Key, Duration>,
    /// The replicated time in milliseconds, and when this server first saw it.
    seen: Option<(u64, Duration)>,
}

impl IdleTimers {
    pub(super) fn note_time(&mut self, replicated_ms: u64, now: Duration) {
        if self.seen.is_none_or(|(known_ms, _)| known_ms != replicated_ms) {
            self.seen = Some((replicated_ms, now));
        }
    }

    /// Estimates the time that a log entry would get now. The replicated time itself stands still between log
    /// entries. If the estimate is too high, the command finds nothing, and its log entry corrects the
    /// estimate.
    pub(super) fn replicated_ms(&self, now: Duration) -> u64 {
        let (replicated_ms, since) = self.seen.unwrap_or((0, now));
        replicated_ms.saturating_add(now.saturating_sub(since).as_millis() as u64)
    }

    /// Sets the timer of a stream, unless it ends earlier already.
    pub(super) fn set(&mut self, key: &Key, at: Duration) {
        sabotage!(set_timer());
        if self.by_key.get(key).is_none_or(|known| at < *known) {
            self.cancel(key);
            self.by_key.insert(key.clone(), at);
            self.by_time.insert((at, key.clone()));
        }
    }

    pub(super) fn cancel(&mut self, key: &Key) {
        if let Some((key, at)) = self.by_key.remove_entry(key) {
            self.by_time.remove(&(at, key));
        }
    }

    /// Takes a stream whose timer has ended.
    pub(super) fn take_due(&mut self, now: Duration) -> Option<Key> {
        let (_, key) = self.by_time.first().filter(|(at, _)| *at <= now)?.clone();
        self.cancel(&key);
        Some(key)
    }
}
