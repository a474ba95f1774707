//! Limits the memory that a user can take outside of a database with a limit: stored replies and scripts.
//! Otherwise that user could fill the group's memory, and so empty the caches of the others.
//!
//! **These rules are part of the log format.** They apply only if a database has a memory limit.

use quorate_keyspace::levels::LEVEL_OF_USER_SHARES;
use quorate_keyspace::scripts::shares::ScriptOwner;
use quorate_keyspace::view::FULL_DISK;
use quorate_keyspace::{Command, DatabaseSet, ErrorText, Flags, Keys, Reply};

use super::entry::{OnceName, StateLimits};
use super::replies::REPLY_OVERHEAD_BYTES;
use super::users::Caller;
use super::{Batch, Machine};

/// A user's share for stored replies is this fraction (1/n) of the memory that the limits of the databases
/// leave, but at least `LEAST_PART` of all memory.
const SPARE_PART: u64 = 4;
const LEAST_PART: u64 = 32;
/// Above the share, a reply may exceed the replies that its command acknowledges by this many bytes. So
/// commands such as `SET` and `DEL` still work.
const TINY_REPLY_BYTES: u64 = 256;
/// That allowance ends when the user exceeds its share by the share itself, or by this if it is more.
const TINY_REPLIES_BYTES_MIN: u64 = 16 << 20;

impl Machine {
    #[inline]
    pub(super) fn has_user_shares(&self, batch: &Batch) -> bool {
        self.keyspace.limit_table().capped() != DatabaseSet::NONE
            && self.level >= LEVEL_OF_USER_SHARES
            && !batch.is_import
    }

    /// Runs a command of a session. If its user has no room for the reply, the command has no effect. No
    /// stored reply is ever dropped to make room, because a retry would lose its answer.
    pub(super) fn run_within_share(
        &mut self,
        batch: &mut Batch,
        name: &OnceName,
        (caller, command): (&Caller, &Command),
        limits: &StateLimits,
    ) -> Reply {
        match self.reply_bytes_of_user(batch, name, command) {
            Err(error) => Reply::Error(error.into()),
            Ok(Some(bytes_max)) if bytes_max < limits.reply_bytes_max() => {
                batch.reply_bytes_max = Some(bytes_max);
                // With any room given, the keyspace is prepared to undo the command.
                batch.room.get_or_insert(u64::MAX / 2);
                let reply = self.run(batch, caller, command, limits);
                let is_refused = reply == Reply::Error(ErrorText::ReplyTooLarge.into());
                if is_refused { Reply::Error(ErrorText::RepliesOfUser.into()) } else { reply }
            }
            Ok(_) => self.run(batch, caller, command, limits),
        }
    }

    /// The most bytes of the values in this command's reply, if its user has used up its share. Like other
    /// limits, the share is checked before a command runs, so one reply of any size can exceed it.
    fn reply_bytes_of_user(
        &self,
        batch: &Batch,
        name: &OnceName,
        command: &Command,
    ) -> Result<Option<u64>, ErrorText> {
        let capped = self.keyspace.limit_table().capped();
        let limit = batch.memory_bytes_max;
        if self.sessions.reply_bytes() <= limit / LEAST_PART
            || [0, FULL_DISK].contains(&limit)
            || !command.calls().iter().any(|call| capped.contains(call.database))
        {
            return Ok(None);
        }
        let own = capped.numbers().filter(|it| self.keyspace.placement().has_database(*it));
        let spare = own.map(|it| self.keyspace.share_of_limit(it)).fold(limit, u64::saturating_sub);
        let share = (spare / SPARE_PART).max(limit / LEAST_PART);
        let acknowledged = self.sessions.acknowledged_bytes(name.session, name.acknowledged);
        let kept = self.sessions.reply_bytes_of_owner(name.session) - acknowledged;
        if kept <= share {
            return Ok(None);
        }
        let tiny = if kept - share <= share.max(TINY_REPLIES_BYTES_MIN) { TINY_REPLY_BYTES } else { 0 };
        (acknowledged + tiny).checked_sub(REPLY_OVERHEAD_BYTES).map(Some).ok_or(ErrorText::RepliesOfUser)
    }
}

/// The owner of what this command may load.
pub(super) fn script_owner(caller: &Caller, command: &Command) -> Option<ScriptOwner> {
    let may_load =
        command.calls().iter().any(|call| call.spec.keys == Keys::NONE && call.spec.has(Flags::GROWS));
    may_load.then(|| ScriptOwner::named(&caller.login().user))
}
