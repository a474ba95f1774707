//! What the reports of the machines say about splits.

use quorate_basis::wording::{Bytes, list};
use quorate_keyspace::Sharding;
use quorate_layout::splits::{Split, SplitState};

use crate::protocol::{MachineReport, ProcessState};
use crate::view::View;

/// A value that grows while a split advances. The slowest founder counts, because the split waits for it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct SplitReached {
    groups: u8,
    has_ended: bool,
    followed: Option<u64>,
    started: usize,
    copied_bytes: u64,
}

impl View {
    /// How far the latest split has come.
    pub fn split_reached(&self) -> SplitReached {
        let ids = self.split().map_or(&[][..], |(split, _)| &split.founders);
        let founders = || ids.iter().map(|id| self.machine(*id).map(|machine| &machine.splits));
        SplitReached {
            groups: self.groups,
            has_ended: self.split().is_none(),
            followed: self.split().and_then(|(split, _)| self.followed(split)),
            started: founders().flatten().filter(|it| it.server.is_some()).count(),
            copied_bytes: founders().flatten().map(|it| it.copied_bytes).sum(),
        }
    }

    /// The last entry of the parent that all servers of the child have applied. `None` unless all run.
    pub(super) fn followed(&self, split: &Split) -> Option<u64> {
        let of_founder = |id: &u64| self.machine(*id)?.splits.server.as_ref()?.report.splitting.followed;
        split.founders.iter().map(of_founder).min().flatten()
    }

    /// The sharding of the cluster. `None` if no server has reported it.
    pub fn sharding(&self) -> Option<Sharding> {
        let reports = (1..=self.groups).flat_map(|group| {
            self.servers(group)
                .map(|(_, it)| &it.report)
                .filter(move |it| it.cluster.as_deref() == self.map.cluster_of(group))
        });
        let latest = reports.max_by_key(|report| (report.splitting.groups, report.splitting.applied))?;
        Sharding::of_code(latest.sharding.into())?.grown_to(self.groups)
    }

    /// The latest state that a server of this group and cluster reports.
    pub fn split_state(&self, group: u8, cluster: &str) -> Option<&SplitState> {
        let reports =
            self.servers(group).map(|(_, it)| &it.report).filter(|it| it.cluster.as_deref() == Some(cluster));
        reports.map(|report| &report.splitting).max_by_key(|state| state.applied)
    }

    /// The split that is under way, and whether it is committed.
    pub fn split(&self) -> Option<(&Split, bool)> {
        self.attempts()
            .map(|(split, parent)| (split, parent.chosen.is_some()))
            .min_by_key(|(split, _)| split.child)
    }

    /// The attempts with the latest states of their parents. There are several only while a recovered parent
    /// repeats a split that it has lost.
    pub(super) fn attempts(&self) -> impl Iterator<Item = (&Split, &SplitState)> {
        let states =
            self.map.groups.iter().filter_map(|(group, known)| self.split_state(*group, &known.cluster));
        states.filter_map(|state| Some((state.split.as_ref()?, state)))
    }

    /// The machines whose servers of the parent answer, and know this attempt.
    pub(super) fn sources(&self, split: &Split) -> impl Iterator<Item = &MachineReport> {
        let knowing =
            self.servers(split.parent).filter(|(_, it)| it.report.splitting.split.as_ref() == Some(split));
        knowing.map(|(machine, _)| machine)
    }

    /// The latest failure of this attempt on any machine.
    pub fn split_trouble(&self, split: &Split) -> Option<String> {
        self.machines.iter().find_map(|machine| {
            let (_, why) =
                machine.splits.trouble.as_ref().filter(|(attempt, _)| *attempt == split.attempt)?;
            Some(format!("{}: {why}", machine.name))
        })
    }

    /// How far the split of this group has come. `None` if it is not being split.
    pub fn split_progress(&self, group: u8) -> Option<String> {
        let state = self.split_state(group, self.map.cluster_of(group)?)?;
        let Some(split) = &state.split else {
            return state
                .is_trimming
                .then(|| "after its split, it removes the keys of the other half".to_owned());
        };
        let step = match state.chosen {
            Some(_) => "the new group takes over".to_owned(),
            None => self.step_of_founders(group, split, state),
        };
        let trouble = self
            .split_trouble(split)
            .map(|why| format!(" (the latest failure was on {why})"))
            .unwrap_or_default();
        let hosts = list(split.founders.iter().map(|id| self.name(*id)));
        Some(format!("it is being split for group {} on {hosts}: {step}{trouble}", split.child))
    }

    fn step_of_founders(&self, group: u8, split: &Split, parent: &SplitState) -> String {
        if let Some(id) = split.founders.iter().find(|id| self.machine(**id).is_none()) {
            return format!(
                "{} does not answer. Start it, or run `quorate machines split --cancel`",
                self.name(*id)
            );
        }
        let founders = || split.founders.iter().filter_map(|id| self.machine(*id));
        let is_failing = |it: &&MachineReport| {
            it.splits.server.as_ref().is_some_and(|it| it.state == ProcessState::Failing)
        };
        match (founders().find(is_failing), self.followed(split)) {
            (Some(machine), _) => format!("{} cannot start the new group: its log says why", machine.name),
            (None, Some(index)) => {
                format!("the new group is {} log entries behind", parent.applied.saturating_sub(index))
            }
            (None, None) if founders().any(|it| it.splits.server.is_some()) => {
                "the new group loads its data".to_owned()
            }
            (None, None) if founders().all(|it| it.splits.copied_bytes == 0) => {
                "the group prepares a copy of its data".to_owned()
            }
            (None, None) => {
                let data =
                    self.leader(group).map(|it| format!(" of about {}", Bytes(it.report.memory_bytes)));
                let received = list(founders().map(|it| Bytes(it.splits.copied_bytes)));
                format!("they have received {received}{}", data.unwrap_or_default())
            }
        }
    }
}
