//! Chooses the machines that get the restored groups, and tests that they can hold them.

use std::collections::{BTreeMap, BTreeSet};

use quorate_basis::wording::{Bytes, list, plural};
use quorate_layout::founding::{place, restored_copies};
use quorate_supervisor::protocol::{Founders, Reply, Request};
use quorate_supervisor::view::View;

use super::super::MachinesArgs;
use super::super::cluster::Cluster;
use super::super::founding::{INFORMED_AFTER_S, addresses, holders_of, unique};
use super::super::inspection::{inspect_with_clocks, lacking_disk, lacking_proxy, refusal};
use super::super::patience::Patience;
use super::RestoreArgs;
use super::backup::Backup;
use crate::cli::{Failed, print};

/// The room that a restored directory needs beside its backup: for the first two segments of its log, and for
/// small files.
const NEW_LOG_BYTES: u64 = quorate_storage::SEGMENT_BYTES_DEFAULT / 4;

/// Waits until the named machines answer, and until machines that know no cluster could have heard of one.
pub(super) async fn look(
    cluster: &mut Cluster,
    args: &MachinesArgs,
    own: &RestoreArgs,
) -> Result<View, Failed> {
    let mut patience = Patience::new(args.timeout);
    loop {
        cluster.wait_for(&own.hosts, &mut patience).await?;
        let view = cluster.look_at_some().await?;
        let is_informed = view.map.groups.len() == usize::from(view.groups);
        match view.machines.iter().find(|machine| !is_informed && machine.uptime_s < INFORMED_AFTER_S) {
            Some(machine) => patience.wait(&format!("{} has only just started", machine.name)).await?,
            None => return Ok(view),
        }
    }
}

/// The machines that should get the groups: the node ids of those that answer, and the names of the others.
fn candidates(cluster: &Cluster, own: &RestoreArgs, view: &View) -> Result<(Vec<u64>, Vec<String>), Failed> {
    let emptied = view.map.successions.values().filter(|it| it.awaits_data());
    let groups = view.map.groups.values().chain(emptied.filter_map(|it| it.earlier().next()));
    let voters = groups.flat_map(|group| &group.members).filter(|(_, place)| place.is_voter);
    let holders: BTreeMap<u64, String> =
        voters.map(|(id, place)| (*id, place.host().unwrap_or_else(|| view.name(*id)))).collect();
    let named =
        if own.hosts.is_empty() && holders.is_empty() { &cluster.own.settings.machines } else { &own.hosts };
    let all: Vec<(Option<u64>, String)> = match named.is_empty() {
        true if holders.is_empty() => view.machines.iter().map(|it| (Some(it.id), it.name.clone())).collect(),
        true => holders.into_iter().map(|(id, host)| (Some(id), host)).collect(),
        false => {
            named.iter().map(|it| Ok((cluster.find(view, it)?, it.clone()))).collect::<Result<_, Failed>>()?
        }
    };
    let answers = |id: &u64| view.machine(*id).is_some_and(|machine| !machine.is_stopping);
    let silent = all.iter().filter(|(id, _)| !id.as_ref().is_some_and(answers)).map(|(_, host)| host.clone());
    Ok((unique(all.iter().filter_map(|(id, _)| id.filter(answers)).collect()), silent.collect()))
}

/// Chooses the founders of the restored groups.
pub(super) fn place_groups(
    cluster: &Cluster,
    args: &MachinesArgs,
    own: &RestoreArgs,
    view: &View,
    backups: &BTreeMap<u8, Backup>,
) -> Result<Founders, Failed> {
    let (mut ids, silent) = candidates(cluster, own, view)?;
    let copies_among = |machines: usize| {
        backups.keys().map(|group| restored_copies(&view.map, *group, machines)).max().unwrap_or(1)
    };
    let copies = args.copies.unwrap_or_else(|| copies_among(ids.len() + silent.len()));
    if copies > ids.len() {
        let silent =
            if silent.is_empty() { String::new() } else { format!(" No answer from {}.", list(silent)) };
        return Err(Failed::not_executed(format!(
            "each group needs {}, and only {} can get it.{silent} Start the missing machines, name the machines \
             that get the groups, or accept fewer copies with --copies",
            plural(copies as u64, "machine"),
            ids.len()
        )));
    }
    if args.copies.is_none() && copies < copies_among(usize::MAX) {
        print(format!(
            "Each group is on only {}, because there are no more.\n",
            plural(copies as u64, "machine")
        ))?;
    }
    let layout = view.layout();
    let kept_on = |id: &u64| {
        let kept =
            layout.groups.iter().filter(|(number, _)| own.group.is_some() && !backups.contains_key(number));
        kept.filter(|(_, group)| group.members.contains_key(id))
            .map(|(_, group)| group.bytes)
            .collect::<Vec<_>>()
    };
    ids.sort_by_key(|id| kept_on(id).len());
    let placed = place(backups.len() as u8, &ids, copies, &layout);
    let placed: BTreeMap<u8, Vec<u64>> = backups.keys().copied().zip(placed.into_values()).collect();
    let mut faults = Vec::new();
    for machine in view.machines.iter().filter(|it| placed.values().flatten().any(|id| *id == it.id)) {
        let here = placed.iter().filter(|(_, ids)| ids.contains(&machine.id));
        let sizes =
            [kept_on(&machine.id), here.map(|(group, _)| backups[group].memory_bytes).collect()].concat();
        let (host, room) = (&machine.name, Bytes(machine.room.bytes));
        if !args.ignore_size && !machine.room.fits(&sizes) {
            faults.push(format!(
                "{host}: the groups do not fit into its memory, which has {room} for data. Start more machines, or \
                 use --ignore-size"
            ));
        }
    }
    faults.extend(view.machines.iter().filter(|_| backups.len() > 1).filter_map(lacking_proxy));
    if faults.is_empty() { Ok(addresses(view, placed)) } else { Err(refusal(faults)) }
}

/// The result of the test of the disks.
#[derive(Default)]
pub(super) struct Disks {
    /// A disk has room for the backup only without the old data.
    pub(super) must_delete_first: bool,
    /// Lines for the plan.
    pub(super) notes: String,
}

/// Tests the ports, the disks and the clocks of the founders.
pub(super) async fn test(
    cluster: &mut Cluster,
    args: &MachinesArgs,
    own: &RestoreArgs,
    backups: &BTreeMap<u8, Backup>,
    founders: &Founders,
) -> Result<Disks, Failed> {
    let (view, mut disks, mut faults) = (cluster.look().await?, Disks::default(), Vec::new());
    let mut holders = holders_of(founders);
    holders.values_mut().for_each(|holders| holders.may_be_full = !args.ignore_size);
    let inspections = inspect_with_clocks(cluster, &view, &holders).await?;
    for (id, inspection) in inspections.iter().filter(|_| !args.ignore_size) {
        let bytes: u64 = inspection
            .data_bytes
            .keys()
            .filter_map(|group| Some(backups.get(group)?.bytes() + NEW_LOG_BYTES))
            .sum();
        let needed = bytes.saturating_sub(inspection.staged_bytes.values().sum());
        let without_old = needed.saturating_sub(inspection.data_bytes.values().sum());
        let Some(fault) = lacking_disk(&view, *id, inspection, needed) else {
            if !own.delete_old_data && inspection.spare_bytes.is_some_and(|spare| spare < needed + bytes) {
                disks.notes += &format!(
                    "{} will have no room for its next snapshot until `quorate machines clean` deletes the old data.\n",
                    view.name(*id)
                );
            }
            continue;
        };
        match (inspection.spare_bytes >= Some(without_old), own.delete_old_data) {
            (true, true) => disks.must_delete_first = true,
            (true, false) => {
                faults.push(format!("{fault}. Or give up the present data with --delete-old-data"));
            }
            (false, _) => faults.push(fault),
        }
    }
    if disks.must_delete_first {
        disks.notes += "A disk has no room for both, so the groups stop and lose their data before the backup is sent.\n";
    }
    if faults.is_empty() { Ok(disks) } else { Err(refusal(faults)) }
}

/// Waits until the founders have deleted their old data.
pub(super) async fn wait_for_room(
    cluster: &mut Cluster,
    founders: &Founders,
    patience: &mut Patience,
) -> Result<View, Failed> {
    let mut left: BTreeSet<(u64, u8)> =
        founders.iter().flat_map(|(group, founders)| founders.keys().map(|id| (*id, *group))).collect();
    loop {
        let view = cluster.look().await?;
        let Some((id, group)) = left.first().copied() else { return Ok(view) };
        match cluster.request(&view, id, &Request::Inspect(vec![group])).await {
            Ok(Reply::Inspection(found)) if found.data_bytes.get(&group) == Some(&0) => {
                left.pop_first();
                patience.progress();
            }
            Ok(_) => patience.wait(&format!("{} is deleting group {group}", view.name(id))).await?,
            Err(setback) => patience.bear(setback).await?,
        }
    }
}
