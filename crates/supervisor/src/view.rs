//! The whole cluster, combined from the reports of its machines. The console, `quorate machines` and its
//! plans all use this view.

use std::collections::BTreeSet;

use quorate::ServerReport;
use quorate_basis::address::Address;
use quorate_basis::verdict::{Condition, Verdict};
use quorate_layout::map::Map;
use quorate_layout::plan::{Group, Health, Host, Layout, Member, Vote};

use crate::diagnosis::{Diagnosis, ServerProblem};
use crate::protocol::{GroupServer, LeaderView, MachineReport, MemberView, ProcessState};

/// The reports of the machines that answer.
#[derive(Clone, Debug)]
pub struct View {
    /// The number of groups.
    pub groups: u8,
    /// The number of groups before the first split.
    pub founding: u8,
    /// The reports, in the order of the machines' names.
    pub machines: Vec<MachineReport>,
    /// The newest memberships that any of the machines knows.
    pub map: Map,
}

/// The leader of one group.
#[derive(Clone, Copy, Debug)]
pub struct Leader<'a> {
    /// The leader's machine.
    pub machine: &'a MachineReport,
    /// The leader's report about itself.
    pub report: &'a ServerReport,
    /// The leader's report about the members.
    pub members: &'a LeaderView,
}

/// One line of a table of machines.
#[derive(Clone, Debug)]
pub struct MachineRow<'a> {
    /// The machine's node id.
    pub id: u64,
    /// The machine's host name.
    pub name: String,
    /// `up`, `empty`, `leaving`, `stopping` or `down`.
    pub state: &'static str,
    /// The groups that have a member on the machine.
    pub groups: Vec<u8>,
    /// The groups that the machine leads.
    pub leads: Vec<u8>,
    /// The bytes of data on the machine.
    pub memory_bytes: u64,
    /// The machine's report, unless it is down.
    pub report: Option<&'a MachineReport>,
}

impl View {
    /// Combines these reports. If they name different clusters for one group, the earlier report wins.
    pub fn new(founding: u8, mut machines: Vec<MachineReport>) -> Self {
        let mut map = Map::default();
        // The second pass learns the clusters that have replaced those which a later report has retired.
        machines.iter().chain(&machines).for_each(|machine| map.merge_trusted(&machine.map));
        machines.sort_by(|one, other| order(&one.name).cmp(&order(&other.name)));
        Self { groups: map.count_groups(founding), founding, machines, map }
    }

    /// The report of the machine with this node id, if it answers.
    pub fn machine(&self, id: u64) -> Option<&MachineReport> {
        self.machines.iter().find(|machine| machine.id == id)
    }

    /// The host name of a machine, also if it is down.
    pub fn name(&self, id: u64) -> String {
        self.host_of(id).unwrap_or_else(|| format!("server {id}"))
    }

    /// Like [`Self::name`]. `None` if no machine knows the name.
    pub fn host_of(&self, id: u64) -> Option<String> {
        let mut places = self.map.groups.values().filter_map(|members| members.members.get(&id));
        let in_map =
            || places.find_map(|place| place.peer.parse::<Address>().ok()).map(|address| address.host);
        self.machine(id)
            .map(|machine| machine.name.clone())
            .or_else(in_map)
            .or_else(|| self.machines.iter().find_map(|machine| machine.splits.founders.get(&id).cloned()))
    }

    /// The servers of this group, each with its machine.
    pub fn servers(&self, group: u8) -> impl Iterator<Item = (&MachineReport, &GroupServer)> {
        self.machines.iter().filter_map(move |machine| Some((machine, machine.servers.get(&group)?)))
    }

    /// The leader of this group. If two servers claim to lead, the one with the lower term has been replaced.
    pub fn leader(&self, group: u8) -> Option<Leader<'_>> {
        let known =
            self.servers(group).filter(|(_, it)| it.report.cluster.as_deref() == self.map.cluster_of(group));
        let leaders = known.filter_map(|(machine, server)| {
            Some(Leader { machine, report: &server.report, members: server.members.as_ref()? })
        });
        leaders.max_by_key(|leader| leader.members.term)
    }

    /// Whether any server is in touch with a server on this machine.
    pub(crate) fn has_running_server(&self, id: u64) -> bool {
        let mut servers = self.machines.iter().flat_map(|machine| machine.servers.values());
        servers.any(|it| it.report.reaches.contains(&id))
    }

    /// Whether a proxy is served by this group, although none of the group's supervisors answers.
    pub(crate) fn serves_unseen(&self, group: u8) -> bool {
        self.servers(group).next().is_none()
            && self.machines.iter().any(|it| it.proxy_serves.contains(&group))
    }

    /// Whether the servers on this machine were started without a supervisor.
    pub(crate) fn lacks_supervisor(&self, id: u64) -> bool {
        let mut servers = self.machines.iter().flat_map(|machine| machine.servers.values());
        servers.any(|server| server.report.unsupervised.contains(&id))
    }

    /// The machines whose data of this group belongs to another cluster than that in the map, each with that
    /// cluster id.
    pub fn rivals(&self, group: u8) -> Vec<(&MachineReport, &str)> {
        let clusters =
            self.servers(group).filter_map(|(machine, it)| Some((machine, it.report.cluster.as_deref()?)));
        let is_rival = |cluster: &str| {
            self.map.cluster_of(group).is_some_and(|known| known != cluster)
                && !self.map.retired.contains_key(cluster)
        };
        clusters.filter(|(_, cluster)| is_rival(cluster)).collect()
    }

    /// The input for a plan.
    pub fn layout(&self) -> Layout {
        let host = |machine: &MachineReport| {
            (
                machine.id,
                Host { is_leaving: machine.is_leaving, room: machine.room, zone: machine.zone.clone() },
            )
        };
        Layout {
            machines: self.machines.iter().filter(|machine| !machine.is_stopping).map(host).collect(),
            groups: (1..=self.groups).map(|group| (group, self.group(group))).collect(),
        }
    }

    fn group(&self, group: u8) -> Group {
        let Some(Leader { report, members: list, .. }) = self.leader(group) else {
            let known = self.map.groups.get(&group).into_iter().flat_map(|known| &known.members);
            let vote = |is_voter| if is_voter { Vote::Voter } else { Vote::Learner };
            let members = known
                .map(|(id, place)| (*id, Member { vote: vote(place.is_voter), health: Health::Missing }));
            return Group { index: None, bytes: 0, members: members.collect() };
        };
        let member = |member: &MemberView| {
            let server = self.machine(member.id).and_then(|machine| machine.servers.get(&group));
            let is_empty =
                self.machine(member.id).is_some() && server.is_none_or(|it| it.report.cluster.is_none());
            let health = match &*member.health {
                // The leader needs a second to notice that.
                _ if is_empty && member.standing != "joining" => Health::Lost,
                "up" => Health::Up,
                "refused" => Health::Lost,
                _ if server.is_some_and(|server| server.state == ProcessState::Failing) => Health::Lost,
                _ => Health::Missing,
            };
            let vote = match &*member.standing {
                "voter" => Vote::Voter,
                "joining" => Vote::Joining { replaces: Some(member.replaces).filter(|id| *id != 0) },
                _ => Vote::Learner,
            };
            (member.id, Member { vote, health })
        };
        let has_joiner = list.members.iter().any(|member| member.standing == "joining");
        let is_settled = list.change.is_empty() || has_joiner && list.index <= list.commit;
        let members =
            list.members.iter().filter(|member| member.standing != "outgoing").map(member).collect();
        Group { index: is_settled.then_some(list.index), bytes: report.memory_bytes, members }
    }

    /// The machines that answer, and those that hold a group but do not answer.
    pub fn rows(&self) -> Vec<MachineRow<'_>> {
        let layout = self.layout();
        let members = layout.groups.values().flat_map(|group| group.members.keys().copied());
        let ids: BTreeSet<u64> = members.chain(self.machines.iter().map(|machine| machine.id)).collect();
        let row = |id: u64| {
            let held = layout.groups.iter().filter(|(_, group)| group.members.contains_key(&id));
            let (groups, report): (Vec<u8>, _) =
                (held.map(|(number, _)| *number).collect(), self.machine(id));
            let leads = groups
                .iter()
                .copied()
                .filter(|group| self.leader(*group).is_some_and(|it| it.machine.id == id));
            let state = match report {
                None => "down",
                Some(report) if report.is_stopping => "stopping",
                Some(report) if report.is_leaving => "leaving",
                Some(_) if groups.is_empty() => "empty",
                Some(_) => "up",
            };
            let memory_bytes =
                report.iter().flat_map(|it| it.servers.values()).map(|it| it.report.memory_bytes).sum();
            MachineRow {
                id,
                name: self.name(id),
                state,
                leads: leads.collect(),
                groups,
                memory_bytes,
                report,
            }
        };
        let mut rows: Vec<MachineRow<'_>> = ids.into_iter().map(row).collect();
        rows.sort_by(|one, other| order(&one.name).cmp(&order(&other.name)));
        rows
    }

    /// The verdict of the group's leader. If the leader's supervisor does not answer, that of a follower.
    fn verdict_of(&self, group: u8) -> Option<Verdict> {
        let mut reports = self.servers(group).map(|(_, server)| &server.report);
        let follows =
            |it: &&ServerReport| it.has_caught_up && it.cluster.as_deref() == self.map.cluster_of(group);
        let report = self.leader(group).map(|leader| leader.report).or_else(|| reports.find(follows));
        report.map(|report| Verdict::parse(&report.verdict))
    }

    /// The supervisors know of a lost directory earlier than the leader does.
    fn has_all_copies(&self, group: u8) -> bool {
        self.leader(group).is_none() || self.group(group).has_all_copies()
    }

    /// The health of one group.
    pub fn condition_of(&self, group: u8) -> Condition {
        match self.verdict_of(group) {
            Some(verdict) if self.has_all_copies(group) => verdict.condition,
            Some(verdict) => verdict.condition.min(Condition::Degraded),
            None if self.serves_unseen(group) => Condition::Degraded,
            None => Condition::NotServing,
        }
    }

    /// The health of the whole cluster in one sentence. `Healthy` means that all supervisors answer, and that
    /// any one machine may fail, unless the cluster has only one or two machines.
    pub fn verdict(&self) -> Verdict {
        if self.map.groups.is_empty() && self.map.retired.is_empty() {
            return Condition::NotServing.because("the cluster has not been created yet.");
        }
        Diagnosis::of(self).verdict(match self.verdict_of(1) {
            Some(verdict) if self.groups == 1 => verdict,
            None if self.groups == 1 => Condition::NotServing.because("there is no leader."),
            Some(_) | None => Verdict::of_groups((1..=self.groups).map(|group| self.condition_of(group))),
        })
    }

    /// The progress of this group's split, or of the member that is joining it, such as
    /// `host4 replaces host1: 40 %`.
    pub fn move_of(&self, group: u8) -> Option<String> {
        if let Some(progress) = self.split_progress(group) {
            return Some(progress);
        }
        let joiner =
            self.leader(group)?.members.members.iter().find(|member| member.standing == "joining")?;
        let what = match joiner.replaces {
            0 => format!("{} joins", self.name(joiner.id)),
            old => format!("{} replaces {}", self.name(joiner.id), self.name(old)),
        };
        Some(match joiner.snapshot_sent.saturating_mul(100).checked_div(joiner.snapshot_bytes) {
            Some(percent) => format!("{what}: {percent} % of the snapshot"),
            None => format!("{what}: {} log entries behind", joiner.lag),
        })
    }

    /// The problems of the machines, each with its remedy. Any of them keeps the cluster from being healthy.
    pub fn problems(&self) -> Vec<String> {
        self.findings().into_iter().map(|finding| finding.line).collect()
    }

    /// The problems that the servers report, each cause once. Problems that follow from those of a machine
    /// are left out.
    pub fn problems_of_groups(&self) -> Vec<String> {
        let problems = (1..=self.groups).flat_map(|group| {
            self.servers(group).flat_map(move |(machine, server)| {
                let problems = server.report.problems.iter();
                problems.map(move |(name, text)| ServerProblem { group, id: machine.id, name, text })
            })
        });
        Diagnosis::of(self).of_servers(problems)
    }
}

/// Sorts `host2` before `host10`.
fn order(name: &str) -> (usize, &str) {
    (name.len(), name)
}
