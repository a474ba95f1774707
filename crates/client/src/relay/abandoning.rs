//! What a proxy needs for clients that have no session of their own. Such a client retries by itself when it
//! has waited too long, or when its connection is closed. So the proxy must know whether its writes have run,
//! and must not close its connection without need. The client libraries have no such code.

use bytes::Bytes;

use super::crashes::{IN_DOUBT, STOPPED};
use super::reply::Reply;
use super::request::{Request, Role, words};
use super::{CLOSED_MAX, Command, Output, Relay};

/// The error for a write that may be a Redis library's retry of a write that has run.
pub const REPEATED: &str = "INDOUBT this command may be a retry, so it was not executed: another connection has sent the same \
     write, and has stopped waiting. That write may have run. If this is no retry, send it again in 15 seconds";
const CLOSED: &str = "INDOUBT the command may have run: healthy servers have closed the connection three times \
     instead of answering it, so it was not sent again. Their logs say why";

impl Command {
    /// Whether this is a write in the relay's session that has reached a connection.
    pub(super) fn is_sent_write(&self) -> bool {
        self.sends > 0 && self.request.effect.writes() && !self.request.is_once
    }

    pub(super) fn is_repeated(&self) -> bool {
        self.refusal.as_deref() == Some(REPEATED.as_bytes())
    }
}

impl Relay {
    /// Whether a second run of this encoded command may differ from a single run.
    #[must_use]
    pub fn is_unsafe_to_repeat(command: Bytes) -> bool {
        let request = Request::new(command);
        let is_script = words(&request.bytes).next().is_some_and(|name| name.eq_ignore_ascii_case(b"script"));
        request.effect.writes() && !request.names_session() && !is_script
    }

    /// Accepts a write that must not run, and answers it with [`REPEATED`]. If the write is a transaction,
    /// this call takes the place of its `EXEC`.
    pub fn refuse_repeated<R: Reply>(&mut self, is_exec: bool, out: &mut Output<R>) {
        let mut requests = [Request::new(Bytes::from_static(b"*1\r\n$7\r\nDISCARD\r\n"))];
        if !is_exec {
            requests[0].role = Role::Refused(REPEATED);
        }
        self.preview(&mut requests);
        let [request] = requests;
        self.add(request, Some(Bytes::from_static(REPEATED.as_bytes())), out);
    }

    /// The number of writes that were sent since the last call, less those that have turned out never to run.
    #[inline]
    pub fn take_writes(&mut self) -> i64 {
        std::mem::take(&mut self.writes)
    }

    /// The number of writes that were sent, and have no answer.
    #[must_use]
    pub fn writes_in_flight(&self) -> usize {
        self.commands.iter().filter(|command| command.is_sent_write() && !command.is_answered).count()
    }

    /// The number of commands in the queue.
    #[must_use]
    pub fn queued(&self) -> usize {
        self.commands.len()
    }

    /// Ends the connection of a client that has stopped waiting. The next connection sends none of its
    /// commands. It only probes the writes in flight, so that each has either run, or never runs.
    pub fn abandon<R: Reply>(&mut self, out: &mut Output<R>) {
        self.lost(false, out);
        let last = self.commands.iter().rposition(Command::is_sent_write);
        self.commands.truncate(last.map_or(0, |last| last + 1));
        last.into_iter().for_each(|last| self.stop(last));
        self.send(out);
    }

    /// Reports that a healthy server has closed the connection. Unlike [`Self::lost`], this answers the
    /// command that is the cause with `INDOUBT`, and keeps the client if its connection is still the same.
    pub fn closed<R: Reply>(&mut self, out: &mut Output<R>) {
        let was_over = self.is_over;
        self.lost(true, out);
        let is_cause = |command: &Command| command.closed >= CLOSED_MAX && !command.is_stopped();
        let Some(cause) = self.commands.iter().position(is_cause) else { return };
        let in_transaction = self.commands[0].request.role == Role::Multi;
        let last = self.with_watched_transactions(cause);
        let end = if in_transaction || last > cause { self.end_of_transaction(last) } else { Some(last) };
        let mut affected = self.commands.iter().take(end.map_or(usize::MAX, |end| end + 1));
        let is_changed = affected.any(|it| it.changes_settings() || it.request.role == Role::Subscription);
        if was_over || is_changed || self.has_missed_messages || self.caches() {
            return;
        }
        self.is_over = false;
        self.stop(last);
        for role in self.commands.iter_mut().map(|command| &mut command.request.role) {
            if matches!(*role, Role::Stopped { .. } | Role::Refused(STOPPED | IN_DOUBT)) {
                *role = Role::Refused(CLOSED);
            }
        }
        self.send(out);
    }
}
