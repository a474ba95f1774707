//! What the caller of a relay needs for its timers.

use super::Relay;
use super::state::ConnectionState;

impl Relay {
    /// Whether the client is waiting for an element or a message, so that a long silence says nothing about
    /// the server.
    #[must_use]
    pub fn is_blocked(&self) -> bool {
        let oldest = self.commands.iter().find(|command| !command.is_answered);
        oldest.is_none_or(|command| command.request.waits())
    }

    /// The connection was idle for a while, so it may have ended unnoticed, and the session may have expired.
    /// The next command is sent only after the server has confirmed the session. Otherwise, nothing would
    /// show that the command has not run.
    pub fn was_idle(&mut self) {
        sabotage!(was_idle());
        if self.state == ConnectionState::AwaitingReplies && self.commands.is_empty() {
            self.kept = self.kept.max(self.kept_max);
        }
    }
}
