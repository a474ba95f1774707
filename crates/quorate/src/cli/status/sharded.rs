//! The status of a sharded cluster: one verdict, and then each group as if it were a cluster of its own.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_basis::address::Address;
use quorate_basis::groups::verdict;
use serde_json::{Value, json};

use super::overview::{self, Figures, Overview};
use super::users::{self, Users};
use super::{ask_infos, look_at_one};
use crate::cli::Target;

/// The status of one group, as this client sees it.
struct Look {
    text: String,
    is_serving: bool,
    /// Each user with its rules, if this client may see them.
    users: Option<Users>,
    /// The machine of the leader.
    leader: Option<Address>,
    /// The node id and the machine of each follower.
    followers: Vec<(u64, Address)>,
    figures: Vec<Figures>,
}

/// The text to print, and whether all groups serve.
pub(super) fn look(target: &Target, count: u8, wait: Duration, is_json: bool) -> (String, bool) {
    let map = target.access.ask_map();
    let groups = match target.each_in(&map, count) {
        Ok(groups) => groups,
        Err(error) => return (format!("Unknown: {error}\n"), false),
    };
    let (looks, proxies): (Vec<Look>, _) = std::thread::scope(|scope| {
        let look = |(number, group): (u8, &Target)| {
            let servers = group.access.servers.clone();
            scope.spawn(move || look_at(number, servers, wait, is_json))
        };
        let asked: Vec<_> = (1..).zip(&groups).map(look).collect();
        let proxies = overview::ask_proxies(&target.access.servers, &map, wait);
        (asked.into_iter().map(|asked| asked.join().expect("asking does not panic")).collect(), proxies)
    });
    let overview =
        Overview { map: &map, proxies, groups: looks.iter().map(|look| &look.figures[..]).collect() };
    let is_serving = looks.iter().all(|look| look.is_serving);
    let objects: Vec<Value> =
        looks.iter().filter(|_| is_json).filter_map(|look| serde_json::from_str(&look.text).ok()).collect();
    let mut verdict = match is_json {
        true => verdict(objects.iter().map(|group| group["verdict"].as_str().unwrap_or_default())),
        false => verdict(looks.iter().map(|look| look.text.as_str())),
    };
    let users = users::compare(&looks.iter().filter_map(|look| look.users.as_ref()).collect::<Vec<_>>());
    if users.differ() && verdict.starts_with("Healthy") {
        "Degraded: the groups have different users.".clone_into(&mut verdict);
    }
    let problems = overview.problems();
    if !problems.is_empty() && verdict.starts_with("Healthy") {
        "Degraded: the groups serve, but a proxy has a problem.".clone_into(&mut verdict);
    }
    // Supervisors spread the leaders by themselves.
    let busy = busy_machine(&looks).filter(|_| map.machines.is_empty());
    let notes: Vec<String> = problems.into_iter().chain(users.notes()).chain(busy).collect();
    if is_json {
        let machines = overview.machines_in_json();
        let status = json!({ "serving": is_serving, "verdict": verdict, "notes": notes, "machines": machines, "groups": objects });
        return (format!("{status}\n"), is_serving);
    }
    let mut text: String = [verdict].into_iter().chain(notes).map(|line| line + "\n").collect();
    text.push_str(&overview.tables(looks.iter().map(|look| look.text.split(':').next().unwrap_or_default())));
    for (group, look) in (1..).zip(&looks) {
        text.push_str(&format!("\nGroup {group}: {}", look.text));
    }
    (text, is_serving)
}

/// Gets the status of one group from these servers.
fn look_at(group: u8, mut servers: Vec<Address>, wait: Duration, is_json: bool) -> Look {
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
    let first = servers.iter().zip(&infos).find(|(_, info)| info.is_ok()).map(|(server, _)| server.clone());
    let (text, is_serving) = look_at_one(&servers, infos, wait, is_json);
    let users = first.filter(|_| is_serving).and_then(|server| users::ask_for(&server, wait));
    Look { text, is_serving, users, leader, followers, figures }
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
