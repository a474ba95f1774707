//! Disconnects a client after a relay has given up one of the client's settings, that is, has stopped
//! retrying it. A *setting* is a command that changes the state of the connection.
//!
//! Redis libraries send `SELECT` or a login without looking at the answer. If no server has answered such a
//! command and the client stayed connected, its next commands would run in another database, or as another
//! user.

use super::{Expected, Router};
use crate::target::Target;

/// The beginnings of the errors with which a relay gives up a command.
const GIVEN_UP: [&[u8]; 2] = [b"-INDOUBT", b"-ERR the command was not sent"];

impl Router {
    /// Ends the client's connection if `reply` says that a relay has given up a command that changes a
    /// setting.
    pub(super) fn end_if_setting_is_given_up(&mut self, expected: &Expected, reply: &[u8]) {
        sabotage!(end_if_setting_is_given_up());
        if !GIVEN_UP.iter().any(|start| reply.starts_with(start)) {
            return;
        }
        if let Expected::Any(_, changes) | Expected::Exec(changes) = expected {
            self.is_ending |= !changes.is_empty();
        } else if matches!(expected, Expected::Setting(setting) if setting.is_needed()) {
            // The next command of the client gets this error, and that command may be a setting too.
            self.is_ending |= self.round.is_none() && self.transaction.is_none() && self.next_is_setting();
        }
    }

    fn next_is_setting(&self) -> bool {
        let words = self.next_words();
        !words.is_empty()
            && matches!(Target::of(words, self.settings.database(), self.sharding), Target::Change(_))
    }
}
