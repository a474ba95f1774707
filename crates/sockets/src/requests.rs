//! What the main loop and a socket thread tell each other.

use quorate_frontend::{Part, SentCommand};
use tokio::sync::oneshot;

use crate::receiver::{Closed, Pace};
use crate::socket::Reading;
use crate::stream::ClientStream;

/// A client of one thread. No number is used twice, so what comes late for one client cannot reach another.
pub(crate) type ClientNumber = u64;

/// To a socket thread.
pub(crate) enum SocketRequest {
    Serve(Box<Newcomer>),
    For(ClientNumber, ClientOrder),
    /// The answer to [`Report::Pauses`].
    GoOn,
    /// The thread drops this, which shows that it has taken all earlier orders.
    Confirm(oneshot::Sender<()>),
    /// See [`Sockets::leave`](crate::Sockets::leave).
    Leave,
}

pub(crate) struct Newcomer {
    pub(crate) number: ClientNumber,
    pub(crate) stream: ClientStream,
    pub(crate) reading: Reading,
    /// The thread drops this when it has closed the socket.
    pub(crate) is_open: oneshot::Sender<()>,
}

/// The methods of [`Socket`](crate::socket::Socket).
pub(crate) enum ClientOrder {
    Give(Part),
    Read(Reading),
    /// The answer to [`ClientReport::Pauses`].
    GoOn,
    End,
    Close,
}

/// To the main loop.
pub(crate) enum Report {
    Of(ClientNumber, ClientReport),
    /// The thread has passed on much, and reads from no client until the loop has seen this.
    Pauses,
}

/// The methods of [`Receiver`](crate::Receiver).
pub(crate) enum ClientReport {
    Command(SentCommand),
    TurnEnds,
    /// The same as [`Report::Pauses`] for one client.
    Pauses,
    Ended,
    Reads(Pace),
    /// Its socket has this many bytes of memory.
    Holds(usize),
    /// Nothing follows.
    Closed(Closed),
}
