//! Finds one server of each group of a source that is a sharded Quorate cluster.

use std::collections::BTreeSet;

use anyhow::{Context as _, bail};
use quorate_basis::address::Address;
use quorate_keyspace::GroupReply;
use quorate_layout::map::{GroupMap, Map};
use quorate_resp::Frame;

use super::at_once::at_once;
use super::server::{Questions, Source};
use super::share::Share;
use super::topology::{ANSWER_MAX, Topology};
use crate::server_connection::ServerConnection;

/// Sends a command that needs no login, so that no password goes to an address that was only guessed.
fn ask(given: &Source, address: &Address, command: &[&str]) -> Option<Frame> {
    let wait = given.timeout.min(ANSWER_MAX);
    ServerConnection::open_to(address, None, given.tls.as_ref(), wait).ok()?.call(command, wait).ok()
}

fn map_of(given: &Source, address: &Address) -> Map {
    let answer = ask(given, address, &["GROUP", "MAP"]);
    answer.and_then(|answer| Map::parse(answer.as_text()?)).unwrap_or_default()
}

/// `None` if the source is a server of the only group.
pub(crate) fn find(given: &Source, questions: &mut Questions) -> anyhow::Result<Option<Topology>> {
    let identity = questions.try_all(&[vec!["GROUP"]])?.first().and_then(GroupReply::parse);
    let sharded = identity.filter(|it| it.group == 0 || it.sharding.groups() > 1);
    let Some((group, groups)) = sharded.map(|it| (it.group, it.sharding.groups())) else {
        return Ok(None);
    };
    let mut map = map_of(given, &given.address);
    let machine = if group == 0 { Some(given.address.clone()) } else { given.address.machine_of(group) };
    // A server knows only its own group. The proxy of its machine knows all groups.
    if let Some(machine) = machine.as_ref().filter(|_| group != 0) {
        let all = map_of(given, machine);
        if all.cluster_of(group) == map.cluster_of(group) {
            map.merge(&all);
        }
    }
    // Only some groups know of a split. A proxy knows of all.
    let of_proxy = machine.as_ref().and_then(|machine| GroupReply::parse(&ask(given, machine, &["GROUP"])?));
    let of_proxy =
        of_proxy.filter(|it| it.group == 0 && map.groups.len() > 1).map_or(0, |it| it.sharding.groups());
    let groups = map.count_groups(groups.max(of_proxy));
    let clients = |group| map.groups.get(&group).into_iter().flat_map(GroupMap::clients);
    let clients = |group| clients(group).filter_map(|client| client.parse::<Address>().ok());
    let mut machines: BTreeSet<Address> = machine.into_iter().collect();
    machines.extend((1..=groups).flat_map(|group| clients(group).filter_map(move |it| it.machine_of(group))));
    let numbers: Vec<u8> = (1..=groups).collect();
    let found = at_once(&numbers, |group| {
        let guessed = machines.iter().filter_map(|machine| machine.of_group(*group).ok());
        let candidates: BTreeSet<Address> = clients(*group).chain(guessed).collect();
        servers_of(given, (*group, groups), &Vec::from_iter(candidates), &map)
    });
    let mut topology = Topology { is_quorate: true, ..Topology::default() };
    for (group, servers) in numbers.into_iter().zip(found) {
        let Some((address, identity)) = servers.iter().max_by_key(|(_, identity)| identity.leads) else {
            topology.silent_groups.push(group);
            continue;
        };
        let placement = identity
            .sharding
            .grown_to(groups)
            .and_then(|it| it.placement(group))
            .with_context(|| format!("{given} has {groups} groups"))?;
        topology.servers.push(Source { share: Share::Group(placement), ..given.at(address) });
        topology.ids.push(String::from_utf8_lossy(&identity.cluster).into_owned());
        topology.addresses.extend(servers.into_iter().map(|(address, _)| address));
    }
    if topology.servers.is_empty() {
        bail!("no server of any group of the source {given} answers");
    }
    Ok(Some(topology))
}

/// The candidates that answer as servers of this group.
fn servers_of(
    given: &Source,
    (group, groups): (u8, u8),
    candidates: &[Address],
    map: &Map,
) -> Vec<(Address, GroupReply)> {
    let identities = at_once(candidates, |address| GroupReply::parse(&ask(given, address, &["GROUP"])?));
    let is_member = |it: &GroupReply| {
        let is_known = map.cluster_of(group).is_none_or(|cluster| *cluster == it.cluster);
        it.group == group && it.sharding.groups() <= groups && !it.cluster.is_empty() && is_known
    };
    let both = candidates.iter().cloned().zip(identities);
    both.filter_map(|(address, identity)| Some((address, identity.filter(is_member)?))).collect()
}
