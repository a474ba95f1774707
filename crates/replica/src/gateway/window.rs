//! The commands in the gateway's window, and their sums.

use bytes::Bytes;
use quorate_keyspace::Command;

use super::pending::read_bytes;
use crate::admission::charge::{Charge, InFlight};
use crate::command::{Reply, ReplyError, Seq, SessionKey};
use crate::machine::users::Caller;
use crate::request::{Answer, ConnectionId, Ticket};

/// A read that is answered while a write of the same connection is applied: just before it, or just after it.
#[derive(Clone, Debug)]
pub(crate) struct AttachedRead {
    pub(crate) connection: ConnectionId,
    pub(crate) tag: u64,
    pub(crate) caller: Caller,
    pub(crate) command: Command,
    pub(crate) retry: Retry,
    pub(crate) charge: Charge,
}

/// The session and the sequence number of a read that may be a retry. Boxed, because retries are rare.
pub(crate) type Retry = Option<Box<(SessionKey, Seq)>>;

#[derive(Debug)]
pub(super) struct PendingWrite {
    pub(super) ticket: Ticket,
    /// The write, as encoded in the log.
    pub(super) write: Bytes,
    pub(super) charge: Charge,
    /// The client that waits for the reply; `None` after it was answered.
    pub(super) waiter: Option<(ConnectionId, u64)>,
    /// The connection of that client, also after a timeout.
    pub(super) connection: Option<ConnectionId>,
    /// On the clock of [`Gateway::request_clock_ms`](super::Gateway::request_clock_ms).
    pub(super) arrived_ms: u64,
    /// Reads that are answered from the state before this write.
    pub(super) before: Vec<AttachedRead>,
    /// Reads that are answered from the state after this write.
    pub(super) after: Vec<AttachedRead>,
}

/// What the window holds, for the comparison with its limits.
#[derive(Debug, Default)]
pub(super) struct Load {
    pub(super) commands: usize,
    pub(super) bytes: usize,
    pub(super) in_flight: InFlight,
}

impl Load {
    #[inline]
    pub(super) fn add(&mut self, write: &PendingWrite) {
        self.commands += 1;
        self.bytes += write.write.len();
        self.in_flight.add(write.charge);
        write.before.iter().chain(&write.after).for_each(|read| self.add_read(read));
    }

    #[inline]
    pub(super) fn remove(&mut self, write: &PendingWrite) {
        self.commands -= 1;
        self.bytes -= write.write.len();
        self.end_flight(write);
        write.before.iter().chain(&write.after).for_each(|read| self.remove_read(read));
    }

    #[inline]
    fn end_flight(&mut self, write: &PendingWrite) {
        sabotage!(end_flight(write.waiter.is_none()));
        self.in_flight.remove(write.charge);
    }

    pub(super) fn add_read(&mut self, read: &AttachedRead) {
        self.commands += 1;
        self.bytes += read.bytes();
        self.in_flight.add(read.charge);
    }

    pub(super) fn remove_read(&mut self, read: &AttachedRead) {
        self.commands -= 1;
        self.bytes -= read.bytes();
        self.in_flight.remove(read.charge);
    }
}

impl PendingWrite {
    /// Answers the waiting client and the attached reads with errors.
    pub(super) fn fail(
        &mut self,
        write_error: &ReplyError,
        read_error: &ReplyError,
        answers: &mut Vec<Answer>,
    ) {
        answers.extend(self.before.drain(..).map(|read| read.refused(read_error)));
        if let Some((connection, tag)) = self.waiter.take() {
            answers.push(Answer { connection, tag, reply: Reply::Error(write_error.clone()) });
        }
        answers.extend(self.after.drain(..).map(|read| read.refused(read_error)));
    }
}

impl AttachedRead {
    pub(super) fn refused(self, error: &ReplyError) -> Answer {
        Answer { connection: self.connection, tag: self.tag, reply: Reply::Error(error.clone()) }
    }

    pub(super) fn bytes(&self) -> usize {
        read_bytes(&self.command)
    }
}
