//! `bootstrap` and `restore`: the only commands that create groups.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use quorate::PeerTls;
use quorate_basis::address::Address;
use quorate_basis::groups::file_of;
use quorate_basis::progress::Progress;
use quorate_basis::wording::{Bytes, list, plural, utc};
use quorate_layout::COPIES;
use quorate_layout::founding::{may_found_empty, place};
use quorate_supervisor::own::in_group;
use quorate_supervisor::protocol::{Connection, Founders, Reply, Request};
use quorate_supervisor::view::View;
use tokio::io::AsyncWriteExt as _;
use tokio::task::JoinSet;

use super::MachinesArgs;
use super::cluster::{Cluster, Setback, outcome};
use super::patience::{Patience, unseen_work};
use crate::cli::{Failed, backup_file, complain, old_backup, print};

/// A machine may found a group only after it has run for this many seconds. If the machine has lost its disk,
/// its cluster has told it by then that the groups exist: the other machines try again at least every 4
/// seconds.
const INFORMED_AFTER_S: u64 = 6;
/// The bytes of a backup that are read at once.
const PIECE_BYTES: usize = 1 << 20;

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
        if view.map.groups.len() == all.len() {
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
    print(describe(&view, &founders))?;
    let ids = unique(ids.into_iter().chain(founders.values().flat_map(BTreeMap::keys).copied()).collect());
    tell(cluster, &ids, &Request::Found(founders), &mut patience).await?;
    wait_until_serving(cluster, &all, &mut patience).await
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

/// The verified backup of one group.
struct Backup {
    path: PathBuf,
    memory_bytes: u64,
    summary: String,
}

pub(super) async fn restore(
    cluster: &mut Cluster,
    args: &MachinesArgs,
    (from, only): (&Path, Option<u8>),
    hosts: &[String],
) -> Result<(), Failed> {
    let count = cluster.own.settings.groups;
    let groups: Vec<u8> = only.map_or((1..=count).collect(), |group| vec![group]);
    // Every backup is verified before any data is set aside.
    let backups = groups.iter().map(|group| Ok((*group, verify(from, *group, count)?)));
    let backups: BTreeMap<u8, Backup> = backups.collect::<anyhow::Result<_>>()?;
    let (view, named) = cluster.wait_for(hosts, &mut Patience::new(args.timeout)).await?;
    let founders = place_restored(&view, args, &backups, unique(named))?;
    for (group, backup) in &backups {
        print(format!("group {group}: {}\n", backup.summary))?;
    }
    print(describe(&view, &founders))?;
    let present = |group: &u8| {
        let of_servers = view.servers(*group).filter_map(|(_, server)| server.report.cluster.as_deref());
        of_servers.chain(view.map.cluster_of(*group)).map(|cluster| (*group, cluster)).collect::<Vec<_>>()
    };
    let replaced: Vec<(u8, &str)> = groups.iter().flat_map(present).collect();
    if !replaced.is_empty() {
        print("The present data of these groups is set aside, so all writes since the backup are undone.\n")?;
    }
    args.confirm()?;
    let mut patience = Patience::new(args.timeout);
    patience.progress();
    replaced.iter().for_each(|(group, replaced)| cluster.map.retire(*group, replaced));
    for (group, backup) in &backups {
        // A restored group serves at once, so repeating the whole command would undo its writes.
        if *group != groups[0] {
            patience.advise(format!(
                "The groups before group {group} are restored, and may have taken writes since. Continue with \
                 --group {group}, and then with each later group"
            ));
        }
        let ids: Vec<u64> = founders[group].keys().copied().collect();
        send_to_all(cluster, *group, &backup.path, &ids, &mut patience).await?;
        tell(
            cluster,
            &ids,
            &Request::FoundRestored([(*group, founders[group].clone())].into()),
            &mut patience,
        )
        .await?;
        print(format!("group {group} is restored\n"))?;
    }
    // The servers show no progress while they load their data.
    let bytes = backups.values().map(|backup| backup.memory_bytes).max().unwrap_or(0);
    let mut patience = Patience::new(args.timeout + unseen_work(bytes));
    patience
        .advise("The restore is complete, so do not repeat it. Watch `quorate status` instead".to_owned());
    wait_until_serving(cluster, &groups, &mut patience).await
}

fn verify(from: &Path, group: u8, count: u8) -> anyhow::Result<Backup> {
    anyhow::ensure!(group <= count, "there is no group {group}: the cluster has {count}");
    anyhow::ensure!(
        !from.is_dir() && !from.starts_with("s3:"),
        "{} is not a file on this machine. For an archive, write a backup first: `quorate restore --from archive \
         --out backup.snap`",
        from.display()
    );
    let path = if count > 1 { file_of(group, from) } else { from.to_owned() };
    let name = || path.display().to_string();
    let mut progress = Progress::new(format!("verifying {}", name()), &complain);
    let (_, machine) =
        old_backup::load(backup_file::open(&path).with_context(name)?, &mut progress).with_context(name)?;
    quorate_backup::groups::check(&machine, (group, count)).with_context(name)?;
    let summary = format!("{} at {}", plural(machine.keyspace().keys(), "key"), utc(machine.now_ms()));
    Ok(Backup { memory_bytes: machine.memory().total(), summary, path })
}

/// Chooses the founders of the restored groups among the named machines, or else among all.
fn place_restored(
    view: &View,
    args: &MachinesArgs,
    backups: &BTreeMap<u8, Backup>,
    mut ids: Vec<u64>,
) -> Result<Founders, Failed> {
    if ids.is_empty() {
        ids.extend(view.machines.iter().filter(|it| !it.is_leaving && !it.is_stopping).map(|it| it.id));
    }
    let layout = view.layout();
    let kept_on = |id: &u64| {
        let kept = layout
            .groups
            .iter()
            .filter(|(number, group)| !backups.contains_key(number) && group.members.contains_key(id));
        kept.map(|(_, group)| group.bytes).collect::<Vec<u64>>()
    };
    ids.sort_by_key(|id| kept_on(id).len());
    let placed = place(backups.len() as u8, &ids, copies(args, &ids)?, &layout);
    let placed: BTreeMap<u8, Vec<u64>> = backups.keys().copied().zip(placed.into_values()).collect();
    for machine in view.machines.iter().filter(|machine| !args.ignore_size && ids.contains(&machine.id)) {
        let mut sizes = kept_on(&machine.id);
        sizes.extend(
            placed
                .iter()
                .filter(|(_, ids)| ids.contains(&machine.id))
                .map(|(group, _)| backups[group].memory_bytes),
        );
        if !machine.room.fits(&sizes) {
            return Err(Failed::not_executed(format!(
                "the groups do not fit on {}, which has {} for data: start more machines, or use --ignore-size",
                machine.name,
                Bytes(machine.room.bytes)
            )));
        }
    }
    Ok(addresses(view, placed))
}

/// Sends the backup of one group to all its founders at once.
async fn send_to_all(
    cluster: &mut Cluster,
    group: u8,
    path: &Path,
    ids: &[u64],
    patience: &mut Patience,
) -> Result<(), Failed> {
    let mut left = ids.to_vec();
    while !left.is_empty() {
        // The look also tells the machines which clusters are retired.
        let (view, mut sending) = (cluster.look().await?, JoinSet::new());
        for (id, address) in left.iter().filter_map(|id| Some((*id, cluster.address_of(*id)?.clone()))) {
            let (tls, path) = (cluster.tls.clone(), path.to_owned());
            sending.spawn_local(async move { (id, send(tls, &address, group, &path).await) });
        }
        let mut setback = Setback::NotYet(format!("{} does not answer", view.name(left[0])));
        for (id, reply) in sending.join_all().await {
            match outcome(&view.name(id), reply) {
                Ok(()) => {
                    left.retain(|other| *other != id);
                    patience.progress();
                }
                Err(Setback::Refused(why)) => return Err(patience.fail(&why)),
                Err(not_yet) => setback = not_yet,
            }
        }
        if !left.is_empty() {
            patience.bear(setback).await?;
        }
    }
    Ok(())
}

async fn send(tls: PeerTls, address: &Address, group: u8, path: &Path) -> io::Result<Reply> {
    let (mut connection, mut file) = (Connection::open(tls, address).await?, File::open(path)?);
    let reply = connection.ask(&Request::Restore(group, file.metadata()?.len())).await?;
    if !matches!(reply, Reply::Done) {
        return Ok(reply);
    }
    let mut piece = vec![0; PIECE_BYTES];
    while let count @ 1.. = file.read(&mut piece)? {
        connection.0.write_all(&piece[..count]).await?;
    }
    connection.0.flush().await?;
    connection.receive().await
}

fn unique(ids: Vec<u64>) -> Vec<u64> {
    let mut seen = std::collections::BTreeSet::new();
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
fn addresses(view: &View, placed: BTreeMap<u8, Vec<u64>>) -> Founders {
    let founder = |group: u8, id: u64| {
        Some((id, in_group(&view.machine(id)?.peer.parse().ok()?, group, view.groups)?.to_string()))
    };
    placed
        .into_iter()
        .map(|(group, ids)| (group, ids.into_iter().filter_map(|id| founder(group, id)).collect()))
        .collect()
}

fn describe(view: &View, founders: &Founders) -> String {
    let line = |(group, founders): (&u8, &BTreeMap<u64, String>)| {
        let machines = view.machines.iter().filter(|machine| founders.contains_key(&machine.id));
        format!("group {group} is created on {}\n", list(machines.map(|machine| &machine.name)))
    };
    founders.iter().map(line).collect()
}

/// Sends a request to these machines, one after the other.
async fn tell(
    cluster: &mut Cluster,
    ids: &[u64],
    request: &Request,
    patience: &mut Patience,
) -> Result<(), Failed> {
    for id in ids {
        loop {
            let view = cluster.look().await?;
            match cluster.ask(&view, *id, request).await {
                Ok(()) => break patience.progress(),
                Err(setback) => patience.bear(setback).await?,
            }
        }
    }
    Ok(())
}

/// Waits until all members of these groups have caught up, and the proxies of all machines serve them.
async fn wait_until_serving(
    cluster: &mut Cluster,
    groups: &[u8],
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
            let is_known = view.machines.iter().all(|machine| {
                let has_proxy = view.groups > 1 && !machine.is_proxy_down;
                machine.map.groups.contains_key(group) && (!has_proxy || machine.proxy_serves.contains(group))
            });
            is_known && members.is_some_and(|known| known.members.keys().all(has_caught_up))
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
        let cause = problem
            .map_or("see the logs of its machines".to_owned(), |(host, text)| format!("{host}: {text}"));
        patience.wait(&format!("group {group} does not serve yet ({cause})")).await?;
    }
}
