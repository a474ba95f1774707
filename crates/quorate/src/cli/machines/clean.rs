//! `quorate machines clean`: deletes the data that no group uses.

use quorate_supervisor::protocol::Request;

use super::MachinesArgs;
use super::cluster::Cluster;
use super::patience::Patience;
use crate::cli::{Failed, print};

pub(super) async fn clean(cluster: &mut Cluster, args: &MachinesArgs) -> Result<(), Failed> {
    let view = cluster.look_at_some().await?;
    let layout = view.layout();
    let weak = layout.groups.iter().find(|(_, group)| group.index.is_none() || !group.has_all_copies());
    // Giving up an unfinished restore must leave the data with which an earlier restore can be undone.
    let is_giving_up = view.machines.iter().any(|machine| machine.unfinished_restore.is_some());
    let mut ids = Vec::new();
    for machine in &view.machines {
        let (host, set_aside) = (&machine.name, machine.set_aside.as_ref().filter(|_| !is_giving_up));
        match (&machine.unfinished_restore, set_aside, weak) {
            (None, None, _) => continue,
            (Some(_), _, _) => print(format!("{host} deletes the files of an unfinished restore\n"))?,
            (None, Some(_), Some((group, _))) => {
                return Err(Failed::not_executed(format!(
                    "group {group} lacks a copy, so the data that was set aside may still be needed. Repair the \
                     cluster first: see `quorate status`"
                )));
            }
            (None, Some(directory), None) => print(format!("{host} deletes the data in {directory}\n"))?,
        }
        ids.push(machine.id);
    }
    if ids.is_empty() {
        return Ok(print("done: nothing to delete\n")?);
    }
    if !is_giving_up && !view.map.successions.is_empty() {
        print("Afterwards, no restore can be undone.\n")?;
    }
    args.confirm()?;
    cluster.tell(&ids, &Request::Clean(!is_giving_up), &mut Patience::new(args.timeout)).await?;
    Ok(print("done: the files are deleted\n")?)
}
