//! How `--group` changes the ports and the data directory of the other settings. This lets all groups and the
//! proxy of a machine share one set of settings.
//!
//! A group that was founded as the only group keeps its directory and its port for other servers, so that its
//! machines can get their proxies one after the other.

use std::path::Path;

use quorate_basis::file_disk::FileDisk;
use quorate_basis::groups::directory_of;
use quorate_keyspace::slots::GROUPS_MAX;
use quorate_keyspace::{Placement, Sharding};
use quorate_storage::identity::{self, IDENTITY_FILE};

use super::ServeConfig;

fn has_data(directory: &Path) -> bool {
    directory.join(IDENTITY_FILE).exists()
}

impl ServeConfig {
    pub(super) fn sharding(&self) -> Sharding {
        Sharding::new(self.groups, self.whole_database_0).expect("checked at the start")
    }

    /// Whether the port for clients belongs to a proxy.
    pub(crate) fn is_sharded(&self) -> bool {
        self.groups > 1 || self.sharded
    }

    /// The group of this server and the sharding, as far as the settings tell. The log has the later splits.
    pub(crate) fn placement(&self) -> Placement {
        let group = self.group.unwrap_or(1);
        let sharding =
            if self.groups == 1 && self.sharded { Sharding::chosen(false) } else { self.sharding() };
        sharding.grown_to(group).and_then(|it| it.placement(group)).expect("checked at the start")
    }

    /// In a sharded cluster, gives this group its own ports and its own data directory.
    pub(super) fn enter_group(&mut self) -> Result<(), String> {
        let (groups, data) = (self.groups, self.data.display());
        // A group beyond the founding groups comes from a split. It is empty only if a supervisor moves it
        // here.
        let is_supervised = self.assignment.is_some();
        let may_be_child = |group| {
            self.is_sharded()
                && group <= GROUPS_MAX
                && (is_supervised || has_data(&self.data.join(directory_of(group))))
        };
        let group = match self.group {
            Some(group) if group > groups && !may_be_child(group) => {
                return Err(format!(
                    "--group {group} needs the number of all groups, which is {groups}: set --groups"
                ));
            }
            group => group.unwrap_or(1),
        };
        // Refuse the data of a sharded cluster without `--groups`, and the reverse. In both cases, the server
        // would ignore the existing data.
        if groups == 1 && !has_data(&self.data) {
            let last = if self.sharded { 1 } else { GROUPS_MAX };
            if let Some(group) = (1..=last).find(|group| has_data(&self.data.join(directory_of(*group)))) {
                return Err(format!(
                    "--data {data} has the data of group {group}: set --group and --groups as before"
                ));
            }
        }
        if !self.is_sharded() {
            return Ok(());
        }
        if groups > 1 && has_data(&self.data) {
            return Err(format!(
                "--data {data} is the data directory of one server, not of {groups} groups. If it belongs to a \
                 cluster with one group, set --groups 1 again: that setting cannot be changed, and \
                 `quorate machines split --to {groups}` adds groups. If it is the \
                 directory of a group, such as {}, name the directory above it",
                directory_of(group)
            ));
        }
        // The directory of a child comes from a backup, or from another machine.
        let was_founded = |group: &u8| {
            let disk = FileDisk::open_existing(&self.data.join(directory_of(*group))).ok();
            disk.and_then(|disk| identity::load(&disk).ok()?).is_some_and(|it| it.origin.is_none())
        };
        if let Some(other) = (groups.max(group) + 1..=GROUPS_MAX).filter(|_| !is_supervised).find(was_founded)
        {
            return Err(format!(
                "--data {data} has the data of group {other}, but --groups is {groups}: that setting cannot be \
                 changed, so set it as before"
            ));
        }
        if self.cluster_listen.is_some() {
            return Err("with --groups, --cluster-listen is a setting of `quorate proxy`".to_owned());
        }
        if self.parallel_groups {
            return Err("with --group, --parallel-groups is a setting of `quorate proxy`".to_owned());
        }
        // Only group 1 has the Sentinel port. The port gets no offset, so that existing clients of Redis
        // Sentinel can keep their port number.
        self.sentinel_listen.take_if(|_| group > 1);
        let was_alone = groups == 1 && group == 1;
        if !was_alone {
            self.data.push(directory_of(group));
        }
        let for_servers = [&mut self.peer_listen, &mut self.peer_advertise].into_iter().flatten();
        let for_servers =
            for_servers.chain(self.peers.values_mut()).chain(&mut self.join).filter(|_| !was_alone);
        let for_clients =
            [&mut self.advertise, &mut self.http_listen, &mut self.metrics_listen].into_iter().flatten();
        for address in for_servers.chain(for_clients).chain([&mut self.listen]) {
            *address = address.of_group(group)?;
        }
        Ok(())
    }
}
