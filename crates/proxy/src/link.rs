//! The connection of one relay to one server, whether it is a virtual connection or a TCP connection.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::{Buf as _, BytesMut};
use quorate_client::relay::{NotRedis, RawReplies, RawReply};
use quorate_client::upstream::Socket;
use quorate_multiplex::Ending;
use tokio::io::AsyncWrite as _;

use crate::input::Input;
use crate::shared_connection::{SharedConnection, VirtualConnection};

/// What carries the commands of one client to a server.
pub(crate) enum Transport {
    Virtual(VirtualConnection),
    /// A TCP connection for this client alone, because the server does not share connections.
    Own(Box<dyn Socket>),
}

impl Transport {
    pub(crate) fn socket(&mut self) -> &mut dyn Socket {
        match self {
            Self::Virtual(connection) => connection,
            Self::Own(socket) => socket,
        }
    }
}

/// How much of its end the server has been told. The state only advances.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Farewell {
    None,
    ClientHasLeft,
    LastCommandIsSent,
}

/// A transport with its buffer.
pub(crate) struct Link {
    transport: Transport,
    input: Input,
    replies: RawReplies,
    /// With TLS, written bytes may stay in a buffer until they are flushed.
    is_flushed: bool,
    farewell: Farewell,
    pub(crate) server: usize,
}

impl Link {
    /// All later calls must get a context with this waker.
    pub(crate) fn new(transport: Transport, server: usize, waker: &Waker) -> Self {
        let link = Self {
            transport,
            input: Input::default(),
            replies: RawReplies::default(),
            is_flushed: true,
            farewell: Farewell::None,
            server,
        };
        link.follow_task(waker);
        link
    }

    /// Allows the next calls to use this waker.
    pub(crate) fn follow_task(&self, waker: &Waker) {
        if let Transport::Virtual(connection) = &self.transport {
            connection.wakes(waker);
        }
    }

    /// The shared connection, if this is a virtual connection.
    pub(crate) fn shared(&self) -> Option<&Arc<SharedConnection>> {
        if let Transport::Virtual(connection) = &self.transport { Some(&connection.shared) } else { None }
    }

    /// Reads once. Returns whether the caller must read again without being woken.
    pub(crate) fn read(&mut self, context: &mut Context<'_>) -> Result<bool, Ending> {
        match &mut self.transport {
            Transport::Virtual(connection) => connection.take(&mut self.input.bytes),
            Transport::Own(socket) => match self.input.poll_read(socket, context) {
                Poll::Pending => Ok(false),
                Poll::Ready(Ok(1..)) => Ok(true),
                Poll::Ready(Ok(0) | Err(_)) => Err(Ending::Closed),
            },
        }
    }

    /// The next complete reply that was read.
    pub(crate) fn next_reply(&mut self) -> Result<Option<RawReply>, NotRedis> {
        if !self.input.bytes.is_empty() {
            return self.replies.decode(&mut self.input.bytes);
        }
        if self.shared().is_some() {
            // The next reply brings its own buffer.
            self.input.bytes = BytesMut::new();
        }
        Ok(None)
    }

    /// Writes as much as possible, and removes it from `output`.
    pub(crate) fn write(&mut self, output: &mut BytesMut, context: &mut Context<'_>) -> Result<(), Ending> {
        let socket = match &mut self.transport {
            Transport::Virtual(_) if output.is_empty() => return Ok(()),
            Transport::Virtual(connection) => {
                return connection.write(output).map(|bytes| output.advance(bytes));
            }
            Transport::Own(socket) => socket,
        };
        while !output.is_empty() {
            self.is_flushed = false;
            match Pin::new(&mut *socket).poll_write(context, output) {
                Poll::Pending => return Ok(()),
                Poll::Ready(Ok(0) | Err(_)) => return Err(Ending::Closed),
                Poll::Ready(Ok(bytes)) => output.advance(bytes),
            }
        }
        if !self.is_flushed {
            self.is_flushed = Pin::new(socket).poll_flush(context).map_err(|_| Ending::Closed)?.is_ready();
        }
        Ok(())
    }

    /// Tells the server that the client has left, as early as the transport can. `has_sent_all` means that no
    /// further command follows.
    pub(crate) fn say_farewell(&mut self, has_sent_all: bool, context: &mut Context<'_>) {
        if let (Transport::Virtual(connection), Farewell::None) = (&self.transport, self.farewell) {
            connection.leave();
        }
        self.farewell = self.farewell.max(Farewell::ClientHasLeft);
        // If the shutdown fails, the next read fails too.
        if has_sent_all
            && self.is_flushed
            && self.farewell < Farewell::LastCommandIsSent
            && Pin::new(self.transport.socket()).poll_shutdown(context).is_ready()
        {
            self.farewell = Farewell::LastCommandIsSent;
        }
    }

    /// The memory of replies that are not complete. `with_unread` also counts those that were not read yet.
    pub(crate) fn memory_bytes(&self, with_unread: bool) -> usize {
        match &self.transport {
            Transport::Virtual(connection) if with_unread => {
                self.input.bytes.capacity() + connection.unread_bytes()
            }
            Transport::Virtual(_) | Transport::Own(_) => self.input.bytes.capacity(),
        }
    }

    /// The TCP connection, if another client can use it.
    pub(crate) fn into_spare(self) -> Option<Box<dyn Socket>> {
        let is_unused = self.input.bytes.is_empty() && self.farewell == Farewell::None;
        if let (Transport::Own(socket), true) = (self.transport, is_unused) { Some(socket) } else { None }
    }
}
