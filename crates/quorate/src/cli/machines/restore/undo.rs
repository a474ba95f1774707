//! `quorate machines restore --undo`: the directories that a restore has set aside become the groups again.
//! They are the latest directories of their servers, so for Raft this is an ordinary restart.

use std::collections::{BTreeMap, BTreeSet};

use quorate_basis::clock::now_ms;
use quorate_basis::wording::{list, utc};
use quorate_keyspace::Sharding;
use quorate_layout::map::{GroupMap, Place, count_groups};
use quorate_layout::succession::Succession;
use quorate_supervisor::view::View;

use super::super::MachinesArgs;
use super::super::cluster::Cluster;
use super::super::inspection::{Holders, inspect_with_clocks, refusal};
use super::super::patience::unseen_work;
use super::super::split::repairs::check_restore;
use super::RestoreArgs;
use super::switch::{
    Successions, Switch, describe_dropped, describe_silent, drop_groups_above, plan_succession,
};
use crate::cli::{Failed, print};

pub(super) async fn undo(
    cluster: &mut Cluster,
    args: &MachinesArgs,
    own: &RestoreArgs,
) -> Result<(), Failed> {
    let view = cluster.look_at_some().await?;
    let latest_ms = view.map.successions.values().map(|known| known.time_ms).max();
    let is_meant = |(group, known): &(&u8, &Succession)| {
        own.group.map_or(Some(known.time_ms) == latest_ms, |only| only == **group)
    };
    let latest: Successions =
        view.map.successions.iter().filter(is_meant).map(|(group, known)| (*group, known.clone())).collect();
    let Some(first) = latest.values().next() else {
        return Err(Failed::not_executed("the machines know no restore that could be undone"));
    };
    let steps = own.undo.flatten();
    let group = own.group.map(|group| format!(" --group {group}")).unwrap_or_default();
    let switch = Switch {
        args,
        are_off: own.old_machines_are_off,
        command: "quorate machines restore --undo".to_owned() + &group,
    };
    // The same command may be run twice, and must not go back twice.
    if first.is_undo && steps.is_none() {
        if latest.values().all(|known| known.may_start) {
            return Ok(print("done: nothing to change. The latest restore is undone already\n")?);
        }
        let wanted = latest.iter().filter_map(|(group, it)| Some((*group, it.successor.clone()?))).collect();
        let absent = find_data(cluster, &view, &wanted).await?;
        let unfinished = switch.resume(cluster, &view, latest).await?;
        return switch.finish(cluster, unfinished, &absent, args.timeout).await;
    }
    let (wanted, count) = earlier_clusters(&view, &latest, (steps.unwrap_or(1), own.group.is_some()))?;
    let time_ms = view.map.next_time_ms(now_ms());
    let plan = |cluster: &Cluster, view: &View| {
        let of_group = |(group, earlier): (&u8, &GroupMap)| {
            let holders = earlier.members.keys().copied();
            let planned = plan_succession(cluster, view, (*group, Some(earlier.clone())), holders, time_ms);
            (*group, planned)
        };
        let all = wanted.iter().map(of_group).chain(drop_groups_above(count, cluster, view, time_ms));
        all.map(|(group, it)| (group, Succession { command: switch.command.clone(), is_undo: true, ..it }))
            .collect::<Successions>()
    };
    let mut drafts = plan(cluster, &view);
    check_restore(&view, &drafts.keys().copied().collect()).map_err(Failed::not_executed)?;
    let declared = switch.check_silent(cluster, &view, &mut drafts).await?;
    let absent = find_data(cluster, &view, &wanted).await?;
    for (group, earlier) in &wanted {
        let holders = earlier.members.keys().filter(|id| !absent.contains(&(*group, **id)));
        let hosts = list(holders.map(|id| view.name(*id)));
        print(format!("group {group} gets the data back that is set aside on {hosts}\n"))?;
    }
    print(format!("The present data is set aside, with all writes since {}.\n", utc(first.time_ms)))?;
    print(describe_dropped(&drafts) + &describe_silent(&view, &drafts, &declared))?;
    args.confirm()?;
    let again = cluster.look().await?;
    let absent = find_data(cluster, &again, &wanted).await?;
    let mut successions = plan(cluster, &again);
    switch.check_again(&view, &again, &mut successions, &declared).map_err(Failed::not_executed)?;
    let bytes = again.layout().groups.values().map(|group| group.bytes).max().unwrap_or(0);
    switch.finish(cluster, successions, &absent, unseen_work(bytes)).await
}

/// The clusters that were these groups `steps` restores ago, and the number of groups afterwards.
fn earlier_clusters(
    view: &View,
    latest: &Successions,
    (steps, is_one_group): (usize, bool),
) -> Result<(BTreeMap<u8, GroupMap>, u8), Failed> {
    let earlier = |group: u8, steps: usize| latest.get(&group)?.earlier().nth(steps - 1);
    let count_at = |steps| count_groups(view.founding, |group| earlier(group, steps));
    let is_of_all = (1..=count_at(steps)).all(|group| latest.contains_key(&group)) && !is_one_group;
    let count = if is_of_all { count_at(steps) } else { view.groups };
    // A group that did not exist in between has fewer earlier clusters than the others.
    if is_of_all && count > view.founding && (1..steps).any(|between| count_at(between) < count) {
        return Err(Failed::not_executed(
            "the cluster had fewer groups in between, so this cannot be undone in one step",
        ));
    }
    let mut wanted = BTreeMap::new();
    for group in latest.keys().copied().filter(|group| *group <= count) {
        let earlier = earlier(group, steps).ok_or_else(|| {
            Failed::not_executed(format!("the machines know no such earlier data of group {group}"))
        })?;
        let slots_among = |groups: u8| {
            Some(Sharding::new(view.founding, false)?.grown_to(groups)?.placement(group)?.slots())
        };
        if slots_among(earlier.groups.unwrap_or(1)) != slots_among(count) {
            return Err(Failed::not_executed(format!(
                "the earlier data of group {group} does not fit to the other groups, because a split lies in between"
            )));
        }
        wanted.insert(group, earlier.clone());
    }
    Ok((wanted, count))
}

/// Returns the group and the node id of each member that does not answer, or no longer has its directory of
/// the earlier cluster. Fails unless a majority of the voters has it.
async fn find_data(
    cluster: &mut Cluster,
    view: &View,
    wanted: &BTreeMap<u8, GroupMap>,
) -> Result<BTreeSet<(u8, u64)>, Failed> {
    let answering = |(group, earlier): (&u8, &GroupMap)| {
        let new = earlier.members.keys().copied().filter(|id| view.machine(*id).is_some()).collect();
        (*group, Holders { new, ..Holders::default() })
    };
    let inspections = inspect_with_clocks(cluster, view, &wanted.iter().map(answering).collect()).await?;
    let (mut absent, mut faults) = (BTreeSet::new(), Vec::new());
    for (group, earlier) in wanted {
        let has_data = |id: &u64, place: &Place| {
            inspections.get(id).is_some_and(|inspection| inspection.incarnations.contains(&place.incarnation))
        };
        let lacking: Vec<_> = earlier.members.iter().filter(|(id, place)| !has_data(id, place)).collect();
        let voters = earlier.members.values().filter(|place| place.is_voter).count();
        if 2 * lacking.iter().filter(|(_, place)| place.is_voter).count() >= voters {
            let hosts =
                list(lacking.iter().map(|(id, place)| place.host().unwrap_or_else(|| view.name(**id))));
            faults.push(format!(
                "group {group} needs its earlier data on a majority of its machines. The data is deleted, or the \
                 machine does not answer: {hosts}"
            ));
        }
        absent.extend(lacking.into_iter().map(|(id, _)| (*group, *id)));
    }
    if faults.is_empty() { Ok(absent) } else { Err(refusal(faults)) }
}
