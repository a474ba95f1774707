//! `/machines`: all machines and groups of the cluster as JSON, which the console shows as its overview.

use std::cmp::Reverse;

use quorate_basis::backup_ages::BackupAges;
use quorate_basis::database_figures::{DatabaseFigures, of_cluster, of_group};
use quorate_basis::index_figures::IndexReport;
use std::rc::Rc;

use quorate_basis::address::Address;
use quorate_basis::wording::list;
use quorate_layout::plan::{Group, Health, Vote};
use quorate_proxy::CROSS_SLOT_ADVICE;
use serde_json::{Value, json};

use crate::supervisor::Supervisor;
use crate::view::{MachineRow, View};

/// With one group, the server in this process has the HTTP port. Answers its questions for the overview.
pub(crate) fn answer_own_server(supervisor: &Rc<Supervisor>) {
    let (supervisor, mut questions) = (Rc::clone(supervisor), quorate::console::questions_for_supervisor());
    tokio::task::spawn_local(async move {
        while let Some(question) = questions.recv().await {
            // The browser may have left.
            let _ = question.send(overview(&supervisor));
        }
    });
}

/// The cluster, as this machine sees it.
pub(crate) fn overview(supervisor: &Supervisor) -> String {
    let (view, own) = (supervisor.view(), supervisor.own.id);
    let mut problems = [view.problems(), view.problems_of_groups()].concat();
    let cross_slots = supervisor.proxy.borrow().report().cross_slots;
    if !cross_slots.is_empty() {
        let names = list(cross_slots.iter().map(|(name, count)| format!("{name} ({count})")));
        problems.push(format!(
            "The proxy of this machine has refused commands with `CROSSSLOT`: {names}. {CROSS_SLOT_ADVICE}"
        ));
    }
    let own_http = view.machine(own).map_or("", |machine| &machine.http);
    let (rows, layout) = (view.rows(), view.layout());
    let groups = layout.groups.iter().map(|(number, members)| {
        let mut row = group(&view, &rows, *number, members);
        let placement = view.sharding().unwrap_or(supervisor.own.settings.sharding).placement(*number);
        row["databases"] = placement.map(|it| list(it.whole_databases())).into();
        row
    });
    let verdict = view.verdict();
    let backups = layout.groups.keys().filter_map(|group| Some(view.leader(*group)?.report.backups));
    let indexes = layout.groups.keys().filter_map(|group| Some(view.leader(*group)?.report.search.clone()));
    let overview = json!({
        "id": own,
        "verdict": verdict.to_string(),
        "tone": verdict.condition.tone(),
        "backups": BackupAges::of_cluster(backups).to_string(),
        "problems": problems,
        "search": IndexReport::of_groups(indexes),
        "machines": Vec::from_iter(rows.iter().map(|row| machine(row, own_http))),
        "groups": Vec::from_iter(groups),
        "databases": of_cluster(layout.groups.keys().flat_map(|group| databases(&view, *group))),
    });
    overview.to_string()
}

fn databases(view: &View, group: u8) -> Vec<DatabaseFigures> {
    let mut reports = Vec::from_iter(view.servers(group).map(|(_, server)| &server.report));
    reports.sort_by_key(|report| Reverse(report.leads_in));
    of_group(reports.into_iter().flat_map(|report| report.databases.clone()))
}

fn machine(row: &MachineRow<'_>, own_http: &str) -> Value {
    let report = row.report.map(|report| {
        let servers = || report.servers.values().map(|server| &server.report);
        json!({
            "console": link(&report.http, own_http),
            "version": report.version,
            "zone": report.zone,
            "is_proxy_down": report.is_proxy_down,
            "memory_bytes": row.memory_bytes,
            "memory_bytes_max": report.room.bytes,
            // The directories of the groups may be on different disks.
            "disk_free_bytes": servers().filter_map(|server| server.disk_free_bytes).min(),
            "latency_p99_us": servers().filter_map(|server| server.latency_p99_us).max(),
        })
    });
    json!({
        "id": row.id,
        "name": row.name,
        "state": row.state,
        "groups": row.groups,
        "leads": row.leads,
        "report": report,
    })
}

fn group(view: &View, rows: &[MachineRow<'_>], number: u8, group: &Group) -> Value {
    let (leader, servers) = (view.leader(number), || view.servers(number).map(|(_, server)| &server.report));
    let members = rows.iter().filter_map(|row| {
        let member = group.members.get(&row.id).filter(|it| !matches!(it.vote, Vote::Joining { .. }))?;
        // Only a leader knows the health of the members.
        let answers = || row.report.is_some_and(|machine| machine.servers.contains_key(&number));
        let is_up = if leader.is_some() { member.health == Health::Up } else { answers() };
        Some(json!({ "id": row.id, "is_up": is_up }))
    });
    let leader = leader.map(|leader| {
        json!({
            "id": leader.machine.id,
            "memory_bytes": leader.report.memory_bytes,
            "memory_bytes_max": leader.report.memory_bytes_max,
            "archive_age_s": leader.report.archive_age_s,
        })
    });
    json!({
        "number": number,
        "state": view.condition_of(number).words(),
        "tone": view.condition_of(number).tone(),
        "leader": leader,
        "members": Vec::from_iter(members),
        "move": view.move_of(number),
        "commands_per_s": servers().map(|server| server.commands_per_s).sum::<u64>(),
        "latency_p99_us": servers().filter_map(|server| server.latency_p99_us).max(),
    })
}

/// The URL of another machine's console. `None` if the address would lead a browser to another place, as
/// when each machine listens on 127.0.0.1.
fn link(http: &str, own_http: &str) -> Option<String> {
    let (other, own) = (http.parse::<Address>().ok()?, own_http.parse::<Address>().ok()?);
    let scheme = if other.is_loopback() { "http" } else { "https" };
    (other != own && (own.is_loopback() || !other.is_loopback())).then(|| format!("{scheme}://{other}/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_leads_to_the_other_machine_or_is_left_out() {
        assert_eq!(link("host2:8080", "host1:8080").as_deref(), Some("https://host2:8080/"));
        assert_eq!(link("127.0.0.1:8081", "127.0.0.1:8080").as_deref(), Some("http://127.0.0.1:8081/"));
        assert_eq!(link("127.0.0.1:8080", "127.0.0.1:8080"), None);
        assert_eq!(link("127.0.0.1:8080", "host1:8080"), None);
        assert_eq!(link("", "host1:8080"), None);
    }
}
