//! Finds the problems of the machines in their reports. A line has the name, the cause and the advice, with a
//! colon after each of the first two. The log output would show each change of the cause as a new problem.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use quorate_basis::address::Address;
use quorate_basis::wording::list;
use quorate_layout::COPIES;
use quorate_layout::plan::{Group, Health, Layout, Vote};

use super::name_groups;
use crate::protocol::{MachineReport, ProcessState};
use crate::view::{MachineRow, View};

/// Supervisors that have run for this many seconds have found each other.
const FOUND_AFTER_S: u64 = 10;

/// Declares each kind in one row.
macro_rules! kinds {
    ($($kind:ident = $name:literal,)*) => {
        /// The kinds of problems that only the supervisors see.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[allow(missing_docs, reason = "docs/reference/problems.md explains them by their names")]
        pub enum MachineProblem {
            $($kind,)*
        }

        impl MachineProblem {
            /// All kinds.
            pub const ALL: &[Self] = &[$(Self::$kind),*];

            /// The name with which the problem's line begins. It never changes.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$kind => $name,)*
                }
            }
        }
    };
}

kinds! {
    NotCreated = "not-created",
    RestoreUnfinished = "restore-unfinished",
    MachineDown = "machine-down",
    SupervisorSilent = "supervisor-silent",
    SupervisorsApart = "supervisors-apart",
    ProxyDown = "proxy-down",
    ProxyCutOff = "proxy-cut-off",
    DataLost = "data-lost",
    ForeignDisk = "foreign-disk",
    ServerFailing = "server-failing",
    ServerSilent = "server-silent",
    ServerStopped = "server-stopped",
    OtherCluster = "other-cluster",
    JoinStuck = "join-stuck",
    SplitStuck = "split-stuck",
    SplitUnreleased = "split-unreleased",
    FewCopies = "few-copies",
}

/// One problem.
pub(crate) struct Finding {
    /// The name, the cause, and the next step.
    pub(crate) line: String,
    /// The groups that lack a server because of this problem.
    pub(super) lacking: BTreeSet<u8>,
}

impl MachineProblem {
    pub(super) fn says(self, text: &str) -> Finding {
        Finding { line: format!("{}: {text}", self.name()), lacking: BTreeSet::new() }
    }

    /// `None` if the problem concerns no group. `text` gets the groups in words.
    fn in_groups(self, groups: BTreeSet<u8>, text: impl FnOnce(String) -> String) -> Option<Finding> {
        (!groups.is_empty())
            .then(|| Finding { line: self.says(&text(name_groups(&groups))).line, lacking: groups })
    }

    /// The line about a machine whose servers run, but whose supervisor does not answer.
    pub fn of_silent_supervisor(host: &str) -> String {
        let text = format!(
            "The supervisor of {host} does not answer, although its servers run: open its port (--peer-listen \
             plus 1) between all machines, or restart the service there"
        );
        Self::SupervisorSilent.says(&text).line
    }
}

impl View {
    pub(crate) fn findings(&self) -> Vec<Finding> {
        let layout = self.layout();
        let mut all: Vec<Finding> = self.not_created().into_iter().collect();
        all.extend(self.of_restores());
        let silent = layout.silent_machines();
        for row in self.rows() {
            match row.report {
                Some(report) => all.extend(self.of_machine(&layout, report)),
                None if silent.contains(&row.id) => all.extend(self.of_missing_machine(&row)),
                None => {}
            }
        }
        all.extend(self.supervisors_apart());
        all.extend((1..=self.groups).filter_map(|group| self.other_cluster(group)));
        all.extend((1..=self.groups).filter_map(|group| self.join_stuck(group)));
        all.extend(self.of_stalls());
        all.extend(self.few_copies(&layout));
        all
    }

    /// The entries of the setting `machines`, on any machine, that name no machine which answers.
    fn silent_in_settings(&self) -> BTreeSet<&str> {
        let answers = |host: &&str| self.machines.iter().any(|it| it.name.eq_ignore_ascii_case(host));
        let named = self.machines.iter().flat_map(|machine| &machine.in_settings);
        named.map(String::as_str).filter(|host| !answers(host)).collect()
    }

    fn not_created(&self) -> Option<Finding> {
        let has_data =
            (1..=self.groups).flat_map(|it| self.servers(it)).any(|(_, it)| it.report.cluster.is_some());
        let is_restoring = self.machines.iter().any(|machine| machine.unfinished_restore.is_some());
        if has_data || is_restoring || !self.map.groups.is_empty() || !self.map.retired.is_empty() {
            return None;
        }
        let silent = self.silent_in_settings();
        MachineProblem::NotCreated.in_groups((1..=self.groups).collect(), |_| match silent.is_empty() {
            true => "No machine that answers has data: to create a new, empty cluster, run `quorate machines bootstrap`. If the \
                     machines had data, look for their disks, or restore a backup"
                .to_owned(),
            false => format!(
                "No machine that answers has data: start the service on {}, and open the supervisors' port \
                 (--peer-listen plus 1). If the cluster is new, then run `quorate machines bootstrap`",
                list(silent)
            ),
        })
    }

    /// `None` for a machine that runs its servers without a supervisor on purpose.
    fn of_missing_machine(&self, row: &MachineRow<'_>) -> Option<Finding> {
        let (id, host) = (row.id, &row.name);
        let may_run = row.groups.iter().all(|group| self.serves_unseen(*group));
        if !self.has_running_server(id) && !may_run {
            return MachineProblem::MachineDown.in_groups(row.groups.iter().copied().collect(), |_| {
                format!("{host} is down: start it, or run `quorate machines replace {host} NEW-HOST`")
            });
        }
        (!self.lacks_supervisor(id))
            .then(|| Finding { line: MachineProblem::of_silent_supervisor(host), lacking: BTreeSet::new() })
    }

    fn of_machine(&self, layout: &Layout, machine: &MachineReport) -> Vec<Finding> {
        let (host, mut all) = (&machine.name, Vec::new());
        let in_state = |state: ProcessState| -> BTreeSet<u8> {
            machine
                .servers
                .iter()
                .filter(|(_, server)| server.state == state)
                .map(|(group, _)| *group)
                .collect()
        };
        all.extend(self.foreign_disk(machine));
        if machine.is_proxy_down {
            let text =
                format!("The proxy at {} does not answer: see the log of that machine", machine.client);
            all.push(MachineProblem::ProxyDown.says(&text));
        }
        // A rebuild takes the data from the leader, so without a leader, the files here may be needed.
        let rebuild = |groups: &BTreeSet<u8>| match groups.iter().any(|group| self.leader(*group).is_some()) {
            true => format!("run `quorate machines rebuild {host}`"),
            false => "it can be rebuilt only when the group has a leader again".to_owned(),
        };
        let failing = in_state(ProcessState::Failing);
        let has_lost = |(number, group): &(&u8, &Group)| {
            let is_empty = machine.servers.get(number).is_none_or(|server| server.report.cluster.is_none());
            let member = group.members.get(&machine.id).filter(|_| !failing.contains(number));
            // A founder reports the server of a child apart, until it has heard of the takeover.
            let is_founding = machine.splits.child.as_ref().is_some_and(|it| it.split.child == **number)
                && machine.splits.server.is_some();
            let member = member.filter(|_| !self.awaits_restore(**number) && !is_founding);
            member.is_some_and(|it| it.health == Health::Lost || is_empty && it.vote == Vote::Voter)
        };
        let lost: BTreeSet<u8> = layout.groups.iter().filter(has_lost).map(|(group, _)| *group).collect();
        let advice = rebuild(&lost);
        all.extend(MachineProblem::DataLost.in_groups(lost, |groups| {
            format!("{host} has lost its data of {groups}: if its disk is only not mounted, mount it. Otherwise, {advice}")
        }));
        let advice = rebuild(&failing);
        all.extend(MachineProblem::ServerFailing.in_groups(failing, |groups| {
            format!("{host} cannot start {groups}: its log says why. If its data is damaged, {advice}")
        }));
        let mut silent = in_state(ProcessState::Silent);
        silent.retain(|group| self.stuck_joiner(*group) != Some(machine.id));
        all.extend(MachineProblem::ServerSilent.in_groups(silent, |groups| {
            format!(
                "{host} gets no answer from {groups}: wait while a server loads its data. If the log there shows no \
                 progress, restart the service"
            )
        }));
        for group in in_state(ProcessState::Stopped) {
            all.extend(MachineProblem::ServerStopped.in_groups([group].into(), |_| {
                format!("Group {group} is stopped on {host}: `quorate machines start {host} --group {group}`")
            }));
        }
        all
    }

    /// Two supervisors that both answer here, but not each other.
    fn supervisors_apart(&self) -> Option<Finding> {
        let settled = || self.machines.iter().filter(|it| it.uptime_s >= FOUND_AFTER_S && !it.is_stopping);
        let (one, other) = settled().find_map(|one| {
            let heard: BTreeSet<&String> = one.neighbours.iter().collect();
            let is_apart = |other: &&MachineReport| {
                other.id != one.id
                    && !heard.contains(&other.address)
                    && !other.neighbours.contains(&one.address)
            };
            Some((one, settled().find(is_apart)?))
        })?;
        let text = format!(
            "The supervisors at {} and {} do not reach each other: open that port between all machines",
            one.address, other.address
        );
        Some(MachineProblem::SupervisorsApart.says(&text))
    }

    fn other_cluster(&self, group: u8) -> Option<Finding> {
        let host = &self.rivals(group).first()?.0.name;
        MachineProblem::OtherCluster.in_groups([group].into(), |_| {
            format!(
                "{host} has another cluster as group {group}: if it was recovered there, run `quorate machines \
                 accept {host} --group {group}`"
            )
        })
    }

    /// The machine that is joining this group, if the leader gets no answer from it.
    fn stuck_joiner(&self, group: u8) -> Option<u64> {
        let mut members = self.leader(group)?.members.members.iter();
        let joiner = members.find(|it| it.standing == "joining" && it.health == "down")?;
        self.map.groups.get(&group)?.members.contains_key(&joiner.id).then_some(joiner.id)
    }

    fn join_stuck(&self, group: u8) -> Option<Finding> {
        let id = self.stuck_joiner(group)?;
        let place = self.map.groups.get(&group)?.members.get(&id)?;
        let (host, address) = (self.name(id), place.peer.parse::<Address>().ok()?);
        // A machine that is down is a problem of its own.
        let server = self.machine(id)?.servers.get(&group);
        let advice = match server.is_some_and(|server| server.state == ProcessState::Running) {
            true => "open that port between all machines",
            false => "its supervisor gets no answer from it either, so see the log there",
        };
        let text =
            format!("{host} is joining group {group}, but does not answer the leader at {address}: {advice}");
        Some(MachineProblem::JoinStuck.says(&text))
    }

    /// Reports groups that could survive the loss of any one machine, if they used the cluster's machines.
    fn few_copies(&self, layout: &Layout) -> Option<Finding> {
        let mut rows = self.rows();
        // The settings may have another name for a machine, so their entries are only counted.
        let entries = self.machines.iter().map(|machine| &machine.in_settings).max_by_key(|it| it.len())?;
        let is_gone = |row: &MachineRow<'_>| row.state == "leaving" && row.groups.is_empty();
        let is_staying =
            |host: &&String| !rows.iter().any(|it| is_gone(it) && it.name.eq_ignore_ascii_case(host));
        let in_settings = entries.iter().filter(is_staying).count();
        rows.retain(|row| !is_gone(row));
        let short = layout.short_groups(rows.len().max(in_settings));
        if short.is_empty() {
            return None;
        }
        rows.sort_by_key(|row| (row.report.is_none(), Reverse(row.groups.len())));
        let is_joining = |group: &u8| {
            layout.groups[group].members.values().any(|it| it.vote == Vote::Joining { replaces: None })
        };
        let lacks_group = |row: &&MachineRow<'_>| short.iter().any(|group| !row.groups.contains(group));
        let mut hosts: Vec<&str> =
            rows.iter().take(COPIES).filter(lacks_group).map(|row| &*row.name).collect();
        let silent =
            self.silent_in_settings().into_iter().filter(|host| rows.iter().all(|it| it.name != *host));
        let silent: Vec<&str> = silent.take(COPIES.saturating_sub(rows.len())).collect();
        hosts.extend(&silent);
        let host = hosts.join(" ");
        let advice = match silent.is_empty() {
            _ if hosts.is_empty() || short.iter().all(is_joining) => {
                "wait until the next copy is complete".to_owned()
            }
            true => format!("run `quorate machines add {host}`"),
            false => format!(
                "start {}, and run `quorate machines add {host}`. If a machine is gone for good, add another one, or \
                 take it out of `machines` in the settings",
                list(silent)
            ),
        };
        let text = format!(
            "Fewer than {COPIES} machines hold {}, so no machine may fail: {advice}",
            name_groups(&short)
        );
        Some(MachineProblem::FewCopies.says(&text))
    }
}
