//! Reserves a little disk space that only the small files of a data directory can use. A server whose disk is
//! full needs this space to start: each start writes a new identity before the old identity is deleted.

use crate::disk::{Disk, DiskError};

/// The file that takes the space. Its content has no meaning.
const FILE: &str = "start-reserve";
/// The size of the file: much more than all small files together.
const BYTES: u64 = 64 << 10;

/// Frees the reserved space. Returns whether any space was reserved.
pub(crate) fn release(disk: &dyn Disk) -> Result<bool, DiskError> {
    let exists = disk.exists(FILE)?;
    if exists {
        disk.remove(FILE)?;
        disk.sync_directory()?;
    }
    Ok(exists)
}

/// Reserves the space, unless it is already reserved. Does nothing on a full disk.
pub(crate) fn renew(disk: &dyn Disk) -> Result<(), DiskError> {
    if disk.exists(FILE)? {
        if disk.open_to_read(FILE)?.size()? == BYTES {
            return Ok(());
        }
        // A power failure has truncated the file.
        disk.remove(FILE)?;
    }
    match take(disk) {
        Err(error) if error.is_full() => {
            if disk.exists(FILE)? {
                disk.remove(FILE)?;
            }
            Ok(())
        }
        result => result,
    }
}

fn take(disk: &dyn Disk) -> Result<(), DiskError> {
    disk.create(FILE)?.write_zeros(0, BYTES)
}
