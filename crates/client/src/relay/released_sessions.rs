//! A relay leaves no session behind. Only its user can close a session, and the relay's connection may be
//! gone, blocked, in a transaction, or logged in as another user. So the relay *releases* each session that
//! it no longer uses, together with its login, and the caller closes the session on another connection.

use bytes::Bytes;
use quorate_resp::encode_command;

use super::request::Role;
use super::state::ConnectionState;
use super::{Output, Relay};

/// The most released sessions that wait for the caller. Further sessions are left to expire.
const RELEASED_MAX: usize = 64;

/// A session that its relay no longer uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReleasedSession {
    /// The argument for `SESSION CLOSE`.
    pub id: Bytes,
    /// The [login](Relay::login) of the session's user. No other user can continue or close the session.
    pub login: Vec<Bytes>,
    /// Whether another relay may continue the session. If not, a command of the session may be in doubt.
    pub is_reusable: bool,
    /// The highest sequence number that was sent.
    pub(super) latest: u64,
    /// When the session was requested, by the clock of [`Relay::set_time`].
    pub since_ms: u64,
}

impl Relay {
    /// The id of the session in use.
    #[must_use]
    pub fn session(&self) -> Option<&Bytes> {
        self.session.as_ref()
    }

    /// Takes a session that the relay has released.
    pub fn take_released_session(&mut self) -> Option<ReleasedSession> {
        self.released.pop()
    }

    /// Releases the session, because the caller closes the connection for good.
    pub fn release_session(&mut self) {
        // A transaction without `EXEC`, watched keys and subscriptions end with the connection, and leave
        // nothing in doubt. But the server may have numbered the commands of a client that listened.
        let is_settled =
            matches!(self.state, ConnectionState::AwaitingReplies | ConnectionState::Disconnected)
                && self.is_idle()
                && !self.has_missed_messages
                && !self.awaits_acknowledgement;
        self.end_session(is_settled);
    }

    /// Ends the session, because the client leaves. The caller sends the output, and then closes the
    /// connection for good. If this connection cannot close the session, the relay releases it. The caller
    /// then waits for the end of this connection, because the closing could overtake a write.
    pub fn close_session<R>(&mut self, out: &mut Output<R>) {
        if self.can_close_here()
            && let Some(session) = self.session.take()
        {
            encode_command(&mut out.server, &[&b"SESSION"[..], b"CLOSE", &session]);
        }
        self.end_session(false);
    }

    fn can_close_here(&self) -> bool {
        let mut in_flight = self.commands.range(self.answered..self.sent).map(|command| &command.request);
        let is_held = in_flight.any(|request| request.blocks() || request.role == Role::Subscription);
        self.is_connected() && !(is_held || self.sends_transaction || self.is_restricted())
    }

    #[cfg_attr(not(feature = "sabotage"), allow(unused_variables, reason = "a deliberate bug needs it"))]
    fn is_released(&self, is_settled: bool) -> bool {
        sabotage!(is_released(is_settled));
        self.released.len() < RELEASED_MAX
    }

    /// Stops using the session, and releases it. `is_settled` says that no command can arrive in this session
    /// any more.
    pub(super) fn end_session(&mut self, is_settled: bool) {
        if let Some(id) = self.session.take() {
            self.release(id, is_settled);
        }
        (self.latest, self.stored_bytes, self.is_counted) = (0, 0, false);
    }

    /// Releases the previous session if the connection has ended before the reply to its `SESSION CLOSE`.
    pub(super) fn release_replaced_session(&mut self) {
        if let Some(id) = self.replaced.take() {
            self.release(id, false);
        }
    }

    fn release(&mut self, id: Bytes, is_reusable: bool) {
        if self.is_released(is_reusable) {
            let (login, latest, since_ms) = (self.login(), self.latest, self.session_since_ms);
            self.released.push(ReleasedSession { id, login, is_reusable, latest, since_ms });
        }
    }
}
