//! What carries the bytes of one client.

use std::future::poll_fn;
use std::io;
use std::task::{Context, Poll};

use bytes::BufMut;

use crate::shared::VirtualStream;
use crate::stream::{ClientStream, is_gone};

/// The connection of one client. The methods are those of [`ClientStream`].
pub enum Transport {
    /// The client has a TCP connection of its own.
    Own(ClientStream),
    /// The client is behind a proxy, and has a virtual connection in a shared connection.
    Virtual(VirtualStream),
}

impl Transport {
    #[inline]
    pub(crate) fn try_write(&self, first: &[u8], second: &[u8]) -> io::Result<usize> {
        match self {
            Self::Own(stream) => stream.try_write(first, second),
            Self::Virtual(stream) => stream.try_write(first, second),
        }
    }

    #[inline]
    pub(crate) fn try_flush(&self) -> io::Result<()> {
        match self {
            Self::Own(stream) => stream.try_flush(),
            Self::Virtual(_) => Ok(()),
        }
    }

    pub(crate) fn is_flushed(&self) -> bool {
        match self {
            Self::Own(stream) => stream.is_flushed(),
            Self::Virtual(_) => true,
        }
    }

    pub(crate) fn poll_write_ready(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Self::Own(stream) => stream.poll_write_ready(context),
            Self::Virtual(stream) => stream.poll_write_ready().map(Ok),
        }
    }

    #[inline]
    pub(crate) fn poll_read_ready(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Self::Own(stream) => stream.poll_read_ready(context),
            Self::Virtual(stream) => stream.poll_read_ready().map(Ok),
        }
    }

    pub(crate) fn has_unread(&self) -> bool {
        match self {
            Self::Own(stream) => stream.has_unread(),
            Self::Virtual(stream) => stream.has_unread(),
        }
    }

    #[inline]
    pub(crate) fn try_read_buf(&self, buffer: &mut impl BufMut) -> io::Result<usize> {
        match self {
            Self::Own(stream) => stream.try_read_buf(buffer),
            Self::Virtual(stream) => stream.try_read_buf(buffer),
        }
    }

    /// Whether the client has closed the connection, or at least its side of it. Asks the kernel.
    pub(crate) fn is_gone(&self) -> bool {
        match self {
            Self::Own(stream) => is_gone(stream.socket()),
            Self::Virtual(stream) => stream.is_gone(),
        }
    }

    /// Memory of this process for bytes that were not read yet.
    #[inline]
    pub(crate) fn memory_bytes(&self) -> usize {
        match self {
            Self::Own(_) => 0,
            Self::Virtual(stream) => stream.unread_bytes(),
        }
    }

    /// Whether the other end may refuse to read answers until the server has read all its commands. A proxy
    /// never does that: it stops reading a virtual connection only to hold back the later commands of its
    /// client.
    pub(crate) fn may_send_all_first(&self) -> bool {
        matches!(self, Self::Own(_))
    }

    /// Names the task that reads and writes. A TCP stream learns that from each poll instead.
    pub(crate) async fn begin(&self) {
        if let Self::Virtual(stream) = self {
            stream.wakes(&poll_fn(|context| Poll::Ready(context.waker().clone())).await);
        }
    }

    pub(crate) fn say_goodbye(&self) {
        if let Self::Own(stream) = self {
            stream.say_goodbye();
        }
    }

    pub(crate) async fn linger(&self) -> io::Result<()> {
        match self {
            Self::Own(stream) => stream.linger().await?,
            Self::Virtual(stream) => stream.linger().await,
        }
        Ok(())
    }
}
