//! The *fence* refuses commands that were routed before their group was split.
//!
//! It refuses every such command, whatever its key. So no command of a connection overtakes a refused one,
//! and a command for all groups, such as `FLUSHALL`, cannot miss the child. A refusal is not stored, because
//! the command must still be able to run under its sequence number. A command that has run before the split
//! gets its stored reply, in the parent and in the child.

use quorate_keyspace::levels::LEVEL_OF_GROUP_SPLITS;
use quorate_keyspace::{Command, Flags, Reply as Data};

use crate::command::{Reply, ReplyError, Seq, SessionKey};
use crate::machine::Machine;
use crate::machine::entry::{DISCARDED, LoggedWrite, OnceName, checksum_of};
use crate::machine::users::Caller;

/// The number of splits that the log records for a client that does not route commands. No split fences such
/// a client. It gets `WRONGGROUP` for the keys that have moved.
const UNROUTED: u8 = u8::MAX;

impl Machine {
    /// The refusal for a command that was routed by this number of splits.
    #[inline]
    pub(crate) fn fence(&self, splits: u8) -> Option<Reply> {
        let sharding = self.keyspace.placement().sharding();
        (splits < sharding.splits()).then(|| Reply::Error(ReplyError::Split { groups: sharding.groups() }))
    }

    /// The caller that the log must record. Without any split in the cluster, it records nothing more.
    #[inline]
    pub fn for_log(&self, caller: Caller) -> Caller {
        if self.level < LEVEL_OF_GROUP_SPLITS {
            return caller.routed_by(None);
        }
        let may_fence =
            self.split_history.attempt.is_some() || self.keyspace.placement().sharding().splits() > 0;
        if may_fence && caller.splits().is_none() { caller.routed_by(Some(UNROUTED)) } else { caller }
    }

    /// The reply to a write that must not run, because the group was split.
    #[inline]
    pub(in crate::machine) fn reply_after_split(
        &self,
        caller: &Caller,
        write: &LoggedWrite,
    ) -> Option<Reply> {
        if self.keyspace.placement().sharding().splits() == 0 {
            return None;
        }
        sabotage!(reply_after_split(self, write));
        let refusal = self.fence(caller.splits().unwrap_or(0));
        match write {
            LoggedWrite::Once {
                session,
                seq,
                is_counted: true,
                command: command @ Command::Single(call),
                ..
            } if call.spec.has(Flags::DIVISIBLE)
                && let Some(stored) = self.reply_of_other(*session, *seq, command) =>
            {
                // A fenced retry has older parts than the first attempt, whose part in the child may be
                // missing.
                refusal.or_else(|| Some(reply_to_part(command, stored)))
            }
            LoggedWrite::Once { session, seq, .. }
            | LoggedWrite::DiscardOnce { session, seq, .. }
            | LoggedWrite::Refused { once: Some(OnceName { session, seq, .. }), .. }
            | LoggedWrite::Skipped { once: Some(OnceName { session, seq, .. }) } => {
                refusal.filter(|_| !self.may_have_run(*session, *seq))
            }
            LoggedWrite::Plain(_)
            | LoggedWrite::OpenSession { .. }
            | LoggedWrite::CloseSession { .. }
            | LoggedWrite::ChangeUsers(_)
            | LoggedWrite::AddApplication(_)
            | LoggedWrite::JoinImport { .. }
            | LoggedWrite::Migration(_)
            | LoggedWrite::Refused { once: None, .. }
            | LoggedWrite::Skipped { once: None } => refusal,
            LoggedWrite::ExtendSession { .. }
            | LoggedWrite::EndImport { .. }
            | LoggedWrite::NoteArchive { .. }
            | LoggedWrite::ForgetArchive
            | LoggedWrite::NoteBackup(_)
            | LoggedWrite::Split(_)
            | LoggedWrite::KeepAlive => None,
        }
    }

    /// Whether the session cannot rule out that this sequence number was used. The fence's
    /// refusal would then be unsafe, because a router sends a refused write again in another session.
    fn may_have_run(&self, session: SessionKey, seq: Seq) -> bool {
        sabotage!(may_have_run());
        !self.sessions.is_unused(session, seq, self.now_ms())
    }

    /// The reply that is stored under this sequence number for another command.
    fn reply_of_other(&self, session: SessionKey, seq: Seq, command: &Command) -> Option<&Data> {
        let stored = self.sessions.replies_of(session)?.get(seq)?;
        (![checksum_of(command), DISCARDED].contains(&stored.checksum)).then_some(&stored.reply)
    }
}

/// With parallel groups, a command such as `MSET` has one part for each group. If the parent's part has run
/// before the split, a retry divides it between parent and child. Both have stored the reply for all its
/// keys.
fn reply_to_part(part: &Command, stored: &Data) -> Reply {
    if !part.is_write() {
        Reply::Error(ReplyError::ReadNotStored)
    } else if matches!(stored, Data::Integer(1..)) {
        Reply::Error(ReplyError::CountLost)
    } else {
        stored.clone().into()
    }
}
