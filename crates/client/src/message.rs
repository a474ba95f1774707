//! Requests, responses and errors of a Clerk, independent of their encoding. Each class of error says what it
//! promises about a write.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use crate::cause::Causes;

/// The id of a session. The cluster never uses it twice.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SessionId(pub Bytes);

/// A write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// Sets a value.
    Put {
        /// The key.
        key: Bytes,
        /// The new value.
        value: Bytes,
    },
    /// Appends to a value; a missing value counts as empty.
    Append {
        /// The key.
        key: Bytes,
        /// The bytes to append.
        value: Bytes,
    },
    /// Deletes a key.
    Delete {
        /// The key.
        key: Bytes,
    },
}

/// A read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Query {
    /// Reads a value.
    Get {
        /// The key.
        key: Bytes,
    },
}

/// An operation that a caller can request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Operation {
    /// A write, which runs at most once, however often it is sent.
    Write(Command),
    /// A read, which is retried until a server answers.
    Read(Query),
    /// Closes the session, so that the cluster can forget it. Does nothing if no session is open, or if a
    /// write of the session is in flight or in doubt; such a session expires later.
    Close,
}

/// A request to a server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// `SESSION OPEN`.
    OpenSession {
        /// The TTL after the last write; `None` uses the server's default.
        ttl_ms: Option<u64>,
    },
    /// `ONCE`: a write that runs at most once, however often it is sent.
    Once {
        /// The session.
        session: SessionId,
        /// Identifies the write within the session.
        sequence: u64,
        /// The client never sends this sequence number or a lower number again, so the server can forget the
        /// replies up to this number.
        acknowledged: u64,
        /// The write.
        command: Command,
    },
    /// A read; needs no session.
    Read(Query),
    /// `SESSION CLOSE`; closing a session twice is not an error.
    CloseSession {
        /// The session.
        session: SessionId,
    },
}

/// A server's answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Response {
    /// The answer to [`Request::OpenSession`].
    Session(SessionId),
    /// The answer to all other requests.
    Reply(Reply),
    /// An error.
    Refused(Refusal),
}

/// The result of an operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// The result of [`Command::Put`] and [`Operation::Close`].
    Ok,
    /// The result of [`Command::Append`]: the new length in bytes.
    Length(u64),
    /// The result of [`Command::Delete`]: whether the key existed.
    Deleted(bool),
    /// The result of [`Query::Get`]; `None` if the key does not exist.
    Value(Option<Bytes>),
}

impl Reply {
    /// Whether this reply can be the result of the operation.
    #[must_use]
    pub fn answers(&self, operation: &Operation) -> bool {
        matches!(
            (operation, self),
            (Operation::Write(Command::Put { .. }) | Operation::Close, Self::Ok)
                | (Operation::Write(Command::Append { .. }), Self::Length(_))
                | (Operation::Write(Command::Delete { .. }), Self::Deleted(_))
                | (Operation::Read(Query::Get { .. }), Self::Value(_))
        )
    }
}

/// The class of an error. The class is the first word of the error's text, and says whether the request was
/// executed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Class {
    /// Not executed; another server is the leader.
    Moved {
        /// Host and port of the leader.
        to: String,
    },
    /// Not executed; the cluster has no leader.
    ClusterDown,
    /// Not executed; the server is overloaded or starting.
    TryAgain,
    /// Not executed; the memory or the disk is full.
    OutOfMemory,
    /// The request may have taken effect, or may still take effect.
    InDoubt,
    /// This attempt was not executed. The servers no longer know whether an earlier attempt was executed.
    SessionExpired,
    /// Not executed, and never will be: the client has acknowledged this sequence number.
    StaleSequence,
    /// Not executed: invalid or forbidden (`ERR`, `NOAUTH`, `WRONGTYPE`, …).
    Rejected,
    /// `PARTIAL`, or an unknown class. Such an error does not say whether the request was executed.
    Unknown,
}

/// An error reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    /// The parsed first word.
    pub class: Class,
    /// The whole text.
    pub text: String,
}

/// The error of a server that closes a connection because it has too many clients. Another server may accept
/// the connection.
const CLIENTS_FULL: &str = "ERR max number of clients reached";

impl Refusal {
    /// Parses the text of an error reply.
    #[must_use]
    pub fn parse(text: &str) -> Self {
        if text == CLIENTS_FULL {
            return Self { class: Class::TryAgain, text: text.to_owned() };
        }
        let mut words = text.split_ascii_whitespace();
        let class = match words.next().unwrap_or_default() {
            // `MOVED slot address`.
            "MOVED" => match words.nth(1) {
                Some(to) if is_address(to) => Class::Moved { to: to.to_owned() },
                Some(_) | None => Class::Unknown,
            },
            "CLUSTERDOWN" => Class::ClusterDown,
            "TRYAGAIN" | "LOADING" => Class::TryAgain,
            "OOM" => Class::OutOfMemory,
            "INDOUBT" => Class::InDoubt,
            "SESSIONEXPIRED" => Class::SessionExpired,
            "STALESEQ" => Class::StaleSequence,
            "ERR" | "NOAUTH" | "WRONGPASS" | "NOPERM" | "WRONGTYPE" | "EXECABORT" => Class::Rejected,
            _ => Class::Unknown,
        };
        Self { class, text: text.to_owned() }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Whether the text has the form `HOST:PORT`.
pub(crate) fn is_address(text: &str) -> bool {
    text.rsplit_once(':').is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok())
}

/// Why a request was not sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unsent {
    /// No process listens at the address.
    ConnectionRefused,
    /// The host is unknown or does not answer.
    Unreachable,
    /// The certificate of the server is not valid for its address, or no known authority has signed it.
    Untrusted,
}

/// Why an operation ended without its result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Why {
    /// The call did not finish before the caller's deadline.
    Timeout {
        /// The causes of the failed attempts.
        causes: Causes,
    },
    /// An error that another attempt would not change.
    Refused {
        /// The server.
        server: Arc<str>,
        /// The error.
        refusal: Refusal,
    },
    /// The only known server refuses connections, see [`Config::waits_for_lone_server`].
    ///
    /// [`Config::waits_for_lone_server`]: crate::Config::waits_for_lone_server
    ConnectionRefused {
        /// The server.
        server: Arc<str>,
    },
    /// The Clerk has too many unfinished calls, see [`Config::calls_max`].
    ///
    /// [`Config::calls_max`]: crate::Config::calls_max
    TooManyCalls {
        /// The limit.
        calls_max: usize,
    },
    /// The Clerk was closed.
    Closed,
}

impl fmt::Display for Why {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Timeout { causes } if causes.best().is_none() => f.write_str("timeout"),
            Self::Timeout { causes } => write!(f, "timeout ({causes})"),
            Self::Refused { server, refusal } => write!(f, "{server} answered: {refusal}"),
            Self::ConnectionRefused { server } => write!(f, "connection refused by {server}"),
            Self::TooManyCalls { calls_max } => {
                write!(f, "{calls_max} calls are unfinished, the limit of this Clerk")
            }
            Self::Closed => f.write_str("the Clerk was closed"),
        }
    }
}

/// Why an operation has no result. The variant says whether the operation may have run.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// The operation did not run and never will.
    #[error("not executed: {why}")]
    NotExecuted {
        /// The reason.
        why: Why,
    },
    /// The operation may have run, or may still run.
    #[error("outcome unknown: {why}")]
    InDoubt {
        /// The reason.
        why: Why,
    },
}

impl Failure {
    /// The reason.
    #[must_use]
    pub fn why(&self) -> &Why {
        match self {
            Self::NotExecuted { why } | Self::InDoubt { why } => why,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cause::Cause;

    #[test]
    fn the_first_word_is_the_class() {
        for (text, class) in [
            ("MOVED 0 10.0.0.1:6380", Class::Moved { to: "10.0.0.1:6380".into() }),
            ("MOVED 3999 [::1]:6380", Class::Moved { to: "[::1]:6380".into() }),
            ("MOVED 0 nowhere", Class::Unknown),
            ("MOVED 0 :6380", Class::Unknown),
            ("MOVED", Class::Unknown),
            ("CLUSTERDOWN no leader", Class::ClusterDown),
            ("ERR max number of clients reached", Class::TryAgain),
            ("TRYAGAIN", Class::TryAgain),
            ("LOADING", Class::TryAgain),
            ("OOM disk", Class::OutOfMemory),
            ("INDOUBT x", Class::InDoubt),
            ("SESSIONEXPIRED x", Class::SessionExpired),
            ("STALESEQ x", Class::StaleSequence),
            ("WRONGTYPE x", Class::Rejected),
            ("ERR x", Class::Rejected),
            ("NOAUTH x", Class::Rejected),
            ("ERRATIC", Class::Unknown),
            ("BUSY x", Class::Unknown),
            ("PARTIAL x", Class::Unknown),
            ("", Class::Unknown),
        ] {
            assert_eq!(Refusal::parse(text), Refusal { class, text: text.to_owned() });
        }
    }

    #[test]
    fn an_error_begins_with_the_state_of_the_operation() {
        let server: Arc<str> = "a:1".into();
        let refused = Why::ConnectionRefused { server: server.clone() };
        let mut causes = Causes::default();
        causes.add(Cause::Lost { server });
        assert_eq!(
            Failure::NotExecuted { why: refused }.to_string(),
            "not executed: connection refused by a:1"
        );
        assert_eq!(
            Failure::InDoubt { why: Why::Timeout { causes } }.to_string(),
            "outcome unknown: timeout (connection lost to a:1)"
        );
    }
}
