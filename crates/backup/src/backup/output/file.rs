//! A backup in a file. The name ends in `.part` until the backup is complete.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use rustix::fs::{Advice, fadvise};

use super::super::super::place::names_in;
use super::{Failed, Received};
use crate::series;

/// The number of bytes that are written between two syncs, so that the final sync is short.
const SYNC_STEP_BYTES: u64 = 16 << 20;
const PART: &str = ".part";

pub(in super::super) struct BackupFile {
    pub(super) path: PathBuf,
    /// The file's name until the backup is complete.
    part: PathBuf,
    /// The open file. It is locked, so that no other backup writes or deletes it.
    file: File,
    unsynced_bytes: u64,
}

impl BackupFile {
    /// Creates the `.part` file, and replaces the `.part` file of an earlier attempt. `None` if another
    /// process is writing a backup to this path.
    pub(crate) fn open(path: &Path) -> Result<Option<Self>, Failed> {
        let mut part = path.to_owned().into_os_string();
        part.push(PART);
        let part = PathBuf::from(part);
        let failed = |error: io::Error| not_written(&part, &error);
        loop {
            let mut options = OpenOptions::new();
            options.read(true).write(true).create(true).truncate(false).mode(0o600);
            let file = options.open(&part).map_err(failed)?;
            match lock(&file) {
                Ok(()) => {}
                Err(TryLockError::WouldBlock) => return Ok(None),
                Err(TryLockError::Error(error)) => return Err(failed(error)),
            }
            // The process that had the lock may have renamed or deleted the file meanwhile.
            if is_at(&file, &part) {
                file.set_len(0).map_err(failed)?;
                return Ok(Some(Self { path: path.to_owned(), part, file, unsynced_bytes: 0 }));
            }
        }
    }

    pub(super) fn write(&mut self, bytes: &[u8]) -> Result<(), Failed> {
        self.unsynced_bytes += bytes.len() as u64;
        let mut written = self.file.write_all(bytes);
        if self.unsynced_bytes >= SYNC_STEP_BYTES {
            written = written.and_then(|()| self.file.sync_data());
            self.unsynced_bytes = 0;
        }
        written.map_err(|error| not_written(&self.part, &error))
    }

    pub(super) fn restart(&mut self) -> Result<(), Failed> {
        self.unsynced_bytes = 0;
        let emptied = self.file.set_len(0).and_then(|()| io::Seek::rewind(&mut self.file));
        emptied.map_err(|error| not_written(&self.part, &error))
    }

    /// Syncs the file, and reads it back.
    pub(super) fn check(&mut self, received: &Received) -> Result<(), Failed> {
        self.read_back(received).map_err(|error| self.fail(&error))
    }

    fn fail(&self, error: &anyhow::Error) -> Failed {
        self.abandon();
        Failed::not_executed(format!("{}: {error:#}; no backup was written", self.part.display()))
    }

    /// Gives the checked file its name, which is returned.
    pub(crate) fn finish(self) -> Result<PathBuf, Failed> {
        std::fs::rename(&self.part, &self.path).map_err(|error| self.fail(&error.into()))?;
        let directory = self.path.parent().filter(|directory| !directory.as_os_str().is_empty());
        let synced =
            File::open(directory.unwrap_or(Path::new("."))).and_then(|directory| directory.sync_all());
        synced.map_err(|error| {
            let path = self.path.display();
            Failed::unknown(format!("{path} is complete, but a power failure may undo its rename: {error}"))
        })?;
        Ok(self.path)
    }

    fn read_back(&mut self, received: &Received) -> anyhow::Result<()> {
        self.file.sync_all()?;
        // Drop the cached pages, so that the check reads from the disk. If this fails, the check reads from
        // memory.
        let _ = fadvise(&self.file, 0, None, Advice::DontNeed);
        io::Seek::rewind(&mut self.file)?;
        received.compare(&self.path.display().to_string(), &mut self.file)
    }

    pub(super) fn abandon(&self) {
        // A failure is ignored, because a leftover `.part` file does no harm.
        let _ = std::fs::remove_file(&self.part);
    }
}

/// Deletes the `.part` files of interrupted backups.
pub(in super::super) fn delete_interrupted(directory: &Path) -> io::Result<()> {
    let names: Vec<String> = names_in(directory)?.collect::<io::Result<_>>()?;
    let is_part = |name: &&String| name.strip_suffix(PART).is_some_and(series::is_name);
    for name in names.iter().filter(is_part) {
        let part = directory.join(name);
        // If the file is locked, another process is writing it.
        if let Ok(file) = OpenOptions::new().write(true).open(&part)
            && file.try_lock().is_ok()
            && is_at(&file, &part)
        {
            std::fs::remove_file(part)?;
        }
    }
    Ok(())
}

/// Locks the file. Some file systems have no locks, and on such a file system, backups must not run at the
/// same time.
fn lock(file: &File) -> Result<(), TryLockError> {
    match file.try_lock() {
        Err(TryLockError::Error(error)) if error.kind() == io::ErrorKind::Unsupported => Ok(()),
        other => other,
    }
}

/// Whether this path leads to this file.
fn is_at(file: &File, path: &Path) -> bool {
    let identity = |metadata: std::fs::Metadata| (metadata.dev(), metadata.ino());
    match (file.metadata(), std::fs::metadata(path)) {
        (Ok(open), Ok(named)) => identity(open) == identity(named),
        (Err(_), _) | (_, Err(_)) => false,
    }
}

fn not_written(path: &Path, error: &io::Error) -> Failed {
    Failed::not_executed(format!("{}: {error}; no backup was written", path.display()))
}
