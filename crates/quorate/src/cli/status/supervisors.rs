//! What the supervisors know. Each supervisor tells its servers, which pass it on through the port for
//! clients. On a machine of the cluster, `status` also asks the supervisors themselves, which works without
//! any server.

use std::time::Duration;

use quorate_basis::verdict::{Condition, Verdict};
use quorate_layout::map::Map;
use quorate_supervisor::diagnosis::{Diagnosis, MachineProblem, OUTDATED_AFTER, ServerProblem};

use crate::cli::Info;

/// The diagnosis to show, from the supervisors themselves or else from the replies to `INFO`. `None` if no
/// supervisor of this version runs.
pub(super) fn diagnosis(direct: Option<Diagnosis>, infos: &[&Info]) -> Option<Diagnosis> {
    if direct.is_some() {
        return direct;
    }
    let told =
        infos.iter().filter_map(|info| Some((*info, Diagnosis::parse(info.text("quorate_diagnosis"))?)));
    let (current, outdated): (Vec<_>, Vec<_>) = told.partition(|(info, _)| {
        Duration::from_millis(info.number("quorate_diagnosis_age_ms")) < OUTDATED_AFTER
    });
    // A problem counts even if only one supervisor sees it. A supervisor that is cut off blames all others,
    // so the supervisor that hears the most machines knows best.
    let best = current.into_iter().map(|(_, it)| it).max_by_key(|it| (!it.problems.is_empty(), it.answers));
    let mut diagnosis = best.or_else(|| {
        let Diagnosis { names, groups, .. } = outdated.first()?.1.clone();
        Some(Diagnosis { names, groups, ..Diagnosis::default() })
    })?;
    for (info, told) in &outdated {
        let problem =
            told.names.get(&info.number("raft_id")).map(|it| MachineProblem::of_silent_supervisor(it));
        diagnosis.problems.extend(problem.filter(|problem| !diagnosis.problems.contains(problem)));
    }
    Some(diagnosis)
}

/// What the map of the proxies shows while no server runs: supervisors that know no group.
pub(super) fn of_proxies(map: &Map, groups: u8) -> Option<Diagnosis> {
    let problem = format!(
        "{}: The machines run, but know no group: if the cluster is new, run `quorate machines bootstrap` on one \
         of them. Otherwise, `quorate status` on one of them says more",
        MachineProblem::NotCreated.name()
    );
    (map.groups.is_empty() && !map.machines.is_empty()).then(|| Diagnosis {
        problems: vec![problem],
        explained: (1..=groups).collect(),
        groups,
        ..Diagnosis::default()
    })
}

/// The verdict on the cluster, if this is the verdict on its groups.
pub(super) fn verdict(diagnosis: &Diagnosis, of_groups: Verdict) -> Verdict {
    let is_new = diagnosis.problems.iter().any(|it| it.starts_with(MachineProblem::NotCreated.name()));
    match is_new && of_groups.condition == Condition::NotServing {
        true => Condition::NotServing.because("the cluster has not been created yet."),
        false => diagnosis.verdict(of_groups),
    }
}

/// The problems of the machines, and then those of these servers, each cause once.
pub(super) fn notes(diagnosis: &Diagnosis, infos: &[&Info]) -> Vec<String> {
    let of_servers = infos.iter().flat_map(|info| {
        let (group, id) = (group_of(info), info.number("raft_id"));
        info.problems().map(move |(name, text)| ServerProblem { group, id, name, text })
    });
    [diagnosis.problems.clone(), diagnosis.of_servers(of_servers), diagnosis.splits.clone()].concat()
}

fn group_of(info: &Info) -> u8 {
    u8::try_from(info.number("quorate_group")).unwrap_or(1).max(1)
}
