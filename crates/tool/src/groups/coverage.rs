//! The rule by which every tool finds the groups that it must cover, so that exit code 0 means all of the
//! data.
//!
//! | the command names | it covers |
//! |---|---|
//! | `--group` | that group |
//! | proxies, or `--groups` | all groups |
//! | the servers of a group that was never split | that group |
//! | the servers of a group that was split | all groups if that group was the only one; otherwise it fails |
//!
//! A split can end while a tool runs. So the tool applies the rule at its start, and again at its end.

use std::sync::Once;

use anyhow::{anyhow, ensure};
use quorate_basis::groups::GROUP_PORT_STEP;
use quorate_keyspace::{GroupReply, Placement, Sharding};

use super::ask_groups;
use crate::{Access, Target, complain};

/// The groups that a command concerns.
#[derive(Clone, Debug)]
pub struct Coverage {
    /// The servers of each group, in the order of the groups.
    pub targets: Vec<Target>,
    /// The placement of the first of these groups. `None` if no server has answered, or if the servers are
    /// older than sharding.
    pub placement: Option<Placement>,
}

impl Coverage {
    /// The sharding of the cluster, if it is known.
    pub fn sharding(&self) -> Option<Sharding> {
        self.placement.map(Placement::sharding)
    }
}

impl Target {
    /// The groups that a command on the data must cover.
    pub fn coverage(&self) -> anyhow::Result<Coverage> {
        static NOTICE: Once = Once::new();
        let found = self.groups_behind_addresses()?;
        let is_one_of_several = |it: &Placement| it.groups() > 1 && found.targets.len() == 1;
        let Some(own) = found.placement.filter(is_one_of_several).filter(|_| self.access.group.is_none())
        else {
            return Ok(found);
        };
        if !own.was_split() {
            NOTICE.call_once(|| {
                complain(&format!("--servers names {own}, so this command concerns only that group"));
            });
            return Ok(found);
        }
        let machines = Vec::from_iter(self.access.servers.iter().filter_map(|it| it.machine_of(own.group())));
        let access = Access { servers: machines.clone(), machines, ..self.access.clone() };
        // These addresses are only a guess, until their proxies name the cluster that the user has named.
        let is_same = |cluster: &str| {
            ask_groups(&self.access.servers, self.timeout).iter().any(|it| it.cluster == cluster)
        };
        if own.began_alone() && access.ask_map().cluster_of(1).is_some_and(is_same) {
            return Self { access, timeout: self.timeout }.groups_behind_addresses();
        }
        Err(Self::lacks_groups(own))
    }

    /// Whether [`Self::coverage`] may have more than this number of groups. It needs only one question to
    /// each address, so a tool can repeat it for as long as it runs.
    pub fn may_cover_more(&self, covered: usize) -> bool {
        let names_more = |reply: &GroupReply| {
            usize::from(reply.sharding.groups()) > covered
                && reply.placement().is_none_or(Placement::was_split)
        };
        self.access.group.is_none()
            && ask_groups(&Vec::from_iter(self.access.known_machines()), self.timeout).iter().any(names_more)
    }

    /// Adds the groups that a backup lacks. `files` has the placement in the file of each covered group, as
    /// far as this version can read it. The file of a group that was split names the child that has its other
    /// keys.
    pub fn extend_coverage(
        &self,
        coverage: &mut Coverage,
        files: &[Option<Placement>],
    ) -> anyhow::Result<()> {
        let covered = coverage.targets.len();
        let lacks_child = |it: &Placement| it.was_split() && usize::from(it.groups()) > covered;
        let parent = files.iter().flatten().copied().find(lacks_child);
        if self.access.group.is_none() && (parent.is_some() || files.contains(&None)) {
            coverage.targets.extend(self.coverage()?.targets.into_iter().skip(covered));
            if let Some(parent) = parent.filter(|_| coverage.targets.len() == covered) {
                return Err(Self::lacks_groups(parent));
            }
        }
        Ok(())
    }

    /// The error for a command that has reached only this group, although the group has given keys away.
    fn lacks_groups(own: Placement) -> anyhow::Error {
        let group = own.group();
        anyhow!(
            "group {group} was split, so its servers have only a part of its former keys. For all groups, give \
             --servers the port of the machines' proxies, which is {} lower than that of the group. For only this \
             group, also add --group {group}",
            GROUP_PORT_STEP * u16::from(group)
        )
    }

    /// Fails if the command must cover more than these groups, because a split has ended meanwhile.
    pub fn confirm_coverage(&self, covered: &[Self]) -> anyhow::Result<()> {
        let count = self.coverage()?.targets.len();
        ensure!(count <= covered.len(), "a split has created group {count} meanwhile: run the command again");
        Ok(())
    }

    /// Does the work for all groups, and again as long as splits add groups meanwhile.
    pub fn on_all_groups<E: From<anyhow::Error>>(
        &self,
        mut work: impl FnMut(&[Self]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut done = 0;
        loop {
            let groups = self.coverage()?.targets;
            if groups.len() <= done {
                return Ok(());
            }
            work(&groups)?;
            done = groups.len();
        }
    }
}
