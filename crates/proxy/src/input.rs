//! A buffer for what arrives on a socket.

use std::io;
use std::pin::pin;
use std::task::{Context, Poll, ready};

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt as _};

/// The least and the most free space for one read. The buffer stays small while little arrives, because most
/// clients are idle.
const READ_BYTES: (usize, usize) = (256, 64 << 10);

/// A read buffer. `room` is the free space that the next read gets.
#[derive(Default)]
pub(crate) struct Input {
    pub(crate) bytes: BytesMut,
    room: usize,
}

impl Input {
    /// Appends to `bytes`, and returns the number of bytes. 0 is the end of the connection.
    pub(crate) fn poll_read(
        &mut self,
        reader: &mut (impl AsyncRead + Unpin),
        context: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        self.room = self.room.clamp(READ_BYTES.0, READ_BYTES.1);
        self.bytes.reserve(self.room);
        let count = ready!(pin!(reader.read_buf(&mut self.bytes)).poll(context))?;
        self.room = if count >= self.room { self.room * 4 } else { count + 1 };
        Poll::Ready(Ok(count))
    }
}
