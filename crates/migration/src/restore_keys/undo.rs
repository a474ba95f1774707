//! Keeps the present data before a database is restored. An undo is a restore from that file.

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use quorate_backup::groups::create_file_of;
use quorate_basis::groups::file_of;
use quorate_basis::wording::shell_word;
use quorate_keyspace::dump::checksum_after;
use quorate_storage::SnapshotFile;

use super::selection::{OneDatabase, Selection};
use crate::backup_file;

/// The settings for the saved backups, and for the command that restores them.
pub struct Undo {
    /// The directory of the files.
    pub directory: PathBuf,
    /// The flags with which the user has reached the cluster, each after a space.
    pub flags: String,
}

impl Undo {
    /// Stores the backups of the groups that will change, and says how to get back to them. A repeated run
    /// never replaces a file. It stores another one only if it would lose data.
    pub(super) fn prepare(
        &self,
        selection: &Selection<'_>,
        database: OneDatabase,
        origin: &str,
        backups: &[SnapshotFile],
        loses_data: bool,
    ) -> anyhow::Result<String> {
        let into = database.into;
        if database.is_copy() {
            return Ok(format!("To undo this, send FLUSHDB in database {into}.\n"));
        }
        let directory = std::path::absolute(&self.directory)?;
        let id = checksum_after(
            0,
            format!("{} {} {:?}", backups[0].cluster(), origin, selection.pattern).as_bytes(),
        );
        let path_of =
            |number: u32| directory.join(format!("undo-database-{into}-{:08x}-{number}.snap", id as u32));
        // The file of the last group is written last.
        let exists = |path: PathBuf| path.exists() || file_of(backups.len() as u8, &path).exists();
        let number = (1..u32::MAX).find(|number| !exists(path_of(*number))).context("too many files")?;
        let only = selection.pattern.map(|it| format!(" --only {} --delete", shell_word(Path::new(it))));
        // Applications may have kept writing, and the undo would also take their writes back.
        let yes = if selection.replaces_database() { " --yes" } else { "" };
        let command = |number| {
            let from = shell_word(&path_of(number));
            let flags = format!("{}{}{yes}", only.as_deref().unwrap_or_default(), self.flags);
            format!("quorate restore --from {from} --database {into}{flags}")
        };
        if number == 1 || loses_data {
            store(backups, &path_of(number)).context(
                "nothing was changed, because the present data cannot be saved. --undo-dir can name another directory",
            )?;
        }
        Ok(match number {
            1 => format!("To undo this: `{}`\n", command(1)),
            _ if !loses_data => format!("To undo this and the earlier runs: `{}`\n", command(1)),
            _ => format!(
                "To undo this and the earlier runs: `{}`\nTo undo only this run: `{}`\n",
                command(1),
                command(number)
            ),
        } + "An undo also takes back all later writes to these keys. Its backup also has other databases, unencrypted: \
             delete it when you no longer need it.\n")
    }
}

/// There are several backups only for a spread database, and then one of each group.
fn store(backups: &[SnapshotFile], path: &Path) -> anyhow::Result<()> {
    match backups {
        [only] => backup_file::copy(only, path),
        _ => (1..)
            .zip(backups)
            .try_for_each(|(group, it)| backup_file::copy(it, &create_file_of(group, path)?)),
    }
}
