//! How the gateway answers reads, and hands long ones to another thread.

use quorate_keyspace::Changed;
use quorate_keyspace::scripts::trace;

use super::{AttachedRead, Gateway, ReadContext};
use crate::command::{Reply, ReplyError};
use crate::event::ChangedKey;
use crate::long_read::{LONG_READS_MAX, LongRead};
use crate::machine::Machine;
use crate::machine::users::Caller;
use crate::request::Answer;

impl Gateway {
    /// Answers a read from the current state.
    pub(crate) fn answer(&mut self, read: AttachedRead, state: &Machine) {
        let AttachedRead { connection, tag, caller, command, retry } = read;
        let retried = retry.and_then(|number| state.answer_retry(*number, &caller, &command));
        // A read without a stored reply here may have one in the child of a split.
        let is_stored = matches!(retried, Some(Reply::Data(_)));
        if let Some(reply) = fence(state, &caller).filter(|_| !is_stored).or(retried) {
            return self.answers.push(Answer { connection, tag, reply });
        }
        let ReadContext { clock_ms, clock_known_ms, seed } = &mut self.context;
        *seed = seed.wrapping_add(1);
        let (clock_ms, seed) = (clock_ms.saturating_add(self.now_ms - *clock_known_ms), *seed);
        let is_traced = command.runs_script() && state.keyspace().wanted().scripts;
        if is_traced {
            trace::begin();
        }
        let answer = state.answer(&caller, &command, (clock_ms, seed), self.quick_read_work_max);
        if is_traced {
            self.scripted.extend(trace::take().map(|trace| (connection, tag, trace)));
        }
        let reply = match answer {
            Some(reply) => reply,
            None if self.long_reads_running < LONG_READS_MAX => {
                self.long_reads_running += 1;
                let (keyspace, limits) = (state.keyspace().frozen(), state.read_limits());
                let clock_ms = clock_ms.max(state.now_ms());
                let to = (connection, tag);
                let permissions = state.script_permissions(&caller, &command);
                let read = LongRead { to, command, keyspace, limits, clock_ms, seed, permissions };
                return self.long_reads.push(read);
            }
            None => Reply::Error(ReplyError::NotServing(format!(
                "{LONG_READS_MAX} large reads are in progress at this server, which is the limit; not executed"
            ))),
        };
        self.answers.push(Answer { connection, tag, reply });
    }

    /// Pairs each changed key with the request that has changed it, if that request came from a client of
    /// this server. Only writes since the last call count.
    pub(crate) fn who_changed(&mut self, changed: Vec<Changed>) -> Vec<ChangedKey> {
        let own = std::mem::take(&mut self.own);
        let by =
            |version| own.binary_search_by_key(&version, |(version, _)| *version).ok().map(|at| own[at].1);
        changed.into_iter().map(|Changed { key, version }| ChangedKey { key, by: by(version) }).collect()
    }

    /// Records that a long read is done.
    pub(crate) fn long_read_done(&mut self) {
        self.long_reads_running = self.long_reads_running.saturating_sub(1);
    }

    pub(crate) fn has_long_reads(&self) -> bool {
        self.long_reads_running > 0
    }
}

#[inline]
fn fence(state: &Machine, caller: &Caller) -> Option<Reply> {
    sabotage!(fence_of_reads());
    state.fence(caller.splits()?)
}
