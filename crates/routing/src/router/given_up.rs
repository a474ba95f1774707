//! Disconnects a client after a relay has given up one of the client's settings, that is, has stopped
//! retrying it. A *setting* is a command that changes the state of the connection.
//!
//! Redis libraries send `SELECT` or a login without looking at the answer. If no server has answered such a
//! command and the client stayed connected, its next commands would run in another database, or as another
//! user.

use super::{Expected, Router};
use crate::target::Target;

impl Router {
    /// Ends the client's connection if `reply` says that a relay has given up a command that changes a
    /// setting. Also notes that the relay has dropped an open transaction.
    pub(super) fn end_if_setting_is_given_up(&mut self, expected: &Expected, reply: &[u8]) {
        sabotage!(end_if_setting_is_given_up());
        if !reply.starts_with(b"-INDOUBT") && !crate::session::is_unsent(reply) {
            return;
        }
        self.transaction.iter_mut().for_each(|transaction| transaction.is_given_up = true);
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

#[cfg(test)]
mod tests {
    use quorate_keyspace::Sharding;

    use super::*;
    use crate::Output;

    #[test]
    fn the_copies_of_a_transaction_that_was_given_up_count_as_memory() {
        let mut router = Router::new(Sharding::new(1, false).unwrap(), (1..=1).collect(), "", None);
        let (mut out, value) = (Output::default(), "v".repeat(1 << 20));
        router.command(Ok(vec!["MULTI".into()]), &mut out);
        router.command(Ok(vec!["SET".into(), "k".into(), value.into()]), &mut out);
        router.received(1, "+OK\r\n".into(), &mut out);
        assert!(router.memory_bytes() < 1 << 20, "the relay counts the command");
        router.received(1, "-INDOUBT no server has answered\r\n".into(), &mut out);
        assert!(router.memory_bytes() >= 1 << 20);
    }
}
