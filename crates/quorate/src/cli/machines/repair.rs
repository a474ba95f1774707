//! `stop`, `start` and `accept`: the commands around the recovery of a group that has lost its majority.

use quorate_basis::clock::now_ms;
use quorate_layout::map::{GroupMap, Place};
use quorate_layout::plan::Goal;
use quorate_layout::succession::Succession;
use quorate_supervisor::own::in_group;
use quorate_supervisor::protocol::{ProcessState, Request};
use quorate_supervisor::view::View;

use super::cluster::Cluster;
use super::moves::Move;
use super::patience::Patience;
use super::restore::{drop_groups_above, plan_succession};
use super::split::repairs::repeat_lost;
use super::{MachinesArgs, OneServer};
use crate::cli::{Failed, print};

/// Waits until the machine of this server answers. Returns the view, and the machine's node id.
async fn find(
    cluster: &mut Cluster,
    server: &OneServer,
    patience: &mut Patience,
) -> Result<(View, u64), Failed> {
    let host = server.host.clone().unwrap_or_else(|| cluster.own.name.clone());
    let (view, ids) = cluster.wait_for(&[host], patience).await?;
    Ok((view, ids[0]))
}

/// Stops or starts one server, and waits until it has ended or answers.
pub(super) async fn pause(
    cluster: &mut Cluster,
    args: &MachinesArgs,
    server: &OneServer,
    stops: bool,
) -> Result<(), Failed> {
    let (group, mut patience) = (server.group, Patience::new(args.timeout));
    let (mut view, id) = find(cluster, server, &mut patience).await?;
    let (wanted, word) =
        if stops { (ProcessState::Stopped, "is stopped") } else { (ProcessState::Running, "runs") };
    loop {
        if let Err(setback) = cluster.ask(&view, id, &Request::Pause(group, stops)).await {
            patience.bear(setback).await?;
        } else {
            break;
        }
        view = cluster.look().await?;
    }
    patience.progress();
    loop {
        let (view, host) = (cluster.look().await?, view.name(id));
        match view.machine(id).map(|machine| machine.servers.get(&group)) {
            Some(Some(server)) if server.state == wanted => {
                return Ok(print(format!("done: the server of group {group} on {host} {word}\n"))?);
            }
            Some(None) => return Ok(print(format!("done: {host} does not hold group {group}\n"))?),
            Some(Some(_)) | None => {
                patience.wait(&format!("the server of group {group} on {host}; see the log there")).await?;
            }
        }
    }
}

/// Retires every other cluster that claims to be the group, and then gives the group its copies again.
pub(super) async fn accept(
    cluster: &mut Cluster,
    args: &MachinesArgs,
    server: &OneServer,
) -> Result<(), Failed> {
    let group = server.group;
    let (view, id) = find(cluster, server, &mut Patience::new(args.timeout)).await?;
    let host = view.name(id);
    let recovered =
        view.servers(group).find(|(machine, server)| machine.id == id && server.members.is_some());
    let recovered =
        recovered.and_then(|(machine, it)| Some((machine, &it.report, it.report.cluster.as_deref()?)));
    let Some((machine, report, new)) = recovered else {
        return Err(Failed::not_executed(format!(
            "{host} does not lead group {group}. Name the machine on which the group was recovered, and start its \
             server first: `quorate machines start {host} --group {group}`"
        )));
    };
    if report.splitting.followed.is_some() {
        return Err(Failed::not_executed(format!(
            "group {group} on {host} has not taken over its keys in the split, so it cannot serve. `quorate status` \
             says how to found it again"
        )));
    }
    let others =
        || view.servers(group).filter(|(_, it)| it.report.cluster.as_deref().is_some_and(|it| it != new));
    if let Some((machine, _)) = others().find(|(_, server)| server.members.is_some()) {
        let host = &machine.name;
        return Err(Failed::not_executed(format!(
            "the earlier group {group} has a majority again, and {host} leads it. If you still want the recovered \
             group, stop the earlier servers first, as in `quorate machines stop {host} --group {group}`"
        )));
    }
    let in_maps = view.machines.iter().filter_map(|machine| machine.map.cluster_of(group));
    let of_servers = others().filter_map(|(_, server)| server.report.cluster.as_deref());
    let mut earlier = in_maps.chain(of_servers).filter(|cluster| *cluster != new).peekable();
    if earlier.peek().is_some() {
        print(format!(
            "The data on {host} becomes group {group}. All other machines set their data of that group aside, also \
             those that are down, when they return. Then the group gets its copies again.\n"
        ))?;
        args.confirm()?;
        repeat_lost(cluster, &view, (group, id), args).await?;
        let peer = machine.peer.parse().ok().and_then(|peer| in_group(&peer, group, view.founding));
        let peer = peer.map(|peer| peer.to_string()).unwrap_or_default();
        let place = Place { incarnation: report.incarnation, is_voter: true, peer, ..Place::default() };
        let successor = GroupMap {
            cluster: new.to_owned(),
            index: 0,
            members: [(id, place)].into(),
            // The recovery may have applied a split that no machine has heard of.
            groups: Some(view.groups.max(report.splitting.groups)).filter(|groups| *groups > view.founding),
        };
        let time_ms = view.map.next_time_ms(now_ms());
        let planned = plan_succession(cluster, &view, (group, Some(successor)), [id].into_iter(), time_ms);
        // The recovered server runs already: `quorate recover` has asked whether the old majority is gone.
        let command = format!("quorate machines accept {host} --group {group}");
        cluster.map.succeed(group, Succession { command, may_start: true, ..planned });
    } else if let Some((_, child)) = view.surplus_group().filter(|(parent, _)| *parent == group) {
        drop_surplus(cluster, args, &view, child)?;
    }
    earlier.for_each(|earlier| cluster.map.retire(group, earlier));
    Move::new(cluster, args, Goal::Refill(group), Vec::new())
        .carry_out(args.copies.unwrap_or(quorate_layout::COPIES))
        .await
}

/// Ends a child whose parent serves its keys again. No client uses that child, so nothing waits for its end.
fn drop_surplus(cluster: &mut Cluster, args: &MachinesArgs, view: &View, child: u8) -> Result<(), Failed> {
    print(format!(
        "Group {child} ends, and its machines set their data aside, with all its writes since the split.\n"
    ))?;
    args.confirm()?;
    for (group, dropped) in drop_groups_above(view.groups, cluster, view, view.map.next_time_ms(now_ms())) {
        cluster.map.succeed(group, Succession { may_start: true, ..dropped });
    }
    Ok(())
}
