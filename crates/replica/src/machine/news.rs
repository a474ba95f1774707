//! The by-products of the entries that were applied since the last step: published messages, changed keys,
//! and memory to free.

use quorate_keyspace::keyspace::Discarded;
use quorate_keyspace::{Changed, Published, Wanted};

use super::Machine;

impl Machine {
    /// Takes the messages for subscribers that were published since the last call.
    pub fn take_published(&mut self) -> Published {
        sabotage!(take_published(self));
        self.keyspace.take_published()
    }

    /// Takes the databases and large collections that were removed since the last call, so that another
    /// thread can free them. Their memory stays in use until then.
    pub fn take_discarded(&mut self) -> Vec<Discarded> {
        self.keyspace.take_discarded()
    }

    /// Takes the keys that have changed since the last call. `None` if any key may have changed.
    pub(crate) fn take_changed(&mut self) -> Option<Vec<Changed>> {
        sabotage!(take_changed(self));
        self.keyspace.take_changed()
    }

    /// Limits the bytes of recent changes that are kept for clients that follow changes.
    pub fn limit_history(&mut self, bytes_max: usize) {
        self.keyspace.history_mut().limit(bytes_max);
    }

    /// Sets what the keyspace must record about applied writes, such as the changed keys.
    pub(crate) fn want(&mut self, wanted: Wanted) {
        self.keyspace.want(wanted);
    }
}
