//! Lets the threads that watch the running write sleep while no writes come. Otherwise they would wake an
//! idle server more often than its heartbeats do.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread::{self, Thread};
use std::time::Duration;

/// A thread sleeps after this time without a write.
const QUIET: Duration = Duration::from_millis(100);
/// A sleeping thread looks after this time, even if no write wakes it.
const SLEEP_MAX: Duration = Duration::from_secs(1);

/// The threads that watch the running write.
#[derive(Default)]
pub(super) struct Lookouts {
    is_any_asleep: AtomicBool,
    threads: Mutex<Vec<Thread>>,
}

/// One of these threads.
pub(super) struct Lookout<'a> {
    all: &'a Lookouts,
    every: Duration,
    /// The activity at the last look, and for how long it has been unchanged.
    seen: (Option<u64>, Duration),
}

impl Lookouts {
    /// Registers the calling thread, which wants to look once in `every` while writes come.
    pub(super) fn enlist(&self, every: Duration) -> Lookout<'_> {
        self.threads.lock().unwrap_or_else(PoisonError::into_inner).push(thread::current());
        Lookout { all: self, every, seen: (None, Duration::ZERO) }
    }

    /// Wakes the threads if they sleep. Called for every write, so the usual case is a single load.
    pub(super) fn wake(&self) {
        if self.is_any_asleep.load(Ordering::Relaxed) && self.is_any_asleep.swap(false, Ordering::SeqCst) {
            self.threads.lock().unwrap_or_else(PoisonError::into_inner).iter().for_each(Thread::unpark);
        }
    }
}

impl Lookout<'_> {
    /// Waits until the next look. `activity` changes with each entry, and is `None` while a write runs.
    pub(super) fn pause(&mut self, activity: impl Fn() -> Option<u64>) {
        let now = activity();
        let is_unchanged = now.is_some() && now == self.seen.0;
        self.seen = (now, if is_unchanged { self.seen.1.saturating_add(self.every) } else { Duration::ZERO });
        let may_sleep = self.seen.1 >= QUIET && {
            self.all.is_any_asleep.store(true, Ordering::SeqCst);
            // A write may have begun before the flag was set.
            activity() == now
        };
        thread::park_timeout(if may_sleep { SLEEP_MAX } else { self.every });
    }
}
