//! The thread that writes, reads and receives snapshots, and reads earlier entries of the log, so that
//! neither the main loop nor the syncs of the log wait for that work.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, Sender, TryRecvError};

use quorate_replica::transfer::snapshot_worker::{BlockSource, SnapshotWorker, Worked};
use quorate_replica::transfer::{SnapshotJob, SnapshotNews};
use quorate_storage::{Disk, DiskError, LogReader};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::server::Server;
use crate::system_memory::{SystemMemory, resident_bytes};

/// The `nice` value of the thread. Next to a busy main loop it gets about a third of a CPU. With less,
/// snapshots would take so long that writes would copy most of the state meanwhile (copy-on-write).
#[cfg(target_os = "linux")]
const NICENESS: i32 = 5;

/// Loading a snapshot needs at most this many bytes of memory for each byte of the file. Large sorted sets,
/// and short keys with a TTL, come closest to this limit.
const STATE_PER_SNAPSHOT_BYTE: u64 = 3;

/// A restart to free memory is worthwhile only if it frees more than this fraction (1/n) of the memory that
/// is left.
const OWN_PART: u64 = 16;

/// How many blocks may be encoded before they are written, in a snapshot that hurries.
const BLOCKS_AHEAD: usize = 8;

/// Why the thread has ended.
#[derive(Debug)]
pub(crate) enum Stop {
    /// The disk failed; the text says how.
    DiskFailed(String),
    /// A received snapshot does not fit into memory beside the current state ([`Worked::MustRestart`]).
    LacksRoom,
}

/// The main loop's handle of the thread. The replica has at most one unfinished job for each server of the
/// group, so the queues stay short. The end of the process does not wait for this thread: an unfinished
/// snapshot is ignored at the next start.
#[derive(Debug)]
pub(crate) struct SnapshotThread {
    jobs: Sender<SnapshotJob>,
    /// The results of the jobs. Nothing follows an error.
    pub(crate) news: UnboundedReceiver<Result<SnapshotNews, Stop>>,
}

impl SnapshotThread {
    /// Starts the thread. It stores in `written` how many bytes of the current snapshot are written.
    pub(crate) fn start(server: &Server, disk: Arc<dyn Disk>, log: LogReader) -> std::io::Result<Self> {
        let (directory, written) = (server.config.data.clone(), Arc::clone(&server.replica.snapshot_written));
        // A server that joins has no old state, so a restart would gain nothing.
        let at_start = server.process.resident_at_start;
        let worker = SnapshotWorker::new(disk, log).with_room(move |bytes| {
            let (own, needed) =
                (resident_bytes().saturating_sub(at_start), bytes.saturating_mul(STATE_PER_SNAPSHOT_BYTE));
            SystemMemory::read().left_bytes().is_none_or(|left| needed <= left || own <= left / OWN_PART)
        });
        let worker = worker.with_encoding_ahead(encode_ahead);
        let (jobs, queue) = mpsc::channel();
        let (report, news) = unbounded_channel();
        let work = move || {
            yield_to_others();
            if let Err(error) = serve(worker, &queue, &report, &written) {
                let text = format!("the data directory {}: {error}", directory.display());
                // If the main loop is gone, the process is ending.
                let _ = report.send(Err(Stop::DiskFailed(text)));
            }
        };
        std::thread::Builder::new().name("snapshots".to_owned()).spawn(work)?;
        Ok(Self { jobs, news })
    }

    /// Queues a job. If the thread has failed, the main loop is about to end the process.
    pub(crate) fn submit(&self, job: SnapshotJob) {
        let _ = self.jobs.send(job);
    }
}

/// Lowers the priority of this thread, so that clients do not wait for a snapshot. Only Linux has priorities
/// for single threads.
fn yield_to_others() {
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::process::setpriority_process(None, NICENESS) {
        tracing::debug!("the priority of the snapshot thread stays normal: {error}");
    }
}

/// Encodes the blocks on a thread of their own, which ends when the result is dropped.
fn encode_ahead(blocks: BlockSource) -> BlockSource {
    let (give, given) = mpsc::channel::<BlockSource>();
    let (send, encoded) = mpsc::sync_channel(BLOCKS_AHEAD);
    // The end is a message of its own, so that a thread that fails cannot shorten the snapshot.
    let encode =
        move || given.into_iter().flatten().map(Some).chain([None]).try_for_each(|block| send.send(block));
    if std::thread::Builder::new().name("encoder".to_owned()).spawn(encode).is_err() {
        return blocks;
    }
    give.send(blocks).expect("the thread waits for the blocks");
    Box::new(std::iter::from_fn(move || encoded.recv().expect("the thread sends the end")).fuse())
}

fn serve(
    mut worker: SnapshotWorker,
    queue: &Receiver<SnapshotJob>,
    report: &UnboundedSender<Result<SnapshotNews, Stop>>,
    written: &AtomicU64,
) -> Result<(), DiskError> {
    let mut is_idle = true;
    loop {
        let job = match is_idle {
            true => queue.recv().map_err(|_| TryRecvError::Disconnected),
            false => queue.try_recv(),
        };
        match job {
            Ok(job) => worker.push(job),
            Err(TryRecvError::Empty) => {}
            Err(TryRecvError::Disconnected) => return Ok(()),
        }
        let worked = worker.work()?;
        written.store(worker.written_bytes(), Ordering::Relaxed);
        is_idle = match worked {
            Worked::Idle => true,
            Worked::More => false,
            Worked::Done(news) => {
                let _ = report.send(Ok(news));
                false
            }
            Worked::MustRestart => {
                let _ = report.send(Err(Stop::LacksRoom));
                return Ok(());
            }
        };
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn numbered(count: usize) -> impl Iterator<Item = Bytes> {
        (0..count).map(|number| Bytes::from(number.to_string()))
    }

    #[test]
    fn blocks_that_are_encoded_ahead_all_arrive_in_order() {
        for count in [0, 1, 10 * BLOCKS_AHEAD] {
            assert!(encode_ahead(Box::new(numbered(count))).eq(numbered(count)), "{count} blocks");
        }
    }

    #[test]
    #[should_panic = "the thread sends the end"]
    fn an_encoder_that_fails_does_not_look_like_the_end_of_the_snapshot() {
        let failing = numbered(3).chain(std::iter::from_fn(|| panic!("the encoder fails")));
        encode_ahead(Box::new(failing)).for_each(drop);
    }
}
