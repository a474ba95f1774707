//! Runs a tool on the groups of a sharded cluster.

pub mod expected;

use std::time::Duration;

use anyhow::anyhow;
use clap::builder::RangedI64ValueParser;
use quorate_basis::address::Address;
use quorate_keyspace::Sharding;
use quorate_keyspace::slots::GROUPS_MAX;
use quorate_layout::map::Map;
use quorate_resp::Frame;

use crate::discovery::{OTHERS_WAIT, ask_all};
use crate::{Access, Failed, STATUS_WAIT_MAX, ServerConnection, Target};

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
            .filter(|(group, _)| *group == 0);
        of_proxies.map(|(_, sharding)| sharding.groups()).fold(self.access.groups.unwrap_or(1), u8::max)
    }

    /// A target for each of `count` groups, with the addresses at which that group is now. Without sharding,
    /// that is this target itself.
    pub fn each_of(&self, count: u8) -> anyhow::Result<Vec<Self>> {
        if count == 1 {
            return Ok(vec![self.located()]);
        }
        self.each_in(&self.access.ask_map(), count)
    }

    /// Like [`Self::each_of`] for a sharded cluster whose map is known already.
    pub fn each_in(&self, map: &Map, count: u8) -> anyhow::Result<Vec<Self>> {
        let all = Access { groups: Some(count), ..self.access.clone() };
        let target = |group| Ok(Self { access: all.of_group(group)?.located_by(map), timeout: self.timeout });
        (1..=count).map(target).collect()
    }

    /// With `--group`: this target, with the addresses at which that group is now.
    pub fn located(&self) -> Self {
        Self { access: self.access.located(), timeout: self.timeout }
    }

    /// A target for each group that the command concerns.
    pub fn each_group(&self) -> anyhow::Result<Vec<Self>> {
        self.all_groups().map(|(groups, _)| groups)
    }

    /// Like [`Self::each_group`], with the sharding if there are several groups, and a server has answered.
    pub fn all_groups(&self) -> anyhow::Result<(Vec<Self>, Option<Sharding>)> {
        let mut count = self.count_groups();
        loop {
            let groups = self.each_of(count)?;
            let servers: Vec<Address> =
                groups.iter().filter(|_| count > 1).flat_map(|it| it.access.servers.clone()).collect();
            // A proxy may be unreachable, or may not know of the latest split yet.
            match ask_sharding(&servers, self.timeout).filter(|it| it.founding_groups() <= count) {
                Some(sharding) if sharding.groups() > count => count = sharding.groups(),
                sharding => return Ok((groups, sharding.and_then(|it| it.grown_to(count)))),
            }
        }
    }
}

/// The group and the sharding that these servers or proxies report, as far as they answer soon. A proxy is
/// group 0, and its sharding has only the right number of groups.
pub(crate) fn ask_groups(addresses: &[Address], wait: Duration) -> Vec<(i64, Sharding)> {
    let answers = ask_all(addresses.iter().cloned(), |address| {
        let reply = ServerConnection::open_as_stranger(address, STATUS_WAIT_MAX)
            .ok()?
            .call(&["GROUP"], STATUS_WAIT_MAX);
        let Frame::Array(items) = reply.ok()? else { return Some(None) };
        let [Frame::Integer(group), Frame::Integer(code), ..] = items[..] else { return None };
        Some(Sharding::of_code(code).map(|sharding| (group, sharding)))
    });
    let waits = [wait.min(STATUS_WAIT_MAX)].into_iter().chain(std::iter::repeat(OTHERS_WAIT));
    waits.map_while(|wait| answers.recv_timeout(wait).ok()).filter_map(|(_, answer)| answer).collect()
}

/// The latest sharding that one of these servers reports.
pub fn ask_sharding(servers: &[Address], wait: Duration) -> Option<Sharding> {
    let of_servers = ask_groups(servers, wait).into_iter().filter(|(group, _)| *group > 0);
    of_servers.map(|(_, sharding)| sharding).reduce(Sharding::or_later)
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
