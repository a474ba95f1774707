//! An idle client keeps no large replies in its session.
//!
//! The servers forget stored replies only when a later log entry of the session acknowledges them, and an
//! idle client writes no entry. So when the client has all answers, and they are large, the relay uses up the
//! next sequence number with `ONCE … DISCARD`, which acknowledges all earlier numbers. The client does not
//! wait for that.

use quorate_resp::encode_command;

use super::state::{ConnectionState, Watch};
use super::{Output, Relay};

/// An idle client keeps at most this many bytes for each reply that a busy client may keep: 64,000 bytes by
/// default.
const IDLE_BYTES_PER_ANSWER: u64 = 64;

impl Relay {
    /// Whether the session stores so much that the relay must acknowledge it as soon as the client is idle.
    pub(super) fn stores_much(&self) -> bool {
        self.stored_bytes > self.kept_max.saturating_mul(IDLE_BYTES_PER_ANSWER)
    }

    /// Acknowledges all replies, unless a command is under way, or the next command depends on the last.
    pub(super) fn acknowledge<R>(&mut self, out: &mut Output<R>) {
        let is_idle = self.state == ConnectionState::AwaitingReplies && self.commands.is_empty();
        let is_free = is_idle && self.is_counted && self.watch == Watch::None && !self.caches_next;
        let Some(session) = self.session.as_deref().filter(|_| is_free) else { return };
        let (number, acknowledged) = ((self.latest + 1).to_string(), self.latest.to_string());
        encode_command(
            &mut out.server,
            &[b"ONCE", session, number.as_bytes(), acknowledged.as_bytes(), b"DISCARD"],
        );
        (self.latest, self.stored_bytes, self.awaits_acknowledgement) = (self.latest + 1, 0, true);
        // A proxy may halt the session if the acknowledgement fails. `SESSION USE` continues it.
        self.kept = self.kept.max(self.kept_max);
    }
}
