//! The commands of a connection with `SESSION USE` keep their order, even if the client retries them. Three
//! rules ensure that:
//!
//! - A command runs only if the previous command of its connection has a final answer. Otherwise it could
//!   overtake a command that a server has refused for the moment, and that the client sends again.
//! - A client can let its reads pass through the log. The session stores their replies, so a retry does not
//!   see the writes that were sent behind the read.
//! - A retried read without a stored reply is refused if a later command has run.
//!
//! **The limit for the work of a read is part of the log format.** Change it only for a new format level.

use quorate_keyspace::levels::LEVEL_OF_ORDERED_RETRIES;
use quorate_keyspace::{Command, ErrorText, Reply as Data};

use super::entry::{self, OnceName, StateLimits};
use super::once::lacks_room;
use super::session::Admission;
use super::users::Caller;
use super::{Batch, Machine};
use crate::command::{Reply, ReplyError, Seq, SessionKey};

/// The most work of a read in the log, in the units of [`WORK_MAX`](quorate_keyspace::view::WORK_MAX): 5 ms.
/// All servers run such a read, and their other clients wait meanwhile.
const STORED_READ_WORK_MAX: u64 = 50_000;

impl Machine {
    pub(crate) fn orders_retries(&self) -> bool {
        self.level >= LEVEL_OF_ORDERED_RETRIES
    }

    /// Whether this command would run before the command that it follows.
    pub(super) fn overtakes(&self, name: &OnceName) -> bool {
        sabotage!(overtakes());
        let previous = Seq(name.seq.0.saturating_sub(name.follows.into()));
        name.follows > 0
            && previous > name.acknowledged
            && self.sessions.is_unsettled(name.session, previous)
            && self.sessions.is_unsettled(name.session, name.seq)
    }

    /// Whether this command is a read that is in the log only so that its reply is stored.
    pub(super) fn stores_read(&self, name: &OnceName, command: &Command) -> bool {
        name.is_counted && !command.is_write() && self.orders_retries()
    }

    /// Runs such a read. If its reply cannot be stored, the number stays unused, so no later command of the
    /// connection runs. The client then retries the read outside of the log.
    pub(super) fn store_read(
        &mut self,
        batch: &mut Batch,
        name: &OnceName,
        read: (&Caller, &Command),
        limits: &StateLimits,
    ) -> Reply {
        if self.overtakes(name) {
            return Reply::Error(ReplyError::OutOfOrder);
        }
        let number = (name.seq, name.acknowledged, name.checksum);
        match self.sessions.admit_client(name.session, number, self.now_ms(), limits) {
            Admission::Fresh => {}
            Admission::Repeat(reply) => return reply.into(),
            Admission::Refused(ReplyError::RepliesFull { .. } | ReplyError::RefusedBefore) => {
                return Reply::Error(ReplyError::ReadNotStored);
            }
            Admission::Refused(error) => return Reply::Error(error),
        }
        (batch.work_max, batch.is_exhausted) = (Some(STORED_READ_WORK_MAX), false);
        let reply = self.run_in_session(batch, name, read, limits);
        batch.work_max = None;
        if batch.is_exhausted || lacks_room(&reply) || reply == Data::Error(ErrorText::ReplyTooLarge.into()) {
            return Reply::Error(ReplyError::ReadNotStored);
        }
        self.sessions.record_client(name.session, number, &reply, self.now_ms(), limits);
        reply.into()
    }

    /// The answer to a retried read, unless the read may run on the current state.
    pub(crate) fn answer_retry(
        &self,
        (session, seq): (SessionKey, Seq),
        caller: &Caller,
        command: &Command,
    ) -> Option<Reply> {
        sabotage!(answer_retry());
        if self.sessions.is_of_other(session, &caller.login().user) {
            return None;
        }
        let replies = self.sessions.replies_of(session)?;
        match replies.get(seq).filter(|stored| stored.checksum == entry::checksum_of(command)) {
            Some(stored) => Some(stored.reply.clone().into()),
            None => replies.has_later(seq).then_some(Reply::Error(ReplyError::ReadOvertaken)),
        }
    }
}

#[cfg(test)]
mod tests;
