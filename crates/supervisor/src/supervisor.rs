//! The state that the tasks of a supervisor share. All tasks run on one thread, and nothing may stay borrowed
//! across an `await`.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use quorate::{MachineTls, ServeConfig};
use quorate_basis::address::Address;
use quorate_keyspace::levels::{LEVEL_MAX, LEVEL_SERVED_MIN};
use quorate_layout::holding::Room;
use quorate_layout::map::Map;
use quorate_layout::{GROUPS_MAX, MACHINES_MAX};
use tokio::sync::{Mutex, Notify};
use tokio::time::Instant;
use tracing::warn;

use crate::diagnosis::stalls::Stalls;
use crate::neighbours::Neighbours;
use crate::orders::Preparations;
use crate::own::Own;
use crate::protocol::MachineReport;
use crate::proxy::OwnProxy;
use crate::servers::{Found, Slot};
use crate::splits::{self, Splits};
use crate::store::{State, Store};
use crate::view::View;

pub(crate) struct Supervisor {
    pub(crate) own: Own,
    pub(crate) store: Store,
    pub(crate) tls: RefCell<MachineTls>,
    state: RefCell<State>,
    /// The state in the file. It differs from `state` while the disk cannot be written.
    saved: RefCell<State>,
    /// One slot for each group that the cluster can have, whether or not this machine holds the group.
    pub(crate) slots: BTreeMap<u8, RefCell<Slot>>,
    pub(crate) proxy: RefCell<OwnProxy>,
    pub(crate) neighbours: Neighbours,
    pub(crate) splits: Splits,
    pub(crate) stalls: Cell<Stalls>,
    /// Signals that the proxy must get the map at once.
    pub(crate) map_changed: Notify,
    /// What the machine does for commands that have not changed anything yet.
    pub(crate) preparations: Preparations,
    /// Held while the servers are asked for their state.
    pub(crate) asking: Mutex<()>,
    /// Signals that a server or the proxy may have to be started or stopped.
    pub(crate) changed: Rc<Notify>,
    /// At the start, the machine already had the data of a group.
    pub(crate) had_data: bool,
    pub(crate) has_been_ready: Cell<bool>,
    pub(crate) is_stopping: Cell<bool>,
    pub(crate) started: Instant,
}

impl Supervisor {
    pub(crate) fn new(config: &ServeConfig, own: Own) -> anyhow::Result<Self> {
        let server = config.assigned(own.assignment(1)).map_err(anyhow::Error::msg)?;
        let store = Store::new(&own.settings, &own.name);
        let state = store.load()?;
        let (is_sharded, groups) = (own.settings.is_sharded, state.map.count_groups(own.settings.groups));
        anyhow::ensure!(
            is_sharded || groups == 1,
            "the cluster was split into {groups} groups: set --sharded"
        );
        // A group that knows no split was founded with the cluster.
        if let Some((group, _)) =
            state.map.groups.iter().rfind(|(group, it)| **group > groups && it.groups.is_none())
        {
            anyhow::bail!("the cluster has a group {group}, but --groups is {groups}: set it as before");
        }
        let mut possible = 1..=if is_sharded { GROUPS_MAX } else { 1 };
        Ok(Self {
            tls: RefCell::new(MachineTls::read(&server)?),
            saved: RefCell::new(state.clone()),
            state: RefCell::new(state),
            splits: Splits::default(),
            stalls: Cell::default(),
            map_changed: Notify::new(),
            slots: possible.clone().map(|group| (group, RefCell::default())).collect(),
            proxy: RefCell::default(),
            neighbours: Neighbours::default(),
            preparations: Preparations::default(),
            asking: Mutex::default(),
            changed: Rc::default(),
            had_data: possible.any(|group| Found::read(&store, group).cluster().is_some()),
            has_been_ready: Cell::new(false),
            is_stopping: Cell::new(false),
            started: Instant::now(),
            store,
            own,
        })
    }

    /// The memory for the data of this machine. A server that is not founded or loaded yet has no say.
    pub(crate) fn room(&self) -> Room {
        let levels = self.slots.values().filter_map(|slot| Some(slot.borrow().report()?.level));
        let level = levels.filter(|level| *level >= LEVEL_SERVED_MIN).min().unwrap_or(LEVEL_MAX);
        self.own.settings.room_at(level)
    }

    pub(crate) fn is_sharded(&self) -> bool {
        self.own.settings.is_sharded
    }

    /// Whether this group is the child of a split, and may still be cancelled. Its state is no problem of the
    /// cluster then.
    pub(crate) fn is_unborn(&self, group: u8) -> bool {
        let state = self.state();
        state.child.as_ref().is_some_and(|it| it.split.child == group)
            || state.discarding.get(&group).is_some_and(|it| it.is_copy)
    }

    pub(crate) fn state(&self) -> std::cell::Ref<'_, State> {
        self.state.borrow()
    }

    /// Changes the state and stores it. If the disk fails, the state stays as it was, so that no promise is
    /// made that a restart would forget.
    pub(crate) fn promise(&self, change: impl FnOnce(&mut State)) -> anyhow::Result<()> {
        let mut state = self.state.borrow().clone();
        change(&mut state);
        if state != *self.saved.borrow() {
            self.store.save(&state)?;
            self.saved.replace(state.clone());
        }
        self.state.replace(state);
        Ok(())
    }

    /// Changes the state, even if it cannot be stored. A full disk must not stop the machine from following
    /// its cluster.
    pub(crate) fn note(&self, change: impl FnOnce(&mut State)) {
        let before = self.state.borrow().clone();
        change(&mut self.state.borrow_mut());
        if *self.state.borrow() != before {
            self.changed.notify_one();
            if self.state.borrow().map.groups.len() > before.map.groups.len() {
                self.map_changed.notify_one();
            }
            self.promise(|_| {}).unwrap_or_else(|error| warn!("{error:#}"));
        }
    }

    /// Learns the map of another supervisor, or of `quorate machines`.
    pub(crate) fn learn(&self, other: &Map) {
        let witness = crate::succession::witness(self, other);
        self.note(|state| {
            // A group that was restored or recovered is no longer founded as it was planned before.
            let retired =
                other.retired.iter().filter(|(cluster, _)| !state.map.retired.contains_key(*cluster));
            retired.for_each(|(_, group)| drop(state.founders.remove(group)));
            let before = state.map.groups.clone();
            state.map.merge_on_machine(other, &witness);
            // A loss of data ends with the cluster that has suffered it.
            let State { lost, map, .. } = state;
            lost.retain(|group, _| before.get(group).is_none_or(|it| !map.retired.contains_key(&it.cluster)));
        });
    }

    /// The map with the machines that answer.
    pub(crate) fn map(&self) -> Map {
        let mut machines = self.neighbours.each(|report| report.client.clone());
        machines.truncate(MACHINES_MAX - 1);
        machines.push(self.own.client().to_string());
        Map { machines, successions: BTreeMap::new(), ..self.state().map.clone() }
    }

    pub(crate) fn report(&self) -> MachineReport {
        let (Own { id, name, settings }, state) = (&self.own, self.state());
        let servers = self.slots.iter().filter_map(|(group, slot)| Some((*group, slot.borrow().describe()?)));
        let set_aside = (self.store.count_set_aside() > 0).then(|| self.store.set_aside_directory());
        MachineReport {
            id: *id,
            name: name.clone(),
            address: self.own.supervisor_at(name).to_string(),
            peer: Address { host: name.clone(), port: settings.peer_port }.to_string(),
            client: self.own.client().to_string(),
            http: settings
                .http_listen
                .as_ref()
                .map(|http| self.own.reachable(http).to_string())
                .unwrap_or_default(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            groups: settings.groups,
            has_whole_database_0: settings.sharding.has_whole_database_0(),
            in_settings: settings.machines.clone(),
            uptime_s: self.started.elapsed().as_secs(),
            room: self.room(),
            zone: settings.zone.clone(),
            is_preferred_leader: settings.is_preferred_leader,
            is_leaving: state.is_leaving,
            is_stopping: self.is_stopping.get(),
            is_proxy_down: self.is_proxy_down(),
            stalls: self.stalls.get(),
            proxy_serves: self.proxy.borrow().serving(),
            servers: servers.filter(|(group, _)| !self.is_unborn(*group)).collect(),
            is_sharded: settings.is_sharded,
            memory_max: settings.memory_max,
            splits: splits::report(self),
            founders: state.founders.clone(),
            set_aside: set_aside.map(|directory| directory.display().to_string()),
            is_disk_broken: *state != *self.saved.borrow(),
            unfinished_restore: self.store.has_staged().then(|| state.restore_command.clone()),
            former_name: self.store.former_name(),
            map: state.map.clone(),
            neighbours: self.neighbours.each(|report| report.address.clone()),
        }
    }

    /// The whole cluster, as far as this machine knows it.
    pub(crate) fn view(&self) -> View {
        let mut machines = vec![self.report()];
        machines.extend(self.neighbours.each(MachineReport::clone));
        View::new(self.own.settings.groups, machines)
    }

    pub(crate) fn is_proxy_down(&self) -> bool {
        self.is_sharded() && self.proxy.borrow().is_down(self.started)
    }
}
