//! How long the disk needs to sync the log, and how many more files it can hold. The disk thread measures
//! both, so that the main loop never waits for the disk. The main loop can still see a sync that hangs.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::figures::latencies::Latency;

/// The time for which a slow sync counts as recent.
const RECENT: Duration = Duration::from_secs(10);
const SECOND: Duration = Duration::from_secs(1);

/// The measurements of the disk, shared by the disk thread and the main loop.
#[derive(Debug, Default)]
pub(crate) struct DiskWatch(Mutex<Syncs>);

#[derive(Debug, Default)]
struct Syncs {
    all: Latency,
    /// When the current sync began.
    began: Option<Instant>,
    /// The slowest sync in each of the last seconds: when it ended, and how long it took.
    slowest: VecDeque<(Instant, Duration)>,
    files_left: Option<u64>,
}

impl DiskWatch {
    /// Runs a sync, and records its duration.
    pub(crate) fn measure<T>(&self, sync: impl FnOnce() -> T) -> T {
        let began = Instant::now();
        self.syncs().began = Some(began);
        let result = sync();
        let (now, took) = (Instant::now(), began.elapsed());
        let mut syncs = self.syncs();
        syncs.began = None;
        syncs.all.note(took);
        syncs.slowest.retain(|(ended, _)| now - *ended < RECENT);
        match syncs.slowest.back_mut() {
            Some((ended, slowest)) if now - *ended < SECOND => *slowest = took.max(*slowest),
            _ => syncs.slowest.push_back((now, took)),
        }
        result
    }

    /// The duration of the slowest recent sync, including a sync that is still running.
    pub(crate) fn slowest_recently(&self) -> Duration {
        let syncs = self.syncs();
        let current = syncs.began.map_or(Duration::ZERO, |began| began.elapsed());
        let recent = syncs.slowest.iter().filter(|(ended, _)| ended.elapsed() < RECENT);
        recent.map(|(_, took)| *took).fold(current, Duration::max)
    }

    pub(crate) fn note_files_left(&self, files: Option<u64>) {
        self.syncs().files_left = files;
    }

    /// How many more files the file system can have. `None` if it has no such limit.
    pub(crate) fn files_left(&self) -> Option<u64> {
        self.syncs().files_left
    }

    /// All syncs since the start.
    pub(crate) fn all(&self) -> Latency {
        self.syncs().all.clone()
    }

    fn syncs(&self) -> MutexGuard<'_, Syncs> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;

    #[test]
    fn a_slow_sync_is_remembered_when_faster_ones_follow() {
        const SLOW: Duration = Duration::from_millis(20);
        let (watch, (_keep, never)) = (DiskWatch::default(), channel::<()>());
        assert!(watch.measure(|| never.recv_timeout(SLOW)).is_err());
        (0..10).for_each(|_| watch.measure(|| ()));
        assert!(watch.slowest_recently() >= SLOW);
    }

    #[test]
    fn a_sync_that_hangs_is_seen() {
        let (watch, (hangs, end)) = (DiskWatch::default(), channel::<()>());
        std::thread::scope(|scope| {
            scope.spawn(|| watch.measure(move || end.recv()));
            while watch.slowest_recently().is_zero() {
                std::thread::yield_now();
            }
            assert_eq!(watch.all().count(), 0);
            drop(hangs);
        });
        assert_eq!(watch.all().count(), 1);
        assert!(!watch.slowest_recently().is_zero());
    }
}
