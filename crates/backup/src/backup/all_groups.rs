//! Takes a backup of each group. The files decide when the backup is complete: the file of a group that was
//! split names the child that has its other keys.

use std::path::Path;
use std::time::Instant;

use quorate_keyspace::{Placement, Sharding};
use quorate_replica::machine::backup_records::BackupEvent;
use quorate_storage::ClusterId;
use quorate_tool::groups::{Coverage, for_each};

use super::output::{Output, Received, delete_interrupted};
use super::{BackupArgs, download};
use crate::notes::Achievement;
use crate::series::{self, Extent, Overtaken, Run};
use crate::{Failed, STATUS_WAIT_MAX, Target, complain, groups, pause};

/// Whether group 1 uses the named file or directory itself.
pub(super) fn is_first_plain(args: &BackupArgs, coverage: &Coverage) -> bool {
    let founding = coverage.sharding().map(Sharding::founding_groups).or(args.target.access.groups);
    coverage.targets.len() == 1 || founding == Some(1)
}

/// A backup that is being taken.
struct NewBackup<'a> {
    args: &'a BackupArgs,
    coverage: Coverage,
    is_first_plain: bool,
    /// A file of group 1 has corrected `is_first_plain`.
    has_moved_first: bool,
    /// With `--to`: the name of all files, so that one path restores them.
    name: Option<String>,
    /// The cluster id of each file so far.
    clusters: Vec<ClusterId>,
    /// The placement of each file so far.
    placements: Vec<Option<Placement>>,
    /// With `--out`: the checked files. They replace an earlier backup only together.
    waiting: Vec<(Output, Received)>,
    replaces: bool,
}

pub(super) fn back_up(args: &BackupArgs) -> Result<(), Failed> {
    let begun = Instant::now();
    let coverage = args.target.coverage()?;
    let mut backup = NewBackup {
        args,
        is_first_plain: is_first_plain(args, &coverage),
        coverage,
        has_moved_first: false,
        name: None,
        clusters: Vec::new(),
        placements: Vec::new(),
        waiting: Vec::new(),
        replaces: false,
    };
    let taken = backup.take_all();
    let taken = backup.name_files(taken);
    let extent = if taken.is_ok() { backup.extent() } else { Extent::Partial };
    let pruned = backup.prune(extent);
    taken?;
    if pruned.as_ref().is_err_and(anyhow::Error::is::<Overtaken>) {
        return Ok(pruned?);
    }
    if extent == Extent::Complete {
        backup.record(begun);
    }
    pruned.map_err(|error| {
        Failed::unknown(format!("the backup is complete, but old ones were not deleted: {error:#}"))
    })
}

impl NewBackup<'_> {
    fn take_all(&mut self) -> Result<(), Failed> {
        while self.clusters.len() < self.coverage.targets.len() {
            match self.coverage.targets.len() as u8 {
                1 => self.take(1)?,
                _ if self.args.out.as_deref() == Some("-") => {
                    return Err(Failed::not_executed(
                        "each group has a file of its own: give --out a file, or add --group",
                    ));
                }
                count => for_each(self.clusters.len() as u8 + 1..=count, |group| self.take(group))?,
            }
            self.args.target.extend_coverage(&mut self.coverage, &self.placements)?;
        }
        Ok(())
    }

    fn take(&mut self, group: u8) -> Result<(), Failed> {
        let output = self.open(group)?;
        self.replaces |= output.replaces();
        let (mut output, received) = download(&self.coverage.targets[usize::from(group - 1)], output)?;
        // If no server has answered at the start, the place of group 1 was only a guess.
        let is_misplaced = received.placement.is_some_and(|it| it.began_alone() != self.is_first_plain);
        if group == 1 && self.coverage.targets.len() > 1 && is_misplaced {
            output.abandon();
            if std::mem::replace(&mut self.has_moved_first, true) {
                return Err(Failed::not_executed(
                    "the servers of group 1 belong to different clusters: give --servers the addresses of only one",
                ));
            }
            self.is_first_plain = !self.is_first_plain;
            return self.take(group);
        }
        output.check(&received)?;
        let Received { cluster, placement, .. } = received;
        match self.args.to {
            Some(_) => output.finish(&received)?,
            None => self.waiting.push((output, received)),
        }
        self.clusters.push(cluster);
        self.placements.push(placement);
        Ok(())
    }

    fn open(&mut self, group: u8) -> Result<Output, Failed> {
        let is_plain = group == 1 && self.is_first_plain;
        let out = self.args.out.as_deref().unwrap_or("-");
        let place = match &self.args.to {
            None if is_plain => return Output::open(out),
            None => return Output::open(&groups::create_file_of(group, Path::new(out))?.to_string_lossy()),
            Some(place) if is_plain => place.clone(),
            Some(place) => groups::create_place_of(group, place)?,
        };
        if self.args.keep.is_some()
            && Path::new(&place).is_dir()
            && let Err(error) = delete_interrupted(Path::new(&place))
        {
            complain(&format!("{place}: the files of interrupted backups were not deleted: {error}"));
        }
        loop {
            let name = self.name.clone().unwrap_or_else(series::new_name);
            match Output::open_in(&place, &name)? {
                Some(output) => {
                    self.name = Some(name);
                    return Ok(output);
                }
                None if self.name.is_some() => {
                    return Err(Failed::not_executed(format!(
                        "another backup has written {place}/{name}: run the command again"
                    )));
                }
                // Another backup has begun in the same second.
                None => pause(),
            }
        }
    }

    /// Gives the files of `--out` their names. The files of a failed run stay only if they replace nothing.
    fn name_files(&mut self, taken: Result<(), Failed>) -> Result<(), Failed> {
        let waiting = std::mem::take(&mut self.waiting);
        if taken.is_err() && self.replaces {
            waiting.into_iter().for_each(|(output, _)| output.abandon());
            return taken;
        }
        // The children come first. So if this process dies, each key is still in an old or a new file.
        let (parents, others): (Vec<_>, Vec<_>) =
            waiting.into_iter().partition(|(_, it)| it.placement.is_some_and(Placement::was_split));
        let mut in_order = others.into_iter().chain(parents.into_iter().rev());
        taken.and(in_order.try_for_each(|(output, received)| output.finish(&received)))
    }

    /// What a successful run has written.
    fn extent(&self) -> Extent {
        match self.placements[..] {
            [only] if only.or(self.coverage.placement).is_some_and(|it| it.groups() > 1) => {
                Extent::OneGroup(None)
            }
            _ => Extent::Complete,
        }
    }

    /// The backup is useful even if the cluster cannot record it, so this only warns.
    fn record(&self, begun: Instant) {
        let brief =
            |group: &Target| Target { timeout: group.timeout.min(3 * STATUS_WAIT_MAX), ..group.clone() };
        let groups = Vec::from_iter(self.coverage.targets.iter().map(brief));
        let stored =
            Achievement { event: BackupEvent::Backup, clusters: &self.clusters, age_max: self.args.max_age };
        if let Err(failed) =
            stored.record(&groups, |now_ms| now_ms.saturating_sub(begun.elapsed().as_millis() as u64))
        {
            complain(&format!(
                "the backup is complete, but the cluster has not recorded its time: {}",
                failed.text
            ));
        }
    }

    fn prune(&self, extent: Extent) -> anyhow::Result<()> {
        match (&self.args.to, &self.name, self.args.count()) {
            (Some(place), Some(name), Some(keep)) if !self.clusters.is_empty() => {
                series::prune(place, Run { name, extent, keep: keep.get() })
            }
            _ => Ok(()),
        }
    }
}
