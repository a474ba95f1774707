//! What goes into [`Clients::step`](crate::Clients::step), and what comes out.

use std::time::Duration;

use bytes::Bytes;
use quorate_keyspace::scripts::trace::Trace;
use quorate_keyspace::{Events, Published, Reply as Data, Spec, Wanted};
use quorate_raft::NodeId;
use quorate_replica::command::{Operation, ReplyError};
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
    /// A client has come.
    Connected(ConnectionId),
    /// Its connection has ended.
    Disconnected(ConnectionId),
    /// It has sent a command that the server cannot answer alone.
    Command(ClientCommand<'a>),
    /// The server has answered a command of this client.
    Answered(ConnectionId, &'a [u8]),
    /// The server has refused a command of this client, with this error. A transaction of which it was to be part does not run.
    Refused(ConnectionId, &'a str),
    /// The replica has answered a request.
    Answer(Answer),
    /// It has asked for the state of a new connection (`RESET`).
    Reset(ConnectionId),
    /// `notify-keyspace-events`.
    KeyEvents(Events),
    /// Messages for subscribers have come.
    Published(&'a Published),
    /// News from another server.
    Heard(Heard),
    /// What the scripts of clients have run, with the tags of their commands. Must come before [`Input::Changed`].
    Scripted(&'a [(ConnectionId, u64, Trace)]),
    /// These keys have changed; `None` if it can be any. Must come before the answers of the same step, which are these.
    Changed(Option<&'a [ChangedKey]>, &'a [Answer]),
    /// A client that waits for an element gets this answer instead, if it still waits.
    Unblock(ConnectionId, Data),
    /// `CLIENT PAUSE` until this time: writes wait, and reads if this is true. `None`: the pause ends.
    Pause(Option<(Duration, bool)>),
    /// `MONITOR`.
    Monitor(ConnectionId),
    /// A command for clients that have sent `MONITOR`.
    Monitored(&'a [u8]),
    /// A message of the server for this client. It answers no command.
    Push(ConnectionId, Message),
    /// The data may have changed, or time has passed: clients that wait for an element may get it.
    Look(Look<'a>),
}

/// A command that its client may run.
#[derive(Debug)]
pub struct ClientCommand<'a> {
    /// The client.
    pub from: ConnectionId,
    /// What to do.
    pub order: ClientRequest,
    /// Its name in statistics.
    pub name: &'static str,
    /// As they were sent, including all names.
    pub arguments: &'a [Bytes],
    /// [`bytes_of`](crate::bytes_of) them.
    pub bytes: usize,
    /// The user.
    pub caller: &'a Caller,
    /// When it arrived, since the start of the server.
    pub arrived: Duration,
}

/// What a command does on this side of the cluster.
#[derive(Debug)]
pub enum ClientRequest {
    /// It runs on the data.
    Data(&'static Spec),
    /// Anything else that only the replica can answer.
    Ask(Box<(Operation, Then)>),
    /// The server runs it when `EXEC` comes, see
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
    /// `SESSION USE`. If this is true, the client has watched keys on a connection that has ended.
    Continue(Box<Numbering>, bool),
    /// `CLIENT TRACKING`.
    Track,
    /// `CLIENT CACHING`.
    Cache(bool),
    /// The answer is known, and the same for many clients.
    Answer(Message),
}

/// See [`ClientRequest::Exec`].
#[derive(Debug)]
pub struct Exec {
    /// The name of the transaction in `ONCE … EXEC`. With an error, the transaction ends with it.
    pub once: Result<Option<Once>, String>,
    /// The answers to [`Client::own_commands`](crate::Client::own_commands).
    pub own: Vec<Bytes>,
}

/// What happens with the answer of the replica. It lies in the place of the command among the client's answers.
#[derive(Debug, Default)]
pub enum Then {
    /// The client gets it.
    #[default]
    Send,
    /// `PUBLISH`: the client gets this number, which only this server knows.
    Count(usize),
    /// `EXEC`.
    Exec(Option<Box<Executed>>),
    /// It contains the versions of these keys.
    Watch(Vec<Key>),
    /// It means that this server has seen everything that was published before the command, so the subscriptions begin.
    Subscribe(Kind, Vec<Bytes>),
    /// If it is nothing, the client waits for an element.
    Take,
    /// `SESSION OPEN` and `SESSION CLOSE`, see [`News::SessionEnded`].
    OpenSession,
    /// See [`Then::OpenSession`].
    CloseSession,
    /// No command of the client: the server wants to know when it is up to date, see [`News::UpToDate`].
    Tell,
}

/// What a transaction does besides what the replica runs.
#[derive(Debug)]
pub struct Executed {
    /// The answers of this server, and `None` for each one of the replica.
    pub(crate) answers: Option<Vec<Option<Bytes>>>,
    /// It has selected this database.
    pub(crate) database: u8,
    /// These answers of the replica are numbers of receivers, which only this server knows.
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

/// What the server has to do. The order of the requests matters.
#[derive(Debug, Default)]
pub struct Output {
    /// For the replica.
    pub requests: Vec<Request>,
    /// The bytes of their commands.
    pub request_bytes: usize,
    /// These clients have something to read.
    pub answered: Vec<ConnectionId>,
    /// These connections must end.
    pub closed: Vec<(ConnectionId, Closed)>,
    /// The replica has answered these commands.
    pub done: Vec<Done>,
    /// Messages to the clients' sides of other servers.
    pub told: Vec<(NodeId, Bytes)>,
    /// About clients.
    pub news: Vec<(ConnectionId, News)>,
    /// The errors of commands that were refused here, with the names of the commands.
    pub refused: Vec<(&'static str, String)>,
    /// [`Input::Look`] must come before any other input.
    pub looks: bool,
    /// What the replica must report from now on.
    pub wanted: Option<Wanted>,
}

/// Why a connection must end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Closed {
    /// The client has not read this number of bytes of messages.
    LeavesMessages(usize),
    /// The client would miss messages without noticing it.
    MissesMessages,
    /// It waits for an element, and has gone or must go.
    Waits,
}

/// A command that the replica has answered.
#[derive(Clone, Debug)]
pub struct Done {
    /// Whose.
    pub from: ConnectionId,
    /// The command.
    pub asked: Asked,
    /// It was not executed, or its outcome is not known.
    pub is_error: bool,
    /// The errors in its answer.
    pub errors: Vec<String>,
    /// The command has found something.
    pub is_hit: bool,
}

/// See [`Output::news`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum News {
    /// The answer to [`Then::Tell`].
    UpToDate(Result<(), ReplyError>),
    /// It has subscribed. Its permissions may have changed since the command was checked.
    Subscribed,
    /// It has one session less than were counted: one was closed, or not opened.
    SessionEnded,
}
