//! Executes [`SnapshotJob`]s on the files of a data directory. Each call of [`SnapshotWorker::work`] does a
//! small part, so other servers do not wait while a large snapshot is written. The caller provides the
//! thread.

mod backups;
mod loading;
mod reading;
mod scrubbing;

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use quorate_raft::Position;
use quorate_storage::snapshot::{BLOCK_BYTES_MAX, is_possible};
use quorate_storage::{
    ClusterId, Disk, DiskError, LogReader, SnapshotError, SnapshotFile, SnapshotReader, SnapshotReceiver,
    SnapshotWriter, StateError,
};

use crate::machine::Machine;
use crate::machine::snapshot::{Blocks, LoadError, LoadWorker, MachineSnapshot, SnapshotParser};
use crate::status::LogDamage;
use crate::transfer::jobs::{SnapshotJob, SnapshotNews};
use backups::OpenBackups;
use loading::Loading;
use reading::{PieceRequest, SnapshotReading};
use scrubbing::Scrubber;

/// Why a state could not be loaded from a snapshot.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The file is damaged or cannot be read.
    #[error(transparent)]
    File(#[from] SnapshotError),
    /// The file is intact, but its content is not a valid state.
    #[error("{name}: {error}; keep the data directory for examination, and do not start a server on it")]
    Content {
        /// The name of the file.
        name: String,
        /// The problem with its content.
        error: LoadError,
    },
}

impl From<RestoreError> for StateError {
    fn from(error: RestoreError) -> Self {
        match error {
            RestoreError::File(error) => Self::File(error),
            content @ RestoreError::Content { .. } => Self::Content(Box::new(content)),
        }
    }
}

impl RestoreError {
    /// The content of the file is not a valid state.
    pub fn content(reader: &SnapshotReader<'_>, error: LoadError) -> Self {
        Self::Content { name: reader.name().to_owned(), error }
    }
}

/// Loads the state of a snapshot.
///
/// # Errors
/// If the file is damaged or contains no valid state.
pub fn load(file: &SnapshotFile) -> Result<Box<Machine>, RestoreError> {
    restore(&mut file.reader())
}

/// Loads the state of a snapshot on the current thread, from a reader at the beginning of the file. The
/// server does the same on several threads, with [`SnapshotParser`] and [`LoadWorker`].
///
/// # Errors
/// If the file is damaged or contains no valid state.
pub fn restore(reader: &mut SnapshotReader<'_>) -> Result<Box<Machine>, RestoreError> {
    let mut worker = LoadWorker::default();
    let mut parser = SnapshotParser::new(reader.cluster(), reader.position());
    let mut block = Vec::new();
    while let Some(content) = reader.block_into(&mut block)? {
        let content = &block[content];
        let keys = parser.block(content).map_err(|error| RestoreError::content(reader, error))?;
        worker.load(&keys, content);
    }
    finish(reader, parser, vec![worker])
}

/// Assembles the state after everything was read. Compares its digest with the one at the end of the file.
///
/// # Errors
/// If the digest is wrong.
pub fn finish(
    reader: &SnapshotReader<'_>,
    parser: SnapshotParser,
    workers: Vec<LoadWorker>,
) -> Result<Box<Machine>, RestoreError> {
    verified(parser.finish(workers), reader.digest()).map_err(|error| RestoreError::content(reader, error))
}

fn verified(machine: Result<Machine, LoadError>, recorded: Option<u64>) -> Result<Box<Machine>, LoadError> {
    let machine = machine?;
    let computed = machine.digest();
    if recorded != Some(computed) {
        return Err(LoadError::OtherDigest { recorded: recorded.unwrap_or_default(), computed });
    }
    Ok(Box::new(machine))
}

/// A snapshot that is being received.
struct Receiving {
    receiver: SnapshotReceiver,
    /// `None` until a piece has told the size of the snapshot, or if its state does not fit into memory.
    loading: Option<Loading>,
    knows_size: bool,
}

/// A snapshot that is being written.
struct Writing {
    writer: SnapshotWriter,
    blocks: BlockSource,
    position: Position,
    digest: u64,
}

/// The result of [`SnapshotWorker::work`].
#[derive(Debug)]
pub enum Worked {
    /// There is no work.
    Idle,
    /// There is more work.
    More,
    /// A job is finished. There may be more.
    Done(SnapshotNews),
    /// A snapshot from another server is verified and stored, but its state would not fit into memory beside
    /// the current state. The process must restart, and then loads the snapshot. To the cluster, this looks
    /// like a crash before the snapshot was installed.
    MustRestart,
}

/// Says whether there is memory for the state of a snapshot of this many bytes.
type HasRoom = Box<dyn Fn(u64) -> bool + Send>;

/// The blocks of a snapshot that are not yet written.
pub type BlockSource = Box<dyn Iterator<Item = Bytes> + Send>;

/// Writes, receives and reads the snapshot files of one data directory, and reads its log, a small part per
/// call.
pub struct SnapshotWorker {
    disk: Arc<dyn Disk>,
    log: LogReader,
    jobs: VecDeque<SnapshotJob>,
    writing: Option<Writing>,
    receiving: Option<Receiving>,
    reading: SnapshotReading,
    backups: OpenBackups,
    scrubber: Scrubber,
    has_room: HasRoom,
    encode_ahead: fn(BlockSource) -> BlockSource,
    block_bytes: usize,
}

impl SnapshotWorker {
    /// Works in the data directory on this disk.
    pub fn new(disk: Arc<dyn Disk>, log: LogReader) -> Self {
        Self {
            disk,
            log,
            jobs: VecDeque::new(),
            writing: None,
            receiving: None,
            reading: SnapshotReading::default(),
            backups: OpenBackups::default(),
            scrubber: Scrubber::default(),
            has_room: Box::new(|_| true),
            encode_ahead: |blocks| blocks,
            block_bytes: BLOCK_BYTES_MAX,
        }
    }

    /// Writes smaller blocks, so that even the small values of a simulation span many blocks.
    #[must_use]
    pub fn with_block_bytes(self, block_bytes: usize) -> Self {
        Self { block_bytes: block_bytes.clamp(1, BLOCK_BYTES_MAX), ..self }
    }

    /// Sets the function that decides whether a snapshot of a given size from another server fits into
    /// memory. If it does not fit, the result is [`Worked::MustRestart`].
    #[must_use]
    pub fn with_room(self, has_room: impl Fn(u64) -> bool + Send + 'static) -> Self {
        Self { has_room: Box::new(has_room), ..self }
    }

    /// Sets the function that moves the encoding to another thread after [`SnapshotJob::Hurry`].
    #[must_use]
    pub fn with_encoding_ahead(self, encode_ahead: fn(BlockSource) -> BlockSource) -> Self {
        Self { encode_ahead, ..self }
    }

    /// Adds a job. Jobs are done in order, except that writing and loading wait while there are other jobs.
    pub fn push(&mut self, job: SnapshotJob) {
        self.jobs.push_back(job);
    }

    /// Bytes of the current snapshot that are written; 0 if none is being written.
    pub fn written_bytes(&self) -> u64 {
        self.writing.as_ref().map_or(0, |writing| writing.writer.bytes())
    }

    /// Does a part of the work: writes, verifies or loads one block, or does another job completely.
    ///
    /// # Errors
    /// If the disk fails. Its content is unknown then, and the process must end. A full disk is not an error.
    pub fn work(&mut self) -> Result<Worked, DiskError> {
        match self.jobs.pop_front() {
            Some(SnapshotJob::Forget(machine)) => {
                drop(machine);
                Ok(Worked::More)
            }
            Some(SnapshotJob::Free(databases)) => {
                drop(databases);
                Ok(Worked::More)
            }
            Some(SnapshotJob::Take(snapshot)) => self.begin(*snapshot),
            Some(SnapshotJob::Hurry) => {
                if let Some(mut writing) = self.writing.take() {
                    writing.writer.hurry();
                    self.writing = Some(Writing { blocks: (self.encode_ahead)(writing.blocks), ..writing });
                }
                Ok(Worked::More)
            }
            Some(SnapshotJob::Receive { cluster, last }) => self.receive(cluster, last),
            Some(SnapshotJob::Store { last, offset, total, bytes }) => {
                self.store(last, offset, total, &bytes)
            }
            Some(SnapshotJob::Read { to, cluster, last, offset, length }) => {
                let request = PieceRequest { to, cluster, last, offset, length };
                self.reading.ask(&*self.disk, request)
            }
            Some(SnapshotJob::ReadLog { load, archiver }) => {
                let read = self.log.read(load.first.index, load.last, load.bytes_max);
                let entries = read.map_err(|error| LogDamage { file: error.file(), why: error.to_string() });
                Ok(Worked::Done(SnapshotNews::LogRead { load, archiver, entries }))
            }
            Some(SnapshotJob::Backup(job)) => {
                let news = self.backups.work(&*self.disk, job)?;
                Ok(news.map_or(Worked::More, |news| Worked::Done(SnapshotNews::Backup(news))))
            }
            Some(SnapshotJob::Scrub(job)) => {
                Ok(Worked::Done(SnapshotNews::Scrubbed(self.scrubber.work(&*self.disk, &self.log, job))))
            }
            Some(SnapshotJob::Close { except }) => {
                self.reading.close(&except);
                Ok(Worked::More)
            }
            Some(SnapshotJob::Abandon { last }) => self.abandon(last),
            None => match self.reading.work()? {
                Worked::Idle if self.writing.is_some() => self.write_block(),
                Worked::Idle => self.load_block(),
                worked @ (Worked::More | Worked::Done(_) | Worked::MustRestart) => Ok(worked),
            },
        }
    }

    fn begin(&mut self, snapshot: MachineSnapshot) -> Result<Worked, DiskError> {
        let (cluster, position, digest) = (snapshot.cluster(), snapshot.position(), snapshot.digest());
        assert!(self.writing.is_none(), "only one snapshot is written at a time");
        let (needed, free) = (snapshot.bytes_min(), self.disk.free_bytes()?);
        if free < needed {
            // An attempt would take the last free space from the log.
            let why = format!(
                "the disk is full: the snapshot needs {needed} bytes, but only {free} are free. Free some space"
            );
            return Ok(Worked::Done(SnapshotNews::NotTaken { position, why }));
        }
        match SnapshotWriter::create(Arc::clone(&self.disk), cluster, position) {
            Ok(writer) => {
                let blocks = Box::new(Blocks::new(snapshot, self.block_bytes));
                self.writing = Some(Writing { writer, blocks, position, digest });
                Ok(Worked::More)
            }
            Err(error) => not_taken(position, error),
        }
    }

    fn write_block(&mut self) -> Result<Worked, DiskError> {
        let Some(mut writing) = self.writing.take() else { return Ok(Worked::Idle) };
        let position = writing.position;
        let written = match writing.blocks.next() {
            Some(block) => match writing.writer.block(&block) {
                Ok(()) => {
                    self.writing = Some(writing);
                    return Ok(Worked::More);
                }
                Err(error) => {
                    writing.writer.abandon()?;
                    Err(error)
                }
            },
            None => writing.writer.finish(writing.digest),
        };
        match written {
            Ok(_) => Ok(Worked::Done(SnapshotNews::Taken(position))),
            Err(error) => not_taken(position, error),
        }
    }

    fn receive(&mut self, cluster: ClusterId, last: Position) -> Result<Worked, DiskError> {
        self.receiving = None;
        if !is_possible(last) {
            let why = "its position is impossible".to_owned();
            return Ok(Worked::Done(SnapshotNews::Failed { last, why }));
        }
        match SnapshotReceiver::open(Arc::clone(&self.disk), cluster, last) {
            Ok(receiver) if receiver.is_complete() => self.complete(receiver, None),
            Ok(receiver) => {
                let bytes = receiver.received();
                self.receiving = Some(Receiving { receiver, loading: None, knows_size: false });
                Ok(Worked::Done(SnapshotNews::Received { last, bytes }))
            }
            Err(error) => failed(last, error),
        }
    }

    fn store(&mut self, last: Position, offset: u64, total: u64, piece: &Bytes) -> Result<Worked, DiskError> {
        let Some(Receiving { mut receiver, mut loading, knows_size }) = self.take_receiving(last) else {
            return Ok(Worked::More);
        };
        if !knows_size && (self.has_room)(total) {
            loading = Some(Loading::begin(&receiver, LoadWorker::default())?);
        }
        match receiver.chunk(offset, piece) {
            Ok(_) if receiver.is_complete() => self.complete(receiver, loading),
            // The first block was rejected twice. The transfer may work later, or from another server.
            Err(error @ SnapshotError::Damaged { .. }) if receiver.received() == 0 => {
                give_up(receiver, error.into())
            }
            // Verified blocks are kept. The rest is requested again.
            Ok(_) | Err(SnapshotError::Damaged { .. }) => {
                let bytes = receiver.received();
                self.receiving = Some(Receiving { receiver, loading, knows_size: true });
                Ok(Worked::Done(SnapshotNews::Received { last, bytes }))
            }
            Err(error) => give_up(receiver, error.into()),
        }
    }

    fn take_receiving(&mut self, last: Position) -> Option<Receiving> {
        self.receiving.take_if(|receiving| receiving.receiver.position() == last)
    }

    fn load_block(&mut self) -> Result<Worked, DiskError> {
        let Some(Receiving { receiver, loading: Some(loading), .. }) = &mut self.receiving else {
            return Ok(Worked::Idle);
        };
        match loading.load_block(receiver) {
            Ok(true) => Ok(Worked::More),
            Ok(false) => Ok(Worked::Idle),
            Err(error) => give_up(self.receiving.take().expect("it was just used").receiver, error),
        }
    }

    fn complete(
        &mut self,
        receiver: SnapshotReceiver,
        loading: Option<Loading>,
    ) -> Result<Worked, DiskError> {
        let last = receiver.position();
        // Load the state before the file gets its final name. Otherwise, the next start would rely on a
        // snapshot that cannot be loaded, and delete the log before it.
        let has_room = loading.is_some() || (self.has_room)(receiver.received());
        sabotage!(restart_for_snapshot(has_room));
        let loading = match loading {
            Some(loading) => loading,
            None if has_room => Loading::begin(&receiver, LoadWorker::default())?,
            None => Loading::begin(&receiver, LoadWorker::without_keys())?,
        };
        let (machine, reader) = match loading.finish(&receiver) {
            Ok(loaded) => loaded,
            Err(error) => return give_up(receiver, error),
        };
        match receiver.finish_after(&reader) {
            Ok(_) if has_room => Ok(Worked::Done(SnapshotNews::Complete { last, machine })),
            Ok(_) => Ok(Worked::MustRestart),
            Err(error) => failed(last, error),
        }
    }

    /// Deletes what was received and loaded of this snapshot.
    fn abandon(&mut self, last: Position) -> Result<Worked, DiskError> {
        if let Some(receiving) = self.take_receiving(last) {
            receiving.receiver.abandon()?;
        }
        Ok(Worked::More)
    }
}

/// Deletes a snapshot from another server, and reports why.
fn give_up(receiver: SnapshotReceiver, error: RestoreError) -> Result<Worked, DiskError> {
    let last = receiver.position();
    let why = match error {
        RestoreError::File(error) => reason(error)?,
        RestoreError::Content { .. } => error.to_string(),
    };
    receiver.abandon()?;
    Ok(Worked::Done(SnapshotNews::Failed { last, why }))
}

/// Reports that a snapshot could not be written because the disk is full. Any other disk error stops the
/// server.
fn not_taken(position: Position, error: SnapshotError) -> Result<Worked, DiskError> {
    let why = reason(error)?;
    Ok(Worked::Done(SnapshotNews::NotTaken { position, why }))
}

/// Reports that a snapshot from another server is invalid, or does not fit on the disk. Any other disk error
/// stops the server.
fn failed(last: Position, error: SnapshotError) -> Result<Worked, DiskError> {
    let why = reason(error)?;
    Ok(Worked::Done(SnapshotNews::Failed { last, why }))
}

/// The text of an error after which the process can continue.
fn reason(error: SnapshotError) -> Result<String, DiskError> {
    let why = error.to_string();
    if let SnapshotError::Disk(error) = error
        && !error.is_full()
    {
        return Err(error);
    }
    Ok(why)
}

impl std::fmt::Debug for SnapshotWorker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SnapshotWorker").field("jobs", &self.jobs.len()).finish_non_exhaustive()
    }
}
