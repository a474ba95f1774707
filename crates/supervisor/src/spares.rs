//! The data directories of a machine that no server uses.
//!
//! | path inside `--data` | content |
//! |---|---|
//! | `machine/restore/group-N-backup-DIGEST/` | a backup that is arriving, or has arrived. The next restore reuses or deletes it |
//! | `machine/restore/group-N-kept-TIME-for-TIME/` | such a backup that is kept since the first time, for the succession with the second time |
//! | `set-aside/group-N-TIME/` | data that its group no longer uses |

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use quorate_basis::groups::directory_of;
use quorate_layout::splits::Split;
use quorate_storage::Identity;

use crate::protocol::KEPT_LASTS;
use crate::store::{Store, create, files_in, identity_in, sync};

const STAGING_DIRECTORY: &str = "restore";
const SPLIT_DIRECTORY: &str = "split";
const KEPT: &str = "-kept-";
const FOR: &str = "-for-";

impl Store {
    fn staging_directory(&self) -> PathBuf {
        self.own_directory().join(STAGING_DIRECTORY)
    }

    /// The directory for the backup of this group that has this digest.
    pub(crate) fn staged(&self, group: u8, digest: u64) -> PathBuf {
        self.staging_directory().join(format!("{}-backup-{digest:016x}", directory_of(group)))
    }

    /// The directory for the backup from which the child of this split is founded.
    pub(crate) fn for_child(&self, split: &Split) -> PathBuf {
        let cluster: String = split.cluster.chars().filter(char::is_ascii_hexdigit).collect();
        self.own_directory().join(SPLIT_DIRECTORY).join(format!("{cluster}-{}", split.attempt))
    }

    /// Deletes the backups for children, except for these. After a failure, the next call tries again.
    pub(crate) fn delete_for_children(&self, kept: &[PathBuf]) {
        let all = fs::read_dir(self.own_directory().join(SPLIT_DIRECTORY)).into_iter().flatten().flatten();
        all.map(|entry| entry.path())
            .filter(|path| !kept.contains(path))
            .for_each(|path| drop(fs::remove_dir_all(path)));
    }

    pub(crate) fn has_staged(&self) -> bool {
        fs::read_dir(self.staging_directory()).is_ok_and(|mut entries| entries.next().is_some())
    }

    /// The received backups of this group that no command is about to use.
    pub(crate) fn unclaimed(&self, group: u8, now_ms: u64) -> Vec<PathBuf> {
        let is_claimed = |ms: u64| u128::from(now_ms.abs_diff(ms)) < KEPT_LASTS.as_millis();
        let mut all = of_group(&self.staging_directory(), group);
        all.retain(|path| !kept(path).is_some_and(|(since_ms, _)| is_claimed(since_ms)));
        all
    }

    /// The backups of this group that were kept for a succession that has lost against the one with this
    /// time.
    pub(crate) fn superseded(&self, group: u8, time_ms: u64) -> Vec<PathBuf> {
        let mut all = of_group(&self.staging_directory(), group);
        all.retain(|path| kept(path).is_some_and(|(_, for_ms)| for_ms < time_ms));
        all
    }

    /// The directories of this group that were set aside.
    pub(crate) fn all_set_aside(&self, group: u8) -> Vec<PathBuf> {
        of_group(&self.set_aside_directory(), group)
    }

    /// The complete directories of this group that no server uses.
    pub(crate) fn spares(&self, group: u8) -> impl Iterator<Item = (PathBuf, Identity)> {
        let all = of_group(&self.staging_directory(), group).into_iter().chain(self.all_set_aside(group));
        all.filter_map(|path| identity_in(&path).ok()?.map(|identity| (path, identity)))
    }

    /// Protects a received backup from other commands. Returns false if it is gone, or if another command
    /// has claimed it: one directory can found only one cluster.
    pub(crate) fn keep(&self, group: u8, incarnation: u64, [now_ms, for_ms]: [u64; 2]) -> io::Result<bool> {
        let is_free = |path: &Path| path.starts_with(self.staging_directory()) && kept(path).is_none();
        let found = self.spares(group).find(|(path, it)| it.incarnation.0 == incarnation && is_free(path));
        let Some((path, _)) = found else { return Ok(false) };
        fs::rename(
            path,
            self.staging_directory().join(format!("{}{KEPT}{now_ms}{FOR}{for_ms}", directory_of(group))),
        )?;
        sync(&self.staging_directory()).map(|()| true)
    }

    /// Makes a backup that was kept available to other commands again.
    pub(crate) fn release(&self, group: u8, incarnation: u64) -> io::Result<()> {
        let found =
            self.spares(group).find(|(path, it)| it.incarnation.0 == incarnation && kept(path).is_some());
        let Some((path, Identity { origin: Some(origin), .. })) = found else { return Ok(()) };
        // Another command may have sent the same backup since.
        fs::rename(&path, self.staged(group, origin.digest)).or_else(|_| fs::remove_dir_all(&path))
    }

    /// Moves the files of a spare directory into the group's directory. Can be repeated after a crash.
    pub(crate) fn install(&self, group: u8, from: &Path) -> io::Result<()> {
        let directory = self.directory(group);
        if from.is_dir() {
            create(&directory)?;
            for name in files_in(from)? {
                fs::rename(from.join(&name), directory.join(&name))?;
            }
            sync(&directory)?;
            directory.parent().filter(|parent| parent.is_dir()).map(sync).transpose()?;
            // This fails if the operator keeps something of their own there, which does no harm.
            let _ = fs::remove_dir(from);
        }
        Ok(())
    }
}

fn of_group(parent: &Path, group: u8) -> Vec<PathBuf> {
    let prefix = format!("{}-", directory_of(group));
    let entries = fs::read_dir(parent).into_iter().flatten().flatten();
    entries.filter(|it| it.file_name().to_string_lossy().starts_with(&prefix)).map(|it| it.path()).collect()
}

/// Both times in the name of a backup that is kept.
fn kept(path: &Path) -> Option<(u64, u64)> {
    let (since_ms, for_ms) = path.file_name()?.to_str()?.split_once(KEPT)?.1.split_once(FOR)?;
    since_ms.parse().ok().zip(for_ms.parse().ok())
}
