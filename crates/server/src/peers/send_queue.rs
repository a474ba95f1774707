//! The queue for one other server, and the connection on which it is sent. Any thread may queue messages and
//! write them.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use bytes::{Buf, BufMut, BytesMut};
use quorate_raft::Body;
use quorate_replica::wire::{self, PEER_FRAME_BYTES_MAX, PeerEnvelope, PeerMessage, ServiceMessage};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;

/// The most bytes that may wait for one server. Above this limit, new messages are dropped.
const QUEUE_BYTES_MAX: usize = 64 << 20;
/// A batch of bulk frames ends with the frame that reaches this size. An urgent message waits for at most one
/// batch.
const BATCH_BYTES: usize = 256 << 10;
/// The most bytes written in one poll, so that other tasks can run.
const WRITE_BYTES_PER_TURN: usize = 1 << 20;

const _: () = assert!(QUEUE_BYTES_MAX > PEER_FRAME_BYTES_MAX);

/// The queue and the connection to one other server. Clones share both.
#[derive(Clone, Default)]
pub(super) struct SendQueue(Arc<Halves>);

/// The connection and the queue have separate locks, so that a thread which queues a message does not wait
/// for the system call of another thread. A thread that needs both locks takes `stream` first.
#[derive(Default)]
struct Halves {
    /// `None` while the link is down.
    stream: Mutex<Option<Box<Stream>>>,
    queue: Mutex<Queue>,
}

struct Stream {
    tls: TlsStream<TcpStream>,
    /// Whole frames that are being written. A part of the first frame may have been sent already.
    writing: BytesMut,
}

#[derive(Default)]
struct Queue {
    is_open: bool,
    /// Frames that are sent before those in `bulk`.
    urgent: BytesMut,
    /// Full batches of frames that carry commands, and their total size. A single buffer would double while a
    /// server catches up, and keep that size.
    batches: VecDeque<BytesMut>,
    batches_bytes: usize,
    /// The batch that is being filled, which follows `batches`.
    bulk: BytesMut,
    /// Bytes of the frames that are being written.
    taken_bytes: usize,
    /// The task of [`SendQueue::carry`].
    waker: Option<Waker>,
}

/// Why writing stopped.
enum Sent {
    /// Everything was written.
    All,
    /// The socket takes no more for now. It wakes the task later.
    Blocked,
    /// There is more to write, but other tasks come first.
    TurnOver,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl SendQueue {
    pub(super) fn is_open(&self) -> bool {
        lock(&self.0.queue).is_open
    }

    pub(super) fn open(&self, tls: TlsStream<TcpStream>) {
        *lock(&self.0.stream) = Some(Box::new(Stream { tls, writing: BytesMut::new() }));
        lock(&self.0.queue).is_open = true;
    }

    /// Closes the connection, and drops the queue.
    pub(super) fn close(&self) {
        let mut stream = lock(&self.0.stream);
        (*stream, *lock(&self.0.queue)) = (None, Queue::default());
    }

    /// Returns `Ok(false)` if the message was dropped, and `Err` with its length if the message is too large.
    pub(super) fn queue(&self, envelope: &PeerEnvelope) -> Result<bool, usize> {
        lock(&self.0.queue).push(envelope)
    }

    /// Whether frames wait that no thread has begun to write.
    pub(super) fn has_queued(&self) -> bool {
        let queue = lock(&self.0.queue);
        !queue.urgent.is_empty() || !queue.batches.is_empty() || !queue.bulk.is_empty()
    }

    /// Sends a message at once, if the connection is open and takes it.
    pub(super) fn say(&self, envelope: &PeerEnvelope) {
        if self.queue(envelope) == Ok(true) {
            self.flush();
        }
    }

    /// Sends as much as possible. [`SendQueue::carry`] is woken for the rest, and then waits for the socket.
    pub(super) fn flush(&self) {
        let mut context = Context::from_waker(Waker::noop());
        let sent = lock(&self.0.stream).as_mut().map(|stream| stream.write(&self.0.queue, &mut context));
        if !matches!(sent, Some(Ok(Sent::All))) {
            self.wake();
        }
    }

    /// Lets [`SendQueue::carry`] send the queue.
    pub(super) fn wake(&self) {
        let waker = lock(&self.0.queue).waker.take();
        waker.into_iter().for_each(Waker::wake);
    }

    /// Sends the queue until the connection fails; returns the error.
    pub(super) async fn carry(self) -> io::Error {
        let error = poll_fn(|context| self.poll(context)).await;
        self.close();
        error
    }

    fn poll(&self, context: &mut Context<'_>) -> Poll<io::Error> {
        let mut stream = lock(&self.0.stream);
        let Some(stream) = stream.as_mut() else { return Poll::Ready(io::ErrorKind::NotConnected.into()) };
        // Store the waker before looking at the queue. Otherwise, a frame that is queued in between would go
        // unnoticed.
        lock(&self.0.queue).waker = Some(context.waker().clone());
        // The other side sends nothing here. Reading shows when it closes the connection.
        let mut scrap = [0; 64];
        let mut scrap = ReadBuf::new(&mut scrap);
        while let Poll::Ready(read) = Pin::new(&mut stream.tls).poll_read(context, &mut scrap) {
            match read {
                Ok(()) if scrap.filled().is_empty() => {
                    return Poll::Ready(io::ErrorKind::ConnectionReset.into());
                }
                Ok(()) => scrap.clear(),
                Err(error) => return Poll::Ready(error),
            }
        }
        match stream.write(&self.0.queue, context) {
            Ok(Sent::All | Sent::Blocked) => Poll::Pending,
            Ok(Sent::TurnOver) => {
                context.waker().wake_by_ref();
                Poll::Pending
            }
            Err(error) => Poll::Ready(error),
        }
    }
}

impl Stream {
    fn write(&mut self, queue: &Mutex<Queue>, context: &mut Context<'_>) -> io::Result<Sent> {
        let mut budget = WRITE_BYTES_PER_TURN;
        while !self.writing.is_empty() || lock(queue).take(&mut self.writing) {
            match Pin::new(&mut self.tls).poll_write(context, &self.writing) {
                Poll::Ready(Ok(0)) => return Err(io::ErrorKind::WriteZero.into()),
                Poll::Ready(Ok(bytes)) => {
                    self.writing.advance(bytes);
                    budget = budget.saturating_sub(bytes);
                }
                Poll::Ready(Err(error)) => return Err(error),
                Poll::Pending => return Ok(Sent::Blocked),
            }
            if budget == 0 {
                return Ok(Sent::TurnOver);
            }
        }
        // Encrypted bytes may still wait for the socket.
        match Pin::new(&mut self.tls).poll_flush(context) {
            Poll::Ready(flushed) => flushed.map(|()| Sent::All),
            Poll::Pending => Ok(Sent::Blocked),
        }
    }
}

/// Whether a message carries commands and may be large. All other messages are small, and elections depend on
/// them: a heartbeat must not wait for megabytes. The protocol allows messages to overtake each other.
fn is_bulk(message: &PeerMessage) -> bool {
    match message {
        PeerMessage::Raft(message) => matches!(message.body, Body::Append { .. }),
        PeerMessage::Service(message) => {
            matches!(message, ServiceMessage::Forward { .. } | ServiceMessage::SnapshotChunk { .. })
        }
        PeerMessage::Identity(_) => false,
    }
}

impl Queue {
    fn bytes(&self) -> usize {
        self.taken_bytes + self.urgent.len() + self.batches_bytes + self.bulk.len()
    }

    fn push(&mut self, envelope: &PeerEnvelope) -> Result<bool, usize> {
        if !self.is_open || self.bytes() >= QUEUE_BYTES_MAX {
            return Ok(false);
        }
        let queue = if is_bulk(&envelope.message) { self.open_batch() } else { &mut self.urgent };
        let head = queue.len();
        queue.put_u32_le(0);
        wire::encode(envelope, queue);
        let length = queue.len() - head - size_of::<u32>();
        match u32::try_from(length) {
            Ok(prefix) if length <= PEER_FRAME_BYTES_MAX => {
                queue[head..head + size_of::<u32>()].copy_from_slice(&prefix.to_le_bytes());
                Ok(true)
            }
            Ok(_) | Err(_) => {
                queue.truncate(head);
                Err(length)
            }
        }
    }

    /// The batch for the next bulk frame.
    fn open_batch(&mut self) -> &mut BytesMut {
        if self.bulk.len() >= BATCH_BYTES {
            self.batches_bytes += self.bulk.len();
            self.batches.push_back(std::mem::take(&mut self.bulk));
        }
        &mut self.bulk
    }

    /// Moves the next frames into an empty buffer. Returns false if there are none.
    fn take(&mut self, writing: &mut BytesMut) -> bool {
        if !self.urgent.is_empty() {
            std::mem::swap(writing, &mut self.urgent);
        } else if let Some(batch) = self.batches.pop_front() {
            self.batches_bytes -= batch.len();
            *writing = batch;
        } else {
            std::mem::swap(writing, &mut self.bulk);
        }
        self.taken_bytes = writing.len();
        !writing.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urgent_messages_go_first_but_never_split_a_batch() {
        let large = vec![b'l'; BATCH_BYTES];
        let mut queue = Queue { urgent: "u".into(), ..Queue::default() };
        for frame in [&b"abc"[..], &large, &large, b"d"] {
            queue.open_batch().put_slice(frame);
        }
        let (mut writing, mut sent) = (BytesMut::new(), Vec::new());
        while queue.take(&mut writing) {
            sent.push(writing.len());
            // An urgent message arrives while frames are being written: it waits for them.
            if sent.len() == 2 {
                queue.urgent.put_slice(b"uu");
            }
            writing.clear();
        }
        assert_eq!(sent, [1, 3 + BATCH_BYTES, 2, BATCH_BYTES, 1]);
        assert_eq!(queue.bytes(), 0);
    }

    #[test]
    fn the_memory_of_a_backlog_is_freed_when_it_is_sent() {
        let frame = vec![b'f'; BATCH_BYTES];
        let (mut queue, mut writing) = (Queue::default(), BytesMut::new());
        (0..40).for_each(|_| queue.open_batch().put_slice(&frame));
        assert_eq!(queue.bytes(), 40 * BATCH_BYTES);
        while queue.take(&mut writing) {
            writing.clear();
        }
        assert!(queue.bulk.capacity() + writing.capacity() <= 4 * BATCH_BYTES);
    }
}
