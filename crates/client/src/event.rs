//! The events and actions of the pure Clerk (the Clerk without I/O), and its configuration.

use std::fmt;
use std::io;
use std::sync::Arc;

use quorate_resp::ReplyLimits;

use crate::message::{Failure, Operation, Reply, Request, Response, Unsent, is_address};
use crate::tls::Tls;

/// The configuration of a Clerk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// Server addresses as `HOST:PORT`; at least one.
    pub servers: Vec<String>,
    /// The TTL of a session after its last write; `None` uses the server's default.
    pub session_ttl_ms: Option<u64>,
    /// Time to wait for an answer before asking the next server. Doubles each time within a call, so that a
    /// large value arrives over a slow connection.
    pub try_timeout_ms: u64,
    /// Upper limit of `try_timeout_ms`.
    pub try_timeout_ms_max: u64,
    /// Pause after the first failure. Doubles with each failure.
    pub pause_ms_min: u64,
    /// Upper limit of the pause.
    pub pause_ms_max: u64,
    /// The most writes in flight per session: the Clerk uses at most this number of sequence numbers above
    /// the last one that it has acknowledged.
    pub window: u64,
    /// The maximum number of unfinished calls, including the calls that wait for room in the window.
    pub calls_max: usize,
    /// If only one server is known and refuses connections: whether a call waits for it or fails at once.
    /// Waiting suits a long-running program, failing suits a command line tool.
    pub waits_for_lone_server: bool,
    /// The largest encoded size of a reply in a [`Pipeline`](crate::pipeline::Pipeline).
    pub reply_bytes_max: usize,
    /// The TLS settings; `None` leaves the connections unencrypted.
    pub tls: Option<Tls>,
    /// The user and its password, if the servers ask for them.
    pub login: Option<Login>,
}

/// A user and its password.
#[derive(Clone, PartialEq, Eq)]
pub struct Login {
    /// The name of the user.
    pub user: String,
    /// The password.
    pub password: String,
}

/// Omits the password.
impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Login").field("user", &self.user).finish_non_exhaustive()
    }
}

impl Config {
    /// The default of [`Self::window`], and the limit of the servers.
    pub const WINDOW: u64 = 1_024;

    /// The default configuration for these servers.
    #[must_use]
    pub fn new<S: Into<String>>(servers: impl IntoIterator<Item = S>) -> Self {
        Self {
            servers: servers.into_iter().map(Into::into).collect(),
            session_ttl_ms: None,
            try_timeout_ms: 1_000,
            try_timeout_ms_max: 8_000,
            pause_ms_min: 10,
            pause_ms_max: 500,
            window: Self::WINDOW,
            calls_max: 65_536,
            waits_for_lone_server: true,
            reply_bytes_max: ReplyLimits::DEFAULT.reply_bytes_max,
            tls: None,
            login: None,
        }
    }

    /// # Errors
    /// If there is no server address, or one is malformed.
    pub(crate) fn check_servers(&self) -> io::Result<()> {
        let error = match self.servers.iter().find(|server| !is_address(server)) {
            // The text before an @ can be a password.
            Some(server) => {
                let host = server.rsplit('@').next().unwrap_or_default();
                format!("{host:?} is not a server address: expected HOST:PORT")
            }
            None if self.servers.is_empty() => "no server address was given".to_owned(),
            None => return Ok(()),
        };
        Err(io::Error::new(io::ErrorKind::InvalidInput, error))
    }
}

/// Identifies a call of the application. The caller chooses increasing numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct CallId(pub u64);

/// Identifies a *send*: one attempt to transmit a request to a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct AttemptId(pub u64);

/// Every input of a Clerk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// The application requests an operation.
    Call {
        /// The id of the call, higher than all earlier ids.
        call: CallId,
        /// The operation.
        operation: Operation,
        /// When the call times out.
        deadline_ms: u64,
    },
    /// A server has answered. Late answers count too.
    Answered {
        /// The answered send.
        attempt: AttemptId,
        /// The answer.
        response: Response,
    },
    /// **No byte** of this send has left this machine, and none will.
    Unsent {
        /// The send.
        attempt: AttemptId,
        /// The reason.
        reason: Unsent,
    },
    /// The connection ended before the answer. The request may have arrived.
    Lost {
        /// The send.
        attempt: AttemptId,
    },
    /// Time has passed.
    Tick,
}

/// An action that the driver must perform.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Send a request, and report exactly one of `Answered`, `Unsent` and `Lost` for it.
    Send {
        /// Identifies the send.
        attempt: AttemptId,
        /// Host and port.
        server: Arc<str>,
        /// The request.
        request: Request,
    },
    /// The server did not answer in time, and the request goes to another server. Reconnect if the connection
    /// has received nothing since the send. The send is not over: a late answer still counts.
    Suspect {
        /// The unanswered send.
        attempt: AttemptId,
        /// The server of the send.
        server: Arc<str>,
    },
    /// Return a result to the application.
    Finish {
        /// The call.
        call: CallId,
        /// The result.
        outcome: Result<Reply, Failure>,
    },
}

/// The actions that follow from one event.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use = "dropping actions loses calls"]
pub struct Actions {
    /// The actions, which the driver must perform in this order.
    pub list: Vec<Action>,
    /// When to send [`Event::Tick`], unless another event comes first; `None` if the Clerk waits for nothing.
    pub wake_at_ms: Option<u64>,
}
