//! The thread that writes and syncs the log, so that the main loop never waits for the disk.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use quorate_basis::file_disk::files_left;
use quorate_raft::WriteId;
use quorate_replica::disk_queue::DiskQueue;
use quorate_replica::replica::{Compaction, DiskSpace, DiskWrite};
use quorate_replica::wire::PeerEnvelope;
use quorate_storage::{
    Disk, DiskError, Identity, KnownBoots, QuarantinedWrites, Wal, WriteError, identity, reinit,
};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::figures::disk_watch::DiskWatch;
use crate::server::Server;

/// Idle time after which the log is marked as synced. Later damage can then be distinguished from an
/// unfinished write.
const MARK_AFTER: Duration = Duration::from_millis(10);
/// Idle time after which the next segment, that is, the next file of the log, is prepared. Preparing fills
/// the file with zeros, and no write should wait for that.
const PREPARE_AFTER: Duration = Duration::from_millis(300);

/// Time between two checks of the free space while nothing is written.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Time between two checks of the free space while the log is written. A check takes a twentieth of the time
/// of a sync.
const LOOK_AFTER: Duration = Duration::from_millis(5);
/// The free space is reported again after this time.
const TELL_AFTER: Duration = Duration::from_millis(50);
/// The free space is reported at once if it has shrunk by more than this fraction (1/n).
const TELL_PART: u64 = 32;
/// Time between two attempts to write to a full disk.
const TRY_AGAIN_AFTER: Duration = Duration::from_millis(200);

const _: () = assert!(TRY_AGAIN_AFTER.as_millis() < LOOK_EVERY.as_millis());
const _: () = assert!(MARK_AFTER.as_millis() < PREPARE_AFTER.as_millis());

/// Work for the disk, done in this order. The log is compacted after the writes that were queued before.
pub(crate) enum DiskJob {
    Write(DiskWrite),
    StoreIdentity(Identity),
    StoreBoots(KnownBoots),
    StoreHeld(QuarantinedWrites),
    BeginAnew(Identity),
    Compact(Compaction),
}

/// A report of the disk thread to the main loop.
#[derive(Debug)]
pub(crate) enum Done {
    /// This write and all before it are synced.
    Persisted {
        write: WriteId,
        /// Messages that had to wait for this sync, in order.
        send_after: Vec<PeerEnvelope>,
    },
    IdentityStored,
    BootsStored,
    HeldStored,
    /// The data directory is marked for reinitialization.
    MustReinitialize,
    /// The free space.
    Looked(DiskSpace),
    /// The disk failed; the text says how. Writes that were not reported as persisted may be lost.
    Failed(String),
}

/// The main loop's handle of the thread.
///
/// The queues have no limit of their own, because the replica limits the bytes that it writes ahead of the
/// disk. A follower is sent only a limited number of bytes in advance. A leader, which can commit without its
/// own disk, stops proposing when its disk is too far behind the others.
#[derive(Debug)]
pub(crate) struct DiskThread {
    jobs: Option<Sender<DiskJob>>,
    pub(crate) done: UnboundedReceiver<Done>,
    thread: Option<JoinHandle<()>>,
}

impl DiskThread {
    pub(crate) fn start(server: &Server, disk: Arc<dyn Disk>, wal: Wal) -> std::io::Result<Self> {
        let (jobs, waiting) = mpsc::channel();
        let (report, done) = unbounded_channel();
        let queue = DiskQueue::default();
        let mut writer = Writer {
            directory: server.config.data.clone(),
            disk,
            wal,
            watch: Arc::clone(&server.figures.disk),
            jobs: waiting,
            report,
            queue,
            identity: None,
            boots: None,
            held: None,
            reinit: None,
            told: None,
            looked: None,
            counted_files: Instant::now(),
        };
        let thread = std::thread::Builder::new().name("disk".to_owned()).spawn(move || writer.run())?;
        Ok(Self { jobs: Some(jobs), done, thread: Some(thread) })
    }

    /// Queues a job. If the thread has failed, the main loop is about to end the process.
    pub(crate) fn submit(&self, job: DiskJob) {
        let jobs = self.jobs.as_ref().expect("the queue is open until the end");
        let _ = jobs.send(job);
    }

    /// Waits until everything in the queue is synced. This blocks, so it is only for the end of the process.
    /// The error says how the disk has failed.
    pub(crate) fn finish(&mut self) -> Result<(), String> {
        self.jobs = None;
        if let Some(thread) = self.thread.take() {
            // A panic of the thread has ended the process already.
            let _ = thread.join();
        }
        while let Ok(done) = self.done.try_recv() {
            if let Done::Failed(why) = done {
                return Err(why);
            }
        }
        Ok(())
    }

    /// Like [`Self::finish`], for a caller that must be able to stop waiting.
    pub(crate) async fn finished(&mut self) -> Result<(), String> {
        self.jobs = None;
        while let Some(done) = self.done.recv().await {
            if let Done::Failed(why) = done {
                return Err(why);
            }
        }
        Ok(())
    }
}

struct Writer {
    directory: PathBuf,
    disk: Arc<dyn Disk>,
    wal: Wal,
    watch: Arc<DiskWatch>,
    jobs: Receiver<DiskJob>,
    report: UnboundedSender<Done>,
    queue: DiskQueue,
    /// The identity, if it could not be stored yet because the disk is full.
    identity: Option<Identity>,
    /// The known starts (boots) of the other servers, if they could not be stored yet.
    boots: Option<KnownBoots>,
    /// The quarantined writes, if they could not be stored yet.
    held: Option<QuarantinedWrites>,
    /// The request to reinitialize the data directory, if it could not be stored yet.
    reinit: Option<Identity>,
    /// The free space that was reported last, and when.
    told: Option<(u64, Instant)>,
    /// When the free space was last checked.
    looked: Option<Instant>,
    /// When the number of files that can still be created was last checked.
    counted_files: Instant,
}

#[derive(Debug, thiserror::Error)]
enum DiskFailure {
    #[error(transparent)]
    Write(#[from] WriteError),
    #[error(transparent)]
    Disk(#[from] DiskError),
}

impl Writer {
    fn run(&mut self) {
        if let Err(failure) = self.serve() {
            let text = format!("the data directory {}: {failure}", self.directory.display());
            // If the main loop is gone, the process is ending.
            let _ = self.report.send(Done::Failed(text));
        }
    }

    fn serve(&mut self) -> Result<(), DiskFailure> {
        self.look();
        while self.wait()? {
            self.execute()?;
            if self.looked.is_none_or(|at| at.elapsed() >= LOOK_AFTER) || self.told.is_none() {
                self.look();
            }
        }
        // Writes that found no room were never acknowledged.
        Ok(self.wal.mark_synced()?)
    }

    /// Waits for jobs, and prepares the log for later writes meanwhile. Returns false when the server ends.
    fn wait(&mut self) -> Result<bool, DiskFailure> {
        if self.is_held() {
            return self.wait_for(TRY_AGAIN_AFTER, |_| Ok(true));
        }
        let prepare = |writer: &mut Self| {
            ignore_full(writer.wal.prepare_next())?;
            loop {
                match writer.jobs.recv_timeout(LOOK_EVERY) {
                    Ok(job) => return Ok(writer.take(job)),
                    Err(RecvTimeoutError::Disconnected) => return Ok(false),
                    Err(RecvTimeoutError::Timeout) => writer.look(),
                }
            }
        };
        self.wait_for(MARK_AFTER, |writer| {
            writer.wal.mark_synced()?;
            writer.wait_for(PREPARE_AFTER, prepare)
        })
    }

    /// Waits for a job, and calls `otherwise` if none arrives in time.
    fn wait_for(
        &mut self,
        patience: Duration,
        otherwise: impl FnOnce(&mut Self) -> Result<bool, DiskFailure>,
    ) -> Result<bool, DiskFailure> {
        match self.jobs.recv_timeout(patience) {
            Ok(job) => Ok(self.take(job)),
            Err(RecvTimeoutError::Disconnected) => Ok(false),
            Err(RecvTimeoutError::Timeout) => otherwise(self),
        }
    }

    /// Takes this job and all jobs that are waiting. Always returns true.
    fn take(&mut self, first: DiskJob) -> bool {
        let mut next = Some(first);
        while let Some(job) = next {
            match job {
                DiskJob::Write(write) => self.queue.push(write),
                DiskJob::StoreIdentity(identity) => self.identity = Some(identity),
                DiskJob::BeginAnew(identity) => self.reinit = Some(identity),
                DiskJob::StoreBoots(boots) => self.boots = Some(boots),
                DiskJob::StoreHeld(held) => self.held = Some(held),
                DiskJob::Compact(compaction) => self.queue.compact_later(compaction),
            }
            next = self.jobs.try_recv().ok();
        }
        true
    }

    /// Whether something could not be written because the disk is full.
    fn is_held(&self) -> bool {
        self.queue.no_room().is_some()
            || [self.identity.is_some(), self.boots.is_some(), self.held.is_some(), self.reinit.is_some()]
                .contains(&true)
    }

    /// Does the jobs that were taken, with one sync for all writes. If the disk is full, the rest is tried
    /// again later.
    fn execute(&mut self) -> Result<(), DiskFailure> {
        let held_before = self.queue.no_room();
        let mut appended = self.queue.append(&mut self.wal)?;
        // Writes that arrive meanwhile share the sync.
        while self.queue.no_room().is_none()
            && let Ok(job) = self.jobs.try_recv()
        {
            self.take(job);
            appended.extend(self.queue.append(&mut self.wal)?);
        }
        if let Some(write) = appended.last().map(|write| write.write) {
            self.watch.measure(|| self.wal.sync())?;
            let send_after = appended.into_iter().flat_map(|write| write.send_after).collect();
            let _ = self.report.send(Done::Persisted { write, send_after });
            // A log that is never idle prepares its next segment in small steps, so that no write waits for
            // all of it.
            ignore_full(self.wal.prepare_step())?;
        }
        let (disk, report) = (&*self.disk, &self.report);
        store(&mut self.identity, report, Done::IdentityStored, |identity| identity::store(disk, identity))?;
        store(&mut self.boots, report, Done::BootsStored, |boots| boots.store(disk))?;
        store(&mut self.held, report, Done::HeldStored, |held| held.store(disk))?;
        store(&mut self.reinit, report, Done::MustReinitialize, |identity| reinit::request(disk, identity))?;
        self.queue.compact(&mut self.wal)?;
        if self.queue.no_room().is_some() != held_before.is_some() {
            // The disk has become full, or has room again: report the free space at the next check.
            self.told = None;
        }
        Ok(())
    }

    /// Checks the free space. Reports it if it has shrunk enough, or if `TELL_AFTER` has passed.
    fn look(&mut self) {
        self.looked = Some(Instant::now());
        // Only the diagnosis needs this figure, and it costs more than the free space, because the kernel
        // must look up the path.
        if self.told.is_none() || self.counted_files.elapsed() >= LOOK_EVERY {
            self.counted_files = Instant::now();
            self.watch.note_files_left(files_left(&self.directory));
        }
        // If the file system cannot tell, a write will show whether there is room.
        let Ok(free_bytes) = self.disk.free_bytes() else { return };
        let is_news =
            |(told, at): (u64, Instant)| free_bytes < told - told / TELL_PART || at.elapsed() >= TELL_AFTER;
        if self.told.is_none_or(is_news) {
            self.tell(free_bytes);
        }
    }

    fn tell(&mut self, free_bytes: u64) {
        self.told = Some((free_bytes, Instant::now()));
        let (held_bytes, is_held) = (self.queue.held_bytes(), self.queue.no_room().is_some());
        let _ = self.report.send(Done::Looked(DiskSpace { free_bytes, held_bytes, is_held }));
    }
}

/// Stores a pending value, and reports it. If the disk is full, the value stays pending.
fn store<T>(
    pending: &mut Option<T>,
    report: &UnboundedSender<Done>,
    done: Done,
    store: impl FnOnce(&T) -> Result<(), DiskError>,
) -> Result<(), DiskFailure> {
    let Some(value) = pending else { return Ok(()) };
    match store(value) {
        Ok(()) => {
            *pending = None;
            let _ = report.send(done);
            Ok(())
        }
        Err(error) if error.is_full() => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Ignores a full disk while a segment is prepared, because no write needs that segment yet.
fn ignore_full(prepared: Result<(), WriteError>) -> Result<(), WriteError> {
    match prepared {
        Err(WriteError::Full { .. }) => Ok(()),
        other => other,
    }
}
