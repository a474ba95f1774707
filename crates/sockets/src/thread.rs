//! A socket thread and its sockets, as the main loop sees them. A client never changes its thread.

use std::cell::{Cell, RefCell};
use std::collections::{HashMap, VecDeque};
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::{Arc, Weak, mpsc};
use std::task::{Context, Poll, ready};

use foldhash::fast::FixedState;
use quorate_frontend::Part;
use tokio::net::TcpStream;
use tokio::runtime::{Builder, Handle, LocalOptions};
use tokio::sync::oneshot;
use tokio::task::spawn_local;

use crate::mailbox::{Batches, Mailbox};
use crate::receiver::{Closed, Receiver};
use crate::requests::{ClientNumber, ClientOrder, ClientReport, Newcomer, Report, SocketRequest};
use crate::socket::Reading;
use crate::sockets::{Counts, Sockets};
use crate::stream::{ClientStream, is_gone};
use crate::worker;

/// Limits the backlog of a socket thread. After this many bytes of answers and messages, the main loop asks
/// the thread to confirm that it has processed them. The loop waits while two confirmations are missing.
const UNTAKEN_BYTES: usize = 8 << 20;

/// The main loop's handle of a socket thread.
pub(crate) struct SocketThread {
    pub(crate) runtime: Handle,
    pub(crate) counts: Arc<Counts>,
    pub(crate) orders: Mailbox<SocketRequest>,
    clients: RefCell<HashMap<ClientNumber, Rc<Served>, FixedState>>,
    last_number: Cell<ClientNumber>,
    /// Bytes of answers and messages since the last [`SocketRequest::Confirm`]. `unconfirmed` has the
    /// confirmations that are pending.
    given_bytes: Cell<usize>,
    unconfirmed: RefCell<VecDeque<oneshot::Receiver<()>>>,
}

/// A socket that a socket thread serves.
pub(crate) struct FarSocket {
    thread: Rc<SocketThread>,
    number: ClientNumber,
    /// A weak reference, which does not keep the socket open.
    stream: Weak<TcpStream>,
    /// The memory of the socket, as the thread last reported it.
    pub(crate) memory_bytes: Cell<usize>,
    is_open: Cell<Option<oneshot::Receiver<()>>>,
}

/// The destination of the reports about one client.
struct Served {
    socket: Rc<FarSocket>,
    receiver: Rc<dyn Receiver>,
    closed: Cell<Option<oneshot::Sender<Closed>>>,
}

impl SocketThread {
    /// Starts a socket thread. Must be called on the main thread, with the `sockets` of the main loop.
    pub(crate) fn start(sockets: &Rc<Sockets>) -> io::Result<Rc<Self>> {
        let ((orders, ordered), (reports, reported)) = (Mailbox::new(), Mailbox::new());
        let (started, counts) = (sockets.started, Arc::<Counts>::default());
        let ((tell, told), own_counts) = (mpsc::channel(), Arc::clone(&counts));
        std::thread::Builder::new().name("sockets".to_owned()).spawn(move || {
            let runtime = Builder::new_current_thread().enable_all().build_local(LocalOptions::default());
            let Ok(runtime) = runtime.map_err(|error| tell.send(Err(error))) else { return };
            let _ = tell.send(Ok(runtime.handle().clone()));
            // The worker runs in a task, so that it is polled in the same queue as the sockets.
            let _ = runtime.block_on(runtime.spawn_local(worker::run(started, own_counts, reports, ordered)));
        })?;
        let thread = Rc::new(Self {
            runtime: told.recv().map_err(io::Error::other)??,
            counts,
            orders,
            clients: RefCell::default(),
            last_number: Cell::default(),
            given_bytes: Cell::default(),
            unconfirmed: RefCell::default(),
        });
        let sender = Rc::clone(&thread);
        spawn_local(async move { sender.orders.run().await });
        spawn_local(Rc::clone(&thread).listen(Rc::clone(sockets), reported));
        Ok(thread)
    }

    pub(crate) fn clients(&self) -> usize {
        self.clients.borrow().len()
    }

    /// Hands a client's stream to this thread. The stream must belong to the runtime of this thread.
    /// [`FarSocket::serve`] must follow before the next `await`.
    pub(crate) fn open(self: &Rc<Self>, stream: ClientStream, reading: Reading) -> FarSocket {
        self.last_number.update(|last| last + 1);
        let (number, weak, (is_open, was_closed)) =
            (self.last_number.get(), stream.weak(), oneshot::channel());
        self.orders.push(SocketRequest::Serve(Box::new(Newcomer { number, stream, reading, is_open })));
        let (thread, is_open) = (Rc::clone(self), Cell::new(Some(was_closed)));
        FarSocket { thread, number, stream: weak, memory_bytes: Cell::default(), is_open }
    }

    pub(crate) fn may_be_behind(&self) -> bool {
        self.unconfirmed.borrow().len() > 1
    }

    /// `Pending` while the thread is far behind with its requests. This wait cannot deadlock, because the
    /// thread takes requests without waiting for the main loop.
    pub(crate) fn poll_caught_up(&self, context: &mut Context<'_>) -> Poll<()> {
        while self.may_be_behind() {
            let unconfirmed = &mut *self.unconfirmed.borrow_mut();
            let _ = ready!(Pin::new(&mut unconfirmed[0]).poll(context));
            unconfirmed.pop_front();
        }
        Poll::Ready(())
    }

    async fn listen(self: Rc<Self>, sockets: Rc<Sockets>, reports: Batches<Report>) {
        let mut batch = Vec::new();
        while reports.take(&mut batch).await {
            let mut reports = batch.drain(..).peekable();
            while let Some(report) = reports.next() {
                let Report::Of(number, first) = report else {
                    self.orders.push(SocketRequest::GoOn);
                    continue;
                };
                // Wait if a loop iteration is overdue, as the task of a socket on the main thread does.
                poll_fn(
                    |context| if sockets.turns.must_wait(context) { Poll::Pending } else { Poll::Ready(()) },
                )
                .await;
                let client = self.clients.borrow().get(&number).cloned();
                let client = client.expect("nothing follows the end of a client");
                client.hear(first, &sockets);
                let is_same = |next: &Report| matches!(next, Report::Of(other, _) if *other == number);
                while let Some(Report::Of(_, next)) = reports.next_if(is_same) {
                    client.hear(next, &sockets);
                }
            }
        }
    }
}

impl Served {
    fn hear(&self, report: ClientReport, sockets: &Sockets) {
        let Self { socket, receiver, closed } = self;
        match report {
            ClientReport::Command(command) => receiver.command(command),
            ClientReport::TurnEnds => receiver.turn_ends(),
            ClientReport::Pauses => socket.order(ClientOrder::GoOn),
            ClientReport::Ended => receiver.ended(),
            ClientReport::Reads(pace) => receiver.reads(pace),
            ClientReport::Holds(bytes) => {
                let growth = bytes.saturating_sub(socket.memory_bytes.replace(bytes));
                sockets.growth_bytes.update(|sum| sum + growth);
                receiver.grows();
            }
            ClientReport::Closed(why) => {
                socket.thread.clients.borrow_mut().remove(&socket.number);
                socket.memory_bytes.set(0);
                // The receiver of the channel is gone only if the server is stopping.
                let _ = closed.take().map(|closed| closed.send(why));
            }
        }
    }
}

impl FarSocket {
    pub(crate) fn order(&self, order: ClientOrder) {
        self.thread.orders.push(SocketRequest::For(self.number, order));
    }

    pub(crate) fn give(&self, part: Part) {
        let SocketThread { orders, given_bytes, unconfirmed, .. } = &*self.thread;
        given_bytes.update(|sum| sum + part.cost());
        self.order(ClientOrder::Give(part));
        if given_bytes.get() >= UNTAKEN_BYTES {
            given_bytes.set(0);
            let (taken, was_taken) = oneshot::channel();
            orders.push(SocketRequest::Confirm(taken));
            unconfirmed.borrow_mut().push_back(was_taken);
        }
    }

    /// Marks the end of this client's output for now, so that a full batch may be sent.
    pub(crate) fn flush(&self) {
        self.thread.orders.send_if_many();
    }

    /// Whether the client has closed the connection. Asks the kernel, because the report of the thread could
    /// come too late.
    pub(crate) fn is_gone(&self) -> bool {
        self.stream.upgrade().is_none_or(|stream| is_gone(&stream))
    }

    pub(crate) async fn serve(self: &Rc<Self>, receiver: Rc<dyn Receiver>) -> Closed {
        let (closed, why) = oneshot::channel();
        let served = Served { socket: Rc::clone(self), receiver, closed: Cell::new(Some(closed)) };
        self.thread.clients.borrow_mut().insert(self.number, Rc::new(served));
        why.await.unwrap_or(Closed::Regularly)
    }

    /// Waits until the thread has closed the socket.
    pub(crate) async fn linger(&self) {
        if let Some(is_open) = self.is_open.take() {
            let _ = is_open.await;
        }
    }
}
