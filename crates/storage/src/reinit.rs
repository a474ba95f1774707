//! Replaces the directory of a server that must join its cluster again as a new server.
//!
//! The running process stores the new identity in the file [`REINIT_FILE`]. The next process replaces all
//! files before it reads anything, in the same way as [`crate::force_recover`].

use std::sync::Arc;

use crate::directory::DirectoryError;
use crate::disk::{Disk, DiskError};
use crate::force_recover::{self, NEW_PREFIX};
use crate::identity::{self, Identity};
use crate::known_boots::KnownBoots;
use crate::prefixed_disk::PrefixedDisk;
use crate::small_file::SmallFile;

/// The file with the new identity.
pub const REINIT_FILE: &str = "reinit";
const FILE: SmallFile = SmallFile { name: REINIT_FILE, kind: b"QRTIDENT" };

/// Asks the next process to empty the directory, and to give it this new identity. Only the known boots of
/// the other servers stay. The result is durable on return.
///
/// # Panics
/// If the new identity already names a cluster. It must be unused, so that no vote was ever cast under it.
pub fn request(disk: &dyn Disk, identity: &Identity) -> Result<(), DiskError> {
    assert!(identity.founding.is_empty(), "a new directory belongs to no cluster");
    FILE.store(disk, &identity::encode(identity))
}

/// Reinitializes the directory, if `request` has asked for that. Call this before anything of the directory
/// is read.
pub(crate) fn execute(disk: &Arc<dyn Disk>) -> Result<(), DirectoryError> {
    let Some(new) = FILE.load(&**disk, identity::decode)? else { return Ok(()) };
    let old = identity::load(&**disk)?.ok_or(DirectoryError::IdentityMissing)?;
    force_recover::clean(&**disk)?;
    let new_directory: Arc<dyn Disk> = Arc::new(PrefixedDisk::new(Arc::clone(disk), NEW_PREFIX));
    KnownBoots::load(&**disk)?.store(&*new_directory)?;
    identity::store(&*new_directory, &new)?;
    force_recover::replace_files(&**disk, old.incarnation)?;
    Ok(())
}
