//! The small files of a data directory, which are always replaced as a whole.
//!
//! | at | bytes | field |
//! |---|---|---|
//! | 0 | 8 | type of the file, for example `QRTIDENT` |
//! | 8 | 4 | CRC-32C of all bytes from 12 on |
//! | 12 | 4 | format version: 1 |
//! | 16 | … | content |

use std::ops::RangeInclusive;

use crate::disk::{Disk, DiskError, read_file};
use crate::fields::{Fields, u32_at};
use crate::start_reserve;

/// The version of the format. The next version must be 4, because builds that predate this format used 2 and
/// 3.
const FORMAT: u32 = 1;
const OLDER_FORMATS: RangeInclusive<u32> = 2..=3;
const HEAD_BYTES: usize = 16;

/// Why a small file could not be read.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// The disk failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The content is not what was written.
    #[error("the file {file} is damaged ({what})")]
    Damaged {
        /// The file's name.
        file: &'static str,
        /// The problem.
        what: &'static str,
    },
    /// A newer version of Quorate wrote the file.
    #[error(
        "the file {file} has format {found}, but this version reads only up to {FORMAT}: start a newer version"
    )]
    NewerFormat {
        /// The file's name.
        file: &'static str,
        /// The file's format version.
        found: u32,
    },
    /// A binary of commit 8ad3ecf wrote the file.
    #[error(
        "the file {file} was written by a binary of commit 8ad3ecf. Start that binary again, write a backup \
         with it (`quorate backup --out FILE`), and create new data directories from the backup with this \
         binary (`quorate restore --from FILE --data DIR --id 1`)"
    )]
    OlderProgram {
        /// The file's name.
        file: &'static str,
    },
}

/// The name and the type of a small file.
pub(crate) struct SmallFile {
    pub(crate) name: &'static str,
    pub(crate) kind: &'static [u8; 8],
}

impl SmallFile {
    /// The name of the file until it is complete. A file of this name that a crash leaves behind is ignored.
    pub(crate) fn new_name(&self) -> String {
        format!("{}.new", self.name)
    }

    /// Replaces the file. The result is durable on return. After an error or a crash, the old or the new
    /// content exists.
    pub(crate) fn store(&self, disk: &dyn Disk, content: &[u8]) -> Result<(), DiskError> {
        self.rename_new(disk, content)?;
        disk.sync_directory()
    }

    /// Replaces the file, but a power failure may restore the old file.
    pub(crate) fn rename_new(&self, disk: &dyn Disk, content: &[u8]) -> Result<(), DiskError> {
        let written = match self.write_new(disk, content) {
            Err(error) if error.is_full() && start_reserve::release(disk)? => self.write_new(disk, content),
            result => result,
        };
        written?;
        disk.rename(&self.new_name(), self.name)?;
        start_reserve::renew(disk)
    }

    fn write_new(&self, disk: &dyn Disk, content: &[u8]) -> Result<(), DiskError> {
        let new_name = self.new_name();
        if disk.exists(&new_name)? {
            disk.remove(&new_name)?;
        }
        let mut file = disk.create(&new_name)?;
        file.write_at(0, &self.encode(content))?;
        // The sync comes before the rename, so that the final name never belongs to an incomplete file.
        file.sync_data()
    }

    /// Reads the file; `None` if it does not exist. `decode` must read the whole content.
    pub(crate) fn load<T>(
        &self,
        disk: &dyn Disk,
        decode: fn(&mut Fields<'_>) -> Option<T>,
    ) -> Result<Option<T>, FileError> {
        if !disk.exists(self.name)? {
            return Ok(None);
        }
        self.decode(&read_file(disk, self.name)?, decode).map(Some)
    }

    fn encode(&self, content: &[u8]) -> Vec<u8> {
        let rest = [&FORMAT.to_le_bytes(), content].concat();
        [&self.kind[..], &crc32c::crc32c(&rest).to_le_bytes(), &rest].concat()
    }

    fn decode<T>(&self, bytes: &[u8], decode: fn(&mut Fields<'_>) -> Option<T>) -> Result<T, FileError> {
        let damaged = |what| FileError::Damaged { file: self.name, what };
        let (head, content) = bytes.split_at_checked(HEAD_BYTES).ok_or_else(|| damaged("it is too short"))?;
        if &head[..8] != self.kind {
            return Err(damaged("it is a file of another type"));
        }
        if crc32c::crc32c(&bytes[12..]) != u32_at(head, 8) {
            return Err(damaged("its checksum is wrong"));
        }
        let found = u32_at(head, 12);
        if OLDER_FORMATS.contains(&found) {
            return Err(FileError::OlderProgram { file: self.name });
        }
        if found != FORMAT {
            return Err(FileError::NewerFormat { file: self.name, found });
        }
        let mut fields = Fields(content);
        let decoded = decode(&mut fields).filter(|_| fields.0.is_empty());
        decoded.ok_or_else(|| damaged("its content is invalid"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim_disk::SimDisk;

    #[test]
    fn every_change_of_a_small_file_is_detected() {
        let file = SmallFile { name: "test", kind: b"QRTTESTS" };
        let disk = SimDisk::new();
        fn number(fields: &mut Fields<'_>) -> Option<u64> {
            fields.u64()
        }
        let load = |disk: &SimDisk| file.load(disk, number);
        assert!(load(&disk).unwrap().is_none());
        file.store(&disk, &7_u64.to_le_bytes()).unwrap();
        assert_eq!(load(&disk).unwrap(), Some(7));
        let bytes = disk.content("test").unwrap();
        for at in 0..bytes.len() {
            for bit in 0..8 {
                let disk = disk.fork();
                disk.flip_bit("test", at as u64, bit);
                assert!(matches!(load(&disk), Err(FileError::Damaged { .. })), "bit {bit} of byte {at}");
            }
            disk.plant("test", Some(bytes[..at].to_vec()));
            assert!(matches!(load(&disk), Err(FileError::Damaged { .. })), "cut to {at} bytes");
        }
        let mut older = bytes;
        older[12] = 3;
        let checksum = crc32c::crc32c(&older[12..]);
        older[8..12].copy_from_slice(&checksum.to_le_bytes());
        disk.plant("test", Some(older));
        assert!(matches!(load(&disk), Err(FileError::OlderProgram { .. })));
        file.store(&disk, &[0; 9]).unwrap();
        assert!(matches!(load(&disk), Err(FileError::Damaged { .. })), "a byte too many");
    }
}
