//! Prepares the next segment of the log: its file is created, filled with zeros and synced before it is used.

use crate::disk::{Disk, DiskError, DiskFile};
use crate::record::{LogOffset, segment_number};
use crate::recovery::Unused;
use crate::wal::WriteError;

/// A segment that is being prepared.
pub(crate) struct NextSegment {
    file: Box<dyn DiskFile>,
    size: u64,
    /// The offset up to which the zeros are written and synced.
    filled: u64,
}

impl NextSegment {
    /// Creates the file and makes its name durable. Reuses a file that an interrupted attempt has left.
    pub(crate) fn begin(disk: &dyn Disk, number: u64, size: u64) -> Result<Self, WriteError> {
        let name = LogOffset::new(number, 0).file();
        let failed = WriteError::Failed;
        let is_there = disk.exists(&name).map_err(failed)?;
        let left_over = if is_there { Some(disk.open(&name).map_err(failed)?) } else { None };
        let left_bytes = left_over.as_ref().map_or(Ok(0), |file| file.size()).map_err(failed)?;
        let size = size.max(left_bytes);
        let needed = size - left_bytes;
        let free = disk.free_bytes().map_err(failed)?;
        if free < needed {
            return Err(WriteError::Full { needed, free });
        }
        let file = match left_over.map_or_else(|| disk.create(&name), Ok) {
            Ok(file) => file,
            // There may be enough space for the zeros, but not for the name.
            Err(error) if error.is_full() => return Err(WriteError::Full { needed, free }),
            Err(error) => return Err(failed(error)),
        };
        // Otherwise a power failure could remove the file together with records that are synced in it.
        disk.sync_directory().map_err(failed)?;
        Ok(Self { file, size, filled: 0 })
    }

    /// Uses a file without valid records that recovery has found.
    pub(crate) fn found(disk: &dyn Disk, number: u64, found: Unused) -> Result<Self, DiskError> {
        let mut file = disk.open(&LogOffset::new(number, 0).file())?;
        if !found.is_blank {
            return Ok(Self { file, size: found.bytes, filled: 0 });
        }
        // The zeros may exist only in the cache of the operating system.
        file.sync_data()?;
        Ok(Self { file, size: found.bytes, filled: found.bytes })
    }

    /// Increases the size, but never reduces it.
    pub(crate) fn grow(&mut self, size: u64) {
        self.size = self.size.max(size);
    }

    /// Writes and syncs at most `bytes_max` more zeros. Can be called again after the disk was full.
    pub(crate) fn fill(&mut self, disk: &dyn Disk, bytes_max: u64) -> Result<(), WriteError> {
        let bytes = bytes_max.min(self.size - self.filled);
        if bytes == 0 {
            return Ok(());
        }
        match self.file.write_zeros(self.filled, bytes).and_then(|()| self.file.sync_data()) {
            Ok(()) => {
                self.filled += bytes;
                Ok(())
            }
            Err(error) if error.is_full() => {
                let free = disk.free_bytes().map_err(WriteError::Failed)?;
                Err(WriteError::Full { needed: self.size - self.filled, free })
            }
            Err(error) => Err(WriteError::Failed(error)),
        }
    }

    pub(crate) fn size(&self) -> u64 {
        self.size
    }

    pub(crate) fn filled(&self) -> u64 {
        self.filled
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.filled == self.size
    }

    /// The file, ready for records.
    ///
    /// # Panics
    /// If the file is not filled: records would depend on a length that is not synced.
    pub(crate) fn into_file(self) -> Box<dyn DiskFile> {
        assert!(self.is_ready(), "a segment is used before it is filled");
        self.file
    }
}

/// The numbers of all segments in the directory, in ascending order.
pub(crate) fn segments(disk: &dyn Disk) -> Result<Vec<u64>, DiskError> {
    let mut numbers: Vec<u64> = disk.list()?.iter().filter_map(|name| segment_number(name)).collect();
    numbers.sort_unstable();
    Ok(numbers)
}

/// The index at which the last run of consecutive numbers begins.
pub(crate) fn last_run(numbers: &[u64]) -> usize {
    numbers.windows(2).rposition(|pair| pair[0] + 1 != pair[1]).map_or(0, |gap| gap + 1)
}
