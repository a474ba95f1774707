//! What the writes of one log entry share.

use quorate_keyspace::mix;
use quorate_raft::Index;

use crate::command::SessionKey;

/// The counters and limits that apply while the state machine runs one entry.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Batch {
    /// The key of the next session that the entry opens.
    pub(super) next_key: SessionKey,
    /// The leader's memory limit, the same for all servers.
    pub(crate) memory_bytes_max: u64,
    /// The accounted memory above which no write may add bytes.
    pub(super) hard_bytes_max: Option<u64>,
    /// The memory that the current command may add, from [`super::Machine::room_for_reply`].
    pub(super) room: Option<u64>,
    /// The most bytes of the reply of the current command, if a session stores that reply.
    pub(super) reply_bytes_max: Option<u64>,
    /// A lower limit for the work of the current command, and whether the last command has exceeded it.
    pub(super) work_max: Option<u64>,
    pub(super) is_exhausted: bool,
    /// The write belongs to an import.
    pub(super) is_import: bool,
    /// The client has wrapped the current command in `ONCE`.
    pub(super) is_wrapped: bool,
    /// This server answers the clients of the current bundle.
    pub(super) is_answered: bool,
    /// The number of commands of this entry that have run.
    pub(super) commands: u64,
    /// The number of writes in the entry's bundles up to the current bundle, whether or not they have run.
    pub(super) writes: u32,
}

impl Batch {
    pub(super) fn new(index: Index, memory_bytes_max: u64) -> Self {
        let next_key = SessionKey { index: index.0, ordinal: 0 };
        Self {
            next_key,
            memory_bytes_max,
            hard_bytes_max: None,
            room: None,
            reply_bytes_max: None,
            work_max: None,
            is_exhausted: false,
            is_import: false,
            is_wrapped: false,
            is_answered: true,
            commands: 0,
            writes: 0,
        }
    }

    #[cfg(feature = "sabotage")]
    pub(crate) fn index(&self) -> Index {
        Index(self.next_key.index)
    }

    /// Whether a client or a session needs the reply of the current command.
    #[inline]
    pub(super) fn needs_reply(&self) -> bool {
        sabotage!(needs_reply(self.is_answered));
        self.is_answered || self.reply_bytes_max.is_some()
    }

    pub(super) fn take_session_key(&mut self) -> SessionKey {
        let key = self.next_key;
        self.next_key.ordinal += 1;
        key
    }

    /// The source of randomness of the next command.
    pub(crate) fn next_seed(&mut self) -> u64 {
        sabotage!(next_seed());
        self.commands += 1;
        mix(self.next_key.index ^ mix(self.commands))
    }
}
