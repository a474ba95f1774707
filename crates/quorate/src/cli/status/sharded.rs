//! The status of a sharded cluster: one verdict, and then each group as if it were a cluster of its own.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_basis::address::Address;
use quorate_basis::backup_ages::BackupAges;
use quorate_basis::verdict::{Condition, Verdict};
use quorate_supervisor::diagnosis::Diagnosis;
use serde_json::json;

use super::overview::{self, Figures, Overview};
use super::users;
use super::{GroupStatus, Outcome, ask_infos, describe_backups, lines, supervisors};
use crate::cli::databases;
use crate::cli::user_list::UserList;
use crate::cli::{Info, Target};

/// The status of one group, as this client sees it.
struct Look {
    status: GroupStatus,
    /// Each user with its rules, if this client may see them.
    users: Option<UserList>,
    /// The machine of the leader.
    leader: Option<Address>,
    /// The node id and the machine of each follower.
    followers: Vec<(u64, Address)>,
    figures: Vec<Figures>,
}

/// `direct` waits for the diagnosis from the supervisors themselves.
pub(super) fn look(
    target: &Target,
    count: u8,
    wait: Duration,
    is_json: bool,
    direct: impl FnOnce() -> Option<Diagnosis>,
) -> Outcome {
    let map = target.access.ask_map();
    let groups = match target.each_in(&map, count) {
        Ok(groups) => groups,
        Err(error) => {
            let text = format!("{}\n", Condition::Unknown.because(error.to_string()));
            return Outcome { text, is_serving: false, is_contradicted: false };
        }
    };
    let (looks, proxies): (Vec<Look>, _) = std::thread::scope(|scope| {
        let look = |(number, group): (u8, &Target)| {
            let servers = group.access.servers.clone();
            scope.spawn(move || look_at(number, servers, wait))
        };
        let asked: Vec<_> = (1..).zip(&groups).map(look).collect();
        let proxies = overview::ask_proxies(&target.access.servers, &map, wait);
        (asked.into_iter().map(|asked| asked.join().expect("asking does not panic")).collect(), proxies)
    });
    let sharding = looks.iter().flat_map(|look| look.status.answers()).find_map(|info| info.sharding(count));
    let overview = Overview {
        map: &map,
        sharding,
        proxies,
        groups: looks.iter().map(|look| &look.figures[..]).collect(),
    };
    let is_serving = looks.iter().all(|look| look.status.serving.is_ok());
    let answers: Vec<&Info> = looks.iter().flat_map(|look| look.status.answers()).collect();
    let of_proxies = || supervisors::of_proxies(&map, count).filter(|_| answers.is_empty());
    let diagnosis = supervisors::diagnosis(direct(), &answers).or_else(of_proxies);
    let verdicts: Vec<Verdict> = looks.iter().map(|look| look.status.verdict(diagnosis.as_ref())).collect();
    let of_groups = Verdict::of_groups(verdicts.iter().map(|verdict| verdict.condition));
    let (verdict, mut notes) = match &diagnosis {
        Some(it) => (supervisors::verdict(it, of_groups.clone()), supervisors::notes(it, &answers)),
        None => (of_groups.clone(), Vec::new()),
    };
    let is_contradicted = of_groups.is_healthy() && verdict != of_groups;
    let users = users::compare(&looks.iter().filter_map(|look| look.users.as_ref()).collect::<Vec<_>>());
    let mut problems = overview.problems();
    let verdict = verdict
        .with_problem(users.differ().then_some("the groups have different users."))
        .with_problem(problems.first().map(|_| "the groups serve, but a proxy has a problem."))
        .to_string();
    problems.retain(|problem| !notes.iter().any(|note| note.ends_with(problem)));
    // Supervisors spread the leaders by themselves.
    let busy = busy_machine(&looks).filter(|_| map.machines.is_empty() && diagnosis.is_none());
    let functions = looks.iter().find_map(|look| users::note_on_functions(look.users.as_ref()?));
    notes.extend(problems.into_iter().chain(users.notes()).chain(functions).chain(busy));
    let databases = databases::figures(looks.iter().map(|look| look.status.answers().collect()));
    let mut search = super::indexes::report(looks.iter().map(|look| look.status.answers().collect()));
    notes.append(&mut search.notes);
    let backups = BackupAges::of_cluster(looks.iter().filter_map(|look| look.status.backups()));
    if is_json {
        let objects: Vec<_> = looks.iter().zip(&verdicts).map(|(look, it)| look.status.to_json(it)).collect();
        let machines = overview.machines_in_json();
        let status = json!({ "serving": is_serving, "verdict": verdict, "notes": notes, "machines": machines, "groups": objects, "databases": databases, "search": search, "backups": backups });
        return Outcome { text: format!("{status}\n"), is_serving, is_contradicted };
    }
    let tables = overview.tables(verdicts.iter().map(|verdict| verdict.condition.words()));
    let groups =
        looks.iter().zip(&verdicts).map(|(look, it)| describe(&look.status, it, diagnosis.as_ref(), &notes));
    let groups: String = groups.collect();
    Outcome {
        text: lines([verdict].into_iter().chain(notes))
            + &tables
            + &databases::describe_in_status(&databases)
            + &super::indexes::describe(&search)
            + &describe_backups(backups)
            + &groups,
        is_serving,
        is_contradicted,
    }
}

/// The part about one group, without a cause that the notes at the top have given.
fn describe(
    group: &GroupStatus,
    verdict: &Verdict,
    diagnosis: Option<&Diagnosis>,
    notes: &[String],
) -> String {
    let servers = group.describe(diagnosis);
    if servers.is_empty() && verdict.condition != Condition::Unknown {
        return servers;
    }
    let is_cause = |(name, text): (&str, &str)| {
        verdict.reason.ends_with(text) && notes.iter().any(|note| note.starts_with(name))
    };
    match diagnosis.is_some() && group.answers().flat_map(Info::problems).any(is_cause) {
        true => format!("\nGroup {}: {}.\n{servers}", group.number, verdict.condition.words()),
        false => format!("\nGroup {}: {verdict}\n{servers}", group.number),
    }
}

/// Gets the status of one group from these servers.
fn look_at(group: u8, mut servers: Vec<Address>, wait: Duration) -> Look {
    let mut infos = ask_infos(&servers, wait);
    let machines: Vec<Option<Address>> = servers.iter().map(|server| server.machine_of(group)).collect();
    let answered = || {
        machines
            .iter()
            .zip(&infos)
            .filter_map(|(machine, info)| Some((machine.as_ref()?, info.as_ref().ok()?)))
    };
    let figures = answered().map(|(machine, info)| Figures::of(machine.clone(), info)).collect();
    let leader =
        answered().find(|(_, info)| info.text("raft_role") == "leader").map(|(machine, _)| machine.clone());
    let followers = answered().filter(|(_, info)| info.text("raft_role") == "follower");
    let followers = followers.map(|(machine, info)| (info.number("raft_id"), machine.clone())).collect();
    // Leave out addresses that refuse connections: a machine need not run every group, and the leader reports
    // the members that are really missing.
    if leader.is_some() {
        (servers, infos) = servers
            .into_iter()
            .zip(infos)
            .filter(|(_, info)| !info.as_ref().is_err_and(|error| error.contains("Connection refused")))
            .unzip();
    }
    let status = GroupStatus::ask(group, &servers, infos, wait);
    let users = status.ask_users(wait);
    Look { status, users, leader, followers, figures }
}

/// Suggests a leadership transfer if one machine leads too many groups, because a leader has about twice the
/// work of a follower.
fn busy_machine(looks: &[Look]) -> Option<String> {
    let mut led: BTreeMap<String, usize> = BTreeMap::new();
    for leader in looks.iter().filter_map(|look| look.leader.as_ref()) {
        *led.entry(leader.to_string()).or_default() += 1;
    }
    let leads = |machine: &Address| led.get(&machine.to_string()).copied().unwrap_or(0);
    (1..).zip(looks).find_map(|(group, look): (u8, _)| {
        let (client, (id, idle)) = (look.leader.as_ref()?, look.followers.iter().min_by_key(|(_, machine)| leads(machine))?);
        let count = leads(client);
        (count > leads(idle) + 1).then(|| format!("{client} leads {count} groups. To spread the work: `quorate members transfer {id} --group {group} --servers {client}`"))
    })
}
