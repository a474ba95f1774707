//! What the supervisors do in a split and in a succession. They act on reports that can be old.

use std::collections::BTreeMap;

use quorate_layout::map::{GroupMap, Map};
use quorate_layout::splits::takeover::Phase;
use quorate_layout::splits::{Fate, Split, SplitState};
use quorate_layout::succession::Witness;

use super::{CHILD, DataDirectory, FIRST, MACHINES, PARENT, Stage, State, World};

/// A host that the settings of all machines name.
pub(super) const HOST_IN_SETTINGS: &str = "host1";

/// What a machine says about its servers.
pub(super) type Report = Vec<ServerReport>;

#[derive(Clone)]
pub(super) struct ServerReport {
    cluster: String,
    state: SplitState,
    is_led: bool,
}

/// The combined reports of some machines.
pub(super) struct View {
    pub(super) map: Map,
    pub(super) servers: Report,
}

impl View {
    fn latest(&self, cluster: &str, only_led: bool) -> Option<&SplitState> {
        let reports = self.servers.iter().filter(|it| it.cluster == cluster && (it.is_led || !only_led));
        reports.map(|it| &it.state).max_by_key(|state| state.applied)
    }

    /// The state of this group, if it has a leader.
    pub(super) fn led(&self, group: u8) -> Option<&SplitState> {
        self.latest(self.map.cluster_of(group)?, true)
    }

    pub(super) fn split(&self) -> Option<(&Split, Phase)> {
        let parent = self.latest(self.map.cluster_of(PARENT)?, false)?;
        let split = parent.split.as_ref()?;
        Some((split, split.phase(parent, &self.map, |_, cluster| self.latest(cluster, true))))
    }
}

fn child_of(split: &Split) -> String {
    format!("child-{}", split.attempt)
}

impl World {
    /// A child is no group until the machine knows its fate.
    pub(super) fn report(&self, id: u64) -> Report {
        let machine = &self.machines[&id];
        let of_groups =
            machine.directories.iter().filter(|(group, _)| **group == PARENT || machine.child.is_none());
        let report = |(_, it): (_, &DataDirectory)| ServerReport {
            cluster: it.cluster.clone(),
            state: self.state_of(it).splitting.clone(),
            is_led: self.is_led(&it.cluster, id),
        };
        of_groups.map(report).collect()
    }

    pub(super) fn exchange(&mut self, one: u64, other: u64) {
        let is_possible = one != other && self.reaches(one, other) && self.reaches(other, one);
        for [from, to] in [[one, other], [other, one]] {
            if is_possible {
                self.learn(to, &self.machines[&from].map.clone());
            }
            let report = if is_possible { self.report(from) } else { Report::new() };
            self.machine(to).heard.insert(from, report);
        }
    }

    pub(super) fn learn(&mut self, id: u64, map: &Map) {
        let machine = self.machine(id);
        let clusters = machine.directories.iter().map(|(group, it)| (*group, it.cluster.clone())).collect();
        let known_since_ms = BTreeMap::from([(HOST_IN_SETTINGS.to_owned(), 0)]);
        machine.map.merge_on_machine(map, &Witness { known_since_ms, clusters });
    }

    /// Learns from the own servers, and gives up the data that is no longer wanted.
    pub(super) fn reconcile(&mut self, id: u64) -> View {
        for (group, directory) in self.machines[&id].directories.clone() {
            let state = self.state_of(&directory);
            if !state.follows() {
                let groups = Some(state.splitting.groups).filter(|groups| *groups > 1);
                let members = GroupMap { groups, ..self.clusters[&directory.cluster].members.clone() };
                self.machine(id).map.merge_group(group, &members);
            }
        }
        self.obey(id, PARENT);
        self.obey(id, CHILD);
        let machine = &self.machines[&id];
        let servers = machine.heard.values().flatten().cloned().chain(self.report(id)).collect();
        let view = View { map: machine.map.clone(), servers };
        self.settle_child(id, &view);
        view
    }

    pub(super) fn supervise(&mut self, id: u64) {
        if !self.reaches(id, id) {
            return;
        }
        let view = self.reconcile(id);
        match view.split() {
            Some((split, Phase::Served)) => self.release(id, split),
            Some((split, Phase::Copying)) if !self.clusters.contains_key(&child_of(split)) => {
                self.found(id, split);
            }
            Some((split, _)) => self.carry(id, split),
            None => {}
        }
    }

    /// Does the machine's part in the succession of a group.
    fn obey(&mut self, id: u64, group: u8) {
        let machine = self.machine(id);
        let own = machine.directories.get(&group).map(|it| it.cluster.clone());
        let pending = machine
            .map
            .successions
            .get_mut(&group)
            .filter(|it| machine.settled.get(&group) != Some(&it.time_ms));
        let is_replaced = pending.as_ref().is_some_and(|it| it.cluster() != own.as_deref());
        if own.is_some_and(|own| is_replaced || machine.map.retired.contains_key(&own)) {
            machine.spares.extend(machine.directories.remove(&group));
        }
        let Some(succession) = pending else { return };
        succession.note_stopped([id]);
        if succession.may_start {
            machine.settled.insert(group, succession.time_ms);
            let wanted = machine.spares.extract_if(.., |it| succession.cluster() == Some(&it.cluster));
            machine.directories.extend(wanted.map(|directory| (group, directory)));
        }
    }

    fn settle_child(&mut self, id: u64, view: &View) {
        let Some((split, child)) = self.machines[&id].child.clone() else { return };
        let fate = split.fate(Some(&child), view.latest(&split.cluster, false), &view.map);
        let members = self.clusters[&child].members.clone();
        let machine = self.machine(id);
        match fate {
            Fate::Open => return,
            Fate::Chosen => machine.map.add_child(&split, &members),
            Fate::Cancelled | Fate::Orphaned => {
                let own = machine.directories.extract_if(.., |_, it| it.cluster == child).map(|(_, it)| it);
                machine.spares.extend(own.filter(|_| fate == Fate::Orphaned));
            }
        }
        machine.child = None;
        self.note(format_args!("machine {id} takes {child} for {fate:?}"));
    }

    fn found(&mut self, id: u64, split: &Split) {
        let is_free =
            |other: &u64| self.reaches(id, *other) && !self.machines[other].directories.contains_key(&CHILD);
        if split.founders.first() != Some(&id) || !split.founders.iter().all(is_free) {
            return;
        }
        let child = child_of(split);
        let mut first = State::without_split(1, true);
        first.splitting.followed = Some(split.attempt);
        self.create(&child, CHILD, &split.founders, first);
        for founder in &split.founders {
            let machine = self.machine(*founder);
            machine.child = Some((split.clone(), child.clone()));
            machine.directories.insert(CHILD, DataDirectory::new(&child));
        }
        self.stage = Stage::Following;
    }

    /// Any machine of the child's majority may carry the log, because they lead in turns.
    fn carry(&mut self, id: u64, split: &Split) {
        let child = child_of(split);
        let directory_on = |other: u64, group| {
            self.machines[&other].directories.get(&group).filter(|_| self.reaches(id, other))
        };
        let has_child = |other: &u64| directory_on(*other, CHILD).is_some_and(|it| it.cluster == child);
        if split.cluster != FIRST
            || !has_child(&id)
            || !self.is_led(&child, id)
            || !self.clusters[&child].latest().follows()
        {
            return;
        }
        // One server that has applied the commit is enough, even without a majority.
        let has_commit = |it: &DataDirectory| {
            it.cluster == FIRST && self.state_of(it).splitting.chosen.as_ref() == Some(&child)
        };
        let parent = &self.clusters[FIRST].latest().splitting;
        let is_open = parent.split.as_ref() == Some(split) && parent.chosen.is_none();
        if is_open && self.is_led(FIRST, id) && split.founders.iter().all(has_child) {
            self.clusters.get_mut(&child).expect("a cluster").is_unborn = false;
            self.commit_entry(FIRST, |state| {
                state.splitting.groups = CHILD;
                state.splitting.chosen = Some(child);
            });
            self.stage = Stage::Committed;
        } else if !self.is_log_dropped
            && MACHINES.filter_map(|other| directory_on(other, PARENT)).any(has_commit)
        {
            self.commit_entry(&child, |state| {
                state.splitting.groups = CHILD;
                state.splitting.followed = None;
            });
            self.stage = Stage::TakenOver;
        }
    }

    fn release(&mut self, id: u64, split: &Split) {
        let is_committed = self.clusters[&split.cluster].latest().splitting.chosen.is_some();
        if is_committed
            && self.machines[&id].directories.contains_key(&PARENT)
            && self.is_led(&split.cluster, id)
        {
            self.commit_entry(&split.cluster, |state| {
                state.splitting.split = None;
                state.splitting.chosen = None;
                state.has_upper = false;
            });
            self.stage = Stage::Released;
        }
    }
}
