//! What a relay does with what a server sends.

use bytes::Bytes;
use quorate_resp::encode_command;

use super::crashes::STOPPED;
use super::order::Role;
use super::reply::Reply;
use super::{Answer, Leave, Link, MARK, Output, Relay, Setting};

impl Relay {
    /// The server has sent this.
    ///
    /// # Errors
    /// If it cannot go on.
    pub fn received<R: Reply>(&mut self, reply: R, out: &mut Output<R>) -> Result<(), Leave> {
        if reply.is_push() && !matches!(self.link, Link::Listening { .. }) {
            // Before the connection is prepared, it is for the client that has used it before.
            if !matches!(self.link, Link::Preparing(_)) {
                out.client.push(Answer::Reply(reply));
            }
            return Ok(());
        }
        if let Some(error) = reply.error().filter(|error| self.tries_again(error)) {
            return Err(Leave(Bytes::copy_from_slice(error)));
        }
        match self.link {
            // Late, or not asked for.
            Link::Closed => {}
            Link::Preparing(count) => {
                // Its own login, or that of the client, which was accepted before.
                if let Some(error) = reply.error().filter(|error| is_refused_login(error)) {
                    return Err(Leave(Bytes::copy_from_slice(error)));
                }
                self.link = if count > 1 { Link::Preparing(count - 1) } else { Link::Talking };
            }
            Link::Opening => self.opened(reply, out),
            Link::Using => self.used(reply, out)?,
            Link::Looking => {
                self.commands[self.sent].order.start_after(&reply);
                self.link = Link::Talking;
            }
            Link::Settling(question) => self.settled(reply, question, out),
            Link::Talking => self.talked(reply, out)?,
            Link::Listening { has_begun, is_ending } => self.heard(reply, has_begun, is_ending, out),
            // Without the permission for `PING`, this is an error.
            Link::Ending if reply.error().is_some() || reply.text().is_some_and(|text| text == MARK) => {
                self.link = Link::Talking;
            }
            Link::Ending => out.client.push(Answer::Reply(reply)),
        }
        self.send(out);
        Ok(())
    }

    fn opened<R: Reply>(&mut self, reply: R, out: &mut Output<R>) {
        self.link = Link::Talking;
        if let Some(session) = reply.text() {
            // A copy: a slice would keep the whole input in memory.
            self.session = Some(Bytes::copy_from_slice(&session));
            self.latest = 0;
        } else {
            // Without a session, the command is not sent. It gets this error.
            self.take_next(reply, out);
        }
    }

    fn used<R: Reply>(&mut self, reply: R, out: &mut Output<R>) -> Result<(), Leave> {
        self.link = Link::Talking;
        match reply.error() {
            None => (self.is_counted, self.has_moved, self.kept) = (true, false, 0),
            Some(error) if !error.starts_with(b"SESSIONEXPIRED") => self.take_next(reply, out),
            Some(_) if self.has_perhaps_run(self.sent) => self.take_next(reply, out),
            Some(_) => self.forget_session(),
        }
        Ok(())
    }

    /// Whether the command at this place was sent before, so that it can have run. Those of a transaction run with its end.
    fn has_perhaps_run(&self, place: usize) -> bool {
        let mut commands = self.commands.range(place.min(self.commands.len())..);
        let Some(first) = commands.next() else { return false };
        let is_transaction = first.order.role == Role::Multi;
        let decisive = if is_transaction {
            commands.find(|command| command.order.ends_transaction())
        } else {
            Some(first)
        };
        decisive.is_some_and(|command| command.sends > 0)
    }

    /// The next command gets this answer instead of being sent.
    pub(super) fn take_next<R: Reply>(&mut self, reply: R, out: &mut Output<R>) {
        if let Some(command) = self.commands.remove(self.sent)
            && !command.is_answered
            && !command.is_silent
        {
            out.client.push(Answer::Reply(reply));
        }
    }

    /// An answer to a command.
    fn talked<R: Reply>(&mut self, reply: R, out: &mut Output<R>) -> Result<(), Leave> {
        if self.answered == self.sent {
            return Ok(());
        }
        let command = &mut self.commands[self.answered];
        let is_failed = reply.error().is_some();
        if let Some(error) = reply.error().filter(|error| error.starts_with(b"SESSIONEXPIRED"))
            && !command.order.names_session()
            && (command.sends == 1 || self.is_collecting && command.order.role != Role::Exec)
        {
            // The session had ended before this command was sent, or nothing of its transaction has run.
            let error = Leave(Bytes::copy_from_slice(error));
            self.forget_session();
            return Err(error);
        }
        let is_nil = reply.is_nil();
        let is_wanted = !command.is_answered && !command.is_silent;
        match command.refusal.take() {
            Some(refusal) => out.client.push(Answer::Refused(refusal)),
            None if is_wanted => out.client.push(Answer::Reply(reply)),
            None => {}
        }
        command.is_answered = true;
        let role = command.order.role;
        let has_ended = command.order.ends_transaction();
        self.answered += 1;
        self.has_watched |= role == Role::Watch && !is_failed;
        self.has_watched &= !has_ended && (role != Role::Unwatch || self.is_collecting);
        self.is_collecting |= role == Role::Multi && !is_failed;
        self.is_collecting &= !has_ended;
        if !self.is_collecting {
            let has_run = !is_failed && !is_nil && role != Role::Discard;
            self.finish(has_run);
        }
        Ok(())
    }

    /// Forgets the commands that never have to be sent again, and remembers what they have set.
    fn finish(&mut self, has_run: bool) {
        self.sent -= self.answered;
        for command in self.commands.drain(..std::mem::take(&mut self.answered)) {
            let Role::Setting { is_login } = command.order.role else { continue };
            if !has_run {
                continue;
            }
            let setting = Setting { name: command.order.setting(), bytes: command.order.bytes, is_login };
            if setting.name == b"client tracking off" {
                self.settings.retain(|other| !other.name.starts_with(b"client tracking"));
                continue;
            }
            if setting.name == b"hello auth" {
                // It replaces both.
                self.settings.retain(|other| other.name != b"hello" && other.name != b"auth");
            }
            match self.settings.iter_mut().find(|other| other.name == setting.name) {
                Some(other) => *other = setting,
                None => self.settings.push(setting),
            }
            if is_login {
                // A session belongs to one user.
                (self.session, self.latest, self.is_counted) = (None, 0, false);
            }
        }
    }

    /// How many commands at the beginning of the queue are subscriptions.
    pub(super) fn subscriptions(&self) -> usize {
        self.commands.iter().take_while(|command| command.order.role == Role::Listen).count()
    }

    /// Sends the next commands without numbers. Returns whether the last one ends a subscription.
    pub(super) fn pass<R>(&self, count: usize, out: &mut Output<R>) -> bool {
        let mut is_ending = false;
        for command in self.commands.iter().take(count) {
            out.server.extend_from_slice(&command.order.bytes);
            is_ending = command.order.ends_subscription();
        }
        is_ending
    }

    /// A message for a client that listens.
    fn heard<R: Reply>(&mut self, reply: R, has_begun: bool, mut is_ending: bool, out: &mut Output<R>) {
        let (mut has_ended, mut is_refused) = (is_ending && reply.ends_listening(), false);
        if !has_begun {
            let count = self.subscriptions();
            is_refused = count == 1 && reply.error().is_some();
            has_ended |= is_refused;
            self.commands.drain(..count);
            self.is_counted = false;
            // They were not sent before, because they could not be repeated.
            if !has_ended && !self.commands.is_empty() {
                is_ending = self.pass(self.commands.len(), out);
                self.commands.clear();
            }
        }
        out.client.push(Answer::Reply(reply));
        self.link = if is_refused {
            Link::Talking
        } else if has_ended {
            // More than one command may have ended subscriptions, and each gets messages.
            encode_command(&mut out.server, &[b"PING", MARK]);
            Link::Ending
        } else {
            Link::Listening { has_begun: true, is_ending }
        };
    }

    /// Answers the next command itself.
    pub(super) fn answer<R>(&mut self, out: &mut Output<R>) {
        let Some(command) = self.commands.remove(self.sent) else { return };
        let mut answer = Answer::Status("OK");
        if let Role::Refused(error) = command.order.role {
            answer = Answer::Refused(Bytes::from_static(error.as_bytes()));
        } else if matches!(command.order.role, Role::Stopped { .. }) {
            answer = Answer::Refused(Bytes::from_static(STOPPED.as_bytes()));
        } else if let Role::Status(text) = command.order.role {
            answer = Answer::Status(text);
        } else if command.order.role == Role::Quit {
            self.is_over = true;
        } else if command.order.role == Role::Reset {
            // The next connection begins without any settings.
            self.settings.clear();
            self.commands.drain(..self.sent);
            (self.sent, self.answered, self.has_watched) = (0, 0, false);
            (self.link, self.is_collecting, self.is_counted) = (Link::Closed, false, false);
            answer = Answer::Status("RESET");
        }
        if !command.is_silent {
            out.client.push(answer);
        }
    }
}

/// Whether this is the answer to a login that failed, or is missing.
fn is_refused_login(error: &[u8]) -> bool {
    [&b"WRONGPASS"[..], b"NOAUTH", b"NOPERM"].iter().any(|word| error.starts_with(word))
}
