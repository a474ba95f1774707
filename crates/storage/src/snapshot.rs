//! Snapshot files. A snapshot contains the state at a position, in blocks with checksums, and replaces the
//! log up to that position.
//!
//! The file is written under a temporary name, synced and renamed, and the directory is synced. Only then may
//! the log be shortened. Older snapshots are deleted then: recovery could not use them, because the
//! log between them and the newest snapshot may be gone. A file that is open for a transfer or a backup stays
//! readable until it is closed.

mod format;
mod reader;
mod receiver;
mod stream_check;
mod syncs;
mod writer;

use std::sync::Arc;

use bytes::Bytes;
use quorate_raft::{Index, Position, Term};

use crate::disk::{Disk, DiskError, DiskFile};
use crate::identity::{ClusterId, Identity};
use crate::origin::Origin;
use crate::recovery::snapshot_lost;
pub use format::{BLOCK_BYTES_MAX, SNAPSHOT_FORMAT, is_possible};
use format::{Fault, HEADER_BYTES};
pub use reader::{ArrivingSnapshot, SnapshotCheck, SnapshotReader};
pub use receiver::SnapshotReceiver;
pub use stream_check::StreamCheck;
pub use writer::SnapshotWriter;

/// Bytes that are written between two syncs. This keeps the last sync short, and limits how long a write of
/// the log waits behind the snapshot if the drive cannot keep up.
pub const SYNC_STEP_BYTES: u64 = 4 << 20;

/// Why a snapshot could not be read or written.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The disk failed. If the disk is full, the snapshot can be abandoned, because nothing depends on the
    /// snapshot yet. After any other failure, the caller must exit: a failed sync is reported only once, and
    /// may concern other files.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The snapshot is damaged. A server must not start with it. While receiving, continue at the offset that
    /// [`SnapshotReceiver::received`] returns.
    #[error(
        "{file} is not readable at offset {offset} ({what}): the snapshot of index {} is damaged. {}",
        .position.index.0, snapshot_lost()
    )]
    Damaged {
        /// The file's name.
        file: String,
        /// The damaged place.
        offset: u64,
        /// The position of the snapshot.
        position: Position,
        /// The problem.
        what: &'static str,
    },
    /// A newer version of Quorate wrote the snapshot.
    #[error(
        "{file} has format {found}, and this binary reads format {SNAPSHOT_FORMAT}: start a newer version"
    )]
    NewerFormat {
        /// The file's name.
        file: String,
        /// The snapshot's format version.
        found: u32,
    },
    /// The snapshot belongs to another cluster.
    #[error(
        "{file} is a snapshot of cluster {found:032x}, and this directory is {}: the file was copied here. \
         Replace it with a snapshot of this cluster before you start a server", of(*.expected)
    )]
    Foreign {
        /// The file's name.
        file: String,
        /// The snapshot's cluster.
        found: u128,
        /// The cluster of the directory, if any.
        expected: Option<ClusterId>,
    },
    /// The directory was restored from another snapshot.
    #[error(
        "{file} holds the state with the digest {digest:016x}, and this directory was restored from \
         {origin}: replace the file with that backup before you start a server"
    )]
    OtherOrigin {
        /// The file's name.
        file: String,
        /// The digest of its state.
        digest: u64,
        /// The correct snapshot.
        origin: Origin,
    },
}

/// Loads the state of a snapshot. Must read all blocks, because this verifies the snapshot.
pub type LoadState<'a> = dyn FnMut(&mut SnapshotReader<'_>) -> Result<(), StateError> + 'a;

/// Why the state of a snapshot could not be loaded.
#[derive(Debug, thiserror::Error)]
pub enum StateError {
    /// The snapshot file cannot be read.
    #[error(transparent)]
    File(#[from] SnapshotError),
    /// The file is intact, but its content is not a valid state.
    #[error(transparent)]
    Content(Box<dyn std::error::Error + Send + Sync>),
}

impl From<DiskError> for StateError {
    fn from(error: DiskError) -> Self {
        Self::File(error.into())
    }
}

fn of(cluster: Option<ClusterId>) -> String {
    cluster.map_or_else(|| "of no cluster yet".to_owned(), |cluster| format!("of cluster {cluster}"))
}

impl SnapshotError {
    fn of(fault: Fault, file: &str, walk: &format::Walk) -> Self {
        let file = file.to_owned();
        match fault {
            Fault::Damaged(what) => {
                Self::Damaged { file, offset: walk.at(), position: walk.position(), what }
            }
            Fault::Newer { found } => Self::NewerFormat { file, found },
            Fault::Foreign { found } => Self::Foreign { file, found, expected: Some(walk.cluster()) },
        }
    }
}

/// An open, complete snapshot. Several readers may use it at once, even after the file is deleted.
pub struct SnapshotFile {
    cluster: ClusterId,
    position: Position,
    name: String,
    bytes: u64,
    file: Box<dyn DiskFile>,
}

impl SnapshotFile {
    /// Opens a complete snapshot without verifying it.
    pub fn open(disk: &dyn Disk, cluster: ClusterId, position: Position) -> Result<Self, DiskError> {
        Self::open_as(disk, cluster, position, file_name(position))
    }

    /// Opens a snapshot file of any name without verifying it. Its header names the cluster and the position,
    /// and is verified together with the rest.
    pub fn open_named(disk: &dyn Disk, name: &str) -> Result<Self, DiskError> {
        let file = disk.open_to_read(name)?;
        let bytes = file.size()?;
        let mut header = [0; HEADER_BYTES];
        let length = usize::try_from(bytes).unwrap_or(HEADER_BYTES).min(HEADER_BYTES);
        file.read_at(0, &mut header[..length])?;
        let (cluster, claimed) = format::claims(&header);
        let position = position_in(name, file_name).unwrap_or(claimed);
        Ok(Self { cluster, position, name: name.to_owned(), bytes, file })
    }

    /// The cluster of the snapshot.
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    fn open_as(
        disk: &dyn Disk,
        cluster: ClusterId,
        position: Position,
        name: String,
    ) -> Result<Self, DiskError> {
        let file = disk.open_to_read(&name)?;
        let bytes = file.size()?;
        Ok(Self { cluster, position, name, bytes, file })
    }

    /// The position of the snapshot.
    pub fn position(&self) -> Position {
        self.position
    }

    /// The size of the file.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The name of the file.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The unchanged bytes at `offset`, to send them to another server; fewer at the end of the file.
    pub fn read_at(&self, offset: u64, length: usize) -> Result<Bytes, DiskError> {
        let left = usize::try_from(self.bytes.saturating_sub(offset)).unwrap_or(usize::MAX);
        let mut bytes = vec![0; length.min(left)];
        if !bytes.is_empty() {
            self.file.read_at(offset, &mut bytes)?;
        }
        Ok(bytes.into())
    }

    /// Reads and verifies the snapshot from its start.
    pub fn reader(&self) -> SnapshotReader<'_> {
        SnapshotReader::new(self, None)
    }

    /// Like [`Self::reader`]. Calls `progress` with the number of verified bytes.
    pub fn reader_reporting<'a>(&'a self, progress: &'a mut dyn FnMut(u64)) -> SnapshotReader<'a> {
        SnapshotReader::new(self, Some(progress))
    }

    /// Verifies the whole file and returns the digest of its state. `progress` receives the number of
    /// verified bytes and the size.
    pub fn verify(&self, progress: &mut dyn FnMut(u64, u64)) -> Result<u64, SnapshotError> {
        let mut report = |done| progress(done, self.bytes);
        let mut reader = self.reader_reporting(&mut report);
        while reader.block()?.is_some() {}
        Ok(reader.digest().expect("the last block was read"))
    }
}

/// The name of a complete snapshot: `snapshot-`, the index with 20 digits, `-`, the term, `.snap`.
pub fn file_name(position: Position) -> String {
    format!("{}.snap", stem(position))
}

/// The name of a snapshot that is being written.
fn taken_name(position: Position) -> String {
    format!("{}.tmp", stem(position))
}

/// The name of a snapshot that is being received.
fn received_name(position: Position) -> String {
    format!("{}.part.tmp", stem(position))
}

fn stem(position: Position) -> String {
    format!("snapshot-{:020}-{}", position.index.0, position.term.0)
}

/// The position in a file name, if `name_of` produces this name.
fn position_in(name: &str, name_of: fn(Position) -> String) -> Option<Position> {
    let (index, rest) = name.strip_prefix("snapshot-")?.split_once('-')?;
    let (term, _) = rest.split_once('.')?;
    let position = Position::new(Term(term.parse().ok()?), Index(index.parse().ok()?));
    (is_possible(position) && name_of(position) == name).then_some(position)
}

/// The positions of all complete snapshots, the oldest first. Does not read the files.
pub fn list(disk: &dyn Disk) -> Result<Vec<Position>, DiskError> {
    positions(disk, file_name)
}

fn positions(disk: &dyn Disk, name_of: fn(Position) -> String) -> Result<Vec<Position>, DiskError> {
    let mut positions: Vec<_> = disk.list()?.iter().filter_map(|name| position_in(name, name_of)).collect();
    positions.sort_unstable_by_key(|position| (position.index, position.term));
    Ok(positions)
}

/// Opens a complete snapshot of this directory without verifying it. The snapshot must belong to the
/// directory's cluster, or be the backup from which the directory was restored.
pub(crate) fn open_of(
    disk: &dyn Disk,
    owner: &Identity,
    position: Position,
) -> Result<SnapshotFile, SnapshotError> {
    let file = SnapshotFile::open_named(disk, &file_name(position))?;
    let origin = owner.origin.filter(|origin| origin.position == position).map(|origin| origin.cluster);
    let expected = owner.cluster();
    match origin.filter(|origin| *origin == file.cluster()).or(expected).or(origin) {
        // If the header names another cluster, reading the snapshot returns the error.
        Some(cluster) => Ok(SnapshotFile { cluster, ..file }),
        None => {
            let found = file.cluster().get();
            Err(SnapshotError::Foreign { file: file.name, found, expected })
        }
    }
}

/// Verifies a complete snapshot of this directory.
pub(crate) fn verify_of(
    file: &SnapshotFile,
    owner: &Identity,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<(), SnapshotError> {
    check_origin(file, owner, file.verify(progress)?)
}

/// Checks that a snapshot of another cluster is the backup from which the directory was restored.
fn check_origin(file: &SnapshotFile, owner: &Identity, digest: u64) -> Result<(), SnapshotError> {
    let is_own = Some(file.cluster) == owner.cluster();
    match owner.origin.filter(|origin| !is_own && origin.digest != digest) {
        None => Ok(()),
        Some(origin) => Err(SnapshotError::OtherOrigin { file: file.name.clone(), digest, origin }),
    }
}

/// Loads the newest snapshot of the directory. Never falls back to an older snapshot. Calls `progress` with
/// the number of verified bytes.
pub(crate) fn newest(
    disk: &dyn Disk,
    owner: &Identity,
    load: &mut LoadState<'_>,
    progress: &mut dyn FnMut(u64),
) -> Result<Option<SnapshotFile>, StateError> {
    sabotage!(newest(disk, owner, load, progress));
    list(disk)?.pop().map(|position| self::load(disk, owner, position, load, progress)).transpose()
}

pub(crate) fn load(
    disk: &dyn Disk,
    owner: &Identity,
    position: Position,
    load: &mut LoadState<'_>,
    progress: &mut dyn FnMut(u64),
) -> Result<SnapshotFile, StateError> {
    let file = open_of(disk, owner, position)?;
    let mut reader = file.reader_reporting(progress);
    load(&mut reader)?;
    let digest = reader.digest().expect("a snapshot that is loaded was read to its end");
    check_origin(&file, owner, digest)?;
    Ok(file)
}

/// Verifies a complete snapshot and returns the digest of its state. `progress` receives the number of
/// verified bytes and the size.
pub fn verify(
    disk: &dyn Disk,
    cluster: ClusterId,
    position: Position,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<u64, SnapshotError> {
    SnapshotFile::open(disk, cluster, position)?.verify(progress)
}

/// Gives a synced file its final name, and deletes old snapshots.
fn complete(
    disk: &Arc<dyn Disk>,
    cluster: ClusterId,
    position: Position,
    aside: &str,
) -> Result<SnapshotFile, SnapshotError> {
    disk.rename(aside, &file_name(position))?;
    sync_name(&**disk)?;
    // Open the file first, because `remove_old` deletes it if a newer snapshot exists.
    let file = SnapshotFile::open(&**disk, cluster, position)?;
    remove_old(&**disk)?;
    Ok(file)
}

/// Syncs the directory after the rename. The log that the snapshot replaces is deleted next, so a power
/// failure must not take back the name.
fn sync_name(disk: &dyn Disk) -> Result<(), DiskError> {
    sabotage!(sync_name());
    disk.sync_directory()
}

/// Deletes all but the newest snapshot. This is not synced: a snapshot that comes back after a power
/// failure is deleted again.
fn remove_old(disk: &dyn Disk) -> Result<(), DiskError> {
    let positions = list(disk)?;
    let old = positions.len().saturating_sub(1);
    positions[..old].iter().try_for_each(|position| disk.remove(&file_name(*position)))
}

/// Deletes unfinished files when the server starts. A partly received snapshot is kept if it is newer than
/// all complete snapshots.
pub(crate) fn clean(disk: &dyn Disk) -> Result<(), DiskError> {
    remove_old(disk)?;
    for position in positions(disk, taken_name)? {
        disk.remove(&taken_name(position))?;
    }
    let newest = list(disk)?.last().map_or(Index::ZERO, |position| position.index);
    let mut received = positions(disk, received_name)?;
    if received.last().is_some_and(|position| position.index > newest) {
        received.pop();
    }
    received.iter().try_for_each(|position| disk.remove(&received_name(*position)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_positions_in_one_spelling() {
        let position = Position::new(Term(7), Index(1234));
        assert_eq!(file_name(position), "snapshot-00000000000000001234-7.snap");
        assert_eq!(taken_name(position), "snapshot-00000000000000001234-7.tmp");
        assert_eq!(received_name(position), "snapshot-00000000000000001234-7.part.tmp");
        let names = [file_name as fn(Position) -> String, taken_name, received_name];
        for (at, name_of) in names.iter().enumerate() {
            for (other, other_name) in names.iter().enumerate() {
                let found = position_in(&name_of(position), *other_name);
                assert_eq!(found, (at == other).then_some(position));
            }
        }
        for other in [
            "snapshot-1234-7.snap",
            "snapshot-00000000000000001234-07.snap",
            "snapshot-00000000000000001234-+7.snap",
            "snapshot-00000000000000001234-7.snap~",
            "snapshot-00000000000000001234-7",
            "snapshot-00000000000000000000-7.snap",
            "snapshot-00000000000000001234-0.snap",
            "snapshot-99999999999999999999-7.snap",
            "snapshot-",
            "log-0000000001",
        ] {
            assert_eq!(position_in(other, file_name), None, "{other}");
        }
    }
}
