//! Sends a growing snapshot file to the drive in small steps, because a sync of the log waits behind
//! whatever the drive was given before.

use super::SYNC_STEP_BYTES;
use crate::disk::{DiskError, DiskFile};

/// A process cannot end during a sync, so even a slow disk must write this much within seconds.
const HURRIED_SYNC_STEP_BYTES: u64 = 64 << 20;

/// How far a file has been sent to the drive.
#[derive(Debug, Default)]
pub(super) struct Syncs {
    /// The file is synced up to here.
    synced: u64,
    /// The drive was asked to write the file up to here.
    started: u64,
    is_hurried: bool,
}

impl Syncs {
    pub(super) fn hurry(&mut self) {
        self.is_hurried = true;
    }

    /// Called after each block, with the offset of its end.
    pub(super) fn written(&mut self, file: &mut dyn DiskFile, end: u64) -> Result<(), DiskError> {
        // In a hurry, a drive that keeps up leaves nothing in the cache, so the same pages serve again. What
        // a slower drive writes only during the sync stays there, and the next start need not read it.
        let (from, step_bytes) = match self.is_hurried {
            true => (self.synced, HURRIED_SYNC_STEP_BYTES),
            false => (self.started, SYNC_STEP_BYTES),
        };
        file.evict(from, end - from);
        self.started = end;
        if end - self.synced >= step_bytes {
            file.sync_data()?;
            self.synced = end;
        }
        Ok(())
    }
}
