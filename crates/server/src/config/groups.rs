//! How `--group` changes the ports and the data directory of the other settings. This lets all groups and the
//! proxy of a machine share one set of settings.

use std::path::Path;

use quorate_basis::groups::directory_of;
use quorate_keyspace::slots::GROUPS_MAX;
use quorate_keyspace::{Placement, Sharding};
use quorate_storage::identity::IDENTITY_FILE;

use super::ServeConfig;

fn has_data(directory: &Path) -> bool {
    directory.join(IDENTITY_FILE).exists()
}

impl ServeConfig {
    pub(super) fn sharding(&self) -> Sharding {
        Sharding::new(self.groups, self.whole_database_0).expect("checked at the start")
    }

    /// The group of this server and the sharding, which decide the keys that it stores.
    pub(crate) fn placement(&self) -> Placement {
        let group = self.group.unwrap_or(1);
        self.sharding().grown_to(group).and_then(|it| it.placement(group)).expect("checked at the start")
    }

    /// In a sharded cluster, gives this group its own ports and its own data directory.
    pub(super) fn enter_group(&mut self) -> Result<(), String> {
        let (groups, data) = (self.groups, self.data.display());
        // A group beyond the founding groups comes from a split, and begins with a backup of its parent.
        let may_be_child =
            |group| groups > 1 && group <= GROUPS_MAX && has_data(&self.data.join(directory_of(group)));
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
        if groups == 1 {
            let found = (1..=GROUPS_MAX).find(|group| has_data(&self.data.join(directory_of(*group))));
            return found.filter(|_| !has_data(&self.data)).map_or(Ok(()), |group| {
                Err(format!(
                    "--data {data} has the data of group {group}: set --group and --groups as before"
                ))
            });
        }
        if has_data(&self.data) {
            return Err(format!(
                "--data {data} is the data directory of one server, not of {groups} groups. If it belongs to a \
                 cluster with one group, set --groups 1 again: the number of groups cannot be changed, and only \
                 `quorate import SOURCE` moves the data into a second cluster with more groups. If it is the \
                 directory of a group, such as {}, name the directory above it",
                directory_of(group)
            ));
        }
        if let Some(other) =
            (groups.max(group) + 1..=GROUPS_MAX).find(|it| has_data(&self.data.join(directory_of(*it))))
        {
            return Err(format!(
                "--data {data} has the data of group {other}, but --groups is {groups}: the number of groups \
                 cannot be changed, so set it as before"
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
        self.data.push(directory_of(group));
        let optional = [
            &mut self.peer_listen,
            &mut self.peer_advertise,
            &mut self.advertise,
            &mut self.http_listen,
            &mut self.metrics_listen,
        ];
        let all = optional.into_iter().flatten().chain(self.peers.values_mut()).chain(&mut self.join);
        for address in all.chain([&mut self.listen]) {
            *address = address.of_group(group)?;
        }
        Ok(())
    }
}
