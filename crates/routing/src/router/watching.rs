//! `WATCH` and `UNWATCH`. After `WATCH`, the next transaction goes to the group that stores the watched keys.

use quorate_keyspace::ErrorText;
use quorate_keyspace::commands::is_word;

use super::{Expected, Output, Router};
use crate::replies::{error, is_error};
use crate::session::is_unsent;

/// More commands behind a refused `WATCH` count as a transaction, because searching them would take long.
const SEARCHED_COMMANDS_MAX: usize = 1_000;

impl Router {
    /// Handles a `WATCH` with a key of this group. Like every command, it first waits for the answers from
    /// other groups, including the answer to an earlier `WATCH`.
    pub(super) fn watch(&mut self, group: u8, out: &mut Output) -> bool {
        self.resending.has_lost_watch |= self.waiting.front().is_some_and(|next| next.is_overtaken);
        match self.watched {
            Some(watched) if watched != group => self.answer(error(ErrorText::CrossSlot.text()), out),
            Some(_) | None => self.pass_watch(group, out),
        }
    }

    /// Handles this group's reply to `WATCH`.
    pub(super) fn has_watched(&mut self, group: u8, reply: &[u8]) {
        // A server replies `ERR` if too many keys are watched. That server must still get the next
        // transaction, so that it can refuse the transaction.
        if !is_error(reply) || reply.starts_with(b"-ERR") && !is_unsent(reply) {
            self.watched = Some(group);
        }
        self.note_answer_to_watch(reply);
    }

    /// Looks at the answer to a `WATCH`. If that is an error, a transaction that the client has sent without
    /// waiting for it must not run.
    pub(super) fn note_answer_to_watch(&mut self, answer: &[u8]) {
        if !is_error(answer) || self.transaction.is_some() {
            return;
        }
        let mut names =
            self.waiting.iter().take(SEARCHED_COMMANDS_MAX).filter_map(|it| it.words.as_ref().ok()?.first());
        self.resending.has_lost_watch |=
            self.waiting.len() > SEARCHED_COMMANDS_MAX || names.any(|name| is_word(name, "multi"));
    }

    /// Handles `UNWATCH`.
    pub(super) fn unwatch(&mut self, out: &mut Output) -> bool {
        let is_sent = match self.watched {
            // The reply to an earlier `WATCH` must arrive first, or it would mark the keys as watched again.
            _ if self.sent.iter().any(|(expected, _)| matches!(expected, Expected::Watch)) => false,
            Some(group) => self.pass(group, Expected::Answer { blocks: false }, out),
            None => self.pass_to_any(self.any(), Vec::new(), out),
        };
        if is_sent {
            self.end_watch();
        }
        is_sent
    }

    /// Forgets the watched keys, and returns their group.
    pub(super) fn end_watch(&mut self) -> Option<u8> {
        self.session.iter_mut().for_each(|session| session.has_lost_watch = false);
        self.resending.has_lost_watch = false;
        self.watched.take()
    }
}
