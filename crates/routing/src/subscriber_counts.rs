//! The subscribers of one proxy, counted for each of its nodes. A *node* is the port on which the proxy shows
//! one group to clients of Redis Cluster.
//!
//! Clients of Redis Cluster send `PUBSUB` to every node and add up the answers, so each subscriber must count
//! at exactly one node. The servers cannot tell at which node: a subscriber listens in all groups, and the
//! servers do not know to which port of the proxy it has connected.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use crate::subscriptions::Kind;

/// The group of a node, and a subscription.
type Key = (u8, Kind, Bytes);

/// How many clients of each node have each subscription. All routers of a proxy share it.
#[derive(Debug, Default)]
pub struct SubscriberCounts(Mutex<BTreeMap<Key, usize>>);

/// The counts of one node.
#[derive(Clone, Debug)]
pub(crate) struct NodeCounts {
    pub(crate) all: Arc<SubscriberCounts>,
    pub(crate) group: u8,
}

impl NodeCounts {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Key, usize>> {
        self.all.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts one more client with this subscription.
    pub(crate) fn add(&self, kind: Kind, name: &[u8]) {
        // A copy, because the name shares a buffer with other commands.
        *self.lock().entry((self.group, kind, Bytes::copy_from_slice(name))).or_default() += 1;
    }

    /// Counts one client less with this subscription.
    pub(crate) fn remove(&self, kind: Kind, name: &Bytes) {
        if let Entry::Occupied(mut count) = self.lock().entry((self.group, kind, name.clone())) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }

    /// How many clients have this subscription.
    pub(crate) fn subscribers(&self, kind: Kind, name: &Bytes) -> usize {
        self.lock().get(&(self.group, kind, name.clone())).copied().unwrap_or(0)
    }

    /// How many different patterns have subscribers.
    pub(crate) fn patterns(&self) -> usize {
        let counts = self.lock();
        let from_first = counts.range((self.group, Kind::Pattern, Bytes::new())..);
        from_first.take_while(|((group, kind, _), _)| (*group, *kind) == (self.group, Kind::Pattern)).count()
    }
}
