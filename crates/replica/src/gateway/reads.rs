//! How the gateway answers reads, and hands long ones to another thread.

use std::sync::Arc;

use quorate_keyspace::scripts::trace::{self, Trace};
use quorate_keyspace::{Changed, CommandError, ErrorText, Keyspace, Reply as Data};

use super::long_reads::{Turn, WAITING_BYTES_MAX};
use super::{AttachedRead, Gateway, ReadContext};
use crate::command::{Reply, ReplyError};
use crate::event::ChangedKey;
use crate::long_read::{FinishedRead, LongRead};
use crate::machine::users::Caller;
use crate::machine::{ClockAndSeed, Machine};
use crate::request::{Answer, ConnectionId};

const INPUT_ENDED: &str = "the client has closed its connection while this long read waited; not executed";
const TOO_MANY_OLD_VALUES: &str = "too much data has changed while this long read waited ahead of later commands of its \
    connection; not executed. Send it again, and wait for its reply before the next command";
const NO_MEMORY_FOR_OLD_VALUES: &str = "this server has no memory for the data that has changed during this long read; \
    not executed. Read less at once, or add memory";

impl Gateway {
    /// Answers a read from the current state, or lets it wait for the thread if it is long.
    pub(crate) fn answer(&mut self, read: AttachedRead, state: &Machine) {
        let mut work = 0;
        let reply = self.quick_reply(&read, state, &mut work);
        self.meter.note_read(read.charge, work, reply.as_ref());
        if let Some(reply) = reply {
            self.meter.sample((read.connection, read.tag), read.charge, work, &reply);
            self.freeze_reads_of(read.connection, state);
            self.answers.push(Answer { connection: read.connection, tag: read.tag, reply });
        } else if let Some(read) = self.long_reads.add(read) {
            self.answers.push(read.refused(&ReplyError::NotServing(format!(
                "{} MiB of long reads wait in this database at this server, which is the limit; not executed",
                WAITING_BYTES_MAX >> 20
            ))));
        }
    }

    /// `None` if the read is long.
    #[inline(always)]
    fn quick_reply(&mut self, read: &AttachedRead, state: &Machine, work: &mut u64) -> Option<Reply> {
        let AttachedRead { connection, tag, caller, command, .. } = read;
        if let Some(reply) = reply_without_data(read, state) {
            return Some(reply);
        }
        let is_traced =
            read.charge.follows_scripts || command.runs_script() && state.keyspace().wanted().scripts;
        if is_traced {
            trace::begin();
        }
        let clock_and_seed = self.next_clock_and_seed();
        let work_max = self.quick_read_work_max;
        let reply = self.read_time.limit(command, |may_go_on| {
            state.answer_counting(caller, command, clock_and_seed, work_max, may_go_on, work)
        });
        if is_traced {
            let mut trace = trace::take();
            if reply.is_none() {
                // The script may read further keys on the other thread, and clients are not told of them.
                trace.get_or_insert_default().is_cut = true;
            }
            if let Some(trace) = trace {
                let counts_uses = read.charge.follows_scripts && reply.is_some();
                self.note_trace(Some((*connection, *tag)), counts_uses, trace, state);
            }
        }
        if matches!(reply, Some(Reply::Data(Data::Error(CommandError::Plain(ErrorText::NoFrequencies)))))
            && let Some(count) = self.key_uses.frequency(state.keyspace(), command)
        {
            return Some(Reply::integer(count.into()));
        }
        reply
    }

    /// Passes on the commands that the scripts of a request have run.
    pub(super) fn note_trace(
        &mut self,
        to: Option<(ConnectionId, u64)>,
        counts_uses: bool,
        trace: Trace,
        state: &Machine,
    ) {
        if counts_uses {
            self.key_uses.note_calls(state.keyspace(), &trace.calls);
        }
        if let Some((connection, tag)) = to.filter(|_| state.keyspace().wanted().scripts) {
            self.scripted.push((connection, tag, trace));
        }
    }

    fn next_clock_and_seed(&mut self) -> ClockAndSeed {
        let ReadContext { clock_ms, clock_known_ms, seed } = &mut self.context;
        *seed = seed.wrapping_add(1);
        ClockAndSeed { clock_ms: clock_ms.saturating_add(self.now_ms - *clock_known_ms), seed: *seed }
    }

    /// Gives a long read the current state. Answers the read instead if its session, its user or the group
    /// has changed while it waited.
    fn freeze(&mut self, read: AttachedRead, state: &Machine) -> Option<LongRead> {
        let reply = reply_without_data(&read, state).or_else(|| state.denial(&read.caller, &read.command));
        let AttachedRead { connection, tag, caller, command, charge, .. } = read;
        if let Some(reply) = reply {
            self.answers.push(Answer { connection, tag, reply });
            return None;
        }
        let clock_and_seed = self.next_clock_and_seed().not_before(state.now_ms());
        Some(LongRead {
            to: (connection, tag),
            keyspace: state.keyspace().frozen(),
            limits: state.read_limits(),
            clock_and_seed,
            permissions: state.script_permissions(&caller, &command),
            command,
            charge,
            is_abandoned: Arc::default(),
        })
    }

    /// Gives the waiting reads of a connection the current state, because a later command of it runs now.
    #[inline]
    pub(super) fn freeze_reads_of(&mut self, connection: ConnectionId, state: &Machine) {
        if self.long_reads.are_waiting() {
            self.freeze_early(connection, state);
        }
    }

    #[cold]
    fn freeze_early(&mut self, connection: ConnectionId, state: &Machine) {
        sabotage!(freeze_early());
        while let Some(read) = self.long_reads.take_unfrozen(connection) {
            if let Some(read) = self.freeze(read, state) {
                self.long_reads.add_frozen(read, state.memory().total());
                self.limit_old_values();
            }
        }
    }

    /// Starts the long reads whose turn has come.
    pub(crate) fn serve_long_reads(&mut self, state: &Machine) {
        while let Some(turn) = self.long_reads.next_turn() {
            let read = match turn {
                Turn::Frozen(read) => Some(*read),
                Turn::Unfrozen(read) => self.freeze(read, state),
            };
            read.into_iter().for_each(|read| self.long_reads.start(read));
        }
        self.limit_old_values();
    }

    /// Records that the thread has answered a read.
    pub(crate) fn finish_long_read(&mut self, read: &mut FinishedRead, keyspace: &Keyspace) {
        self.key_uses.note_calls(keyspace, &read.calls);
        let asker = (read.answer.connection, read.answer.tag);
        if self.long_reads.finish(asker) {
            read.answer.reply = Reply::Error(ReplyError::NotServing(NO_MEMORY_FOR_OLD_VALUES.to_owned()));
        }
        self.meter.sample(asker, read.charge, read.work, &read.answer.reply);
    }

    fn limit_old_values(&mut self) {
        while let Some((connection, tag)) = self.long_reads.discard_excess() {
            let reply = Reply::Error(ReplyError::NotServing(TOO_MANY_OLD_VALUES.to_owned()));
            self.answers.push(Answer { connection, tag, reply });
        }
    }

    /// Refuses the long reads of a client that has probably given up, if they wait behind those of others.
    /// Otherwise its next reply comes soon, and sending that reply shows whether the client is gone.
    pub(crate) fn input_ended(&mut self, connection: ConnectionId) {
        for (connection, tag) in self.long_reads.discard_if_behind(connection) {
            let reply = Reply::Error(ReplyError::NotServing(INPUT_ENDED.to_owned()));
            self.answers.push(Answer { connection, tag, reply });
        }
    }

    /// Refuses the long reads that wait.
    pub(super) fn refuse_long_reads(&mut self, why: &ReplyError) {
        for (connection, tag) in self.long_reads.discard_waiting() {
            self.answers.push(Answer { connection, tag, reply: Reply::Error(why.clone()) });
        }
    }

    /// Pairs each changed key with the request that has changed it, if that request came from a client of
    /// this server. Only writes since the last call count.
    pub(crate) fn who_changed(&mut self, changed: Vec<Changed>) -> Vec<ChangedKey> {
        let own = std::mem::take(&mut self.own);
        let by =
            |version| own.binary_search_by_key(&version, |(version, _)| *version).ok().map(|at| own[at].1);
        changed.into_iter().map(|Changed { key, version }| ChangedKey { key, by: by(version) }).collect()
    }
}

/// The stored reply of a retry, or the refusal after a split.
#[inline(always)]
fn reply_without_data(read: &AttachedRead, state: &Machine) -> Option<Reply> {
    let AttachedRead { caller, command, retry, .. } = read;
    let retried = retry.as_deref().and_then(|number| state.answer_retry(*number, caller, command));
    // A read without a stored reply here may have one in the child of a split.
    let is_stored = matches!(retried, Some(Reply::Data(_)));
    fence(state, caller).filter(|_| !is_stored).or(retried)
}

#[inline]
fn fence(state: &Machine, caller: &Caller) -> Option<Reply> {
    sabotage!(fence_of_reads());
    state.fence(caller.splits()?)
}
