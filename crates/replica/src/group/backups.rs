//! Executes `BACKUP` commands and advances the backups ([`crate::transfer::backup`]).

use quorate_keyspace::{Command, Reply as Data};
use quorate_raft::Position;
use quorate_storage::snapshot::BLOCK_BYTES_MAX;

use super::Group;
use crate::admission::charge::Charge;
use crate::command::{Reply, ReplyError};
use crate::event::{ConnectionId, Outbox};
use crate::gateway::AttachedRead;
use crate::gateway::pending::WaitingRead;
use crate::machine::denied;
use crate::machine::users::{Action, Caller, User};
use crate::transfer::SnapshotJob;
use crate::transfer::backup::{
    BACKUP_PIECE_BYTES_MAX, BACKUPS_MAX, Backup, BackupCall, BackupId, BackupJob, BackupNews, BackupRequest,
    BackupStage, LOG_REQUESTS_MAX,
};

const _: () = assert!(BACKUP_PIECE_BYTES_MAX <= 2 * BLOCK_BYTES_MAX);

impl Group {
    pub(crate) fn backup(
        &mut self,
        to: (ConnectionId, u64),
        caller: Caller,
        call: BackupCall,
        out: &mut Outbox,
    ) {
        let reply = match call {
            // The child must get its last entries even if the parent has lost its majority since.
            BackupCall::Log { after, count, stored_ms: None }
                if self.machine.split_attempt().is_some_and(|it| it.commit.is_some())
                    && self.backups.has_room_for_log() =>
            {
                return self.ask_log_piece(to, after, count, true, out);
            }
            BackupCall::Begin | BackupCall::Log { .. } => match self.ask_backup(to, caller, call) {
                Ok(()) => return,
                Err(error) => Reply::Error(error),
            },
            BackupCall::State(id) => self.backup_state(id),
            BackupCall::Read { id, offset, count } => match self.touch_backup(id) {
                Some((number, backup)) if matches!(backup.stage, BackupStage::Ready { .. }) => {
                    if backup.begin_read() {
                        let count = count.min(BACKUP_PIECE_BYTES_MAX);
                        submit(BackupJob::Read { number, to, offset, count }, out);
                        return;
                    }
                    let why = "too many pieces of this backup were requested at once: wait for some of them";
                    Reply::Error(ReplyError::NotServing(why.to_owned()))
                }
                Some((_, Backup { stage: BackupStage::Failed(_), .. })) => self.backup_state(id),
                Some(_) => {
                    let why = "the backup is not ready yet: repeat BACKUP STATE until it is";
                    Reply::Error(ReplyError::NotServing(why.to_owned()))
                }
                None => Reply::Error(ReplyError::NoBackup),
            },
            BackupCall::End(id) => {
                if let Some(number) = self.backup_number(id)
                    && self.backups.open.remove(&number).is_some()
                {
                    submit(BackupJob::Close { number }, out);
                }
                Reply::OK
            }
        };
        out.answer(to, reply);
    }

    /// Queues a `BACKUP BEGIN` or `BACKUP LOG`. Both must see every write that was acknowledged before the
    /// request.
    fn ask_backup(
        &mut self,
        to: (ConnectionId, u64),
        caller: Caller,
        call: BackupCall,
    ) -> Result<(), ReplyError> {
        if matches!(call, BackupCall::Log { .. }) {
            if !self.backups.has_room_for_log() {
                let text =
                    format!("{LOG_REQUESTS_MAX} clients wait for the log of this server already: wait");
                return Err(ReplyError::NotServing(text));
            }
        } else if !self.backups.has_room() {
            let text = format!("backups full: {BACKUPS_MAX} are under way at this server: end one, or wait");
            return Err(ReplyError::NotServing(text));
        }
        let order = self.connections.get(&to.0);
        let last_write = order.and_then(|order| order.last_write);
        let after = last_write.and_then(|last| self.gateway.last_awaited(to.0, last));
        self.backups.asked.push(BackupRequest { to, call, caller, after, is_confirmed: false });
        self.confirm_backup(to);
        Ok(())
    }

    /// Makes the request wait for a read index, like a read that is not attached to a write.
    fn confirm_backup(&mut self, (connection, tag): (ConnectionId, u64)) {
        sabotage!(confirm_backup(&mut self.backups, (connection, tag)));
        let arrived_ms = self.gateway.request_clock_ms();
        let command = Command::of(&[b"dbsize"]).expect("a valid command");
        let caller = Caller::default();
        let read = AttachedRead { connection, tag, caller, command, retry: None, charge: Charge::default() };
        self.reads.push(WaitingRead { read, arrived_ms, after: None });
    }

    fn backup_state(&mut self, id: BackupId) -> Reply {
        let cluster = self.cluster;
        let Some((number, backup)) = self.touch_backup(id) else {
            return Reply::Error(ReplyError::NoBackup);
        };
        match &backup.stage {
            BackupStage::Taking | BackupStage::Opening => {
                texts(&["taking".to_owned(), backup.floor.0.to_string()])
            }
            BackupStage::Ready { position, bytes } => {
                let (index, term) = (position.index.0.to_string(), position.term.0.to_string());
                texts(&["ready".to_owned(), index, term, bytes.to_string(), cluster.to_string()])
            }
            BackupStage::Failed(why) => {
                let error = ReplyError::BackupFailed(why.clone());
                self.backups.open.remove(&number);
                Reply::Error(error)
            }
        }
    }

    /// The number of the backup, if it began in this process.
    fn backup_number(&self, id: BackupId) -> Option<u64> {
        (id.boot == self.start).then_some(id.number)
    }

    /// Returns a backup with its number, and notes that its client still uses it.
    fn touch_backup(&mut self, id: BackupId) -> Option<(u64, &mut Backup)> {
        let number = self.backup_number(id)?;
        Some((number, self.backups.touch(number, self.uptime_ms)?))
    }

    /// Begins the confirmed backups with the state that is applied now. Called at the end of each step.
    pub(super) fn begin_backups(&mut self, out: &mut Outbox) {
        let mut at = 0;
        while let Some(asked) = self.backups.asked.get(at).cloned() {
            let is_behind = asked.after.is_none_or(|ticket| !self.gateway.is_unresolved(ticket));
            if !asked.is_confirmed || !is_behind || self.admission.has_earlier(asked.to) {
                at += 1;
                continue;
            }
            self.backups.asked.remove(at);
            if self.is_in_doubt() {
                out.answer(asked.to, Reply::Error(self.not_serving()));
                continue;
            }
            let may_begin = |user: &User| user.check(&Action::BEGIN_BACKUP, &[]).is_ok();
            if !self.machine.users().still_allow(&asked.caller, may_begin) {
                out.answer(asked.to, denied(&asked.caller));
                continue;
            }
            if let BackupCall::Log { after, count, stored_ms } = asked.call {
                stored_ms.into_iter().for_each(|stored_ms| self.hear_archiver(stored_ms));
                self.ask_log_piece(asked.to, after, count, stored_ms.is_none(), out);
                continue;
            }
            let floor = self.machine.applied();
            let number = self.backups.begin(floor, self.uptime_ms);
            let id = BackupId { boot: self.start, number };
            out.answer(asked.to, texts(&[id.to_string(), floor.0.to_string()]));
        }
    }

    /// Opens snapshots that exist by now, requests missing ones, and ends expired backups.
    pub(super) fn tick_backups(&mut self, out: &mut Outbox) {
        for number in self.backups.take_idle(self.uptime_ms) {
            submit(BackupJob::Close { number }, out);
        }
        let (cluster, position) = (self.cluster, self.node.snapshot());
        let (mut is_wanted, mut is_missed) = (false, false);
        for (number, backup) in &mut self.backups.open {
            if backup.stage != BackupStage::Taking {
                continue;
            }
            if position.index < backup.floor || position.index.0 == 0 {
                is_wanted = true;
            } else if backup.looked_for == Some(position) {
                is_missed = true;
            } else {
                (backup.stage, backup.looked_for) = (BackupStage::Opening, Some(position));
                submit(BackupJob::Open { number: *number, cluster, position }, out);
            }
        }
        // After a failed snapshot, wait before the next attempt, no matter how many backups begin.
        if is_wanted && self.transfers.may_take(self.uptime_ms) {
            self.transfers.ask();
        }
        if is_missed {
            self.replace_snapshot(out);
        }
    }

    /// Ends the backups that read a replaced snapshot, because the next snapshot needs that space.
    pub(super) fn end_replaced_backups(&mut self, out: &mut Outbox) {
        let newest = self.node.snapshot();
        for (number, backup) in &mut self.backups.open {
            if backup.replaced_file(newest).is_some() {
                let why = "the next snapshot has needed its space on the server's disk. Repeat the backup; if \
                           this happens again, give the server a larger disk";
                out.warn(format!("the snapshot of a running backup is deleted: {why}"));
                backup.stage = BackupStage::Failed(why.to_owned());
                submit(BackupJob::Close { number: *number }, out);
            }
        }
    }

    /// Lets the backups that have not found the snapshot file at this position try again, because that file
    /// has just been written.
    pub(super) fn look_again(&mut self, position: Position) {
        for backup in self.backups.open.values_mut() {
            backup.looked_for.take_if(|looked_for| *looked_for == position);
        }
    }

    pub(super) fn backup_news(&mut self, news: BackupNews, out: &mut Outbox) {
        match news {
            BackupNews::Open { number, position, bytes } => match self.backups.open.get_mut(&number) {
                Some(backup) => backup.stage = BackupStage::Ready { position, bytes },
                // The client has ended the backup in the meantime.
                None => submit(BackupJob::Close { number }, out),
            },
            BackupNews::NotThere { number } => {
                if let Some(backup) = self.backups.open.get_mut(&number) {
                    backup.stage = BackupStage::Taking;
                }
            }
            BackupNews::Read { number, to, piece } => {
                let backup = self.backups.touch(number, self.uptime_ms);
                if let Some(backup) = backup {
                    backup.reading -= 1;
                }
                let reply = match piece {
                    // The backup has expired. An empty piece would look like the end of the file.
                    Ok(_) if !self.backups.open.contains_key(&number) => Reply::Error(ReplyError::NoBackup),
                    Ok(piece) => Reply::Data(Data::Value(piece)),
                    Err(why) => Reply::Error(ReplyError::BackupFailed(why)),
                };
                out.answer(to, reply);
            }
        }
    }
}

fn submit(job: BackupJob, out: &mut Outbox) {
    out.actions.snapshot_jobs.push(SnapshotJob::Backup(job));
}

pub(super) fn texts(texts: &[String]) -> Reply {
    Reply::Data(Data::Array(texts.iter().map(|text| Data::bytes(text.as_bytes())).collect()))
}
