//! `bootstrap`, and what it shares with `restore`: the only commands that create groups.

use std::collections::{BTreeMap, BTreeSet};

use quorate::with_host_names;
use quorate_basis::wording::{list, plural};
use quorate_layout::COPIES;
use quorate_layout::founding::{may_found_empty, place};
use quorate_supervisor::diagnosis::Diagnosis;
use quorate_supervisor::own::in_group;
use quorate_supervisor::protocol::{Founders, Request};
use quorate_supervisor::view::View;

use super::MachinesArgs;
use super::cluster::Cluster;
use super::inspection::{Holders, inspect, lacking_disk, refusal};
use super::patience::Patience;
use crate::cli::{Failed, print};

/// A machine may found a group only after it has run for this many seconds. If the machine has lost its disk,
/// its cluster has told it by then that the groups exist: the other machines try again at least every 4
/// seconds.
pub(super) const INFORMED_AFTER_S: u64 = 6;

pub(super) async fn bootstrap(
    cluster: &mut Cluster,
    args: &MachinesArgs,
    more: &[String],
) -> Result<(), Failed> {
    let mut patience = Patience::new(args.timeout);
    // Every run asks the first machine of the settings first, so that machine decides between two runs.
    let hosts = [&cluster.own.settings.machines[..], more].concat();
    let all: Vec<u8> = (1..=cluster.own.settings.groups).collect();
    let (view, ids) = loop {
        let view = cluster.look().await?;
        if all.iter().all(|group| view.map.groups.contains_key(group)) {
            return Ok(print("done: nothing to change. The cluster exists already\n")?);
        }
        let (view, ids) = cluster.wait_for(&hosts, &mut patience).await?;
        match view
            .machines
            .iter()
            .find(|machine| machine.uptime_s < INFORMED_AFTER_S && ids.contains(&machine.id))
        {
            Some(machine) => patience.wait(&format!("{} has only just started", machine.name)).await?,
            None => break (view, unique(ids)),
        }
    };
    let founders = plan(&view, &ids, copies(args, &ids)?).map_err(Failed::not_executed)?;
    let inspections = inspect(cluster, &holders_of(&founders)).await?;
    let full = inspections.iter().filter_map(|(id, inspection)| lacking_disk(&view, *id, inspection, 0));
    let full: Vec<String> = full.filter(|_| !args.ignore_size).collect();
    if !full.is_empty() {
        return Err(refusal(full));
    }
    print(describe(&view, &founders))?;
    let ids = unique(ids.into_iter().chain(founders.values().flat_map(BTreeMap::keys).copied()).collect());
    cluster.tell(&ids, &Request::Found(founders), &mut patience).await?;
    wait_until_serving(cluster, &all, &BTreeSet::new(), &mut patience).await
}

/// The founders of the groups that do not exist yet.
fn plan(view: &View, ids: &[u64], copies: usize) -> Result<Founders, String> {
    // In a cluster that exists, an unknown group may be on machines that do not answer.
    let is_new = view.map.groups.is_empty();
    let mut founders = if is_new {
        addresses(view, place(view.groups, ids, copies, &view.layout()))
    } else {
        Founders::new()
    };
    // An interrupted run has told some machines its plan.
    view.machines.iter().for_each(|machine| founders.extend(machine.founders.clone()));
    founders.retain(|group, _| !view.map.groups.contains_key(group));
    for group in (1..=view.groups).filter(|group| !view.map.groups.contains_key(group)) {
        let Some(planned) = founders.get(&group).filter(|_| may_found_empty(&view.map, group)) else {
            return Err(format!(
                "group {group} has existed before, so it is not created without data. Start the service quorate on \
                 its machines, or run `quorate machines restore --from backup.snap --group {group}`"
            ));
        };
        if let Some((_, address)) = planned.iter().find(|(id, _)| view.machine(**id).is_none()) {
            return Err(format!(
                "an earlier run has planned group {group} at {address}, and that machine does not answer. Start \
                 it, or start over with empty data directories on all machines"
            ));
        }
    }
    Ok(founders)
}

/// The founders as the machines that get data.
pub(super) fn holders_of(founders: &Founders) -> BTreeMap<u8, Holders> {
    let holders =
        |ids: &BTreeMap<u64, String>| Holders { new: ids.keys().copied().collect(), ..Holders::default() };
    founders.iter().map(|(group, ids)| (*group, holders(ids))).collect()
}

pub(super) fn unique(ids: Vec<u64>) -> Vec<u64> {
    let mut seen = BTreeSet::new();
    ids.into_iter().filter(|id| seen.insert(*id)).collect()
}

fn copies(args: &MachinesArgs, machines: &[u64]) -> Result<usize, Failed> {
    let copies = args.copies.unwrap_or(COPIES.min(machines.len()).max(1));
    if copies > machines.len() {
        let text = format!(
            "each group needs {}, and only {} answer",
            plural(copies as u64, "machine"),
            machines.len()
        );
        return Err(Failed::not_executed(text));
    }
    Ok(copies)
}

/// Adds to each founder its address in its group.
pub(super) fn addresses(view: &View, placed: BTreeMap<u8, Vec<u64>>) -> Founders {
    let founder = |group: u8, id: u64| {
        Some((id, in_group(&view.machine(id)?.peer.parse().ok()?, group, view.founding)?.to_string()))
    };
    placed
        .into_iter()
        .map(|(group, ids)| (group, ids.into_iter().filter_map(|id| founder(group, id)).collect()))
        .collect()
}

pub(super) fn describe(view: &View, founders: &Founders) -> String {
    let line = |(group, founders): (&u8, &BTreeMap<u64, String>)| {
        let machines = view.machines.iter().filter(|machine| founders.contains_key(&machine.id));
        format!("group {group} is created on {}\n", list(machines.map(|machine| &machine.name)))
    };
    let zones = founders.iter().map(|(group, founders)| (*group, founders.keys().copied().collect()));
    founders.iter().map(line).collect::<String>() + &describe_zones(view, zones)
}

/// A line for each zone that would have half of the voters of a group, or more.
pub(super) fn describe_zones(view: &View, voters: impl Iterator<Item = (u8, Vec<u64>)>) -> String {
    let mut crowded: BTreeMap<(&str, Vec<&str>), Vec<u8>> = BTreeMap::new();
    for (group, ids) in voters {
        let machines = || view.machines.iter().filter(|machine| ids.contains(&machine.id));
        for zone in machines().map(|it| &*it.zone).filter(|it| !it.is_empty()).collect::<BTreeSet<_>>() {
            let hosts: Vec<&str> = machines().filter(|it| it.zone == zone).map(|it| &*it.name).collect();
            if hosts.len() > 1 && 2 * hosts.len() >= ids.len() {
                crowded.entry((zone, hosts)).or_default().push(group);
            }
        }
    }
    let line = |((zone, hosts), groups): ((&str, Vec<&str>), Vec<u8>)| {
        format!(
            "warning: {} are in the same zone, {zone}, so its loss stops group {}. Check `zone` in their settings\n",
            list(hosts),
            list(groups)
        )
    };
    crowded.into_iter().map(line).collect::<Vec<_>>().concat()
}

/// Waits until all members of these groups have caught up, and the proxies of all machines serve them.
/// `absent` has the group and the node id of each member that is known to be down, or to lack its data.
pub(super) async fn wait_until_serving(
    cluster: &mut Cluster,
    groups: &[u8],
    absent: &BTreeSet<(u8, u64)>,
    patience: &mut Patience,
) -> Result<(), Failed> {
    let mut loading = None;
    loop {
        let view = cluster.look().await?;
        let is_serving = |group: &u8| {
            let members = view.map.groups.get(group).filter(|_| view.leader(*group).is_some());
            let has_caught_up = |id: &u64| {
                view.servers(*group).any(|(it, server)| it.id == *id && server.report.has_caught_up)
            };
            let is_expected = |id: &&u64| !absent.contains(&(*group, **id));
            let is_known = view.machines.iter().all(|machine| {
                let has_proxy = machine.is_sharded && !machine.is_proxy_down;
                machine.map.groups.contains_key(group) && (!has_proxy || machine.proxy_serves.contains(group))
            });
            is_known
                && members.is_some_and(|known| known.members.keys().filter(is_expected).all(has_caught_up))
        };
        let Some(group) = groups.iter().find(|group| !is_serving(group)) else {
            return Ok(print("done: the cluster serves\n")?);
        };
        if loading.replace(group) != Some(group) {
            patience.progress();
        }
        let problem = view
            .servers(*group)
            .find_map(|(machine, server)| Some((&machine.name, &server.report.problems.first()?.1)));
        let members = view.map.groups.get(group).into_iter().flat_map(|known| known.members.keys());
        let silent = members.copied().find(|id| view.machine(*id).is_none());
        let silent = silent.map(|id| cluster.why_silent(&view.name(id)));
        let cause = silent.or(problem
            .map(|(host, text)| format!("{host}: {}", with_host_names(text, &Diagnosis::of(&view).names))));
        let cause = cause.unwrap_or_else(|| "see the logs of its machines".to_owned());
        patience.wait(&format!("group {group} does not serve yet ({cause})")).await?;
    }
}
