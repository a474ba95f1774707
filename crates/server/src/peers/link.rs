//! The link to one other server: a queue of frames, and the connection on which they are sent.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::fmt;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use bytes::{Buf, BufMut, BytesMut};
use quorate_basis::address::Address;
use quorate_raft::{Body, NodeId};
use quorate_replica::wire::{self, PEER_FRAME_BYTES_MAX, PeerEnvelope, PeerMessage, ServiceMessage};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tokio_rustls::client::TlsStream;
use tracing::warn;

/// Bytes that may wait for one server. Above this, new messages are dropped.
const QUEUE_BYTES_MAX: usize = 64 << 20;
/// Bytes of frames that are written together. An urgent message waits for no more than these.
const WRITING_BYTES_MAX: usize = 256 << 10;
/// Bytes written in one turn, so that other tasks get theirs.
const WRITE_BYTES_PER_TURN: usize = 1 << 20;

/// Time between two log lines about one link that is down.
const REPORT_EVERY: Duration = Duration::from_secs(1);

const _: () = assert!(QUEUE_BYTES_MAX > PEER_FRAME_BYTES_MAX);

/// The link to one server at one address.
pub(crate) struct Link {
    /// The server that should answer; `None` for any, as with `--join`.
    pub(super) peer: Option<NodeId>,
    /// The server that answered.
    found: Cell<Option<NodeId>>,
    pub(super) address: Address,
    /// Keeps the connection open, and sends the queue.
    task: RefCell<Option<AbortHandle>>,
    state: Line,
    /// Signals that the other server has connected here, so it is worth trying again at once.
    pub(super) is_back: Notify,
    /// An attempt to connect has ended, with or without success.
    pub(super) is_tried: Cell<bool>,
    /// The last reason that was logged for a link that is down, and when.
    reported: RefCell<Option<(String, Instant)>>,
    /// The reason of the last failure, while the link is down.
    failure: RefCell<Option<String>>,
}

/// The connection of a link. The main thread sends on it, and another one while a write keeps the main thread busy.
#[derive(Clone, Default)]
pub(super) struct Line(Arc<Mutex<LinkState>>);

impl Line {
    fn lock(&self) -> MutexGuard<'_, LinkState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends a message at once, if the connection is open and takes it.
    pub(super) fn say(&self, envelope: &PeerEnvelope) {
        let mut state = self.lock();
        if state.queue(envelope) == Ok(true) {
            state.flush();
        }
    }
}

#[derive(Default)]
struct LinkState {
    /// `None` while the link is down.
    stream: Option<Box<TlsStream<TcpStream>>>,
    /// Whole frames that are being written. A part of the first may be gone already.
    writing: BytesMut,
    /// Frames that are sent before those in `bulk`.
    urgent: BytesMut,
    /// Frames that carry commands, and the length of each.
    bulk: BytesMut,
    bulk_frames: VecDeque<usize>,
    waker: Option<Waker>,
}

impl Link {
    pub(super) fn new(peer: Option<NodeId>, address: Address) -> Self {
        Self {
            peer,
            found: Cell::new(None),
            address,
            task: RefCell::new(None),
            state: Line::default(),
            is_back: Notify::new(),
            is_tried: Cell::new(false),
            reported: RefCell::new(None),
            failure: RefCell::new(None),
        }
    }

    /// Whether messages can be sent.
    pub(super) fn is_up(&self) -> bool {
        self.state.lock().stream.is_some()
    }

    /// The server at the other end, while the link is up.
    pub(super) fn found(&self) -> Option<NodeId> {
        self.found.get().filter(|_| self.is_up())
    }

    /// Sets the task that keeps the link open until [`Link::close`].
    pub(super) fn is_kept_by(&self, task: AbortHandle) {
        let before = self.task.borrow_mut().replace(task);
        assert!(before.is_none(), "two tasks for one link");
    }

    /// Closes the connection for good, and drops the queue.
    pub(super) fn close(&self) {
        if let Some(task) = self.task.take() {
            task.abort();
        }
        *self.state.lock() = LinkState::default();
    }

    /// The connection to this server is open.
    pub(super) fn opened(&self, to: NodeId, stream: TlsStream<TcpStream>) {
        self.found.set(Some(to));
        *self.reported.borrow_mut() = None;
        *self.failure.borrow_mut() = None;
        self.state.lock().stream = Some(Box::new(stream));
    }

    /// Sends the queue until the connection fails; returns the error.
    pub(super) async fn carry(&self) -> io::Error {
        let error = poll_fn(|context| self.poll(context)).await;
        *self.state.lock() = LinkState::default();
        error
    }

    /// For the thread that speaks while the main thread is busy.
    pub(super) fn line(&self) -> Line {
        self.state.clone()
    }

    /// Queues a message. Returns false if it was dropped.
    pub(super) fn send(&self, envelope: &PeerEnvelope) -> bool {
        let queued = self.state.lock().queue(envelope);
        queued.unwrap_or_else(|length| {
            warn!("dropped a message of {length} bytes to {self}: the limit is {PEER_FRAME_BYTES_MAX}");
            false
        })
    }

    /// Sends as much as possible. The link's own task sends the rest.
    pub(super) fn flush(&self) {
        self.state.lock().flush();
    }

    fn poll(&self, context: &mut Context<'_>) -> Poll<io::Error> {
        let mut state = self.state.lock();
        state.waker = Some(context.waker().clone());
        let stream = state.stream.as_mut().expect("only an open link is polled");
        // The other side sends nothing here. Reading shows when it closes the connection.
        let mut scrap = [0; 64];
        let mut scrap = ReadBuf::new(&mut scrap);
        while let Poll::Ready(read) = Pin::new(&mut **stream).poll_read(context, &mut scrap) {
            match read {
                Ok(()) if scrap.filled().is_empty() => {
                    return Poll::Ready(io::ErrorKind::ConnectionReset.into());
                }
                Ok(()) => scrap.clear(),
                Err(error) => return Poll::Ready(error),
            }
        }
        match state.write(context) {
            Ok(Sent::All | Sent::Blocked) => Poll::Pending,
            Ok(Sent::TurnOver) => {
                context.waker().wake_by_ref();
                Poll::Pending
            }
            Err(error) => Poll::Ready(error),
        }
    }

    /// Why the link is down, if it is.
    pub(super) fn failure(&self) -> Option<String> {
        self.failure.borrow().clone()
    }

    /// Logs why the link is down, if the reason is new, and at most once a second.
    pub(super) fn report_down(&self, error: &str) {
        // The number of the error helps no operator.
        let reason = error.split(" (os error").next().unwrap_or(error);
        *self.failure.borrow_mut() = Some(reason.to_owned());
        let mut reported = self.reported.borrow_mut();
        let is_news =
            reported.as_ref().is_none_or(|(said, at)| said != error && at.elapsed() >= REPORT_EVERY);
        if is_news {
            warn!("cannot connect to {self}: {error}; trying again");
            *reported = Some((error.to_owned(), Instant::now()));
        }
    }
}

impl fmt::Display for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.peer {
            Some(peer) => write!(f, "node {} at {}", peer.get(), self.address),
            None => write!(f, "the server of --join at {}", self.address),
        }
    }
}

/// Whether a message carries commands and may be large. The others are small, and elections depend on them: a
/// heartbeat must not wait for megabytes. The protocol allows messages to overtake each other.
fn is_bulk(message: &PeerMessage) -> bool {
    match message {
        PeerMessage::Raft(message) => matches!(message.body, Body::Append { .. }),
        PeerMessage::Service(message) => {
            matches!(message, ServiceMessage::Forward { .. } | ServiceMessage::SnapshotChunk { .. })
        }
        PeerMessage::Identity(_) => false,
    }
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

impl LinkState {
    fn queued(&self) -> usize {
        self.writing.len() + self.urgent.len() + self.bulk.len()
    }

    /// Returns false if the message was dropped, and its length if that is too much.
    fn queue(&mut self, envelope: &PeerEnvelope) -> Result<bool, usize> {
        if self.stream.is_none() || self.queued() >= QUEUE_BYTES_MAX {
            return Ok(false);
        }
        let is_bulk = is_bulk(&envelope.message);
        let queue = if is_bulk { &mut self.bulk } else { &mut self.urgent };
        let head = queue.len();
        queue.put_u32_le(0);
        wire::encode(envelope, queue);
        let length = queue.len() - head - size_of::<u32>();
        match u32::try_from(length) {
            Ok(prefix) if length <= PEER_FRAME_BYTES_MAX => {
                queue[head..head + size_of::<u32>()].copy_from_slice(&prefix.to_le_bytes());
                if is_bulk {
                    self.bulk_frames.push_back(length + size_of::<u32>());
                }
                Ok(true)
            }
            Ok(_) | Err(_) => {
                queue.truncate(head);
                Err(length)
            }
        }
    }

    /// Sends as much as possible. The link's own task is woken for the rest, and then waits for the socket.
    fn flush(&mut self) {
        let mut context = Context::from_waker(Waker::noop());
        let is_left = !matches!(self.write(&mut context), Ok(Sent::All));
        if is_left && let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    fn write(&mut self, context: &mut Context<'_>) -> io::Result<Sent> {
        let mut budget = WRITE_BYTES_PER_TURN;
        while self.stream.is_some() && self.take_up() {
            let Some(stream) = &mut self.stream else { break };
            match Pin::new(&mut **stream).poll_write(context, &self.writing) {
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
        let Some(stream) = &mut self.stream else { return Ok(Sent::All) };
        // Encrypted bytes may still wait for the socket.
        match Pin::new(&mut **stream).poll_flush(context) {
            Poll::Ready(flushed) => flushed.map(|()| Sent::All),
            Poll::Pending => Ok(Sent::Blocked),
        }
    }

    /// Selects the next frames to write, unless some are being written. Returns false if there are none.
    fn take_up(&mut self) -> bool {
        if !self.writing.is_empty() {
            return true;
        }
        if !self.urgent.is_empty() {
            std::mem::swap(&mut self.writing, &mut self.urgent);
            return true;
        }
        let mut bytes = 0;
        while let Some(frame) = self.bulk_frames.front() {
            if bytes > 0 && bytes + frame > WRITING_BYTES_MAX {
                break;
            }
            bytes += frame;
            self.bulk_frames.pop_front();
        }
        if self.bulk_frames.is_empty() {
            assert!(bytes == self.bulk.len(), "the lengths of the frames do not add up");
            std::mem::swap(&mut self.writing, &mut self.bulk);
        } else {
            self.writing = self.bulk.split_to(bytes);
        }
        bytes > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(urgent: &[u8], bulk: &[&[u8]]) -> LinkState {
        LinkState {
            urgent: urgent.into(),
            bulk: bulk.concat().as_slice().into(),
            bulk_frames: bulk.iter().map(|frame| frame.len()).collect(),
            ..LinkState::default()
        }
    }

    #[test]
    fn urgent_messages_go_first_but_never_split_a_frame() {
        let large = vec![b'l'; WRITING_BYTES_MAX];
        let mut state = state(b"u", &[b"abc", &large, b"d"]);
        let mut sent = Vec::new();
        while state.take_up() {
            sent.push(state.writing.len());
            // An urgent message arrives while frames are being written: it waits for them.
            if sent.len() == 2 {
                state.writing.advance(1);
                state.urgent.put_slice(b"uu");
                assert!(state.take_up());
                assert_eq!(state.writing.len(), 2);
            }
            state.writing.clear();
        }
        assert_eq!(sent, [1, 3, 2, WRITING_BYTES_MAX, 1]);
        assert_eq!(state.queued(), 0);
    }
}
