//! Serves the supervisor's port: the reports of other supervisors, and the requests of `quorate machines`. A
//! request only changes the supervisor's state. The main loop then starts or stops the servers.

mod inspection;
pub(crate) mod staging;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::rc::Rc;
use std::time::Duration;

use quorate_basis::clock::now_ms;
use quorate_basis::wording::Bytes;
use quorate_http::Newest;
use quorate_layout::MACHINES_MAX;
use quorate_layout::founding::may_found_empty;
use quorate_layout::holding::{Holdings, NotAdmitted, is_spent};
use quorate_resp::Frame;
use quorate_sockets::listener::{ACCEPT_PAUSE, prepare};
use tokio::io::copy_bidirectional_with_sizes;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use crate::protocol::{ANSWER_WAIT, Connection, Founders, Reply, Request};
use crate::servers::{self, Found, Owner};
use crate::store::{Discard, State};
use crate::supervisor::Supervisor;

/// A connection without a request for this long is closed.
pub(crate) const IDLE_MAX: Duration = Duration::from_secs(60);
/// The most connections that have not proved yet that they belong to the cluster. A further connection closes
/// the oldest one.
const HANDSHAKES_MAX: usize = 2 * MACHINES_MAX;
/// The bytes that are passed at once between another machine and an owner's socket.
const PASSED_BYTES: usize = 64 << 10;

/// What a machine does for commands that have not changed anything yet.
#[derive(Default)]
pub(crate) struct Preparations {
    /// The ports that are open for a test, by their groups, and the time of the latest request for them.
    ports: RefCell<BTreeMap<u8, (Instant, Vec<TcpListener>)>>,
    /// The groups for which a backup is arriving.
    receiving: RefCell<BTreeSet<u8>>,
}

impl Preparations {
    /// Frees the ports of this group for its server.
    pub(crate) fn close_ports(&self, group: u8) {
        self.ports.borrow_mut().remove(&group);
    }

    pub(crate) fn is_receiving(&self, group: u8) -> bool {
        self.receiving.borrow().contains(&group)
    }
}

/// Accepts connections as long as the supervisor runs.
pub(crate) async fn accept(supervisor: Rc<Supervisor>, listener: TcpListener) {
    let mut handshakes = Newest::default();
    loop {
        match listener.accept().await {
            Ok((stream, _)) => handshakes.spawn(HANDSHAKES_MAX, welcome(Rc::clone(&supervisor), stream)),
            Err(_) => sleep(ACCEPT_PAUSE).await,
        }
    }
}

async fn welcome(supervisor: Rc<Supervisor>, stream: TcpStream) {
    let tls = supervisor.tls.borrow().peers.clone();
    // A failure is not logged, because the other side reports it.
    if let (Ok(()), Ok(Ok(stream))) = (prepare(&stream), timeout(ANSWER_WAIT, tls.accept(stream)).await) {
        tokio::task::spawn_local(serve(supervisor, Connection(Box::new(stream))));
    }
}

async fn serve(supervisor: Rc<Supervisor>, mut connection: Connection) -> io::Result<()> {
    loop {
        let request: Request = timeout(IDLE_MAX, connection.receive()).await??;
        if let Request::Connect(group, cluster) = &request {
            return pass_on(&supervisor, connection, *group, cluster).await;
        }
        let changes_state =
            !matches!(request, Request::Exchange(_) | Request::Look(_) | Request::Members(..));
        let reply = answer(&supervisor, request, &mut connection).await.unwrap_or_else(|refusal| refusal);
        connection.send(&reply).await?;
        if changes_state {
            supervisor.changed.notify_one();
        }
    }
}

/// Joins this connection with the owner's socket of a server, until either side ends.
async fn pass_on(
    supervisor: &Supervisor,
    mut connection: Connection,
    group: u8,
    cluster: &str,
) -> io::Result<()> {
    let owner = Owner::connect(&supervisor.store.directory(group)).await;
    let is_meant = Found::read(&supervisor.store, group).cluster() == Some(cluster);
    let Some(mut owner) = owner.ok().filter(|_| is_meant) else {
        return connection.send(&Reply::NotYet(format!("its server of group {group} does not answer"))).await;
    };
    connection.send(&Reply::Done).await?;
    copy_bidirectional_with_sizes(&mut connection.0, &mut owner.0, PASSED_BYTES, PASSED_BYTES).await.map(drop)
}

async fn answer(
    supervisor: &Rc<Supervisor>,
    request: Request,
    connection: &mut Connection,
) -> Result<Reply, Reply> {
    let check = |group: u8| match supervisor.slots.contains_key(&group) {
        true => Ok(group),
        false => {
            Err(Reply::Refused(format!("it cannot hold group {group}: its settings lack sharded = true")))
        }
    };
    match request {
        Request::Exchange(report) => {
            supervisor.neighbours.hear(supervisor, *report);
            return Ok(Reply::Report(Box::new(supervisor.report())));
        }
        Request::Look(map) => {
            supervisor.learn(&map);
            servers::ask(supervisor).await;
            return Ok(Reply::Report(Box::new(supervisor.report())));
        }
        Request::Admit(group, bytes) => admit(supervisor, check(group)?, bytes)?,
        Request::Clear(group) => clear(supervisor, check(group)?)?,
        // A machine is often emptied because its disk is full or broken. Such a machine admits no group
        // anyway.
        Request::Leave(true) => supervisor.note(|state| state.is_leaving = true),
        Request::Leave(false) => promise(supervisor, |state| state.is_leaving = false)?,
        Request::Pause(group, is_paused) => pause(supervisor, check(group)?, is_paused)?,
        Request::Members(group, words) => members(supervisor, check(group)?, &words).await?,
        Request::Found(founders) => found(supervisor, founders)?,
        Request::Inspect(groups) => {
            let groups: Vec<u8> = groups.into_iter().map(check).collect::<Result<_, _>>()?;
            return Ok(Reply::Inspection(Box::new(inspection::inspect(supervisor, &groups).await)));
        }
        Request::Reach(addresses) => return Ok(Reply::Unreached(inspection::reach(addresses).await)),
        Request::Stage(backup) => {
            check(backup.group)?;
            return staging::stage(supervisor, &backup, connection).await.map(Reply::Staged);
        }
        Request::StageChild(split, backup) => {
            return staging::stage_child(supervisor, &split, &backup, connection).await.map(Reply::Staged);
        }
        Request::Connect(..) => unreachable!("the caller passes such a connection on"),
        Request::Keep(group, incarnation, time_ms) => {
            staging::keep(supervisor, check(group)?, incarnation, time_ms)?;
        }
        Request::Release(group, incarnation) => {
            let released = supervisor.store.release(check(group)?, incarnation);
            released.map_err(|error| Reply::Refused(error.to_string()))?;
        }
        Request::Clean(includes_set_aside) => staging::clean(supervisor, includes_set_aside).await?,
    }
    Ok(Reply::Done)
}

fn promise(supervisor: &Supervisor, change: impl FnOnce(&mut State)) -> Result<(), Reply> {
    supervisor.promise(change).map_err(|error| Reply::Refused(format!("{error:#}")))
}

/// Sets the data aside that was written under another host name, because an operator gives this machine a
/// group of its own.
fn claim(supervisor: &Supervisor) -> Result<(), Reply> {
    let claimed = supervisor.store.claim(&supervisor.own.name, now_ms());
    claimed.map_err(|error| Reply::Refused(format!("{error:#}")))
}

fn admit(supervisor: &Supervisor, group: u8, bytes: u64) -> Result<(), Reply> {
    check_directory(supervisor, group)?;
    let holdings = holdings(supervisor, group)?;
    holdings.admit(group, bytes).map_err(|why| match why {
        NotAdmitted::Leaving => Reply::NotYet("it is leaving the cluster".to_owned()),
        NotAdmitted::Busy(other) => Reply::NotYet(format!("it is receiving group {other}")),
        NotAdmitted::NoRoom => Reply::Refused(format!(
            "it has no room for group {group}, which has {}, beside its other groups. Its memory for data is {}",
            Bytes(bytes),
            Bytes(holdings.room.bytes)
        )),
    })?;
    let needed = bytes.saturating_mul(2).saturating_add(supervisor.own.settings.disk_reserve);
    if let Some(free) = supervisor.store.free_bytes().filter(|free| *free < needed) {
        return Err(Reply::Refused(format!(
            "its disk has {} free, and group {group} needs {}. Delete files, such as those in {}",
            Bytes(free),
            Bytes(needed),
            supervisor.store.set_aside_directory().display()
        )));
    }
    claim(supervisor)?;
    promise(supervisor, |state| _ = state.admitted.insert(group))?;
    let mut slot = supervisor.slots[&group].borrow_mut();
    (slot.admitted, slot.is_wanted) = (Some(Instant::now()), true);
    Ok(())
}

/// Fails if the group's directory on this machine is in the way of an empty server.
fn check_directory(supervisor: &Supervisor, group: u8) -> Result<(), Reply> {
    let (state, slot) = (supervisor.state(), supervisor.slots[&group].borrow());
    let Some(known) = state.map.groups.get(&group) else {
        return Err(Reply::NotYet(format!("it does not know group {group} yet")));
    };
    let is_former = slot.admitted.is_none() && !known.members.contains_key(&supervisor.own.id);
    let must_go = matches!(slot.found, Found::Directory { cluster: None, incarnation, .. } if {
        let place = known.place_of(supervisor.own.id, incarnation);
        let named = state.named.get(&group).filter(|named| named.incarnation == incarnation);
        is_spent(named.map(|it| it.index).or(place.map(|_| known.index)), place.is_some_and(|it| it.is_voter))
    });
    match slot.found.cluster() {
        _ if slot.is_paused => Err(Reply::Refused(format!(
            "its server of group {group} is stopped: run `quorate machines start --group {group}` there"
        ))),
        Some(cluster) if cluster != known.cluster && !state.map.retired.contains_key(cluster) => Err(
            Reply::Refused(format!("its directory of group {group} belongs to another cluster, {cluster}")),
        ),
        _ if crate::succession::holds_back(&state, group, &slot.found) => {
            Err(Reply::NotYet(format!("it is switching to the restored group {group}")))
        }
        cluster if must_go || state.discarding.contains_key(&group) || cluster.is_some() && is_former => {
            Err(Reply::NotYet(format!("it is setting its earlier data of group {group} aside")))
        }
        Some(_) | None => Ok(()),
    }
}

/// What this machine holds besides the group `asked`.
fn holdings(supervisor: &Supervisor, asked: u8) -> Result<Holdings, Reply> {
    let state = supervisor.state();
    let room = supervisor.room();
    let mut holdings = Holdings { is_leaving: state.is_leaving, room, ..Holdings::default() };
    for (group, slot) in supervisor.slots.iter().filter(|(group, _)| **group != asked) {
        let slot = slot.borrow();
        if slot.is_incoming(supervisor.own.id, state.map.groups.get(group), state.admitted.contains(group)) {
            holdings.incoming = Some(*group);
        }
        let is_loading =
            slot.running.is_some() && slot.found.cluster().is_some() && !slot.restarts.is_failing();
        match slot.report() {
            None if is_loading => {
                return Err(Reply::NotYet(format!(
                    "its server of group {group} is loading, or does not answer"
                )));
            }
            report if slot.is_wanted => {
                holdings.sizes.insert(*group, report.map_or(0, |it| it.memory_bytes));
            }
            _ => {}
        }
    }
    // A machine that has lost the data of a group must keep the room for it.
    let view = supervisor.view();
    for group in state.map.groups_of(supervisor.own.id).filter(|group| *group != asked) {
        let bytes = holdings.sizes.entry(group).or_default();
        *bytes = view.leader(group).map_or(0, |leader| leader.report.memory_bytes).max(*bytes);
    }
    Ok(holdings)
}

/// Sets the directory of a server aside that cannot start.
fn clear(supervisor: &Supervisor, group: u8) -> Result<(), Reply> {
    let slot = supervisor.slots[&group].borrow();
    if !slot.restarts.is_failing() || slot.report().is_some() {
        return Ok(());
    }
    let discard = Discard::now();
    promise(supervisor, |state| _ = state.discarding.entry(group).or_insert(discard))
}

fn pause(supervisor: &Supervisor, group: u8, is_paused: bool) -> Result<(), Reply> {
    let groups = supervisor.state().map.count_groups(supervisor.own.settings.groups);
    if group > groups {
        return Err(Reply::Refused(format!("there is no group {group}: the cluster has {groups}")));
    }
    let mut slot = supervisor.slots[&group].borrow_mut();
    if !supervisor.is_sharded() {
        return Err(Reply::Refused("it has only one server: stop or start its service instead".to_owned()));
    }
    if is_paused && !slot.is_wanted {
        return Err(Reply::Refused(format!("it does not hold group {group}")));
    }
    info!("an operator {} the server of group {group}", if is_paused { "stops" } else { "starts" });
    slot.is_paused = is_paused;
    slot.restarts.forgive();
    Ok(())
}

/// Passes a change of the members on to the server of this group. The leader may refuse a change only because
/// another command came first, so every error is worth a new plan.
pub(crate) async fn members(supervisor: &Supervisor, group: u8, words: &[String]) -> Result<(), Reply> {
    let command: Vec<&str> = ["MEMBERS"].into_iter().chain(words.iter().map(String::as_str)).collect();
    let ask = async { Owner::connect(&supervisor.store.directory(group)).await?.call(&command).await };
    match ask.await {
        Ok(Frame::Error(text)) => Err(Reply::NotYet(String::from_utf8_lossy(&text).into_owned())),
        Ok(_) => Ok(()),
        Err(error) => Err(Reply::NotYet(format!("its server of group {group} does not answer: {error}"))),
    }
}

/// Stores who founds which group. A machine keeps to the first plan that it hears, so two commands at once
/// cannot create a group twice.
fn found(supervisor: &Supervisor, mut founders: Founders) -> Result<(), Reply> {
    let state = supervisor.state().clone();
    founders.retain(|group, _| {
        (1..=supervisor.own.settings.groups).contains(group) && !state.map.groups.contains_key(group)
    });
    for (group, planned) in &founders {
        let found = Found::read(&supervisor.store, *group);
        let why = match state.founders.get(group) {
            Some(known) if known == planned => continue,
            Some(_) => "is being created on other machines",
            None if !may_found_empty(&state.map, *group) => "has existed before, so it must be restored",
            None if supervisor.store.former_name().is_some() => "has data of another machine on it",
            None if found.cluster().is_some() || found.is_restored() || found == Found::Unreadable => {
                "has data on it"
            }
            None => continue,
        };
        warn!("refused to create group {group}, which {why}");
        return Err(Reply::Refused(format!("group {group} {why}")));
    }
    promise(supervisor, |state| state.founders.extend(founders))
}
