//! A *group connection* passes the commands of one client to one group. It drives the client's [`Relay`] for
//! that group: it connects to a server, fails over to another, and ends the wait when `--wait` is over.
//!
//! Empty buffers are freed at once. With 16 groups, 10,000 clients would otherwise keep 160,000 of each. It
//! is also faster, because the allocator hands out the memory that was freed last, which is still in the
//! processor's cache.

mod loss;

use std::collections::VecDeque;
use std::task::Poll;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorate_client::failover::{End, Uplink};
use quorate_client::relay::{Answer, Leave, Output, RawReply, Relay, UNSENT};
use quorate_client::time_limit::milliseconds;
use quorate_client::upstream::IDLE_AFTER;
use quorate_multiplex::Ending;
use quorate_routing::groups_in_refusal;

use crate::{Connected, Process};

/// The memory that a command needs in addition to its bytes.
const COMMAND_OVERHEAD_BYTES: usize = 256;
/// The most bytes of commands that the relay gets in one poll. Other clients run in between.
const PIPELINE_BYTES_MAX: usize = 1 << 20;

/// An empty queue keeps the room for this many items, so that a client without a pipeline needs no
/// allocation for it.
pub(crate) const KEPT_ITEMS: usize = 1;

/// A command of the client.
pub(crate) enum Command {
    /// The command in the form that a server reads.
    Send(Bytes),
    /// The error for a command that cannot be passed on.
    Invalid(Bytes),
    /// A write that may be a retry, and must not run.
    Repeated { is_exec: bool },
}

/// The state of one client for one group. `W` is the [`Process::Wiring`].
#[allow(clippy::struct_excessive_bools, reason = "they are independent of each other")]
pub struct GroupConnection<W> {
    /// The sockets and timers.
    pub wiring: W,
    /// The relay, whose session the process takes over at the end.
    pub relay: Relay,
    uplink: Uplink,
    wait_ms: u64,
    out: Output<RawReply>,
    /// The commands that the relay has not received yet.
    inbox: VecDeque<Command>,
    pub(crate) inbox_bytes: usize,
    /// The bytes of the commands that the relay has received since it was last idle.
    pub(crate) pending_bytes: usize,
    /// How and when the connection has ended, while the process finds out why. Nothing else happens
    /// meanwhile.
    inquiry: Option<(Ending, u64)>,
    is_connecting: bool,
    /// When the client sent its last commands.
    used_at_ms: u64,
    /// The health checks may have chosen another server.
    pub(crate) has_new_choice: bool,
    /// The client sends nothing after the commands in `inbox`.
    pub(crate) has_client_left: bool,
    /// The client has left, and its last commands have had their chance to reach a server. They are not
    /// retried.
    is_ending: bool,
    /// The client has asked for `CLIENT TRACKING`. The relay does not notice that command while it only
    /// forwards commands.
    may_cache: bool,
    /// Why the last attempt has failed. Empty before the first failure.
    reason: String,
    /// The client must reconnect, because it may have missed invalidations.
    has_missed: bool,
}

/// What the client allows a group connection in one poll.
#[derive(Clone, Copy)]
pub(crate) struct Room {
    /// The relay gets no further commands while this many bytes of commands have no answer.
    pub(crate) command_bytes: usize,
    /// If false, the client has too many replies that it cannot get rid of yet.
    pub(crate) takes_replies: bool,
}

impl<W> GroupConnection<W> {
    /// Retries commands for `wait_ms` if no server answers. The seed varies the pauses between attempts.
    pub fn new(wiring: W, relay: Relay, wait_ms: u64, now_ms: u64, seed: u64) -> Self {
        Self {
            wiring,
            relay,
            uplink: Uplink::new(wait_ms, seed),
            wait_ms,
            out: Output { client: Vec::with_capacity(KEPT_ITEMS), ..Output::default() },
            inbox: VecDeque::with_capacity(KEPT_ITEMS),
            inbox_bytes: 0,
            pending_bytes: 0,
            inquiry: None,
            is_connecting: false,
            used_at_ms: now_ms,
            has_new_choice: true,
            has_client_left: false,
            is_ending: false,
            may_cache: false,
            reason: String::new(),
            has_missed: false,
        }
    }

    fn is_linked(&self) -> bool {
        self.uplink.server().is_some()
    }

    /// Whether another client could use the connection to the server.
    pub fn is_clean(&self) -> bool {
        self.relay.is_clean() && self.out.server.is_empty()
    }

    /// Queues a command. [`Self::poll`] must follow.
    pub(crate) fn push(&mut self, command: Command) {
        self.inbox_bytes += bytes_of(&command);
        self.inbox.push_back(command);
    }

    /// Whether every command has its answer.
    pub(crate) fn is_idle(&self) -> bool {
        self.inbox.is_empty() && self.is_relay_done()
    }

    /// The number of commands without an answer. Those of an open transaction may have one.
    pub(crate) fn unanswered(&self) -> usize {
        self.inbox.len() + self.relay.queued()
    }

    /// Drops the unsent commands of a client that has given up, and settles its writes in flight.
    pub(crate) fn abandon(&mut self, process: &mut impl Process<Wiring = W>) {
        (self.inbox, self.inbox_bytes, self.inquiry) = (VecDeque::new(), 0, None);
        (self.has_client_left, self.is_ending, self.is_connecting, self.may_cache) =
            (false, false, false, false);
        process.disconnect(&mut self.wiring);
        self.uplink.closed();
        self.out.server.clear();
        self.relay.abandon(&mut self.out);
    }

    /// The relay awaits no replies for a client with its own session, but its last commands must still be
    /// sent.
    fn is_relay_done(&self) -> bool {
        self.relay.is_idle() && (self.out.server.is_empty() || !self.is_linked())
    }

    /// Whether the group connection has ended. That also ends the connection of the client.
    pub(crate) fn is_over(&self, process: &impl Process<Wiring = W>) -> bool {
        let is_done = self.is_ending && (self.is_relay_done() || !self.is_linked());
        self.relay.is_over() || self.has_missed || is_done || process.is_killed(&self.wiring)
    }

    /// The memory of the commands and replies in this group connection.
    pub(crate) fn memory_bytes(&self, room: Room, process: &impl Process<Wiring = W>) -> usize {
        let replies = process.memory_bytes(&self.wiring, !room.takes_replies);
        self.inbox_bytes + self.pending_bytes + self.out.server.len() + replies
    }

    /// Continues after the client has gone, until the group connection can be released. With `finishes`, its
    /// last commands run. Without the reply to `SESSION OPEN`, no one would know which session to close.
    pub fn poll_end(&mut self, finishes: bool, process: &mut impl Process<Wiring = W>) -> Poll<()> {
        let room = Room { command_bytes: usize::MAX, takes_replies: true };
        while finishes && self.poll(room, &mut Vec::new(), process) {}
        if finishes && !self.is_idle() && !self.is_over(process) {
            return Poll::Pending;
        }
        let is_opening =
            |own: &Self| own.relay.is_opening_session() && own.inquiry.is_none() && own.is_linked();
        while is_opening(self) && process.write(&mut self.wiring, &mut self.out.server).is_ok() {
            if !self.read(room, process) && is_opening(self) {
                return Poll::Pending;
            }
        }
        Poll::Ready(())
    }

    /// Reads, connects and writes, and appends the answers for the client to `answers`. Returns whether the
    /// caller must poll again without being woken.
    pub(crate) fn poll(
        &mut self,
        room: Room,
        answers: &mut Vec<Bytes>,
        process: &mut impl Process<Wiring = W>,
    ) -> bool {
        if self.poll_inquiry(process).is_pending() {
            return false;
        }
        let mut has_more = self.read(room, process);
        if self.inquiry.is_none() {
            if std::mem::take(&mut self.has_new_choice) {
                self.follow_choice(process);
            }
            self.answer(answers, process);
            has_more |= self.take_commands(room, process);
            has_more |= self.check_time(process);
            if self.is_linked() && !self.relay.is_connected() {
                process.disconnect(&mut self.wiring);
                self.uplink.closed();
            }
            has_more |= self.connect(process);
            process.exchange_sessions(&mut self.wiring, &mut self.relay, &mut self.out);
            self.write(has_more, process);
        }
        self.answer(answers, process);
        if self.inbox.is_empty() {
            self.inbox.shrink_to(KEPT_ITEMS);
        }
        if self.out.server.is_empty() {
            self.out.server = BytesMut::new();
        }
        has_more || self.inquiry.is_some()
    }

    // ---- the client's side ----

    /// Passes commands from the inbox to the relay. Returns whether it could pass more.
    fn take_commands(&mut self, room: Room, process: &mut impl Process<Wiring = W>) -> bool {
        // While the relay waits for a connection, later commands stay here. If the time limit ends, they have
        // not waited for a server yet.
        let may_take = !self.relay.needs_connection() || self.relay.is_idle();
        if self.inbox.is_empty()
            || !may_take
            || self.pending_bytes >= room.command_bytes
            || self.is_over(process)
        {
            return false;
        }
        let now_ms = process.now_ms();
        self.relay.set_time(process.session_time_ms(now_ms));
        if now_ms - std::mem::replace(&mut self.used_at_ms, now_ms) > milliseconds(IDLE_AFTER) {
            self.relay.was_idle();
        }
        let Self { inbox, relay, out, may_cache, .. } = self;
        let mut bytes = 0;
        let is_sent = |command: &Command| matches!(command, Command::Send(_));
        match inbox.pop_front_if(|command| !is_sent(command)).inspect(|command| bytes = bytes_of(command)) {
            Some(Command::Invalid(refusal)) => relay.refuse(refusal, out),
            Some(Command::Repeated { is_exec }) => relay.refuse_repeated(is_exec, out),
            Some(Command::Send(_)) | None => {
                let pipeline = std::iter::from_fn(|| {
                    let command =
                        inbox.pop_front_if(|command| is_sent(command) && bytes < PIPELINE_BYTES_MAX)?;
                    bytes += bytes_of(&command);
                    let Command::Send(command) = command else { return None };
                    *may_cache |= begins_tracking(&command);
                    Some(command)
                });
                relay.pipeline(pipeline, out);
            }
        }
        (self.inbox_bytes, self.pending_bytes) = (self.inbox_bytes - bytes, self.pending_bytes + bytes);
        !self.inbox.is_empty()
    }

    /// Encodes the relay's answers for the client.
    fn answer(&mut self, answers: &mut Vec<Bytes>, process: &mut impl Process<Wiring = W>) {
        if !self.out.client.is_empty() {
            self.encode_answers(answers, process);
        }
        if self.pending_bytes > 0 && self.relay.is_idle() {
            self.pending_bytes = 0;
        }
    }

    fn encode_answers(&mut self, answers: &mut Vec<Bytes>, process: &mut impl Process<Wiring = W>) {
        for answer in self.out.client.drain(..) {
            let mut no_answer = |text| {
                process.count_unanswered();
                no_answer(text, self.wait_ms, &self.reason)
            };
            answers.push(match answer {
                Answer::Reply(RawReply(bytes)) => {
                    self.uplink.restart();
                    bytes
                }
                Answer::Status(text) => format!("+{text}\r\n").into(),
                Answer::Refused(text) => [&b"-"[..], &text, b"\r\n"].concat().into(),
                Answer::Forget if self.relay.knows_messages() => {
                    Bytes::from_static(b">2\r\n$10\r\ninvalidate\r\n_\r\n")
                }
                // The invalidation would have to go to another connection of the client, which is unknown
                // here.
                Answer::Forget => {
                    self.has_missed = true;
                    continue;
                }
                // Redis libraries retry a command after some errors, but not after the two errors below.
                Answer::Unknown => no_answer("INDOUBT the command may have run, or may still run"),
                Answer::Unsent => no_answer(UNSENT),
            });
        }
        self.out.client.shrink_to(KEPT_ITEMS);
    }

    // ---- time limit ----

    /// Fails the waiting commands if their time limit has passed. Returns whether that has happened.
    fn check_time(&mut self, process: &mut impl Process<Wiring = W>) -> bool {
        // A subscriber always counts as waiting. So does a client with its own session, because the relay
        // does not count its answers.
        if self.relay.is_idle() && !self.relay.is_waiting() {
            self.uplink.rest();
        } else if self.uplink.is_down() {
            // Commands for other groups wait behind this command. So the time limit counts from the failure
            // of the group. Otherwise each command of a series would wait for the full time.
            self.uplink
                .is_down_since(process.down_since_ms(&self.wiring).unwrap_or_else(|| process.now_ms()));
        }
        let deadline_ms = self.uplink.deadline_ms();
        if deadline_ms.is_none_or(|deadline_ms| process.now_ms() < deadline_ms) {
            return process.wake_at(&mut self.wiring, deadline_ms);
        }
        if self.uplink.is_down() {
            self.reason = process.trouble(&self.wiring);
        }
        if self.is_linked() {
            self.end_link(End::Left, process);
        }
        self.end_attempt(process);
        self.relay.give_up(&mut self.out);
        self.uplink.restart();
        true
    }

    // ---- the server's side ----

    /// Gives the relay what has arrived. Returns whether more may have arrived.
    fn read(&mut self, room: Room, process: &mut impl Process<Wiring = W>) -> bool {
        // While a virtual connection is not read, the server holds back its later commands. On a TCP
        // connection, the server would only keep the replies instead of the proxy. Messages cannot be held
        // back.
        let is_held = !room.takes_replies
            && process.is_virtual(&self.wiring)
            && !self.relay.is_idle()
            && !self.relay.is_subscribed();
        if is_held || !self.is_linked() {
            return false;
        }
        let read = process.read(&mut self.wiring);
        read.and_then(|has_more| self.pass_replies(process).map(|()| has_more)).unwrap_or_else(|ending| {
            self.lose(ending, process);
            false
        })
    }

    fn pass_replies(&mut self, process: &mut impl Process<Wiring = W>) -> Result<(), Ending> {
        while let Some(reply) = process.next_reply(&mut self.wiring)? {
            // Only a blocking command needs the time of its reply, and most replies belong to other commands.
            if !self.relay.awaits_access() {
                self.relay.set_time(process.session_time_ms(process.now_ms()));
            }
            let received = process.inspect(&mut self.wiring, &self.relay, &reply).and_then(|()| {
                // If the proxy does not know the split yet, the refusal counts as a temporary error.
                if groups_in_refusal(&reply.0).is_some_and(|it| process.is_known_split(&self.wiring, it)) {
                    self.relay.refused_after_split(reply, &mut self.out)
                } else {
                    self.relay.received(reply, &mut self.out)
                }
            });
            if let Err(Leave(reason)) = received {
                self.reason = String::from_utf8_lossy(&reason).into_owned();
                self.end_link(End::Refused, process);
            }
        }
        Ok(())
    }

    /// Sends what the relay wants to send. With `has_more`, a failure waits for the next poll, so that the
    /// replies before it are read first.
    fn write(&mut self, has_more: bool, process: &mut impl Process<Wiring = W>) {
        let is_last = self.has_client_left && self.inbox.is_empty();
        self.is_ending |= is_last && (self.is_linked() || self.relay.is_idle());
        let must_tell = self.has_client_left && !(is_last && self.is_relay_done());
        if !self.is_linked() {
            return;
        }
        if must_tell {
            process.say_farewell(&mut self.wiring, false);
        }
        match process.write(&mut self.wiring, &mut self.out.server) {
            Ok(()) if must_tell => {
                // On a virtual connection, the server has already heard that the client has left.
                let is_virtual = process.is_virtual(&self.wiring);
                let is_done = if is_virtual { self.relay.has_sent_all() } else { self.relay.may_hang_up() };
                process.say_farewell(&mut self.wiring, is_last && is_done && self.out.server.is_empty());
            }
            Err(ending) if !has_more => self.lose(ending, process),
            Ok(()) | Err(_) => {}
        }
    }

    fn end_attempt(&mut self, process: &mut impl Process<Wiring = W>) {
        if std::mem::take(&mut self.is_connecting) {
            process.disconnect(&mut self.wiring);
        }
    }

    /// Begins or continues an attempt, if the relay needs a connection. Returns whether the attempt has
    /// ended.
    fn connect(&mut self, process: &mut impl Process<Wiring = W>) -> bool {
        if !self.relay.needs_connection() || self.is_over(process) {
            self.end_attempt(process);
            return false;
        }
        let outcome = process.connect(&mut self.wiring, &self.relay, &mut self.uplink);
        self.is_connecting = outcome.is_pending();
        match outcome {
            Poll::Pending => return false,
            Poll::Ready(Ok(Connected { server, first })) => {
                let now_ms = process.now_ms();
                self.uplink.connected(server, now_ms);
                self.relay.set_time(process.session_time_ms(now_ms));
                self.out.server.clear();
                self.relay.connected(&first, &mut self.out);
                // The choice may have changed during the attempt.
                self.has_new_choice = true;
            }
            Poll::Ready(Err(reason)) => {
                self.reason = reason;
                self.uplink.ended(End::Left, false, process.now_ms());
                process.count_failure();
            }
        }
        true
    }
}

fn bytes_of(command: &Command) -> usize {
    match command {
        Command::Send(bytes) | Command::Invalid(bytes) => bytes.len() + COMMAND_OVERHEAD_BYTES,
        Command::Repeated { .. } => COMMAND_OVERHEAD_BYTES,
    }
}

/// Whether an encoded command is `CLIENT TRACKING ON`.
fn begins_tracking(command: &[u8]) -> bool {
    const WORDS: &[u8] = b"$6\r\nclient\r\n$8\r\ntracking\r\n$2\r\non\r\n";
    let words =
        command.iter().position(|byte| *byte == b'$').and_then(|at| command.get(at..at + WORDS.len()));
    words.is_some_and(|words| words.eq_ignore_ascii_case(WORDS))
}

/// The error for a command that no server has answered.
fn no_answer(text: &str, wait_ms: u64, reason: &str) -> Bytes {
    // A line break would end the error reply early.
    let reason =
        if reason.is_empty() { "no server has answered yet" } else { reason }.replace(['\r', '\n'], " ");
    let wait = Duration::from_millis(wait_ms);
    format!("-{text}: no server has answered within {wait:?}. The last attempt ended with: {reason}\r\n")
        .into()
}
