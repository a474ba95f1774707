//! The relay stands between a Redis client and the cluster, and makes each write run exactly once. The client
//! sees one server that is always there. When a connection ends, the relay continues on another connection,
//! and sends the unanswered commands again, unchanged.
//!
//! After `SESSION USE`, the server and the relay both count the commands on the connection. The count gives
//! each command its sequence number, so the relay does not need to know which commands write to run them
//! once. The server answers a duplicate with the stored reply.
//!
//! The relay uses no clock and no sockets. Its caller connects, decides when a server is silent, and decides
//! how long to retry. The scripts in `clients/rules` specify the behaviour. The client libraries for Python
//! and JavaScript have the same relay: change all three together, or the test `same_relays` fails.
//!
//! Invariants:
//! - A sequence number belongs to one command. Within a session, the number is never sent with another
//!   command.
//! - Each command gets one answer, in the order in which the client has sent the commands.
//! - No write is sent while a read is in flight whose reply is not stored.
//!
//! # The queue
//!
//! A command stays in the queue for as long as it may have to be sent again:
//!
//! ```text
//! 0                       answered                sent                    len
//! ├───────────────────────┼───────────────────────┼───────────────────────┤
//!   answered, but part of   in flight               not yet sent on this
//!   an open transaction                             connection
//! ```
//!
//! The *next command* is the one at `sent`. When a connection ends, `answered` and `sent` return to 0, so the
//! next connection sends the whole queue.
//!
//! # Connection states
//!
//! The state names the reply that the relay expects next. `AwaitingReplies` is the normal state. The relay
//! leaves that state for a command of its own only when nothing is in flight, so no reply can be mistaken for
//! another.
//!
//! ```text
//! Disconnected ◄── from every state: lost(), crashed(), give_up(); also the client's RESET
//!   │ connected()
//!   ▼
//! AwaitingSetup (skipped if there is no login and no setting)
//!   │ last reply
//!   ▼
//! AwaitingReplies ◄─────────────────────────────────────────────────────────────────────────┐
//!   │ The next command …     The relay sends                                                │
//!   ├─ finds an old session ─ SESSION CLOSE, OPEN ─► AwaitingSessionClose                   │
//!   │                                                  ▼ reply                              │
//!   ├─ finds no session (3) ─ SESSION OPEN ────────► AwaitingSessionOpen ── reply ──────────┤
//!   ├─ needs counting (1) ─── SESSION USE ─────────► AwaitingSessionUse ─── reply ──────────┤
//!   ├─ is XREAD BLOCK … $ ─── XREAD … + ───────────► AwaitingLastEntry ──── reply ──────────┤
//!   ├─ was stopped (2) ────── one or two probes ───► AwaitingOutcome ────── last reply ─────┤
//!   └─ listens (4) ────────── that command ────────► AwaitingMessages ───── refused ────────┘
//! ```
//!
//! 1. The server does not yet count the commands on this connection. `SESSION USE` is also repeated after an
//!    idle period, to let the server forget its stored replies, and to begin or end the storing of reads.
//!    Only in the last case may the next command follow at once.
//! 2. Two servers have crashed during the command, so it is not sent to a third.
//! 3. A relay with a pool first waits in `AwaitingPool` until its caller offers a spare session, or none.
//! 4. `MONITOR`, or a `SESSION USE` of the client.
//!
//! # Files
//!
//! | file in `relay/` | job |
//! |---|---|
//! | `state.rs` | the enums for the connection, the client's transaction, watched keys and `CLIENT REPLY` |
//! | `request.rs` | classifies a command by its role for the connection |
//! | `effect.rs` | classifies a command by what it does to the data |
//! | `read_order.rs` | keeps a retried read from seeing later writes |
//! | `sending.rs` | chooses the step for the next command: the arrows that leave `AwaitingReplies` |
//! | `received.rs` | handles a reply in each state: the arrows that return to `AwaitingReplies` |
//! | `settings.rs` | remembers the commands that set up each connection |
//! | `session_age.rs` | replaces a session before it can expire |
//! | `session_pool.rs` | shares sessions with the other relays of a proxy |
//! | `released_sessions.rs` | hands over the sessions that the relay no longer uses, so that they are closed |
//! | `acknowledgements.rs` | lets the servers forget the large replies of an idle client |
//! | `timeouts.rs` | keeps the deadline of a blocking command across retries |
//! | `doubts.rs` | answers `INDOUBT` if no retry can show whether a command has run |
//! | `crashes.rs` | stops a command that crashes servers, and finds out whether it has run |
//! | `abandoning.rs` | for a proxy: settles the writes of a client that has given up, and refuses its retries |
//! | `subscriptions.rs` | tells messages from replies, and disconnects a subscriber that has lost its server |
//! | `listening.rs` | passes everything on for a monitor, or a client with its own session |
//! | `waiting.rs` | supports the caller's timers |
//! | `reply.rs` | inspects replies, decoded or not |

mod abandoning;
mod acknowledgements;
mod crashes;
mod doubts;
mod effect;
mod listening;
mod read_order;
mod received;
mod released_sessions;
mod reply;
mod request;
mod sending;
mod session_age;
mod session_pool;
mod settings;
mod state;
mod subscriptions;
mod timeouts;
mod waiting;

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use quorate_resp::phrases::PARALLEL_OFFER;
pub use quorate_resp::phrases::UNSENT;

pub use abandoning::REPEATED;
use effect::Effect;
use read_order::ReadOrder;
pub use released_sessions::ReleasedSession;
pub use reply::{NotRedis, RawReplies, RawReply, Reply};
pub(crate) use request::take_number;
use request::{Request, Role};
use settings::Setting;
use state::{ClientTransaction, ConnectionState, ReplyMode, Watch};
use subscriptions::Subscriptions;
use timeouts::Timeout;

/// The shortest TTL of a session. If an idle session expires, the next command opens another session, and
/// nothing is lost.
pub const SESSION_TTL_MS: u64 = 600_000;
/// After this many commands, the relay sends `SESSION USE` again, so that the server can forget their stored
/// replies. The server stores at most 64 MiB of replies.
pub const KEPT_ANSWERS_MAX: u64 = 1_000;
/// If this many healthy servers close the connection instead of answering a command, the command is the
/// cause, and is not sent again.
const CLOSED_MAX: u32 = 3;

/// The error classes after which the relay retries on another connection.
const TEMPORARY: [&[u8]; 4] = [b"TRYAGAIN", b"CLUSTERDOWN", b"LOADING", b"INDOUBT"];

/// An answer or a message for the client.
#[derive(Debug, Clone, PartialEq)]
pub enum Answer<R> {
    /// A reply or a message from a server.
    Reply(R),
    /// The relay itself answers with this status.
    Status(&'static str),
    /// The relay itself refuses the command with this error.
    Refused(Bytes),
    /// The client caches keys and may have missed invalidations, so it must empty its cache.
    Forget,
    /// No server has answered in time. The command may have run, or may still run.
    Unknown,
    /// No server has answered in time, and the command never runs.
    Unsent,
}

/// The output of a relay, which the caller sends.
#[derive(Debug)]
pub struct Output<R> {
    /// Bytes for the server.
    pub server: BytesMut,
    /// Answers and messages for the client.
    pub client: Vec<Answer<R>>,
}

impl<R> Default for Output<R> {
    fn default() -> Self {
        Self { server: BytesMut::new(), client: Vec::new() }
    }
}

/// The relay must leave this server, for the given reason. The caller closes the connection, calls
/// [`Relay::lost`], and tries another server.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub struct Leave(pub Bytes);

/// A command of the client in the queue.
#[derive(Debug, Clone)]
struct Command {
    request: Request,
    /// The sequence number in the session; 0 if the command has none.
    number: u64,
    /// How often the command was sent in this session.
    sends: u32,
    /// How many healthy servers have closed the connection instead of answering.
    closed: u32,
    /// How many servers have crashed instead of answering.
    crashes: u32,
    /// The client has the answer. The command stays in the queue because its transaction may have to be
    /// retried from `MULTI` on.
    is_answered: bool,
    /// The client has switched off the answer with `CLIENT REPLY`.
    is_silent: bool,
    /// The client gets this error instead of the server's.
    refusal: Option<Bytes>,
    /// For an `EXEC` that was stopped after crashes: the commands before it, from `MULTI` on.
    transaction: Vec<Command>,
    /// This `EXEC` is known to have run, and is sent again only for its complete reply.
    has_run: bool,
    /// Set for a blocking command with a deadline.
    timeout: Option<Box<Timeout>>,
}

impl Command {
    fn new(request: Request) -> Self {
        Self {
            request,
            number: 0,
            sends: 0,
            closed: 0,
            crashes: 0,
            is_answered: false,
            is_silent: false,
            refusal: None,
            transaction: Vec::new(),
            has_run: false,
            timeout: None,
        }
    }

    fn changes_settings(&self) -> bool {
        sabotage!(changes_settings());
        self.request.changes_settings() || self.transaction.iter().any(Self::changes_settings)
    }
}

/// The state machine that retries the commands of one client across servers, so that each write runs once.
#[derive(Debug)]
#[allow(clippy::struct_excessive_bools, reason = "they are independent of each other")]
pub struct Relay {
    state: ConnectionState,
    session: Option<Bytes>,
    /// The relay shares sessions with other relays.
    has_pool: bool,
    /// The sessions that the relay no longer uses, until the caller takes them.
    released: Vec<ReleasedSession>,
    /// The previous session, until the server has answered its `SESSION CLOSE`.
    replaced: Option<Bytes>,
    /// The caller's monotonic clock at the latest command, reply or new connection.
    now_ms: u64,
    /// The value of `now_ms` when the session was requested.
    session_since_ms: u64,
    /// The TTL of the next session.
    ttl_ms: u64,
    /// The highest sequence number that was sent in this session.
    latest: u64,
    /// The value of `kept` at which the relay sends `SESSION USE` again.
    kept_max: u64,
    /// The number of commands since the last `SESSION USE`. The server keeps their replies.
    kept: u64,
    /// The size of the replies that the session has stored since the relay last acknowledged them.
    stored_bytes: u64,
    /// The next reply answers the relay's acknowledgement, whatever the connection state.
    awaits_acknowledgement: bool,
    /// The server has accepted `SESSION USE`, so it numbers the commands on this connection as the relay
    /// does.
    is_counted: bool,
    /// The queue: unanswered commands, and the answered commands of an open transaction.
    commands: VecDeque<Command>,
    /// How many commands of the queue were sent on this connection.
    sent: usize,
    /// How many commands of the queue were answered on this connection.
    answered: usize,
    /// `MULTI` was sent on this connection, but not yet the end of its transaction.
    sends_transaction: bool,
    /// The server has accepted `MULTI`, and has not yet answered the end of the transaction.
    is_queueing: bool,
    /// The server has refused a command of this transaction that was sent before.
    has_refused_retry: bool,
    settings: Vec<Setting>,
    /// The last answered command was `CLIENT CACHING YES`, which belongs to the next command.
    caches_next: bool,
    watch: Watch,
    /// A connection has ended since the last successful `SESSION USE`.
    has_lost_connection: bool,
    client_transaction: ClientTransaction,
    reply_mode: ReplyMode,
    subscriptions: Subscriptions,
    /// The client was subscribed or listening when a connection ended. It is disconnected as soon as the
    /// queue is empty.
    has_missed_messages: bool,
    reads: ReadOrder,
    /// The result of the next [`Self::take_writes`].
    writes: i64,
    /// The client is a router, which checks the answer to each setting (a command such as `SELECT`).
    is_behind_router: bool,
    is_over: bool,
}

impl Default for Relay {
    fn default() -> Self {
        Self::new(KEPT_ANSWERS_MAX)
    }
}

impl Relay {
    /// Creates a relay that lets the servers forget their stored replies after `kept_answers_max` commands.
    #[must_use]
    pub fn new(kept_answers_max: u64) -> Self {
        Self {
            state: ConnectionState::Disconnected,
            session: None,
            has_pool: false,
            released: Vec::new(),
            replaced: None,
            now_ms: 0,
            session_since_ms: 0,
            ttl_ms: SESSION_TTL_MS,
            latest: 0,
            kept_max: kept_answers_max,
            kept: 0,
            stored_bytes: 0,
            awaits_acknowledgement: false,
            is_counted: false,
            commands: VecDeque::new(),
            sent: 0,
            answered: 0,
            sends_transaction: false,
            is_queueing: false,
            has_refused_retry: false,
            settings: Vec::new(),
            caches_next: false,
            watch: Watch::None,
            has_lost_connection: false,
            client_transaction: ClientTransaction::None,
            reply_mode: ReplyMode::On,
            subscriptions: Subscriptions::default(),
            has_missed_messages: false,
            reads: ReadOrder::default(),
            writes: 0,
            is_behind_router: false,
            is_over: false,
        }
    }

    /// Declares whether the client is the router of a sharded cluster. If the relay gives up a setting such
    /// as `SELECT`, it disconnects an ordinary client. A router stays connected, because it checks the answer
    /// to each setting.
    #[must_use]
    pub fn behind_router(self, is_behind_router: bool) -> Self {
        Self { is_behind_router, ..self }
    }

    /// Continues a session that another relay has left with [`Self::leave_session`]. Does nothing if this
    /// relay has a session.
    pub fn continue_session(&mut self, (session, latest): (Bytes, u64)) {
        if self.session.is_none() {
            (self.session, self.latest) = (Some(session), latest);
        }
    }

    /// Whether the relay has no session, and has lost no connection since it last used a session.
    #[must_use]
    pub fn is_new(&self) -> bool {
        self.session.is_none() && !self.has_lost_connection
    }

    /// Takes the session from the relay. Returns the session and its highest sequence number if the
    /// connection [is clean](Self::is_clean), so that another relay can continue the session.
    pub fn leave_session(&mut self) -> Option<(Bytes, u64)> {
        self.session.take().filter(|_| self.is_clean()).map(|session| (session, self.latest))
    }

    /// Whether another client can use the connection after a `RESET`: every command has its answer, no keys
    /// are watched, and the client has not logged in.
    #[must_use]
    pub fn is_clean(&self) -> bool {
        // A late message or reply would be mistaken for a reply to the next client.
        self.state == ConnectionState::AwaitingReplies
            && !self.is_subscribed()
            && !self.awaits_acknowledgement
            && self.commands.is_empty()
            && self.watch == Watch::None
            && !self.has_login()
    }

    /// Whether every command has its answer.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.commands.iter().all(|command| command.is_answered)
    }

    /// Whether the relay needs a connection and has none.
    #[must_use]
    pub fn needs_connection(&self) -> bool {
        self.state == ConnectionState::Disconnected && !self.is_over && (!self.is_idle() || self.caches())
    }

    /// Whether the relay uses a connection. If not, the caller closes any connection that is still open.
    #[must_use]
    pub fn is_connected(&self) -> bool {
        self.state != ConnectionState::Disconnected
    }

    /// Whether the caller must disconnect the client, after delivering the remaining answers.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.is_over
    }

    /// Whether this error is temporary: a retry can succeed, on another server or later.
    #[must_use]
    pub fn is_temporary(error: &[u8]) -> bool {
        TEMPORARY.iter().any(|word| error.starts_with(word))
    }

    /// Whether the relay accepts parallel groups in its session. A proxy may then divide a command, and run a
    /// later command in one group although an earlier command fails in another group.
    fn is_parallel(&self) -> bool {
        self.session.as_ref().is_some_and(|session| session.ends_with(PARALLEL_OFFER.as_bytes()))
    }

    // ---- the client ---------------------------------------------------------------------------------------

    /// Accepts a command from the client, encoded as an array of strings.
    pub fn command<R: Reply>(&mut self, bytes: Bytes, out: &mut Output<R>) {
        let mut requests = [Request::new(bytes)];
        self.preview(&mut requests);
        let [request] = requests;
        self.add(request, None, out);
    }

    /// Accepts the commands that the client has sent together. Unlike with [`Self::command`], a write among
    /// them need not wait for the replies to the reads before it.
    pub fn pipeline<R: Reply>(&mut self, commands: impl IntoIterator<Item = Bytes>, out: &mut Output<R>) {
        let mut requests: Vec<Request> = commands.into_iter().map(Request::new).collect();
        self.preview(&mut requests);
        for request in requests {
            self.add(request, None, out);
        }
    }

    fn add<R: Reply>(&mut self, mut request: Request, refusal: Option<Bytes>, out: &mut Output<R>) {
        if self.has_missed_messages {
            return;
        }
        let ends_transaction = request.ends_transaction() || request.role == Role::Reset;
        if self.client_transaction == ClientTransaction::Aborted {
            request.abort();
            if ends_transaction {
                self.watch = Watch::None;
            }
        }
        if ends_transaction {
            self.client_transaction = ClientTransaction::None;
        } else if request.role == Role::Multi {
            self.client_transaction = ClientTransaction::Open;
        }
        if let ConnectionState::AwaitingMessages { has_first_reply } = self.state {
            if has_first_reply
                || self.listening_commands() == self.commands.len() && request.role == Role::Listen
            {
                out.server.extend_from_slice(&request.bytes);
            }
            if has_first_reply {
                return;
            }
        }
        let requested = if let Role::ClientReply(mode) = request.role { Some(mode) } else { None };
        let is_silent = self.reply_mode.advance(requested);
        if self.commands.is_empty() {
            self.commands.reserve_exact(1);
        }
        let timeout = if request.blocks() { self.timeout_of(&request) } else { None };
        self.commands.push_back(Command { is_silent, refusal, timeout, ..Command::new(request) });
        self.send(out);
    }

    /// Accepts a command that cannot be passed on. The client gets `refusal` as the answer, in order.
    pub fn refuse<R: Reply>(&mut self, refusal: Bytes, out: &mut Output<R>) {
        // If the command belongs to a transaction, the server must abort that transaction. So the relay sends
        // a substitute that the server refuses, too.
        let invalid = Bytes::from_static(b"*1\r\n$4\r\nECHO\r\n");
        self.add(Request::new(invalid), Some(refusal), out);
    }

    /// Gives up all unanswered commands, and the connection if there is one.
    pub fn give_up<R>(&mut self, out: &mut Output<R>) {
        self.lost(false, out);
        // Redis libraries send `SELECT` or a login without checking the answer. Without that setting, the
        // next commands would run in another database, or as another user.
        self.is_over |= !self.is_behind_router && self.commands.iter().any(Command::changes_settings);
        self.is_over |= self.has_missed_messages;
        // After `EXEC`, `DISCARD` or `UNWATCH`, the client assumes that nothing is watched, whatever the
        // answer.
        let is_end =
            |command: &Command| command.request.ends_transaction() || command.request.role == Role::Unwatch;
        if self.commands.iter().any(is_end) {
            self.watch = Watch::None;
        }
        for command in self.commands.drain(..).filter(|command| !command.is_answered && !command.is_silent) {
            out.client.push(match command.sends {
                _ if command.is_repeated() => Answer::Refused(Bytes::from_static(REPEATED.as_bytes())),
                0 => Answer::Unsent,
                1.. => Answer::Unknown,
            });
        }
        // The sequence numbers of these commands must not be used for other commands.
        self.forget_session();
        // The rest of a transaction must not run without its beginning.
        if self.client_transaction == ClientTransaction::Open {
            self.client_transaction = ClientTransaction::Aborted;
        }
    }

    // ---- the connection -----------------------------------------------------------------------------------

    /// Begins on a new connection. The relay sends the commands in `first`, such as a login, and then the
    /// client's settings. Each of these commands must get exactly one reply. [`Self::set_time`] should
    /// precede this call, so that a blocking command keeps its deadline.
    pub fn connected<R: Reply>(&mut self, first: &[Bytes], out: &mut Output<R>) {
        first.iter().for_each(|bytes| out.server.extend_from_slice(bytes));
        let count = first.len() + self.send_settings(out);
        self.reads.connected(self.commands.front().is_some_and(|command| command.number > 0));
        self.awaits_acknowledgement = false;
        self.shorten_timeout();
        self.state =
            if count > 0 { ConnectionState::AwaitingSetup(count) } else { ConnectionState::AwaitingReplies };
        self.send(out);
    }

    /// Reports that the connection has ended. `is_alive` means that the server is healthy, so it has closed
    /// the connection on purpose.
    pub fn lost<R>(&mut self, is_alive: bool, out: &mut Output<R>) {
        if is_alive && self.state == ConnectionState::AwaitingReplies && self.answered < self.sent {
            let command = &mut self.commands[self.answered];
            // A blocking command is in flight whenever its server restarts, so that says nothing about the
            // command.
            let blocks =
                command.request.effect == Effect::BlockingWrite || command.request.role == Role::ReadNew;
            command.closed += u32::from(!blocks);
            self.is_over |= command.closed >= CLOSED_MAX;
        }
        if self.is_listening() {
            (self.is_over, self.has_missed_messages) = (true, true);
        }
        self.release_replaced_session();
        self.doubt_change_of_users();
        self.doubt_probe();
        self.lose_subscriptions();
        if self.caches() && self.state != ConnectionState::Disconnected {
            out.client.push(Answer::Forget);
        }
        (self.state, self.sent, self.answered) = (ConnectionState::Disconnected, 0, 0);
        (self.is_counted, self.is_queueing, self.sends_transaction) = (false, false, false);
        self.has_lost_connection = true;
        if self.watch == Watch::Active {
            self.watch = Watch::Lost;
        }
    }
}

#[cfg(test)]
mod tests;
