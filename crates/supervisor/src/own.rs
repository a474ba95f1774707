//! The name, the node id and the addresses of this machine. All machines can have the same settings, so these
//! facts are derived from the host name.

use std::collections::BTreeSet;
use std::net::{IpAddr, ToSocketAddrs as _, UdpSocket};
use std::path::PathBuf;

use anyhow::{Context as _, bail};
use quorate::{Assignment, MachineSettings, ServeConfig};
use quorate_basis::address::Address;
use quorate_basis::groups::SUPERVISOR_PORT_DISTANCE;
use quorate_layout::GROUPS_MAX;
use quorate_layout::map::Map;

use crate::store::Store;

/// A node id that is derived from a name has six digits, so that two names rarely get the same id.
const DERIVED_IDS: std::ops::Range<u64> = 100_000..1_000_000;

/// This machine.
#[derive(Clone, Debug)]
pub struct Own {
    /// The node id of all its servers.
    pub id: u64,
    /// The host name by which the other machines reach it.
    pub name: String,
    /// Its settings.
    pub settings: MachineSettings,
}

impl Own {
    /// Finds out which machine this is. Changes no file.
    pub fn find(config: &ServeConfig) -> anyhow::Result<Self> {
        let settings = config.of_machine();
        if let Some(Assignment { id, name, .. }) = config.assignment.clone() {
            return Ok(Self { id, name, settings });
        }
        let name = settings.name.clone().map_or_else(|| find_name(&settings.machines), Ok)?;
        let store = Store::new(&settings, &name);
        let stored = || (1..=GROUPS_MAX).find_map(|group| Some(store.identity(group).ok()??.node.get()));
        let id = settings.id.or_else(stored).unwrap_or_else(|| derived_id(&name));
        Ok(Self { id, name, settings })
    }

    /// An assignment for the server of this group, or for the proxy if `group` is 0.
    pub fn assignment(&self, group: u8) -> Assignment {
        let groups_here = self.settings.groups;
        Assignment { group, id: self.id, name: self.name.clone(), groups_here, ..Assignment::default() }
    }

    /// The address at which this machine's supervisor listens.
    pub fn listen(&self) -> Address {
        supervisor_of(&self.settings.peer_listen)
    }

    /// The address of the supervisor on the machine with this name, if that machine has the same ports.
    pub fn supervisor_at(&self, host: &str) -> Address {
        supervisor_of(&Address { host: host.to_owned(), port: self.settings.peer_port })
    }

    /// The address at which clients reach this machine.
    pub fn client(&self) -> Address {
        self.reachable(self.settings.advertise.as_ref().unwrap_or(&self.settings.listen))
    }

    /// The address for other machines of a port that this machine listens on.
    pub(crate) fn reachable(&self, address: &Address) -> Address {
        let host = if address.is_unspecified() { &self.name } else { &address.host };
        Address { host: host.clone(), port: address.port }
    }

    /// The supervisors of the machines that the settings or this map name.
    pub fn supervisors(&self, map: &Map) -> BTreeSet<Address> {
        let MachineSettings { machines, peers, join, groups, .. } = &self.settings;
        let members = map.groups.iter().flat_map(|(group, members)| {
            members.members.values().filter_map(|place| machine_of(&place.peer, *group, *groups))
        });
        let machines = machines.iter().map(|host| self.supervisor_at(host));
        members
            .chain(peers.values().chain(join).cloned())
            .map(|peer| supervisor_of(&peer))
            .chain(machines)
            .collect()
    }

    /// The host names in the settings, and this machine's own, in lower case.
    pub fn hosts(&self) -> BTreeSet<String> {
        let MachineSettings { machines, peers, join, .. } = &self.settings;
        let hosts = machines.iter().chain(peers.values().chain(join).map(|peer| &peer.host));
        hosts.chain([&self.name]).map(|host| host.to_ascii_lowercase()).collect()
    }

    /// The data directory of the server of this group.
    pub fn data_of(&self, group: u8) -> PathBuf {
        Store::new(&self.settings, &self.name).directory(group)
    }

    /// The map that this machine has stored; empty if there is none, or if it cannot be read.
    pub fn stored_map(&self) -> Map {
        Store::new(&self.settings, &self.name).load().unwrap_or_default().map
    }
}

fn supervisor_of(peer: &Address) -> Address {
    Address { host: peer.host.clone(), port: peer.port.saturating_add(SUPERVISOR_PORT_DISTANCE) }
}

/// The address in the settings, for this address of one group's server.
fn machine_of(address: &str, group: u8, groups: u8) -> Option<Address> {
    address.parse::<Address>().ok()?.machine_of(if groups > 1 || group > 1 { group } else { 0 })
}

/// The address for other servers of one group's server, for this address in the settings. `groups` is the
/// number of groups with which the cluster was founded.
pub fn in_group(address: &Address, group: u8, groups: u8) -> Option<Address> {
    address.of_group(if groups > 1 || group > 1 { group } else { 0 }).ok()
}

/// The node id of a machine that has no `--id` and no data: the FNV-1a hash of its name. It does not depend
/// on `--machines`, so a machine that has lost its disk gets its old id again. The formula must never change.
fn derived_id(name: &str) -> u64 {
    let absorb =
        |hash: u64, byte: u8| (hash ^ u64::from(byte.to_ascii_lowercase())).wrapping_mul(0x100_0000_01b3);
    DERIVED_IDS.start
        + name.bytes().fold(0xcbf2_9ce4_8422_2325, absorb) % (DERIVED_IDS.end - DERIVED_IDS.start)
}

/// The name of this machine: its entry in `machines`, or else a name of the same form as those entries.
fn find_name(machines: &[String]) -> anyhow::Result<String> {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname");
    let host =
        host.context("the host name of this machine is unknown: set --machine-name")?.trim().to_owned();
    if let Some(entry) = machines.iter().find(|entry| entry.eq_ignore_ascii_case(&host)) {
        return Ok(entry.clone());
    }
    match &machines.iter().filter(|entry| is_here(entry)).collect::<Vec<_>>()[..] {
        [] => {}
        [entry] => return Ok((*entry).clone()),
        [first, second, ..] => bail!(
            "{first} and {second} of --machines are both addresses of this machine: say with --machine-name \
             which of them it is"
        ),
    }
    let Some(first) = machines.first() else { return Ok(host) };
    if let Ok(other) = first.parse::<IpAddr>() {
        // Connecting a UDP socket sends nothing. It only chooses the local address for that destination.
        let socket = UdpSocket::bind(if other.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" })?;
        let local = socket.connect((other, 1)).and_then(|()| socket.local_addr());
        return Ok(local
            .with_context(|| format!("no route to {first}: set --machine-name"))?
            .ip()
            .to_string());
    }
    let in_domain = first.split_once('.').map(|(_, domain)| format!("{host}.{domain}"));
    Ok(in_domain.filter(|name| is_here(name)).unwrap_or(host))
}

/// Whether this name stands for an address of this machine.
fn is_here(name: &str) -> bool {
    (name, 0).to_socket_addrs().into_iter().flatten().any(|address| UdpSocket::bind(address).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_id_of_a_name_never_changes() {
        assert_eq!(["host1", "HOST1", "10.0.0.7"].map(derived_id), [663_066, 663_066, 365_371]);
    }

    #[test]
    fn a_machine_finds_its_own_entry() {
        let names =
            |names: &[&str]| find_name(&names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>());
        assert_eq!(names(&["127.0.0.9"]).unwrap(), "127.0.0.9");
        assert!(names(&["127.0.0.9", "127.0.0.8"]).unwrap_err().to_string().contains("--machine-name"));
    }
}
