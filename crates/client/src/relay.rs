//! Stands between a client of Redis and the cluster. The client sees one server that is always there: when a
//! connection ends, the relay continues on another one, and sends the commands that have no answer again, as
//! they are. Each write runs once.
//!
//! The servers number the commands of a connection by counting them (`SESSION USE`), so nothing here knows
//! which commands write. The relay uses no clock and no sockets. Its caller connects, decides when a server
//! is silent, and how long to try. The scripts in `clients/rules` say what it does; the packages for other
//! languages follow them, too.
//!
//! Invariants:
//! - A number belongs to one command. It is sent again only with that command, and used for another one only
//!   in another session.
//! - Each command gets one answer, in the order in which the client has sent them.

mod crashes;
mod listening;
mod received;
mod reply;
mod request;
mod sending;
mod session_age;
mod settings;
mod state;
mod waiting;

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

use listening::Listener;
pub use reply::{NotRedis, RawReplies, RawReply, Reply};
use request::{Request, Role};
use settings::Setting;
use state::{ClientTransaction, ConnectionState, ReplyMode, Watch};

/// An idle session ends after this time. The next command then opens another one, and nothing is lost.
pub const SESSION_TTL_MS: u64 = 600_000;
/// After this many commands, the server is told that it can forget their answers. It keeps at most 16 MiB.
pub const KEPT_ANSWERS_MAX: u64 = 1_000;
/// So many living servers may close the connection instead of an answer. Then the command is the reason.
const CLOSED_MAX: u32 = 3;

/// The first words of errors after which commands are sent again.
const TEMPORARY: [&[u8]; 4] = [b"TRYAGAIN", b"CLUSTERDOWN", b"LOADING", b"INDOUBT"];

/// How a proxy begins the error for a command that it has given up before it was sent.
pub const UNSENT: &str = "ERR the command was not sent";

/// What the client gets.
#[derive(Debug, Clone, PartialEq)]
pub enum Answer<R> {
    /// What a server has sent.
    Reply(R),
    /// The relay itself answers with this status.
    Status(&'static str),
    /// The relay itself refuses the command with this error.
    Refused(Bytes),
    /// The client caches keys, and may have missed changes: it must forget all of them.
    Forget,
    /// No server has answered in time. The command may have run, or may still run.
    Unknown,
    /// No server has answered in time, and the command never runs.
    Unsent,
}

/// What a relay wants to send.
#[derive(Debug)]
pub struct Output<R> {
    /// To the server.
    pub server: BytesMut,
    /// To the client.
    pub client: Vec<Answer<R>>,
}

impl<R> Default for Output<R> {
    fn default() -> Self {
        Self { server: BytesMut::new(), client: Vec::new() }
    }
}

/// This server cannot go on, for this reason. The caller closes the connection, reports that
/// ([`Relay::lost`]), and tries another server.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub struct Leave(pub Bytes);

/// A command of the client.
#[derive(Debug, Clone)]
struct Command {
    request: Request,
    /// Its number in the session; 0 if it has none.
    number: u64,
    /// How often it was sent in this session.
    sends: u32,
    /// How many living servers have closed the connection instead of an answer.
    closed: u32,
    /// How many servers have crashed instead of an answer.
    crashes: u32,
    /// The client has the answer, but the transaction may have to be sent again from its beginning.
    is_answered: bool,
    /// The client wants no answer.
    is_silent: bool,
    /// The client gets this error instead of the server's.
    refusal: Option<Bytes>,
    /// For an `EXEC` that was stopped after crashes: the commands before it, from `MULTI` on.
    transaction: Vec<Command>,
    /// This `EXEC` is known to have run, and is sent again only for its complete reply.
    has_run: bool,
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
        }
    }

    fn changes_settings(&self) -> bool {
        sabotage!(changes_settings());
        self.request.changes_settings() || self.transaction.iter().any(Self::changes_settings)
    }
}

/// See the module.
#[derive(Debug)]
#[allow(clippy::struct_excessive_bools, reason = "they are independent of each other")]
pub struct Relay {
    state: ConnectionState,
    session: Option<Bytes>,
    /// The caller's clock when the client sent its latest command.
    now_ms: u64,
    /// The value of `now_ms` when the session was requested.
    session_since_ms: u64,
    /// The highest number that was sent in this session.
    latest: u64,
    kept_max: u64,
    /// Commands since the last `SESSION USE`.
    kept: u64,
    /// The server counts the commands on this connection.
    is_counted: bool,
    /// Those without an answer, and those of a transaction that has not ended.
    commands: VecDeque<Command>,
    /// How many of them were sent on this connection, …
    sent: usize,
    /// … and how many answered.
    answered: usize,
    /// The next command to send belongs to a transaction.
    sends_transaction: bool,
    /// `MULTI` was answered, and its transaction has not ended.
    is_queueing: bool,
    settings: Vec<Setting>,
    watch: Watch,
    /// A connection has ended since the last successful `SESSION USE`.
    has_lost_connection: bool,
    client_transaction: ClientTransaction,
    reply_mode: ReplyMode,
    listener: Listener,
    /// See [`Self::behind_router`].
    is_behind_router: bool,
    is_over: bool,
}

impl Default for Relay {
    fn default() -> Self {
        Self::new(KEPT_ANSWERS_MAX)
    }
}

impl Relay {
    /// A relay that lets the servers forget their answers after this many commands.
    #[must_use]
    pub fn new(kept_answers_max: u64) -> Self {
        Self {
            state: ConnectionState::Disconnected,
            session: None,
            now_ms: 0,
            session_since_ms: 0,
            latest: 0,
            kept_max: kept_answers_max,
            kept: 0,
            is_counted: false,
            commands: VecDeque::new(),
            sent: 0,
            answered: 0,
            sends_transaction: false,
            is_queueing: false,
            settings: Vec::new(),
            watch: Watch::None,
            has_lost_connection: false,
            client_transaction: ClientTransaction::None,
            reply_mode: ReplyMode::On,
            listener: Listener::default(),
            is_behind_router: false,
            is_over: false,
        }
    }

    /// Says whether its client is the router of several groups. A router checks the answer to each setting,
    /// so it is not disconnected when one is given up.
    #[must_use]
    pub fn behind_router(self, is_behind_router: bool) -> Self {
        Self { is_behind_router, ..self }
    }

    /// Continues a session that another relay has left with [`Self::leave_session`], if it has none.
    pub fn continue_session(&mut self, (session, latest): (Bytes, u64)) {
        if self.session.is_none() {
            (self.session, self.latest) = (Some(session), latest);
        }
    }

    /// Whether it has never had a session.
    #[must_use]
    pub fn is_new(&self) -> bool {
        self.session.is_none() && !self.has_lost_connection
    }

    /// Whether everything was sent that the client wants.
    #[must_use]
    pub fn has_sent_all(&self) -> bool {
        match self.state {
            ConnectionState::AwaitingReplies => self.sent == self.commands.len(),
            ConnectionState::AwaitingMessages { .. } => true,
            ConnectionState::Disconnected
            | ConnectionState::AwaitingSetup(_)
            | ConnectionState::AwaitingSessionClose
            | ConnectionState::AwaitingSessionOpen
            | ConnectionState::AwaitingSessionUse
            | ConnectionState::AwaitingLastEntry
            | ConnectionState::AwaitingOutcome(_)
            | ConnectionState::AwaitingPong => false,
        }
    }

    /// The session, if another client can continue it: every command has its answer.
    pub fn leave_session(&mut self) -> Option<(Bytes, u64)> {
        // A message for a subscriber would be taken for an answer.
        let is_clean = self.state == ConnectionState::AwaitingReplies
            && self.commands.is_empty()
            && self.watch == Watch::None
            && !self.has_login();
        self.session.take().filter(|_| is_clean).map(|session| (session, self.latest))
    }

    /// Whether nothing waits for an answer.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.commands.iter().all(|command| command.is_answered)
    }

    /// Whether it needs a connection and has none.
    #[must_use]
    pub fn needs_connection(&self) -> bool {
        self.state == ConnectionState::Disconnected && !self.is_over && (!self.is_idle() || self.caches())
    }

    /// Whether an answer to something that was sent is missing. The server may need time for it, but must not
    /// be silent.
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        match self.state {
            ConnectionState::Disconnected => false,
            ConnectionState::AwaitingReplies => self.answered < self.sent,
            ConnectionState::AwaitingMessages { .. }
            | ConnectionState::AwaitingPong
            | ConnectionState::AwaitingSetup(_)
            | ConnectionState::AwaitingSessionClose
            | ConnectionState::AwaitingSessionOpen
            | ConnectionState::AwaitingSessionUse
            | ConnectionState::AwaitingLastEntry
            | ConnectionState::AwaitingOutcome(_) => true,
        }
    }

    /// Whether it uses a connection. If not, the caller closes the one that it may have.
    #[must_use]
    pub fn is_connected(&self) -> bool {
        self.state != ConnectionState::Disconnected
    }

    /// Whether the client must be disconnected, after it has got its answers.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.is_over
    }

    /// Whether another server, or this one later, may answer instead of this error.
    #[must_use]
    pub fn is_temporary(error: &[u8]) -> bool {
        TEMPORARY.iter().any(|word| error.starts_with(word))
    }

    /// Whether the client gets messages.
    fn is_listening(&self) -> bool {
        matches!(
            self.state,
            ConnectionState::AwaitingMessages { has_first_reply: true, .. } | ConnectionState::AwaitingPong
        )
    }

    // ---- the client ---------------------------------------------------------------------------------------

    /// The client has sent a command, encoded as an array of strings.
    pub fn command<R: Reply>(&mut self, bytes: Bytes, out: &mut Output<R>) {
        self.add(Request::new(bytes), None, out);
    }

    fn add<R: Reply>(&mut self, mut request: Request, refusal: Option<Bytes>, out: &mut Output<R>) {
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
        if let ConnectionState::AwaitingMessages { has_first_reply, .. } = self.state {
            let is_next = self.subscriptions() == self.commands.len() && request.role == Role::Listen;
            if has_first_reply || is_next {
                self.state = ConnectionState::AwaitingMessages {
                    has_first_reply,
                    is_unsubscribing: self.listener.pass(&request, out),
                };
            }
            if has_first_reply {
                return;
            }
        }
        let requested = if let Role::ClientReply(mode) = request.role { Some(mode) } else { None };
        let is_silent = self.reply_mode.advance(requested);
        self.commands.push_back(Command { is_silent, refusal, ..Command::new(request) });
        self.send(out);
    }

    /// The client has sent a command that cannot be passed on, for this reason.
    pub fn refuse<R: Reply>(&mut self, refusal: Bytes, out: &mut Output<R>) {
        // The server must know, because the command may belong to a transaction. It refuses this one, too.
        let invalid = Bytes::from_static(b"*1\r\n$4\r\nECHO\r\n");
        self.add(Request::new(invalid), Some(refusal), out);
    }

    /// Gives up all commands without an answer, and the connection if there is one.
    pub fn give_up<R>(&mut self, out: &mut Output<R>) {
        self.lost(false, out);
        // Libraries send `SELECT` or a login without looking at the answer. Their next commands would run in
        // another database, or as another user.
        self.is_over |= !self.is_behind_router && self.commands.iter().any(Command::changes_settings);
        // For the client, nothing is watched after these, whatever has become of them.
        let is_end =
            |command: &Command| command.request.ends_transaction() || command.request.role == Role::Unwatch;
        if self.commands.iter().any(is_end) {
            self.watch = Watch::None;
        }
        for command in self.commands.drain(..).filter(|command| !command.is_answered && !command.is_silent) {
            out.client.push(if command.sends > 0 { Answer::Unknown } else { Answer::Unsent });
        }
        // Their numbers must not be used again.
        self.forget_session();
        // The rest of a transaction must not run without its beginning.
        if self.client_transaction == ClientTransaction::Open {
            self.client_transaction = ClientTransaction::Aborted;
        }
    }

    // ---- the connection -----------------------------------------------------------------------------------

    /// A new connection. It begins with these commands: each of them gets an answer.
    pub fn connected<R: Reply>(&mut self, first: &[Bytes], out: &mut Output<R>) {
        let settings = self.settings.iter().map(|setting| &setting.bytes);
        first.iter().chain(settings).for_each(|bytes| out.server.extend_from_slice(bytes));
        let count = first.len() + self.settings.len();
        self.state =
            if count > 0 { ConnectionState::AwaitingSetup(count) } else { ConnectionState::AwaitingReplies };
        self.send(out);
    }

    /// The connection has ended. `is_alive` says that the server is well: it has closed the connection for a
    /// reason.
    pub fn lost<R>(&mut self, is_alive: bool, out: &mut Output<R>) {
        if is_alive && self.state == ConnectionState::AwaitingReplies && self.answered < self.sent {
            let command = &mut self.commands[self.answered];
            command.closed += 1;
            self.is_over |= command.closed >= CLOSED_MAX;
        }
        // The client may have missed messages, and subscribes again by itself.
        self.is_over |= self.is_listening();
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
