//! The problems of the machines. `quorate status`, `quorate machines list`, the console and the log output
//! all show these sentences, and `docs/guides/repair.md` explains each kind.

mod findings;
mod restores;
pub(crate) mod stalls;
pub(crate) mod telling;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate::{Kind, with_host_names};
use quorate_basis::verdict::Verdict;
use quorate_basis::wording::list;
use serde::{Deserialize, Serialize};

use crate::view::View;
pub use findings::MachineProblem;

/// A supervisor that has not told a server its diagnosis for this long hangs.
pub const OUTDATED_AFTER: Duration = Duration::from_secs(10);

/// What one supervisor, or one tool that has asked the supervisors, knows about the cluster. Tools of other
/// versions read it, so no field may change its meaning.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Diagnosis {
    /// The result of [`View::problems`].
    pub problems: Vec<String>,
    /// The host name of each machine, by its node id.
    pub names: BTreeMap<u64, String>,
    /// The groups that lack a server, for a reason that is among `problems`.
    pub explained: BTreeSet<u8>,
    /// The number of groups.
    pub groups: u8,
    /// The number of supervisors that have answered.
    pub answers: usize,
    /// One line about each group that is being split.
    pub splits: Vec<String>,
    /// For each full group that a split would relieve: the lowest number of groups that does.
    pub reliefs: BTreeMap<u8, u8>,
}

/// A problem that one server reports.
#[derive(Clone, Copy, Debug)]
pub struct ServerProblem<'a> {
    /// The server's group.
    pub group: u8,
    /// The node id of the server's machine.
    pub id: u64,
    /// The name of the problem's [`Kind`].
    pub name: &'a str,
    /// The cause, and the next step.
    pub text: &'a str,
}

/// The problems that concern one machine, whichever of its servers reports them.
const OF_ONE_MACHINE: [Kind; 7] = [
    Kind::LogDamaged,
    Kind::DiskFull,
    Kind::DiskLow,
    Kind::DiskSlow,
    Kind::ConnectionsFull,
    Kind::ClockWrong,
    Kind::CertificateExpires,
];

impl Diagnosis {
    /// The diagnosis from these reports.
    pub fn of(view: &View) -> Self {
        Self {
            problems: view.problems(),
            names: view.rows().into_iter().map(|row| (row.id, row.name)).collect(),
            explained: view.findings().into_iter().flat_map(|finding| finding.lacking).collect(),
            groups: view.groups,
            answers: view.machines.len(),
            splits: (1..=view.groups)
                .filter_map(|group| Some(format!("Group {group}: {}", view.split_progress(group)?)))
                .collect(),
            reliefs: view
                .machines
                .iter()
                .flat_map(|machine| machine.splits.reliefs.clone())
                .filter(|(_, to)| *to > view.groups)
                .collect(),
        }
    }

    /// Reads the JSON that a server has passed on. `None` if it is malformed, or has control characters,
    /// which a terminal would obey.
    pub fn parse(json: &str) -> Option<Self> {
        let diagnosis: Self = serde_json::from_str(json).ok()?;
        let mut texts = diagnosis.problems.iter().chain(&diagnosis.splits).chain(diagnosis.names.values());
        texts.all(|text| !text.contains(char::is_control)).then_some(diagnosis)
    }

    /// The verdict on the cluster, if this is the verdict on its groups.
    pub fn verdict(&self, of_groups: Verdict) -> Verdict {
        let are_all = |kind: MachineProblem| self.problems.iter().all(|it| it.starts_with(kind.name()));
        of_groups.with_problem(match () {
            () if self.problems.is_empty() => None,
            () if are_all(MachineProblem::FewCopies) => Some("the cluster serves, but has too few copies."),
            () => Some("the cluster serves, but a machine has a problem."),
        })
    }

    /// One line for each cause among the problems that the servers report. Problems that follow from those of
    /// a machine are left out.
    pub fn of_servers<'a>(&self, problems: impl IntoIterator<Item = ServerProblem<'a>>) -> Vec<String> {
        let mut causes: BTreeMap<_, Vec<ServerProblem<'_>>> = BTreeMap::new();
        for problem in problems {
            let kind = Kind::ALL.iter().copied().find(|kind| kind.name() == problem.name);
            let is_among = |kinds: &[Kind]| kind.is_some_and(|kind| kinds.contains(&kind));
            let is_explained = self.explained.contains(&problem.group);
            if is_among(&[Kind::ProxyDown, Kind::WaitsToJoin])
                || is_explained && is_among(&[Kind::ServersMissing, Kind::Refused, Kind::LearnerMissing])
            {
                continue;
            }
            let machine = is_among(&OF_ONE_MACHINE).then_some(problem.id);
            causes.entry((kind, problem.name, machine)).or_default().push(problem);
        }
        causes.values().map(|cause| self.describe(cause)).collect()
    }

    /// A line such as `disk-low on host1 (groups 1, 2): …`, with the text of the first of these problems.
    fn describe(&self, cause: &[ServerProblem<'_>]) -> String {
        let ServerProblem { group, id, name, text } = cause[0];
        let host = |id: u64| self.names.get(&id).cloned().unwrap_or_else(|| format!("server {id}"));
        // The text may say "here", so its own machine comes first.
        let others: BTreeSet<String> = cause.iter().filter(|it| it.id != id).map(|it| host(it.id)).collect();
        let hosts = list([host(id)].into_iter().chain(others));
        let groups: BTreeSet<u8> = cause.iter().map(|problem| problem.group).collect();
        let mut text = with_host_names(text, &self.names);
        if name == Kind::ArchiveLate.name() && groups.len() == usize::from(self.groups) {
            // Without this flag, the suggested command covers all groups.
            text = text.replace(&format!(" --group {group} "), " ");
        }
        let relief = groups.iter().filter_map(|group| self.reliefs.get(group)).max();
        if let Some(groups) = relief.filter(|_| name == Kind::MemoryFull.name()) {
            text += &format!(
                ". To move a quarter of the data or more to new groups, run `quorate machines split --to {groups}`"
            );
        }
        match self.groups {
            1 => format!("{name} on {hosts}: {text}"),
            _ => format!("{name} on {hosts} ({}): {text}", name_groups(&groups)),
        }
    }
}

/// `group 1`, or `groups 1, 2`.
fn name_groups(groups: &BTreeSet<u8>) -> String {
    format!("group{} {}", if groups.len() == 1 { "" } else { "s" }, list(groups))
}
