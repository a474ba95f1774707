//! Loads the state from a snapshot on several threads. One thread reads and verifies blocks, and the other
//! threads build key tables from the keys in those blocks.

use std::num::NonZero;
use std::ops::Range;
use std::sync::Mutex;
use std::sync::mpsc::{Receiver, Sender, SyncSender, channel, sync_channel};
use std::thread::{self, ScopedJoinHandle, available_parallelism};

use quorate_replica::Machine;
use quorate_replica::machine::snapshot::{Keys, LoadWorker, SnapshotParser};
use quorate_replica::transfer::snapshot_worker::{self, RestoreError};
use quorate_storage::SnapshotReader;

/// The most threads that load keys. More would only wait for the reading thread.
const WORKERS_MAX: usize = 8;
/// The most blocks that may wait for a thread. Waiting blocks use memory besides the state.
const BLOCKS_WAITING_MAX: usize = 4;

/// A verified block of the snapshot, and the offsets of its keys.
struct Piece {
    buffer: Vec<u8>,
    content: Range<usize>,
    keys: Keys,
}

/// Loads the state from the beginning of a snapshot.
pub(crate) fn load(reader: &mut SnapshotReader<'_>) -> Result<Box<Machine>, RestoreError> {
    let workers = available_parallelism().map_or(1, NonZero::get).min(WORKERS_MAX);
    let mut parser = SnapshotParser::new(reader.cluster(), reader.position());
    let (pieces, given) = sync_channel(BLOCKS_WAITING_MAX);
    let (used, buffers) = channel();
    let given = Mutex::new(given);
    let workers = thread::scope(|scope| {
        let threads = (0..workers).map(|_| scope.spawn(|| fill(&given, &used))).collect();
        let read = read(reader, &mut parser, &pieces, &buffers);
        // Closing the channel ends the threads.
        drop(pieces);
        let workers = join(threads);
        read.map(|()| workers)
    })?;
    snapshot_worker::finish(reader, parser, workers)
}

fn join<T>(threads: Vec<ScopedJoinHandle<'_, T>>) -> Vec<T> {
    // A panic of a thread has ended the process.
    threads.into_iter().map(|thread| thread.join().expect("a thread ends with an answer")).collect()
}

/// Loads one block after the other, and sends each buffer back through `used`.
fn fill(given: &Mutex<Receiver<Piece>>, used: &Sender<Vec<u8>>) -> LoadWorker {
    let mut worker = LoadWorker::default();
    loop {
        let next = given.lock().expect("no thread panics while it holds the lock").recv();
        let Ok(Piece { buffer, content, keys }) = next else { return worker };
        worker.load(&keys, &buffer[content]);
        // The reader may have finished already.
        let _ = used.send(buffer);
    }
}

/// Reads all blocks, and passes each to the next free thread.
fn read(
    reader: &mut SnapshotReader<'_>,
    parser: &mut SnapshotParser,
    pieces: &SyncSender<Piece>,
    buffers: &Receiver<Vec<u8>>,
) -> Result<(), RestoreError> {
    loop {
        let mut buffer = buffers.try_recv().unwrap_or_default();
        let Some(content) = reader.block_into(&mut buffer)? else { return Ok(()) };
        let keys =
            parser.block(&buffer[content.clone()]).map_err(|error| RestoreError::content(reader, error))?;
        pieces.send(Piece { buffer, content, keys }).expect("the threads run until the reader ends");
        reader.evict_loaded();
    }
}
