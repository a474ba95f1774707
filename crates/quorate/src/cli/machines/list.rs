//! `quorate machines list`, and the same diagnosis for `quorate status`.

use std::path::Path;

use quorate_basis::wording::list as joined;
use quorate_supervisor::diagnosis::Diagnosis;
use quorate_supervisor::view::MachineRow;
use serde_json::json;
use tokio::runtime::LocalRuntime;

use super::cluster::Cluster;
use crate::cli::status::overview::{memory, with_headings};
use crate::cli::{Failed, print};

/// Asks the supervisors of the cluster with these settings. `None` if none answers, or if this user may not
/// read the cluster key.
pub(in crate::cli) fn diagnose(settings: &Path) -> Option<Diagnosis> {
    let runtime = LocalRuntime::new().ok()?;
    let view = runtime.block_on(async { Cluster::new(settings).ok()?.look_at_some().await.ok() });
    // This shutdown does not wait for a DNS lookup in progress.
    runtime.shutdown_background();
    view.as_ref().map(Diagnosis::of)
}

pub(super) async fn list(cluster: &mut Cluster, is_json: bool) -> Result<(), Failed> {
    let view = cluster.look_at_some().await?;
    let (rows, mut notes) = (view.rows(), [view.problems(), view.problems_of_groups()].concat());
    notes.extend(
        (1..=view.groups).filter_map(|group| Some(format!("Group {group}: {}", view.move_of(group)?))),
    );
    notes.extend(view.machines.iter().filter_map(|machine| {
        let directory = machine.set_aside.as_ref()?;
        Some(format!(
            "{} has set data aside in {directory}: `quorate machines clean` deletes it",
            machine.name
        ))
    }));
    if is_json {
        let object = |row: &MachineRow<'_>| {
            let MachineRow { id, name, state, groups, leads, memory_bytes, report } = row;
            json!({
                "name": name, "id": id, "state": state, "groups": groups, "leads": leads, "memory_bytes": memory_bytes,
                "memory_bytes_max": report.map(|it| it.room.bytes), "version": report.map(|it| &it.version),
                "zone": report.map(|it| &it.zone).filter(|zone| !zone.is_empty()),
            })
        };
        let machines: Vec<_> = rows.iter().map(object).collect();
        return Ok(print(format!(
            "{}\n",
            json!({ "verdict": view.verdict().to_string(), "machines": machines, "notes": notes })
        ))?);
    }
    let cells = |row: &MachineRow<'_>| {
        let (room, version) = row.report.map(|it| (it.room.bytes, it.version.clone())).unwrap_or_default();
        let (groups, leads) = (joined(&row.groups), joined(&row.leads));
        vec![
            row.name.clone(),
            row.id.to_string(),
            row.state.to_owned(),
            groups,
            leads,
            memory(row.memory_bytes, room),
            version,
            row.report.map(|it| it.zone.clone()).unwrap_or_default(),
        ]
    };
    let headings = ["MACHINE", "ID", "STATE", "GROUPS", "LEADS", "MEMORY", "VERSION", "ZONE"];
    let columns = headings.len() - usize::from(view.machines.iter().all(|machine| machine.zone.is_empty()));
    let table = with_headings(&headings[..columns], rows.iter().map(|row| cells(row)[..columns].to_vec()));
    let notes: String = notes.into_iter().map(|note| note + "\n").collect();
    Ok(print(format!("{}\n{table}{notes}", view.verdict()))?)
}
