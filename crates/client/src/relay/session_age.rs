//! A relay replaces its session when half of the session's TTL has passed.
//!
//! If a retry finds that its session has expired, the relay cannot tell whether the first attempt has run,
//! and the client gets `SESSIONEXPIRED`. So a write must never begin in a session that is about to expire.
//! The time of expiry is unknown to the relay: only writes extend a session, the relay does not know which
//! commands write, and in a sharded cluster the session expires separately in each group. But no session
//! expires before its TTL has passed since it was opened.

use bytes::Bytes;
use quorate_resp::encode_command;

use super::read_order::RETRY_MS_MIN;
use super::state::{ConnectionState, Watch};
use super::{Output, Relay, SESSION_TTL_MS};

/// The second half of a session's TTL is left for retries, and for this many milliseconds more.
const RETRY_RESERVE_MS: u64 = 30_000;
/// The longest TTL that a server accepts.
const TTL_MS_MAX: u64 = 86_400_000;

impl Relay {
    /// Tells the relay for how many milliseconds its caller retries a command. Sessions live long enough for
    /// that.
    pub fn retry_for(&mut self, retry_ms: u64) {
        let ttl_ms = retry_ms.saturating_add(RETRY_RESERVE_MS).saturating_mul(2);
        self.ttl_ms = ttl_ms.clamp(SESSION_TTL_MS, TTL_MS_MAX);
        self.reads.is_impatient = retry_ms < RETRY_MS_MIN;
    }

    /// Tells the relay the time of a monotonic clock, before each command of the client, each new connection,
    /// and the replies that have just arrived. A relay that is never told the time keeps its session until
    /// the session expires.
    pub fn set_time(&mut self, now_ms: u64) {
        sabotage!(set_time());
        self.now_ms = now_ms;
    }

    /// When the session was requested, by the clock of [`Self::set_time`].
    #[must_use]
    pub fn session_since_ms(&self) -> u64 {
        self.session_since_ms
    }

    /// Like [`Self::continue_session`], for a session that another relay has requested at this time.
    pub fn continue_session_from(&mut self, session: (Bytes, u64), since_ms: u64) {
        if self.session.is_none() {
            self.continue_session(session);
            self.session_since_ms = since_ms;
        }
    }

    pub(super) fn has_old_session(&self) -> bool {
        self.session.is_some() && self.now_ms.saturating_sub(self.session_since_ms) > self.ttl_ms / 2
    }

    /// Whether the next command needs a younger session. A retry must stay in its session, and a transaction
    /// must stay in the session in which its keys were watched.
    pub(super) fn must_replace_session(&self) -> bool {
        self.has_old_session()
            && !self.sends_transaction
            && self.watch == Watch::None
            && !self.commands[self.sent].request.is_read()
            && self.commands[self.sent].number == 0
            // The queue is scanned only when nothing is in flight, so that a long pipeline is scanned only
            // once.
            && (self.answered < self.sent || self.commands.iter().all(|command| command.number == 0))
    }

    /// Closes the session, all of whose commands are answered, and opens another session.
    pub(super) fn replace_session<R>(&mut self, out: &mut Output<R>) {
        if self.has_pool {
            // The caller closes the session, even if this connection breaks.
            return self.forget_session();
        }
        let session = self.session.take().unwrap_or_default();
        encode_command(&mut out.server, &[&b"SESSION"[..], b"CLOSE", &session]);
        self.replaced = Some(session);
        self.forget_session();
        self.open_session(out);
        self.state = ConnectionState::AwaitingSessionClose;
    }
}
