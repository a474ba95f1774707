//! A *link* is the state of the outgoing connection to one other server, across reconnects: the send queue,
//! the server that has answered, and the reason if the connection is down.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::time::{Duration, Instant};

use quorate_basis::address::Address;
use quorate_raft::NodeId;
use quorate_replica::wire::{PEER_FRAME_BYTES_MAX, PeerEnvelope};
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tokio_rustls::client::TlsStream;
use tracing::warn;

use super::send_queue::SendQueue;

/// The shortest time between two lines of log output about one link that is down.
const REPORT_EVERY: Duration = Duration::from_secs(1);

/// The link to one server at one address.
pub(crate) struct Link {
    /// The server that should answer; `None` for any, as with `--join`.
    pub(super) peer: Option<NodeId>,
    /// The server that answered.
    found: Cell<Option<NodeId>>,
    pub(super) address: Address,
    /// The task that keeps the connection open, and sends the queued messages.
    task: RefCell<Option<AbortHandle>>,
    pub(super) line: SendQueue,
    /// Signals that the other server has connected here, so it is worth trying again at once.
    pub(super) is_back: Notify,
    /// An attempt to connect has ended, with or without success.
    pub(super) is_tried: Cell<bool>,
    /// The last reason that was logged for a link that is down, and when.
    reported: RefCell<Option<(String, Instant)>>,
    /// The reason of the last failure, while the link is down.
    failure: RefCell<Option<String>>,
}

impl Link {
    pub(super) fn new(peer: Option<NodeId>, address: Address) -> Self {
        Self {
            peer,
            found: Cell::new(None),
            address,
            task: RefCell::new(None),
            line: SendQueue::default(),
            is_back: Notify::new(),
            is_tried: Cell::new(false),
            reported: RefCell::new(None),
            failure: RefCell::new(None),
        }
    }

    /// Whether messages can be sent.
    pub(super) fn is_up(&self) -> bool {
        self.line.is_open()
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
        self.line.close();
    }

    /// Marks the link as up, with this connection to the server `to`.
    pub(super) fn opened(&self, to: NodeId, stream: TlsStream<TcpStream>) {
        self.found.set(Some(to));
        *self.reported.borrow_mut() = None;
        *self.failure.borrow_mut() = None;
        self.line.open(stream);
    }

    /// Queues a message. Returns false if it was dropped.
    pub(super) fn send(&self, envelope: &PeerEnvelope) -> bool {
        self.line.queue(envelope).unwrap_or_else(|length| {
            warn!("dropped a message of {length} bytes to {self}: the limit is {PEER_FRAME_BYTES_MAX}");
            false
        })
    }

    /// Why the link is down, if it is.
    pub(super) fn failure(&self) -> Option<String> {
        self.failure.borrow().clone()
    }

    /// Logs why the link is down, if the reason is new, and at most once a second.
    pub(super) fn report_down(&self, error: &str) {
        // The number of the OS error does not help an operator.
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
