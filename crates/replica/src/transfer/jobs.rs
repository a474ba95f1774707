//! Work on snapshot files and reads of the log, and their results. Plain data.

use bytes::Bytes;
use quorate_keyspace::keyspace::Discarded;
use quorate_raft::{Entry, Index, Load, NodeId, Position};
use quorate_storage::ClusterId;

use crate::machine::Machine;
use crate::machine::snapshot::MachineSnapshot;
use crate::request::ConnectionId;
use crate::status::LogDamage;
use crate::transfer::backup::{BackupJob, BackupNews};

/// Work on snapshot files, to be done in this order and outside the main loop. `last` is the position of the
/// last log entry that a snapshot covers; it identifies the snapshot.
#[allow(missing_docs, reason = "the variants explain their fields")]
#[derive(Debug)]
pub enum SnapshotJob {
    /// Drop this state. It may take gigabytes, and freeing them takes too long for the main loop.
    Forget(Box<Machine>),
    /// Drop these emptied databases, which may also take too long for the main loop.
    Free(Vec<Discarded>),
    /// Write this state as a snapshot. Results: [`SnapshotNews::Taken`], [`SnapshotNews::NotTaken`].
    Take(Box<MachineSnapshot>),
    /// The server has stopped, so the snapshot that is being written need not spare the disk.
    Hurry,
    /// Prepare to receive this snapshot, or to continue if a part of it is here. Ends the transfer of any
    /// other snapshot. Result: [`SnapshotNews::Received`].
    Receive { cluster: ClusterId, last: Position },
    /// Append this piece to the snapshot being received, which has `total` bytes. Results:
    /// [`SnapshotNews::Received`], or after the last piece [`SnapshotNews::Complete`], when the whole
    /// snapshot is verified, durable and loaded.
    Store { last: Position, offset: u64, total: u64, bytes: Bytes },
    /// Read a piece of at most `length` bytes of a local snapshot for the server `to`. Results:
    /// [`SnapshotNews::Read`], [`SnapshotNews::Damaged`].
    Read { to: NodeId, cluster: ClusterId, last: Position, offset: u64, length: usize },
    /// Close the snapshots that are open for other servers, except those at these indexes.
    Close { except: Vec<Index> },
    /// Delete what was received of this snapshot, because it is no longer needed.
    Abandon { last: Position },
    /// Read entries of the log, for consensus or for the request of an archiver. Result:
    /// [`SnapshotNews::LogRead`].
    ReadLog { load: Load, archiver: Option<(ConnectionId, u64)> },
    /// Work for a backup.
    Backup(BackupJob),
    /// Reread a part of a file. Result: [`SnapshotNews::Scrubbed`].
    Scrub(ScrubJob),
}

/// The result of a [`SnapshotJob`].
#[allow(missing_docs, reason = "the variants explain their fields")]
#[derive(Debug)]
pub enum SnapshotNews {
    /// The snapshot of this position is complete and durable.
    Taken(Position),
    /// The first `bytes` bytes of the snapshot have been received and stored.
    Received { last: Position, bytes: u64 },
    /// The snapshot was received, verified and made durable; `machine` is its state.
    Complete { last: Position, machine: Box<Machine> },
    /// The size of the whole snapshot and the requested piece; `None` if the snapshot no longer exists.
    Read { to: NodeId, last: Position, offset: u64, piece: Option<(u64, Bytes)> },
    /// A local snapshot was damaged on the disk, so no piece of it was sent.
    Damaged { to: NodeId, last: Position, offset: u64, why: String },
    /// The local snapshot of this position could not be written.
    NotTaken { position: Position, why: String },
    /// The snapshot from another server could not be received, or is invalid.
    Failed { last: Position, why: String },
    /// The entries that the disk has returned, or why it has returned none.
    LogRead { load: Load, archiver: Option<(ConnectionId, u64)>, entries: Result<Vec<Entry>, LogDamage> },
    /// The result of a job for a backup.
    Backup(BackupNews),
    /// A part of a file was reread.
    Scrubbed(ScrubNews),
}

/// One read of scrubbing.
#[allow(missing_docs, reason = "the variants explain their fields")]
#[derive(Clone, Copy, Debug)]
pub enum ScrubJob {
    /// Read the next block of this snapshot.
    Snapshot(Position),
    /// Read some entries from `first` on, and at most up to `last`.
    Log { first: Index, last: Index },
}

/// The result of a [`ScrubJob`].
#[allow(missing_docs, reason = "the variants explain their fields")]
#[derive(Debug)]
pub enum ScrubNews {
    /// The block is intact, and the snapshot has more.
    BlockRead,
    /// The snapshot has ended, is damaged, or no longer exists.
    SnapshotRead { position: Position, damage: Option<String> },
    /// The entries from `first` up to `reached` are intact, or the entry at `first` is unreadable.
    LogRead { first: Index, last: Index, reached: Result<Index, LogDamage> },
}
