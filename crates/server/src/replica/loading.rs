//! Reads the data directory on its own thread, while the client port is already open.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::Context as _;
use quorate_basis::file_disk::FileDisk;
use quorate_basis::progress::Progress;
use quorate_replica::Machine;
use quorate_storage::{
    DataDirectory, DirectoryConfig, Incarnation, Outcome, SEGMENT_BYTES_DEFAULT, SnapshotReader,
};
use tokio::sync::oneshot;
use tracing::{info, warn};

use crate::config::ServeConfig;
use crate::replica::load_workers;

/// The log consists of at least this number of files (segments) when it reaches its maximum size.
const SEGMENTS_PER_LOG: u64 = 8;

/// How much of the data directory has been read. The loading thread writes this, and the main thread reads
/// it.
#[derive(Debug)]
pub(crate) struct LoadProgress {
    begun: Instant,
    begun_at: SystemTime,
    done: AtomicU64,
    total: AtomicU64,
}

impl LoadProgress {
    pub(crate) fn begin() -> Self {
        let (done, total) = (AtomicU64::new(0), AtomicU64::new(0));
        Self { begun: Instant::now(), begun_at: SystemTime::now(), done, total }
    }

    fn at(&self, done: u64, total: u64) {
        self.done.store(done, Ordering::Relaxed);
        self.total.store(total, Ordering::Relaxed);
    }

    /// Bytes that have been read.
    pub(crate) fn done(&self) -> u64 {
        self.done.load(Ordering::Relaxed)
    }

    /// The total bytes to read; 0 until that number is known.
    pub(crate) fn total(&self) -> u64 {
        self.total.load(Ordering::Relaxed)
    }

    /// Whole percents. 100 means that everything was read.
    pub(crate) fn percent(&self) -> u64 {
        self.done().saturating_mul(100).checked_div(self.total()).unwrap_or(0).min(100)
    }

    /// When reading began, in seconds since 1970.
    pub(crate) fn begun_s(&self) -> u64 {
        self.begun_at.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
    }

    /// The estimated remaining time.
    pub(crate) fn left(&self) -> Duration {
        let left = self.total().saturating_sub(self.done());
        let nanos = self.begun.elapsed().as_nanos().saturating_mul(u128::from(left));
        let nanos = nanos.checked_div(u128::from(self.done())).unwrap_or(0);
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }
}

/// A data directory, and the state that was read from it.
pub(crate) struct Loaded {
    pub(crate) disk: Arc<FileDisk>,
    pub(crate) directory: DataDirectory,
    /// The state from its snapshot, if there is one.
    pub(crate) machine: Option<Box<Machine>>,
}

/// Loads the data directory.
///
/// If the future is dropped, the thread continues. That is safe only because the process ends then: the
/// server has acknowledged nothing yet, so it is like any other crash.
pub(crate) async fn load(config: &ServeConfig, at: Arc<LoadProgress>) -> anyhow::Result<Box<Loaded>> {
    let (report, loaded) = oneshot::channel();
    let config = config.clone();
    let work = move || {
        // If the receiver is gone, the process is ending.
        let _ = report.send(read(&config, &at));
    };
    std::thread::Builder::new().name("loading".to_owned()).spawn(work).context("the loading thread")?;
    // Only a panic drops the sender, and that ends the process.
    loaded.await.context("the loading thread")?
}

fn read(config: &ServeConfig, at: &LoadProgress) -> anyhow::Result<Box<Loaded>> {
    let name = || format!("the data directory {}", config.data.display());
    let disk = Arc::new(FileDisk::open(&config.data).with_context(name)?);
    let directory_config = DirectoryConfig {
        node: config.id,
        fresh_incarnation: Incarnation(getrandom::u64().context("no random numbers")?),
        segment_bytes: segment_bytes(config.log_max()),
        memory_bytes: config.log_in_memory(),
    };
    let mut progress = Progress::new(format!("reading {}", name()), &|line| info!("{line}"));
    let mut machine = None;
    let mut load = |reader: &mut SnapshotReader<'_>| {
        machine = Some(load_workers::load(reader)?);
        Ok(())
    };
    let directory =
        DataDirectory::open_loading(disk.clone(), &directory_config, &mut load, &mut |done, total| {
            at.at(done, total);
            progress.at(done, total);
        })
        .with_context(name)?;
    drop(progress);
    describe(&directory, &config.data);
    Ok(Box::new(Loaded { disk, directory, machine }))
}

/// The size of a segment. Segments are deleted whole, and one segment is always prepared in advance, so a
/// segment must be a small fraction of the log.
fn segment_bytes(log_bytes_max: u64) -> u64 {
    (log_bytes_max / SEGMENTS_PER_LOG).min(SEGMENT_BYTES_DEFAULT)
}

/// Logs what was found.
fn describe(directory: &DataDirectory, data: &Path) {
    match directory.wal.outcome() {
        Outcome::Clean => {}
        Outcome::Torn(cut) => info!(
            "the log ended in an unfinished write at {}, which was never acknowledged; removed it from index {} on",
            cut.at, cut.index
        ),
    }
    if let Some(file) = directory.wal.dropped() {
        warn!(
            "{file} was damaged. Nothing is lost: the snapshot covers it, so the log before the snapshot was \
             deleted. Check the disk"
        );
    }
    let (snapshot, last) = (directory.restored.snapshot, directory.wal.last());
    let behind = last.index.distance_from(snapshot.index);
    info!(
        "the data folder {}: {}, {} entries, {behind} of them after it, last {}",
        data.display(),
        if snapshot.index.0 == 0 { "no snapshot".to_owned() } else { format!("a snapshot at {snapshot}") },
        last.index.distance_from(directory.restored.start().index),
        last
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_percentage_is_of_what_there_is() {
        let progress = LoadProgress::begin();
        assert_eq!((progress.percent(), progress.left()), (0, Duration::ZERO));
        progress.at(999, 1_000);
        assert_eq!((progress.percent(), progress.done(), progress.total()), (99, 999, 1_000));
        progress.at(1_000, 1_000);
        assert_eq!((progress.percent(), progress.left()), (100, Duration::ZERO));
    }
}
