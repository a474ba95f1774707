//! What the clients did and saw: one record per operation with the times of its call and its return. The
//! checkers read nothing else.

use std::collections::BTreeSet;
use std::fmt;

use bytes::Bytes;
use quorate_keyspace::{Command, Reply as Data};
use quorate_replica::command::{Reply, ReplyError};
use serde::{Deserialize, Serialize};

use crate::report::jsonl::text;
use crate::world::schedule::Micros;

/// A place in the order of all calls and returns. Each call and each return has its own stamp.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Stamp(pub u64);

/// An operation on one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    Put {
        #[serde(with = "text")]
        value: Bytes,
        condition: Condition,
        /// Return the old value.
        get: bool,
    },
    Append {
        #[serde(with = "text")]
        value: Bytes,
    },
    /// `DEL` of one key, and of a second key if the client supports that. The second key never exists, and
    /// its name identifies this operation.
    Delete {
        #[serde(with = "text::or_none")]
        token: Option<Bytes>,
    },
    Get,
    Length,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    Ok,
    /// The key does not exist, or the condition was false.
    Nil,
    Integer(i64),
    Value(#[serde(with = "text")] Bytes),
    /// An error that guarantees that the operation was not executed.
    NotExecuted,
    /// The operation may have run, may run later, or may never run.
    Unknown,
}

/// When a `Put` takes effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Condition {
    Always,
    /// Only if the key does not exist.
    IfAbsent,
    /// Only if the key exists.
    IfPresent,
}

impl Action {
    /// The command that a server gets.
    pub fn command(&self, key: &[u8]) -> Command {
        let mut words = match self {
            Self::Put { value, .. } => vec![&b"set"[..], key, value],
            Self::Append { value } => vec![b"append", key, value],
            Self::Delete { token: Some(token) } => vec![b"del", key, token],
            Self::Delete { token: None } => vec![b"del", key],
            Self::Get => vec![b"get", key],
            Self::Length => vec![b"strlen", key],
        };
        if let Self::Put { condition, get, .. } = self {
            words.extend(match condition {
                Condition::Always => None,
                Condition::IfAbsent => Some(&b"nx"[..]),
                Condition::IfPresent => Some(&b"xx"[..]),
            });
            words.extend(get.then_some(&b"get"[..]));
        }
        Command::of(&words).expect("a valid command")
    }

    /// A value that no other operation of the run contains.
    fn token(&self) -> Option<&Bytes> {
        match self {
            Self::Put { value, .. } | Self::Append { value } => Some(value),
            Self::Delete { token } => token.as_ref(),
            Self::Get | Self::Length => None,
        }
    }
}

impl Outcome {
    pub fn value(&self) -> Option<&Bytes> {
        match self {
            Self::Value(bytes) => Some(bytes),
            Self::Ok | Self::Nil | Self::Integer(_) | Self::NotExecuted | Self::Unknown => None,
        }
    }

    /// The meaning of a reply for an operation that was sent once.
    pub fn of(reply: &Reply) -> Self {
        match reply {
            Reply::Data(Data::Ok) => Self::Ok,
            Reply::Data(Data::Nil) => Self::Nil,
            Reply::Data(Data::Integer(number)) => Self::Integer(*number),
            Reply::Data(Data::Value(value)) => Self::Value(Bytes::copy_from_slice(&value.to_bytes())),
            // The command changed nothing.
            Reply::Data(Data::Error(_)) => Self::NotExecuted,
            // No operation of the workload gets such a reply.
            Reply::Data(
                Data::NilArray
                | Data::Double(_)
                | Data::Status(_)
                | Data::Array(_)
                | Data::Set(_)
                | Data::Pairs(_)
                | Data::Couples(_)
                | Data::Keyed(_)
                | Data::OtherStatus(_)
                | Data::OtherError(_)
                | Data::Bool(_)
                | Data::ByProtocol(_)
                | Data::Hits(_)
                | Data::Encoded(_)
                | Data::Map(_),
            )
            | Reply::Session(_)
            | Reply::Members(_) => Self::Unknown,
            Reply::Error(error) => Self::of_error(error),
        }
    }

    fn of_error(error: &ReplyError) -> Self {
        match error {
            ReplyError::InDoubt
            | ReplyError::SessionExpired
            | ReplyError::StaleSequence { .. }
            | ReplyError::CountLost => Self::Unknown,
            ReplyError::ClusterDown
            | ReplyError::TooSlow { .. }
            | ReplyError::DiskFull(_)
            | ReplyError::NotServing(_)
            | ReplyError::Loading(_)
            | ReplyError::WindowFull { .. }
            | ReplyError::RepliesFull { .. }
            | ReplyError::RefusedBefore
            | ReplyError::OutOfOrder
            | ReplyError::ReadNotStored
            | ReplyError::ReadOvertaken
            | ReplyError::SessionsFull { .. }
            | ReplyError::TtlTooLong { .. }
            | ReplyError::NoBackup
            | ReplyError::BackupFailed(_)
            | ReplyError::Moved { .. }
            | ReplyError::MembersRefused(_)
            | ReplyError::ImportRefused(_)
            | ReplyError::Split { .. }
            | ReplyError::SplitRefused(_)
            | ReplyError::Denied { .. }
            | ReplyError::OtherUser
            | ReplyError::NeedsUpgrade { .. }
            | ReplyError::WrongRule(_)
            | ReplyError::ApplicationRefused(_)
            | ReplyError::SequenceReused { .. } => Self::NotExecuted,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    pub client: u32,
    /// The connection; 0 if the operation is not tied to one.
    pub connection: u64,
    #[serde(with = "text")]
    pub key: Bytes,
    pub action: Action,
    /// A value that no other operation of the run contains; `None` for reads.
    #[serde(with = "text::or_none")]
    pub token: Option<Bytes>,
    pub call: Stamp,
    /// The stamp of the return; `None` without a reply.
    pub returned: Option<Stamp>,
    /// `Unknown` without a reply.
    pub outcome: Outcome,
    /// The time of the call in microseconds. Only reports use it.
    pub call_at: Micros,
    /// The time of the return, or the time of the call if the operation did not return.
    pub returned_at: Micros,
}

impl Operation {
    /// Whether both effect and reply are known.
    pub fn is_complete(&self) -> bool {
        self.returned.is_some() && !matches!(self.outcome, Outcome::NotExecuted | Outcome::Unknown)
    }

    pub fn is_write(&self) -> bool {
        !matches!(self.action, Action::Get | Action::Length)
    }
}

/// Prints, for example, `c3 a1 append 3.17 = 42 (1.200000..1.210000)`.
impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = |at: Micros| at as f64 / 1e6;
        write!(f, "c{} {} {}", self.client, self.key.escape_ascii(), self.action)?;
        match &self.returned {
            Some(_) => write!(
                f,
                " = {} ({:.6}..{:.6})",
                self.outcome,
                seconds(self.call_at),
                seconds(self.returned_at)
            ),
            None => write!(f, " = ? ({:.6}..)", seconds(self.call_at)),
        }
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Put { value, condition, get } => {
                let condition = match condition {
                    Condition::Always => "",
                    Condition::IfAbsent => " if absent",
                    Condition::IfPresent => " if present",
                };
                write!(f, "put {}{condition}{}", Short(value), if *get { " get" } else { "" })
            }
            Self::Append { value } => write!(f, "append {}", Short(value)),
            Self::Delete { token: Some(token) } => write!(f, "delete {}", Short(token)),
            Self::Delete { token: None } => f.write_str("delete"),
            Self::Get => f.write_str("get"),
            Self::Length => f.write_str("length"),
        }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ok => f.write_str("ok"),
            Self::Nil => f.write_str("nil"),
            Self::Integer(number) => write!(f, "{number}"),
            Self::Value(value) => write!(f, "{}", Short(value)),
            Self::NotExecuted => f.write_str("not executed"),
            Self::Unknown => f.write_str("unknown"),
        }
    }
}

/// Prints a value briefly: its last tokens without their padding, such as `… 3.17 4.18`. Of a value that does
/// not consist of tokens, the last bytes are printed.
struct Short<'a>(&'a Bytes);

impl fmt::Display for Short<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const SHOWN: usize = 40;
        const TOKENS: usize = 3;
        if let Some(tokens) = tokens(self.0) {
            let first = tokens.len().saturating_sub(TOKENS);
            let sign = if first > 0 { "… " } else { "" };
            return write!(f, "{sign}{}", tokens[first..].join(" "));
        }
        match self.0.len().checked_sub(SHOWN) {
            None | Some(0) => write!(f, "\"{}\"", self.0.escape_ascii()),
            Some(hidden) => write!(f, "({hidden} bytes and) \"{}\"", self.0[hidden..].escape_ascii()),
        }
    }
}

/// Splits a value into its tokens. A token has the form `client.number`, is padded with `-` and ends with
/// `;`.
fn tokens(value: &[u8]) -> Option<Vec<&str>> {
    let text = std::str::from_utf8(value).ok()?.strip_suffix(';')?;
    let tokens: Vec<&str> = text.split(';').map(|token| token.trim_end_matches('-')).collect();
    let is_number = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    let is_token = |token: &&str| token.split_once('.').is_some_and(|(a, b)| is_number(a) && is_number(b));
    tokens.iter().all(is_token).then_some(tokens)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct OperationId(pub usize);

/// All operations of a run, in the order of their calls.
#[derive(Debug, Default)]
pub struct History {
    operations: Vec<Operation>,
    completed: usize,
    stamp: u64,
}

impl History {
    fn stamp(&mut self) -> Stamp {
        self.stamp += 1;
        Stamp(self.stamp)
    }

    pub fn call(
        &mut self,
        now: Micros,
        client: u32,
        connection: u64,
        key: Bytes,
        action: Action,
    ) -> OperationId {
        let call = self.stamp();
        self.operations.push(Operation {
            client,
            connection,
            key,
            token: action.token().cloned(),
            action,
            call,
            returned: None,
            outcome: Outcome::Unknown,
            call_at: now,
            returned_at: now,
        });
        OperationId(self.operations.len() - 1)
    }

    /// Records the reply to an operation.
    pub fn returned(&mut self, now: Micros, id: OperationId, outcome: Outcome) {
        let stamp = self.stamp();
        let operation = &mut self.operations[id.0];
        assert!(operation.returned.is_none(), "an operation returned twice");
        operation.returned = Some(stamp);
        operation.returned_at = now;
        operation.outcome = outcome;
        self.completed += usize::from(operation.is_complete());
    }

    /// Sets or replaces the token of an operation.
    pub fn name(&mut self, id: OperationId, token: Bytes) {
        self.operations[id.0].token = Some(token);
    }

    pub fn get(&self, id: OperationId) -> &Operation {
        &self.operations[id.0]
    }

    pub fn keys(&self) -> BTreeSet<Bytes> {
        self.operations.iter().map(|operation| operation.key.clone()).collect()
    }

    /// The number of operations with a known outcome.
    pub fn completed(&self) -> usize {
        self.completed
    }

    /// All operations, in the order of their calls.
    pub fn operations(&self) -> &[Operation] {
        &self.operations
    }
}
