//! The requests of clients, and their answers.

use crate::command::{Operation, Reply};
use crate::machine::users::Caller;

/// A client connection of this server. The number is never reused while the process lives.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionId(pub u64);

/// One request of a client connection. The requests of a connection reach the replica in the order in which
/// they were sent.
#[derive(Clone, Debug)]
pub struct Request {
    /// The connection that asks.
    pub connection: ConnectionId,
    /// Returned with the answer. Answers may come in any order; the connection puts them back in the order of
    /// requests.
    pub tag: u64,
    /// The user. Its permissions have been checked, except for the command in
    /// [`LoggedWrite::Once`](crate::machine::entry::LoggedWrite::Once): if that command has already run, its
    /// client must get the stored reply.
    pub caller: Caller,
    /// What to do.
    pub operation: Operation,
}

/// The answer to a request. Each request gets exactly one answer, unless its connection is closed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    /// The connection that asked.
    pub connection: ConnectionId,
    /// The tag of the request.
    pub tag: u64,
    /// The reply.
    pub reply: Reply,
}

/// Identifies a write within this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ticket(pub(crate) u64);
