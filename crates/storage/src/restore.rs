//! Restores a backup into an empty data directory, for a founding member of a new cluster.
//!
//! A marker file is created first and removed last. A server refuses to start on a directory with this
//! marker, and the restore can be repeated.

use std::sync::Arc;

use quorate_raft::NodeId;

use crate::disk::{DirectoryLock, Disk, DiskError, LOCK_FILE};
use crate::identity::{self, Identity, Incarnation};
use crate::origin::Origin;
use crate::snapshot::{SnapshotError, SnapshotFile, SnapshotWriter};

/// Exists until a restore is complete. Its content is ignored.
pub const RESTORING_FILE: &str = "restoring";

/// Why a backup could not be restored.
#[derive(Debug, thiserror::Error)]
pub enum RestoreDirectoryError {
    /// Another process uses the directory.
    #[error("the data directory is in use by another process")]
    InUse,
    /// The directory contains files.
    #[error(
        "the data directory is not empty: it holds {file}; a backup is restored into an empty or missing \
         directory only"
    )]
    NotEmpty {
        /// The name of one of the files.
        file: String,
    },
    /// The backup has changed since it was verified. Try again with an intact backup.
    #[error(transparent)]
    Backup(SnapshotError),
    /// The disk failed or is full. You can try again.
    #[error(transparent)]
    Disk(#[from] DiskError),
}

impl From<SnapshotError> for RestoreDirectoryError {
    fn from(error: SnapshotError) -> Self {
        match error {
            SnapshotError::Disk(error) => Self::Disk(error),
            error @ (SnapshotError::Damaged { .. }
            | SnapshotError::NewerFormat { .. }
            | SnapshotError::Foreign { .. }
            | SnapshotError::OtherOrigin { .. }) => Self::Backup(error),
        }
    }
}

/// Checks that the directory is empty or contains an interrupted restore.
///
/// # Errors
/// If the directory contains other files, or cannot be read.
pub fn check(disk: &dyn Disk) -> Result<(), RestoreDirectoryError> {
    if disk.exists(RESTORING_FILE)? {
        return Ok(());
    }
    match disk.list()?.into_iter().filter(|name| name != LOCK_FILE).min() {
        None => Ok(()),
        Some(file) => Err(RestoreDirectoryError::NotEmpty { file }),
    }
}

/// Restores `backup` into the directory of this server, which is in no cluster yet. The result is durable on
/// return. Verify the whole backup first, because this function notices damage only after it has changed the
/// directory. `progress` receives the number of bytes copied so far and in total.
///
/// # Errors
/// If the directory is in use, contains files, or could not be written.
pub fn restore(
    disk: &Arc<dyn Disk>,
    backup: &SnapshotFile,
    (node, incarnation): (NodeId, Incarnation),
    progress: &mut dyn FnMut(u64, u64),
) -> Result<(Origin, Box<dyn DirectoryLock>), RestoreDirectoryError> {
    // The check runs before locking, because locking creates a file. It runs again afterwards, when no other
    // process can write.
    check(&**disk)?;
    let lock = disk.lock().map_err(|error| match error.is_in_use() {
        true => RestoreDirectoryError::InUse,
        false => RestoreDirectoryError::Disk(error),
    })?;
    check(&**disk)?;
    if !disk.exists(RESTORING_FILE)? {
        drop(disk.create(RESTORING_FILE)?);
    }
    // The marker must be durable before any other file exists. An earlier process may have crashed before
    // this sync.
    disk.sync_directory()?;
    for name in disk.list()? {
        if name != LOCK_FILE && name != RESTORING_FILE {
            disk.remove(&name)?;
        }
    }
    let digest = copy(disk, backup, progress)?;
    let origin = Origin { cluster: backup.cluster(), position: backup.position(), digest };
    let identity = Identity { origin: Some(origin), ..Identity::new(node, incarnation) };
    identity::store(&**disk, &identity)?;
    disk.remove(RESTORING_FILE)?;
    disk.sync_directory()?;
    Ok((origin, lock))
}

/// Copies the backup and returns the digest of its state. The result is durable on return.
fn copy(
    disk: &Arc<dyn Disk>,
    backup: &SnapshotFile,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<u64, RestoreDirectoryError> {
    let mut reader = backup.reader();
    let mut writer = SnapshotWriter::create(Arc::clone(disk), backup.cluster(), backup.position())?;
    while let Some(block) = reader.block()? {
        writer.block(block)?;
        progress(writer.bytes(), backup.bytes());
    }
    let digest = reader.digest().expect("the last block was read");
    writer.finish(digest)?;
    Ok(digest)
}
