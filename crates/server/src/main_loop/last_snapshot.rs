//! After an orderly stop, a server with a long log writes a snapshot, so that its next start need not read
//! that log. The server has closed all connections by then, so the process may be killed at any time.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use quorate_replica::transfer::{LastSnapshot, SnapshotNews};
use tokio::runtime::{Builder, Runtime};
use tokio::time::sleep;
use tracing::{info, warn};

use super::disk_thread::{DiskJob, DiskThread};
use super::shutdown::StopRequests;
use super::snapshot_thread::{SnapshotThread, Stop};

/// The longest time for the snapshot. Service managers usually kill a process 30 to 90 s after SIGTERM.
pub const LAST_SNAPSHOT_WAIT: Duration = Duration::from_secs(25);
/// Time between two estimates of whether the snapshot is still worth its time.
const ESTIMATE_EVERY: Duration = Duration::from_secs(2);
/// The estimates are rough, so a snapshot that needs only this much longer is finished.
const REST_MIN: Duration = Duration::from_secs(5);

/// What a stopped server needs for its last snapshot.
pub(crate) struct LastWork {
    pub(crate) snapshot: LastSnapshot,
    pub(crate) thread: SnapshotThread,
    pub(crate) disk: DiskThread,
    /// The bytes of the snapshot that the thread has written.
    pub(crate) written: Arc<AtomicU64>,
}

/// Why the last snapshot was not written.
#[derive(Debug, thiserror::Error)]
enum NotWritten {
    #[error("{0}")]
    DiskFailed(String),
    #[error("{0}")]
    DiskFull(String),
    #[error("another snapshot has arrived")]
    Outdated,
    #[error("it would take too long. Run `quorate snapshot` before you stop a server with much data")]
    TooSlow,
}

impl LastWork {
    /// The error says how the disk has failed. Other obstacles are only logged, because the log has all data.
    pub(crate) fn run(mut self) -> Result<(), String> {
        let (runtime, mut orders) = match listen_for_signals() {
            Ok(listening) => listening,
            Err(error) => {
                warn!("no snapshot is written, because signals cannot be received: {error:#}");
                return self.disk.finish();
            }
        };
        info!(
            "writing a snapshot, so that the next start is faster. Another signal stops this server at once"
        );
        runtime.block_on(async {
            tokio::select! {
                result = self.replace_log() => result,
                () = orders.stop_at_once() => {
                    warn!("stopping at once, because of a second signal");
                    Ok(())
                }
            }
        })
    }

    /// Writes the snapshot, and deletes the log that it covers. The process may end at any point of this.
    async fn replace_log(self) -> Result<(), String> {
        let Self { snapshot, mut thread, mut disk, written } = self;
        let LastSnapshot { jobs, bytes, saved_ms, first_compaction, compaction } = snapshot;
        disk.submit(DiskJob::Compact(first_compaction));
        jobs.into_iter().for_each(|job| thread.submit(job));
        let result = tokio::select! {
            result = outcome(&mut thread) => result,
            () = until_hopeless(&written, bytes, Duration::from_millis(saved_ms)) => Err(NotWritten::TooSlow),
        };
        match result {
            Ok(()) => disk.submit(DiskJob::Compact(compaction)),
            Err(NotWritten::DiskFailed(why)) => return Err(why),
            Err(why) => {
                warn!("the next start will apply the log, because the snapshot was not written: {why}");
            }
        }
        info!("waiting until the log that is no longer needed is deleted");
        disk.finished().await
    }
}

fn listen_for_signals() -> anyhow::Result<(Runtime, StopRequests)> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let orders = runtime.block_on(async { StopRequests::new(false) })?;
    Ok((runtime, orders))
}

async fn outcome(thread: &mut SnapshotThread) -> Result<(), NotWritten> {
    loop {
        match thread.news.recv().await {
            Some(Ok(SnapshotNews::Taken(_))) => return Ok(()),
            Some(Ok(SnapshotNews::NotTaken { why, .. })) => return Err(NotWritten::DiskFull(why)),
            Some(Err(Stop::DiskFailed(why))) => return Err(NotWritten::DiskFailed(why)),
            Some(Err(Stop::LacksRoom)) | None => return Err(NotWritten::Outdated),
            Some(Ok(_)) => {}
        }
    }
}

/// Returns when the rest of the snapshot would take longer than it saves, or than [`LAST_SNAPSHOT_WAIT`]
/// allows. On a slow disk, large values are replayed faster than they are written.
async fn until_hopeless(written: &AtomicU64, bytes: u64, saved: Duration) {
    let begun = Instant::now();
    let before = written.load(Ordering::Relaxed);
    let mut now = before;
    loop {
        sleep(ESTIMATE_EVERY).await;
        now = now.max(written.load(Ordering::Relaxed));
        if is_hopeless(begun.elapsed(), now - before, bytes.saturating_sub(now), saved) {
            return;
        }
    }
}

fn is_hopeless(elapsed: Duration, done_bytes: u64, rest_bytes: u64, saved: Duration) -> bool {
    let allowed = LAST_SNAPSHOT_WAIT.saturating_sub(elapsed).min(saved.max(REST_MIN));
    allowed.is_zero() || done_bytes as f64 * allowed.div_duration_f64(elapsed) < rest_bytes as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_is_given_up_if_it_ends_too_late_or_takes_longer_than_it_saves() {
        // The disk writes 100 bytes a second.
        let rest_s_max = |elapsed_s, saved_s| {
            let [elapsed, saved] = [elapsed_s, saved_s].map(Duration::from_secs);
            (0..99).take_while(|rest_s| !is_hopeless(elapsed, 100 * elapsed_s, 100 * rest_s, saved)).last()
        };
        assert_eq!([rest_s_max(2, 0), rest_s_max(2, 12), rest_s_max(2, 60)], [Some(5), Some(12), Some(23)]);
        assert_eq!([rest_s_max(20, 60), rest_s_max(25, 60)], [Some(5), None]);
    }
}
