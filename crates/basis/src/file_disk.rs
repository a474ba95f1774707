//! A data directory in the file system, as a [`Disk`].

use std::fs::{DirBuilder, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use quorate_storage::disk::LOCK_FILE;
use quorate_storage::{DirectoryLock, Disk, DiskError, DiskFile, DiskOperation};
use tracing::warn;

use crate::open_files::are_too_many;

/// The [`Disk`] of a real server: the files of one directory.
#[derive(Debug)]
pub struct FileDisk {
    path: PathBuf,
    /// The open directory. Syncing it makes file names durable.
    directory: File,
}

impl FileDisk {
    /// Opens the directory, and creates it if necessary.
    pub fn open(path: &Path) -> Result<Self, DiskError> {
        create_directory(path).map_err(|source| DiskError::directory(DiskOperation::Create, source))?;
        let directory =
            File::open(path).map_err(|source| DiskError::directory(DiskOperation::Open, source))?;
        let metadata =
            directory.metadata().map_err(|source| DiskError::directory(DiskOperation::Open, source))?;
        if !metadata.is_dir() {
            let source = io::Error::from(io::ErrorKind::NotADirectory);
            return Err(DiskError::directory(DiskOperation::Open, source));
        }
        Ok(Self { path: path.to_owned(), directory })
    }

    /// Opens an existing directory for reading. Writes nothing, because the medium may be read-only.
    pub fn open_existing(path: &Path) -> Result<Self, DiskError> {
        let directory =
            File::open(path).map_err(|source| DiskError::directory(DiskOperation::Open, source))?;
        Ok(Self { path: path.to_owned(), directory })
    }

    fn file(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }
}

/// Creates the directory, and syncs its parent: a power failure must not delete a directory in which the
/// server has stored a Raft vote. Syncs even if the directory exists, because the process that created it may
/// have died before its own sync.
fn create_directory(path: &Path) -> Result<(), io::Error> {
    let parent = match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        Some(_) => Path::new("."),
        // The root of the file system, or `..`. Both exist already.
        None => return Ok(()),
    };
    let was_there = path.is_dir();
    if !was_there {
        if !parent.is_dir() {
            create_directory(parent)?;
        }
        // Other users must not read the data, or connect to the socket `owner.sock` in the directory.
        match DirBuilder::new().mode(0o700).create(path) {
            // Another server has just created the directory. Only one of the two servers gets the lock.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists && path.is_dir() => {}
            other => other?,
        }
    }
    match File::open(parent) {
        // This user may not read the parent, so another user has created the directory beforehand. The sync
        // is skipped.
        Err(error) if was_there && error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        parent => parent?.sync_all(),
    }
}

/// The bytes of the files in this directory, without its subdirectories.
pub fn bytes_in(directory: &Path) -> u64 {
    let entries = std::fs::read_dir(directory).into_iter().flatten();
    let files = entries.filter_map(|entry| entry.ok()?.metadata().ok());
    files.filter(std::fs::Metadata::is_file).map(|file| file.len()).sum()
}

/// The free bytes for this directory, which need not exist yet. `None` if they are unknown.
pub fn free_bytes_for(directory: &Path) -> Option<u64> {
    let directory = std::path::absolute(directory).ok()?;
    let info = directory.ancestors().find_map(|above| rustix::fs::statvfs(above).ok())?;
    Some(info.f_bavail.saturating_mul(info.f_frsize))
}

/// How many more files (inodes) the file system of this directory can have. `None` if it has no such limit. A
/// file system can run out of inodes although it has a lot of space.
pub fn files_left(directory: &Path) -> Option<u64> {
    let info = rustix::fs::statvfs(directory).ok()?;
    (info.f_files > 0).then_some(info.f_favail)
}

/// The longest time for which opening a file is retried while too many files are open.
const FILES_WAIT_MAX: Duration = Duration::from_secs(60);
const FILES_LOOK_EVERY: Duration = Duration::from_millis(50);

/// Opens a file, and retries while the process or the machine has too many open files. That condition is not
/// a failure of the disk, and ends when clients disconnect. Call this function only on threads that may wait
/// for the disk.
fn open_patiently<T>(mut open: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let mut begun = None;
    loop {
        match open() {
            Err(error) if are_too_many(&error) => {
                let begun: &mut Instant = begun.get_or_insert_with(|| {
                    warn!(
                        "the log has to wait, because too many files are open: raise the limit of open files of this process, \
                         or lower --max-connections"
                    );
                    Instant::now()
                });
                if begun.elapsed() >= FILES_WAIT_MAX {
                    return Err(error);
                }
                #[expect(
                    clippy::disallowed_methods,
                    reason = "this thread may wait, and nothing tells it about files"
                )]
                std::thread::sleep(FILES_LOOK_EVERY);
            }
            result => return result,
        }
    }
}

/// The permissions of a data file. Other users must not read the data, even if they can read the directory.
const OWNER_ONLY: u32 = 0o600;

impl Disk for FileDisk {
    fn create(&self, name: &str) -> Result<Box<dyn DiskFile>, DiskError> {
        let path = self.file(name);
        let file = open_patiently(|| {
            OpenOptions::new().read(true).write(true).create_new(true).mode(OWNER_ONLY).open(&path)
        });
        let file = file.map_err(|source| DiskError::new(DiskOperation::Create, name, source))?;
        Ok(Box::new(OpenFile { name: name.to_owned(), file }))
    }

    fn open(&self, name: &str) -> Result<Box<dyn DiskFile>, DiskError> {
        let path = self.file(name);
        let file = open_patiently(|| OpenOptions::new().read(true).write(true).open(&path));
        let file = file.map_err(|source| DiskError::new(DiskOperation::Open, name, source))?;
        Ok(Box::new(OpenFile { name: name.to_owned(), file }))
    }

    fn open_to_read(&self, name: &str) -> Result<Box<dyn DiskFile>, DiskError> {
        let path = self.file(name);
        let file = open_patiently(|| File::open(&path));
        let file = file.map_err(|source| DiskError::new(DiskOperation::Open, name, source))?;
        Ok(Box::new(OpenFile { name: name.to_owned(), file }))
    }

    fn exists(&self, name: &str) -> Result<bool, DiskError> {
        self.file(name).try_exists().map_err(|source| DiskError::new(DiskOperation::Open, name, source))
    }

    fn list(&self) -> Result<Vec<String>, DiskError> {
        let error = |source: io::Error| DiskError::directory(DiskOperation::List, source);
        let mut names = Vec::new();
        for entry in open_patiently(|| std::fs::read_dir(&self.path)).map_err(error)? {
            let entry = entry.map_err(error)?;
            // Skips everything that a server cannot have created.
            if let (true, Ok(name)) =
                (entry.file_type().map_err(error)?.is_file(), entry.file_name().into_string())
            {
                names.push(name);
            }
        }
        Ok(names)
    }

    fn remove(&self, name: &str) -> Result<(), DiskError> {
        std::fs::remove_file(self.file(name))
            .map_err(|source| DiskError::new(DiskOperation::Remove, name, source))
    }

    fn rename(&self, from: &str, to: &str) -> Result<(), DiskError> {
        std::fs::rename(self.file(from), self.file(to))
            .map_err(|source| DiskError::new(DiskOperation::Rename, from, source))
    }

    fn sync_directory(&self) -> Result<(), DiskError> {
        self.directory.sync_all().map_err(|source| DiskError::directory(DiskOperation::SyncDirectory, source))
    }

    fn lock(&self) -> Result<Box<dyn DirectoryLock>, DiskError> {
        let error = |source: io::Error| DiskError::directory(DiskOperation::Lock, source);
        let file = OpenOptions::new().write(true).create(true).truncate(false).open(self.file(LOCK_FILE));
        let file = file.map_err(error)?;
        match file.try_lock() {
            Ok(()) => Ok(Box::new(Locked { _file: file })),
            Err(TryLockError::WouldBlock) => Err(error(io::ErrorKind::WouldBlock.into())),
            Err(TryLockError::Error(source)) => Err(error(source)),
        }
    }

    fn free_bytes(&self) -> Result<u64, DiskError> {
        let info = rustix::fs::fstatvfs(&self.directory)
            .map_err(|source| DiskError::directory(DiskOperation::FreeBytes, source.into()))?;
        Ok(info.f_bavail.saturating_mul(info.f_frsize))
    }
}

/// A lock with `flock`. The operating system releases it when the process ends for any reason.
struct Locked {
    _file: File,
}

impl DirectoryLock for Locked {}

struct OpenFile {
    name: String,
    file: File,
}

impl OpenFile {
    fn error(&self, operation: DiskOperation, source: io::Error) -> DiskError {
        DiskError::new(operation, &self.name, source)
    }
}

impl DiskFile for OpenFile {
    fn size(&self) -> Result<u64, DiskError> {
        let metadata = self.file.metadata().map_err(|source| self.error(DiskOperation::Read, source))?;
        Ok(metadata.len())
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> Result<(), DiskError> {
        self.file
            .read_exact_at(buffer, offset)
            .map_err(|source| self.error(DiskOperation::Read, source).at(offset))
    }

    fn drop_cache(&self) {
        // If this fails, the reads come from memory.
        let _ = rustix::fs::fadvise(&self.file, 0, None, rustix::fs::Advice::DontNeed);
    }

    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        self.file
            .write_all_at(bytes, offset)
            .map_err(|source| self.error(DiskOperation::Write, source).at(offset))
    }

    fn evict(&self, offset: u64, length: u64) {
        if let Ok(length) = length.try_into() {
            let _ = rustix::fs::fadvise(&self.file, offset, Some(length), rustix::fs::Advice::DontNeed);
        }
    }

    fn sync_data(&mut self) -> Result<(), DiskError> {
        self.file.sync_data().map_err(|source| self.error(DiskOperation::Sync, source))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_made_once_written_at_offsets_and_renamed() {
        let directory = tempfile::tempdir().unwrap();
        let disk = FileDisk::open(&directory.path().join("a/b")).unwrap();
        let mut file = disk.create("one").unwrap();
        file.write_zeros(0, 100_000).unwrap();
        file.write_at(99_999, b"xyz").unwrap();
        file.sync_data().unwrap();
        assert_eq!(file.size().unwrap(), 100_002);
        let mut read = [0; 3];
        file.read_at(99_998, &mut read).unwrap();
        assert_eq!(&read, b"\0xy");
        assert!(file.read_at(100_000, &mut read).is_err());
        assert!(disk.create("one").is_err());
        disk.rename("one", "two").unwrap();
        disk.sync_directory().unwrap();
        assert!(!disk.exists("one").unwrap());
        assert_eq!(disk.list().unwrap(), ["two"]);
        assert!(disk.open("one").map(drop).unwrap_err().is_not_found());
        disk.remove("two").unwrap();
        assert!(disk.free_bytes().unwrap() > 0);
    }

    #[test]
    fn a_directory_is_locked_once_and_free_again_when_the_lock_is_gone() {
        let directory = tempfile::tempdir().unwrap();
        let (one, two) =
            (FileDisk::open(directory.path()).unwrap(), FileDisk::open(directory.path()).unwrap());
        let lock = one.lock().unwrap();
        assert!(two.lock().map(drop).unwrap_err().is_in_use());
        drop(lock);
        two.lock().map(drop).unwrap();
    }

    #[test]
    fn a_file_is_opened_to_read_without_the_right_to_write() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("one"), b"abc").unwrap();
        let disk = FileDisk::open_existing(directory.path()).unwrap();
        let mut file = disk.open_to_read("one").unwrap();
        let mut read = [0; 3];
        file.read_at(0, &mut read).unwrap();
        assert_eq!((&read, file.size().unwrap()), (b"abc", 3));
        // Even if this user may write everything, this file handle may not.
        assert!(file.write_at(0, b"x").is_err());
        assert!(disk.open_to_read("two").map(drop).unwrap_err().is_not_found());
    }

    #[test]
    fn a_file_is_no_directory() {
        let file = tempfile::NamedTempFile::new().unwrap();
        assert!(FileDisk::open(file.path()).is_err());
    }
}
