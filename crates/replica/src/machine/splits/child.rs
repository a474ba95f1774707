//! How the child of a split follows the log of its parent, and takes over.
//!
//! The child applies each entry exactly as the parent has, with the parent's index. That index decides the
//! keys of sessions and all random numbers. The child needs at least one entry of its own for each entry of
//! the parent, so its index is never the lower one, and its later sessions get keys of their own.

use quorate_keyspace::Placement;
use quorate_raft::Index;
use quorate_storage::ClusterId;

use super::{Attempt, Following};
use crate::command::SessionId;
use crate::machine::entry::Followed;
use crate::machine::{Machine, NoObserver};

impl Machine {
    /// The first state of a new cluster with the placement `own`, from this backup. That is a child which
    /// follows, if this state prepares the split that creates `own`, and otherwise a restored group.
    #[must_use]
    pub(crate) fn into_cluster_of(self, cluster: ClusterId, own: Placement) -> Self {
        sabotage!(into_cluster_of(&self, cluster, own));
        let is_child = |attempt: &Attempt| attempt.child == own.group() && attempt.commit.is_none();
        let Some(Attempt { child, .. }) = self.split_attempt().filter(is_child) else {
            return self.into_new_cluster(cluster);
        };
        let following =
            Following { parent: self.cluster, position: self.applied, child, is_abandoned: false };
        let mut new = Self { cluster, membership: None, ..self };
        new.split_history.following = Some(following);
        new.remember(Vec::new());
        new
    }

    /// Applies an entry of the parent, if it is the next one. `index` is that of the child's own entry.
    pub(in crate::machine) fn follow(&mut self, index: Index, Followed { position, payload, .. }: Followed) {
        let Some(following) = self.split_history.following.filter(|it| is_next(*it, position.index)) else {
            return;
        };
        let before = self.split_history.attempt.map(|attempt| attempt.index);
        if let Some(payload) = payload {
            self.apply_payload(index_of_entry(position.index, index), payload, &mut NoObserver);
        }
        let attempt = self.split_history.attempt.filter(|attempt| Some(attempt.index) == before);
        let chosen = attempt.and_then(|attempt| attempt.commit).map(|(cluster, _)| cluster);
        if chosen == Some(self.cluster) {
            self.take_over(following, position.index, index);
        } else {
            let is_abandoned = attempt.is_none() || chosen.is_some();
            self.split_history.following = Some(Following { position, is_abandoned, ..following });
        }
    }

    /// Turns the parent's state, at the end of the entry with its `Commit`, into the child's state.
    fn take_over(&mut self, Following { parent, child, .. }: Following, last: Index, index: Index) {
        let as_child = self.keyspace.placement().sharding().placement(child);
        self.split_history.ancestors.push((parent, last));
        (self.split_history.attempt, self.split_history.following) = (None, None);
        self.sessions.close_gateways();
        // The mark of the archive stays, so that the child keeps its log until the archiver has found it.
        self.split_history.takeover = Some(index);
        self.begin_changes(index.0);
        self.keyspace.split(as_child.expect("`Commit` has added the child to the sharding"));
        self.keyspace.trim();
    }

    /// Whether this id can name a session of this state: this cluster has opened it, or an ancestor before
    /// their ways parted. A later session of an ancestor can have the key of a different session here.
    pub(crate) fn may_have_session(&self, SessionId { cluster, key }: SessionId) -> bool {
        sabotage!(may_have_session(cluster == self.cluster));
        let is_inherited =
            |(ancestor, last): &(ClusterId, Index)| *ancestor == cluster && key.index <= last.0;
        cluster == self.cluster || self.split_history.ancestors.iter().any(is_inherited)
    }

    /// Whether the client's session with this id exists here, perhaps as a copy from an ancestor.
    pub fn has_session(&self, id: SessionId) -> bool {
        self.may_have_session(id) && self.sessions.ttl_ms(id.key).is_some()
    }
}

fn is_next(following: Following, index: Index) -> bool {
    !following.is_abandoned && index.0.checked_sub(1) == Some(following.position.index.0)
}

#[cfg_attr(not(feature = "sabotage"), allow(unused_variables, reason = "a deliberate bug needs it"))]
fn index_of_entry(of_parent: Index, of_child: Index) -> Index {
    sabotage!(index_of_entry(of_child));
    of_parent
}
