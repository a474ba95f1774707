//! Reads the frames that another server sends, and decodes them. Nothing that arrives is trusted.

use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes, BytesMut};
use quorate_raft::NodeId;
use quorate_replica::replica::{ARRIVING_EVERY_MS, Event};
use quorate_replica::wire::{self, PEER_FRAME_BYTES_MAX, PeerEnvelope};
use tokio::io::{AsyncRead, AsyncReadExt};

/// Bytes of one read, unless a large frame is expected.
const READ_BYTES: usize = 64 << 10;
/// The most bytes read in one poll, so that other tasks can run.
const READ_BYTES_PER_TURN: usize = 256 << 10;
/// The size of the length prefix before each frame.
const PREFIX_BYTES: usize = size_of::<u32>();

/// Messages, each with its length in bytes.
type Messages = Vec<(PeerEnvelope, usize)>;

/// The result of one poll.
pub(super) struct Received {
    /// Empty if only a part of a frame has arrived.
    pub(super) messages: Messages,
    /// An [`Event::Arriving`], if one is due.
    pub(super) arriving: Option<Event>,
}

/// The receiving side of a connection from another server.
pub(super) struct Frames<S> {
    stream: S,
    buffer: BytesMut,
    from: NodeId,
    to: NodeId,
    /// Bytes read since this task last yielded.
    read_bytes: usize,
    /// `None` if the last poll has ended between two frames.
    incomplete: Option<Incomplete>,
}

/// Timestamps that are kept while one poll after another ends in the middle of a frame, as on a slow link.
struct Incomplete {
    /// When the first bytes of the current frame arrived.
    frame_begun: Instant,
    /// When the first of these polls ended, or when the last [`Event::Arriving`] was due.
    reported: Instant,
}

impl<S: AsyncRead + Unpin> Frames<S> {
    /// `buffer` has the bytes that came with the greeting.
    pub(super) fn new(stream: S, buffer: BytesMut, from: NodeId, to: NodeId) -> Self {
        Self { stream, buffer, from, to, read_bytes: 0, incomplete: None }
    }

    /// Waits until something arrives. `None` at the end of the connection. An error describes what the other
    /// side did wrong.
    pub(super) async fn next(&mut self) -> Result<Option<Received>, String> {
        if self.read_bytes >= READ_BYTES_PER_TURN {
            self.read_bytes = 0;
            tokio::task::yield_now().await;
        }
        poll_fn(|context| self.poll(context)).await
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<Received>, String>> {
        let (mut messages, before) = (Messages::new(), self.read_bytes);
        loop {
            let missing = self.decode(&mut messages)?;
            if self.read_bytes >= READ_BYTES_PER_TURN {
                break;
            }
            // Reserve room for the announced length, but never more than has already arrived, because the
            // length is not trusted.
            self.buffer.reserve(missing.min(self.buffer.len()).max(READ_BYTES));
            match pin!(self.stream.read_buf(&mut self.buffer)).poll(context) {
                Poll::Ready(Ok(bytes @ 1..)) => self.read_bytes += bytes,
                // The next call sees the end again.
                _ if self.read_bytes > before || !messages.is_empty() => break,
                // No error is returned, because the outgoing connection to that server reports the failure.
                Poll::Ready(Ok(0) | Err(_)) => return Poll::Ready(Ok(None)),
                Poll::Pending => return Poll::Pending,
            }
        }
        let arriving = self.arriving(!messages.is_empty());
        Poll::Ready(Ok(Some(Received { messages, arriving })))
    }

    /// Returns an [`Event::Arriving`] if one is due: it tells the replica that a frame is still arriving.
    /// Called after a poll in which bytes have arrived.
    fn arriving(&mut self, has_ended_frame: bool) -> Option<Event> {
        if self.buffer.is_empty() {
            self.incomplete = None;
            return None;
        }
        let now = Instant::now();
        let incomplete = self.incomplete.get_or_insert(Incomplete { frame_begun: now, reported: now });
        if has_ended_frame {
            incomplete.frame_begun = now;
        }
        if now - incomplete.reported < Duration::from_millis(ARRIVING_EVERY_MS) {
            return None;
        }
        incomplete.reported = now;
        let message_ms = u64::try_from((now - incomplete.frame_begun).as_millis()).unwrap_or(u64::MAX);
        Some(Event::Arriving { from: self.from, message_ms })
    }

    /// Takes all whole frames out of the buffer. Returns how many bytes the next frame still needs.
    fn decode(&mut self, messages: &mut Messages) -> Result<usize, String> {
        let Self { buffer, from, to, .. } = self;
        while let Some(prefix) = buffer.first_chunk() {
            let length = u32::from_le_bytes(*prefix) as usize;
            if length > PEER_FRAME_BYTES_MAX {
                return Err(format!(
                    "node {} sends a frame of {length} bytes, the limit is {PEER_FRAME_BYTES_MAX}",
                    from.get()
                ));
            }
            if buffer.len() < PREFIX_BYTES + length {
                return Ok(PREFIX_BYTES + length - buffer.len());
            }
            buffer.advance(PREFIX_BYTES);
            // The frame is copied, because log entries keep slices of it for a long time. Those slices would
            // otherwise keep the whole read buffer in memory.
            let frame = Bytes::copy_from_slice(&buffer[..length]);
            buffer.advance(length);
            let envelope = wire::decode(&frame)
                .map_err(|error| format!("node {} sent an invalid message: {}", from.get(), error.0))?;
            if (envelope.from, envelope.to) != (*from, *to) {
                return Err(format!(
                    "node {} sends a message from node {} to node {}",
                    from.get(),
                    envelope.from.get(),
                    envelope.to.get()
                ));
            }
            messages.push((envelope, length));
        }
        Ok(PREFIX_BYTES)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;
    use tokio::runtime::LocalRuntime;

    use super::*;

    #[test]
    fn the_bytes_of_a_frame_that_takes_long_are_reported() {
        LocalRuntime::new().unwrap().block_on(async {
            let [from, to] = [1, 2].map(|id| NodeId::new(id).unwrap());
            let (mut sender, receiver) = tokio::io::duplex(64);
            let mut frames = Frames::new(receiver, BytesMut::new(), from, to);
            sender.write_u32_le(1_000).await.unwrap();
            assert!(frames.next().await.unwrap().unwrap().arriving.is_none());
            let long_ago = Instant::now() - Duration::from_secs(1);
            *frames.incomplete.as_mut().unwrap() = Incomplete { frame_begun: long_ago, reported: long_ago };
            sender.write_u8(0).await.unwrap();
            let arriving = frames.next().await.unwrap().unwrap().arriving;
            assert!(matches!(arriving, Some(Event::Arriving { message_ms: 1_000.., .. })), "{arriving:?}");
            assert!(frames.incomplete.unwrap().reported > long_ago, "the next report is due later");
        });
    }
}
