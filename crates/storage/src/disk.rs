//! The only access to a disk: a data directory without subdirectories, and files that are written at offsets.
//! The server implements it with a real file system, and `SimDisk` in memory.

use std::fmt;
use std::io;

/// A data directory. Names contain no separators, and there are no subdirectories.
///
/// All methods block until they are done. An implementation must not retry a failed operation, and must not
/// report success before the operating system does: all guarantees of this crate depend on it.
pub trait Disk: Send + Sync {
    /// Creates an empty file, open for reading and writing. Returns [`io::ErrorKind::AlreadyExists`] if the
    /// name is taken. The **name** is durable only after [`Disk::sync_directory`].
    fn create(&self, name: &str) -> Result<Box<dyn DiskFile>, DiskError>;

    /// Opens an existing file for reading and writing. Returns [`io::ErrorKind::NotFound`] if there is none.
    fn open(&self, name: &str) -> Result<Box<dyn DiskFile>, DiskError>;

    /// Opens an existing file for reading only, for example on a read-only medium.
    fn open_to_read(&self, name: &str) -> Result<Box<dyn DiskFile>, DiskError> {
        self.open(name)
    }

    /// Whether this file exists.
    fn exists(&self, name: &str) -> Result<bool, DiskError>;

    /// The names of all files in the directory, in any order.
    fn list(&self) -> Result<Vec<String>, DiskError>;

    /// Removes a file. Durable only after [`Disk::sync_directory`].
    fn remove(&self, name: &str) -> Result<(), DiskError>;

    /// Renames a file and atomically replaces an existing file: after a crash, `to` is the old file or the
    /// new file. Durable only after [`Disk::sync_directory`]. Does not sync the content.
    fn rename(&self, from: &str, to: &str) -> Result<(), DiskError>;

    /// Makes all creations, removals and renames so far durable (`fsync` of the directory).
    fn sync_directory(&self) -> Result<(), DiskError>;

    /// Locks the directory for this process. The operating system must release the lock when the process ends
    /// for any reason (`flock` on the file [`LOCK_FILE`]). Does not wait: if another process has the lock, it
    /// returns [`io::ErrorKind::WouldBlock`], see [`DiskError::is_in_use`].
    fn lock(&self) -> Result<Box<dyn DirectoryLock>, DiskError>;

    /// Free bytes of the file system that this process may use.
    fn free_bytes(&self) -> Result<u64, DiskError>;
}

/// An open file. Dropping it closes it without a sync.
pub trait DiskFile: Send + Sync {
    /// The length in bytes.
    fn size(&self) -> Result<u64, DiskError>;

    /// Fills `buffer` with the bytes at `offset`. Returns [`io::ErrorKind::UnexpectedEof`] if the file ends
    /// earlier.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> Result<(), DiskError>;

    /// Asks the operating system to drop its cached copy, so that the next reads come from the drive.
    fn drop_cache(&self) {}

    /// Writes all `bytes` at `offset`, and extends the file if necessary. Durable only after
    /// [`DiskFile::sync_data`]. After an error, any part may have been written.
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> Result<(), DiskError>;

    /// Asks the operating system to drop these bytes from its cache if the drive has them, and otherwise to
    /// begin sending them to the drive. Promises nothing.
    fn evict(&self, _offset: u64, _length: u64) {}

    /// Writes `length` zeros at `offset`. They must be real zeros, not a hole or an allocation: a later write
    /// into a hole changes the file's metadata, which makes each sync of the log slower by half or more.
    fn write_zeros(&mut self, offset: u64, length: u64) -> Result<(), DiskError> {
        static ZEROS: [u8; 64 << 10] = [0; 64 << 10];
        let mut at = offset;
        let end = offset + length;
        while at < end {
            let piece = usize::try_from(end - at).unwrap_or(usize::MAX).min(ZEROS.len());
            self.write_at(at, &ZEROS[..piece])?;
            at += piece as u64;
        }
        Ok(())
    }

    /// Makes all written data and the length durable: `fdatasync`, or a stronger call on systems where
    /// `fdatasync` stops at the cache of the drive. Never call it again after an error: the operating system
    /// may have dropped the data, and a second sync would report success.
    fn sync_data(&mut self) -> Result<(), DiskError>;
}

/// The directory is locked until this is dropped.
pub trait DirectoryLock: Send {}

/// The file that a real disk locks. It remains when the lock is released.
pub const LOCK_FILE: &str = "lock";

/// Reads a whole file.
pub fn read_file(disk: &dyn Disk, name: &str) -> Result<Vec<u8>, DiskError> {
    let file = disk.open_to_read(name)?;
    let size = file.size()?;
    let size = usize::try_from(size).map_err(|_| {
        let source = io::Error::other("the file is larger than the address space");
        DiskError::new(DiskOperation::Read, name, source)
    })?;
    let mut bytes = vec![0; size];
    file.read_at(0, &mut bytes)?;
    Ok(bytes)
}

/// The operation that failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskOperation {
    /// [`Disk::create`].
    Create,
    /// [`Disk::open`], [`Disk::open_to_read`], [`Disk::exists`].
    Open,
    /// [`Disk::list`].
    List,
    /// [`Disk::remove`].
    Remove,
    /// [`Disk::rename`].
    Rename,
    /// [`Disk::sync_directory`].
    SyncDirectory,
    /// [`Disk::lock`].
    Lock,
    /// [`Disk::free_bytes`].
    FreeBytes,
    /// [`DiskFile::size`], [`DiskFile::read_at`].
    Read,
    /// [`DiskFile::write_at`], [`DiskFile::write_zeros`].
    Write,
    /// [`DiskFile::sync_data`].
    Sync,
}

/// Prints a verb that follows "could not" in a message.
impl fmt::Display for DiskOperation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Create => "create",
            Self::Open => "open",
            Self::List => "list",
            Self::Remove => "remove",
            Self::Rename => "rename",
            Self::SyncDirectory => "sync the directory of",
            Self::Lock => "lock",
            Self::FreeBytes => "ask the free space of",
            Self::Read => "read",
            Self::Write => "write",
            Self::Sync => "sync",
        })
    }
}

/// An error of the operating system, with its context.
#[derive(Debug, thiserror::Error)]
#[error("could not {operation} {file}{}: {source}", at(*.offset))]
pub struct DiskError {
    /// The operation that failed.
    pub operation: DiskOperation,
    /// The file name, or "the data directory" if the error concerns the directory itself.
    pub file: String,
    /// The offset of a failed read or write.
    pub offset: Option<u64>,
    /// The error of the operating system.
    pub source: io::Error,
}

impl DiskError {
    /// An error without an offset.
    pub fn new(operation: DiskOperation, file: &str, source: io::Error) -> Self {
        Self { operation, file: file.to_owned(), offset: None, source }
    }

    /// An error that concerns the directory itself.
    pub fn directory(operation: DiskOperation, source: io::Error) -> Self {
        Self::new(operation, "the data directory", source)
    }

    /// Adds the offset.
    #[must_use]
    pub fn at(mut self, offset: u64) -> Self {
        self.offset = Some(offset);
        self
    }

    /// The disk or the user's quota is full.
    pub fn is_full(&self) -> bool {
        matches!(self.source.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
    }

    /// Another process has locked the directory.
    pub fn is_in_use(&self) -> bool {
        self.operation == DiskOperation::Lock && self.source.kind() == io::ErrorKind::WouldBlock
    }

    /// The file does not exist.
    pub fn is_not_found(&self) -> bool {
        self.source.kind() == io::ErrorKind::NotFound
    }
}

fn at(offset: Option<u64>) -> String {
    offset.map(|offset| format!(" at offset {offset}")).unwrap_or_default()
}
