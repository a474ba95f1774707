//! The keys that the changes of the source concern.

use std::collections::{BTreeMap, BTreeSet};

use crate::keys::Name;

/// What a command or transaction of the source changes.
#[derive(Default)]
pub(super) struct Touched {
    /// The keys that belong to the shard.
    pub(super) names: Vec<Name>,
    /// The cluster does not know one of the commands, or the keys of a command are in several groups, or some
    /// keys belong to another shard, or a command changes a binary JSON document.
    pub(super) is_unknown: bool,
    /// One of the commands names no keys, such as `FLUSHDB`, and so concerns all keys.
    pub(super) concerns_all: bool,
    /// The databases that `SWAPDB` has swapped, one bit for each.
    pub(super) swapped: u16,
}

/// The keys that the replication stream has changed since they were compared.
#[derive(Default)]
pub(super) struct Changed {
    /// The position of the last change of each key.
    names: BTreeMap<Name, u64>,
    /// The position of the last command that affected all keys.
    all: u64,
    pub(super) is_swapped: bool,
}

impl Changed {
    pub(super) fn note(&mut self, touched: &Touched, end: u64) {
        self.names.extend(touched.names.iter().map(|name| (name.clone(), end)));
        if touched.concerns_all {
            self.all = end;
        }
        self.is_swapped |= touched.swapped != 0;
    }

    pub(super) fn take(&mut self) -> BTreeSet<Name> {
        std::mem::take(&mut self.names).into_keys().collect()
    }

    /// Whether the cluster still has this key as the source had it at `position`. If not, the key is noted
    /// for another comparison. `ahead` is the position at which the key was last copied again.
    pub(super) fn is_settled(&mut self, name: &Name, position: u64, ahead: Option<u64>) -> bool {
        let last = self.names.get(name).copied().max(ahead).unwrap_or(0).max(self.all);
        if last > position {
            self.names.insert(name.clone(), last);
        } else {
            self.names.remove(name);
        }
        last <= position
    }
}
