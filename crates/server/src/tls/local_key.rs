//! The key of clusters that exist only on this machine. All servers of one Unix user share the key, so
//! nothing has to be set up, and the servers of other users cannot connect.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use quorate_basis::cluster_key::ClusterKey;
use quorate_basis::wording::shell_word;

const FILE: &str = "loopback.key";

/// The path of the key file. Creates the file if it does not exist.
pub(super) fn path() -> anyhow::Result<PathBuf> {
    let directory = state_directory()
        .context("there is no place for the key that the servers on this machine share: set HOME, or use --cluster-key")?;
    let path = directory.join(FILE);
    if !path.exists() {
        create(&directory, &path).with_context(|| {
            format!("cannot create {}, which the servers on this machine share; to use another file, set --cluster-key", path.display())
        })?;
    }
    let mode = fs::metadata(&path).with_context(|| path.display().to_string())?.permissions().mode();
    if mode & 0o077 != 0 {
        let word = shell_word(&path);
        bail!("other users can read the key of this machine's servers: run `chmod 600 {word}`");
    }
    Ok(path)
}

fn state_directory() -> Option<PathBuf> {
    let absolute = |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let state = absolute("XDG_STATE_HOME").or_else(|| Some(absolute("HOME")?.join(".local/state")))?;
    Some(state.join("quorate"))
}

/// Creates the key file. If several servers start at once, the first complete key wins.
fn create(directory: &Path, path: &Path) -> anyhow::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    let draft = directory.join(format!("{FILE}.{}", std::process::id()));
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&draft)?;
    file.write_all(ClusterKey::create()?.as_bytes())?;
    file.sync_all()?;
    let linked = fs::hard_link(&draft, path);
    fs::remove_file(&draft)?;
    match linked {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        linked => Ok(linked?),
    }
}
