//! The relay answers `INDOUBT` itself if a command may have run, and no retry can find out:
//!
//! - A server refuses the retry of a write before it looks for the stored reply, because a permission was
//!   revoked or the cluster was split. That refusal alone would say that the write has not run.
//! - A change of the users has no stored reply. A retry would run it again, and could undo a newer change.

use bytes::Bytes;
use memchr::memmem;

use super::request::Role;
use super::state::ConnectionState;
use super::{Answer, Output, Relay};

const RETRY_REFUSED: &[u8] = b"INDOUBT the command may have run, and its retry was refused: ";
const USERS_IN_DOUBT: &str =
    "INDOUBT the change of the users may have run, so it was not sent again. Check the result with ACL LIST";

/// A server or a proxy can send these errors although an earlier attempt has run.
const EARLY_REFUSALS: [&[u8]; 2] = [b"NOPERM", b"CROSSSLOT"];

impl Relay {
    /// Looks at the error for a retry of the oldest command in flight, and replaces it by `INDOUBT` if the
    /// command may have run.
    pub(super) fn doubt_refusal(&mut self, error: &[u8]) {
        sabotage!(doubt_refusal());
        let command = &mut self.commands[self.answered];
        let is_early = EARLY_REFUSALS.iter().any(|class| error.starts_with(class));
        self.has_refused_retry |= is_early && self.is_queueing;
        let names_one = || EARLY_REFUSALS.iter().any(|class| memmem::find(error, class).is_some());
        let is_aborted = error.starts_with(b"EXECABORT") && (self.has_refused_retry || names_one());
        if command.request.effect.writes() && (is_early || is_aborted) {
            command.refusal = Some(Bytes::from([RETRY_REFUSED, error].concat()));
        }
    }

    /// Gives up a transaction if this error refuses the retry of its `MULTI`, and returns whether it has.
    /// Otherwise its commands would run one by one, although the transaction may have run. Nothing is in
    /// flight behind such a `MULTI`.
    pub(super) fn doubt_transaction<R>(&mut self, error: &[u8], out: &mut Output<R>) -> bool {
        let is_beginning = self.commands[0].request.role == Role::Multi && !self.is_queueing;
        let Some(multi) = self.commands.pop_front_if(|_| is_beginning && error.starts_with(b"NOPERM")) else {
            return false;
        };
        (self.sent, self.sends_transaction, self.is_counted) = (0, false, false);
        let doubt = Bytes::from([RETRY_REFUSED, error].concat());
        self.refuse_transaction(&doubt, multi.is_answered);
        out.client.extend((!multi.is_answered && !multi.is_silent).then_some(Answer::Refused(doubt)));
        true
    }

    /// Whether the next reply belongs to a change of the users. Such a command is sent only when nothing is
    /// in flight.
    fn awaits_change_of_users(&self) -> bool {
        self.state == ConnectionState::AwaitingReplies
            && self.answered < self.sent
            && self.commands[self.answered].request.role == Role::ChangeOfUsers
            && !self.is_queueing
    }

    /// Looks at a temporary error. All but `INDOUBT` show that a change of the users has not run.
    pub(super) fn note_temporary_error(&mut self, error: &[u8]) {
        if self.awaits_change_of_users() && !error.starts_with(b"INDOUBT") {
            self.commands[self.answered].sends = 0;
        }
    }

    /// Keeps a change of the users from being sent again, because its connection has ended.
    pub(super) fn doubt_change_of_users(&mut self) {
        if self.awaits_change_of_users() && self.commands[self.answered].sends > 0 {
            self.commands[self.answered].request.role = Role::Refused(USERS_IN_DOUBT);
        }
    }
}
