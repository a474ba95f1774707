//! Makes other clusters the groups, without leaving two clusters that accept writes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_basis::address::Address;
use quorate_basis::wording::list;
use quorate_layout::map::GroupMap;
use quorate_layout::splits::takeover::await_dropped;
use quorate_layout::succession::Succession;
use quorate_supervisor::own::in_group;
use quorate_supervisor::protocol::Connection;
use quorate_supervisor::view::View;
use tokio::task::JoinSet;

use super::super::MachinesArgs;
use super::super::cluster::Cluster;
use super::super::founding::wait_until_serving;
use super::super::patience::Patience;
use super::super::split::repairs::check_restore;
use crate::cli::{Failed, print};

/// One record for each group that a command replaces.
pub(super) type Successions = BTreeMap<u8, Succession>;

/// The record that makes `successor` this group. `holders` are the machines that get its data.
pub(in super::super) fn plan_succession(
    cluster: &Cluster,
    view: &View,
    (group, successor): (u8, Option<GroupMap>),
    holders: impl Iterator<Item = u64>,
    time_ms: u64,
) -> Succession {
    let mut planned = view.map.plan_succession(group, successor, time_ms);
    planned.hosts = cluster.own.hosts();
    planned.hosts.extend(holders.map(|id| view.name(id).to_ascii_lowercase()));
    planned.hosts.extend(planned.predecessors.iter().flat_map(GroupMap::hosts).collect::<Vec<_>>());
    planned.silent.clone_from(&planned.hosts);
    for machine in &view.machines {
        let names = [machine.name.to_ascii_lowercase(), cluster.host_of(machine.id).to_ascii_lowercase()];
        planned.silent.retain(|host| !names.contains(host));
        // A machine of this cluster may follow a rival, which must stop too.
        if let Some(members) = machine.map.groups.get(&group).filter(|_| planned.hosts.contains(&names[0]))
            && !view.map.retired.contains_key(&members.cluster)
        {
            planned.add_predecessor(members);
        }
    }
    planned
}

/// The records that end all further groups, because the data is from before their splits.
pub(in super::super) fn drop_groups_above(
    count: u8,
    cluster: &Cluster,
    view: &View,
    time_ms: u64,
) -> Successions {
    // An unfinished restore may have left such a group without a cluster.
    let earlier = view
        .map
        .successions
        .iter()
        .filter(|(_, it)| it.awaits_data() || !it.may_start)
        .map(|(group, _)| group);
    let dropped = |group: u8| {
        (
            group,
            Succession {
                is_dropped: true,
                ..plan_succession(cluster, view, (group, None), std::iter::empty(), time_ms)
            },
        )
    };
    view.map.groups.keys().chain(earlier).copied().filter(|group| *group > count).map(dropped).collect()
}

/// The last steps of a restore, or of its undoing.
pub(super) struct Switch<'a> {
    pub(super) args: &'a MachinesArgs,
    /// The operator says that the old machines which do not answer are switched off.
    pub(super) are_off: bool,
    /// The command line that continues this command.
    pub(super) command: String,
}

impl Switch<'_> {
    /// Fails if replaced servers that this command cannot stop could still serve. Returns the machines that
    /// the operator has declared switched off, which then count as stopped.
    pub(super) async fn check_silent(
        &self,
        cluster: &Cluster,
        view: &View,
        successions: &mut Successions,
    ) -> Result<BTreeSet<u64>, Failed> {
        let (mut hosts, mut declared, mut servers) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
        view.known_splits().for_each(|split| split.await_founders(&view.map, successions));
        // Without the founders, not even the machines of such a child are known.
        let is_lost = |group: &u8| {
            // Only a restore that includes group 1 can end further groups.
            (successions.contains_key(group) || successions.contains_key(&1))
                && view.map.has_lost_track_of(*group, view.founding)
                && view.known_splits().all(|split| split.child != *group || split.founders.is_empty())
        };
        hosts.extend((1..=view.groups).filter(is_lost).map(|group| format!("the machines of group {group}")));
        for (group, succession) in &*successions {
            let has_data = |id: u64, cluster: &str| {
                view.servers(*group)
                    .any(|(it, server)| it.id == id && server.report.cluster.as_deref() == Some(cluster))
            };
            let awaited = succession.doubtful(&answering(view), has_data);
            hosts.extend(awaited.iter().map(|id| view.name_in(succession, *id)));
            let members = succession.predecessors.iter().flat_map(|predecessor| &predecessor.members);
            let peers = members.filter(|(id, _)| awaited.contains(id)).map(|(_, place)| place.peer.parse());
            servers.extend(peers.filter_map(Result::<Address, _>::ok));
            let server = |host: &String| {
                in_group(
                    &Address { host: host.clone(), port: cluster.own.settings.peer_port },
                    *group,
                    view.founding,
                )
            };
            let founders = succession.witnesses.intersection(&awaited).filter_map(|id| view.host_of(*id));
            servers.extend(founders.filter_map(|host| server(&host)));
            declared.extend(awaited);
            // If no machine knows the group, then any machine of the settings may hold it, or lead to it.
            let is_new = *group > view.groups && view.map.groups.len() == usize::from(view.groups);
            if succession.predecessors.is_empty() && !view.map.successions.contains_key(group) && !is_new {
                servers.extend(succession.silent.iter().filter_map(server));
                hosts.extend(succession.silent.iter().cloned());
            }
        }
        if hosts.is_empty() {
            return Ok(declared);
        }
        let running = running_hosts(cluster, servers).await;
        if !running.is_empty() {
            return Err(Failed::not_executed(format!(
                "nothing was changed. The supervisors of {} do not answer, but servers still run there, and would \
                 keep accepting writes beside the restored cluster. Restart or stop the service quorate there",
                list(running)
            )));
        }
        if !self.are_off {
            return Err(Failed::not_executed(format!(
                "nothing was changed. No answer from {}, where the old cluster could still have a majority, and \
                 accept writes beside the restored cluster. Start the service there. Or make sure that those \
                 machines are switched off, and add --old-machines-are-off",
                list(hosts)
            )));
        }
        successions.values_mut().for_each(|succession| succession.stopped.extend(&declared));
        Ok(declared)
    }

    /// Repeats the tests just before the decision, because sending a backup can take hours.
    pub(super) fn check_again(
        &self,
        before: &View,
        view: &View,
        successions: &mut Successions,
        declared: &BTreeSet<u64>,
    ) -> Result<(), String> {
        check_restore(view, &successions.keys().copied().collect())?;
        view.known_splits().for_each(|split| split.await_founders(&view.map, successions));
        if view.groups != before.groups {
            return Err("another command has changed the number of groups meanwhile".to_owned());
        }
        let answering = answering(view);
        await_dropped(successions, &answering);
        for (group, succession) in successions {
            let [was, is] = [before, view].map(|view| view.map.successions.get(group).map(Succession::rank));
            if was < is || before.map.cluster_of(*group) != view.map.cluster_of(*group) {
                return Err(format!("another command has replaced group {group} meanwhile"));
            }
            // A machine that has returned meanwhile says by itself when it has stopped.
            succession.stopped.extend(declared.difference(&answering).filter(|_| self.are_off));
            let own =
                view.machines.iter().filter(|it| succession.hosts.contains(&it.name.to_ascii_lowercase()));
            let own: Vec<u64> = own.map(|machine| machine.id).collect();
            succession.call_witnesses(own.into_iter());
            let mut members = succession.successor.iter().flat_map(|successor| successor.members.keys());
            let awaited = succession.awaited(&answering);
            let lost = members.find(|id| !succession.is_undo && !answering.contains(id));
            if let Some(id) = awaited.first().or(lost) {
                return Err(format!("{} no longer answers", view.name_in(succession, *id)));
            }
        }
        Ok(())
    }

    /// Continues records that wait for replaced servers.
    pub(super) async fn resume(
        &self,
        cluster: &Cluster,
        view: &View,
        mut unfinished: Successions,
    ) -> Result<Successions, Failed> {
        print(
            "An earlier run has sent all data, and waits for the replaced servers to stop. This run continues it.\n",
        )?;
        self.check_silent(cluster, view, &mut unfinished).await?;
        Ok(unfinished)
    }

    /// Passes the records to the machines, and waits until the old clusters can no longer serve.
    pub(super) async fn decide(
        &self,
        cluster: &mut Cluster,
        successions: &Successions,
        patience: &mut Patience,
    ) -> Result<(), Failed> {
        for (group, succession) in successions {
            let mut succession = succession.clone();
            succession.note_stopped([]);
            cluster.map.succeed(*group, succession);
        }
        patience.progress();
        loop {
            let view = cluster.look().await?;
            let mut waiting = None;
            for (group, own) in successions {
                match view.map.successions.get(group) {
                    Some(known) if known.rank() > own.rank() => {
                        let command = &known.command;
                        return Err(Failed::unknown(format!(
                            "a later command has replaced group {group}, so this one has no effect there: `{command}`"
                        )));
                    }
                    Some(known) if known.rank() == own.rank() && known.may_start => {}
                    Some(known) if known.rank() == own.rank() => {
                        let awaited = known.awaited(&BTreeSet::new());
                        waiting = Some(list(awaited.iter().map(|id| view.name_in(known, *id))));
                    }
                    Some(_) | None => waiting = Some("any machine".to_owned()),
                }
            }
            let Some(hosts) = waiting else { return Ok(()) };
            patience.wait(&format!("the replaced servers have not stopped on {hosts}")).await?;
        }
    }

    /// Decides, and waits until the groups serve. `loading` is the time that their servers may need to start.
    pub(super) async fn finish(
        &self,
        cluster: &mut Cluster,
        successions: Successions,
        absent: &BTreeSet<(u8, u64)>,
        loading: Duration,
    ) -> Result<(), Failed> {
        const ADVICE: &str = "The machines finish by themselves, so do not begin again. `quorate status` shows what they wait for";
        let mut patience = Patience::new(self.args.timeout);
        patience.advise(ADVICE.to_owned());
        self.decide(cluster, &successions, &mut patience).await?;
        let groups: Vec<u8> =
            successions.iter().filter(|(_, it)| !it.is_dropped).map(|(group, _)| *group).collect();
        groups.iter().try_for_each(|group| print(format!("group {group} is restored\n")))?;
        patience.allow(loading);
        wait_until_serving(cluster, &groups, absent, &mut patience).await
    }
}

/// A line of the plan for each group that ends.
pub(super) fn describe_dropped(successions: &Successions) -> String {
    let dropped = successions.iter().filter(|(_, it)| it.is_dropped);
    Vec::from_iter(
        dropped.map(|(group, _)| format!("group {group} ends, because the data is from before its split\n")),
    )
    .concat()
}

/// A line of the plan about the old members that do not answer; empty if all of them answer.
pub(super) fn describe_silent(view: &View, successions: &Successions, declared: &BTreeSet<u64>) -> String {
    let mut silent = BTreeSet::new();
    for succession in successions.values() {
        let members = succession.predecessors.iter().flat_map(|predecessor| predecessor.members.keys());
        silent.extend(
            members.filter(|id| view.machine(**id).is_none()).map(|id| view.name_in(succession, *id)),
        );
    }
    let reason =
        if declared.is_empty() { "That is no majority" } else { "You have declared them switched off" };
    match silent.is_empty() {
        true => String::new(),
        false => format!(
            "These old machines do not answer: {}. {reason}. When they return, they set their data aside.\n",
            list(silent)
        ),
    }
}

fn answering(view: &View) -> BTreeSet<u64> {
    view.machines.iter().map(|machine| machine.id).collect()
}

/// The hosts of those servers that prove with the cluster key that they run.
async fn running_hosts(cluster: &Cluster, servers: BTreeSet<Address>) -> BTreeSet<String> {
    let mut tries = JoinSet::new();
    for address in servers {
        let tls = cluster.tls.clone();
        tries.spawn_local(async move { Connection::open(tls, &address).await.ok().map(|_| address.host) });
    }
    tries.join_all().await.into_iter().flatten().collect()
}
