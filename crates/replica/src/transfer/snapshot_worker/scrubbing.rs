//! The reads of scrubbing. A failed read counts as damage, and does not end the process: the server may have
//! the last intact copy of the data in memory.

use quorate_raft::Position;
use quorate_storage::snapshot::file_name;
use quorate_storage::{Disk, LogReader, SnapshotCheck, SnapshotError, SnapshotFile};

use crate::status::LogDamage;
use crate::transfer::jobs::{ScrubJob, ScrubNews};

/// The bytes of entries in one read.
const LOG_BYTES: usize = 1 << 20;

/// The snapshot that is being reread.
#[derive(Default)]
pub(super) struct Scrubber(Option<SnapshotCheck>);

impl Scrubber {
    pub(super) fn work(&mut self, disk: &dyn Disk, log: &LogReader, job: ScrubJob) -> ScrubNews {
        match job {
            ScrubJob::Snapshot(position) => match self.read_block(disk, position) {
                Ok(true) => ScrubNews::BlockRead,
                Err(SnapshotError::Disk(error)) if error.is_not_found() => {
                    ScrubNews::SnapshotRead { position, damage: None }
                }
                ended => ScrubNews::SnapshotRead { position, damage: ended.err().map(|it| it.to_string()) },
            },
            ScrubJob::Log { first, last } => {
                log.drop_cache(first);
                let reached = match log.read(first, last, LOG_BYTES) {
                    Ok(entries) => Ok(entries.last().map_or(last, |entry| entry.position.index)),
                    Err(error) => Err(LogDamage { file: error.file(), why: error.to_string() }),
                };
                ScrubNews::LogRead { first, last, reached }
            }
        }
    }

    /// Returns whether there are more blocks.
    fn read_block(&mut self, disk: &dyn Disk, position: Position) -> Result<bool, SnapshotError> {
        let begun = self.0.take().filter(|check| check.position() == position);
        // This fails once a newer snapshot has replaced the file, whose space must not stay in use.
        let file = disk.open_to_read(&file_name(position))?;
        let mut check = match begun {
            Some(check) => check,
            None => {
                file.drop_cache();
                SnapshotCheck::new(SnapshotFile::open_named(disk, &file_name(position))?)
            }
        };
        self.0 = check.goes_on()?.then_some(check);
        Ok(self.0.is_some())
    }
}
