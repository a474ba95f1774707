//! Checks the writes of clients, and converts them to their form in the log.

use quorate_keyspace::levels::{
    LEVEL_OF_APPLICATIONS, LEVEL_OF_BACKUP_RECORDS, LEVEL_OF_COPIED_USERS, LEVEL_OF_EXTENDED_SESSIONS,
    LEVEL_OF_GROUP_SPLITS, LEVEL_OF_LARGE_VALUES,
};
use quorate_keyspace::long_strings::VALUE_BYTES_MAX;
use quorate_keyspace::{Command, CommandError, Context, Keyspace, Reply as Data};
use quorate_storage::ClusterId;

use super::Group;
use crate::admission::charge::Lane;
use crate::admission::{Waiting, WaitingRequest};
use crate::command::{Operation, Reply, ReplyError, Reread, SessionId};
use crate::config::{OLD_WRITE_BYTES_MAX, WRITE_BYTES_MAX};
use crate::event::ConnectionId;
use crate::machine::entry::{LoggedWrite, StateLimits};
use crate::machine::migrations::MigrationStep;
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
        if let LoggedWrite::Once { follows, .. } | LoggedWrite::DiscardOnce { follows, .. } = write
            && self.machine.orders_retries()
        {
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

    /// Checks a write of a client. If the write cannot succeed, the error is its reply. Clears the flags that
    /// servers of an older version cannot read.
    pub(crate) fn admit(&self, write: &mut LoggedWrite) -> Result<(), Reply> {
        match write {
            LoggedWrite::Plain(command) => self.check(command),
            LoggedWrite::Once { is_counted, command, .. } => {
                *is_counted &= self.extends_sessions();
                self.check(command)
            }
            LoggedWrite::DiscardOnce { is_counted, .. } => {
                *is_counted &= self.extends_sessions();
                Ok(())
            }
            LoggedWrite::OpenSession { ttl_ms } => check_ttl(*ttl_ms, &self.limits()).map_err(Reply::Error),
            LoggedWrite::ExtendSession { .. } if !self.extends_sessions() => Err(Reply::NIL),
            LoggedWrite::JoinImport { .. } | LoggedWrite::EndImport { .. } if !self.extends_sessions() => {
                let is_new = self.machine.limits().is_none();
                Err(Reply::Error(ReplyError::NeedsUpgrade { command: "import", is_new }))
            }
            LoggedWrite::Migration(_) if !self.machine.knows_migrations() => {
                let is_new = self.machine.limits().is_none();
                Err(Reply::Error(ReplyError::NeedsUpgrade { command: "import", is_new }))
            }
            LoggedWrite::NoteArchive { .. } | LoggedWrite::ForgetArchive
                if !self.machine.remembers_archives() =>
            {
                let is_new = self.machine.limits().is_none();
                Err(Reply::Error(ReplyError::NeedsUpgrade { command: "backup|forget", is_new }))
            }
            LoggedWrite::AddApplication(_) if self.machine.level() < LEVEL_OF_APPLICATIONS => {
                Err(self.machine.needs_upgrade("acl|adduser"))
            }
            LoggedWrite::NoteBackup(_) if self.machine.level() < LEVEL_OF_BACKUP_RECORDS => {
                let is_new = self.machine.limits().is_none();
                Err(Reply::Error(ReplyError::NeedsUpgrade { command: "backup|note", is_new }))
            }
            LoggedWrite::Migration(step)
                if matches!(**step, MigrationStep::User(_))
                    && self.machine.level() < LEVEL_OF_COPIED_USERS =>
            {
                Err(Reply::Error(ReplyError::NeedsUpgrade { command: "import", is_new: false }))
            }
            LoggedWrite::Split(_) if self.machine.level() < LEVEL_OF_GROUP_SPLITS => {
                Err(Reply::Error(ReplyError::NeedsUpgrade { command: "group|split", is_new: false }))
            }
            LoggedWrite::ChangeUsers(change) if self.machine.lacks_rules_of(change) => {
                Err(self.machine.needs_upgrade("db="))
            }
            LoggedWrite::ExtendSession { .. }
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

    fn extends_sessions(&self) -> bool {
        self.machine.level() >= LEVEL_OF_EXTENDED_SESSIONS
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
        if let Some(call) = command.calls().iter().find(|call| call.level() > self.machine.level()) {
            return Err(Reply::Error(ReplyError::NeedsUpgrade {
                command: call.spec.name,
                is_new: self.machine.limits().is_none(),
            }));
        }
        if let Command::Single(call) = command {
            let context = Context::new(self.limits().of_commands(), self.clock.stamp_ms, 0)
                .in_group_at(self.machine.level());
            let checked = Keyspace::check(call, &context);
            if let Some(refusal) = self.machine.missing_extension(command, &context) {
                return Err(refusal);
            }
            checked.map_err(|error| self.refusal(command, error))?;
        }
        let limit = if self.has_large_values() { WRITE_BYTES_MAX } else { OLD_WRITE_BYTES_MAX };
        let bytes = command.bytes();
        if bytes > limit {
            let (bytes, limit) = (bytes as u64, limit as u64);
            return Err(self.refusal(command, CommandError::ValueTooLarge { bytes, limit }));
        }
        Ok(())
    }

    fn has_large_values(&self) -> bool {
        self.machine.limits().is_some() && self.machine.level() >= LEVEL_OF_LARGE_VALUES
    }

    /// The reply for this error. If a higher format level would allow the value, the reply names the remedy.
    fn refusal(&self, command: &Command, error: CommandError) -> Reply {
        let fits_later =
            matches!(error, CommandError::ValueTooLarge { bytes, .. } if bytes <= VALUE_BYTES_MAX);
        if !fits_later || self.has_large_values() {
            error.into()
        } else if let (None, Some(call)) = (self.machine.limits(), command.calls().first()) {
            Reply::Error(ReplyError::NeedsUpgrade { command: call.spec.name, is_new: true })
        } else {
            Data::other_error(format!("{error} until `quorate upgrade finish`")).into()
        }
    }
}
