//! Does this machine's part when another cluster becomes a group. `quorate_layout::succession` has the rules.
//!
//! The machine stops its replaced server and sets the data aside. When the successor may start, the machine
//! moves the directory that the successor's membership names into place. Each step can be repeated after a
//! crash.

use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;

use anyhow::Context as _;
use quorate_basis::address::parse_id;
use quorate_basis::clock::now_ms;
use quorate_basis::file_disk::FileDisk;
use quorate_layout::map::{GroupMap, Map, Place};
use quorate_layout::succession::{Succession, Witness};
use quorate_storage::{ClusterId, Founder, Identity, Incarnation, identity};
use tracing::{info, warn};

use crate::neighbours;
use crate::servers::Found;
use crate::store::{Discard, State};
use crate::supervisor::Supervisor;

/// Finds out whether the data on this machine is still wanted, before any server starts.
pub(crate) async fn begin(supervisor: &Rc<Supervisor>) {
    let (store, name) = (&supervisor.store, &supervisor.own.name);
    match store.former_name() {
        Some(former) => warn!(
            "the data of this machine was written as {former}, and this machine is {name}, so it is not used. \
             `quorate machines replace {former} {name}` sets it aside, and gets current data. Only if this is \
             the original disk of {former}, and no copy, you may instead delete {} and restart the service",
            store.name_file().display()
        ),
        None => store.claim(name, now_ms()).unwrap_or_else(|error| warn!("{error:#}")),
    }
    note_hosts(supervisor);
    if supervisor.had_data {
        neighbours::greet(supervisor).await;
    }
}

/// Records since when the settings or the map have named each host. A machine that has its map from version
/// 0.3 has known them since before any succession.
pub(crate) fn note_hosts(supervisor: &Supervisor) {
    supervisor.note(|state| {
        let has_past = supervisor.had_data || !state.map.groups.is_empty();
        let since_ms = if has_past && state.known_since_ms.is_empty() { 0 } else { now_ms() };
        let mut hosts = supervisor.own.hosts();
        hosts.extend(state.map.groups.values().flat_map(GroupMap::hosts));
        state.known_since_ms.retain(|host, _| hosts.contains(host));
        for host in hosts {
            state.known_since_ms.entry(host).or_insert(since_ms);
        }
    });
}

/// What this machine needs to judge the successions in another map.
pub(crate) fn witness(supervisor: &Supervisor, other: &Map) -> Witness {
    let state = supervisor.state();
    let is_news = |(group, theirs): &(&u8, &Succession)| {
        supervisor.slots.contains_key(group)
            && state.map.successions.get(group).is_none_or(|ours| ours.rank() < theirs.rank())
    };
    let on_disk =
        |(group, _): (&u8, _)| Some((*group, Found::read(&supervisor.store, *group).cluster()?.to_owned()));
    let clusters: BTreeMap<u8, String> =
        other.successions.iter().filter(is_news).filter_map(on_disk).collect();
    Witness { known_since_ms: state.known_since_ms.clone(), clusters }
}

/// The succession of this group, unless this machine has done its part in it.
pub(crate) fn pending(state: &State, group: u8) -> Option<&Succession> {
    let settled = state.settled.get(&group).map(|(time_ms, cluster)| (*time_ms, cluster.as_deref()));
    state.map.successions.get(&group).filter(|succession| Some(succession.rank()) != settled)
}

/// Whether no server may run on this directory, because the group is switching to another cluster.
pub(crate) fn holds_back(state: &State, group: u8, found: &Found) -> bool {
    state.installing.contains_key(&group) || pending(state, group).is_some_and(|it| !is_successor(it, found))
}

/// Whether the operator has given up the old data of this group on this machine.
pub(crate) fn deletes(supervisor: &Supervisor, group: u8) -> bool {
    let is_given_up = |it: &Succession| it.deleting.contains(&supervisor.own.id);
    pending(&supervisor.state(), group).is_some_and(is_given_up)
}

fn is_successor(succession: &Succession, found: &Found) -> bool {
    found.cluster().is_some() && found.cluster() == succession.cluster()
}

/// Takes the next steps of this group's succession. After a failure, the next look tries again.
pub(crate) fn advance(supervisor: &Supervisor, group: u8) {
    let advanced = finish_installing(supervisor, group).and_then(|()| step(supervisor, group));
    let failure = advanced.err().map(|error| format!("{error:#}"));
    let before =
        std::mem::replace(&mut supervisor.slots[&group].borrow_mut().switch_failure, failure.clone());
    if let Some(why) = failure.filter(|why| before.as_ref() != Some(why)) {
        warn!("group {group} cannot switch to its restored data: {why}");
    }
}

fn step(supervisor: &Supervisor, group: u8) -> anyhow::Result<()> {
    let Some(time_ms) = supervisor.state().map.successions.get(&group).map(|known| known.time_ms) else {
        return Ok(());
    };
    let superseded = supervisor.store.superseded(group, time_ms);
    superseded.iter().try_for_each(std::fs::remove_dir_all).context("the files of another restore")?;
    let Some(succession) = pending(&supervisor.state(), group).cloned() else { return Ok(()) };
    let (found, id) = (Found::read(&supervisor.store, group), supervisor.own.id);
    let is_running = supervisor.slots[&group].borrow().running.is_some();
    let has_successor = is_successor(&succession, &found);
    if !succession.stopped.contains(&id) && (has_successor || !is_running) {
        supervisor.promise(|state| {
            state.map.successions.entry(group).and_modify(|known| known.note_stopped([id]));
        })?;
        supervisor.changed.notify_one();
    }
    let is_discarding = supervisor.state().discarding.contains_key(&group);
    let may_start = supervisor.state().map.successions.get(&group).is_some_and(|known| known.may_start);
    if is_discarding {
        return Ok(());
    }
    if !has_successor && (found != Found::Nothing || is_running) {
        let discard = Discard::now();
        supervisor.note(|state| _ = state.discarding.insert(group, discard));
        return Ok(());
    }
    if !has_successor && !may_start {
        return Ok(());
    }
    let spare = if has_successor { None } else { prepare_spare(supervisor, group, &succession)? };
    supervisor.promise(|state| {
        state.settled.insert(group, (succession.time_ms, succession.cluster().map(str::to_owned)));
        state.installing.extend(spare.map(|path| (group, path)));
        state.founders.remove(&group);
    })?;
    finish_installing(supervisor, group)?;
    // Without a successor, the restore is only beginning to send its files.
    if !succession.awaits_data() && !supervisor.preparations.is_receiving(group) {
        let unclaimed = supervisor.store.unclaimed(group, now_ms());
        unclaimed.iter().try_for_each(std::fs::remove_dir_all).context("the files of an earlier restore")?;
    }
    Ok(())
}

/// Finds the directory that the successor's membership names, and makes room for it.
fn prepare_spare(
    supervisor: &Supervisor,
    group: u8,
    succession: &Succession,
) -> anyhow::Result<Option<std::path::PathBuf>> {
    let (store, state) = (&supervisor.store, supervisor.state());
    let (Some(successor), Some(known)) = (&succession.successor, state.map.groups.get(&group)) else {
        return Ok(None);
    };
    let is_named = |identity: &Identity| {
        let id = identity.node.get();
        id == supervisor.own.id && known.place_of(id, identity.incarnation.0).is_some()
    };
    let Some((path, identity)) = store.spares(group).find(|(_, identity)| is_named(identity)) else {
        return Ok(None);
    };
    let cluster = match identity.cluster() {
        Some(cluster) => Some(cluster),
        None => found_cluster(&path, &identity, successor)?,
    };
    if cluster.is_none_or(|cluster| cluster.to_string() != successor.cluster) {
        return Ok(None);
    }
    // Files without an identity may be in the way.
    store.set_aside(group, now_ms())?;
    Ok(Some(path))
}

/// Makes a received backup a founder of the successor. The servers then need not agree on their founders, so
/// a majority of them is enough to serve. `None` if these members are not the successor's founders.
pub(crate) fn found_cluster(
    path: &Path,
    identity: &Identity,
    successor: &GroupMap,
) -> anyhow::Result<Option<ClusterId>> {
    let founders = founders_of(successor.members.iter().map(|(id, place)| (*id, place.incarnation)));
    let own = Founder { id: identity.node, incarnation: identity.incarnation };
    let is_possible = founders.contains(&own) && founders.len() <= identity::MEMBERS_MAX;
    if !is_possible || ClusterId::of(&founders).to_string() != successor.cluster {
        return Ok(None);
    }
    let founded = identity.founded(&founders);
    identity::store(&FileDisk::open(path)?, &founded)?;
    Ok(founded.cluster())
}

fn founders_of(directories: impl Iterator<Item = (u64, u64)>) -> Vec<Founder> {
    let founder = |(id, incarnation): (u64, u64)| {
        Some(Founder { id: parse_id(&id.to_string()).ok()?, incarnation: Incarnation(incarnation) })
    };
    directories.filter_map(founder).collect()
}

/// The cluster that these founders form with the directories that they have received. Each founder is a node
/// id and an address for other servers.
pub fn founded_by(
    founders: &BTreeMap<u64, String>,
    incarnations: &BTreeMap<u64, u64>,
    groups: Option<u8>,
) -> GroupMap {
    let place = |(id, peer): (&u64, &String)| {
        (*id, Place { incarnation: incarnations[id], is_voter: true, peer: peer.clone(), ..Place::default() })
    };
    let cluster = ClusterId::of(&founders_of(incarnations.clone().into_iter())).to_string();
    GroupMap { cluster, index: 0, members: founders.iter().map(place).collect(), groups }
}

fn finish_installing(supervisor: &Supervisor, group: u8) -> anyhow::Result<()> {
    let Some(from) = supervisor.state().installing.get(&group).cloned() else { return Ok(()) };
    supervisor.store.install(group, &from).with_context(|| from.display().to_string())?;
    supervisor.promise(|state| drop(state.installing.remove(&group)))?;
    info!("group {group} now uses the data from {}", from.display());
    let mut slot = supervisor.slots[&group].borrow_mut();
    slot.reset(Found::read(&supervisor.store, group));
    slot.is_paused = false;
    supervisor.changed.notify_one();
    Ok(())
}
