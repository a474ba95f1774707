//! Proxies that follow group 1. The address of a machine is its node id. A stranger listens at the address of
//! every machine that does not hold the group, and a recovered copy of the group announces itself too.

use quorate_layout::addresses::Addresses;
use quorate_layout::map::{GroupMap, Map};

use super::cluster::Cluster;
use super::world::World;

const GROUP: u8 = 1;
/// The only address at which the proxy behind NAT reaches a server. It leads to machine 1.
const FORWARDED: &str = "forwarded";

pub(super) struct Proxy {
    is_behind_nat: bool,
    addresses: Addresses,
    map: Map,
}

impl Proxy {
    pub(super) fn new(is_behind_nat: bool, cluster: &Cluster) -> Self {
        let given = if is_behind_nat { FORWARDED } else { "1" };
        let map = Map { groups: [(GROUP, cluster.map())].into(), ..Map::default() };
        Self { is_behind_nat, addresses: Addresses::new(vec![given.into()]), map }
    }
}

impl World {
    /// One proxy hears a map, and then connects to each address that it uses.
    pub(super) fn use_proxy(&mut self) -> Result<(), String> {
        let (cluster, from) = (&self.clusters[&GROUP], self.prng.between(1, self.machines.len() as u64));
        let recovered = GroupMap { cluster: "recovered".to_owned(), index: u64::MAX, ..cluster.map() };
        let proxy = &mut self.proxies[self.prng.below(2) as usize];
        match self.prng.chance(0.1) {
            true => proxy.map.merge_group(GROUP, &recovered),
            false => proxy.map.merge(&self.machines[&from].map),
        }
        if proxy.map.cluster_of(GROUP) != Some(&cluster.id) {
            return Err(
                "a proxy writes to the recovered copy of a group, while others write to the group".to_owned()
            );
        }
        proxy.addresses.learn(proxy.map.groups[&GROUP].clients());
        let mut reaches_first = false;
        for at in proxy.addresses.in_use() {
            let id = match (&**proxy.addresses.get(at), proxy.is_behind_nat) {
                (FORWARDED, _) => 1,
                (_, true) => continue,
                (address, false) => address.parse().expect("a node id"),
            };
            reaches_first |= id == 1;
            let is_stranger = at > 0 && !self.machines[&id].directories.contains_key(&GROUP);
            if is_stranger && !proxy.addresses.needs_proof(at) {
                return Err(format!(
                    "a proxy sends its password to the stranger at the address of machine {id}"
                ));
            }
        }
        match proxy.is_behind_nat && !reaches_first && cluster.members.contains_key(&1) {
            true => {
                Err("the proxy behind NAT no longer uses the only address that works from there".to_owned())
            }
            false => Ok(()),
        }
    }
}
