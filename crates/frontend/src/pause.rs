//! `CLIENT PAUSE`: commands of this server's clients wait, and run later in the same order.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_keyspace::{self as keyspace, Flags, Keyspace};
use quorate_replica::command::Operation;
use quorate_replica::machine::entry::LoggedWrite;
use quorate_replica::replica::{ConnectionId, Request};

use crate::messages::{ClientRequest, Input, Output};

/// The current pause, and the requests that wait for its end.
#[derive(Debug, Default)]
pub(crate) struct Pause {
    /// When the pause ends; `None` if there is no pause.
    until: Option<Duration>,
    /// Reads wait, too.
    is_for_reads: bool,
    waiting: Vec<Request>,
    /// The clients that have waiting requests.
    clients: BTreeSet<ConnectionId>,
    /// The command that has begun the pause is still running.
    begins: bool,
}

impl Pause {
    pub(crate) fn is_on(&self) -> bool {
        self.until.is_some()
    }

    /// The clients whose commands wait.
    pub(crate) fn clients(&self) -> &BTreeSet<ConnectionId> {
        &self.clients
    }

    /// Begins a pause, or extends the current pause. A second pause never shortens or weakens the first.
    pub(crate) fn begin(&mut self, until: Duration, is_for_reads: bool) {
        self.begins = self.until.is_none();
        self.until = self.until.max(Some(until));
        self.is_for_reads |= is_for_reads;
    }

    /// Whether this input is the transaction that begins the pause. The rest of that transaction still runs.
    pub(crate) fn is_begun_by(&mut self, input: &Input<'_>) -> bool {
        // No other command can come between `Input::Pause` and the end of the command that caused it. So the
        // next of these inputs belongs to that command.
        let is_end = matches!(input, Input::Command(_) | Input::Answered(..) | Input::Refused(..));
        let begins = is_end && std::mem::take(&mut self.begins);
        begins && matches!(input, Input::Command(call) if matches!(call.order, ClientRequest::Exec(_)))
    }

    /// Removes the requests that must wait from `out.requests`, starting at the index `from`.
    pub(crate) fn hold(&mut self, from: usize, out: &mut Output) {
        if self.until.is_none() {
            return;
        }
        for request in out.requests.split_off(from) {
            if self.holds(&request) {
                // A read-only script may run during the pause. Only the keyspace knows whether a script is
                // read-only, so ask the caller to pass the keyspace in (`Input::Look`).
                out.looks |= !self.is_for_reads && runs_script(&request);
                self.clients.insert(request.connection);
                self.waiting.push(request);
            } else {
                out.requests.push(request);
            }
        }
    }

    fn holds(&self, request: &Request) -> bool {
        sabotage!(holds(request));
        let holds_reads = self.is_for_reads || self.clients.contains(&request.connection);
        match &request.operation {
            _ if is_not_paused(request) => holds_reads,
            Operation::Write(_) => true,
            Operation::InSession(..) if request.operation.read().is_some() => holds_reads,
            Operation::InSession(_, write) => !matches!(write, LoggedWrite::ExtendSession { .. }),
            // The server sends this empty read before a login, to check that it is up to date. The read must
            // not wait, so that an administrator can log in and end the pause.
            Operation::Read(keyspace::Command::Transaction(it)) if it.commands.is_empty() => false,
            Operation::Read(_) | Operation::Reread(_) => holds_reads,
            Operation::Backup(_) | Operation::Members(_) | Operation::Follow(_) => false,
        }
    }

    /// Sends the scripts that change nothing, and what their clients have sent after them.
    pub(crate) fn send_reads(&mut self, keyspace: &Keyspace, out: &mut Output) {
        if self.is_for_reads || !self.waiting.iter().any(runs_script) {
            return;
        }
        self.clients.clear();
        for request in std::mem::take(&mut self.waiting) {
            if !self.clients.contains(&request.connection) && changes_nothing(&request, keyspace) {
                out.requests.push(request);
            } else {
                self.clients.insert(request.connection);
                self.waiting.push(request);
            }
        }
    }

    /// Ends the pause if its time is over.
    pub(crate) fn pass(&mut self, now: Duration, out: &mut Output) {
        if self.until.is_some_and(|until| until <= now) {
            out.requests.append(&mut std::mem::take(self).waiting);
        }
    }

    /// Drops the waiting requests of a client that has disconnected.
    pub(crate) fn forget(&mut self, client: ConnectionId) {
        if self.clients.remove(&client) {
            self.waiting.retain(|request| request.connection != client);
        }
    }
}

fn runs_script(request: &Request) -> bool {
    request.operation.is_write() && request.operation.command().is_some_and(keyspace::Command::runs_script)
}

fn is_not_paused(request: &Request) -> bool {
    let calls = request.operation.command().map_or(&[][..], keyspace::Command::calls);
    !calls.is_empty() && calls.iter().all(|call| call.spec.has(Flags::NOT_PAUSED))
}

fn changes_nothing(request: &Request, keyspace: &Keyspace) -> bool {
    let is_harmless = |call: &keyspace::Call| {
        !call.spec.is_write() || call.spec.has(Flags::NOT_PAUSED) || keyspace.changes_no_key(call)
    };
    request.operation.command().is_some_and(|command| command.calls().iter().all(is_harmless))
}
