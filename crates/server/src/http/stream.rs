//! Lets the HTTP library use the connection of a client.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use quorate_sockets::ClientStream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Adapts a [`ClientStream`] to `AsyncRead` and `AsyncWrite`.
pub(super) struct HttpStream(pub(super) ClientStream);

fn is_blocked(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::WouldBlock
}

impl AsyncRead for HttpStream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            ready!(self.0.poll_read_ready(context))?;
            match self.0.try_read_buf(&mut buffer.initialize_unfilled()) {
                Ok(bytes) => {
                    buffer.advance(bytes);
                    return Poll::Ready(Ok(()));
                }
                Err(error) if is_blocked(&error) => {}
                Err(error) => return Poll::Ready(Err(error)),
            }
        }
    }
}

impl AsyncWrite for HttpStream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        loop {
            match self.0.try_write(bytes, &[]) {
                Err(error) if is_blocked(&error) => ready!(self.0.poll_write_ready(context))?,
                written => return Poll::Ready(written),
            }
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            match self.0.try_flush() {
                Err(error) if is_blocked(&error) => ready!(self.0.poll_write_ready(context))?,
                flushed => return Poll::Ready(flushed),
            }
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.say_goodbye();
        Poll::Ready(Ok(rustix::net::shutdown(self.0.socket(), rustix::net::Shutdown::Write)?))
    }
}
