//! The messages between the main loop and a socket thread.

use quorate_frontend::{Part, SentCommand};
use tokio::sync::oneshot;

use crate::receiver::{Closed, Pace};
use crate::socket::Reading;
use crate::stream::ClientStream;

/// Identifies a client within one thread. No number is used twice, so a late message for one client cannot
/// reach another client.
pub(crate) type ClientNumber = u64;

/// A message from the main loop to a socket thread.
pub(crate) enum SocketRequest {
    Serve(Box<Newcomer>),
    For(ClientNumber, ClientOrder),
    /// The answer to [`Report::Pauses`].
    GoOn,
    /// The thread drops this sender, which shows that the thread has taken all earlier requests.
    Confirm(oneshot::Sender<()>),
    /// The server is shutting down, see [`Sockets::leave`](crate::Sockets::leave).
    Leave,
}

pub(crate) struct Newcomer {
    pub(crate) number: ClientNumber,
    pub(crate) stream: ClientStream,
    pub(crate) reading: Reading,
    /// The thread drops this sender when it has closed the socket.
    pub(crate) is_open: oneshot::Sender<()>,
}

/// A request about one client. Most variants stand for a method of [`Socket`](crate::socket::Socket).
pub(crate) enum ClientOrder {
    Give(Part),
    Read(Reading),
    /// The answer to [`ClientReport::Pauses`].
    GoOn,
    End,
    Close,
}

/// A message from a socket thread to the main loop.
pub(crate) enum Report {
    Of(ClientNumber, ClientReport),
    /// The thread has passed on many bytes of commands, and reads from no client until the main loop answers
    /// with `GoOn`.
    Pauses,
}

/// A call of a method of [`Receiver`](crate::Receiver), or other news about one client.
pub(crate) enum ClientReport {
    Command(SentCommand),
    TurnEnds,
    /// The thread does not read from this client until the main loop answers with `GoOn`.
    Pauses,
    Ended,
    Reads(Pace),
    /// The client's socket uses this many bytes of memory.
    Holds(usize),
    /// The connection has ended. This is the last report about the client.
    Closed(Closed),
}
