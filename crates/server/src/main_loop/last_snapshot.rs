//! After an orderly stop, a server with a long log writes a snapshot, so that its next start need not read
//! that log. The server has closed all connections by then, so the process may be killed at any time.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use quorate_replica::transfer::{LastSnapshot, SnapshotNews};
use tokio::runtime::Builder;
use tokio::time::sleep;
use tracing::{info, warn};

use super::disk_thread::{DiskJob, DiskThread};
use super::shutdown::StopRequests;
use super::snapshot_thread::{SnapshotThread, Stop};

/// The longest time for the snapshot. Service managers usually kill a process 30 to 90 s after SIGTERM.
pub const LAST_SNAPSHOT_WAIT: Duration = Duration::from_secs(25);
/// Time between two estimates of whether the snapshot will be complete in time.
const ESTIMATE_EVERY: Duration = Duration::from_millis(2_500);

/// What a stopped server needs for its last snapshot.
pub(crate) struct LastWork {
    pub(crate) snapshot: LastSnapshot,
    pub(crate) thread: SnapshotThread,
    pub(crate) disk: DiskThread,
    /// The bytes of the snapshot that the thread has written.
    pub(crate) written: Arc<AtomicU64>,
}

impl LastWork {
    /// A failure is only logged, because the log has all data.
    pub(crate) fn run(mut self) {
        info!(
            "writing a snapshot, so that the next start is faster. Another signal stops this server at once"
        );
        let written = Builder::new_current_thread().enable_all().build().map_err(anyhow::Error::from);
        if let Err(why) = written.and_then(|runtime| runtime.block_on(self.write())) {
            warn!("the next start will apply the log, because the snapshot was not written: {why:#}");
        }
        self.disk.finish();
    }

    async fn write(&mut self) -> anyhow::Result<()> {
        let Self { snapshot: LastSnapshot { jobs, bytes, compaction }, thread, disk, written } = self;
        let mut orders = StopRequests::new(false)?;
        jobs.drain(..).for_each(|job| thread.submit(job));
        let result = tokio::select! {
            result = outcome(thread) => result,
            () = orders.stop_at_once() => Err("a second signal has arrived".to_owned()),
            () = until_hopeless(written, *bytes) => Err(format!(
                "it needs more than {LAST_SNAPSHOT_WAIT:?}. Run `quorate snapshot` before you stop a server with much data"
            )),
        };
        result.map_err(anyhow::Error::msg)?;
        disk.submit(DiskJob::Compact(*compaction));
        Ok(())
    }
}

async fn outcome(thread: &mut SnapshotThread) -> Result<(), String> {
    loop {
        match thread.news.recv().await {
            Some(Ok(SnapshotNews::Taken(_))) => return Ok(()),
            Some(Ok(SnapshotNews::NotTaken { why, .. }) | Err(Stop::DiskFailed(why))) => return Err(why),
            Some(Err(Stop::LacksRoom)) | None => return Err("another snapshot has arrived".to_owned()),
            Some(Ok(_)) => {}
        }
    }
}

/// Returns when the snapshot can no longer be expected within [`LAST_SNAPSHOT_WAIT`].
async fn until_hopeless(written: &AtomicU64, bytes: u64) {
    let begun = Instant::now();
    let before = written.load(Ordering::Relaxed);
    loop {
        sleep(ESTIMATE_EVERY).await;
        let done = written.load(Ordering::Relaxed).saturating_sub(before);
        if is_hopeless(begun.elapsed(), done, bytes.saturating_sub(before)) {
            return;
        }
    }
}

/// The disk may have been slow for a moment, so the rest is assumed to be written twice as fast.
fn is_hopeless(elapsed: Duration, done_bytes: u64, all_bytes: u64) -> bool {
    let left = LAST_SNAPSHOT_WAIT.saturating_sub(elapsed);
    let possible_bytes = done_bytes as f64 * 2.0 * left.div_duration_f64(elapsed);
    left.is_zero() || possible_bytes < all_bytes.saturating_sub(done_bytes) as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_is_given_up_as_soon_as_it_is_clearly_too_slow() {
        let after = |seconds, done_bytes| is_hopeless(Duration::from_secs(seconds), done_bytes, 900);
        assert_eq!([after(5, 0), after(5, 99), after(5, 100)], [true, true, false]);
        assert_eq!([after(20, 599), after(20, 600), after(25, 950)], [true, false, true]);
    }
}
