//! The restores that have not ended, and the disks that were copied.

use std::collections::{BTreeMap, BTreeSet};

use quorate_basis::wording::list;
use quorate_layout::map::Place;
use quorate_layout::succession::Succession;

use super::findings::{Finding, MachineProblem};
use crate::protocol::MachineReport;
use crate::view::View;

impl View {
    /// The host name of a member of a cluster that must stop for this succession.
    pub fn name_in(&self, succession: &Succession, id: u64) -> String {
        let mut places = succession.predecessors.iter().filter_map(|members| members.members.get(&id));
        places.find_map(Place::host).unwrap_or_else(|| self.name(id))
    }

    /// Whether this machine takes another cluster for one of the groups, and not just a retired one.
    pub fn is_stranger(&self, id: u64) -> bool {
        let mut groups = self.machine(id).into_iter().flat_map(|machine| &machine.map.groups);
        groups.any(|(group, theirs)| {
            self.map.cluster_of(*group).is_some_and(|ours| ours != theirs.cluster)
                && !self.map.retired.contains_key(&theirs.cluster)
        })
    }

    /// Each unfinished restore, with the command that continues it.
    pub(super) fn of_restores(&self) -> Vec<Finding> {
        let answering: BTreeSet<u64> = self.machines.iter().map(|machine| machine.id).collect();
        let mut problems = BTreeSet::new();
        for succession in self.map.successions.values() {
            let (command, awaited) = (&succession.command, succession.awaited(&BTreeSet::new()));
            let silent: Vec<u64> = awaited.difference(&answering).copied().collect();
            let names = |ids: &[u64]| list(ids.iter().map(|id| self.name_in(succession, *id)));
            problems.extend(match silent.is_empty() {
                _ if succession.awaits_data() => Some(format!(
"A restore has deleted the old data, and has not delivered the new data: if it no longer runs, \
                     continue with `{command}`"
                )),
                _ if succession.may_start => None,
                true => Some(format!(
                    "A restore waits until the replaced servers have stopped on {}: if that lasts, see the logs there",
                    names(&Vec::from_iter(awaited))
                )),
                false => Some(format!(
                    "A restore waits for {}, where the old cluster may still serve: start the service there. If \
                     those machines are switched off, continue with `{command} --old-machines-are-off`",
                    names(&silent)
                )),
            });
        }
        let mut unfinished: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for machine in self.machines.iter().filter(|_| problems.is_empty()) {
            let command = machine.unfinished_restore.iter();
            command.for_each(|command| unfinished.entry(command).or_default().push(&machine.name));
        }
        problems.extend(unfinished.into_iter().map(|(command, hosts)| {
            format!(
                "A restore has sent files to {}, which no group uses yet: if it no longer runs, give it up with \
                 `quorate machines clean`, or continue with `{command}`",
                list(hosts)
            )
        }));
        let lacking: BTreeSet<u8> = (1..=self.groups).filter(|group| self.awaits_restore(*group)).collect();
        let finding = |text: String| Finding {
            lacking: lacking.clone(),
            ..MachineProblem::RestoreUnfinished.says(&text)
        };
        problems.into_iter().map(finding).collect()
    }

    /// Whether the servers of this group lack their data only because a restore may not start them yet.
    pub(super) fn awaits_restore(&self, group: u8) -> bool {
        self.map.successions.get(&group).is_some_and(|it| !it.may_start || it.awaits_data())
    }

    /// Reports a machine whose data was written under another name.
    pub(super) fn foreign_disk(&self, machine: &MachineReport) -> Option<Finding> {
        let (former, host) = (machine.former_name.as_ref()?, &machine.name);
        let is_up = self.machines.iter().any(|other| other.name.eq_ignore_ascii_case(former));
        Some(MachineProblem::ForeignDisk.says(&match is_up {
            true => format!(
                "{host} has a copy of the disk of {former}, and does not use it: switch {host} off, or stop its \
                 service and empty its data directory"
            ),
            false => format!(
                "{host} has the disk of {former}, and does not use it: if {former} is gone, run \
                 `quorate machines replace {former} {host}`"
            ),
        }))
    }
}
