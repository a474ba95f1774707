//! Keeps a Redis library's own retry from running a write twice. A library that has waited too long closes
//! its connection, and sends the same commands on another one.
//!
//! 1. When a client leaves after a [long wait](LONG_WAIT_MS), its unsent commands are dropped. Its writes in
//!    flight are *settled*: each has either run, or never runs.
//! 2. Meanwhile, the same writes of other connections wait.
//! 3. If no write of the client's [call](crate::call) has run, they continue. Otherwise they get `INDOUBT`
//!    for some seconds. They never get the first write's reply, because they may come from another caller.

use std::collections::VecDeque;

use quorate_client::relay::{REPEATED, Relay};
use quorate_routing::{Router, Words};

use super::{Allowance, Forwarder, encoded};
use crate::Process;
use crate::call::Call;
use crate::doubts::{Doubt, Doubts, Entered, LONG_WAIT_MS};
use crate::group_connection::Command;
use crate::identity::{Identifier, Identity};

/// A client that closes its side within this time after its last command waits for no answer, so it is not
/// retrying. A write that may be a retry waits at least this long, also for the proxy's other threads.
const AT_ONCE_MS: u64 = 50;
/// After this time, a write that is not settled counts as unanswered.
const SETTLING_MS_MAX: u64 = 30_000;
/// While a client waits, only this many commands from each end of its call are entered. A retry begins with
/// the first commands, or has the last ones.
const WAITING_HASHES_MAX: usize = 64;
/// The memory that a word of a held command needs in addition to its bytes.
const WORD_BYTES: usize = 64;

/// A command as the client has sent it, or the error for a command that is too large.
type Incoming = Result<Words, String>;

#[derive(Debug)]
pub(super) struct Retries {
    identifier: Identifier,
    pub(super) call: Call,
    /// How many writes of the call may have run.
    pub(super) writes: i64,
    /// A write that may be a retry, and the commands behind it.
    held: VecDeque<(Incoming, Identity)>,
    pub(super) held_bytes: usize,
    held_since_ms: u64,
    entered: Option<Entered>,
    /// When the client has closed its side.
    pub(super) closed_ms: Option<u64>,
    /// When [`Forwarder::tick`] must run, at the latest.
    pub(super) tick_at_ms: Option<u64>,
    /// The deadline for settling the writes of a client that has left.
    settling_until_ms: Option<u64>,
}

impl Retries {
    pub(super) fn new(doubts: &Doubts, certified_user: &[u8]) -> Self {
        Self {
            identifier: Identifier::new(doubts.seed, certified_user),
            call: Call::default(),
            writes: 0,
            held: VecDeque::new(),
            held_bytes: 0,
            held_since_ms: 0,
            entered: None,
            closed_ms: None,
            tick_at_ms: None,
            settling_until_ms: None,
        }
    }

    pub(super) fn held(&self) -> usize {
        self.held.len()
    }

    /// Whether the client, if it leaves without all its answers, may send its commands again.
    fn may_retry(&self) -> bool {
        self.call.has_waited && !self.identifier.has_session
    }

    /// Replaces the entries of this client.
    fn enter(&mut self, doubt: Option<Doubt>, doubts: &Doubts, now_ms: u64) {
        let entered = doubt.map(|doubt| {
            let (all, count) = (self.call.hashes.iter().copied(), WAITING_HASHES_MAX);
            let hashes = match doubt {
                Doubt::Waiting => all.clone().take(count).chain(all.rev().take(count)).collect(),
                Doubt::Settling | Doubt::Unanswered => all.collect(),
            };
            doubts.enter(doubt, hashes, self.identifier.login, now_ms)
        });
        std::mem::replace(&mut self.entered, entered)
            .into_iter()
            .for_each(|earlier| doubts.withdraw(earlier));
    }

    /// The state of an earlier write that this command may repeat.
    fn doubt_about(
        &self,
        command: &Incoming,
        identity: Identity,
        doubts: &Doubts,
        now_ms: u64,
    ) -> Option<Doubt> {
        let (Identity::Command(hash) | Identity::Transaction(hash)) = identity else { return None };
        let doubt = doubts.about(hash, self.identifier.login, now_ms)?;
        let is_write = |words: &Words| Relay::is_unsafe_to_repeat(encoded(words));
        sabotage!("retried-transaction-runs", identity == Identity::Transaction(hash) => None);
        (identity == Identity::Transaction(hash) || command.as_ref().is_ok_and(is_write)).then_some(doubt)
    }

    fn has_closed_at_once(&self) -> bool {
        sabotage!("quick-leaver-refused" => false);
        self.closed_ms.is_some_and(|closed_ms| closed_ms < self.call.arrived_ms + AT_ONCE_MS)
    }
}

fn bytes_of(command: &Incoming) -> usize {
    command.iter().flatten().map(|word| WORD_BYTES + word.len()).sum::<usize>() + WORD_BYTES
}

impl<W> Forwarder<W> {
    /// Takes the commands that were read together. The caller then calls [`Self::end_commands`].
    pub fn commands(
        &mut self,
        commands: impl Iterator<Item = Incoming>,
        process: &mut impl Process<Wiring = W>,
    ) -> u64 {
        let (now_ms, mut count) = (process.now_ms(), 0);
        if self.retries.call.arrive(self.unanswered(), now_ms) && self.busy == 0 {
            self.retries.writes = 0;
        }
        let retries = &mut self.retries;
        retries.call.has_waited |= process.doubts().was_frozen(now_ms);
        if retries.entered.is_some() && !retries.call.has_waited {
            retries.enter(None, process.doubts(), now_ms);
        }
        for command in commands {
            count += 1;
            let (retries, doubts) = (&mut self.retries, process.doubts());
            let identity =
                command.as_ref().map_or(Identity::None, |words| retries.identifier.identify(words));
            retries.call.is_beyond_setup |= identity != Identity::Setup;
            if retries.held.is_empty() {
                if doubts.is_empty() || retries.doubt_about(&command, identity, doubts, now_ms).is_none() {
                    self.pass(command, identity, process);
                    continue;
                }
                (retries.held_since_ms, retries.tick_at_ms) = (now_ms, Some(now_ms + AT_ONCE_MS));
            }
            retries.held_bytes += bytes_of(&command);
            retries.held.push_back((command, identity));
        }
        self.follow(process);
        count
    }

    /// Reports the result of [`Self::commands`], the bytes that were read, and whether they have ended within
    /// a command.
    #[inline]
    pub fn end_commands(&mut self, count: u64, bytes: usize, has_part: bool) {
        let Retries { call, tick_at_ms, .. } = &mut self.retries;
        call.arrived(count, bytes, has_part);
        *tick_at_ms = call
            .long_wait_at_ms()
            .filter(|time_ms| *time_ms > call.arrived_ms)
            .into_iter()
            .chain(*tick_at_ms)
            .min()
            .or(call.has_waited.then_some(call.arrived_ms));
    }

    #[inline]
    fn pass(&mut self, command: Incoming, identity: Identity, process: &mut impl Process<Wiring = W>) {
        if let Identity::Command(hash) | Identity::Transaction(hash) = identity {
            self.retries.call.hashes.push(hash);
        }
        match (&mut self.router, command) {
            (Some(router), command) => router.command(command, &mut self.out),
            (None, Ok(words)) => self.push(0, Command::Send(encoded(&words)), process),
            (None, Err(text)) => self.push(0, Command::Invalid(text.into()), process),
        }
    }

    fn refuse(&mut self, identity: Identity, process: &mut impl Process<Wiring = W>) {
        // If this client gives up too, its next attempt must be refused again.
        if let Identity::Command(hash) | Identity::Transaction(hash) = identity {
            self.retries.call.hashes.push(hash);
            self.retries.writes += 1;
        }
        process.count_refused_retry();
        let is_exec = matches!(identity, Identity::Transaction(_));
        match &mut self.router {
            Some(router) if is_exec => router.refuse_exec(REPEATED, &mut self.out),
            Some(router) => router.command(Err(REPEATED.to_owned()), &mut self.out),
            None => self.push(0, Command::Repeated { is_exec }, process),
        }
    }

    /// Passes on or refuses the held commands, up to one whose earlier write is not settled.
    fn release(&mut self, now_ms: u64, process: &mut impl Process<Wiring = W>) {
        let is_early = now_ms < self.retries.held_since_ms + AT_ONCE_MS;
        while let Some((command, identity)) = self.retries.held.front() {
            let doubt = self.retries.doubt_about(command, *identity, process.doubts(), now_ms);
            let doubt = doubt.filter(|_| !self.retries.has_closed_at_once());
            if doubt.is_some() && is_early || is_unsettled(doubt) {
                break;
            }
            let Some((command, identity)) = self.retries.held.pop_front() else { break };
            self.retries.held_bytes -= bytes_of(&command);
            match doubt {
                Some(Doubt::Unanswered) => self.refuse(identity, process),
                Some(Doubt::Waiting | Doubt::Settling) | None => self.pass(command, identity, process),
            }
        }
        if self.retries.held.is_empty() {
            self.retries.held = VecDeque::new();
        }
        self.follow(process);
    }

    /// Does what depends on the time. The caller calls this at [`Self::wake_at_ms`], before it polls.
    pub fn tick(&mut self, process: &mut impl Process<Wiring = W>) {
        let (now_ms, unanswered) = (process.now_ms(), self.unanswered());
        if self.retries.settling_until_ms.is_some() {
            return;
        }
        if self.retries.closed_ms.is_none() {
            self.retries.call.look(unanswered, now_ms);
        }
        self.release(now_ms, process);
        // A pop that only waits for an element must not delay the same pop of other workers.
        let is_blocked = self.router.as_ref().map_or_else(
            || self.slots[0].as_ref().is_some_and(|slot| slot.connection.relay.is_blocked()),
            Router::is_blocked,
        );
        let retries = &mut self.retries;
        let is_waiting = unanswered > 0 && retries.may_retry() && retries.closed_ms.is_none();
        if is_waiting && !retries.call.is_beyond_setup {
            process.doubts().delay_expiry(now_ms);
        }
        if retries.closed_ms.is_none() && (retries.entered.is_some() || is_waiting) {
            let is_entered = is_waiting && retries.writes > i64::from(is_blocked);
            retries.enter(is_entered.then_some(Doubt::Waiting), process.doubts(), now_ms);
        }
        retries.tick_at_ms = if !retries.held.is_empty() {
            // No thread wakes the clients of another thread, so they look again and again.
            Some(now_ms + ((now_ms - retries.held_since_ms) / 16).clamp(AT_ONCE_MS / 2, LONG_WAIT_MS))
        } else if is_waiting {
            (retries.entered.is_some() || !is_blocked).then_some(now_ms + 2 * LONG_WAIT_MS)
        } else {
            retries.call.long_wait_at_ms().filter(|time_ms| *time_ms > now_ms)
        };
    }

    /// Reports that the client has closed its side. Returns whether it has given up waiting.
    #[cold]
    pub(super) fn has_given_up(&mut self, process: &mut impl Process<Wiring = W>) -> bool {
        let (now_ms, unanswered) = (process.now_ms(), self.unanswered());
        let retries = &mut self.retries;
        retries.call.look(unanswered, now_ms);
        retries.closed_ms = Some(now_ms);
        if retries.may_retry() {
            if unanswered > 0 && !retries.call.is_beyond_setup {
                process.doubts().delay_expiry(now_ms);
            }
            retries.enter(Some(Doubt::Settling), process.doubts(), now_ms);
            // A client that has just sent its last command may only have closed the sending direction.
            let may_repeat =
                !retries.call.hashes.is_empty() || !retries.held.is_empty() || !retries.call.is_beyond_setup;
            if unanswered > 0 && may_repeat && now_ms >= retries.call.arrived_ms + LONG_WAIT_MS {
                sabotage!("unsent-write-kept" => {
                    retries.call.has_waited = retries.writes > 0;
                    retries.writes > 0
                });
                return true;
            }
        }
        self.release(now_ms, process);
        false
    }

    /// Begins to settle the writes of a client that is disconnected. Returns whether it may retry them.
    pub(super) fn abandon(&mut self, process: &mut impl Process<Wiring = W>) -> bool {
        sabotage!("given-up-write-forgotten" => {
            self.retries.call.has_waited = false;
            false
        });
        if !self.retries.may_retry() || self.is_idle() && !self.is_cut_off() {
            return false;
        }
        let now_ms = process.now_ms();
        self.retries.enter(Some(Doubt::Settling), process.doubts(), now_ms);
        (self.retries.settling_until_ms, self.retries.tick_at_ms) =
            (Some(now_ms + SETTLING_MS_MAX), Some(now_ms + SETTLING_MS_MAX));
        (self.router, self.patience, self.retries.held, self.retries.held_bytes) =
            (None, None, VecDeque::new(), 0);
        for at in 0..self.slots.len() {
            match &mut self.slots[at] {
                Some(slot) if slot.connection.relay.writes_in_flight() > 0 => {
                    slot.connection.abandon(process);
                }
                Some(_) | None => self.close(at, process),
            }
        }
        self.wake(u32::MAX);
        true
    }

    /// Continues after [`Self::leave`] has returned true. Returns whether the writes are settled.
    pub fn settle(&mut self, process: &mut impl Process<Wiring = W>) -> bool {
        while self.has_work() {
            self.poll(Allowance::UNLIMITED, process);
            self.out.client.clear();
        }
        let in_flight =
            self.slots.iter().flatten().map(|slot| slot.connection.relay.writes_in_flight()).sum::<usize>();
        // If one write has run, the fate of the others changes nothing.
        in_flight == 0
            || self.retries.writes > in_flight as i64
            || self.retries.settling_until_ms.is_none_or(|until_ms| process.now_ms() >= until_ms)
    }

    /// Whether [`Self::finish`] must be told if the client has read its last answers.
    #[must_use]
    pub fn wants_receipt(&self) -> bool {
        self.retries.may_retry() && self.retries.writes > 0 && self.retries.settling_until_ms.is_none()
    }

    /// Ends the state of a client that is disconnected. `has_read_answers` is false if its socket was closed
    /// with unread answers.
    pub fn finish(&mut self, has_read_answers: bool, process: &mut impl Process<Wiring = W>) {
        (0..self.slots.len()).for_each(|at| self.close(at, process));
        let retries = &mut self.retries;
        let lacks_answers = retries.settling_until_ms.is_some() || lacks_last_answers(has_read_answers);
        if retries.may_retry() && retries.writes > 0 && lacks_answers {
            retries.enter(Some(Doubt::Unanswered), process.doubts(), process.now_ms());
        }
        retries.enter(None, process.doubts(), 0);
    }
}

fn is_unsettled(doubt: Option<Doubt>) -> bool {
    sabotage!("retry-overtakes-settling" => false);
    doubt == Some(Doubt::Settling)
}

fn lacks_last_answers(has_read_answers: bool) -> bool {
    sabotage!("unread-answer-counts" => false);
    !has_read_answers
}
