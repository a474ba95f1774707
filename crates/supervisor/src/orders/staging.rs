//! Receives a backup into a directory beside the group's data, while the group keeps serving. The backup
//! needs neither memory nor a second copy on the disk, and an interrupted transfer continues.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use quorate_basis::address::parse_id;
use quorate_basis::clock::now_ms;
use quorate_basis::file_disk::FileDisk;
use quorate_layout::splits::Split;
use quorate_raft::NodeId;
use quorate_storage::{
    Disk, Identity, IfMissing, Incarnation, Origin, SEGMENT_BYTES_DEFAULT, SnapshotReceiver, Wal, WalConfig,
    identity,
};
use tokio::io::AsyncReadExt as _;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::{claim, promise};
use crate::protocol::{Connection, KEPT_LASTS, Reply, Staging};
use crate::store::{create, identity_in};
use crate::succession::pending;
use crate::supervisor::Supervisor;

/// The bytes that are written to the disk at once.
const PIECE_BYTES: u64 = 1 << 20;
/// The transfer is given up if one piece takes longer than this.
const PIECE_WAIT: Duration = Duration::from_secs(30);

/// Returns the incarnation of the new directory.
pub(super) async fn stage(
    supervisor: &Supervisor,
    backup: &Staging,
    connection: &mut Connection,
) -> Result<u64, Reply> {
    promise(supervisor, |state| state.restore_command.clone_from(&backup.command))?;
    receive_alone(supervisor, backup, None, connection).await
}

/// Like [`stage`], for the child of a split.
pub(super) async fn stage_child(
    supervisor: &Supervisor,
    split: &Split,
    backup: &Staging,
    connection: &mut Connection,
) -> Result<u64, Reply> {
    if !supervisor.state().child.as_ref().is_some_and(|it| it.split == *split && it.members.is_none()) {
        return Err(Reply::NotYet("it does not know of this split yet".to_owned()));
    }
    receive_alone(supervisor, backup, Some(supervisor.store.for_child(split)), connection).await
}

async fn receive_alone(
    supervisor: &Supervisor,
    backup: &Staging,
    for_child: Option<PathBuf>,
    connection: &mut Connection,
) -> Result<u64, Reply> {
    let group = backup.group;
    if !supervisor.preparations.receiving.borrow_mut().insert(group) {
        return Err(Reply::NotYet(format!("it is receiving group {group} from another command")));
    }
    let staged = receive(supervisor, backup, for_child, connection).await;
    supervisor.preparations.receiving.borrow_mut().remove(&group);
    staged.map_err(|error| Reply::Refused(format!("the backup of group {group} cannot be stored: {error:#}")))
}

async fn receive(
    supervisor: &Supervisor,
    backup: &Staging,
    for_child: Option<PathBuf>,
    connection: &mut Connection,
) -> anyhow::Result<u64> {
    let origin =
        backup.origin[..].try_into().ok().and_then(Origin::from_bytes).context("it has no origin")?;
    let directory = for_child.clone().unwrap_or_else(|| supervisor.store.staged(backup.group, origin.digest));
    let own = parse_id(&supervisor.own.id.to_string()).map_err(anyhow::Error::msg)?;
    let is_wanted = |identity: &Identity| identity.origin == Some(origin) && identity.node == own;
    let found = identity_in(&directory);
    if let Some(identity) = found.as_ref().ok().and_then(Option::as_ref).filter(|it| is_wanted(it)) {
        connection.send(&Reply::SendFrom(backup.bytes)).await?;
        return Ok(identity.incarnation.0);
    }
    let is_partial = matches!(found, Ok(None)) && !has_snapshot(&directory);
    let mut others = for_child.map_or_else(|| deletable(supervisor, backup.group), |own| vec![own]);
    others.retain(|path| path.exists() && (*path != directory || !is_partial));
    // The supervisor must keep answering while the disk is slow.
    let (disk, mut receiver) = spawn_blocking(move || {
        others.iter().try_for_each(fs::remove_dir_all)?;
        create(&directory)?;
        let disk: Arc<dyn Disk> = Arc::new(FileDisk::open(&directory)?);
        let receiver = SnapshotReceiver::open(Arc::clone(&disk), origin.cluster, origin.position)?;
        anyhow::Ok((disk, receiver))
    })
    .await??;
    connection.send(&Reply::SendFrom(receiver.received())).await?;
    while let left @ 1.. = backup.bytes.saturating_sub(receiver.received()) {
        let (offset, mut piece) = (receiver.received(), vec![0; left.min(PIECE_BYTES) as usize]);
        timeout(PIECE_WAIT, connection.0.read_exact(&mut piece)).await??;
        receiver = spawn_blocking(move || receiver.chunk(offset, &piece).map(|_| receiver)).await??;
    }
    let identity = spawn_blocking(move || complete(&disk, receiver, own, Some(origin.digest))).await??;
    Ok(identity.incarnation.0)
}

/// Whether a transfer has ended here, without the steps after it.
fn has_snapshot(directory: &Path) -> bool {
    let disk = FileDisk::open_existing(directory);
    disk.and_then(|disk| quorate_storage::snapshot::list(&disk)).is_ok_and(|all| !all.is_empty())
}

/// Verifies the backup as the disk returns it, and makes the directory one on which a server can start.
pub(crate) fn complete(
    disk: &Arc<dyn Disk>,
    receiver: SnapshotReceiver,
    own: NodeId,
    expected_digest: Option<u64>,
) -> anyhow::Result<Identity> {
    if !receiver.is_complete() {
        bail!("it ends too early");
    }
    let file = receiver.finish()?;
    let origin =
        Origin { cluster: file.cluster(), position: file.position(), digest: file.verify(&mut |_, _| {})? };
    ensure!(
        expected_digest.is_none_or(|digest| digest == origin.digest),
        "it has changed since it was verified"
    );
    let incarnation = Incarnation(getrandom::u64().context("the operating system gives no random numbers")?);
    let identity = Identity { origin: Some(origin), ..Identity::new(own, incarnation) };
    let config = WalConfig {
        owner: identity.incarnation,
        segment_bytes: SEGMENT_BYTES_DEFAULT,
        if_missing: IfMissing::Create,
        snapshot: origin.position,
        memory_bytes: 0,
    };
    drop(Wal::open(Arc::clone(disk), &config)?);
    identity::store(&**disk, &identity)?;
    Ok(identity)
}

/// The received backups of this group that neither a command nor a succession needs.
fn deletable(supervisor: &Supervisor, group: u8) -> Vec<PathBuf> {
    let (state, mut all) = (supervisor.state(), supervisor.store.unclaimed(group, now_ms()));
    let successor = pending(&state, group).and_then(|succession| succession.successor.as_ref());
    let is_named = |identity: Identity| {
        successor.is_some_and(|it| it.place_of(supervisor.own.id, identity.incarnation.0).is_some())
    };
    all.retain(|path| !identity_in(path).ok().flatten().is_some_and(is_named));
    all.retain(|path| state.installing.get(&group) != Some(path));
    all
}

pub(super) fn keep(supervisor: &Supervisor, group: u8, incarnation: u64, time_ms: u64) -> Result<(), Reply> {
    match supervisor.store.keep(group, incarnation, [now_ms(), time_ms]) {
        Ok(true) => claim(supervisor),
        Ok(false) => Err(Reply::Refused(format!("another command has taken its backup of group {group}"))),
        Err(error) => Err(Reply::Refused(format!("its backup of group {group} cannot be kept: {error}"))),
    }
}

pub(super) async fn clean(supervisor: &Supervisor, includes_set_aside: bool) -> Result<(), Reply> {
    let mut unused = Vec::new();
    for group in supervisor.slots.keys().copied() {
        let state = supervisor.state();
        if supervisor.preparations.is_receiving(group) {
            return Err(Reply::Refused(format!(
                "a restore is sending it group {group}: stop that command first"
            )));
        }
        let is_moving = state.discarding.contains_key(&group) || state.installing.contains_key(&group);
        if includes_set_aside && (is_moving || pending(&state, group).is_some()) {
            return Err(Reply::NotYet(format!("it is moving the data of group {group}")));
        }
        unused.extend(deletable(supervisor, group));
        unused.extend(supervisor.store.all_set_aside(group).into_iter().filter(|_| includes_set_aside));
    }
    let delete = |path: &PathBuf| match fs::remove_dir_all(path) {
        // An earlier request may still be deleting.
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(format!("{} cannot be deleted: {error}", path.display()))
        }
        Ok(()) | Err(_) => Ok(()),
    };
    let deleted = spawn_blocking(move || unused.iter().try_for_each(delete)).await;
    deleted.unwrap_or_else(|error| Err(error.to_string())).map_err(Reply::Refused)?;
    match supervisor.store.has_staged() {
        true => Err(Reply::Refused(format!(
            "a restore is about to use its files. If that restore no longer runs, try again in {} minutes",
            KEPT_LASTS.as_secs() / 60
        ))),
        false => Ok(()),
    }
}
