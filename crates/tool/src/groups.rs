//! Runs a tool on the groups of a sharded cluster.

mod coverage;
pub mod expected;

use std::time::Duration;

use anyhow::anyhow;
use clap::builder::RangedI64ValueParser;
use quorate_basis::address::Address;
use quorate_keyspace::slots::GROUPS_MAX;
use quorate_keyspace::{GroupReply, Placement};
use quorate_layout::map::Map;

use crate::discovery::{OTHERS_WAIT, ask_all};
use crate::{Access, Failed, STATUS_WAIT_MAX, ServerConnection, Target};
pub use coverage::Coverage;

/// The parser of `--group` and `--groups`.
pub fn parser() -> RangedI64ValueParser<u8> {
    clap::value_parser!(u8).range(1..=i64::from(GROUPS_MAX))
}

impl Access {
    /// Derives the addresses of one group from the addresses of the machines, by adding the group's port
    /// offset. After this call, a connection to one of the resulting addresses fails if its server belongs to
    /// another group.
    pub fn of_group(&self, group: u8) -> anyhow::Result<Self> {
        let servers = self.servers.iter().map(|machine| machine.of_group(group).map_err(|why| anyhow!(why)));
        let servers: Vec<_> = servers.collect::<anyhow::Result<_>>()?;
        expected::note(&servers, group, self.groups);
        Ok(Self { servers, group: Some(group), ..self.clone() })
    }
}

impl Target {
    /// The number of groups that the command concerns. The proxy of a sharded cluster reports that number,
    /// which splits can have raised above `--groups`.
    pub fn count_groups(&self) -> u8 {
        if self.access.group.is_some() {
            return 1;
        }
        let of_proxies = ask_groups(&Vec::from_iter(self.access.known_machines()), self.timeout)
            .into_iter()
            .filter(GroupReply::is_proxy);
        of_proxies.map(|reply| reply.sharding.groups()).fold(self.access.groups.unwrap_or(1), u8::max)
    }

    /// A target for each of `count` groups, with the addresses at which that group is now. Without sharding,
    /// that is this target itself.
    fn each_of(&self, count: u8) -> anyhow::Result<Vec<Self>> {
        if count == 1 {
            return Ok(vec![self.located()]);
        }
        self.each_in(&self.access.ask_map(), count)
    }

    /// A target for each of the `count` groups of a sharded cluster with this map.
    pub fn each_in(&self, map: &Map, count: u8) -> anyhow::Result<Vec<Self>> {
        let all = Access { groups: Some(count), ..self.access.clone() };
        let target = |group| Ok(Self { access: all.of_group(group)?.located_by(map), timeout: self.timeout });
        (1..=count).map(target).collect()
    }

    /// With `--group`: this target, with the addresses at which that group is now.
    pub fn located(&self) -> Self {
        Self { access: self.access.located(), timeout: self.timeout }
    }

    /// The groups at the given addresses, without the rule of [`Self::coverage`]. This is for tools that
    /// concern the servers themselves, and not their data.
    pub fn named_groups(&self) -> anyhow::Result<Vec<Self>> {
        Ok(self.groups_behind_addresses()?.targets)
    }

    fn groups_behind_addresses(&self) -> anyhow::Result<Coverage> {
        let mut count = self.count_groups();
        loop {
            let targets = self.each_of(count)?;
            let servers = Vec::from_iter(targets.iter().flat_map(|it| it.access.servers.clone()));
            let placement = ask_placement(&servers, self.timeout);
            if count == 1 && (self.access.group.is_some() || servers == self.access.servers) {
                return Ok(Coverage { targets, placement });
            }
            // A proxy may be unreachable, or may not know of the latest split yet.
            match placement.filter(|it| it.sharding().founding_groups() <= count) {
                Some(placement) if placement.groups() > count => count = placement.groups(),
                found => {
                    let placement = found.and_then(|it| it.sharding().grown_to(count)?.placement(1));
                    return Ok(Coverage { targets, placement });
                }
            }
        }
    }
}

/// What these servers or proxies say about themselves, as far as they answer soon.
pub(crate) fn ask_groups(addresses: &[Address], wait: Duration) -> Vec<GroupReply> {
    let answers = ask_all(addresses.iter().cloned(), |address| {
        ServerConnection::open_as_stranger(address, STATUS_WAIT_MAX).ok()?.group(STATUS_WAIT_MAX).ok()
    });
    let waits = [wait.min(STATUS_WAIT_MAX)].into_iter().chain(std::iter::repeat(OTHERS_WAIT));
    waits.map_while(|wait| answers.recv_timeout(wait).ok()).filter_map(|(_, answer)| answer).collect()
}

/// The placement with the most groups that one of these servers reports.
pub fn ask_placement(servers: &[Address], wait: Duration) -> Option<Placement> {
    ask_groups(servers, wait).iter().filter_map(GroupReply::placement).max_by_key(|it| it.groups())
}

/// Does the work for each of these groups, even if the work fails for some groups. The error names all
/// failures.
pub fn for_each(
    groups: impl IntoIterator<Item = u8>,
    mut work: impl FnMut(u8) -> Result<(), Failed>,
) -> Result<(), Failed> {
    let failures =
        groups.into_iter().filter_map(|group| work(group).err().map(|failed| of_group(group, failed)));
    let all = failures.reduce(|all, next| Failed {
        text: format!("{}\n{}", all.text, next.text),
        code: all.code.max(next.code),
    });
    all.map_or(Ok(()), Err)
}

/// Adds the number of the group to a failure.
pub fn of_group(group: u8, Failed { text, code }: Failed) -> Failed {
    Failed { text: format!("group {group}: {text}"), code }
}
