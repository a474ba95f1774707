//! A read takes effect before every later write of its connection, even if the relay must retry the read.
//!
//! A retry would run the read again, and see the writes that were sent behind it. So the relay sends a write
//! only if each read in flight is *stored*: after `SESSION USE … STORED`, reads pass through the log, and the
//! session keeps their replies. Otherwise, the write waits for the replies.
//!
//! A stored read costs as much as a write. So the relay asks for that only while the client *mixes*, which
//! means that it sends writes behind unanswered reads. The mode changes only when nothing is in flight.

use quorate_resp::phrases::NOT_STORED;

use super::effect::{Effect, QueuedEffect};
use super::reply::Reply;
use super::request::{Request, Role};
use super::state::ClientTransaction;
use super::{Command, Leave, Output, Relay, UNSENT};

/// For how many milliseconds a client counts as mixing after it has sent a write behind an unanswered read.
const MIXING_MS: u64 = 1_000;
/// While reads are stored, the relay lets the server forget the replies after this many commands, unless
/// commands are in flight. The replies to reads can be large.
const KEPT_READS_MAX: u64 = 32;
/// A read that cannot be stored needs a retry. So a caller that retries for fewer milliseconds than this gets
/// no stored reads.
pub(super) const RETRY_MS_MIN: u64 = 1_000;

/// What the relay knows about the reads of its client.
#[derive(Debug, Default)]
#[allow(clippy::struct_excessive_bools, reason = "they are independent of each other")]
pub(super) struct ReadOrder {
    /// A server has refused `STORED` or a read. The relay asks again in its next session.
    pub(super) is_refused: bool,
    /// The last `SESSION USE` had `STORED`.
    pub(super) stores: bool,
    /// The next reply answers a `SESSION USE` for which the relay has not waited.
    pub(super) skips_reply: bool,
    /// The caller retries for less than [`RETRY_MS_MIN`].
    pub(super) is_impatient: bool,
    queued: QueuedEffect,
    /// The client counts as mixing until this time.
    mixes_until_ms: u64,
    /// The client has mixed only within pipelines, so it stops mixing when it has their answers.
    mixes_briefly: bool,
    /// Since nothing was in flight, the relay has sent a read that can be stored.
    has_read: bool,
    /// Since nothing was in flight, the relay has sent a command that a retry would run again.
    has_unstored: bool,
}

impl Relay {
    /// Looks at the commands that the client has sent together, before they enter the queue.
    pub(super) fn preview(&mut self, requests: &mut [Request]) {
        let reads = &mut self.reads;
        if self.client_transaction == ClientTransaction::None {
            reads.queued = QueuedEffect::default();
        }
        let (mut has_read, mut has_write, mut is_mixed) = (false, false, false);
        for request in requests {
            reads.queued.follow(request);
            has_read |= request.effect == Effect::Read;
            has_write |= request.effect.writes();
            is_mixed |= has_read && request.effect.writes();
        }
        if reads.mixes_briefly && self.commands.is_empty() {
            reads.mixes_until_ms = 0;
        }
        let is_late = has_write && reads.has_read && self.answered < self.sent;
        if is_late || is_mixed {
            reads.mixes_briefly = !is_late && (reads.mixes_briefly || self.now_ms >= reads.mixes_until_ms);
            reads.mixes_until_ms = self.now_ms + MIXING_MS;
        }
    }

    /// Whether this command must wait until the commands in flight are answered.
    pub(super) fn waits_for_reads(&self, command: &Command) -> bool {
        sabotage!(waits_for_reads());
        let effect = command.request.effect;
        self.reads.has_unstored && (effect.writes() || self.reads.stores && effect != Effect::Neither)
    }

    /// Whether the storing of reads must end before this command. The commands of a client that listens have
    /// no numbers, a login ends the session, and a client that caches must not get an old reply.
    pub(super) fn must_stop_storing(&self, command: &Command) -> bool {
        let role = command.request.role;
        self.reads.stores
            && !self.sends_transaction
            && (role == Role::Listen || matches!(role, Role::Setting { .. }) && self.is_counted)
    }

    /// Whether reads are to be stored from the next command on. A retry keeps the mode of its first attempt.
    pub(super) fn wants_storing(&self) -> bool {
        let Some(command) = self.commands.get(self.sent) else { return false };
        let is_wanted = if command.number > 0 {
            self.reads.stores
        } else {
            self.now_ms < self.reads.mixes_until_ms && !self.has_old_session()
        };
        is_wanted && self.may_store() && !matches!(command.request.role, Role::Listen | Role::Setting { .. })
    }

    fn may_store(&self) -> bool {
        !self.reads.is_refused && !self.reads.is_impatient && !self.caches()
    }

    /// Whether another `SESSION USE` must precede the next command. Nothing is in flight.
    pub(super) fn must_renew(&self) -> bool {
        let is_fresh = self.commands[self.sent].number == 0;
        let wants = self.wants_storing();
        !self.sends_transaction
            && is_fresh
            && (wants != self.reads.stores || wants && self.kept >= KEPT_READS_MAX)
    }

    /// Sends `SESSION USE`, and the next command right behind it. Only the session of a user who may only
    /// read refuses `STORED`, and no write can overtake a read in that session.
    pub(super) fn renew<R>(&mut self, out: &mut Output<R>) {
        // If the server refuses `SESSION USE`, it counts that command. With one number left out, the next
        // command gets the same number in both cases.
        self.latest += 1;
        self.use_session(out);
        (self.kept, self.reads.skips_reply) = (0, true);
        self.send_next(out);
    }

    /// Handles the reply to that `SESSION USE`.
    pub(super) fn on_renewal(&mut self, reply: &impl Reply) -> Result<(), Leave> {
        self.reads.skips_reply = false;
        let Some(error) = reply.error() else { return Ok(()) };
        if Self::is_temporary(error) || error.starts_with(UNSENT.as_bytes()) {
            return Err(Leave(bytes::Bytes::copy_from_slice(error)));
        }
        self.reads.is_refused = true;
        Ok(())
    }
}

impl ReadOrder {
    /// Begins on a new connection. `is_retry` says that the first command has been sent before.
    pub(super) fn connected(&mut self, is_retry: bool) {
        self.stores &= is_retry;
        self.skips_reply = false;
    }

    /// Records that a command with a number is sent. `is_first` says that nothing else is in flight.
    pub(super) fn sent(&mut self, effect: Effect, is_first: bool) {
        let is_unstored = match effect {
            Effect::Read => !self.stores,
            Effect::UnstorableRead | Effect::BlockingWrite => true,
            Effect::Neither | Effect::Write => false,
        };
        self.has_read = self.has_read && !is_first || effect == Effect::Read;
        self.has_unstored = self.has_unstored && !is_first || is_unstored;
    }

    /// Looks at an error after which the relay retries.
    pub(super) fn note(&mut self, error: &[u8]) {
        self.is_refused |= error.starts_with(NOT_STORED.as_bytes());
    }
}
