//! The inputs and outputs of [`Clients::step`](crate::Clients::step).

use std::time::Duration;

use bytes::Bytes;
use quorate_keyspace::scripts::trace::Trace;
use quorate_keyspace::{Events, Published, Reply as Data, Spec, Wanted};
use quorate_raft::NodeId;
use quorate_replica::command::{Operation, ReplyError, SessionKey};
use quorate_replica::event::{ChangedKey, Heard};
use quorate_replica::machine::users::Caller;
use quorate_replica::replica::{Answer, ConnectionId, Request};

use crate::Key;
use crate::asked::Asked;
use crate::channels::Kind;
use crate::client::Replies;
use crate::message::Message;
use crate::numbering::Numbering;
use crate::transaction::Once;
use crate::waiting::Look;

/// Everything that can happen to the clients of a server.
#[derive(Debug)]
pub enum Input<'a> {
    /// A client has connected.
    Connected(ConnectionId),
    /// The connection of a client has ended.
    Disconnected(ConnectionId),
    /// A client has sent a command that the server cannot answer alone.
    Command(ClientCommand<'a>),
    /// The server has answered a command of this client.
    Answered(ConnectionId, &'a [u8]),
    /// The server has refused a command of this client, with this error. If the client is in a transaction,
    /// the transaction fails.
    Refused(ConnectionId, &'a str),
    /// The replica has answered a request.
    Answer(Answer),
    /// A client has sent `RESET`, and gets the state of a new connection.
    Reset(ConnectionId),
    /// `notify-keyspace-events`.
    KeyEvents(Events),
    /// Messages for subscribers have come.
    Published(&'a Published),
    /// News from another server.
    Heard(Heard),
    /// The commands that scripts have run, each with the script's client and tag (the running number of the
    /// script's answer on its connection). Must come before [`Input::Changed`].
    Scripted(&'a [(ConnectionId, u64, Trace)]),
    /// These keys have changed; `None` if any key may have changed. The second field has the answers of the
    /// same step of the replica, which must be given after this input.
    Changed(Option<&'a [ChangedKey]>, &'a [Answer]),
    /// A client that waits in a blocking command gets this answer, if it still waits.
    Unblock(ConnectionId, Data),
    /// `CLIENT PAUSE` until this time. Writes wait, and reads wait too if the flag is true. `None` ends the
    /// pause.
    Pause(Option<(Duration, bool)>),
    /// `MONITOR`.
    Monitor(ConnectionId),
    /// An encoded line that describes a command, for the clients that have sent `MONITOR`.
    Monitored(&'a [u8]),
    /// A message of the server for this client. It answers no command.
    Push(ConnectionId, Message),
    /// The data may have changed, or time has passed: checks whether the clients in blocking commands can be
    /// answered.
    Look(Look<'a>),
}

/// A command that its client may run.
#[derive(Debug)]
pub struct ClientCommand<'a> {
    /// The client.
    pub from: ConnectionId,
    /// The action that the command asks for.
    pub order: ClientRequest,
    /// The name of the command in statistics.
    pub name: &'static str,
    /// The words as they were sent, including the names of the command and the subcommand.
    pub arguments: &'a [Bytes],
    /// The memory of the arguments, from [`bytes_of`](crate::bytes_of).
    pub bytes: usize,
    /// The user.
    pub caller: &'a Caller,
    /// When the command arrived, measured from the start of the server.
    pub arrived: Duration,
}

/// The action that a command asks of the frontend.
#[derive(Debug)]
pub enum ClientRequest {
    /// The command runs on the data.
    Data(&'static Spec),
    /// Anything else that only the replica can answer.
    Ask(Box<(Operation, Then)>),
    /// The command is queued in a transaction, and the server runs it when `EXEC` comes. See
    /// [`Client::own_commands`](crate::Client::own_commands).
    Later,
    /// `MULTI`.
    Multi,
    /// `EXEC`.
    Exec(Box<Exec>),
    /// `DISCARD`.
    Discard,
    /// `UNWATCH`.
    Unwatch,
    /// `SELECT`.
    Select,
    /// `CLIENT REPLY`.
    Replies(Replies),
    /// `SUBSCRIBE` or `PSUBSCRIBE`.
    Subscribe(Kind),
    /// `UNSUBSCRIBE` or `PUNSUBSCRIBE`.
    Unsubscribe(Kind),
    /// `SESSION USE`. The flag is true if the client has watched keys on a connection that has ended.
    Continue(Box<Numbering>, bool),
    /// `CLIENT TRACKING`.
    Track,
    /// `CLIENT CACHING`.
    Cache(bool),
    /// The answer is known, and the same for many clients.
    Answer(Message),
}

/// The details of `EXEC` that the server provides.
#[derive(Debug)]
pub struct Exec {
    /// The session and sequence number from `ONCE … EXEC`. An error ends the transaction, and becomes its
    /// answer.
    pub once: Result<Option<Once>, String>,
    /// The answers to [`Client::own_commands`](crate::Client::own_commands).
    pub own: Vec<Bytes>,
}

/// The action to take when the replica answers. It is stored in the command's place among the client's
/// answers.
#[derive(Debug, Default)]
pub enum Then {
    /// The client gets the answer.
    #[default]
    Send,
    /// `PUBLISH`: the client gets this number of receivers, which only this server knows.
    Count(usize),
    /// `EXEC`.
    Exec(Option<Box<Executed>>),
    /// `WATCH`: the answer contains the versions of these keys.
    Watch(Vec<Key>),
    /// The answer proves that this server has seen everything that was published before the command, so the
    /// subscriptions can begin.
    Subscribe(Kind, Vec<Bytes>),
    /// A blocking command: if the answer is nil, the client waits for an element.
    Take,
    /// `SESSION OPEN`. The server gets [`News::SessionOpened`].
    OpenSession,
    /// `SESSION CLOSE`.
    CloseSession,
    /// The request is not a command of the client. The server sends it to learn when the server is up to
    /// date, see [`News::UpToDate`].
    Tell,
}

/// The effects of a transaction besides the commands that the replica runs.
#[derive(Debug)]
pub struct Executed {
    /// The answers of this server, with `None` for each command that the replica answers.
    pub(crate) answers: Option<Vec<Option<Bytes>>>,
    /// The database that is selected at the end of the transaction.
    pub(crate) database: u8,
    /// For each `PUBLISH`: its place among the replica's answers, and the number of receivers, which only
    /// this server knows.
    pub(crate) counts: Vec<(usize, usize)>,
}

impl Then {
    /// Whether the client's next command must wait for the answer.
    pub(crate) fn holds(&self) -> bool {
        match self {
            Self::Send | Self::Count(_) | Self::Exec(None) | Self::OpenSession | Self::Tell => false,
            Self::Exec(Some(_)) | Self::Watch(_) | Self::Subscribe(..) | Self::Take | Self::CloseSession => {
                true
            }
        }
    }
}

/// The effects that the server must perform. The order of the requests matters.
#[derive(Debug, Default)]
pub struct Output {
    /// Requests for the replica.
    pub requests: Vec<Request>,
    /// The bytes of the commands in `requests`.
    pub request_bytes: usize,
    /// These clients have something to read.
    pub answered: Vec<ConnectionId>,
    /// These connections must end.
    pub closed: Vec<(ConnectionId, Closed)>,
    /// The replica has answered these commands.
    pub done: Vec<Done>,
    /// Messages to the frontends of other servers.
    pub told: Vec<(NodeId, Bytes)>,
    /// Events about clients that the server must handle.
    pub news: Vec<(ConnectionId, News)>,
    /// The errors of commands that were refused here, with the names of the commands.
    pub refused: Vec<(&'static str, String)>,
    /// [`Input::Look`] must come before any other input.
    pub looks: bool,
    /// The changes and events that the replica must report from now on.
    pub wanted: Option<Wanted>,
}

/// Why a connection must end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Closed {
    /// The client has not read this number of bytes of messages.
    LeavesMessages(usize),
    /// The client would miss messages without noticing it.
    MissesMessages,
    /// The client waits in a blocking command, and has disconnected or must go to another server.
    Waits,
}

/// A command that the replica has answered.
#[derive(Clone, Debug)]
pub struct Done {
    /// The client that sent the command.
    pub from: ConnectionId,
    /// The command.
    pub asked: Asked,
    /// The command was not executed, or its outcome is not known.
    pub is_error: bool,
    /// The errors in the command's answer.
    pub errors: Vec<String>,
    /// The answer is neither an error, nor nil, nor 0. For a read of a key, that counts as a hit.
    pub is_hit: bool,
}

/// An event about a client that the server must handle.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum News {
    /// The answer to [`Then::Tell`].
    UpToDate(Result<(), ReplyError>),
    /// The client has subscribed. Its permissions may have changed since the command was checked.
    Subscribed,
    /// The answer to `SESSION OPEN`; `None` after an error.
    SessionOpened(Option<SessionKey>),
}
