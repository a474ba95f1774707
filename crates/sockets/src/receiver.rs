//! The interface through which sockets deliver commands and events to the server.

use quorate_frontend::SentCommand;

/// The part of the server that runs the commands of one client. It is called by the task of the socket, or by
/// the task that takes the reports of a socket thread.
pub trait Receiver {
    /// The client has sent this command.
    fn command(&self, command: SentCommand);

    /// The poll of the socket ends: no other command has arrived, or other tasks must run. The answers that
    /// are ready must be given to the socket.
    fn turn_ends(&self);

    /// No further commands come from this client. The client can still read its answers.
    fn ended(&self);

    /// The client has begun to read its answers faster or slower.
    fn reads(&self, pace: Pace);

    /// The memory of the sockets has grown. For the amount, call
    /// [`Sockets::take_growth`](crate::Sockets::take_growth).
    fn grows(&self);
}

/// Why a connection has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Closed {
    /// The client has closed it, or [`ClientSocket::close`](crate::ClientSocket::close) or
    /// [`ClientSocket::end`](crate::ClientSocket::end) was called.
    Regularly,
    /// The client has sent an HTTP request. A web page may be trying to write to this database.
    IsBrowser,
    /// A push message for the client arrived while too much of its output was unread. The value is the number
    /// of unread bytes.
    LeavesMessages(usize),
}

/// How a client reads its answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pace {
    /// Few answers are unread.
    Fast,
    /// Many answers are unread, and the client is reading some.
    Slow,
    /// Many answers are unread, and the client reads none. It may want to send all its commands before it
    /// reads.
    Never,
}
