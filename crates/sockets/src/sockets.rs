//! The state that the sockets of one thread share. On the main thread, it also holds the socket threads.

use std::cell::{Cell, OnceCell, RefCell};
use std::future::poll_fn;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Context;
use std::time::{Duration, Instant};

use tokio::time::timeout;

use crate::buffers::Buffers;
use crate::client_socket::{ClientSocket, Whereabouts};
use crate::poll_budget::PollBudget;
use crate::requests::SocketRequest;
use crate::shared::SharedSocket;
use crate::socket::{Reading, Socket};
use crate::stream::ClientStream;
use crate::thread::SocketThread;
use crate::transport::Transport;

/// A further socket thread gets clients only when all earlier threads have this number of clients, because a
/// thread with few clients sends small batches.
const THREAD_CLIENTS: usize = 64;
/// The longest time that one loop iteration waits for threads that are behind. The heartbeats of the main
/// loop must leave in time.
const BEHIND_WAIT_MAX: Duration = Duration::from_millis(20);

/// The buffers, counters and poll budget that the sockets of one thread share.
pub struct Sockets {
    pub(crate) buffers: Buffers,
    pub(crate) turns: PollBudget,
    /// When the server started.
    pub(crate) started: Instant,
    /// The server is shutting down, see [`Sockets::leave`].
    pub(crate) is_leaving: Cell<bool>,
    /// Bytes of memory gained since the last [`Sockets::take_growth`].
    pub(crate) growth_bytes: Cell<usize>,
    pub(crate) counts: Arc<Counts>,
    /// The received and sent bytes of all threads at the last [`Sockets::reset_counts`].
    uncounted: Cell<(u64, u64)>,
    threads: OnceCell<Vec<Rc<SocketThread>>>,
    /// The shared connections that have received output in this loop iteration.
    pub(crate) unflushed: RefCell<Vec<Rc<SharedSocket>>>,
}

/// The bytes that one thread has received from and sent to its clients. The struct has a cache line of its
/// own.
#[derive(Default)]
#[repr(align(64))]
pub(crate) struct Counts {
    pub(crate) received: Count,
    pub(crate) sent: Count,
}

/// A counter to which only one thread adds, so adding needs no locked instruction.
#[derive(Default)]
pub(crate) struct Count(AtomicU64);

impl Count {
    pub(crate) fn add(&self, bytes: usize) {
        self.0.store(self.get() + bytes as u64, Ordering::Relaxed);
    }

    fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

impl Sockets {
    /// Creates the shared state, without sockets and without socket threads.
    pub fn new(started: Instant) -> Rc<Self> {
        Self::counting_in(started, Arc::default())
    }

    pub(crate) fn counting_in(started: Instant, counts: Arc<Counts>) -> Rc<Self> {
        Rc::new(Self {
            buffers: Buffers::default(),
            turns: PollBudget::default(),
            started,
            is_leaving: Cell::default(),
            growth_bytes: Cell::default(),
            counts,
            uncounted: Cell::default(),
            threads: OnceCell::new(),
            unflushed: RefCell::default(),
        })
    }

    /// Starts socket threads. They end with the runtime of the caller.
    ///
    /// # Panics
    /// If this function was called before.
    pub fn start_threads(self: &Rc<Self>, count: usize) -> io::Result<()> {
        let threads = (0..count).map(|_| SocketThread::start(self)).collect::<io::Result<_>>()?;
        assert!(self.threads.set(threads).is_ok(), "socket threads are started once");
        Ok(())
    }

    fn threads(&self) -> &[Rc<SocketThread>] {
        self.threads.get().map_or(&[], Vec::as_slice)
    }

    /// Chooses a socket thread for a client, if there is any.
    pub fn assign(&self, stream: ClientStream) -> io::Result<ClientStream> {
        let threads = self.threads().iter().enumerate();
        // Among equally loaded threads, this takes the first.
        match threads.min_by_key(|(_, thread)| thread.clients().max(THREAD_CLIENTS - 1)) {
            Some((number, thread)) => stream.move_to(number, &thread.runtime),
            None => Ok(stream),
        }
    }

    /// Opens the socket of a new client. [`ClientSocket::serve`] must follow before the next `await`.
    pub fn open(self: &Rc<Self>, transport: Transport, reading: Reading) -> ClientSocket {
        ClientSocket(match transport {
            Transport::Own(stream @ ClientStream { thread: Some(number), .. }) => {
                Whereabouts::Far(Rc::new(self.threads()[number].open(stream, reading)))
            }
            Transport::Own(_) | Transport::Virtual(_) => {
                Whereabouts::Here(Rc::new(Socket::new(Rc::clone(self), transport, reading)))
            }
        })
    }

    /// Whether commands must wait for the next loop iteration.
    pub fn must_wait(&self) -> bool {
        self.turns.is_overdue()
    }

    /// Whether the main loop may sleep. If so, it is woken as soon as commands must wait for it.
    pub fn may_sleep(&self, context: &Context<'_>) -> bool {
        self.turns.may_sleep(context)
    }

    /// Checks whether the main loop is overdue. Call this after a command that may have taken long.
    pub fn look_at_clock(&self) {
        self.turns.look();
    }

    /// A loop iteration has ended, so sockets may continue.
    pub fn turned(&self, now: Instant) {
        self.turns.ended(now);
        // Send now, because the next loop iteration may follow at once, and take long.
        self.threads().iter().for_each(|thread| thread.orders.send());
        self.unflushed.borrow_mut().drain(..).for_each(|shared| shared.flush());
    }

    /// Slows down the main loop while a socket thread has a large backlog of answers and messages. Nothing
    /// else limits their memory.
    pub async fn wait_for_threads(&self) {
        for thread in self.threads().iter().filter(|thread| thread.may_be_behind()) {
            let most = BEHIND_WAIT_MAX / self.threads().len() as u32;
            let _ = timeout(most, poll_fn(|context| thread.poll_caught_up(context))).await;
        }
    }

    /// The server is shutting down: commands that have begun to arrive are still read, and no others.
    /// [`ClientSocket::wake`] must follow for each socket.
    pub fn leave(&self) {
        self.is_leaving.set(true);
        self.threads().iter().for_each(|thread| thread.orders.push(SocketRequest::Leave));
    }

    /// Whether [`Sockets::leave`] was called.
    pub fn is_leaving(&self) -> bool {
        self.is_leaving.get()
    }

    /// Bytes of memory that sockets have gained since the last call.
    pub fn take_growth(&self) -> usize {
        self.growth_bytes.take()
    }

    /// Bytes from clients, and to them, since the last [`Sockets::reset_counts`].
    pub fn counts(&self) -> (u64, u64) {
        let ((received, sent), before) = (self.sums(), self.uncounted.get());
        (received - before.0, sent - before.1)
    }

    /// Resets the counts of received and sent bytes.
    pub fn reset_counts(&self) {
        self.uncounted.set(self.sums());
    }

    fn sums(&self) -> (u64, u64) {
        let all = self.threads().iter().map(|thread| &thread.counts).chain([&self.counts]);
        all.fold((0, 0), |(received, sent), it| (received + it.received.get(), sent + it.sent.get()))
    }
}
