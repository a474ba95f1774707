//! Tests the ports and disks of the machines that will hold data, before a command changes anything.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_basis::address::Address;
use quorate_basis::clock::now_ms;
use quorate_basis::wording::{Bytes, list, utc};
use quorate_supervisor::own::in_group;
use quorate_supervisor::protocol::{Inspection, MachineReport, Reply, Request};
use quorate_supervisor::view::View;

use super::cluster::{Cluster, Setback};
use super::patience::Patience;
use crate::cli::{Failed, complain};

/// How long a test may keep failing. A server that is just restarting closes its port for a moment.
const RETRIES_LAST: Duration = Duration::from_secs(3);
/// How far the clocks may differ in a restore. They order the restores that know nothing of each other.
const CLOCKS_DIFFER_MS_MAX: u64 = 60_000;

/// The machines of one group after a command.
#[derive(Default)]
pub(super) struct Holders {
    /// The machines that get the group's data.
    pub(super) new: BTreeSet<u64>,
    /// The machines that have the data already, and with which the new machines must be able to talk.
    pub(super) present: BTreeSet<u64>,
    /// The command judges the room on the disks itself, so a full disk is no fault of the test.
    pub(super) may_be_full: bool,
}

/// What each machine that gets data has found, by its node id.
pub(super) type Inspections = BTreeMap<u64, Inspection>;

/// Fails with all that is missing, if a machine cannot write its disk or use its ports.
pub(super) async fn inspect(
    cluster: &mut Cluster,
    groups: &BTreeMap<u8, Holders>,
) -> Result<Inspections, Failed> {
    let mut patience = Patience::new(RETRIES_LAST);
    loop {
        let view = cluster.look().await?;
        let mut faults = Faults::default();
        let inspections = test(cluster, &view, groups, &mut faults).await;
        if faults.severe.is_empty() {
            faults.mild.iter().for_each(|fault| complain(&format!("warning: {fault}")));
            return Ok(inspections);
        }
        if patience.wait("a test has failed").await.is_err() {
            // The operator should open all ports at once.
            return Err(refusal(faults.severe.into_iter().chain(faults.mild)));
        }
    }
}

/// Like [`inspect`], but also fails if a machine's clock differs from that of this machine.
pub(super) async fn inspect_with_clocks(
    cluster: &mut Cluster,
    view: &View,
    groups: &BTreeMap<u8, Holders>,
) -> Result<Inspections, Failed> {
    let earliest_ms = now_ms().saturating_sub(CLOCKS_DIFFER_MS_MAX);
    let inspections = inspect(cluster, groups).await?;
    let allowed = earliest_ms..=now_ms() + CLOCKS_DIFFER_MS_MAX;
    let wrong = inspections.iter().filter(|(_, it)| !allowed.contains(&it.now_ms)).map(|(id, it)| {
        let (host, there, here) = (view.name(*id), utc(it.now_ms), utc(now_ms()));
        format!("{host}: its clock shows {there}, and that of this machine {here}. Correct the clocks")
    });
    let wrong: Vec<String> = wrong.collect();
    if wrong.is_empty() { Ok(inspections) } else { Err(refusal(wrong)) }
}

/// The error for all that keeps a command from finishing.
pub(super) fn refusal(faults: impl IntoIterator<Item = String>) -> Failed {
    let lines: Vec<String> = faults.into_iter().collect();
    Failed::not_executed(format!("nothing was changed, because this is missing:\n  {}", lines.join("\n  ")))
}

/// Describes a machine that cannot belong to a cluster with several groups.
pub(super) fn lacking_proxy(machine: &MachineReport) -> Option<String> {
    (!machine.is_sharded).then(|| format!("{}: it runs no proxy. Write sharded = true into its settings, and restart it while the cluster is healthy", machine.name))
}

/// Describes a disk that has less than `needed` bytes for new data.
pub(super) fn lacking_disk(view: &View, id: u64, inspection: &Inspection, needed: u64) -> Option<String> {
    let spare = inspection.spare_bytes.filter(|spare| *spare < needed.max(1))?;
    let set_aside = view.machine(id).and_then(|machine| machine.set_aside.as_ref());
    let files = set_aside.map(|directory| format!(", such as those in {directory}")).unwrap_or_default();
    Some(format!(
        "{}: its disk has {} free beyond --disk-reserve, and the data needs {}. Use a larger disk, or delete \
         files{files}",
        view.name(id),
        Bytes(spare),
        Bytes(needed)
    ))
}

#[derive(Default)]
struct Faults {
    /// A group could not work.
    severe: BTreeSet<String>,
    /// The groups work, but a proxy cannot use every server. That is normal behind NAT.
    mild: BTreeSet<String>,
}

async fn test(
    cluster: &mut Cluster,
    view: &View,
    groups: &BTreeMap<u8, Holders>,
    faults: &mut Faults,
) -> Inspections {
    let new: BTreeSet<u64> = groups.values().flat_map(|it| &it.new).copied().collect();
    let mut inspections = Inspections::new();
    for id in new.iter().copied() {
        let own = groups.iter().filter(|(_, holders)| holders.new.contains(&id)).map(|(group, _)| *group);
        match cluster.request(view, id, &Request::Inspect(own.collect())).await {
            Ok(Reply::Inspection(inspection)) => {
                faults.severe.extend(inspection.faults.iter().map(|it| format!("{}: {it}", view.name(id))));
                if inspection.is_full && !groups.values().all(|holders| holders.may_be_full) {
                    faults.severe.insert(format!("{}: its disk is full. Delete files there", view.name(id)));
                }
                inspections.insert(id, *inspection);
            }
            Ok(_) => {}
            Err(Setback::NotYet(why) | Setback::Refused(why)) => drop(faults.severe.insert(why)),
        }
    }
    let present = groups.values().flat_map(|it| &it.present).copied();
    for from in present.chain(new).collect::<BTreeSet<u64>>() {
        let ports = ports_for(view, groups, &inspections, from);
        let request = Request::Reach(ports.keys().cloned().collect());
        let Ok(Reply::Unreached(unreached)) = cluster.request(view, from, &request).await else { continue };
        // One line for each pair of machines and each cause, however many groups they share.
        let mut causes: BTreeMap<_, Vec<&String>> = BTreeMap::new();
        for (address, why) in &unreached {
            ports
                .get(address)
                .into_iter()
                .for_each(|port| causes.entry((port, why)).or_default().push(address));
        }
        for (((_, is_for_servers), why), addresses) in causes {
            let (kind, found) =
                if *is_for_servers { ("servers", &mut faults.severe) } else { ("clients", &mut faults.mild) };
            found.insert(format!(
                "{} does not reach {} ({why}). Open the ports for {kind} between the machines",
                view.name(from),
                list(addresses)
            ));
        }
    }
    inspections
}

/// The addresses that the machine `from` must reach, each with its machine, and whether it is a port for
/// servers.
fn ports_for(
    view: &View,
    groups: &BTreeMap<u8, Holders>,
    inspections: &Inspections,
    from: u64,
) -> BTreeMap<String, (u64, bool)> {
    let mut ports = BTreeMap::new();
    for (group, Holders { new, present, .. }) in groups {
        let is_listening = |id: &&u64| inspections.get(id).is_some_and(|it| it.listening.contains(group));
        let others =
            new.iter().filter(is_listening).filter(|_| new.contains(&from) || present.contains(&from));
        let others = others.chain(present.iter().filter(|_| new.contains(&from))).filter(|id| **id != from);
        for machine in others.filter_map(|id| view.machine(*id)) {
            // Without sharding, there is no proxy on the machines.
            let client = machine.client.parse::<Address>().ok().filter(|_| machine.is_sharded);
            let peer = machine.peer.parse().ok().and_then(|it| in_group(&it, *group, view.founding));
            for (address, is_for_servers) in
                [(peer, true), (client.and_then(|it| it.of_group(*group).ok()), false)]
            {
                ports.extend(address.map(|address| (address.to_string(), (machine.id, is_for_servers))));
            }
        }
    }
    ports
}
