//! The spool: a local directory for the files with log entries (parts) that are not in the archive yet. The
//! parts wait on the disk of this machine, so that nothing is lost while the archive is unreachable.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{self, Path, PathBuf};

use anyhow::{Context as _, bail};

use super::name::LogName;
use crate::place::{names_in, store_in};
use crate::s3::Location;

const LOCK: &str = "lock";
/// The file that names the last archived entry, as a part without entries. With this file, the archiver can
/// continue while the archive is unreachable.
const LATEST: &str = "latest";
/// The temporary name of a file that is being written.
const PART: &str = "part";
/// A marker file that exists as soon as the archive has a file.
pub(super) const STORED: &str = "stored";
/// The name of a snapshot on its way from a server to the archive.
pub(super) const SNAPSHOT: &str = "snapshot";
/// The temporary name of the encrypted copy of a snapshot.
pub(super) const ENCRYPTED: &str = "encrypted";

pub(super) struct Spool {
    pub(super) directory: PathBuf,
    /// The lock file, which keeps a second archiver out for as long as it is open.
    _lock: File,
}

impl Spool {
    /// Opens and locks the spool. Each archive has its own directory in `parent`, even if two archives have
    /// the same relative path.
    pub(crate) fn open(parent: &Path, archive: &str) -> anyhow::Result<Self> {
        let archive = match Location::is_meant(archive) {
            true => archive.to_owned(),
            false => path::absolute(archive)?.display().to_string(),
        };
        let directory = parent.join(format!("quorate-archive-{:08x}", crc32c::crc32c(archive.as_bytes())));
        let context = || directory.display().to_string();
        DirBuilder::new().recursive(true).mode(0o700).create(&directory).with_context(context)?;
        let lock = File::create(directory.join(LOCK)).with_context(context)?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                bail!(
                    "{}: another `quorate backup --continuous --to {archive}` is running",
                    directory.display()
                )
            }
            Err(TryLockError::Error(error)) if error.kind() == io::ErrorKind::Unsupported => {}
            Err(TryLockError::Error(error)) => return Err(error).with_context(context),
        }
        // Delete the temporary files of an earlier process, because they take up room.
        for name in [PART, SNAPSHOT, "snapshot.part", ENCRYPTED] {
            remove(&directory.join(name))?;
        }
        Ok(Self { directory, _lock: lock })
    }

    /// The names of the complete parts, the oldest first.
    pub(super) fn names(&self) -> anyhow::Result<Vec<String>> {
        let mut names = Vec::new();
        for name in names_in(&self.directory).with_context(|| self.directory.display().to_string())? {
            let name = name?;
            if LogName::parse(&name).is_some() {
                names.push(name);
            }
        }
        names.sort_unstable();
        Ok(names)
    }

    pub(super) fn bytes(&self) -> anyhow::Result<u64> {
        let bytes = |name: &String| fs::metadata(self.directory.join(name)).map_or(0, |found| found.len());
        Ok(self.names()?.iter().map(bytes).sum())
    }

    /// Writes a file, which is durable when this returns.
    pub(super) fn write(&self, name: &str, bytes: &[u8]) -> anyhow::Result<()> {
        store_in(&self.directory, name, PART, bytes)
    }

    pub(super) fn remember(&self, latest: &[u8]) -> anyhow::Result<()> {
        self.write(LATEST, latest)
    }

    /// Records that the archive may be empty, because it was deleted on purpose.
    pub(super) fn begin_again(&self) -> anyhow::Result<()> {
        remove(&self.directory.join(STORED))
    }

    /// Deletes the record of the last entry. The newest part then says which entry was the last.
    pub(super) fn forget(&self) -> anyhow::Result<()> {
        remove(&self.directory.join(LATEST))
    }

    /// A part that ends with the last archived entry, if the spool knows that entry.
    pub(super) fn latest(&self) -> anyhow::Result<Option<Vec<u8>>> {
        let path = self.directory.join(LATEST);
        let path = match self.names()?.pop() {
            Some(newest) if !path.exists() => self.directory.join(newest),
            _ => path,
        };
        match fs::read(&path) {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error).with_context(|| path.display().to_string()),
        }
    }
}

fn remove(path: &Path) -> anyhow::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(error).with_context(|| path.display().to_string())
        }
        _ => Ok(()),
    }
}
