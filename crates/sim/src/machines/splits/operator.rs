//! The commands of one operator. The scenario `restores` has several operators, and interrupted commands.

use std::collections::{BTreeMap, BTreeSet};

use quorate_layout::map::{GroupMap, Map};
use quorate_layout::splits::Split;
use quorate_layout::splits::takeover::{Phase, await_dropped};
use quorate_layout::succession::Succession;

use super::supervisor::{HOST_IN_SETTINGS, View};
use super::{CHILD, DataDirectory, FIRST, Fault, MACHINES, PARENT, State, World};

/// The most commands that the operator needs after the faults.
const ADVICE_MAX: usize = 6;

/// The new cluster of each group that a command replaces. `None` ends the group.
type Successors = BTreeMap<u8, Option<GroupMap>>;

/// What a command sees.
struct Look {
    on: u64,
    answering: BTreeSet<u64>,
    view: View,
    groups: u8,
}

#[derive(Clone, Copy, Debug)]
enum Repair {
    Cancel,
    /// From an old backup with this number of groups.
    RestoreAll(u8),
    /// From an old backup.
    RestoreGroup(u8),
    /// Restores the child from the keys that its parent keeps.
    FoundAgain,
    /// Restores the child from a server that has not taken over.
    Rescue,
    Undo,
    Recover(u8),
    Rebuild,
    DropSurplus,
}

impl World {
    fn look(&mut self, on: u64) -> Look {
        let answering: BTreeSet<u64> = MACHINES.filter(|id| self.reaches(on, *id)).collect();
        for id in &answering {
            self.catch_up(*id);
            self.reconcile(*id);
        }
        let mut map = Map::default();
        let order = answering.get(&on).into_iter().chain(&answering);
        order.clone().chain(order).for_each(|id| map.merge_trusted(&self.machines[id].map));
        let servers = answering.iter().flat_map(|id| self.report(*id)).collect();
        Look { on, answering, groups: map.count_groups(1), view: View { map, servers } }
    }

    pub(super) fn prepare(&mut self) {
        let founders = self.founders.clone();
        self.commit_entry(FIRST, |State { splitting, .. }| {
            let attempt = splitting.applied;
            splitting.split =
                Some(Split { parent: PARENT, cluster: FIRST.to_owned(), attempt, child: CHILD, founders });
        });
    }

    /// Tries any command, whether it is needed or not.
    pub(super) fn operate(&mut self, on: u64) {
        let look = self.look(on);
        let has_ended = |(group, own): (&u8, &Succession)| {
            look.view.map.successions.get(group).is_some_and(|it| it.rank() == own.rank() && it.may_start)
        };
        if !look.view.map.groups.contains_key(&PARENT) || !self.decided.successions.iter().all(has_ended) {
            return;
        }
        let is_whole = look.view.led(PARENT).is_some_and(|it| it.groups == 1 && it.split.is_none());
        if is_whole && self.decided.successions.is_empty() {
            return self.prepare();
        }
        let group = self.prng.between(1, look.groups.into()) as u8;
        let repair = match self.prng.below(16) {
            0 => Repair::Cancel,
            1 => Repair::RestoreAll(group),
            2 => Repair::RestoreGroup(group),
            3..6 => Repair::RestoreGroup(PARENT),
            6..9 => Repair::FoundAgain,
            9 => Repair::Undo,
            10..14 => Repair::Recover(group),
            _ => Repair::Rebuild,
        };
        self.repair(&look, repair);
    }

    /// `None` if the command refuses.
    fn repair(&mut self, look: &Look, repair: Repair) -> Option<()> {
        let phase = look.view.split().map(|(_, phase)| phase);
        match repair {
            Repair::Cancel if phase == Some(Phase::Copying) => {
                self.commit_entry(FIRST, |state| state.splitting.split = None);
            }
            Repair::RestoreAll(groups) => {
                self.restore(look, 1..=groups, &State::without_split(groups, false))?;
                self.is_given_up = true;
            }
            Repair::RestoreGroup(group) => {
                self.restore(look, group..=group, &State::without_split(look.groups, false))?;
                // No command can protect a copy of which no report tells.
                self.is_given_up |= group == look.groups || phase.is_none() && !self.has_upper();
            }
            Repair::FoundAgain if look.view.led(PARENT)?.chosen.is_some() => {
                let has_upper = self.clusters[look.view.map.cluster_of(PARENT)?].latest().has_upper;
                self.restore(look, CHILD..=CHILD, &State::without_split(CHILD, has_upper))?;
            }
            Repair::Rescue => {
                let directory = self.machines.values().find_map(|machine| machine.directories.get(&CHILD))?;
                self.restore(
                    look,
                    CHILD..=CHILD,
                    &State::without_split(CHILD, self.state_of(directory).has_upper),
                )?;
            }
            Repair::Undo => self.undo(look)?,
            Repair::Recover(group) => self.recover(look, group)?,
            Repair::Rebuild if !matches!(phase, Some(Phase::Copying | Phase::Takeover)) => self.rebuild(look),
            Repair::DropSurplus => self.accept(look, CHILD, None),
            Repair::Cancel | Repair::FoundAgain | Repair::Rebuild => return None,
        }
        self.note(format_args!(
            "the operator has run {repair:?} in the phase {phase:?}, with {:?}",
            look.answering
        ));
        Some(())
    }

    fn restore(&mut self, look: &Look, groups: std::ops::RangeInclusive<u8>, state: &State) -> Option<()> {
        let ids = Vec::from_iter(look.answering.iter().copied().take(3));
        let mut successors = Successors::new();
        for group in groups {
            let name = format!("restored-{group}-{}", self.clusters.len());
            successors.insert(group, Some(self.create(&name, group, &ids, state.clone())));
        }
        let names = Vec::from_iter(successors.values().flatten().map(|it| it.cluster.clone()));
        self.switch(look, successors)?;
        for id in ids {
            self.machine(id).spares.extend(names.iter().map(|name| DataDirectory::new(name)));
        }
        Some(())
    }

    fn undo(&mut self, look: &Look) -> Option<()> {
        let all = &look.view.map.successions;
        let latest_ms = all.values().map(|it| it.time_ms).max()?;
        let mut successors = Successors::new();
        for (group, succession) in all.iter().filter(|(_, it)| it.time_ms == latest_ms) {
            let earlier = succession.earlier().next()?;
            let has_data =
                |id: &&u64| self.machines[id].spares.iter().any(|it| it.cluster == earlier.cluster);
            (2 * look.answering.iter().filter(has_data).count() > earlier.members.len()).then_some(())?;
            successors.insert(*group, Some(earlier.clone()));
        }
        self.switch(look, successors)?;
        self.is_given_up = true;
        Some(())
    }

    fn plan(&self, look: &Look, group: u8, successor: Option<GroupMap>) -> Succession {
        let map = &look.view.map;
        let is_dropped = successor.is_none();
        let hosts = [HOST_IN_SETTINGS.to_owned()].into();
        Succession { is_dropped, hosts, ..map.plan_succession(group, successor, map.next_time_ms(self.now)) }
    }

    /// The tests and the decision of a restore, or of its undoing.
    fn switch(&mut self, look: &Look, mut successors: Successors) -> Option<()> {
        let Look { answering, view: view @ View { map, .. }, .. } = look;
        let is_whole =
            successors.get(&PARENT).is_some_and(|it| it.as_ref().is_some_and(|it| it.groups.is_none()));
        successors.extend((is_whole && map.groups.contains_key(&CHILD)).then_some((CHILD, None)));
        if let Some((split, phase)) = view.split() {
            split.allows_restore(phase, map, &successors.keys().copied().collect()).then_some(())?;
        }
        let mut all = BTreeMap::from_iter(
            successors.into_iter().map(|(group, it)| (group, self.plan(look, group, it))),
        );
        let of_founders = answering.iter().filter_map(|id| Some(&self.machines[id].child.as_ref()?.0));
        let splits = Vec::from_iter(view.split().map(|(split, _)| split).into_iter().chain(of_founders));
        splits.iter().for_each(|split| split.await_founders(map, &mut all));
        let has_data =
            |id: u64, cluster: &str| self.machines[&id].directories.values().any(|it| it.cluster == cluster);
        let declared = BTreeSet::from_iter(all.values().flat_map(|it| it.doubtful(answering, has_data)));
        let is_child_lost = map.has_lost_track_of(CHILD, 1) && splits.iter().all(|it| it.founders.is_empty());
        // If the lost disks had all knowledge of the split, only the operator can think of its child.
        let is_split_forgotten = look.groups == 1 && splits.is_empty() && view.led(PARENT).is_none();
        if !declared.is_empty() || is_child_lost || is_split_forgotten {
            self.declare_off(look)?;
        }
        await_dropped(&mut all, answering);
        let mut map = map.clone();
        for (group, mut succession) in all {
            succession.stopped.extend(&declared);
            succession.call_witnesses(answering.iter().copied());
            self.decided.succeed(group, succession.clone());
            map.succeed(group, succession);
        }
        self.learn(look.on, &map);
        Some(())
    }

    /// The operator declares the silent machines switched off only if they really are.
    fn declare_off(&mut self, look: &Look) -> Option<()> {
        self.machines.iter().all(|(id, it)| it.is_off || look.answering.contains(id)).then_some(())?;
        for machine in self.machines.values_mut().filter(|it| it.is_off) {
            machine.directories.values_mut().chain(&mut machine.spares).for_each(|it| it.is_excused = true);
        }
        Some(())
    }

    /// `quorate recover` on the most advanced server, and then `quorate machines accept`.
    fn recover(&mut self, look: &Look, group: u8) -> Option<()> {
        let old = look.view.map.cluster_of(group).filter(|_| look.view.led(group).is_none())?;
        let survivors =
            look.answering.iter().filter_map(|id| Some((*id, self.machines[id].directories.get(&group)?)));
        let (id, directory) =
            survivors.filter(|(_, it)| it.cluster == old).max_by_key(|(_, it)| it.applied)?;
        let mut state = Some(self.state_of(directory).clone()).filter(|state| !state.follows())?;
        self.declare_off(look)?;
        let name = format!("recovered-{group}-{}", self.clusters.len());
        let splitting = &mut state.splitting;
        splitting.split.take_if(|_| splitting.chosen.is_none());
        if splitting.groups < look.groups {
            splitting.groups = CHILD;
            splitting.split = Some(Split { parent: PARENT, child: CHILD, ..Split::default() });
            splitting.chosen = Some(look.view.map.cluster_of(CHILD).unwrap_or("unknown").to_owned());
        }
        splitting.split.iter_mut().for_each(|split| split.cluster.clone_from(&name));
        let successor = self.create(&name, group, &[id], state);
        self.machine(id).directories.insert(group, DataDirectory::new(&name));
        self.accept(look, group, Some(successor));
        Some(())
    }

    fn accept(&mut self, look: &Look, group: u8, successor: Option<GroupMap>) {
        let succession = Succession { may_start: true, ..self.plan(look, group, successor) };
        let mut map = look.view.map.clone();
        self.decided.succeed(group, succession.clone());
        map.succeed(group, succession);
        for id in &look.answering {
            self.learn(*id, &map);
            self.reconcile(*id);
        }
    }

    /// Each member that has lost its data gets the state of its leader.
    fn rebuild(&mut self, look: &Look) {
        for (group, known) in
            look.view.map.groups.iter().filter(|(group, _)| look.view.led(**group).is_some())
        {
            for id in known.members.keys().filter(|id| look.answering.contains(id)) {
                self.learn(*id, &look.view.map);
                self.reconcile(*id);
                self.machine(*id)
                    .directories
                    .entry(*group)
                    .or_insert_with(|| DataDirectory::new(&known.cluster));
                self.catch_up(*id);
            }
        }
    }

    /// Ends the faults. The operator then does what `quorate status` and the refusals advise.
    pub(super) fn follow_advice(&mut self) -> Result<(), String> {
        MACHINES.for_each(|id| self.fail(id, Fault::Healed));
        for _ in 0..ADVICE_MAX {
            for id in std::iter::repeat_n(MACHINES, 8).flatten() {
                self.catch_up(id);
                MACHINES.for_each(|other| self.exchange(id, other));
                self.supervise(id);
                self.check()?;
            }
            let look = self.look(1);
            let view = &look.view;
            let child_serves = view.led(CHILD).is_some_and(|it| it.followed.is_none());
            let choices: &[Repair] = match view.split() {
                _ if view.led(PARENT).is_none() => &[Repair::Recover(PARENT)],
                Some((_, Phase::Copying)) => &[Repair::Cancel],
                Some(_) if child_serves => {
                    return Err("the parent keeps its log, although the child serves".to_owned());
                }
                Some(_) => &[Repair::Recover(CHILD), Repair::FoundAgain],
                None if look.groups == 1 && view.map.groups.contains_key(&CHILD) => &[Repair::DropSurplus],
                None if look.groups == 1 || child_serves => return self.check_end(&look),
                None if self.is_given_up => &[Repair::RestoreGroup(CHILD)],
                None => &[Repair::Recover(CHILD), Repair::Rescue],
            };
            choices
                .iter()
                .find_map(|repair| self.repair(&look, *repair))
                .ok_or(format!("{choices:?} is refused"))?;
        }
        Err("the advice does not lead to a cluster that serves".to_owned())
    }

    fn check_end(&self, look: &Look) -> Result<(), String> {
        let owner = &look.view.map.groups[&look.groups].cluster;
        let is_stale =
            |(group, it): (&u8, &DataDirectory)| look.view.map.cluster_of(*group) != Some(&it.cluster);
        if let Some((id, _)) = self.machines.iter().find(|(_, it)| it.directories.iter().any(is_stale)) {
            return Err(format!("machine {id} keeps running a cluster that is no group"));
        }
        match self.is_given_up || self.clusters[owner].latest().has_upper {
            true => Ok(()),
            false => Err(format!("{owner} serves the upper half without its keys")),
        }
    }
}
