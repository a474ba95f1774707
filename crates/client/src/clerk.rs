//! The Clerk as a pure state machine. It decides which request goes to which server and when, and what an
//! error may claim about a write. The Clerk uses no clock, entropy or sockets: time and a seed come in,
//! requests go out. A *send* is one attempt to transmit a request to a server. A session's *window* limits
//! how many of its writes can be in flight.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::attempts::{Attempts, Phase};
use crate::cause::{Cause, Causes};
use crate::event::{Action, Actions, AttemptId, CallId, Config, Event};
use crate::message::{Class, Failure, Operation, Refusal, Reply, Request, Response, SessionId, Unsent, Why};
use crate::pause::{Pauses, doubled};
use crate::servers::Servers;
use crate::session::Session;

/// The *owner* of a request is the task for which it is sent: opening a session, or a call of the
/// application.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Owner {
    /// Opening a session.
    Session,
    Call(CallId),
}

/// The session and the sequence number of a write.
#[derive(Debug, Clone, Copy)]
struct WriteId {
    /// Which of this Clerk's sessions the write belongs to, counted from 1.
    generation: u64,
    sequence: u64,
}

#[derive(Debug)]
struct Call {
    operation: Operation,
    deadline_ms: u64,
    /// The session and the sequence number, which are set when a write is first sent.
    write_id: Option<WriteId>,
    /// For `Operation::Close`: the session to close.
    closes: Option<SessionId>,
    attempts: Attempts,
}

#[derive(Debug)]
struct Attempt {
    owner: Owner,
    server: Arc<str>,
}

/// A client whose writes run exactly once, or end with an error that says whether they may have run.
///
/// Invariants:
/// - A sequence number belongs to one write and is never used again.
/// - An error reply proves only that its own send did not run. So the Clerk reports `NotExecuted` only if a
///   write was never sent, or was sent once and that send was answered with such an error. After a second
///   send, or a send without a clear answer, it retries the write until the deadline and then reports
///   `InDoubt`.
/// - Each send acknowledges all sequence numbers below the oldest write in flight, and the servers never run
///   an acknowledged number afterwards. So if no older write is in flight, a write in doubt runs before the
///   next write or never.
///
/// Overlapping calls are sent in the order of the calls, but a retry may let a later write overtake
/// an earlier one. To order two writes, wait for the first.
#[derive(Debug)]
pub struct Clerk {
    config: Config,
    servers: Servers,
    pauses: Pauses,
    now_ms: u64,
    calls: BTreeMap<CallId, Call>,
    /// Writes that wait for a session, or for room in its window.
    waiting: BTreeSet<CallId>,
    last_call: Option<CallId>,
    /// The sessions, by generation. Older sessions are kept while one of their writes is unfinished.
    sessions: BTreeMap<u64, Session>,
    current: Option<u64>,
    last_generation: u64,
    opening: Option<Attempts>,
    /// The number of sessions that have expired since the last successful call.
    expiries: u32,
    attempts: BTreeMap<AttemptId, Attempt>,
    last_attempt: u64,
    timers: BTreeSet<(u64, Owner)>,
    actions: Vec<Action>,
}

/// The most redirects that are followed without a pause. Two servers may redirect to each other.
const REDIRECTS_MAX: u32 = 3;

impl Clerk {
    /// Creates a Clerk. Equal seeds and equal events always give equal actions.
    ///
    /// # Panics
    /// If the configuration has no server, or a limit is 0.
    #[must_use]
    pub fn new(config: Config, seed: u64) -> Self {
        assert!(config.try_timeout_ms > 0 && config.window > 0, "a limit is 0");
        Self {
            servers: Servers::new(&config.servers),
            pauses: Pauses::new(config.pause_ms_min, config.pause_ms_max, seed),
            config,
            now_ms: 0,
            calls: BTreeMap::new(),
            waiting: BTreeSet::new(),
            last_call: None,
            sessions: BTreeMap::new(),
            current: None,
            last_generation: 0,
            opening: None,
            expiries: 0,
            attempts: BTreeMap::new(),
            last_attempt: 0,
            timers: BTreeSet::new(),
            actions: Vec::new(),
        }
    }

    /// Handles an event. Time never goes back: an earlier `now_ms` counts as the latest one.
    pub fn step(&mut self, now_ms: u64, event: Event) -> Actions {
        self.now_ms = self.now_ms.max(now_ms);
        match event {
            Event::Call { call, operation, deadline_ms } => self.on_call(call, operation, deadline_ms),
            Event::Answered { attempt, response } => self.on_answer(attempt, response),
            Event::Unsent { attempt, reason } => self.on_unsent(attempt, reason),
            Event::Lost { attempt } => self.on_lost(attempt),
            Event::Tick => {}
        }
        self.run_timers();
        self.send_waiting_writes();
        let wake_at_ms = self.timers.first().map(|(at_ms, _)| *at_ms);
        Actions { list: std::mem::take(&mut self.actions), wake_at_ms }
    }

    /// The number of unfinished calls.
    #[must_use]
    pub fn unfinished(&self) -> usize {
        self.calls.len()
    }

    // ---- calls --------------------------------------------------------------------------------------------

    fn on_call(&mut self, id: CallId, operation: Operation, deadline_ms: u64) {
        assert!(self.last_call < Some(id), "call ids must increase");
        self.last_call = Some(id);
        let calls_max = self.config.calls_max;
        if self.calls.len() >= calls_max {
            let outcome = Err(Failure::NotExecuted { why: Why::TooManyCalls { calls_max } });
            self.actions.push(Action::Finish { call: id, outcome });
            return;
        }
        let is_write = matches!(operation, Operation::Write(_));
        let closes = if operation == Operation::Close { self.take_settled_session() } else { None };
        if operation == Operation::Close && closes.is_none() {
            self.actions.push(Action::Finish { call: id, outcome: Ok(Reply::Ok) });
            return;
        }
        self.calls.insert(
            id,
            Call { operation, deadline_ms, write_id: None, closes, attempts: Attempts::default() },
        );
        if is_write {
            self.waiting.insert(id);
            self.arm(Owner::Call(id));
        } else {
            self.send(Owner::Call(id));
        }
    }

    fn finish(&mut self, id: CallId, outcome: Result<Reply, Failure>) {
        let call = self.calls.remove(&id).expect("an unfinished call");
        self.forget(Owner::Call(id), &call.attempts);
        self.waiting.remove(&id);
        if let Some(write) = call.write_id {
            self.end_write(write, matches!(outcome, Err(Failure::InDoubt { .. })));
        }
        self.actions.push(Action::Finish { call: id, outcome });
    }

    /// Ends a call without a result.
    fn fail(&mut self, id: CallId, why: Why) {
        let call = self.calls.get(&id).expect("an unfinished call");
        let in_doubt = matches!(call.operation, Operation::Write(_)) && call.attempts.may_have_run();
        let failure = if in_doubt { Failure::InDoubt { why } } else { Failure::NotExecuted { why } };
        self.finish(id, Err(failure));
    }

    fn on_deadline(&mut self, id: CallId) {
        let call = self.calls.get(&id).expect("an unfinished call");
        let mut causes = self.causes(&call.attempts);
        if self.waiting.contains(&id)
            && let Some(opening) = &self.opening
        {
            causes.extend(&self.causes(opening));
        }
        self.fail(id, Why::Timeout { causes });
    }

    /// The causes of all failed attempts, and of the attempt that has no answer yet.
    fn causes(&self, attempts: &Attempts) -> Causes {
        let mut causes = attempts.causes.clone();
        if let Phase::Trying { attempt, .. } = attempts.phase {
            let server = self.attempts.get(&attempt).expect("the current send").server.clone();
            causes.add(Cause::Silent { server });
        }
        causes
    }

    // ---- sessions -----------------------------------------------------------------------------------------

    /// Assigns sequence numbers to waiting writes, in the order of the calls, and sends them.
    fn send_waiting_writes(&mut self) {
        while let Some(&id) = self.waiting.first() {
            let Some(generation) = self.current else {
                if self.opening.is_none() {
                    self.open_session();
                }
                return;
            };
            let session = self.sessions.get_mut(&generation).expect("the current session");
            let Some(sequence) = session.begin(self.config.window) else { return };
            self.waiting.remove(&id);
            self.calls.get_mut(&id).expect("a waiting call").write_id =
                Some(WriteId { generation, sequence });
            self.send(Owner::Call(id));
        }
    }

    fn open_session(&mut self) {
        self.opening = Some(Attempts::default());
        // Pause to avoid a tight loop if each new session expires immediately.
        if self.expiries > 1 {
            self.pause(Owner::Session, self.expiries - 1);
        } else {
            self.send(Owner::Session);
        }
    }

    fn on_opened_session(&mut self, id: SessionId) {
        self.stop_opening();
        self.last_generation += 1;
        self.current = Some(self.last_generation);
        self.sessions.insert(self.last_generation, Session::new(id));
    }

    fn stop_opening(&mut self) {
        if let Some(opening) = self.opening.take() {
            self.forget(Owner::Session, &opening);
        }
    }

    /// Takes the current session if none of its writes is in flight or in doubt. Otherwise the close could be
    /// lost, and a write in doubt could run after writes of the next session.
    fn take_settled_session(&mut self) -> Option<SessionId> {
        let generation = self.current?;
        let is_settled = self.sessions.get(&generation).expect("the current session").is_settled();
        if !is_settled {
            return None;
        }
        self.current = None;
        self.sessions.remove(&generation).map(Session::into_id)
    }

    fn end_write(&mut self, write: WriteId, in_doubt: bool) {
        let session = self.sessions.get_mut(&write.generation).expect("the session of an unfinished write");
        session.end(write.sequence, in_doubt);
        if session.is_idle() && self.current != Some(write.generation) {
            self.sessions.remove(&write.generation);
        }
    }

    /// Handles `SESSIONEXPIRED` for a write: the servers no longer know whether the write ran.
    fn on_expired_session(&mut self, id: CallId, server: Arc<str>, refusal: Refusal) {
        let call = self.calls.get_mut(&id).expect("an unfinished call");
        let write = call.write_id.expect("a write that was sent");
        if self.current == Some(write.generation) {
            self.current = None;
            self.expiries = self.expiries.saturating_add(1);
        }
        if call.attempts.may_have_run() {
            // Every further attempt gets the same answer.
            return self.fail(id, Why::Refused { server, refusal });
        }
        // The only send of the write did not run, so the write can start again in a new session.
        let old = std::mem::take(&mut call.attempts);
        call.write_id = None;
        call.attempts.causes.add(Cause::Refused { server, refusal });
        self.forget(Owner::Call(id), &old);
        self.end_write(write, false);
        self.waiting.insert(id);
        self.arm(Owner::Call(id));
    }

    // ---- attempts -----------------------------------------------------------------------------------------

    fn send(&mut self, owner: Owner) {
        let server = self.servers.preferred();
        let request = self.request(owner);
        self.last_attempt += 1;
        let attempt = AttemptId(self.last_attempt);
        self.attempts.insert(attempt, Attempt { owner, server: server.clone() });
        let Config { try_timeout_ms, try_timeout_ms_max, .. } = self.config;
        let now_ms = self.now_ms;
        let attempts = self.attempts_mut(owner);
        let patience_ms = doubled(try_timeout_ms, attempts.silences, try_timeout_ms_max);
        attempts.begin(attempt, now_ms.saturating_add(patience_ms));
        self.arm(owner);
        self.actions.push(Action::Send { attempt, server, request });
    }

    fn request(&self, owner: Owner) -> Request {
        let Owner::Call(id) = owner else {
            return Request::OpenSession { ttl_ms: self.config.session_ttl_ms };
        };
        let call = self.calls.get(&id).expect("an unfinished call");
        match &call.operation {
            Operation::Read(query) => Request::Read(query.clone()),
            Operation::Close => {
                Request::CloseSession { session: call.closes.clone().expect("a close names its session") }
            }
            Operation::Write(command) => {
                let write = call.write_id.expect("assigned before the write is sent");
                let session =
                    self.sessions.get(&write.generation).expect("the session of an unfinished write");
                Request::Once {
                    session: session.id().clone(),
                    sequence: write.sequence,
                    acknowledged: session.acknowledged(),
                    command: command.clone(),
                }
            }
        }
    }

    fn pause(&mut self, owner: Owner, failures: u32) {
        let until_ms = self.now_ms.saturating_add(self.pauses.next_ms(failures));
        self.attempts_mut(owner).phase = Phase::Pausing { until_ms };
        self.arm(owner);
    }

    /// Tries again after a pause that grows with the number of failures.
    fn retry_later(&mut self, owner: Owner) {
        let attempts = self.attempts_mut(owner);
        attempts.failures = attempts.failures.saturating_add(1);
        let failures = attempts.failures;
        self.pause(owner, failures);
    }

    // ---- outcomes -----------------------------------------------------------------------------------------

    /// Forgets a send and says whether it was the latest one of its owner; `None` if the owner has ended.
    fn settle(&mut self, attempt: AttemptId) -> Option<(Attempt, bool)> {
        let settled = self.attempts.remove(&attempt)?;
        let is_current = self.attempts_mut(settled.owner).settle(attempt);
        Some((settled, is_current))
    }

    fn on_answer(&mut self, attempt: AttemptId, response: Response) {
        let Some((Attempt { owner, server }, is_current)) = self.settle(attempt) else { return };
        match (owner, response) {
            (Owner::Session, Response::Session(id)) => {
                self.servers.prefer(&server);
                self.on_opened_session(id);
            }
            (Owner::Call(id), Response::Reply(reply)) if self.fits(id, &reply) => {
                self.servers.prefer(&server);
                self.expiries = 0;
                self.finish(id, Ok(reply));
            }
            (owner, Response::Refused(refusal)) => self.on_refusal(owner, server, is_current, refusal),
            (owner, Response::Session(_) | Response::Reply(_)) => {
                self.attempts_mut(owner).doubtful = true;
                self.on_failure(owner, is_current, Cause::Malformed { server });
            }
        }
    }

    fn fits(&self, id: CallId, reply: &Reply) -> bool {
        self.calls.get(&id).is_some_and(|call| reply.answers(&call.operation))
    }

    fn on_unsent(&mut self, attempt: AttemptId, reason: Unsent) {
        let Some((Attempt { owner, server }, is_current)) = self.settle(attempt) else { return };
        self.attempts_mut(owner).revoke();
        let cause = match reason {
            Unsent::ConnectionRefused => Cause::ConnectionRefused { server: server.clone() },
            Unsent::Unreachable => Cause::Unreachable { server: server.clone() },
            Unsent::Untrusted => Cause::Untrusted { server: server.clone() },
        };
        let gives_up = !self.config.waits_for_lone_server && self.servers.is_lone();
        if gives_up && reason == Unsent::ConnectionRefused {
            self.give_up(owner, is_current, cause, Why::ConnectionRefused { server });
        } else {
            self.on_failure(owner, is_current, cause);
        }
    }

    fn on_lost(&mut self, attempt: AttemptId) {
        let Some((Attempt { owner, server }, is_current)) = self.settle(attempt) else { return };
        self.attempts_mut(owner).doubtful = true;
        self.on_failure(owner, is_current, Cause::Lost { server });
    }

    /// Continues with the next server, after a pause. If the send was not the latest, a newer send is already
    /// in flight.
    fn on_failure(&mut self, owner: Owner, is_current: bool, cause: Cause) {
        self.servers.avoid(cause.server());
        self.attempts_mut(owner).causes.add(cause);
        if is_current {
            self.retry_later(owner);
        }
    }

    fn on_refusal(&mut self, owner: Owner, server: Arc<str>, is_current: bool, refusal: Refusal) {
        let cause = Cause::Refused { server: server.clone(), refusal: refusal.clone() };
        match refusal.class {
            Class::Moved { ref to } => self.on_redirect(owner, is_current, to, cause),
            Class::ClusterDown | Class::TryAgain => self.on_failure(owner, is_current, cause),
            Class::InDoubt | Class::Unknown => {
                self.attempts_mut(owner).doubtful = true;
                self.on_failure(owner, is_current, cause);
            }
            Class::OutOfMemory | Class::Rejected => {
                self.give_up(owner, is_current, cause, Why::Refused { server, refusal });
            }
            // Only a write has a session. For other requests, this error is an ordinary failure.
            Class::SessionExpired => match self.sent_write(owner) {
                Some(id) => self.on_expired_session(id, server, refusal),
                None => self.on_failure(owner, is_current, cause),
            },
            // Every further attempt gets the same answer.
            Class::StaleSequence => match self.sent_write(owner) {
                Some(id) => self.fail(id, Why::Refused { server, refusal }),
                None => self.on_failure(owner, is_current, cause),
            },
        }
    }

    /// The id of the call, if the owner is a write that was sent.
    fn sent_write(&self, owner: Owner) -> Option<CallId> {
        let Owner::Call(id) = owner else { return None };
        self.calls.get(&id).and_then(|call| call.write_id).map(|_| id)
    }

    fn on_redirect(&mut self, owner: Owner, is_current: bool, to: &str, cause: Cause) {
        if !is_current {
            // Ignore the redirect of an earlier send, because the leader may have changed since.
            return;
        }
        let attempts = self.attempts_mut(owner);
        attempts.causes.add(cause);
        attempts.redirects += 1;
        let is_immediate = attempts.redirects <= REDIRECTS_MAX;
        self.servers.prefer(to);
        if is_immediate {
            self.send(owner);
        } else {
            self.retry_later(owner);
        }
    }

    /// Ends the call, unless an earlier send of the write may have run. Such a write is retried, because only
    /// a stored reply gives certainty.
    fn give_up(&mut self, owner: Owner, is_current: bool, cause: Cause, why: Why) {
        match owner {
            Owner::Session => {
                self.stop_opening();
                for id in std::mem::take(&mut self.waiting) {
                    self.fail(id, why.clone());
                }
            }
            Owner::Call(id) => {
                let call = self.calls.get(&id).expect("an unfinished call");
                let is_write = matches!(call.operation, Operation::Write(_));
                if is_write && call.attempts.may_have_run() {
                    self.on_failure(owner, is_current, cause);
                } else {
                    self.fail(id, why);
                }
            }
        }
    }

    // ---- time ---------------------------------------------------------------------------------------------

    fn run_timers(&mut self) {
        while let Some(&(at_ms, owner)) = self.timers.first()
            && at_ms <= self.now_ms
        {
            self.timers.pop_first();
            self.attempts_mut(owner).armed_ms = None;
            match owner {
                Owner::Session if self.waiting.is_empty() => self.stop_opening(),
                Owner::Call(id) if self.is_overdue(id) => self.on_deadline(id),
                Owner::Session | Owner::Call(_) => self.on_timer(owner),
            }
        }
    }

    fn is_overdue(&self, id: CallId) -> bool {
        self.calls.get(&id).is_some_and(|call| call.deadline_ms <= self.now_ms)
    }

    fn on_timer(&mut self, owner: Owner) {
        match self.attempts_mut(owner).phase {
            Phase::Waiting => self.arm(owner),
            Phase::Pausing { .. } => self.send(owner),
            Phase::Trying { attempt, .. } => self.on_silence(owner, attempt),
        }
    }

    /// Asks the next server without a pause.
    fn on_silence(&mut self, owner: Owner, attempt: AttemptId) {
        let server = self.attempts.get(&attempt).expect("the current send").server.clone();
        self.servers.avoid(&server);
        let attempts = self.attempts_mut(owner);
        attempts.silences = attempts.silences.saturating_add(1);
        attempts.causes.add(Cause::Silent { server: server.clone() });
        self.actions.push(Action::Suspect { attempt, server });
        self.send(owner);
    }

    /// Sets the owner's timer to its next deadline.
    fn arm(&mut self, owner: Owner) {
        let deadline_ms = match owner {
            Owner::Session => None,
            Owner::Call(id) => self.calls.get(&id).map(|call| call.deadline_ms),
        };
        let attempts = self.attempts_mut(owner);
        let phase_ms = match attempts.phase {
            Phase::Waiting => None,
            Phase::Pausing { until_ms } | Phase::Trying { until_ms, .. } => Some(until_ms),
        };
        let at_ms = [deadline_ms, phase_ms].into_iter().flatten().min();
        let before = std::mem::replace(&mut attempts.armed_ms, at_ms);
        if let Some(before) = before {
            self.timers.remove(&(before, owner));
        }
        if let Some(at_ms) = at_ms {
            self.timers.insert((at_ms, owner));
        }
    }

    /// Removes the timer and the sends of an owner that has ended. Late answers are ignored.
    fn forget(&mut self, owner: Owner, attempts: &Attempts) {
        if let Some(armed_ms) = attempts.armed_ms {
            self.timers.remove(&(armed_ms, owner));
        }
        for attempt in attempts.open_sends() {
            self.attempts.remove(attempt);
        }
    }

    fn attempts_mut(&mut self, owner: Owner) -> &mut Attempts {
        match owner {
            Owner::Session => self.opening.as_mut(),
            Owner::Call(id) => self.calls.get_mut(&id).map(|call| &mut call.attempts),
        }
        .expect("sends and timers end with their owner")
    }
}
