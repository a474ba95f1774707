//! The part of this machine in the split of a group. `quorate machines split` only writes the attempt into
//! the parent's log. The supervisors do the rest, so an interrupted command leaves no split half done.
//!
//! 1. The first founder fetches a backup of the parent, and sends it to the other founders (`copying`).
//! 2. It stores the members of the child. All founders learn them, and start their servers.
//! 3. The machine that leads the child carries the parent's log to it, and commits the split (`parent_log`).
//!    Meanwhile, the machine that leads the parent lets it pace its writers.
//! 4. The machines of the parent release the split when the child, or its successor, serves.
//!
//! Each step can be repeated after a crash. [`quorate_layout::splits`] decides what becomes of the child.

mod copying;
mod parent_log;
pub mod progress;
pub mod repairs;
pub mod sizes;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;

use anyhow::{Context as _, bail, ensure};
use quorate_basis::file_disk::bytes_in;
use quorate_layout::map::GroupMap;
use quorate_layout::splits::takeover::Phase;
use quorate_layout::splits::{Fate, Split};
use quorate_resp::Frame;
use serde::{Deserialize, Serialize};
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::Instant;
use tracing::{info, warn};

use crate::protocol::{GroupServer, MachineReport};
use crate::servers::{Found, Owner};
use crate::store::{Discard, identity_in};
use crate::succession::found_cluster;
use crate::supervisor::Supervisor;
use crate::view::View;

/// The child that a machine founds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Child {
    /// The attempt to which it belongs.
    pub split: Split,
    /// Its cluster, as soon as all founders have the backup.
    pub members: Option<GroupMap>,
}

/// What a machine tells the others about splits.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct SplitReport {
    /// The child that the machine founds, until its fate is known.
    pub child: Option<Child>,
    /// The server of that child.
    pub server: Option<GroupServer>,
    /// The bytes of the child's backup that have arrived here.
    pub copied_bytes: u64,
    /// The host names of the founders. No map has them if those machines fail before the takeover.
    pub founders: BTreeMap<u64, String>,
    /// The latest failure of a step on this machine, with its attempt.
    pub trouble: Option<(u64, String)>,
    /// For each full group that the machine leads: the lowest number of groups that would relieve it.
    pub reliefs: BTreeMap<u8, u8>,
    /// With one group: how often each command has used several slots of database 0 at the machine's proxy.
    pub several_slots: BTreeMap<String, u64>,
    /// With one group: how often each command has used two databases there.
    pub several_databases: BTreeMap<String, u64>,
}

/// The work of this machine for splits. A restart may forget all of it.
#[derive(Default)]
pub(crate) struct Splits {
    for_child: Task,
    for_parent: Task,
    pacing: Task,
    measuring: Task,
    /// The attempt whose digests have last matched here, and when they first did. This outlasts a turn as the
    /// child's leader, because distant machines may have to wait longer for the commit.
    first_match: Cell<Option<(u64, Instant)>>,
    founders: RefCell<BTreeMap<u64, String>>,
    trouble: RefCell<Option<(u64, String)>>,
    reliefs: RefCell<BTreeMap<u8, u8>>,
}

/// Work that runs at most once at a time.
#[derive(Default)]
struct Task(RefCell<Option<JoinHandle<()>>>);

impl Task {
    fn start(&self, work: impl Future<Output = ()> + 'static) {
        if self.0.borrow().as_ref().is_none_or(JoinHandle::is_finished) {
            self.0.replace(Some(spawn_local(work)));
        }
    }

    fn stop(&self) {
        self.0.take().inspect(JoinHandle::abort);
    }
}

pub(crate) fn report(supervisor: &Supervisor) -> SplitReport {
    let child = supervisor.state().child.clone();
    let split = child.as_ref().map(|child| &child.split);
    let [several_slots, several_databases] = supervisor.proxy.borrow().forecast();
    SplitReport {
        server: split.and_then(|split| supervisor.slots.get(&split.child)?.borrow().describe()),
        copied_bytes: split.map_or(0, |split| bytes_in(&supervisor.store.for_child(split))),
        founders: supervisor.splits.founders.borrow().clone(),
        trouble: supervisor.splits.trouble.borrow().clone(),
        reliefs: supervisor.splits.reliefs.borrow().clone(),
        child,
        several_slots,
        several_databases,
    }
}

/// Whether any server reports an attempt, or this machine still has a child of one.
pub(crate) fn is_under_way(supervisor: &Supervisor) -> bool {
    let elsewhere =
        |machine: &MachineReport| machine.servers.values().any(|it| it.report.splitting.split.is_some());
    supervisor.state().child.is_some()
        || supervisor
            .slots
            .values()
            .any(|slot| slot.borrow().report().is_some_and(|it| it.splitting.split.is_some()))
        || supervisor.neighbours.each(elsewhere).contains(&true)
}

/// Takes the next steps of this machine. After a failure, the next look tries again.
pub(crate) fn advance(supervisor: &Rc<Supervisor>) {
    supervisor.splits.measuring.start(sizes::find_reliefs(Rc::clone(supervisor)));
    if is_under_way(supervisor) {
        let view = supervisor.view();
        let ids = view.known_splits().flat_map(|split| &split.founders);
        supervisor.splits.founders.replace(ids.filter_map(|id| Some((*id, view.host_of(*id)?))).collect());
        settle(supervisor, &view);
        for (split, phase) in view.phases() {
            match phase {
                Phase::Copying => pace(supervisor, &view, split),
                Phase::Served => release(supervisor, &view, split),
                Phase::InDoubt | Phase::Takeover => {}
            }
            found(supervisor, &view, split).unwrap_or_else(|error| complain(supervisor, split, &error));
        }
    }
    let state = supervisor.state();
    let in_use = state.child.iter().map(|child| supervisor.store.for_child(&child.split));
    supervisor.store.delete_for_children(&Vec::from_iter(in_use.chain(state.installing.values().cloned())));
}

/// Keeps or discards the child on this machine, if its fate is known.
fn settle(supervisor: &Supervisor, view: &View) {
    let Some(Child { split, members }) = supervisor.state().child.clone() else { return };
    let cluster = members.as_ref().map(|members| &*members.cluster);
    match (split.fate(cluster, view.split_state(split.parent, &split.cluster), &view.map), &members) {
        (Fate::Open, _) => {}
        (Fate::Chosen, Some(members)) => adopt(supervisor, &split, members),

        (fate, _) => {
            supervisor.splits.for_child.stop();
            let is_here =
                cluster.is_some() && Found::read(&supervisor.store, split.child).cluster() == cluster;
            let discard = Discard { is_copy: fate == Fate::Cancelled, ..Discard::now() };
            supervisor.note(|state| {
                state.child = None;
                let is_half_here =
                    state.installing.get(&split.child) == Some(&supervisor.store.for_child(&split));
                state.installing.retain(|group, _| *group != split.child || !is_half_here);
                state.discarding.extend((is_here || is_half_here).then_some((split.child, discard)));
            });
        }
    }
}

/// Makes the child an ordinary group of this machine.
fn adopt(supervisor: &Supervisor, split: &Split, members: &GroupMap) {
    supervisor.note(|state| {
        state.map.add_child(split, members);
        state.child.take_if(|child| child.split == *split);
    });
}

/// Does the work of a founder, if this machine is one.
fn found(supervisor: &Rc<Supervisor>, view: &View, split: &Split) -> anyhow::Result<()> {
    let (id, tasks) = (supervisor.own.id, &supervisor.splits);
    let Some(slot) = supervisor.slots.get(&split.child) else { return Ok(()) };
    let is_open = split.fate(None, view.split_state(split.parent, &split.cluster), &view.map) == Fate::Open
        && view.groups < split.child;
    let own = supervisor.state().child.clone();
    if is_open
        && split.founders.contains(&id)
        && own.as_ref().is_none_or(|it| it.split == *split && it.members.is_none())
    {
        let children = view.machines.iter().filter_map(|machine| machine.splits.child.as_ref());
        let members = children.filter(|child| child.split == *split).find_map(|child| child.members.clone());
        supervisor.promise(|state| state.child = Some(Child { split: split.clone(), members }))?;
    }
    let own = supervisor.state().child.clone().filter(|child| child.split == *split);
    let members = own.as_ref().map_or(view.map.groups.get(&split.child), |child| child.members.as_ref());
    let is_installed = members.is_some_and(|it| slot.borrow().found.cluster() == Some(&it.cluster));
    let knows_split = |id: &u64| {
        view.machine(*id).and_then(|it| it.splits.child.as_ref()).is_some_and(|it| it.split == *split)
    };
    match members {
        Some(members) if is_installed => {
            if slot.borrow().report().is_some_and(|report| report.splitting.followed.is_some()) {
                tasks.for_child.start(parent_log::carry(
                    Rc::clone(supervisor),
                    split.clone(),
                    members.clone(),
                ));
            }
        }
        Some(members) if own.is_some() => install(supervisor, split, members)?,
        None if own.is_some()
            && split.founders.first() == Some(&id)
            && split.founders.iter().all(knows_split) =>
        {
            tasks.for_child.start(copying::copy(Rc::clone(supervisor), split.clone()));
        }
        Some(_) | None => {}
    }
    Ok(())
}

/// Makes the backup on this machine the data directory of the child.
fn install(supervisor: &Supervisor, split: &Split, members: &GroupMap) -> anyhow::Result<()> {
    let (store, group, state) = (&supervisor.store, split.child, supervisor.state().clone());
    if let Some(why) = &supervisor.slots[&group].borrow().switch_failure {
        bail!("{why}");
    }
    if state.installing.contains_key(&group) || state.discarding.contains_key(&group) {
        return Ok(());
    }
    ensure!(
        Found::read(store, group) == Found::Nothing,
        "{} has other data",
        store.directory(group).display()
    );
    let path = store.for_child(split);
    let identity = identity_in(&path)?.context("its copy of the data is lost")?;
    let cluster = match identity.cluster() {
        Some(cluster) => Some(cluster),
        None => found_cluster(&path, &identity, members)?,
    };
    ensure!(cluster.is_some_and(|it| it.to_string() == members.cluster), "it has another copy of the data");
    supervisor.promise(|state| drop(state.installing.insert(group, path)))
}

/// Tells the leader of the parent how far the child has come, if that leader is on this machine.
fn pace(supervisor: &Rc<Supervisor>, view: &View, split: &Split) {
    let slot = supervisor.slots.get(&split.parent);
    let leads = slot.is_some_and(|slot| slot.borrow().report().is_some_and(|it| it.leads_in.is_some()));
    let Some(followed) = view.followed(split).filter(|_| leads) else { return };
    let directory = supervisor.store.directory(split.parent);
    let command = format!("GROUP SPLIT PACE {} {followed}", split.attempt);
    supervisor.splits.pacing.start(async move {
        // The next look repeats the command, and `status` reports a server that does not answer.
        if let Ok(mut leader) = Owner::connect(&directory).await {
            let _ = leader.run(&command).await;
        }
    });
}

/// Lets the parent remove the child's keys. Each machine of the parent may do
/// that, so a supervisor that hangs delays nothing.
fn release(supervisor: &Rc<Supervisor>, view: &View, split: &Split) {
    let is_committed = view.split_state(split.parent, &split.cluster).is_some_and(|it| it.chosen.is_some());
    let is_here = view.servers(split.parent).any(|(machine, _)| machine.id == supervisor.own.id);
    if is_here && is_committed {
        let (own, split) = (Rc::clone(supervisor), split.clone());
        supervisor.splits.for_parent.start(async move {
            let released = async {
                connect(&own, &split, 0).await?.run(&format!("GROUP SPLIT RELEASE {}", split.attempt)).await
            };
            if let Err(error) = released.await {
                complain(&own, &split, &error.into());
            }
        });
    }
}

/// Connects to a server of the parent. With each `turn`, another server is chosen, beginning with the
/// nearest.
async fn connect(supervisor: &Supervisor, split: &Split, turn: usize) -> io::Result<Owner> {
    let view = supervisor.view();
    let mut sources: Vec<_> = view.sources(split).collect();
    sources.sort_by_key(|machine| {
        (machine.id != supervisor.own.id, machine.zone != supervisor.own.settings.zone)
    });
    let Some(machine) = turn.checked_rem(sources.len()).map(|at| sources[at]) else {
        return Err(io::Error::other(format!("no server of group {} answers", split.parent)));
    };
    if machine.id == supervisor.own.id {
        return Owner::connect(&supervisor.store.directory(split.parent)).await;
    }
    let (tls, address) =
        (supervisor.tls.borrow().peers.clone(), machine.address.parse().map_err(io::Error::other)?);
    Owner::through(tls, &address, split.parent, &split.cluster).await
}

/// Logs a failure once, and shows it to the operator.
fn complain(supervisor: &Supervisor, split: &Split, error: &anyhow::Error) {
    let trouble = Some((split.attempt, format!("{error:#}")));
    if supervisor.splits.trouble.replace(trouble.clone()) != trouble {
        warn!("the split of group {}: {error:#}", split.parent);
    }
}

/// Logs that a step has succeeded, which ends the earlier failures.
fn tell(supervisor: &Supervisor, split: &Split, step: &str) {
    supervisor.splits.trouble.take();
    info!("the split of group {}: {step}", split.parent);
}

/// An item of a server's reply, which is a list.
fn item<T: std::str::FromStr>(reply: &Frame, at: usize) -> io::Result<T> {
    let item = if let Frame::Array(items) = reply { items.get(at) } else { None };
    let text = match item {
        Some(Frame::Integer(number)) => Some(number.cast_unsigned().to_string()),
        other => other.and_then(Frame::as_text).map(|text| String::from_utf8_lossy(text).into_owned()),
    };
    text.and_then(|text| text.parse().ok()).ok_or_else(|| io::Error::other("a server's reply is malformed"))
}
