//! The snapshot files that are open for backups. An open file stays readable after a newer snapshot has
//! replaced it.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_keyspace::Value;
use quorate_storage::{Disk, DiskError, SnapshotFile};

use crate::transfer::backup::{BackupJob, BackupNews};

/// The open files, by the number of the backup.
#[derive(Default)]
pub(super) struct OpenBackups {
    files: BTreeMap<u64, SnapshotFile>,
}

impl OpenBackups {
    /// # Errors
    /// If the disk fails while a snapshot is opened. A failed read is only reported to the client, because
    /// nothing else depends on it.
    pub(super) fn work(&mut self, disk: &dyn Disk, job: BackupJob) -> Result<Option<BackupNews>, DiskError> {
        match job {
            BackupJob::Open { number, cluster, position } => {
                let name = quorate_storage::snapshot::file_name(position);
                // A restored cluster begins with the snapshot of the original cluster. That snapshot counts
                // as missing.
                let file = match SnapshotFile::open_named(disk, &name) {
                    Ok(file) => Some(file).filter(|file| file.cluster() == cluster),
                    Err(error) if error.is_not_found() => None,
                    Err(error) => return Err(error),
                };
                Ok(Some(match file {
                    None => BackupNews::NotThere { number },
                    Some(file) => {
                        let bytes = file.bytes();
                        self.files.insert(number, file);
                        BackupNews::Open { number, position, bytes }
                    }
                }))
            }
            BackupJob::Read { number, to, offset, count } => {
                let piece = match self.files.get(&number) {
                    None => Ok(Bytes::new()),
                    Some(file) => file.read_at(offset, count).map_err(|error| error.to_string()),
                };
                let piece = piece.map(|bytes| Value::copy_from(&bytes));
                Ok(Some(BackupNews::Read { number, to, piece }))
            }
            BackupJob::Close { number } => {
                self.files.remove(&number);
                Ok(None)
            }
        }
    }
}
