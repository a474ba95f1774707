//! The work of the first founder: all founders of a child must begin with the same backup of the parent.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use quorate_basis::file_disk::FileDisk;
use quorate_layout::splits::Split;
use quorate_raft::{Index, NodeId, Position, Term};
use quorate_storage::{ClusterId, Disk, Identity, SnapshotFile, SnapshotReceiver};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::sleep;

use super::{complain, connect, item, tell};
use crate::orders::staging::complete;
use crate::own::in_group;
use crate::protocol::{Reply, Request, Staging};
use crate::servers::Owner;
use crate::store::{create, identity_in};
use crate::succession::founded_by;
use crate::supervisor::Supervisor;
use crate::transfer::{PIECE_BYTES, Transfer};

/// Time between two questions while the parent writes its snapshot.
const ASK_EVERY: Duration = Duration::from_millis(50);
/// The pause after the first failure. It grows with each failure, because each backup is work for the parent.
const RETRY_AFTER: Duration = Duration::from_millis(250);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(10);
/// How long another machine may take for one piece of the backup.
const PIECE_WAIT: Duration = Duration::from_secs(15);

/// Runs until the members of the child are stored. The task is stopped if the split is cancelled.
pub(super) async fn copy(supervisor: Rc<Supervisor>, split: Split) {
    for turn in 0..u32::MAX {
        match try_copy(&supervisor, &split, turn as usize).await {
            Ok(()) => return tell(&supervisor, &split, "all machines of the new group have the data"),
            Err(error) => complain(&supervisor, &split, &error),
        }
        sleep(RETRY_AFTER.saturating_mul(turn + 1).min(RETRY_AFTER_MAX)).await;
    }
}

async fn try_copy(supervisor: &Supervisor, split: &Split, turn: usize) -> anyhow::Result<()> {
    let (directory, own) = (supervisor.store.for_child(split), supervisor.own.id);
    let identity = match identity_in(&directory) {
        Ok(Some(identity)) => identity,
        Ok(None) | Err(_) => {
            let parent = &mut connect(supervisor, split, turn).await?;
            let backup: String = item(&parent.run("BACKUP BEGIN").await?, 0)?;
            let fetched = fetch(parent, &backup, &directory, NodeId::new(own).context("no node id")?).await;
            // If this is lost, the server ends the backup after a timeout.
            let _ = parent.run(&format!("BACKUP END {backup}")).await;
            // A part of a backup must not keep a disk full that other groups use.
            fetched
                .inspect_err(|_| drop(fs::remove_dir_all(&directory)))
                .context("the backup cannot be fetched")?
        }
    };
    let origin = identity.origin.context("the copy has no origin")?;
    let file =
        Rc::new(SnapshotFile::open(&FileDisk::open_existing(&directory)?, origin.cluster, origin.position)?);
    let staging = Staging {
        group: split.child,
        origin: origin.to_bytes().to_vec(),
        bytes: file.bytes(),
        ..Staging::default()
    };
    let (view, mut peers, mut sending) = (supervisor.view(), BTreeMap::new(), JoinSet::new());
    for id in split.founders.iter().copied() {
        let machine = view.machine(id).with_context(|| format!("{} does not answer", view.name(id)))?;
        let peer =
            in_group(&machine.peer.parse()?, split.child, view.founding).context("its port is too high")?;
        peers.insert(id, peer.to_string());
        if id != own {
            let (tls, address) = (supervisor.tls.borrow().peers.clone(), machine.address.parse()?);
            let request = Request::StageChild(split.clone(), staging.clone());
            let mut transfer = Transfer { file: Rc::clone(&file), request, wait: PIECE_WAIT, resumed_at: 0 };
            sending.spawn_local(async move { (id, transfer.run(tls, &address).await) });
        }
    }
    let mut incarnations = BTreeMap::from([(own, identity.incarnation.0)]);
    for (id, reply) in sending.join_all().await {
        let Reply::Staged(incarnation) = reply.and_then(Reply::accepted).with_context(|| view.name(id))?
        else {
            bail!("{} takes no backup", view.name(id));
        };
        incarnations.insert(id, incarnation);
    }
    let mut members = founded_by(&peers, &incarnations, Some(split.child));
    // The proxies need these addresses at the takeover. The reports of the servers would reach them later.
    for (id, place) in &mut members.members {
        let client =
            view.machine(*id).and_then(|it| in_group(&it.client.parse().ok()?, split.child, view.founding));
        place.client = client.map(|address| address.to_string()).unwrap_or_default();
    }
    supervisor.promise(|state| {
        if let Some(child) = state.child.as_mut().filter(|child| child.split == *split) {
            child.members.get_or_insert(members);
        }
    })
}

/// Turns this backup of the parent into a directory on which a server can start.
async fn fetch(parent: &mut Owner, backup: &str, directory: &Path, own: NodeId) -> anyhow::Result<Identity> {
    let state = loop {
        let state = parent.run_with(&format!("BACKUP STATE {backup}"), None, PIECE_WAIT).await?;
        if item::<String>(&state, 0)? == "ready" {
            break state;
        }
        sleep(ASK_EVERY).await;
    };
    let (position, bytes) =
        (Position::new(Term(item(&state, 2)?), Index(item(&state, 1)?)), item::<u64>(&state, 3)?);
    let cluster = ClusterId::parse(&item::<String>(&state, 4)?).context("it names no cluster")?;
    ensure!(position.index.0 > 0 && position.term.0 > 0, "it is empty");
    let directory = directory.to_owned();
    // The supervisor must keep answering while the disk is slow.
    let (disk, mut receiver) = spawn_blocking(move || {
        if directory.exists() {
            fs::remove_dir_all(&directory)?;
        }
        create(&directory)?;
        let disk: Arc<dyn Disk> = Arc::new(FileDisk::open(&directory)?);
        anyhow::Ok((Arc::clone(&disk), SnapshotReceiver::open(disk, cluster, position)?))
    })
    .await??;
    while receiver.received() < bytes {
        let offset = receiver.received();
        let piece = parent
            .run_with(&format!("BACKUP READ {backup} {offset} {PIECE_BYTES}"), None, PIECE_WAIT)
            .await?;
        let piece = piece.as_text().filter(|piece| !piece.is_empty()).context("it ends too early")?.clone();
        receiver = spawn_blocking(move || receiver.chunk(offset, &piece).map(|_| receiver)).await??;
    }
    spawn_blocking(move || complete(&disk, receiver, own, None)).await?
}
