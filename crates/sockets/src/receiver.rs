//! Who hears what a client does.

use quorate_frontend::SentCommand;

/// The side of the server that knows what commands do. The task of a socket calls it, or the one that hears from its thread.
pub trait Receiver {
    /// The client has sent this.
    fn command(&self, command: SentCommand);

    /// No other command has arrived, or others have their turn. What the client can get now must be given to its socket.
    fn turn_ends(&self);

    /// The client sends no more, but still reads.
    fn ended(&self);

    /// It has begun to read faster or slower.
    fn reads(&self, pace: Pace);

    /// Sockets use more memory, see [`Sockets::take_growth`](crate::Sockets::take_growth).
    fn grows(&self);
}

/// Why a connection has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Closed {
    /// The client has closed it, or [`ClientSocket::close`](crate::ClientSocket::close) or
    /// [`ClientSocket::end`](crate::ClientSocket::end) was called.
    Regularly,
    /// It has sent an HTTP request. A web page may be trying to write to this database.
    IsBrowser,
    /// It has not read this many bytes when a message for it came.
    LeavesMessages(usize),
}

/// How a client reads its answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pace {
    /// Few answers are unread.
    Fast,
    /// Many are, and it takes some of them.
    Slow,
    /// Many are, and it takes none. It may want to send everything before it reads.
    Never,
}
