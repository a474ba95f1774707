//! The backup of one group: verifies it, and sends it to the machines.

use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;

use anyhow::Context as _;
use quorate_backup::groups::{file_in, later_sharding_in};
use quorate_basis::progress::Progress;
use quorate_basis::wording::{plural, utc};
use quorate_keyspace::Sharding;
use quorate_storage::{Origin, SnapshotFile};
use quorate_supervisor::protocol::{Reply, Request, Staging};
use quorate_supervisor::transfer::{PIECE_BYTES, Transfer};
use tokio::task::JoinSet;

use super::super::cluster::{Cluster, Setback, outcome};
use super::super::patience::Patience;
use crate::cli::{Failed, backup_file, complain, old_backup};

/// The verified backup of one group.
pub(super) struct Backup {
    group: u8,
    file: Rc<SnapshotFile>,
    pub(super) origin: Origin,
    pub(super) memory_bytes: u64,
    pub(super) summary: String,
    /// The group already existed when the backup was taken.
    pub(super) is_after_split: bool,
}

impl Backup {
    /// Builds the state of the backup, so that no machine gets a file on which its server could not start.
    /// Servers may run on this machine, so this ends before the memory runs out, unless `ignore_size` is set.
    pub(super) fn verify(
        from: &Path,
        group: u8,
        sharding: Sharding,
        is_only_group: bool,
        ignore_size: bool,
    ) -> anyhow::Result<Self> {
        anyhow::ensure!(
            !from.is_dir() && !from.starts_with("s3:"),
            "{} is not a file on this machine. For an archive, write a backup first: `quorate restore --from \
             archive --out backup.snap`",
            from.display()
        );
        // A backup from before the split has the keys of this group in the file of an ancestor.
        let (founding, own) = (
            Sharding::new(sharding.founding_groups(), sharding.has_whole_database_0()).unwrap_or(sharding),
            file_in(sharding, group, from),
        );
        let of_holder = file_in(sharding, later_sharding_in(founding, from).holder_of(group), from);
        anyhow::ensure!(
            own == of_holder || !own.exists() || !of_holder.exists(),
            "{} and {} both have the keys of group {group}, from different times: move one of them away",
            own.display(),
            of_holder.display()
        );
        // `quorate backup --group` writes the named file itself, and a parent's file can have its child's
        // keys.
        let is_named = is_only_group && !own.exists() && from.exists();
        let path = if of_holder.exists() {
            of_holder
        } else if is_named {
            from.to_owned()
        } else {
            own
        };
        let name = || path.display().to_string();
        let mut progress = Progress::new(format!("verifying {}", name()), &complain);
        let (file, mut next_look) = (backup_file::open(&path).with_context(name)?, 0);
        let mut has_memory = |offset: u64| {
            if offset >= next_look && !ignore_size {
                next_look = offset + PIECE_BYTES as u64;
                anyhow::ensure!(
                    quorate::has_memory_left(),
                    "this machine has too little free memory to verify the backup, so nothing was changed. Run \
                     the command on a machine with more, such as a spare machine, or use --ignore-size"
                );
            }
            Ok(())
        };
        let (mut file, mut machine) =
            old_backup::load_while(file, &mut progress, &mut has_memory).with_context(name)?;
        let (found, wanted) =
            (machine.keyspace().placement(), sharding.placement(group).context("no such group")?);
        let (is_whole, count) = (found.sharding().has_whole_database_0(), found.sharding().founding_groups());
        anyhow::ensure!(
            count == sharding.founding_groups(),
            "{} is the backup of a cluster with groups = {count}, so nothing was changed. Restore it on machines with that setting",
            name()
        );
        anyhow::ensure!(
            found.sharding().agrees_with(sharding),
            "{} is the backup of a cluster with whole-database-0 = {is_whole}, so nothing was changed. Restore it \
             on machines with that setting, or export it to an RDB file and import that file",
            name()
        );
        if !machine.is_exactly(wanted) {
            machine.narrow_to(wanted).map_err(anyhow::Error::msg).with_context(name)?;
            file = backup_file::temporary(|directory| backup_file::write(&machine, directory))?;
        }
        let keys = plural(machine.keyspace().keys_with_foreign(), "key");
        let digest = file.verify(&mut |_, _| {}).with_context(name)?;
        let origin = Origin { cluster: file.cluster(), position: file.position(), digest };
        Ok(Self {
            group,
            file: Rc::new(file),
            origin,
            memory_bytes: machine.memory().total(),
            summary: format!("{keys} at {}", utc(machine.now_ms())),
            is_after_split: found.groups() >= group,
        })
    }

    /// The size of the file.
    pub(super) fn bytes(&self) -> u64 {
        self.file.bytes()
    }

    /// Sends the backup to all its founders at once. Returns the incarnation of each new directory.
    pub(super) async fn send(
        &self,
        cluster: &mut Cluster,
        founders: &BTreeMap<u64, String>,
        command: &str,
        patience: &mut Patience,
    ) -> Result<BTreeMap<u64, u64>, Failed> {
        let (origin, command) = (self.origin.to_bytes().to_vec(), command.to_owned());
        let staging = Staging { group: self.group, origin, bytes: self.bytes(), command };
        let (mut incarnations, mut furthest) = (BTreeMap::new(), BTreeMap::new());
        loop {
            let left: Vec<u64> =
                founders.keys().copied().filter(|id| !incarnations.contains_key(id)).collect();
            let Some(first) = left.first() else { return Ok(incarnations) };
            let (view, mut sending) = (cluster.look().await?, JoinSet::new());
            for (id, address) in left.iter().filter_map(|id| Some((*id, cluster.address_of(*id)?.clone()))) {
                let (file, request) = (Rc::clone(&self.file), Request::Stage(staging.clone()));
                let mut transfer = Transfer { file, request, wait: patience.timeout(), resumed_at: 0 };
                let tls = cluster.tls.clone();
                sending
                    .spawn_local(async move { (id, transfer.run(tls, &address).await, transfer.resumed_at) });
            }
            let mut setback = Some(Setback::NotYet(cluster.why_silent(&cluster.host_of(*first))));
            for (id, reply, resumed_at) in sending.join_all().await {
                // A connection that keeps breaking is progress only as long as the machine's file grows.
                if furthest.insert(id, resumed_at).is_some_and(|before| before < resumed_at) {
                    patience.advance();
                }
                match outcome(&view.name(id), reply) {
                    Ok(Reply::Staged(incarnation)) => {
                        incarnations.insert(id, incarnation);
                        setback.take_if(|_| id == *first);
                        patience.advance();
                    }
                    Ok(_) => return Err(patience.fail(&format!("{} takes no backup", view.name(id)))),
                    Err(Setback::Refused(why)) => return Err(patience.fail(&why)),
                    Err(not_yet) => setback = Some(not_yet),
                }
            }
            if let Some(setback) = setback {
                patience.bear(setback).await?;
            }
        }
    }
}
