//! Splits outside a server, for restores and recoveries. The backups and archives of the groups end at
//! different instants, so one state can lack a split that another state has.

use quorate_keyspace::Placement;
use quorate_raft::Position;
use quorate_storage::ClusterId;

use super::SplitHistory;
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
            self.split_history = SplitHistory::default();
            drop(self.take_discarded());
        }
        Ok(())
    }

    /// The first state of the new cluster that a recovery founds. Unlike a restored parent, a recovered
    /// parent keeps its child's keys until `Release`, because there may be no other copy.
    #[must_use]
    pub fn into_recovered(mut self, cluster: ClusterId) -> Self {
        sabotage!(into_recovered(&self, cluster));
        let committed = self.split_history.attempt.take_if(|attempt| attempt.commit.is_some());
        let mut new = self.into_new_cluster(cluster);
        new.split_history.attempt = committed;
        new
    }

    /// Whether a recovery of this state gives a group that serves. A child that follows cannot know whether
    /// its parent has chosen it.
    pub fn is_recoverable(&self) -> bool {
        sabotage!(is_recoverable());
        self.following().is_none()
    }

    /// The state from which the cluster with this id has begun, if this is its first snapshot. That is still
    /// the backup from which a group was restored, or from which a child was founded. `follows` says whether
    /// the log has entries of a parent.
    #[must_use]
    pub fn into_first_state_of(self, cluster: ClusterId, follows: impl FnOnce() -> bool) -> Self {
        sabotage!(into_first_state_of(&self, cluster));
        let halves = self.split_attempt().and_then(|attempt| self.keyspace.placement().split(attempt.child));
        match halves {
            _ if self.cluster == cluster => self,
            Some([_, child]) if follows() => self.into_cluster_of(cluster, child),
            Some(_) | None => self.into_new_cluster(cluster),
        }
    }

    /// The state that the child with this cluster id had at `position` of its own log, when it had followed
    /// its parent up to this state. `None` unless this state prepares a split.
    pub fn into_child_at(self, cluster: ClusterId, position: Position) -> Option<Self> {
        let [_, own] = self.keyspace.placement().split(self.split_attempt()?.child)?;
        Some(Self { applied: position, ..self.into_cluster_of(cluster, own) })
    }
}
