//! The connection state of one client, which lasts from one command to the next.

use bytes::{Bytes, BytesMut};
use quorate_keyspace as keyspace;
use quorate_replica::command::{Operation, Seq, SessionId};
use quorate_replica::machine::entry::LoggedWrite;
use quorate_resp::{Encoder, Protocol};

use crate::arrived::Arrived;
use crate::message::Message;
use crate::messages::Closed;
use crate::numbering::Numbering;
use crate::outbox::Outbox;
use crate::page::MESSAGES_UNREAD_BYTES_MAX;
use crate::transaction::{Multi, Once, Queued, Watched};

pub(crate) const OK: &[u8] = b"+OK\r\n";
/// The most commands of one client that may wait for an answer. At this limit, the client's connection is not
/// read.
const WAITING_MAX: usize = 8_192;
/// The most bytes of one client's commands that may wait for an answer. A single larger command is allowed.
const WAITING_BYTES_MAX: usize = 16 << 20;

/// The connection state of one client.
#[derive(Debug)]
pub struct Client {
    /// The protocol of the next answer.
    pub protocol: Protocol,
    /// The number of the selected database.
    pub database: u8,
    /// The database in which the replica counts the latest request. It can differ from the selected one.
    pub(crate) asked_in: u8,
    /// `CLIENT NO-TOUCH`.
    pub is_no_touch: bool,
    /// `CLIENT REPLY`.
    pub replies: Replies,
    /// The number of splits by which the client routes its commands: the number that `GROUP` has told it, or
    /// that it has named with `GROUP EXPECT`. After a further split of this group, its commands are refused.
    pub splits: Option<u8>,
    /// The commands between `MULTI` and `EXEC`.
    pub(crate) multi: Option<Multi>,
    pub(crate) watched: Watched,
    /// A `WATCH` was refused, and the client cannot have seen that before its next `MULTI`.
    pub(crate) has_unseen_refusal: bool,
    /// Set if the client continues a session on this connection (`SESSION USE`).
    pub(crate) numbering: Option<Numbering>,
    pub(crate) outbox: Outbox,
    /// A pending answer will change this state, so the client's next command waits.
    pub(crate) is_held: bool,
    pub(crate) arrived: Arrived,
}

/// Which commands are answered (`CLIENT REPLY`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Replies {
    /// All commands are answered.
    #[default]
    On,
    /// No command is answered.
    Off,
    /// Neither the current command nor the next command is answered.
    SkipNext,
    /// The current command is not answered.
    SkipThis,
}

impl Default for Client {
    fn default() -> Self {
        Self {
            protocol: Protocol::Resp2,
            database: 0,
            asked_in: 0,
            is_no_touch: false,
            replies: Replies::On,
            splits: None,
            multi: None,
            watched: Watched::default(),
            has_unseen_refusal: false,
            numbering: None,
            outbox: Outbox::default(),
            is_held: false,
            arrived: Arrived::default(),
        }
    }
}

impl Client {
    /// The answers that the client has not been given yet.
    pub fn outbox(&self) -> &Outbox {
        &self.outbox
    }

    /// Whether the client's commands are being collected for `EXEC`.
    pub fn is_collecting(&self) -> bool {
        self.multi.is_some()
    }

    /// The database in which the next command runs: `SELECT` also works inside a transaction.
    pub fn next_database(&self) -> u8 {
        self.multi.as_ref().map_or(self.database, |multi| multi.database)
    }

    /// The number of commands since `MULTI` (`None` outside a transaction), and the number of watched keys.
    pub fn transaction(&self) -> (Option<usize>, usize) {
        (self.multi.as_ref().map(|multi| multi.commands.len()), self.watched.len())
    }

    /// The commands since `MULTI` that only the server can run. The server must run them before `EXEC`, see
    /// [`ClientRequest::Exec`](crate::ClientRequest).
    pub fn own_commands(&self) -> Vec<Vec<Bytes>> {
        let queued = self.multi.iter().flat_map(|multi| &multi.commands);
        let own =
            queued.filter_map(|it| if let Queued::Own(arguments) = it { Some(arguments) } else { None });
        own.cloned().collect()
    }

    /// The commands since `MULTI` that run on the data.
    pub(crate) fn queued(&self) -> impl Iterator<Item = &keyspace::Call> {
        let queued = self.multi.iter().flat_map(|multi| &multi.commands);
        queued.filter_map(|it| if let Queued::Data(call) = it { Some(call) } else { None })
    }

    /// Memory of the transaction in progress.
    pub fn transaction_bytes(&self) -> usize {
        self.multi.as_ref().map_or(0, Multi::bytes) + self.watched.bytes()
    }

    /// Whether the client's next command must wait for an earlier answer.
    pub(crate) fn must_wait(&self) -> bool {
        self.is_held
            || self.outbox.waiting() >= WAITING_MAX
            || self.outbox.waiting_bytes() >= WAITING_BYTES_MAX
    }

    /// Adds a message that answers no command. The message is sent before the answer with the tag `before`
    /// (the running number of that answer on the connection).
    pub(crate) fn tell(&mut self, before: u64, message: Message) -> Result<(), Closed> {
        if self.outbox.held_bytes() > MESSAGES_UNREAD_BYTES_MAX {
            return Err(Closed::LeavesMessages(MESSAGES_UNREAD_BYTES_MAX));
        }
        self.outbox.push_message(before, message);
        Ok(())
    }

    /// Handles `RESET`: gives the client the state of a new connection, but keeps its commands and answers. A
    /// proxy that reuses the connection does not ask `GROUP` again, so `splits` stays too.
    pub fn reset(&mut self) {
        let Self { outbox, is_held, arrived, splits, asked_in, .. } = std::mem::take(self);
        *self = Self { asked_in, splits, outbox, is_held, arrived, ..Self::default() };
    }

    /// Ends the transaction without running it.
    pub(crate) fn end_transaction(&mut self) {
        self.multi = None;
        (self.watched, self.has_unseen_refusal) = (Watched::default(), false);
    }

    /// Makes the open transaction fail, if there is one, because one of its commands was refused.
    pub(crate) fn fail_transaction(&mut self) {
        if let Some(multi) = &mut self.multi {
            multi.fail();
        }
    }

    /// The session and sequence number of this command, if the client continues a session that stores the
    /// reply.
    pub(crate) fn once(&self, command: &keyspace::Command) -> Option<Once> {
        self.numbering.as_ref().filter(|numbering| numbering.numbers(command)).map(Numbering::once)
    }

    /// The operation that the replica must perform for a command.
    pub(crate) fn operation(&self, command: keyspace::Command, once: Option<Once>) -> Operation {
        match (once, &self.numbering) {
            (Some(once), _) => once.run(command),
            (None, _) if command.is_write() => Operation::Write(LoggedWrite::Plain(command)),
            (None, Some(numbering)) => numbering.read(command),
            (None, None) => Operation::Read(command),
        }
    }

    /// Handles `SESSION USE`. `has_watched` is true if the client has watched keys on a connection that has
    /// ended.
    pub(crate) fn continue_session(&mut self, numbering: Numbering, has_watched: bool) -> Bytes {
        self.numbering = Some(numbering);
        if has_watched {
            self.watched.lose();
        }
        Bytes::from_static(OK)
    }

    /// The numbering after `SESSION AT`. `None` if the client continues no session, or the number is too low.
    pub fn numbering_at(&self, next: Seq) -> Option<Numbering> {
        self.numbering?.at(next)
    }

    /// The session that the client continues.
    pub fn session(&self) -> Option<SessionId> {
        self.numbering.as_ref().map(Numbering::session)
    }

    /// Whether the client's next command may be a retry of a command that was sent on another connection.
    pub fn repeats(&self) -> bool {
        self.numbering.is_some_and(|numbering| numbering.repeats())
    }

    /// Whether the command that has just run gets no answer (`CLIENT REPLY`). Also advances the sequence
    /// number and the reply mode, so it must be called exactly once for each command.
    pub(crate) fn is_silent(&mut self) -> bool {
        self.numbering.iter_mut().for_each(Numbering::count);
        match self.replies {
            Replies::On => false,
            Replies::Off => true,
            Replies::SkipNext => {
                self.replies = Replies::SkipThis;
                true
            }
            Replies::SkipThis => {
                self.replies = Replies::On;
                true
            }
        }
    }

    /// Answers the current command.
    pub(crate) fn answer(&mut self, answer: Bytes) {
        if !self.is_silent() {
            self.outbox.push(answer);
        }
    }

    /// Answers the current command even after `CLIENT REPLY OFF`.
    pub(crate) fn confirm(&mut self, answer: Bytes) {
        self.is_silent();
        self.outbox.push(answer);
    }

    /// Answers the current command with bytes that many clients share.
    pub(crate) fn answer_shared(&mut self, answer: Message) {
        if !self.is_silent() {
            self.outbox.push_shared(answer);
        }
    }

    pub(crate) fn begin_transaction(&mut self) {
        if std::mem::take(&mut self.has_unseen_refusal) {
            self.watched.lose();
        }
        self.multi = Some(Multi::new(self.database));
    }

    pub(crate) fn refuse(&mut self, error: &str) {
        let mut answer = BytesMut::new();
        Encoder::new(&mut answer, self.protocol).error(error);
        self.answer(answer.freeze());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_reply_skip_silences_itself_and_the_next_command() {
        let mut client = Client::default();
        assert!(!client.is_silent());
        client.replies = Replies::SkipNext;
        assert_eq!([client.is_silent(), client.is_silent(), client.is_silent()], [true, true, false]);
        client.replies = Replies::Off;
        assert_eq!([client.is_silent(), client.is_silent()], [true, true]);
    }
}
