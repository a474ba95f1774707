//! Between `MULTI` and `EXEC`. The first key decides the group, so the router answers until then, and keeps
//! the commands.

use bytes::Bytes;

use crate::settings::Change;

/// More commands without a key are sent to any group, which refuses a transaction of this size.
const HELD_BYTES_MAX: usize = 32 << 20;

/// How far a transaction has come.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// No group knows of it.
    Open,
    /// This group has accepted `MULTI`.
    Begun(u8),
    /// Nothing of it may run, and `EXEC` gets this error.
    Failed(Bytes),
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Transaction {
    pub(crate) stage: Stage,
    /// The database of its next command.
    pub(crate) database: u8,
    /// What it changes if it runs.
    pub(crate) changes: Vec<Change>,
    /// The group that gets `MULTI`, once that is decided.
    pub(crate) group: Option<u8>,
    /// Its group if it has no key: that of a script, or else that of its first channel.
    pub(crate) fallback: Option<u8>,
    held: Vec<Bytes>,
    held_bytes: usize,
}

impl Transaction {
    /// `watched` is the group of the watched keys.
    pub(crate) fn new(database: u8, watched: Option<u8>) -> Self {
        Self {
            stage: Stage::Open,
            database,
            changes: Vec::new(),
            group: watched,
            fallback: None,
            held: Vec::new(),
            held_bytes: 0,
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.held_bytes + self.changes.len() * size_of::<Change>()
    }

    pub(crate) fn has_room(&self) -> bool {
        self.held_bytes < HELD_BYTES_MAX
    }

    pub(crate) fn hold(&mut self, command: Bytes) {
        self.held_bytes += size_of::<Bytes>() + command.len();
        self.held.push(command);
    }

    pub(crate) fn take_held(&mut self) -> Vec<Bytes> {
        self.held_bytes = 0;
        std::mem::take(&mut self.held)
    }

    /// One of its commands changes these.
    pub(crate) fn note(&mut self, changes: Vec<Change>) {
        for change in changes {
            if let Change::Database(number) = change {
                self.database = number;
            }
            self.changes.push(change);
        }
    }
}
