//! The servers of this machine. [`ask`] collects their state, and [`reconcile`] starts, stops and releases
//! them. A machine runs a server only for a group that it holds, founds, or has admitted.

mod owner;
mod slot;

use std::collections::BTreeMap;
use std::rc::Rc;

use quorate::{Assignment, ServerStanding, replace_process};
use quorate_basis::clock::now_ms;
use quorate_layout::founding::may_found_empty;
use quorate_layout::holding::Directory;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tracing::{info, warn};

use crate::own::in_group;
use crate::process::Process;
use crate::store::{Discard, Named, State};
use crate::succession;
use crate::supervisor::Supervisor;
pub use owner::Owner;
pub(crate) use owner::STEP_WAIT;
pub(crate) use slot::{Found, Slot};

/// Asks all servers for their state, and learns the members of their groups.
pub(crate) async fn ask(supervisor: &Rc<Supervisor>) {
    let _turn = supervisor.asking.lock().await;
    let (groups_here, is_proxy_down) = (groups_here(supervisor), supervisor.is_proxy_down());
    let retired = serde_json::json!(supervisor.state().map.retired).to_string();
    let mut questions = JoinSet::new();
    for (group, slot) in &supervisor.slots {
        let mut slot = slot.borrow_mut();
        let Some(running) = &mut slot.running else { continue };
        let retired = retired.clone();
        let (group, directory, owner) = (*group, supervisor.store.directory(*group), running.owner.take());
        questions.spawn_local(async move {
            (group, owner::ask(owner, &directory, groups_here, is_proxy_down, &retired).await)
        });
    }
    let mut maps = Vec::new();
    for (group, answer) in questions.join_all().await {
        maps.extend(supervisor.slots[&group].borrow_mut().hear(answer).map(|map| (group, map)));
    }
    supervisor.note(|state| maps.iter().for_each(|(group, map)| state.map.merge_group(*group, map)));
}

/// The number of groups among which the machine's memory is divided.
fn groups_here(supervisor: &Supervisor) -> u8 {
    supervisor.slots.values().filter(|slot| slot.borrow().is_wanted).count() as u8
}

/// Brings the processes and directories of this machine in line with its state.
pub(crate) async fn reconcile(supervisor: &Supervisor) {
    succession::note_hosts(supervisor);
    for group in supervisor.slots.keys().copied() {
        examine(supervisor, group);
        succession::advance(supervisor, group);
        let discard = supervisor.state().discarding.get(&group).copied();
        if let Some(discard) = discard {
            release(supervisor, group, discard).await;
            succession::advance(supervisor, group);
        }
    }
    for (group, wanted) in assignments(supervisor) {
        let slot = &supervisor.slots[&group];
        let is_outdated = slot.borrow().is_outdated(wanted.as_ref());
        if is_outdated {
            let why = if wanted.is_some() { "with other addresses" } else { "without its server" };
            stop(supervisor, group, why).await;
        }
        let may_start = slot.borrow().may_start() && !supervisor.is_stopping.get();
        if let Some(assignment) = wanted.filter(|_| may_start) {
            start(supervisor, assignment);
        }
    }
}

/// What each server should be started with; `None` for a group that needs no running server here.
pub(crate) fn assignments(supervisor: &Supervisor) -> BTreeMap<u8, Option<Assignment>> {
    let mut all = BTreeMap::new();
    for (group, slot) in &supervisor.slots {
        let mut slot = slot.borrow_mut();
        let wanted = assignment(supervisor, *group, &slot.found);
        slot.is_wanted = wanted.is_some();
        all.insert(*group, wanted.filter(|_| !slot.is_paused));
    }
    all.values_mut().flatten().for_each(|assignment| assignment.groups_here = groups_here(supervisor));
    all
}

fn assignment(supervisor: &Supervisor, group: u8, found: &Found) -> Option<Assignment> {
    let (own, state) = (&supervisor.own, supervisor.state());
    let known = state.map.groups.get(&group);
    // A retired server stops even if the disk is too broken to set its data aside.
    let is_retired = found.cluster().is_some_and(|cluster| state.map.retired.contains_key(cluster));
    let is_switching = succession::holds_back(&state, group, found);
    if state.discarding.contains_key(&group)
        || is_retired
        || is_switching
        || supervisor.store.former_name().is_some()
    {
        return None;
    }
    if let Some(founders) = founders(supervisor, &state, group, found).filter(|_| found.cluster().is_none()) {
        return Some(Assignment { founders, ..own.assignment(group) });
    }
    let is_wanted = match found {
        // The empty server of a member shows the leader that the member has lost its data.
        Found::Nothing => {
            state.admitted.contains(&group) || known.is_some_and(|it| it.members.contains_key(&own.id))
        }
        Found::Directory { cluster, is_restored, .. } => cluster.is_some() || !is_restored,
        Found::Unreadable => true,
    };
    // After a recovery, the members in the map belong to another cluster.
    let of_child =
        state.child.as_ref().filter(|it| it.split.child == group).and_then(|it| it.members.as_ref());
    let members =
        known.or(of_child).filter(|known| found.cluster().is_none_or(|cluster| cluster == known.cluster));
    let others = members
        .iter()
        .flat_map(|known| &known.members)
        .filter(|(id, it)| **id != own.id && !it.peer.is_empty());
    // The addresses of the founders are not in the log, so they are needed until the map has them.
    let founders = state.founders.get(&group).into_iter().flatten().filter(|(id, _)| **id != own.id);
    let mut join: Vec<String> =
        others.map(|(_, place)| &place.peer).chain(founders.map(|(_, it)| it)).cloned().collect();
    join.sort();
    join.dedup();
    is_wanted.then(|| Assignment { join, ..own.assignment(group) })
}

/// The founders of this group, if this machine is one of them. Without `--machines`, `--peers` founds each
/// group that is not known to exist, but only on a new machine. On a machine with other groups, a missing
/// group may have moved to machines that have no supervisor.
fn founders(
    supervisor: &Supervisor,
    state: &State,
    group: u8,
    found: &Found,
) -> Option<BTreeMap<u64, String>> {
    let settings = &supervisor.own.settings;
    let by_peers = || {
        let founder = |(id, peer)| Some((id, in_group(peer, group, settings.groups)?.to_string()));
        let is_new = !supervisor.had_data || *found != Found::Nothing;
        let may_found = is_new
            && (group <= settings.groups || found.is_restored())
            && settings.machines.is_empty()
            && settings.join.is_empty()
            && may_found_empty(&state.map, group);
        settings
            .peers
            .iter()
            .map(|(id, peer)| founder((*id, peer)))
            .collect::<Option<_>>()
            .filter(|_| may_found)
    };
    state
        .founders
        .get(&group)
        .cloned()
        .or_else(by_peers)
        .filter(|founders| founders.contains_key(&supervisor.own.id))
}

/// Looks at the process and the directory of one group, and decides whether the machine gives the group up.
pub(crate) fn examine(supervisor: &Supervisor, group: u8) {
    let mut slot = supervisor.slots[&group].borrow_mut();
    slot.reap();
    if slot.report().is_none() {
        slot.found = Found::read(&supervisor.store, group);
    }
    let id = supervisor.own.id;
    supervisor.note(|state| {
        let known = state.map.groups.get(&group);
        let is_founder = state.founders.get(&group).is_some_and(|founders| founders.contains_key(&id));
        if known.is_some_and(|known| {
            let has_addresses = known.members.values().all(|place| !place.peer.is_empty());
            !is_founder || !known.members.contains_key(&id) || slot.found.cluster().is_some() && has_addresses
        }) {
            state.founders.remove(&group);
        }
        if slot.found == Found::Nothing && state.admitted.contains(&group) {
            // After a restart of the supervisor, the admission begins again.
            slot.admitted.get_or_insert_with(Instant::now);
            state.admitted.retain(|other| *other != group || !slot.is_overdue(state.is_leaving));
        }
        let Found::Directory { cluster, incarnation, .. } = slot.found.clone() else { return };
        if cluster.is_some() {
            state.admitted.remove(&group);
        }
        state.named.retain(|other, named| *other != group || named.incarnation == incarnation);
        if let Some(known) = known.filter(|known| known.place_of(id, incarnation).is_some()) {
            state.named.entry(group).or_insert(Named { incarnation, index: known.index });
        }
        let directory = Directory {
            id,
            is_overdue: slot.is_overdue(state.is_leaving),
            cluster,
            named_at: state.named.get(&group).map(|named| named.index),
            is_removed: slot.report().is_some_and(|report| report.standing == ServerStanding::Removed),
        };
        if !slot.is_paused && directory.must_release(&state.map, group) {
            state.discarding.entry(group).or_insert(Discard {
                only: Some((incarnation, directory.cluster.is_some())),
                time_ms: now_ms(),
                is_copy: false,
            });
        }
    });
}

/// Stops the server of a group, and sets its directory aside.
pub(crate) async fn release(supervisor: &Supervisor, group: u8, discard: Discard) {
    // If the decision cannot be stored, a restart in the middle would leave half of the files behind. That
    // does not matter for data that is given up, and its deletion may be what makes room for the decision.
    let deletes = discard.is_copy || succession::deletes(supervisor, group);
    if supervisor.promise(|_| {}).is_err() && !deletes {
        return;
    }
    stop(supervisor, group, "without the data that its group no longer uses").await;
    let Ok(_lock) = supervisor.store.lock(group) else { return };
    // The group may have accepted the server just before it stopped.
    let is_other = matches!(
        Found::read(&supervisor.store, group),
        Found::Directory { incarnation, cluster, .. } if discard.only.is_some_and(|meant| meant != (incarnation, cluster.is_some()))
    );
    if deletes && !is_other {
        match supervisor.store.delete(group) {
            Ok(()) if discard.is_copy => {
                info!("the copy for group {group} is deleted, because its split is cancelled");
            }
            Ok(()) => info!("the old data of group {group} is deleted, as the restore has asked"),
            Err(error) => warn!("the old data of group {group} cannot be deleted: {error}"),
        }
    }
    match if is_other { Ok(None) } else { supervisor.store.set_aside(group, discard.time_ms) } {
        Ok(None) => {}
        Ok(Some(place)) => info!(
            "group {group} no longer uses its data on this machine. The files are now in {}, until \
             `quorate machines clean` deletes them",
            place.display()
        ),
        Err(error) => return warn!("the data of group {group} cannot be set aside: {error}"),
    }
    supervisor.slots[&group].borrow_mut().reset(Found::read(&supervisor.store, group));
    supervisor.note(|state| {
        state.discarding.remove(&group);
        state.admitted.remove(&group);
    });
}

/// Stops a server, and waits for its end. With one group, the server is this process, which starts again.
async fn stop(supervisor: &Supervisor, group: u8, why: &str) {
    let process = supervisor.slots[&group].borrow().running.as_ref().map(|running| running.process.clone());
    match process {
        Some(Some(process)) => process.stop().await,
        Some(None) => restart_process(why),
        None => {}
    }
    supervisor.slots[&group].borrow_mut().running = None;
}

fn start(supervisor: &Supervisor, assignment: Assignment) {
    let group = assignment.group;
    supervisor.preparations.close_ports(group);
    if !supervisor.is_sharded() {
        restart_process("with the data of its group");
    }
    let mut slot = supervisor.slots[&group].borrow_mut();
    match Process::start(&assignment, Rc::clone(&supervisor.changed)) {
        Ok((process, input, output)) => slot.run(assignment, Some(Rc::new(process)), Some((input, output))),
        Err(error) => {
            warn!("the server of group {group} cannot be started: {error}");
            slot.restarts.note_end(None);
        }
    }
}

fn restart_process(why: &str) -> ! {
    let _failed = replace_process(why);
    quorate_basis::log_output::finish();
    std::process::exit(1);
}
