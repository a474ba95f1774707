//! `quorate machines restore`: replaces groups by a backup, or by the data that they had before a restore.
//!
//! The command tests the machines, and sends them the backup, while the old cluster keeps serving. Only then
//! does it decide, with one record for all groups. The supervisors do the rest by themselves.

mod backup;
mod placement;
mod switch;
mod undo;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use clap::builder::RangedU64ValueParser;
use quorate_backup::groups::later_sharding_in;
use quorate_basis::clock::now_ms;
use quorate_basis::wording::shell_word;
use quorate_layout::map::GroupMap;
use quorate_layout::succession::{EARLIER_MAX, Succession};
use quorate_supervisor::founded_by;
use quorate_supervisor::protocol::{Founders, KEPT_LASTS, Request};
use quorate_supervisor::view::View;
use tokio::time::Instant;

use super::MachinesArgs;
use super::cluster::Cluster;
use super::founding::describe;
use super::patience::{Patience, unseen_work};
use super::split::repairs::{check_restore, describe_parents_copy};
use crate::cli::init::parse_host;
use crate::cli::{Failed, groups, print};
use backup::Backup;
use switch::{Successions, Switch};
pub(super) use switch::{drop_groups_above, plan_succession};

/// How long a failed restore tries to free its files. A machine may just be restarting for another restore.
const RELEASE_WAIT: Duration = Duration::from_secs(10);

/// The arguments of `quorate machines restore`.
#[derive(Args, Debug)]
pub(super) struct RestoreArgs {
    /// The backup, as `quorate backup` or `quorate restore --from archive --out backup.snap` has written it
    #[arg(long, value_name = "FILE", required_unless_present = "undo")]
    from: Option<PathBuf>,
    /// Goes back to the data that the latest restore has set aside. With N, goes back to the Nth latest data
    /// that was set aside, so that `--undo 1` also reverses an undo
    #[arg(
        long, value_name = "N", num_args = 0..=1, conflicts_with_all = ["from", "hosts", "delete_old_data"],
        value_parser = RangedU64ValueParser::<usize>::new().range(1..=EARLIER_MAX as u64)
    )]
    #[allow(clippy::option_option, reason = "the flag may be missing, or lack its value")]
    undo: Option<Option<usize>>,
    /// Restores only this group
    #[arg(long, value_name = "N", value_parser = groups::parser())]
    group: Option<u8>,
    /// Declares that the old machines which do not answer are switched off. If that is not true, two clusters
    /// accept writes. --yes does not imply this
    #[arg(long)]
    old_machines_are_off: bool,
    /// Deletes the present data on the machines that get the backup, so that the restore cannot be undone. If
    /// a disk has no room for both, the data is deleted before the backup is sent
    #[arg(long)]
    delete_old_data: bool,
    /// The machines that get the groups [default: the machines that hold groups, or if none does, those of
    /// the settings]
    #[arg(value_name = "HOST", value_parser = parse_host)]
    hosts: Vec<String>,
}

pub(super) async fn restore(
    cluster: &mut Cluster,
    args: &MachinesArgs,
    own: &RestoreArgs,
) -> Result<(), Failed> {
    let founding = cluster.own.settings.sharding;
    // A single group must fit to the other groups as they are now.
    let present = match own.group {
        Some(group) => {
            let view = cluster.look().await?;
            if group > view.groups {
                return Err(Failed::not_executed(format!(
                    "there is no group {group}: the cluster has {}",
                    view.groups
                )));
            }
            let unknown = || {
                Failed::not_executed(
                    "no server reports how the cluster is split: start one, or restore all groups",
                )
            };
            let of_settings =
                founding.grown_to(view.groups).filter(|_| view.founding > 1 || view.groups == 1);
            Some(of_settings.or(view.sharding()).ok_or_else(unknown)?)
        }
        None => None,
    };
    let Some(from) = &own.from else { return undo::undo(cluster, args, own).await };
    let sharding = present.unwrap_or_else(|| later_sharding_in(founding, from));
    let groups = own.group.map_or(1..=sharding.groups(), |group| group..=group);
    let backups = groups.map(|group| {
        Ok((group, Backup::verify(from, group, sharding, own.group.is_some(), args.ignore_size)?))
    });
    let backups: BTreeMap<u8, Backup> = backups.collect::<anyhow::Result<_>>()?;
    let view = placement::look(cluster, args, own).await?;
    let switch = Switch { args, are_off: own.old_machines_are_off, command: command_line(args, own, from) };
    let is_unfinished = |(group, backup): (&u8, &Backup)| {
        let known = view.map.successions.get(group)?;
        (!known.may_start && known.backup == Some(backup.origin.digest)).then(|| (*group, known.clone()))
    };
    let successions = match backups.iter().map(is_unfinished).collect::<Option<Successions>>() {
        Some(mut unfinished) => {
            unfinished.extend(
                view.map.successions.clone().into_iter().filter(|(_, it)| it.is_dropped && !it.may_start),
            );
            switch.resume(cluster, &view, unfinished).await?
        }
        None => prepare(cluster, &switch, own, &view, &backups).await?,
    };
    let bytes = backups.values().map(|backup| backup.memory_bytes).max().unwrap_or(0);
    switch.finish(cluster, successions, &BTreeSet::new(), unseen_work(bytes)).await
}

/// Tests the machines, asks the operator, and sends the backups. Returns the records that finish the restore.
async fn prepare(
    cluster: &mut Cluster,
    switch: &Switch<'_>,
    own: &RestoreArgs,
    view: &View,
    backups: &BTreeMap<u8, Backup>,
) -> Result<Successions, Failed> {
    let args = switch.args;
    let replaced = own.group.map_or(1..=view.groups, |group| group..=group);
    check_restore(view, &replaced.collect()).map_err(Failed::not_executed)?;
    let count = if own.group.is_some() { view.groups } else { backups.len() as u8 };
    let founders = placement::place_groups(cluster, args, own, view, backups)?;
    // Nothing is known about the successors yet, but these records say which servers must stop.
    let mut time_ms = view.map.next_time_ms(now_ms());
    let draft = Draft { own, command: &switch.command, backups, founders: &founders, count };
    let mut drafts = draft.plan(cluster, view, time_ms, &BTreeMap::new());
    let declared = switch.check_silent(cluster, view, &mut drafts).await?;
    let disks = placement::test(cluster, args, own, backups, &founders).await?;
    print(switch::describe_dropped(&drafts))?;
    show(view, own, backups, &founders)?;
    print(&disks.notes)?;
    print(switch::describe_silent(view, &drafts, &declared))?;
    args.confirm()?;

    let (mut patience, mut planned_from) = (Patience::new(args.timeout), view.clone());
    let after_deletion = format!("The old data is deleted. Continue with `{}`", switch.command);
    if disks.must_delete_first {
        patience.advise(after_deletion);
        switch.decide(cluster, &drafts, &mut patience).await?;
        planned_from = placement::wait_for_room(cluster, &founders, &mut patience).await?;
        time_ms = planned_from.map.next_time_ms(now_ms());
    } else if backups.keys().any(|group| view.map.successions.get(group).is_some_and(Succession::awaits_data))
    {
        patience.advise_before_change(after_deletion);
    } else {
        patience.advise_before_change(format!(
            "The groups still have their present data. Continue with `{}`, or give up with `quorate machines clean`",
            switch.command
        ));
    }
    let mut successors = BTreeMap::new();
    for (group, backup) in backups {
        let incarnations = backup.send(cluster, &founders[group], &switch.command, &mut patience).await?;
        print(format!("group {group}: the machines have verified the backup\n"))?;
        successors.insert(
            *group,
            founded_by(&founders[group], &incarnations, (count > view.founding).then_some(count)),
        );
    }
    let checked = async {
        let kept = Instant::now();
        for (id, group, incarnation) in directories(&successors) {
            cluster.tell(&[id], &Request::Keep(group, incarnation, time_ms), &mut patience).await?;
        }
        let view = cluster.look().await?;
        let mut successions = draft.plan(cluster, &view, time_ms, &successors);
        let checked = switch.check_again(&planned_from, &view, &mut successions, &declared);
        checked.map_err(|why| patience.fail(&why))?;
        match kept.elapsed() < KEPT_LASTS / 2 {
            true => Ok(successions),
            false => Err(patience.fail("this command was paused for too long")),
        }
    };
    let (checked, mut releasing) = (checked.await, Patience::new(RELEASE_WAIT));
    for (id, group, incarnation) in directories(&successors).filter(|_| checked.is_err()) {
        // A machine that does not hear this frees the files after some minutes.
        let release = Request::Release(group, incarnation);
        let _ = cluster.tell(&[id], &release, &mut releasing).await;
    }
    checked
}

/// What a restore has chosen.
struct Draft<'a> {
    own: &'a RestoreArgs,
    command: &'a str,
    backups: &'a BTreeMap<u8, Backup>,
    founders: &'a Founders,
    /// The number of groups afterwards.
    count: u8,
}

impl Draft<'_> {
    /// The records that make these clusters the groups. A group without a successor is only stopped.
    fn plan(
        &self,
        cluster: &Cluster,
        view: &View,
        time_ms: u64,
        successors: &BTreeMap<u8, GroupMap>,
    ) -> Successions {
        let of_group = |(group, founders): (&u8, &BTreeMap<u64, String>)| {
            let (ids, successor) = (founders.keys().copied(), successors.get(group).cloned());
            let planned = plan_succession(cluster, view, (*group, successor), ids.clone(), time_ms);
            let backup = planned.cluster().map(|_| self.backups[group].origin.digest);
            let deleting = ids.filter(|_| self.own.delete_old_data).collect();
            (*group, Succession { command: self.command.to_owned(), backup, deleting, ..planned })
        };
        let mut all = drop_groups_above(self.count, cluster, view, time_ms);
        all.values_mut().for_each(|dropped| self.command.clone_into(&mut dropped.command));
        all.extend(self.founders.iter().map(of_group));
        all
    }
}

/// The node id, the group and the incarnation of each directory of these clusters.
fn directories(clusters: &BTreeMap<u8, GroupMap>) -> impl Iterator<Item = (u64, u8, u64)> {
    clusters
        .iter()
        .flat_map(|(group, it)| it.members.iter().map(|(id, place)| (*id, *group, place.incarnation)))
}

fn show(
    view: &View,
    own: &RestoreArgs,
    backups: &BTreeMap<u8, Backup>,
    founders: &Founders,
) -> Result<(), Failed> {
    for (group, backup) in backups {
        print(format!("group {group}: {}\n", backup.summary))?;
        if own.group.is_some() {
            print(describe_parents_copy(view, *group, backup.origin, backup.is_after_split))?;
        }
    }
    print(describe(view, founders))?;
    Ok(print(match (backups.keys().any(|group| view.map.groups.contains_key(group)), own.delete_old_data) {
        (false, _) if backups.keys().all(|group| view.map.has_lost_track_of(*group, view.founding)) => {
            "No machine that answers has this group. Its machines set their data aside when they return, and this cannot be undone.\n"
        }
        (false, _) => {
            "These machines know no present data. A cluster on other machines keeps running, unless its \
             settings or its groups name one of these machines.\n"
        }
        (true, false) => {
            "The present data of these groups is set aside, so all writes since the backup are undone. \
             `quorate machines restore --undo` brings that data back.\n"
        }
        (true, true) => "The present data of these groups is DELETED, with all writes since the backup.\n",
    })?)
}

/// This command, as an operator can repeat it from any directory of this machine. It lacks the flags with
/// which the operator has answered a question, because the answer may be different next time.
fn command_line(args: &MachinesArgs, own: &RestoreArgs, from: &Path) -> String {
    let out = shell_word(&std::path::absolute(from).unwrap_or_else(|_| from.to_owned()));
    let words = [format!("quorate machines restore --from {out}")].into_iter();
    let words = words.chain(own.group.map(|group| format!("--group {group}")));
    let words = words.chain(args.copies.map(|copies| format!("--copies {copies}")));
    let words = words.chain(args.ignore_size.then(|| "--ignore-size".to_owned()));
    let words = words.chain(own.delete_old_data.then(|| "--delete-old-data".to_owned()));
    words.chain(own.hosts.iter().cloned()).collect::<Vec<_>>().join(" ")
}
