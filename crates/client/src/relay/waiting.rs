//! Supports the caller's timers for silent servers and idle connections.

use super::Relay;
use super::state::ConnectionState;

impl Relay {
    /// Whether the client waits in a blocking command or for messages, so that a long silence is no sign of a
    /// failed server.
    #[must_use]
    pub fn is_blocked(&self) -> bool {
        let oldest = self.commands.iter().find(|command| !command.is_answered);
        oldest.is_none_or(|command| command.request.waits())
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
