//! Accounted memory: the size of the state, by a formula that gives the same result on all servers.

use quorate_keyspace::levels::LEVEL_OF_DATA_BUDGETS;
use quorate_keyspace::view::FULL_DISK;
use quorate_keyspace::{CommandError, Reply};

use crate::command::{Seq, SessionKey};
use crate::machine::Machine;
use crate::machine::entry::Victim;
use crate::machine::replies::REPLY_OVERHEAD_BYTES;

/// Memory of a client's session besides its stored replies.
pub const SESSION_OVERHEAD_BYTES: u64 = 200;

/// When memory is full, the stored reply of a client's command may still exceed the memory that the command
/// frees, by at most this number of bytes. Otherwise no client with a session could delete anything.
const SMALL_REPLY_BYTES: u64 = 1 << 10;
/// When memory is full, small replies may take this fraction (1/n) of the limit.
const SMALL_REPLIES_PART: u64 = 4;
/// Bytes that small replies may take however low the limit is.
const SMALL_REPLIES_BYTES_MIN: u64 = 16 << 20;

/// The accounted memory of the state. The process needs more memory than this figure.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Memory {
    /// Bytes of keys and values.
    pub data_bytes: u64,
    /// Bytes of bookkeeping for keys and their deadlines.
    pub overhead_bytes: u64,
    /// Clients' sessions and their stored replies.
    pub session_bytes: u64,
}

impl Memory {
    /// The sum, which is compared with the limit.
    pub fn total(&self) -> u64 {
        self.data_bytes + self.overhead_bytes + self.session_bytes
    }
}

impl Machine {
    /// The accounted memory at the current format level.
    pub fn memory(&self) -> Memory {
        self.memory_at(self.level)
    }

    /// The accounted memory by the formulas of the given format level.
    pub(crate) fn memory_at(&self, level: u16) -> Memory {
        let [data_bytes, overhead_bytes] = self.keyspace().used_bytes(level);
        Memory { data_bytes, overhead_bytes, session_bytes: self.session_bytes() }
    }

    /// The bytes that a client's next command may add, counting both the data and the values in its stored
    /// reply. `None` if no limit applies yet.
    ///
    /// A command that finds no room changes nothing and is not recorded, so the client can retry it. The
    /// command must not be refused after it has run, because the retry would run it twice.
    ///
    /// # Errors
    /// If there is no room for any reply.
    pub(super) fn room_for_reply(
        &self,
        session: SessionKey,
        acknowledged: Seq,
        memory_bytes_max: u64,
    ) -> Result<Option<u64>, Reply> {
        if [0, FULL_DISK].contains(&memory_bytes_max) || self.level < LEVEL_OF_DATA_BUDGETS {
            return Ok(None);
        }
        let used = self.memory().total();
        if used <= memory_bytes_max {
            return Ok(None);
        }
        let small_max = (memory_bytes_max / SMALL_REPLIES_PART).max(SMALL_REPLIES_BYTES_MIN);
        let are_few = self.sessions().small_reply_bytes() <= small_max;
        let small = if are_few { SMALL_REPLY_BYTES } else { 0 };
        let room = self.sessions().acknowledged_bytes(session, acknowledged) + small;
        let refused = CommandError::OutOfMemory { used, limit: memory_bytes_max };
        room.checked_sub(REPLY_OVERHEAD_BYTES).map(Some).ok_or(Reply::Error(refused))
    }

    /// Applies an eviction. A change of the policy may lie between the leader's choice and this entry.
    pub(super) fn evict(&mut self, victim: &Victim) {
        sabotage!(evict(self, victim));
        let Victim { database, key, version, is_by_own_policy } = victim;
        if self.keyspace.allows_eviction(*database, key, *is_by_own_policy) {
            self.keyspace.evict(*database, key, *version);
        }
    }

    pub(crate) fn session_bytes(&self) -> u64 {
        self.sessions().clients() * SESSION_OVERHEAD_BYTES + self.sessions().reply_bytes()
    }
}
