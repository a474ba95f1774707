//! Splits outside a server, for restores. The backups and archives of the groups end at different instants,
//! so one state can lack a split that another state has.

use quorate_keyspace::Placement;
use quorate_raft::Position;
use quorate_storage::ClusterId;

use super::Lineage;
use crate::machine::Machine;

impl Machine {
    /// Whether this state has all keys of that group. A parent keeps those of its child until `Release`.
    pub fn has_keys_of(&self, other: Placement) -> bool {
        let own = self.keyspace.placement();
        let committed = self.split_attempt().filter(|attempt| attempt.commit.is_some());
        let child = committed.and_then(|attempt| own.sharding().placement(attempt.child));
        [own].into_iter().chain(child).any(|placement| placement.contains(other))
    }

    /// Whether this state has the keys of that group, and no others.
    pub fn is_exactly(&self, other: Placement) -> bool {
        sabotage!(is_exactly(self, other));
        let own = self.keyspace.placement();
        own.contains(other) && other.contains(own) && !self.is_splitting()
    }

    /// Turns this state into that of a group whose keys it has, as if all splits up to that group had ended.
    ///
    /// # Errors
    /// If keys of that group are missing. The state has not changed then.
    pub fn narrow_to(&mut self, wanted: Placement) -> Result<(), String> {
        if !self.has_keys_of(wanted) {
            return Err(format!(
                "it is the state of {:#}, and lacks keys of {wanted:#}",
                self.keyspace.placement()
            ));
        }
        if !self.is_exactly(wanted) {
            self.keyspace.keep_only(wanted);
            self.lineage = Lineage::default();
            drop(self.take_discarded());
        }
        Ok(())
    }

    /// The state that the child with this cluster id had at `position` of its own log, when it had followed
    /// its parent up to this state. `None` unless this state prepares a split.
    pub fn into_child_at(self, cluster: ClusterId, position: Position) -> Option<Self> {
        let [_, own] = self.keyspace.placement().split(self.split_attempt()?.child)?;
        Some(Self { applied: position, ..self.into_cluster_of(cluster, own) })
    }
}
