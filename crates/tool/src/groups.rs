//! Runs a tool on the groups of a sharded cluster.

pub mod expected;

use std::sync::mpsc::channel;
use std::thread;

use anyhow::anyhow;
use clap::builder::RangedI64ValueParser;
use quorate_keyspace::slots::GROUPS_MAX;
use quorate_layout::map::Map;
use quorate_resp::Frame;

use crate::{Access, Failed, STATUS_WAIT_MAX, Target, ask};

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
    /// The number of groups that the command concerns. Without `--group` and `--groups`, the first address
    /// that answers decides: the proxy of a sharded cluster reports its number of groups.
    pub fn count_groups(&self) -> u8 {
        match self.access {
            Access { group: Some(_), .. } => return 1,
            Access { groups: Some(count), .. } => return count,
            Access { .. } => {}
        }
        let (tell, answers) = channel();
        for server in self.access.servers.clone() {
            let (tell, wait) = (tell.clone(), self.timeout.min(STATUS_WAIT_MAX));
            // The threads are not joined, so a server that hangs delays nothing.
            thread::spawn(move || ask(&server, &["GROUP"], wait).map(|answer| tell.send(answer)));
        }
        drop(tell);
        let Ok(Frame::Array(items)) = answers.recv() else { return 1 };
        let [Frame::Integer(0), Frame::Integer(count), ..] = items[..] else { return 1 };
        u8::try_from(count).unwrap_or(1).clamp(1, GROUPS_MAX)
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
        self.each_of(self.count_groups())
    }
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
