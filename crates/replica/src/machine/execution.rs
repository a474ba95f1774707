//! Runs one write of a log entry.

use std::sync::Arc;

use quorate_keyspace::{Command, Context, Limits};
use quorate_raft::Index;

use super::entry::{self, DISCARDED, LoggedWrite, OnceName, StateLimits, UserWrite};
use super::migrations::MigrationStep;
use super::user_shares::script_owner;
use super::users::Caller;
use super::{Batch, Machine, denied};
use crate::command::{Reply, ReplyError, SessionId};

impl Machine {
    pub(super) fn execute(
        &mut self,
        batch: &mut Batch,
        UserWrite { caller, write }: &UserWrite,
        limits: &StateLimits,
    ) -> Reply {
        let user = &caller.login().user;
        if write.session().is_some_and(|session| self.sessions.is_of_other(session, user)) {
            return Reply::Error(ReplyError::OtherUser);
        }
        if let Some(reply) = self.reply_after_split(caller, write) {
            return reply;
        }
        let is_allowed = self.is_allowed(caller, write);
        match write {
            // If the command has already run, its client must get the reply.
            LoggedWrite::Once { session, seq, acknowledged, is_counted, follows, command } => {
                let (session, seq, acknowledged, is_counted) = (*session, *seq, *acknowledged, *is_counted);
                let checksum = entry::checksum_of(command);
                let name = OnceName { session, seq, acknowledged, is_counted, follows: *follows, checksum };
                let permission = is_allowed.then_some(()).ok_or_else(|| denied(caller));
                if permission.is_ok() && self.stores_read(&name, command) {
                    return self.store_read(batch, &name, (caller, command), limits);
                }
                let run = |machine: &mut Self| {
                    let reply = machine.run_in_session(batch, &name, (caller, command), limits);
                    let is_recorded = machine.is_recorded(session, command, &reply);
                    (reply, is_recorded)
                };
                self.run_once(&name, limits, run, permission)
            }
            _ if !is_allowed => denied(caller),
            LoggedWrite::Plain(command) => self.run(batch, caller, command, limits).into(),
            LoggedWrite::DiscardOnce { session, seq, acknowledged, is_counted, follows } => {
                let run = |machine: &mut Self| {
                    let room = machine.room_for_reply(*session, *acknowledged, batch.memory_bytes_max);
                    room.map_or_else(|error| (error, false), |_| (quorate_keyspace::Reply::Ok, true))
                };
                let (session, seq, acknowledged, is_counted) = (*session, *seq, *acknowledged, *is_counted);
                let name = OnceName {
                    session,
                    seq,
                    acknowledged,
                    is_counted,
                    follows: *follows,
                    checksum: DISCARDED,
                };
                self.run_once(&name, limits, run, Ok(()))
            }
            LoggedWrite::OpenSession { ttl_ms } => self.open_session(batch, (user, *ttl_ms), limits),
            LoggedWrite::CloseSession { session } => match self.sessions.close_client(*session) {
                true => Reply::OK,
                false => Reply::NIL,
            },
            LoggedWrite::ExtendSession { session } => {
                self.sessions.extend_client(*session, self.now_ms());
                Reply::OK
            }
            LoggedWrite::Split(step) => self.take_split_step(Index(batch.next_key.index), *step),
            LoggedWrite::Migration(step) if self.is_splitting() && **step != MigrationStep::Look => {
                Self::refuse_during_split()
            }
            LoggedWrite::JoinImport { session, number, databases } => {
                self.join_import(*session, *number, *databases)
            }
            LoggedWrite::EndImport { number } => self.end_import(*number),
            LoggedWrite::Migration(step) => self.take_step(batch, caller, step, limits),
            LoggedWrite::ChangeUsers(change) => self.change_users(change),
            LoggedWrite::AddApplication(application) => self.add_application(application),
            LoggedWrite::NoteArchive { stored_ms } => self.note_archive(*stored_ms),
            LoggedWrite::ForgetArchive => self.forget_archive(),
            LoggedWrite::NoteBackup(note) => self.note_backup(*note),
            LoggedWrite::KeepAlive => Reply::OK,
            LoggedWrite::Refused { shortage, once } => self.refuse(shortage, once.as_ref(), limits),
            LoggedWrite::Skipped { once } => self.skip(once.as_ref(), limits),
        }
    }

    fn open_session(
        &mut self,
        batch: &mut Batch,
        asked: (&Arc<[u8]>, Option<u64>),
        limits: &StateLimits,
    ) -> Reply {
        let key = batch.take_session_key();
        match self.sessions.open_client(key, asked, self.now_ms(), limits) {
            Ok(()) => Reply::Session(SessionId { cluster: self.cluster, key }),
            Err(error) => Reply::Error(error),
        }
    }

    /// Runs a command. The result depends only on the state and on the log entry.
    pub(crate) fn run(
        &mut self,
        batch: &mut Batch,
        caller: &Caller,
        command: &Command,
        limits: &StateLimits,
    ) -> quorate_keyspace::Reply {
        sabotage!(run(self, batch, caller, command, limits));
        let (memory_bytes_max, other_bytes) = (batch.memory_bytes_max, self.session_bytes());
        let limits = Limits { memory_bytes_max, other_bytes, ..limits.of_commands() };
        let mut context = Context::new(limits, self.now_ms(), batch.next_seed())
            .at_level(self.level)
            .storing(batch.reply_bytes_max)
            .below_hard_limit(batch.hard_bytes_max)
            .importing(batch.is_import)
            .wrapped(batch.is_wrapped)
            .permitted(self.script_permissions(caller, command));
        if self.has_user_shares(batch) {
            context.script_owner = script_owner(caller, command);
        }
        if !batch.needs_reply() {
            context = context.without_reply(command);
        }
        if let Some(work_max) = batch.work_max {
            context = context.within(work_max);
        }
        let reply = self.keyspace.write_within(command, &context, batch.room);
        batch.is_exhausted = batch.work_max.is_some() && context.is_exhausted();
        let work = context.done();
        self.work += work;
        if self.can_be_long(command) {
            self.past_work.note(command, work);
        }
        reply
    }
}
