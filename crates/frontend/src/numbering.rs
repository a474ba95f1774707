//! `SESSION USE`: the server numbers the commands of a connection, so that the client can retry them
//! unchanged on another connection.

use quorate_replica::command::{Seq, SessionId};

use crate::transaction::Once;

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
}

impl Numbering {
    /// `first` is the number of the command after `SESSION USE`.
    pub fn new(session: SessionId, first: Seq, repeated: Seq) -> Self {
        // `SESSION USE` itself is counted first, which advances `next` to `first`.
        Self { session, next: Seq(first.0 - 1), first, repeated }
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

    /// Advances to the next number, because a command has taken its place in the queue of answers.
    pub(crate) fn count(&mut self) {
        self.next.0 += 1;
    }
}
