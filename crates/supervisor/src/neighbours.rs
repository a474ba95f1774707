//! Exchanges reports with the other supervisors, and spreads the leaders over the machines.
//!
//! A supervisor asks the machines in its settings, the members in its map, and every machine that another
//! supervisor has just heard from. So it finds a new machine within seconds, and forgets a machine that holds
//! no group and no longer answers.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use quorate::degrades;
use quorate_basis::address::Address;
use quorate_layout::MACHINES_MAX;
use quorate_layout::leaders::next_transfer;
use quorate_layout::map::Map;
use tokio::task::{JoinHandle, JoinSet, spawn_local};
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use crate::orders;
use crate::protocol::{Connection, MachineReport, Reply, Request};
use crate::supervisor::Supervisor;

/// Time between two exchanges with one machine.
const EXCHANGE_EVERY: Duration = Duration::from_secs(1);
/// That time while this machine founds the child of a split, because each step waits for a report.
const FOUNDER_EXCHANGE_EVERY: Duration = Duration::from_millis(250);
/// A machine is down after this time without a report.
const SILENT_AFTER: Duration = Duration::from_secs(4);
/// How long a starting machine waits for news from the other machines before it starts its servers.
const GREETING_WAIT: Duration = Duration::from_millis(500);
/// Time between two transfers of leadership by one machine. By then, the other machines know the result.
const SPREAD_EVERY: Duration = Duration::from_secs(3);
/// A machine gets leaders only after it has run this long, so that a machine which keeps crashing gets none.
const SETTLED_AFTER_S: u64 = 10;

/// The latest report of each other machine, by the address of its supervisor.
#[derive(Default)]
pub(crate) struct Neighbours(RefCell<BTreeMap<String, (Instant, MachineReport)>>);

impl Neighbours {
    /// Something about each machine that answers.
    pub(crate) fn each<T>(&self, of: impl Fn(&MachineReport) -> T) -> Vec<T> {
        let heard = self.0.borrow();
        heard.values().filter(|(at, _)| at.elapsed() < SILENT_AFTER).map(|(_, report)| of(report)).collect()
    }

    /// Records the report of another machine, and learns its map. A machine with another sharding
    /// cannot belong to this cluster, and `quorate machines` says that when the machine is added.
    pub(crate) fn hear(&self, supervisor: &Supervisor, report: MachineReport) {
        let own = &supervisor.own;
        if !report.has_sharding_of(&own.settings)
            || report.address == own.supervisor_at(&own.name).to_string()
        {
            return;
        }
        supervisor.learn(&report.map);
        let mut heard = self.0.borrow_mut();
        heard.retain(|_, (at, _)| at.elapsed() < SILENT_AFTER);
        if heard.len() < MACHINES_MAX || heard.contains_key(&report.address) {
            heard.insert(report.address.clone(), (Instant::now(), report));
        }
    }

    fn has_just_heard(&self, address: &Address, within: Duration) -> bool {
        self.0.borrow().get(&address.to_string()).is_some_and(|(at, _)| at.elapsed() < within)
    }
}

/// Asks the other machines once. A machine that returns after a restore learns of it here, before its servers
/// can form a majority with those of other old machines.
pub(crate) async fn greet(supervisor: &Rc<Supervisor>) {
    let (own, mut greetings) = (&supervisor.own, JoinSet::new());
    let mut others = own.supervisors(&supervisor.state().map);
    others.remove(&own.supervisor_at(&own.name));
    for address in others.into_iter().take(2 * MACHINES_MAX) {
        let supervisor = Rc::clone(supervisor);
        greetings.spawn_local(async move {
            // The machine sends no report, because it does not know the state of its servers yet.
            let tls = supervisor.tls.borrow().peers.clone();
            let reply = Connection::open(tls, &address).await?.ask(&Request::Look(Map::default())).await?;
            if let Reply::Report(report) = reply
                && report.has_sharding_of(&supervisor.own.settings)
            {
                supervisor.learn(&report.map);
            }
            std::io::Result::Ok(())
        });
    }
    // The regular exchange reports the machines that do not answer.
    let _ = timeout(GREETING_WAIT, greetings.join_all()).await;
}

/// Tells all other machines the map at once, because clients are waiting for a group that only it names.
pub(crate) fn announce(supervisor: &Rc<Supervisor>) {
    for address in
        supervisor.neighbours.each(|report| report.address.parse::<Address>()).into_iter().flatten()
    {
        let supervisor = Rc::clone(supervisor);
        spawn_local(async move { exchange(&supervisor, &address, &mut None).await });
    }
}

/// Keeps one task for each other machine, as long as the supervisor runs.
pub(crate) async fn watch(supervisor: Rc<Supervisor>) {
    let mut tasks: BTreeMap<Address, JoinHandle<()>> = BTreeMap::new();
    loop {
        let named = supervisor
            .neighbours
            .each(|report| [&report.neighbours[..], std::slice::from_ref(&report.address)].concat());
        let mut wanted: BTreeSet<Address> =
            named.iter().flatten().filter_map(|address| address.parse().ok()).collect();
        wanted.extend(supervisor.own.supervisors(&supervisor.state().map));
        wanted.remove(&supervisor.own.supervisor_at(&supervisor.own.name));
        tasks.extract_if(.., |address, _| !wanted.contains(address)).for_each(|(_, task)| task.abort());
        for address in wanted.into_iter().take(2 * MACHINES_MAX) {
            tasks
                .entry(address.clone())
                .or_insert_with(|| spawn_local(keep_in_touch(Rc::clone(&supervisor), address)));
        }
        sleep(EXCHANGE_EVERY).await;
    }
}

async fn keep_in_touch(supervisor: Rc<Supervisor>, address: Address) {
    let (mut kept, mut logged) = (None, None);
    let mut used_at = Instant::now();
    loop {
        let every = if supervisor.state().child.is_some() { FOUNDER_EXCHANGE_EVERY } else { EXCHANGE_EVERY };
        // One exchange serves both machines.
        if !supervisor.neighbours.has_just_heard(&address, every) {
            let failure =
                exchange(&supervisor, &address, &mut kept).await.err().map(|error| error.to_string());
            match &failure {
                Some(why) if logged.is_none() => warn!("the supervisor at {address} does not answer: {why}"),
                None if logged.is_some() => info!("the supervisor at {address} answers"),
                Some(_) | None => {}
            }
            logged = failure;
            used_at = Instant::now();
        } else if used_at.elapsed() >= orders::IDLE_MAX {
            // The other side has closed the connection by now.
            kept = None;
        }
        sleep(every).await;
    }
}

async fn exchange(
    supervisor: &Supervisor,
    address: &Address,
    kept: &mut Option<Connection>,
) -> std::io::Result<()> {
    let request = Request::Exchange(Box::new(supervisor.report()));
    // The other side closes a connection that was not needed for some time.
    let earlier = match kept.take() {
        Some(mut connection) => connection.ask(&request).await.ok().map(|reply| (connection, reply)),
        None => None,
    };
    let (connection, reply) = match earlier {
        Some(answered) => answered,
        None => {
            let tls = supervisor.tls.borrow().peers.clone();
            let mut connection = Connection::open(tls, address).await?;
            let reply = connection.ask(&request).await?;
            (connection, reply)
        }
    };
    if let Reply::Report(report) = reply {
        supervisor.neighbours.hear(supervisor, *report);
    }
    *kept = Some(connection);
    Ok(())
}

/// Hands leadership to machines that lead fewer groups, as long as the supervisor runs.
pub(crate) async fn spread_leaders(supervisor: Rc<Supervisor>) {
    loop {
        sleep(SPREAD_EVERY).await;
        let (view, own) = (supervisor.view(), supervisor.own.id);
        let is_fit = |group: u8, id: u64| {
            let machine = view
                .machine(id)
                .filter(|it| it.uptime_s >= SETTLED_AFTER_S && !it.is_stopping && !it.is_leaving);
            // A server outside of `--leader-zone`, or with a slow or full disk, would hand the leadership
            // back.
            let machine =
                machine.filter(|it| it.is_preferred_leader || !supervisor.own.settings.is_preferred_leader);
            machine.and_then(|machine| machine.servers.get(&group)).is_some_and(|server| {
                let is_harmless = |(name, _): &(String, String)| !degrades(name);
                server.report.has_caught_up && server.report.problems.iter().all(is_harmless)
            })
        };
        let (mut leads, mut successors) = (BTreeMap::new(), BTreeMap::new());
        for (group, leader) in (1..=view.groups).filter_map(|group| Some((group, view.leader(group)?))) {
            *leads.entry(leader.machine.id).or_default() += 1;
            if leader.machine.id == own && leader.members.change.is_empty() {
                let voters =
                    leader.members.members.iter().filter(|it| it.standing == "voter" && it.health == "up");
                successors.insert(group, voters.map(|it| it.id).filter(|id| is_fit(group, *id)).collect());
            }
        }
        let transfer = next_transfer(own, &leads, &successors).filter(|_| !supervisor.is_stopping.get());
        // After a failure, the next round tries again.
        if let Some((group, to)) = transfer
            && orders::members(&supervisor, group, &["TRANSFER".to_owned(), to.to_string()]).await.is_ok()
        {
            info!(
                "{} takes over the leadership of group {group}, because it leads fewer groups",
                view.name(to)
            );
        }
    }
}
