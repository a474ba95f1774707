//! Handles what a server sends. `received` passes each reply to the handler of the connection state, and then
//! sends whatever the reply has unblocked. The parent module has a diagram of the states.
//!
//! Two rules keep writes exactly-once here:
//!
//! - A temporary error is not an answer. The command stays in the queue with its sequence number, and the
//!   relay leaves the server.
//! - After `SESSIONEXPIRED`, a command moves to a new session only if no attempt can have run, neither
//!   of that command nor of a later one. Otherwise, the client gets the error.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_resp::phrases::{NEVER_RUN, OVERTAKEN, UNKNOWN_WORD};

use super::crashes::STOPPED;
use super::effect::Effect;
use super::reply::Reply;
use super::request::{Request, Role};
use super::state::{ClientTransaction, ConnectionState, Watch};
use super::{Answer, Leave, Output, Relay, UNSENT};

impl Relay {
    /// Handles a reply or a push message from the server.
    ///
    /// # Errors
    /// If the relay must leave this server.
    pub fn received<R: Reply>(&mut self, reply: R, out: &mut Output<R>) -> Result<(), Leave> {
        self.receive(reply, false, out)
    }

    /// Handles the error with which a group that was split refuses a command. No retry in this group could
    /// succeed, so the client gets the error. That client must be a router, which sends the command again.
    /// For a blocking command, the error also names the rest of its timeout, and the ids that stand for `$`.
    ///
    /// # Errors
    /// If the relay must leave this server.
    pub fn refused_after_split<R: Reply>(&mut self, refusal: R, out: &mut Output<R>) -> Result<(), Leave> {
        let is_answer = self.state == ConnectionState::AwaitingReplies && self.answered < self.sent;
        if is_answer && let Some(error) = refusal.error() {
            let command = &mut self.commands[self.answered];
            let timed = command.timeout.as_mut().map(|timeout| timeout.append_to(error, self.now_ms));
            let with_starts = command.request.with_starts(timed.as_deref().unwrap_or(error));
            command.refusal = command.refusal.take().or(with_starts).or(timed);
        }
        self.receive(refusal, true, out)
    }

    #[inline]
    fn receive<R: Reply>(&mut self, reply: R, is_final: bool, out: &mut Output<R>) -> Result<(), Leave> {
        if self.awaits_confirmation()
            && let Some((_, count)) = reply.subscriptions()
        {
            self.on_confirmation(reply, count, out);
            self.send(out);
            return Ok(());
        }
        let is_message = self.is_message(&reply);
        if is_message && !matches!(self.state, ConnectionState::AwaitingMessages { .. }) {
            // Drop a message during the setup: the caller may reuse connections, so the message is meant for
            // the previous client.
            if !matches!(self.state, ConnectionState::AwaitingSetup(_)) {
                out.client.push(Answer::Reply(reply));
            }
            return Ok(());
        }
        if self.awaits_acknowledgement && !is_message {
            // After an error, the replies stay until the next write acknowledges them.
            self.awaits_acknowledgement = false;
            return Ok(());
        }
        if self.reads.skips_reply && self.state == ConnectionState::AwaitingReplies {
            return self.on_renewal(&reply);
        }
        if let Some(error) = reply.error().filter(|error| !is_final && self.tries_again(error)) {
            self.reads.note(error);
            let is_last = self.state == ConnectionState::AwaitingReplies && self.answered + 1 == self.sent;
            if is_last && self.is_counted && error.starts_with(UNSENT.as_bytes()) {
                // This attempt has not reached a server.
                self.commands[self.answered].sends -= 1;
            }
            self.note_temporary_error(error);
            return Err(Leave(Bytes::copy_from_slice(error)));
        }
        match self.state {
            // The reply is late, or belongs to no command.
            ConnectionState::Disconnected | ConnectionState::AwaitingPool => {}
            ConnectionState::AwaitingSetup(count) => {
                // The server has refused a login: either the login that the relay's caller has configured, or
                // an `AUTH` of the client that an earlier connection accepted.
                if let Some(error) = reply.error().filter(|error| is_refused_login(error)) {
                    return Err(Leave(Bytes::copy_from_slice(error)));
                }
                self.state = if count > 1 {
                    ConnectionState::AwaitingSetup(count - 1)
                } else {
                    ConnectionState::AwaitingReplies
                };
            }
            // If the session could not be closed, it expires.
            ConnectionState::AwaitingSessionClose => {
                (self.replaced, self.state) = (None, ConnectionState::AwaitingSessionOpen);
            }
            ConnectionState::AwaitingSessionOpen => self.on_session_open(reply, out),
            ConnectionState::AwaitingSessionUse => self.on_session_use(reply, out)?,
            ConnectionState::AwaitingLastEntry => {
                self.commands[self.sent].request.start_after(&reply);
                self.state = ConnectionState::AwaitingReplies;
            }
            ConnectionState::AwaitingOutcome(probe) => self.on_outcome(reply, probe, out),
            ConnectionState::AwaitingReplies => self.on_reply(reply, out)?,
            ConnectionState::AwaitingMessages { has_first_reply } => {
                self.on_message(reply, has_first_reply, out);
            }
        }
        self.send(out);
        if self.stores_much() {
            self.acknowledge(out);
        }
        Ok(())
    }

    /// Whether the relay retries the command that gets this error.
    fn tries_again(&self, error: &[u8]) -> bool {
        !self.is_listening() && (Self::is_temporary(error) || error.starts_with(UNSENT.as_bytes()))
    }

    fn on_session_open<R: Reply>(&mut self, reply: R, out: &mut Output<R>) {
        self.state = ConnectionState::AwaitingReplies;
        if let Some(session) = reply.text() {
            // The id is copied, because a slice would keep the whole input in memory.
            self.session = Some(Bytes::copy_from_slice(&session));
            (self.latest, self.reads.is_refused) = (0, false);
        } else {
            // Without a session, the command is not sent. The client gets this error as the answer.
            self.answer_next_with(reply, out);
        }
    }

    fn on_session_use<R: Reply>(&mut self, reply: R, out: &mut Output<R>) -> Result<(), Leave> {
        self.state = ConnectionState::AwaitingReplies;
        match reply.error() {
            None => {
                (self.is_counted, self.has_lost_connection, self.kept) = (true, false, 0);
                if self.watch == Watch::Lost {
                    self.watch = Watch::Active;
                }
            }
            // The user may only read. The relay asks again without `STORED`.
            Some(error) if self.reads.stores && error.starts_with(b"ERR") => {
                (self.reads.is_refused, self.reads.stores, self.is_counted) = (true, false, false);
            }
            // Only a proxy can tell which parts of the unanswered commands have run.
            Some(error) if self.is_parallel() && error.starts_with(UNKNOWN_WORD.as_bytes()) => {
                return Err(Leave(Bytes::copy_from_slice(error)));
            }
            Some(error) if !error.starts_with(b"SESSIONEXPIRED") => self.answer_next_with(reply, out),
            Some(_) if self.has_perhaps_run(self.sent) => self.answer_next_with(reply, out),
            Some(_) => self.forget_session(),
        }
        Ok(())
    }

    /// Whether the command at this index in the queue was sent before, so that it may have run. A `MULTI`
    /// counts as sent only if the command that ends its transaction was sent.
    fn has_perhaps_run(&self, place: usize) -> bool {
        let mut commands = self.commands.range(place.min(self.commands.len())..);
        let Some(first) = commands.next() else { return false };
        let is_transaction = first.request.role == Role::Multi;
        let decisive = if is_transaction {
            commands.find(|command| command.request.ends_transaction())
        } else {
            Some(first)
        };
        decisive.is_some_and(|command| command.sends > 0)
    }

    /// Removes the next command from the queue unsent, and gives this reply to the client as its answer.
    pub(super) fn answer_next_with<R: Reply>(&mut self, reply: R, out: &mut Output<R>) {
        let Some(command) = self.commands.remove(self.sent) else { return };
        if let Some(error) = reply.error().filter(|_| command.request.role == Role::Multi) {
            self.refuse_transaction(&Bytes::copy_from_slice(error), command.is_answered);
        }
        if !command.is_answered && !command.is_silent {
            out.client.push(Answer::Reply(reply));
        }
    }

    /// Refuses the rest of a transaction whose `MULTI` could not be sent. Otherwise, those commands would run
    /// one by one. `has_begun` means that the client got `OK` for `MULTI` on an earlier connection.
    pub(super) fn refuse_transaction(&mut self, error: &Bytes, has_begun: bool) {
        let end = self.end_of_transaction(0);
        let count = end.map_or(self.commands.len(), |end| end + 1);
        for command in self.commands.range_mut(..count).filter(|command| !command.request.is_for_relay()) {
            (command.request.role, command.refusal) = (Role::Refused(STOPPED), Some(error.clone()));
        }
        self.commands.retain(|command| !command.is_answered);
        if end.is_some() {
            self.watch = Watch::None;
        } else if has_begun || count > 0 {
            self.client_transaction = ClientTransaction::Aborted;
        } else {
            self.client_transaction = ClientTransaction::None;
        }
    }

    /// The index in the queue of the first command that ends a transaction, from `place` on.
    pub(super) fn end_of_transaction(&self, place: usize) -> Option<usize> {
        let ends = |request: &Request| request.ends_transaction() || request.role == Role::Reset;
        (place..self.commands.len()).find(|place| ends(&self.commands[*place].request))
    }

    /// Handles the reply to the oldest command in flight.
    fn on_reply<R: Reply>(&mut self, reply: R, out: &mut Output<R>) -> Result<(), Leave> {
        if self.answered == self.sent {
            return Ok(());
        }
        let command = &mut self.commands[self.answered];
        let is_failed = reply.error().is_some();
        if let Some(error) = reply.error().filter(|error| error.starts_with(b"SESSIONEXPIRED"))
            && !command.request.names_session()
            && !is_overtaken(error)
            && (command.sends == 1
                || self.is_queueing && command.request.role != Role::Exec
                || error.starts_with(NEVER_RUN.as_bytes()))
        {
            // The session had expired before this command was sent, or nothing of its transaction has run. A
            // retry in a new session is safe.
            let error = Leave(Bytes::copy_from_slice(error));
            self.forget_session();
            return Err(error);
        }
        if let Some(error) = reply.error().filter(|_| command.sends > 1) {
            if command.try_earlier_timeout(error) {
                return Err(Leave(Bytes::copy_from_slice(error)));
            }
            if self.doubt_transaction(error, out) {
                return Ok(());
            }
            self.doubt_refusal(error);
        }
        let command = &mut self.commands[self.answered];
        let effect = command.request.effect;
        if command.number > 0 && (effect.writes() || self.reads.stores && effect == Effect::Read) {
            self.stored_bytes += reply.size() as u64;
        }
        let is_nil = reply.is_nil();
        self.writes -= i64::from(is_nil && effect == Effect::BlockingWrite && command.is_sent_write());
        let is_wanted = !command.is_answered && !command.is_silent;
        if is_wanted {
            out.client.push(command.refusal.take().map_or(Answer::Reply(reply), Answer::Refused));
        }
        command.is_answered = true;
        let role = command.request.role;
        // Without `MULTI`, a server refuses `EXEC` and `DISCARD`, and goes on watching its keys.
        let has_ended = command.request.ends_transaction() && self.is_queueing;
        self.answered += 1;
        if role == Role::Watch && !is_failed {
            self.watch = Watch::Active;
        } else if role == Role::Watch && !self.is_queueing && self.answered < self.commands.len() {
            // A transaction behind it must not run unwatched on the next connection.
            self.watch = Watch::Lost;
        } else if has_ended || role == Role::Unwatch && !self.is_queueing {
            self.watch = Watch::None;
        }
        self.is_queueing |= role == Role::Multi && !is_failed;
        self.is_queueing &= !has_ended;
        self.has_refused_retry &= role != Role::Multi;
        if !self.is_queueing {
            let has_run = !is_failed && !is_nil && role != Role::Discard;
            self.retire_answered(has_run);
            if role == Role::Multi && self.commands.iter().all(|other| other.request.role != Role::Multi) {
                // The server has refused `MULTI`, so no transaction has begun.
                (self.client_transaction, self.sends_transaction) = (ClientTransaction::None, false);
            }
        }
        Ok(())
    }

    /// Removes the answered commands from the queue. If they have run, remembers the settings among them.
    pub(super) fn retire_answered(&mut self, has_run: bool) {
        self.sent -= self.answered;
        let is_transaction = self.answered > 1;
        for _ in 0..std::mem::take(&mut self.answered) {
            self.caches_next = false;
            let Some(command) = self.commands.pop_front() else { return };
            if command.request.blocks() {
                self.begin_next_timeout();
            }
            if has_run {
                self.caches_next = command.request.role == Role::Caching;
                self.remember(&command.request, is_transaction);
            }
        }
        if self.commands.is_empty() {
            // A proxy has a relay for each client and group, and most of them are idle.
            self.commands = VecDeque::new();
        }
    }
}

fn is_overtaken(error: &[u8]) -> bool {
    sabotage!(is_overtaken());
    error.starts_with(OVERTAKEN.as_bytes())
}

/// Whether this error reports a failed or missing login.
fn is_refused_login(error: &[u8]) -> bool {
    [&b"WRONGPASS"[..], b"NOAUTH", b"NOPERM"].iter().any(|word| error.starts_with(word))
}
