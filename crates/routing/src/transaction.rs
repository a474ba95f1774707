//! The state between `MULTI` and `EXEC`. The first key decides the group. Until that key arrives, the router
//! holds the commands and answers `QUEUED` itself.

use bytes::Bytes;

use crate::settings::Change;

/// The most bytes of held commands. Beyond this limit, the transaction goes to any group, which refuses a
/// transaction of this size.
const HELD_BYTES_MAX: usize = 64 << 20;

/// How far a transaction has come.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// No group knows of the transaction.
    Open,
    /// This group has accepted `MULTI`.
    Begun(u8),
    /// No command of the transaction may run, and `EXEC` gets this error.
    Failed(Bytes),
}

/// A transaction that the client has begun and not yet ended.
#[derive(Debug)]
pub(crate) struct Transaction {
    pub(crate) stage: Stage,
    /// The database of the transaction's next command.
    pub(crate) database: u8,
    /// The settings that change if the transaction runs.
    pub(crate) changes: Vec<Change>,
    /// The group that gets `MULTI`, once that is decided.
    pub(crate) group: Option<u8>,
    /// The group to use if the transaction has no key: the group of a script, or else the group of the first
    /// channel.
    pub(crate) fallback: Option<u8>,
    held: Vec<Bytes>,
    held_bytes: usize,
    /// The commands that the group has received, for sending them again after a split. They share their
    /// memory with the commands that a relay holds.
    pub(crate) sent: Vec<Bytes>,
    sent_bytes: usize,
    /// The relay has given the transaction up, and no longer holds its commands.
    pub(crate) is_given_up: bool,
}

/// More than the bytes of the largest transaction. Up to here, the relay counts the memory of sent commands.
const SHARED_BYTES_MAX: usize = 32 << 20;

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
            sent: Vec::new(),
            sent_bytes: 0,
            is_given_up: false,
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        let unshared = self.sent_bytes.saturating_sub(if self.is_given_up { 0 } else { SHARED_BYTES_MAX });
        self.held_bytes + unshared + self.changes.len() * size_of::<Change>()
    }

    /// Keeps a command that the group has received.
    pub(crate) fn keep(&mut self, command: Bytes) {
        self.sent_bytes += size_of::<Bytes>() + command.len();
        self.sent.push(command);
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

    /// Records the settings that a command of the transaction changes.
    pub(crate) fn note(&mut self, changes: Vec<Change>) {
        for change in changes {
            if let Change::Database(number) = change {
                self.database = number;
            }
            self.changes.push(change);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endless_transaction_counts_towards_the_memory_limit() {
        let (mut transaction, command) = (Transaction::new(0, None), Bytes::from(vec![0; 1 << 20]));
        (0..100).for_each(|_| transaction.keep(command.clone()));
        assert!(transaction.bytes() >= (100 << 20) - SHARED_BYTES_MAX);
    }
}
