//! Supports the caller's timers for silent servers and idle connections.

use super::Relay;
use super::effect::Effect;
use super::request::{Request, words};
use super::state::ConnectionState;

impl Relay {
    /// Whether all commands of the client were sent on this connection.
    #[must_use]
    pub fn has_sent_all(&self) -> bool {
        match self.state {
            ConnectionState::AwaitingReplies => self.sent == self.commands.len(),
            ConnectionState::AwaitingMessages { .. } => true,
            ConnectionState::Disconnected
            | ConnectionState::AwaitingSetup(_)
            | ConnectionState::AwaitingSessionClose
            | ConnectionState::AwaitingPool
            | ConnectionState::AwaitingSessionOpen
            | ConnectionState::AwaitingSessionUse
            | ConnectionState::AwaitingLastEntry
            | ConnectionState::AwaitingOutcome(_) => false,
        }
    }

    /// Whether the caller may close the sending side of a socket whose client has left. The commands behind a
    /// blocking command may wait for room, and the server must not take an element for that client meanwhile.
    #[must_use]
    pub fn may_hang_up(&self) -> bool {
        sabotage!(may_hang_up(self));
        self.has_sent_all() || self.awaited().is_some_and(Request::waits)
    }

    /// Whether the relay expects a reply or a message. That may take long, but the caller must check the
    /// health of a silent server.
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        match self.state {
            ConnectionState::Disconnected => false,
            ConnectionState::AwaitingReplies => self.answered < self.sent || self.is_subscribed(),
            ConnectionState::AwaitingMessages { .. }
            | ConnectionState::AwaitingSetup(_)
            | ConnectionState::AwaitingSessionClose
            | ConnectionState::AwaitingPool
            | ConnectionState::AwaitingSessionOpen
            | ConnectionState::AwaitingSessionUse
            | ConnectionState::AwaitingLastEntry
            | ConnectionState::AwaitingOutcome(_) => true,
        }
    }

    /// Whether the client waits in a blocking command or for messages, so that a long silence is no sign of a
    /// failed server.
    #[must_use]
    pub fn is_blocked(&self) -> bool {
        let oldest = self.commands.iter().find(|command| !command.is_answered);
        oldest.is_none_or(|command| command.request.waits())
    }

    /// The name of the command that gets the next reply, if that command may read or write keys, and cannot
    /// end with a timeout. A command that is only queued in a transaction does not count.
    #[must_use]
    pub fn awaited_access(&self) -> Option<&[u8]> {
        words(&self.awaited().filter(|_| self.awaits_access())?.bytes).next()
    }

    /// Whether there is an [awaited access](Self::awaited_access). This takes less time than finding its
    /// name.
    #[must_use]
    pub fn awaits_access(&self) -> bool {
        self.awaited().is_some_and(|request| matches!(request.effect, Effect::Read | Effect::Write))
    }

    /// Whether the next reply answers the client's `AUTH` or `HELLO … AUTH`.
    #[must_use]
    pub fn awaits_login(&self) -> bool {
        self.awaited().is_some_and(Request::is_login)
    }

    /// The words of the command that gets the next reply, if that command neither reads nor writes keys.
    #[must_use]
    pub fn awaited_command_without_data(&self) -> Option<impl Iterator<Item = &[u8]>> {
        self.awaited()
            .filter(|request| request.effect == Effect::Neither)
            .map(|request| words(&request.bytes))
    }

    fn awaited(&self) -> Option<&Request> {
        let is_own = self.reads.skips_reply || self.awaits_acknowledgement;
        let is_answer =
            self.state == ConnectionState::AwaitingReplies && !is_own && self.answered < self.sent;
        self.commands.get(self.answered).filter(|_| is_answer).map(|command| &command.request)
    }

    /// Reports that the connection was idle for a while: it may have ended unnoticed, and the session may
    /// have expired. The relay sends the next command only after the server has confirmed the session.
    /// Otherwise, if the session had expired, the relay could not tell whether the command has run.
    pub fn was_idle(&mut self) {
        sabotage!(was_idle());
        if self.state == ConnectionState::AwaitingReplies && self.commands.is_empty() {
            self.kept = self.kept.max(self.kept_max);
        }
    }
}
