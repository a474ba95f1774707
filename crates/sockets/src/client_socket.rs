//! The socket of one client as the main loop sees it, whichever thread serves the socket.

use std::rc::Rc;

use quorate_frontend::Part;

use crate::receiver::{Closed, Pace, Receiver};
use crate::requests::ClientOrder;
use crate::socket::{Reading, Socket};
use crate::thread::FarSocket;
use crate::transport::Transport;

/// The main loop's handle of a client's socket. If a socket thread serves the socket, each call takes effect
/// a little later, but in the same order.
#[derive(Clone)]
pub struct ClientSocket(pub(crate) Whereabouts);

#[derive(Clone)]
pub(crate) enum Whereabouts {
    Here(Rc<Socket>),
    Far(Rc<FarSocket>),
}

use Whereabouts::{Far, Here};

impl ClientSocket {
    /// Appends to the client's output. [`ClientSocket::flush`] or [`ClientSocket::wake`] must follow.
    #[inline]
    pub fn give(&self, part: Part) {
        match &self.0 {
            Here(socket) => socket.give(part),
            Far(socket) => socket.give(part),
        }
    }

    /// Sends as much as possible. The task of this socket does the rest. Returns the new [`Pace`] at which
    /// the client reads its answers, if that has changed and the [`Receiver`] gets no call about it.
    #[inline]
    #[must_use]
    pub fn flush(&self) -> Option<Pace> {
        match &self.0 {
            Here(socket) => return socket.flush(),
            Far(socket) => socket.flush(),
        }
        None
    }

    /// Wakes the task of this socket. A socket thread does that by itself.
    pub fn wake(&self) {
        if let Here(socket) = &self.0 {
            socket.wake();
        }
    }

    /// Sets how many commands the socket may read from the client.
    pub fn read(&self, reading: Reading) {
        match &self.0 {
            Here(socket) => socket.read(reading),
            Far(socket) => socket.order(ClientOrder::Read(reading)),
        }
    }

    /// Ends the connection after all output is written.
    pub fn end(&self) {
        match &self.0 {
            Here(socket) => socket.end(),
            Far(socket) => socket.order(ClientOrder::End),
        }
    }

    /// Ends the connection at once.
    pub fn close(&self) {
        match &self.0 {
            Here(socket) => socket.close(),
            Far(socket) => socket.order(ClientOrder::Close),
        }
    }

    /// Whether the client has closed the connection, or at least its side of it. Asks the kernel.
    pub fn is_gone(&self) -> bool {
        match &self.0 {
            Here(socket) => socket.stream.is_gone(),
            Far(socket) => socket.is_gone(),
        }
    }

    /// Whether this is a virtual connection, which has no file descriptor of its own.
    pub fn is_virtual(&self) -> bool {
        matches!(&self.0, Here(socket) if matches!(socket.stream, Transport::Virtual(_)))
    }

    /// Memory of the unfinished command and of unread answers, in bytes. The size of a shared value is
    /// divided among its holders.
    pub fn memory_bytes(&self) -> usize {
        match &self.0 {
            Here(socket) => socket.memory_bytes(),
            Far(socket) => socket.memory_bytes.get(),
        }
    }

    /// Reads and writes until the connection has ended.
    pub async fn serve(&self, receiver: impl Receiver + 'static) -> Closed {
        match &self.0 {
            Here(socket) => socket.serve(&receiver).await,
            Far(socket) => socket.serve(Rc::new(receiver)).await,
        }
    }

    /// After a protocol error, gives the client time to read the error. Must follow [`ClientSocket::serve`].
    pub async fn linger(&self) {
        match &self.0 {
            Here(socket) => socket.linger().await,
            Far(socket) => socket.linger().await,
        }
    }
}
