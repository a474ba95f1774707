//! Point-in-time recovery: builds the state of each group from the archive, for a backup or for single keys.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use quorate_backup::archive::replay::PointInTime;
use quorate_backup::archive::splits::Archives;
use quorate_backup::archive::{time_of, ttls};
use quorate_backup::groups;
use quorate_backup::history::{LatestWrite, first_write};
use quorate_basis::clock::now_ms;
use quorate_basis::progress::Progress;
use quorate_basis::wording::plural;
use quorate_keyspace::{Placement, Sharding};
use quorate_replica::Machine;
use quorate_tool::groups::{for_each, of_group};

use super::RestoreArgs;
use crate::cli::{Failed, Target, backup_file, complain, print};

pub(super) struct Recovery<'a> {
    args: &'a RestoreArgs,
    archives: Archives<'a>,
    point: PointInTime,
    /// The archive is known to have the directories of groups. If not, it can also be that of a single group.
    pub(super) has_groups: bool,
    count: u8,
}

/// Writes a point in time to the backup of `--out`.
pub(super) fn restore(args: &RestoreArgs, count: u8) -> Result<(), Failed> {
    let from = args.from.to_string_lossy();
    let recovery = Recovery::new(args, &from, count)?;
    match (&args.out, args.target.access.group) {
        (Some(out), None) => recovery.write_all(out),
        (Some(out), Some(group)) => for_each([group], |group| recovery.write_one(group, out)),
        (None, _) => Err(Failed::not_executed("--data and --id say which data directory to create")),
    }
}

impl<'a> Recovery<'a> {
    /// `count` is the number of groups that the flags or the directories show.
    pub(super) fn new(args: &'a RestoreArgs, from: &'a str, count: u8) -> Result<Self, Failed> {
        let count = count.max(groups::count_in(&args.from));
        let has_groups = count > 1;
        let point = args
            .at
            .map(PointInTime::At)
            .or(args.before.map(PointInTime::Before))
            .unwrap_or(PointInTime::Latest);
        let archives = Archives::new(from, args.decrypt.as_ref(), has_groups);
        let recovery = Self { args, archives, point, has_groups, count };
        if has_groups && args.target.access.group.is_none() && args.database.is_none() {
            recovery.refuse_position()?;
            // A missing archive is reported later, with the name of its group.
            if args.at.is_none()
                && let Ok(Some(gap)) = groups::gap_between(from, count)
            {
                complain(&format!("{gap}. Without --at, each group is restored to its own end"));
            }
        }
        Ok(recovery)
    }

    pub(super) fn refuse_position(&self) -> Result<(), Failed> {
        match self.args.before {
            Some(_) => Err(Failed::not_executed(
                "each group has positions of its own: go back to a time with --at, or add --group",
            )),
            None => Ok(()),
        }
    }

    /// Writes a backup of the groups that the cluster had at the point in time. Each state can name further
    /// groups.
    fn write_all(&self, out: &Path) -> Result<(), Failed> {
        let mut first = Some(
            self.go_back(1).map_err(|failed| if self.has_groups { of_group(1, failed) } else { failed })?,
        );
        let own = first.as_ref().map_or(Placement::ALONE, |it| it.keyspace().placement());
        let (mut sharding, mut written) = (own.sharding(), BTreeMap::new());
        let is_one_of_several = !self.has_groups && (own.group() > 1 || sharding.founding_groups() > 1);
        if !is_one_of_several && (self.args.incomplete || self.point == PointInTime::Latest) {
            sharding = self.archives.later_sharding(sharding, self.point);
        }
        if let Some(only) = first.take_if(|_| is_one_of_several || sharding.groups() == 1) {
            write(&only, out)?;
            let out = out.display();
            return Ok(print(format!(
                "{out} is a backup: create the data directory of each server from it, such as `quorate restore \
                 --from {out} --data DIR --id 1`\n"
            ))?);
        }
        self.refuse_position()?;
        while written.len() < sharding.groups().into() {
            for_each(written.len() as u8 + 1..=sharding.groups(), |group| {
                let machine = first.take().map_or_else(|| self.go_back(group), Ok)?;
                sharding = sharding.or_later(machine.keyspace().placement().sharding());
                written.insert(group, sharding);
                let file = write_as(machine, (group, sharding), out)?;
                Ok(print(format!("{} is a backup\n", file.display()))?)
            })?;
        }
        // A later group has shown a split that an earlier state lacks.
        for (group, before) in written {
            if before.placement(group).map(Placement::slots)
                != sharding.placement(group).map(Placement::slots)
            {
                let file = backup_file::open(&groups::file_in(sharding, group, out))?;
                let machine = backup_file::load(
                    &file,
                    &mut Progress::new(format!("splitting group {group}"), &complain),
                )?;
                write_as(machine, (group, sharding), out)?;
            }
        }
        let out = out.display();
        Ok(print(format!(
            "All groups have their backup. To restore the cluster from it: `quorate machines restore --from {out}`\n"
        ))?)
    }

    fn write_one(&self, group: u8, out: &Path) -> Result<(), Failed> {
        let machine = self.go_back(if self.has_groups { group } else { 1 })?;
        let sharding = machine.keyspace().placement().sharding();
        let file = match sharding.grown_to(group).filter(|_| self.has_groups) {
            // The keys of a group depend on a choice that this state has not made yet.
            Some(_) if sharding.groups() == 1 => write(&machine, out).map(|()| out.to_owned())?,
            Some(sharding) => write_as(machine, (group, sharding), out)?,
            None => write(&machine, out).map(|()| out.to_owned())?,
        };
        Ok(print(format!("{} is a backup\n", file.display()))?)
    }

    /// The running servers of the group that has this state.
    fn servers_of(&self, machine: &Machine) -> anyhow::Result<Target> {
        let groups = self.args.coverage(self.count)?.targets;
        let at = if groups.len() == 1 { 0 } else { machine.keyspace().placement().group() - 1 };
        groups.into_iter().nth(at.into()).context("the cluster has fewer groups than the archive")
    }

    /// Like [`Self::state_of`], with the TTLs that a new cluster should have.
    fn go_back(&self, group: u8) -> Result<Machine, Failed> {
        Ok(ttls::extend_to(self.state_of(group)?, now_ms())?)
    }

    /// Builds a state that has the keys of this group at the point in time. It can be that of an ancestor.
    pub(super) fn state_of(&self, group: u8) -> Result<Machine, Failed> {
        let ((mut replay, unusable), point) = (self.archives.begin(group, self.point)?, self.point);
        let mut latest = LatestWrite::default();
        let (next, lack) = match replay.go_to(point, &mut latest) {
            Err(error) if self.args.has_servers && replay.is_at_end() && !replay.has_reached_heir() => {
                complain(&format!("{error:#}. The rest comes from the cluster"));
                (replay.go_on(&self.servers_of(&replay.machine)?, point, &mut latest)?, None)
            }
            Err(error) if replay.is_at_end() => (None, Some(error)),
            reached => (reached?, None),
        };
        let lack = unusable.filter(|_| replay.has_reached_heir()).or(lack);
        let (place, reached) = (replay.archive(), time_of(replay.machine.now_ms()));
        match lack {
            Some(why) if self.args.incomplete => {
                complain(&format!("the writes to group {group} after {reached} are LEFT OUT: {why:#}"));
            }
            Some(why) if group > 1 || self.has_groups => {
                return Err(Failed::not_executed(format!(
                    "{why:#}. With --incomplete, the group is restored as it was at {reached}"
                )));
            }
            Some(why) => return Err(why.into()),
            None => {}
        }
        let machine = replay.into_state()?;
        let mut text =
            format!("{place} at {reached}: {}\n", plural(machine.keyspace().keys_with_foreign(), "key"));
        if let Some(write) = latest.describe() {
            text.push_str(&format!("last command: {write}\n"));
        }
        if let Some(write) = next.as_ref().and_then(|entry| first_write(entry, point)) {
            text.push_str(&format!("not included: {write}\n"));
        }
        print(text)?;
        Ok(machine)
    }
}

/// Writes the keys that this group has in this sharding to its share of the backup `out`.
fn write_as(mut machine: Machine, (group, sharding): (u8, Sharding), out: &Path) -> Result<PathBuf, Failed> {
    machine
        .narrow_to(sharding.placement(group).context("there is no such group")?)
        .map_err(Failed::not_executed)?;
    let file = groups::file_in(sharding, group, out);
    if file != out {
        groups::create_file_of(group, out)?;
    }
    write(&machine, &file).map(|()| file)
}

fn write(machine: &Machine, out: &Path) -> Result<(), Failed> {
    let directory =
        out.parent().filter(|directory| !directory.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let context = || format!("{}; nothing was written", out.display());
    let file = backup_file::write(machine, directory).with_context(context)?;
    Ok(std::fs::rename(directory.join(file.name()), out).with_context(context)?)
}
