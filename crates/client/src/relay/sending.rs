//! Decides what happens to the next command in the queue, and sends it.

use bytes::Bytes;
use quorate_resp::encode_command;

use super::crashes::STOPPED;
use super::reply::Reply;
use super::request::{Request, Role};
use super::state::{ConnectionState, Watch};
use super::subscriptions::Subscriptions;
use super::{Answer, Command, Output, Relay};

/// The relay's step for the next command.
enum Step {
    Wait,
    Send,
    AskForSession,
    Renew,
    ReplaceSession,
    AskForLastEntry,
    BeginListening,
    AskForOutcome,
    AnswerLocally,
}

impl Relay {
    /// Takes steps until the queue is sent, or the relay must wait for a reply or a connection.
    pub(super) fn send<R: Reply>(&mut self, out: &mut Output<R>) {
        while matches!(self.state, ConnectionState::AwaitingReplies | ConnectionState::Disconnected) {
            self.is_over |= self.has_missed_messages && self.commands.is_empty();
            match self.next_step() {
                Step::AnswerLocally => self.answer_locally(out),
                _ if self.state == ConnectionState::Disconnected => return,
                Step::Wait => return,
                Step::Send => self.send_next(out),
                Step::AskForSession => self.ask_for_session(out),
                Step::Renew => self.renew(out),
                Step::ReplaceSession => self.replace_session(out),
                Step::AskForOutcome => self.ask_for_outcome(out),
                Step::AskForLastEntry => self.ask_for_last_entry(out),
                Step::BeginListening => self.begin_listening(out),
            }
        }
    }

    fn next_step(&self) -> Step {
        let Some(command) = self.commands.get(self.sent) else { return Step::Wait };
        let is_quiet = self.answered == self.sent;
        let when_quiet = |next| if is_quiet { next } else { Step::Wait };
        let has_room = self.kept < self.kept_max || self.sends_transaction;
        let request = &command.request;
        if !is_quiet && self.waits_behind(&self.commands[self.sent - 1], request) {
            Step::Wait
        } else if request.is_for_relay() {
            when_quiet(Step::AnswerLocally)
        } else if matches!(request.role, Role::Stopped { .. }) {
            when_quiet(if command.number > 0 { Step::AskForOutcome } else { Step::AnswerLocally })
        } else if request.role == Role::Subscription || self.is_restricted() {
            Step::Send
        } else if self.must_stop_storing(command) {
            when_quiet(Step::AskForSession)
        } else if request.role == Role::Listen && !self.sends_transaction {
            when_quiet(Step::BeginListening)
        } else if matches!(request.role, Role::Setting { .. }) && !self.is_counted {
            // Settings go before the session, because opening a session may need the login.
            Step::Send
        } else if self.session.is_none()
            && !self.reads.stores
            && self.sent + 1 == self.commands.len()
            && request.is_read()
        {
            // A client that only reads needs no session.
            Step::Send
        } else if self.must_replace_session() {
            when_quiet(Step::ReplaceSession)
        } else if !self.is_counted || !has_room {
            when_quiet(Step::AskForSession)
        } else if request.role == Role::ReadNew
            && !self.sends_transaction
            && request.unknown_start().is_some()
        {
            when_quiet(Step::AskForLastEntry)
        } else if !is_quiet && self.waits_for_reads(command) {
            Step::Wait
        } else if is_quiet && self.must_renew() {
            Step::Renew
        } else {
            Step::Send
        }
    }

    /// Whether the next command must wait for the reply to the previous command, which is in flight.
    fn waits_behind(&self, Command { request: previous, sends, .. }: &Command, next: &Request) -> bool {
        // A login ends the session. A retried `MULTI` can be refused. `ONCE` has no place in the order of the
        // session's commands. The subscriptions decide what a server accepts. A change of the users must not
        // share the fate of an earlier command, because it is not retried.
        previous.is_login() && self.is_counted
            || previous.role == Role::Multi && *sends > 1
            || mixes_once(previous, next)
            || (previous.role == Role::Subscription) != (next.role == Role::Subscription)
            || next.role == Role::ChangeOfUsers
    }

    pub(super) fn send_next<R>(&mut self, out: &mut Output<R>) {
        let command = &mut self.commands[self.sent];
        out.server.extend_from_slice(&command.request.bytes);
        self.sent += 1;
        if !self.is_counted {
            return;
        }
        if command.number == 0 {
            self.latest += 1;
            command.number = self.latest;
        }
        command.sends += 1;
        self.writes += i64::from(command.sends == 1 && command.is_sent_write());
        if let Some(timeout) = &mut command.timeout {
            timeout.is_sent = true;
        }
        self.reads.sent(command.request.effect, self.answered + 1 == self.sent);
        self.kept += 1;
        self.sends_transaction |= command.request.role == Role::Multi;
        self.sends_transaction &= !command.request.ends_transaction();
    }

    pub(super) fn ask_for_session<R>(&mut self, out: &mut Output<R>) {
        // If a spare session turns out to have ended, as after a restore, the other spare sessions have ended
        // too. The relay has left its server then, and so does not ask the pool again.
        if self.has_pool && self.is_new() {
            self.state = ConnectionState::AwaitingPool;
            return;
        }
        if self.session.is_none() {
            return self.open_session(out);
        }
        self.state = ConnectionState::AwaitingSessionUse;
        self.use_session(out);
    }

    pub(super) fn open_session<R>(&mut self, out: &mut Output<R>) {
        encode_command(&mut out.server, &["SESSION", "OPEN", "TTL", &self.ttl_ms.to_string()]);
        (self.state, self.session_since_ms) = (ConnectionState::AwaitingSessionOpen, self.now_ms);
    }

    /// Sends `SESSION USE` for the next command.
    pub(super) fn use_session<R>(&mut self, out: &mut Output<R>) {
        self.reads.stores = self.wants_storing();
        let session = self.session.as_deref().unwrap_or_default();
        let numbered =
            self.commands.get(self.sent).map(|command| command.number).filter(|number| *number > 0);
        let first = numbered.unwrap_or(self.latest + 1).to_string();
        let latest = self.latest.to_string();
        let mut words = vec![&b"SESSION"[..], b"USE", session, first.as_bytes(), latest.as_bytes()];
        if self.watch == Watch::Lost {
            words.push(b"WATCHED");
        }
        if self.reads.stores {
            words.push(b"STORED");
        }
        if self.is_parallel() {
            words.push(b"PARALLEL");
        }
        encode_command(&mut out.server, &words);
    }

    fn ask_for_last_entry<R>(&mut self, out: &mut Output<R>) {
        let command = &self.commands[self.sent];
        let key = command.request.unknown_start().map_or(&b""[..], |(key, _)| key);
        let words: [&[u8]; 6] = [b"XREAD", b"COUNT", b"1", b"STREAMS", key, b"+"];
        encode_command(&mut out.server, &words);
        (self.latest, self.kept, self.state) =
            (self.latest + 1, self.kept + 1, ConnectionState::AwaitingLastEntry);
    }

    pub(super) fn forget_session(&mut self) {
        self.end_session(false);
        for command in &mut self.commands {
            (command.number, command.sends) = (0, 0);
        }
    }

    /// Answers the next command without sending it.
    fn answer_locally<R>(&mut self, out: &mut Output<R>) {
        let Some(command) = self.commands.remove(self.sent) else { return };
        let mut answer = Answer::Status("OK");
        // If this command has a sequence number, the server would give that number to the following command.
        // Another `SESSION USE` corrects the count.
        self.is_counted &= command.number == 0;
        if let Some(refusal) = command.refusal {
            answer = Answer::Refused(refusal);
        } else if let Role::Refused(error) = command.request.role {
            answer = Answer::Refused(Bytes::from_static(error.as_bytes()));
        } else if matches!(command.request.role, Role::Stopped { .. }) {
            answer = Answer::Refused(Bytes::from_static(STOPPED.as_bytes()));
        } else if let Role::Status(text) = command.request.role {
            answer = Answer::Status(text);
        } else if command.request.role == Role::Quit {
            self.is_over = true;
        } else if command.request.role == Role::Reset {
            // The next connection begins without any settings, so its user may be another one.
            if self.has_login() {
                self.end_session(true);
            }
            self.settings.clear();
            (self.subscriptions, self.caches_next) = (Subscriptions::default(), false);
            self.commands.drain(..self.sent);
            (self.sent, self.answered, self.watch) = (0, 0, Watch::None);
            (self.state, self.is_queueing, self.is_counted) = (ConnectionState::Disconnected, false, false);
            self.sends_transaction = false;
            answer = Answer::Status("RESET");
        }
        if !command.is_silent {
            out.client.push(answer);
        }
    }
}

fn mixes_once(previous: &Request, next: &Request) -> bool {
    sabotage!(mixes_once());
    previous.is_once != next.is_once
}
