//! A *group connection* passes the commands of one client to one group. It drives the client's [`Relay`] for
//! that group: it connects to a server, fails over to another, and ends the wait when `--wait` is over.
//!
//! Empty buffers are freed at once. With 16 groups, 10,000 clients would otherwise keep 160,000 of each. It
//! is also faster, because the allocator hands out the memory that was freed last, which is still in the
//! processor's cache.

mod kills;
mod loss;
mod pool;

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use quorate_client::relay::{Answer, Leave, Output, RawReply, Relay, Reply as _, UNSENT};
use quorate_client::time_limit::{TimeLimit, milliseconds};
use quorate_client::upstream::{IDLE_AFTER, LoginProof};
use quorate_keyspace::commands;
use quorate_multiplex::Ending;
use quorate_resp::encode_command;
use quorate_routing::groups_in_refusal;
use tokio::time::{Instant, Sleep, sleep_until};

use crate::attempt::{self, Attempt, Outcome};
use crate::connector::ClientOrigin;
use crate::link::Link;
use crate::{Group, login_proofs};
use kills::KnownId;
pub(crate) use kills::KnownIds;
use loss::{End, Inquiry};

/// The memory that a command needs in addition to its bytes.
const COMMAND_OVERHEAD_BYTES: usize = 256;
/// The most bytes of commands that the relay gets in one poll. Other clients run in between.
const PIPELINE_BYTES_MAX: usize = 1 << 20;

/// A command in the form that a server reads, or the error that the client gets instead of an answer.
pub(crate) type Command = Result<Bytes, Bytes>;

#[allow(clippy::struct_excessive_bools, reason = "they are independent of each other")]
pub(crate) struct GroupConnection {
    group: Arc<Group>,
    /// The number of splits by which the router routed when it opened this group connection.
    splits: u8,
    origin: ClientOrigin,
    relay: Relay,
    /// The proof for the login of the client.
    proof: Option<LoginProof>,
    out: Output<RawReply>,
    /// The commands that the relay has not received yet.
    inbox: VecDeque<Command>,
    pub(crate) inbox_bytes: usize,
    /// The bytes of the commands that the relay has received since it was last idle.
    pub(crate) pending_bytes: usize,
    link: Option<Link>,
    attempt: Option<Attempt>,
    /// Finds out why the link has ended. Nothing else happens meanwhile.
    inquiry: Option<Inquiry>,
    /// Failed attempts since the last answer. The pause before the next attempt grows with this number.
    failures: u32,
    limit: TimeLimit,
    /// Wakes the client when the time limit ends.
    timer: Option<Pin<Box<Sleep>>>,
    /// When the client sent its last commands.
    used_at: Instant,
    /// The health checks may have chosen another server.
    pub(crate) has_new_choice: bool,
    /// No server has passed the last health check.
    is_down: bool,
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
    /// The id that a server has told the client.
    known_id: Option<Box<KnownId>>,
}

/// What the client allows a group connection in one poll.
#[derive(Clone, Copy)]
pub(crate) struct Room {
    /// The relay gets no further commands while this many bytes of commands have no answer.
    pub(crate) command_bytes: usize,
    /// If false, the client has too many replies that it cannot get rid of yet.
    pub(crate) takes_replies: bool,
}

impl GroupConnection {
    pub(crate) fn new(group: Arc<Group>, splits: u8, origin: ClientOrigin) -> Self {
        let wait_ms = milliseconds(group.settings.wait);
        let mut relay = Relay::default().with_pool().behind_router(group.servers.is_of_group());
        relay.retry_for(wait_ms);
        Self {
            splits,
            origin,
            relay,
            proof: None,
            out: Output::default(),
            inbox: VecDeque::new(),
            inbox_bytes: 0,
            pending_bytes: 0,
            link: None,
            attempt: None,
            inquiry: None,
            failures: 0,
            limit: TimeLimit::new(wait_ms),
            timer: None,
            used_at: Instant::now(),
            has_new_choice: true,
            is_down: false,
            has_client_left: false,
            is_ending: false,
            may_cache: false,
            reason: String::new(),
            has_missed: false,
            known_id: None,
            group,
        }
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

    /// The relay awaits no replies for a client with its own session, but its last commands must still be
    /// sent.
    fn is_relay_done(&self) -> bool {
        self.relay.is_idle() && (self.out.server.is_empty() || self.link.is_none())
    }

    /// Whether the group connection has ended. That also ends the connection of the client.
    pub(crate) fn is_over(&self) -> bool {
        let is_done = self.is_ending && (self.is_relay_done() || self.link.is_none());
        self.relay.is_over() || self.has_missed || is_done || self.is_killed()
    }

    /// The memory of the commands and replies in this group connection.
    pub(crate) fn memory_bytes(&self, room: Room) -> usize {
        let replies = self.link.as_ref().map_or(0, |link| link.memory_bytes(!room.takes_replies));
        self.inbox_bytes + self.pending_bytes + self.out.server.len() + replies
    }

    /// Allows the next polls to use the waker of this context.
    pub(crate) fn follow_task(&mut self, context: &Context<'_>) {
        self.link.iter().for_each(|link| link.follow_task(context));
    }

    /// Reads, connects and writes, and appends the answers for the client to `answers`. Returns whether the
    /// caller must poll again without being woken. The waker of `context` must be the same in all calls.
    pub(crate) fn poll(&mut self, room: Room, answers: &mut Vec<Bytes>, context: &mut Context<'_>) -> bool {
        if self.poll_inquiry(context).is_pending() {
            return false;
        }
        let mut has_more = self.read(room, context);
        if self.inquiry.is_none() {
            if std::mem::take(&mut self.has_new_choice) {
                self.follow_choice();
            }
            self.answer(answers);
            has_more |= self.take_commands(room);
            has_more |= self.check_time(context);
            if !self.relay.is_connected() {
                self.link = None;
            }
            has_more |= self.connect(context);
            self.exchange_sessions();
            self.write(has_more, context);
        }
        self.answer(answers);
        if self.inbox.is_empty() {
            self.inbox = VecDeque::new();
        }
        if self.out.server.is_empty() {
            self.out.server = BytesMut::new();
        }
        has_more || self.inquiry.is_some()
    }

    // ---- the client's side ----

    /// Passes commands from the inbox to the relay. Returns whether it could pass more.
    fn take_commands(&mut self, room: Room) -> bool {
        // While the relay waits for a connection, later commands stay here. If the time limit ends, they have
        // not waited for a server yet.
        let may_take = !self.relay.needs_connection() || self.relay.is_idle();
        if self.inbox.is_empty() || !may_take || self.pending_bytes >= room.command_bytes || self.is_over() {
            return false;
        }
        let now = Instant::now();
        self.relay.set_time(self.group.clock.now_ms());
        if now - std::mem::replace(&mut self.used_at, now) > IDLE_AFTER {
            self.relay.was_idle();
        }
        let Self { inbox, relay, out, may_cache, .. } = self;
        let mut bytes = 0;
        if let Some(Err(refusal)) = inbox.pop_front_if(|command| command.is_err()) {
            bytes = bytes_of(&Err(refusal.clone()));
            relay.refuse(refusal, out);
        } else {
            let pipeline = std::iter::from_fn(|| {
                let command = inbox.pop_front_if(|command| command.is_ok() && bytes < PIPELINE_BYTES_MAX)?;
                bytes += bytes_of(&command);
                command.ok().inspect(|command| *may_cache |= begins_tracking(command))
            });
            relay.pipeline(pipeline, out);
        }
        (self.inbox_bytes, self.pending_bytes) = (self.inbox_bytes - bytes, self.pending_bytes + bytes);
        !self.inbox.is_empty()
    }

    /// Encodes the relay's answers for the client.
    fn answer(&mut self, answers: &mut Vec<Bytes>) {
        for answer in std::mem::take(&mut self.out.client) {
            let no_answer = |text| no_answer(text, &self.group, &self.reason);
            answers.push(match answer {
                Answer::Reply(RawReply(bytes)) => {
                    self.failures = 0;
                    self.limit.restart();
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
        if self.pending_bytes > 0 && self.relay.is_idle() {
            self.pending_bytes = 0;
        }
    }

    // ---- time limit ----

    /// Fails the waiting commands if their time limit has passed. Returns whether that has happened.
    fn check_time(&mut self, context: &mut Context<'_>) -> bool {
        let Some(deadline) = self.deadline() else {
            self.timer = None;
            return false;
        };
        if !self.limit.is_over(self.group.clock.now_ms()) {
            self.timer.take_if(|timer| timer.deadline() != deadline);
            return self
                .timer
                .get_or_insert_with(|| Box::pin(sleep_until(deadline)))
                .as_mut()
                .poll(context)
                .is_ready();
        }
        if self.is_down {
            self.reason = self.group.health.trouble();
        }
        if self.link.is_some() {
            self.end_link(End::Left);
        }
        self.relay.give_up(&mut self.out);
        (self.failures, self.attempt) = (0, None);
        self.limit.restart();
        true
    }

    /// When the waiting commands fail, unless a server answers.
    fn deadline(&mut self) -> Option<Instant> {
        // A subscriber always counts as waiting. So does a client with its own session, because the relay
        // does not count its answers.
        if self.relay.is_idle() && !self.relay.is_waiting() {
            self.limit.restart();
            return None;
        }
        if self.is_down {
            // Commands for other groups wait behind this command. So the time limit counts from the failure
            // of the group. Otherwise each command of a series would wait for the full time.
            let since_ms = self.group.health.down_since_ms().filter(|_| self.group.servers.is_of_group());
            self.limit.server_failed(since_ms.unwrap_or_else(|| self.group.clock.now_ms()));
        }
        self.group.clock.at(self.limit.deadline_ms()?)
    }

    // ---- the server's side ----

    /// Gives the relay what has arrived. Returns whether more may have arrived.
    fn read(&mut self, room: Room, context: &mut Context<'_>) -> bool {
        let Some(link) = &mut self.link else { return false };
        // While a virtual connection is not read, the server holds back its later commands. On a TCP
        // connection, the server would only keep the replies instead of the proxy. Messages cannot be held
        // back.
        if !room.takes_replies
            && link.shared().is_some()
            && !self.relay.is_idle()
            && !self.relay.is_subscribed()
        {
            return false;
        }
        let read = link.read(context).and_then(|has_more| self.pass_replies(context).map(|()| has_more));
        read.unwrap_or_else(|ending| {
            self.lose(ending);
            false
        })
    }

    fn pass_replies(&mut self, context: &Context<'_>) -> Result<(), Ending> {
        while let Some(link) = &mut self.link
            && let Some(reply) = link.next_reply().map_err(|_| Ending::Closed)?
        {
            if self.group.health.wants_proof() && self.needed_majority(&reply) {
                self.group.health.has_served();
            }
            // Only a blocking command needs the time of its reply, and most replies belong to other commands.
            let mut is_login = false;
            if !self.relay.awaits_access() {
                is_login = self.relay.awaits_login() && reply.error().is_none();
                self.relay.set_time(self.group.clock.now_ms());
                self.note_ids(&reply, context.waker());
            }
            // The proxy's previous password was removed. The next connection uses the current password.
            let is_outdated = reply.0.starts_with(b"-NOAUTH")
                && !self.relay.has_login()
                && self.group.servers.upstream().login.is_some();
            let received = if is_outdated {
                Err(Leave(reply.0.slice(1..)))
            } else if groups_in_refusal(&reply.0).is_some_and(|groups| self.is_known_split(groups)) {
                self.relay.refused_after_split(reply, &mut self.out)
            } else {
                self.relay.received(reply, &mut self.out)
            };
            if is_login {
                self.proof = login_proofs::of_login(&self.group, &self.relay.login());
            }
            if let Err(Leave(reason)) = received {
                self.reason = String::from_utf8_lossy(&reason).into_owned();
                self.end_link(End::Refused);
            }
        }
        Ok(())
    }

    /// Whether this reply proves that the group serves. A server without a majority still sends errors,
    /// messages, and the replies to commands such as `PING`.
    #[cold]
    fn needed_majority(&self, reply: &RawReply) -> bool {
        let is_on_data = self.relay.awaited_access().is_some_and(|name| commands::by_name(name).is_some());
        is_on_data && reply.error().is_none() && !reply.is_push()
    }

    /// Whether the proxy knows that a split after the opening of this group connection has led to this number
    /// of groups. If it knows fewer groups, it asks the server, and the refusal counts as a temporary error.
    fn is_known_split(&self, groups: u8) -> bool {
        let Some(known) = self.group.servers.group() else { return false };
        let is_known = groups <= known.sharding.groups_in_use();
        if !is_known {
            self.group.health.hurry();
        }
        is_known && groups > known.numbers[1] + self.splits
    }

    /// Sends what the relay wants to send. With `has_more`, a failure waits for the next poll, so that the
    /// replies before it are read first.
    fn write(&mut self, has_more: bool, context: &mut Context<'_>) {
        let is_last = self.has_client_left && self.inbox.is_empty();
        self.is_ending |= is_last && (self.link.is_some() || self.relay.is_idle());
        let must_tell = self.has_client_left && !(is_last && self.is_relay_done());
        let Some(link) = &mut self.link else { return };
        if must_tell {
            link.say_farewell(false, context);
        }
        match link.write(&mut self.out.server, context) {
            Ok(()) if must_tell => {
                // On a virtual connection, the server has already heard that the client has left.
                let is_done =
                    if link.is_virtual() { self.relay.has_sent_all() } else { self.relay.may_hang_up() };
                link.say_farewell(is_last && is_done && self.out.server.is_empty(), context);
            }
            Err(ending) if !has_more => self.lose(ending),
            Ok(()) | Err(_) => {}
        }
    }

    /// Begins or continues an attempt, if the relay needs a connection. Returns whether the attempt has
    /// ended.
    fn connect(&mut self, context: &mut Context<'_>) -> bool {
        if !self.relay.needs_connection() || self.is_over() {
            self.attempt = None;
            return false;
        }
        let begin =
            || attempt::begin(self.group.clone(), self.origin.clone(), self.failures, self.relay.is_new());
        let Poll::Ready(outcome) = self.attempt.get_or_insert_with(begin).as_mut().poll(context) else {
            return false;
        };
        self.attempt = None;
        match outcome {
            Outcome::Connected { transport, server, clean_up: mut first } => {
                self.link = Some(Link::new(transport, server, context));
                let now_ms = self.group.clock.now_ms();
                self.limit.connected(now_ms);
                self.relay.set_time(now_ms);
                self.out.server.clear();
                first.extend([self.expectation(), self.presentation_of_proof()].into_iter().flatten());
                self.relay.connected(&first, &mut self.out);
                // The choice may have changed during the attempt.
                self.has_new_choice = true;
            }
            Outcome::Failed(reason) => {
                self.reason = reason;
                self.limit.server_failed(self.group.clock.now_ms());
                self.count_failure();
            }
        }
        true
    }

    /// The command that tells a server by how many splits the commands on this connection are routed. The
    /// server assumes the number in its own answer to `GROUP`, which is right until a server reports a split.
    fn expectation(&self) -> Option<Bytes> {
        self.group.servers.group()?.sharding.heard().filter(|heard| heard.splits() > 0)?;
        let mut bytes = BytesMut::new();
        encode_command(&mut bytes, &["GROUP", "EXPECT", &self.splits.to_string()]);
        Some(bytes.freeze())
    }

    /// The command that must precede the client's login on a further connection.
    fn presentation_of_proof(&self) -> Option<Bytes> {
        let proof = self.proof.as_ref().filter(|_| self.relay.has_login())?.get()?;
        let mut bytes = BytesMut::new();
        encode_command(&mut bytes, &[&b"GROUP"[..], b"PROOF", proof]);
        Some(bytes.freeze())
    }
}

fn bytes_of(command: &Command) -> usize {
    let (Ok(bytes) | Err(bytes)) = command;
    bytes.len() + COMMAND_OVERHEAD_BYTES
}

/// Whether an encoded command is `CLIENT TRACKING ON`.
fn begins_tracking(command: &[u8]) -> bool {
    const WORDS: &[u8] = b"$6\r\nclient\r\n$8\r\ntracking\r\n$2\r\non\r\n";
    let words =
        command.iter().position(|byte| *byte == b'$').and_then(|at| command.get(at..at + WORDS.len()));
    words.is_some_and(|words| words.eq_ignore_ascii_case(WORDS))
}

/// The error for a command that no server has answered.
fn no_answer(text: &str, group: &Group, reason: &str) -> Bytes {
    group.metrics.unanswered.inc();
    // A line break would end the error reply early.
    let reason =
        if reason.is_empty() { "no server has answered yet" } else { reason }.replace(['\r', '\n'], " ");
    let wait = group.settings.wait;
    format!("-{text}: no server has answered within {wait:?}. The last attempt ended with: {reason}\r\n")
        .into()
}
