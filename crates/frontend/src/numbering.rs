//! `SESSION USE`: the server numbers the commands of a connection, so that the client can retry them
//! unchanged on another connection.

use quorate_keyspace::{Command, Flags};
use quorate_replica::command::{Operation, Reread, Seq, SessionId};

use crate::transaction::Once;

/// The most commands that a client can have sent behind a command that it retries. A program that continues a
/// saved session names a number that is a million ahead. It repeats its commands on purpose, and its reads
/// show the current data.
const IN_FLIGHT_MAX: u64 = 500_000;

/// The session that a client continues on this connection.
#[derive(Clone, Copy, Debug)]
pub struct Numbering {
    session: SessionId,
    /// The sequence number of the next command. Every command has a number, even if it is refused, only
    /// reads, or is part of a transaction.
    next: Seq,
    /// The client has the answers to all commands before this sequence number.
    first: Seq,
    /// The commands up to this number may be retries of commands that were sent on another connection.
    repeated: Seq,
    /// Reads pass through the log, and the session stores their replies.
    stores_reads: bool,
}

impl Numbering {
    /// `first` is the number of the command after `SESSION USE`.
    pub fn new(session: SessionId, first: Seq, repeated: Seq) -> Self {
        // `SESSION USE` itself is counted first, which advances `next` to `first`.
        Self { session, next: Seq(first.0 - 1), first, repeated, stores_reads: false }
    }

    /// Sets whether the session stores the replies to reads, as after `SESSION USE … STORED`.
    #[must_use]
    pub fn storing_reads(self, stores_reads: bool) -> Self {
        Self { stores_reads, ..self }
    }

    /// Whether this command passes through the log under its sequence number.
    pub(crate) fn numbers(&self, command: &Command) -> bool {
        if command.is_write() {
            !is_single_with(command, Flags::UNNUMBERED)
        } else {
            self.stores_reads && command.is_storable_read()
        }
    }

    /// The operation for the next command, which is a read outside of the log.
    pub(crate) fn read(&self, command: Command) -> Operation {
        let is_retry = self.repeats() && self.repeated.0 - self.next.0 < IN_FLIGHT_MAX;
        // `WATCH` shows no data, and no transaction relies on a `WATCH` that later commands have overtaken.
        if is_retry && !is_single_with(&command, Flags::WATCHES) {
            Operation::Reread(Box::new(Reread { session: self.session, seq: self.next, command }))
        } else {
            Operation::Read(command)
        }
    }

    /// The numbering in which the command after the current command has the number `next`. `None` if the
    /// client has already acknowledged that number.
    pub(crate) fn at(self, next: Seq) -> Option<Self> {
        (next >= self.first).then(|| Self { next: Seq(next.0 - 1), ..self })
    }

    pub(crate) fn session(&self) -> SessionId {
        self.session
    }

    pub(crate) fn once(&self) -> Once {
        sabotage!(once(self.session, self.next));
        let acknowledged = Seq(self.first.0 - 1);
        Once { session: self.session, seq: self.next, acknowledged, is_counted: true }
    }

    /// Whether the next command may have run already.
    pub(crate) fn repeats(&self) -> bool {
        self.next <= self.repeated
    }

    /// Whether commands that follow the next command may have run already.
    pub(crate) fn is_overtaken(&self) -> bool {
        sabotage!(is_overtaken());
        self.next < self.repeated && self.repeated.0 - self.next.0 < IN_FLIGHT_MAX
    }

    /// Advances to the next number, because a command has taken its place in the queue of answers.
    pub(crate) fn count(&mut self) {
        self.next.0 += 1;
    }
}

fn is_single_with(command: &Command, flag: Flags) -> bool {
    matches!(command, Command::Single(call) if call.spec.has(flag))
}
