//! Checks the writes of clients, and converts them to their form in the log.

use quorate_keyspace::{Command, CommandError, Context, Keyspace};
use quorate_storage::ClusterId;

use super::Group;
use crate::admission::charge::Lane;
use crate::admission::{Waiting, WaitingRequest};
use crate::command::{Operation, Reply, ReplyError, Reread, SessionId};
use crate::config::WRITE_BYTES_MAX;
use crate::event::ConnectionId;
use crate::machine::entry::{LoggedWrite, StateLimits};
use crate::machine::session::check_ttl;
use crate::machine::users::Caller;

impl Group {
    /// Why this server currently answers no requests; `None` if it is ready.
    pub(crate) fn not_ready(&self) -> Option<ReplyError> {
        if self.is_in_doubt() { Some(self.not_serving()) } else { self.replaying() }
    }

    pub(crate) fn queue_write(&mut self, to: (ConnectionId, u64), caller: &Caller, write: &mut LoggedWrite) {
        if matches!(write, LoggedWrite::Once { .. } | LoggedWrite::DiscardOnce { .. }) {
            self.number_in_order(to.0, write);
        }
        let command = write.command();
        let encoded = self.gateway.encode(caller, write);
        let can_be_long = command.is_some_and(|command| self.machine.can_be_long(command));
        let mut charge = self.gateway.meter.charge(Lane::Write, command, encoded.len(), can_be_long);
        if write.session().is_some() {
            charge.add_session();
        }
        charge.follows_scripts =
            command.is_some_and(|it| self.gateway.key_uses.note_command(self.machine.keyspace(), caller, it));
        let arrived_ms = self.gateway.request_clock_ms();
        if self.needs_no_turn(to.0, charge) {
            self.start_write(to, encoded, charge, arrived_ms);
        } else {
            let is_blocking = command.is_some_and(Command::may_wait);
            let request = WaitingRequest::Write { tag: to.1, encoded, charge, is_blocking };
            self.admission.push(to.0, Waiting { arrived_ms, request });
        }
    }

    /// Makes a command of a session depend on the previous command of its connection.
    fn number_in_order(&mut self, connection: ConnectionId, write: &mut LoggedWrite) {
        let distance = self.connections.entry(connection).or_default().follow(write);
        if let LoggedWrite::Once { follows, .. } | LoggedWrite::DiscardOnce { follows, .. } = write {
            *follows = distance;
        }
    }

    /// Records that this server has refused a request for the moment, so that no later command overtakes it.
    pub(crate) fn put_off(&mut self, connection: ConnectionId, operation: &Operation) {
        if let Operation::InSession(_, write) = operation {
            self.connections.entry(connection).or_default().follow(write);
        }
    }

    /// Queues a retried read. A session of another cluster has stored nothing here.
    pub(crate) fn queue_reread(&mut self, to: (ConnectionId, u64), caller: Caller, read: Reread) {
        let Reread { session, seq, command } = read;
        let retry = self.machine.may_have_session(session).then(|| Box::new((session.key, seq)));
        self.queue_read(to, caller, command, retry);
    }

    /// Checks a write of a client. If the write cannot succeed, the error is its reply.
    pub(crate) fn admit(&self, write: &LoggedWrite) -> Result<(), Reply> {
        match write {
            LoggedWrite::Plain(command) | LoggedWrite::Once { command, .. } => self.check(command),
            LoggedWrite::OpenSession { ttl_ms } => check_ttl(*ttl_ms, &self.limits()).map_err(Reply::Error),
            LoggedWrite::DiscardOnce { .. }
            | LoggedWrite::ExtendSession { .. }
            | LoggedWrite::NoteArchive { .. }
            | LoggedWrite::ForgetArchive
            | LoggedWrite::NoteBackup(_)
            | LoggedWrite::Migration(_)
            | LoggedWrite::CloseSession { .. }
            | LoggedWrite::JoinImport { .. }
            | LoggedWrite::EndImport { .. }
            | LoggedWrite::ChangeUsers(_)
            | LoggedWrite::AddApplication(_)
            | LoggedWrite::Split(_)
            | LoggedWrite::KeepAlive
            | LoggedWrite::Refused { .. }
            | LoggedWrite::Skipped { .. } => Ok(()),
        }
    }

    /// The reply to a write whose session belongs to another cluster; `None` if the session belongs to this
    /// cluster, or came to it in a split.
    pub(crate) fn foreign(&self, cluster: ClusterId, write: &LoggedWrite) -> Option<Reply> {
        let ends = matches!(write, LoggedWrite::CloseSession { .. } | LoggedWrite::ExtendSession { .. });
        let is_own = cluster == self.cluster
            || write.session().is_some_and(|key| self.machine.may_have_session(SessionId { cluster, key }));
        (!is_own).then(|| if ends { Reply::NIL } else { Reply::Error(ReplyError::SessionExpired) })
    }

    /// The command as a read, if it changes nothing with these arguments. A read needs no log entry.
    pub(crate) fn as_read(&self, write: &LoggedWrite) -> Option<Command> {
        let LoggedWrite::Plain(Command::Single(call)) = write else { return None };
        let read = if call.spec.may_read() { self.machine.keyspace().as_read(call) } else { None };
        read.map(Command::Single)
    }

    /// The limits of the cluster; before they are known, the limits that this server would propose.
    pub(super) fn limits(&self) -> StateLimits {
        self.machine.limits().unwrap_or(self.founding.entry.limits)
    }

    /// Refuses a command with wrong arguments, or one that is too large, before it reaches the log. The
    /// arguments in a transaction are not checked here: a wrong argument fails only its own command, whose
    /// error is part of the reply.
    fn check(&self, command: &Command) -> Result<(), Reply> {
        // At an older level, the write waits in the gateway, or is refused there.
        let level = self.machine.level().max(self.old_level.served_min);
        if let Some(call) = command.calls().iter().find(|call| call.level() > level) {
            let is_new = !self.machine.is_founded();
            return Err(Reply::Error(ReplyError::NeedsUpgrade { command: call.spec.name, is_new }));
        }
        if let Command::Single(call) = command {
            let limits = self.limits().at_level(level).of_commands();
            Keyspace::check(call, &Context::new(limits, self.clock.stamp_ms, 0).in_group_at(level))?;
        }
        let bytes = command.bytes();
        if bytes > WRITE_BYTES_MAX {
            return Err(
                CommandError::ValueTooLarge { bytes: bytes as u64, limit: WRITE_BYTES_MAX as u64 }.into()
            );
        }
        Ok(())
    }
}
