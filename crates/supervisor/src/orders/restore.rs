//! Receives a backup from `quorate machines restore` of version 0.3, and turns it into the group's data
//! directory. That command has already retired the old cluster, so a refusal would leave no cluster.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;
use std::time::Duration;

use quorate_basis::groups::file_of;
use tokio::io::AsyncReadExt as _;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::promise;
use crate::process::own_binary;
use crate::protocol::{Connection, Reply};
use crate::servers::Found;
use crate::store::{Discard, create};
use crate::supervisor::Supervisor;

/// The name under which a backup is kept while it is restored.
const BACKUP_FILE: &str = "backup.snap";
/// The bytes that are written to the disk at once.
const PIECE_BYTES: u64 = 4 << 20;
/// The transfer is given up if one piece takes longer than this.
const PIECE_WAIT: Duration = Duration::from_secs(60);

pub(super) async fn restore(
    supervisor: &Supervisor,
    group: u8,
    bytes: u64,
    connection: &mut Connection,
) -> Result<(), Reply> {
    make_room(supervisor, group)?;
    let slot = &supervisor.slots[&group];
    slot.borrow_mut().is_restoring = true;
    let from = supervisor.store.own_directory().join(BACKUP_FILE);
    let file = if supervisor.own.settings.groups > 1 { file_of(group, &from) } else { from.clone() };
    let restored = async {
        connection.send(&Reply::Done).await?;
        receive(connection, &file, bytes).await?;
        create_directory(supervisor, group, &from).await
    };
    let restored = restored.await;
    // If this fails, the next restore overwrites the file.
    let _ = fs::remove_file(&file);
    slot.borrow_mut().is_restoring = false;
    restored.map_err(|error| Reply::Refused(format!("group {group} cannot be restored: {error}")))
}

/// Fails until the group has no directory and no server on this machine.
fn make_room(supervisor: &Supervisor, group: u8) -> Result<(), Reply> {
    let (slot, found) = (supervisor.slots[&group].borrow(), Found::read(&supervisor.store, group));
    if supervisor.state().map.groups.contains_key(&group) || slot.is_restoring {
        return Err(Reply::Refused(format!("another command has created group {group}, or is restoring it")));
    }
    if slot.is_paused {
        return Err(Reply::Refused(format!(
            "its server of group {group} is stopped: run `quorate machines start --group {group}` there"
        )));
    }
    let is_free = found == Found::Nothing && slot.running.is_none();
    promise(supervisor, |state| {
        state.founders.remove(&group);
        if !is_free {
            state.discarding.entry(group).or_insert(Discard::now());
        }
    })?;
    match supervisor.state().discarding.contains_key(&group) {
        true => Err(Reply::NotYet(format!("it is setting its earlier data of group {group} aside"))),
        false => Ok(()),
    }
}

async fn receive(connection: &mut Connection, path: &Path, mut left: u64) -> io::Result<()> {
    path.parent().map(create).transpose()?;
    let mut file = File::create(path)?;
    while left > 0 {
        let mut piece = vec![0; left.min(PIECE_BYTES) as usize];
        timeout(PIECE_WAIT, connection.0.read_exact(&mut piece)).await??;
        left -= piece.len() as u64;
        // The supervisor must keep answering while the disk is slow.
        file = spawn_blocking(move || file.write_all(&piece).map(|()| file)).await??;
    }
    Ok(())
}

/// Runs `quorate restore` in a process of its own, because verifying a backup needs the memory of its data.
async fn create_directory(supervisor: &Supervisor, group: u8, from: &Path) -> io::Result<()> {
    let (mut command, settings) = (own_binary(), &supervisor.own.settings);
    command.env_clear().arg("restore").arg("--from").arg(from).arg("--data").arg(&settings.data);
    command.args(["--id", &supervisor.own.id.to_string(), "--groups", &settings.groups.to_string()]);
    if supervisor.own.settings.groups > 1 {
        command.args(["--group", &group.to_string()]);
    }
    let output = command.kill_on_drop(true).output().await?;
    match output.status.success() {
        true => Ok(()),
        false => Err(io::Error::other(format!(
            "{} ({})",
            String::from_utf8_lossy(&output.stderr).trim(),
            output.status
        ))),
    }
}
