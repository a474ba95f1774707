//! `WATCH` and `UNWATCH`. The group that has watched keys gets the next transaction.

use quorate_keyspace::ErrorText;

use super::{Expected, Output, Router};
use crate::replies::{error, is_error};
use crate::session::is_unsent;

impl Router {
    /// The next command is `WATCH` with a key of this group. It waits for the answer to a `WATCH` in another
    /// group, as every command does.
    pub(super) fn watch(&mut self, group: u8, out: &mut Output) -> bool {
        match self.watched {
            Some(watched) if watched != group => self.answer(error(ErrorText::CrossSlot.text()), out),
            Some(_) | None => self.pass_watch(group, out),
        }
    }

    /// This group has answered `WATCH`.
    pub(super) fn has_watched(&mut self, group: u8, reply: &[u8]) {
        // A server answers `ERR` if there are too many keys. Then it must get the next transaction, which it
        // refuses.
        if !is_error(reply) || reply.starts_with(b"-ERR") && !is_unsent(reply) {
            self.watched = Some(group);
        }
    }

    /// The next command is `UNWATCH`.
    pub(super) fn unwatch(&mut self, out: &mut Output) -> bool {
        let is_sent = match self.watched {
            // The answer to an earlier `WATCH` must not come after this.
            _ if self.sent.iter().any(|(expected, _)| matches!(expected, Expected::Watch)) => false,
            Some(group) => self.pass(group, Expected::Answer { blocks: false }, out),
            None => self.pass_to_any(self.any(), Vec::new(), out),
        };
        if is_sent {
            self.end_watch();
        }
        is_sent
    }

    /// Returns the group in which keys were watched.
    pub(super) fn end_watch(&mut self) -> Option<u8> {
        self.session.iter_mut().for_each(|session| session.has_lost_watch = false);
        self.watched.take()
    }
}
