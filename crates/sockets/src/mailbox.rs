//! What the main loop and a socket thread tell each other, and how it travels. Waking a thread costs as much as the system call for a
//! command, so one batch carries what has happened to many clients.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::task::{Poll, Waker};

use quorate_connections::{Part, SentCommand};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;

use crate::receiver::{Closed, Pace};
use crate::socket::Reading;
use crate::stream::ClientStream;

/// A batch with this many items leaves at the next opportunity, so that both threads work at the same time.
const BATCH_ITEMS: usize = 256;

/// A client of one thread. No number is used twice, so what comes late for one client cannot reach another.
pub(crate) type ClientNumber = u64;

/// To a socket thread.
pub(crate) enum Order {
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

/// Batches in the order in which they were sent. The channel has no limit: each sender pauses after a number of bytes.
pub(crate) type Batches<T> = UnboundedReceiver<Vec<T>>;

/// Collects items for another thread.
pub(crate) struct Mailbox<T> {
    items: RefCell<Vec<T>>,
    to: UnboundedSender<Vec<T>>,
    /// The task of [`Mailbox::run`].
    waker: Cell<Option<Waker>>,
}

impl<T> Mailbox<T> {
    pub(crate) fn new() -> (Self, Batches<T>) {
        let (to, batches) = unbounded_channel();
        (Self { items: RefCell::default(), to, waker: Cell::default() }, batches)
    }

    /// The item leaves when all tasks that are ready now have had their turn, or earlier.
    pub(crate) fn push(&self, item: T) {
        self.items.borrow_mut().push(item);
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    /// Sends the items at once.
    pub(crate) fn send(&self) {
        let mut items = self.items.borrow_mut();
        if !items.is_empty() {
            let next = Vec::with_capacity(items.len().min(2 * BATCH_ITEMS));
            // If the receiver is gone, the server ends.
            let _ = self.to.send(std::mem::replace(&mut items, next));
        }
    }

    /// Must not come within the turn of a client: the other thread would see half of it.
    pub(crate) fn send_if_many(&self) {
        if self.items.borrow().len() >= BATCH_ITEMS {
            self.send();
        }
    }

    /// Sends what is pushed. Never ends, and needs a task of its own.
    pub(crate) async fn run(&self) {
        poll_fn(|context| {
            self.send();
            self.waker.set(Some(context.waker().clone()));
            Poll::<()>::Pending
        })
        .await;
    }
}
