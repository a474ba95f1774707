//! Parts of the log that are not in the archive yet. They are on the disk of this machine, so that nothing is lost while the archive cannot be
//! reached.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{self, Path, PathBuf};

use anyhow::{Context as _, bail};

use super::name::LogName;
use crate::place::{names_in, store_in};
use crate::s3::Location;

const LOCK: &str = "lock";
/// The last entry in the archive, as a part without entries. So it can go on although the archive cannot be reached.
const LATEST: &str = "latest";
/// A part until it is complete.
const PART: &str = "part";
/// Exists as soon as the archive has a file.
pub(super) const STORED: &str = "stored";
/// A snapshot on its way from a server to the archive.
pub(super) const SNAPSHOT: &str = "snapshot";
/// The same until it is encrypted.
pub(super) const ENCRYPTED: &str = "encrypted";

pub(super) struct Spool {
    pub(super) folder: PathBuf,
    /// Locked as long as it is open.
    _lock: File,
}

impl Spool {
    /// Each archive has its own folder in `parent`, also those with the same relative path.
    pub(crate) fn open(parent: &Path, archive: &str) -> anyhow::Result<Self> {
        let archive = match Location::is_meant(archive) {
            true => archive.to_owned(),
            false => path::absolute(archive)?.display().to_string(),
        };
        let folder = parent.join(format!("quorate-archive-{:08x}", crc32c::crc32c(archive.as_bytes())));
        let context = || folder.display().to_string();
        DirBuilder::new().recursive(true).mode(0o700).create(&folder).with_context(context)?;
        let lock = File::create(folder.join(LOCK)).with_context(context)?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                bail!("{}: another `quorate backup --continuous --to {archive}` is running", folder.display())
            }
            Err(TryLockError::Error(error)) if error.kind() == io::ErrorKind::Unsupported => {}
            Err(TryLockError::Error(error)) => return Err(error).with_context(context),
        }
        // They belong to a process that has ended, and need room.
        for name in [PART, SNAPSHOT, "snapshot.part", ENCRYPTED] {
            remove(&folder.join(name))?;
        }
        Ok(Self { folder, _lock: lock })
    }

    /// Complete parts, the oldest first.
    pub(super) fn names(&self) -> anyhow::Result<Vec<String>> {
        let mut names = Vec::new();
        for name in names_in(&self.folder).with_context(|| self.folder.display().to_string())? {
            let name = name?;
            if LogName::parse(&name).is_some() {
                names.push(name);
            }
        }
        names.sort_unstable();
        Ok(names)
    }

    pub(super) fn bytes(&self) -> anyhow::Result<u64> {
        let bytes = |name: &String| fs::metadata(self.folder.join(name)).map_or(0, |found| found.len());
        Ok(self.names()?.iter().map(bytes).sum())
    }

    /// Durable when it returns.
    pub(super) fn write(&self, name: &str, bytes: &[u8]) -> anyhow::Result<()> {
        store_in(&self.folder, name, PART, bytes)
    }

    pub(super) fn remember(&self, latest: &[u8]) -> anyhow::Result<()> {
        self.write(LATEST, latest)
    }

    /// The archive is empty, and may be.
    pub(super) fn begin_again(&self) -> anyhow::Result<()> {
        remove(&self.folder.join(STORED))
    }

    /// Then the newest file says which entry was the last one.
    pub(super) fn forget(&self) -> anyhow::Result<()> {
        remove(&self.folder.join(LATEST))
    }

    /// A part that ends with the last entry, if this folder knows it.
    pub(super) fn latest(&self) -> anyhow::Result<Option<Vec<u8>>> {
        let path = self.folder.join(LATEST);
        let path = match self.names()?.pop() {
            Some(newest) if !path.exists() => self.folder.join(newest),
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
