//! The queue of keys that have changed and must be sent to the replica (a Redis or Valkey server that
//! replicates the cluster), in the order of their changes. The queue holds only names, and each name once. So
//! a key that changes constantly needs no extra memory, and a replica can be slow or disconnected for a
//! while.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;

pub(super) use crate::feed::{Change, Name};

/// The most memory for queued names. Beyond this limit, the queue is dropped, and the replica gets a full
/// copy.
const NAMES_BYTES_MAX: usize = 1 << 30;
/// Memory overhead of one name.
const NAME_BYTES: usize = 100;

/// The queue, shared by the task that reads the change feed and the task that writes to the replica.
#[derive(Debug)]
pub(super) struct Changes {
    names_bytes_max: usize,
    waiting: Mutex<Waiting>,
    has_grown: Notify,
}

#[derive(Debug, Default)]
struct Waiting {
    order: VecDeque<Change>,
    names: BTreeSet<Name>,
    bytes: usize,
    /// How often changes were lost.
    losses: u64,
}

impl Waiting {
    fn add(&mut self, change: Change) {
        match &change {
            Change::Key(name) if !self.names.insert(Arc::clone(name)) => return,
            Change::Key(name) => self.bytes += name.1.len() + NAME_BYTES,
            Change::Emptied(database) => {
                // If a key of this database is set again, it must be queued after the flush.
                let stays = |name: &Name| name.0 != *database;
                self.names.retain(stays);
                self.order.retain(|change| if let Change::Key(name) = change { stays(name) } else { true });
                self.bytes = self.names.iter().map(|name| name.1.len() + NAME_BYTES).sum();
            }
        }
        self.order.push_back(change);
    }

    fn forget(&mut self) {
        *self = Self { losses: self.losses, ..Self::default() };
    }
}

impl Default for Changes {
    fn default() -> Self {
        Self { names_bytes_max: NAMES_BYTES_MAX, waiting: Mutex::default(), has_grown: Notify::new() }
    }
}

impl Changes {
    fn lock(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Appends changes to the queue.
    pub(super) fn add(&self, changes: impl IntoIterator<Item = Change>) {
        let mut waiting = self.lock();
        changes.into_iter().for_each(|change| waiting.add(change));
        if waiting.bytes > self.names_bytes_max {
            waiting.forget();
            waiting.losses += 1;
        }
        self.has_grown.notify_one();
    }

    /// Puts changes that the replica may have missed back at the front of the queue.
    pub(super) fn put_back(&self, changes: impl IntoIterator<Item = Change>) {
        let mut waiting = self.lock();
        let later = std::mem::take(&mut waiting.order);
        waiting.forget();
        changes.into_iter().chain(later).for_each(|change| waiting.add(change));
        self.has_grown.notify_one();
    }

    /// Records that changes were lost, so the replica needs a full copy.
    pub(super) fn lose(&self) {
        let mut waiting = self.lock();
        waiting.forget();
        waiting.losses += 1;
        self.has_grown.notify_one();
    }

    /// How often changes were lost.
    pub(super) fn losses(&self) -> u64 {
        self.lock().losses
    }

    /// Empties the queue, because a full copy begins.
    pub(super) fn forget(&self) {
        self.lock().forget();
    }

    /// Removes the next changes from the queue. Waits until there is a change, or until the number of losses
    /// differs from `losses`.
    pub(super) async fn take(&self, count_max: usize, losses: u64) -> Vec<Change> {
        loop {
            {
                let mut waiting = self.lock();
                let count = waiting.order.len().min(count_max);
                if count > 0 || waiting.losses != losses {
                    let taken: Vec<Change> = waiting.order.drain(..count).collect();
                    for change in &taken {
                        if let Change::Key(name) = change {
                            waiting.names.remove(name);
                            waiting.bytes -= name.1.len() + NAME_BYTES;
                        }
                    }
                    return taken;
                }
            }
            self.has_grown.notified().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(name: &str) -> Change {
        Change::Key(Arc::new((0, name.as_bytes().to_vec())))
    }

    fn taken(changes: &Changes) -> Vec<Change> {
        let mut all = changes.lock();
        let all = std::mem::take(&mut *all);
        all.order.into()
    }

    #[test]
    fn a_key_waits_once_and_after_its_database_was_emptied() {
        let changes = Changes::default();
        changes.add([key("a"), key("b"), key("a")]);
        assert_eq!(changes.lock().order.len(), 2);
        changes.add([Change::Emptied(1), Change::Emptied(0), key("b")]);
        changes.put_back([key("c"), key("b")]);
        assert_eq!(taken(&changes), [Change::Emptied(1), Change::Emptied(0), key("b")]);
        changes.add([key("b")]);
        changes.put_back([key("c"), Change::Emptied(0), key("a"), key("b")]);
        assert_eq!(taken(&changes), [Change::Emptied(0), key("a"), key("b")]);
    }

    #[test]
    fn lost_changes_are_noticed() {
        let changes = Changes { names_bytes_max: 1_000, ..Changes::default() };
        changes.add([key("a")]);
        changes.lose();
        assert_eq!((changes.losses(), changes.lock().order.len()), (1, 0));
        changes.add([key(&"x".repeat(1_000))]);
        assert_eq!((changes.losses(), changes.lock().order.len()), (2, 0));
    }
}
