//! The code that runs on a socket thread. Its sockets work like those of the main thread, but their receiver
//! only sends reports to the main loop.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use foldhash::fast::FixedState;
use quorate_frontend::SentCommand;
use tokio::task::spawn_local;
use tokio::time::sleep;

use crate::mailbox::{Batches, Mailbox};
use crate::receiver::{Pace, Receiver};
use crate::requests::{ClientNumber, ClientOrder, ClientReport, Newcomer, Report, SocketRequest};
use crate::socket::Socket;
use crate::sockets::{Counts, Sockets};
use crate::transport::Transport;

/// After this many bytes of commands from one client, the thread stops reading from that client until the
/// main loop has seen the commands. So one client cannot delay the others.
const CLIENT_AHEAD_BYTES: usize = 64 << 10;
/// After commands of this many bytes from all clients together, the thread waits for the main loop. This
/// limits the memory of the reports.
const THREAD_AHEAD_BYTES: usize = 4 << 20;
/// The memory of a socket is reported at once if it has changed by more than `1 / CHANGED_PART`. Smaller
/// changes wait, because measuring visits each unread answer.
const CHANGED_PART: usize = 8;
/// The memory of a socket is measured at least this often, because its share of a value changes when other
/// holders drop the value.
const MEASURE_EVERY: Duration = Duration::from_millis(100);

struct Worker {
    sockets: Rc<Sockets>,
    reports: Mailbox<Report>,
    clients: RefCell<HashMap<ClientNumber, Rc<Forwarder>, FixedState>>,
    /// Bytes of commands since the last pause.
    ahead_bytes: Cell<usize>,
}

/// Reports what one client does.
struct Forwarder {
    worker: Rc<Worker>,
    number: ClientNumber,
    socket: Socket,
    /// Bytes of commands since this client's last pause.
    ahead_bytes: Cell<usize>,
    /// [`Socket::noted_bytes`] and [`Socket::memory_bytes`] at the last measurement.
    measured: Cell<(usize, usize)>,
}

/// Performs the requests of the main loop until that loop has ended.
pub(crate) async fn run(
    started: Instant,
    counts: Arc<Counts>,
    reports: Mailbox<Report>,
    orders: Batches<SocketRequest>,
) {
    let sockets = Sockets::counting_in(started, counts);
    let worker =
        Rc::new(Worker { sockets, reports, clients: RefCell::default(), ahead_bytes: Cell::default() });
    let (sender, measurer) = (Rc::clone(&worker), Rc::clone(&worker));
    spawn_local(async move { sender.reports.run().await });
    spawn_local(async move { measurer.measure_regularly().await });
    let mut batch = Vec::new();
    while orders.take(&mut batch).await {
        worker.follow(&mut batch);
    }
}

impl Worker {
    fn follow(self: &Rc<Self>, batch: &mut Vec<SocketRequest>) {
        let mut orders = batch.drain(..).peekable();
        while let Some(order) = orders.next() {
            match order {
                SocketRequest::Serve(newcomer) => self.serve(*newcomer),
                SocketRequest::For(number, first) => {
                    let Some(client) = self.clients.borrow().get(&number).cloned() else { continue };
                    client.follow(first);
                    // Take all consecutive requests for this client, so that its answers need only one write.
                    let is_same = |next: &SocketRequest| matches!(next, SocketRequest::For(other, _) if *other == number);
                    while let Some(SocketRequest::For(_, next)) = orders.next_if(is_same) {
                        client.follow(next);
                    }
                    client.flush();
                }
                SocketRequest::GoOn => self.sockets.turns.go_on(),
                SocketRequest::Confirm(taken) => drop(taken),
                SocketRequest::Leave => {
                    self.sockets.leave();
                    self.clients.borrow().values().for_each(|client| client.socket.wake());
                }
            }
        }
    }

    fn serve(self: &Rc<Self>, Newcomer { number, stream, reading, is_open }: Newcomer) {
        let client = Rc::new(Forwarder {
            worker: Rc::clone(self),
            number,
            socket: Socket::new(Rc::clone(&self.sockets), Transport::Own(stream), reading),
            ahead_bytes: Cell::default(),
            measured: Cell::default(),
        });
        self.clients.borrow_mut().insert(number, Rc::clone(&client));
        spawn_local(async move {
            client.serve().await;
            drop((client, is_open));
        });
    }

    async fn measure_regularly(&self) {
        loop {
            sleep(MEASURE_EVERY).await;
            let clients = self.clients.borrow();
            clients
                .values()
                .filter(|client| client.socket.noted_bytes() > 0)
                .for_each(|client| client.measure());
        }
    }
}

impl Forwarder {
    async fn serve(&self) {
        let mut serving = pin!(self.socket.serve(self));
        let why = poll_fn(|context| {
            let polled = serving.as_mut().poll(context);
            self.measure_if_changed();
            self.worker.reports.send_if_many();
            polled
        })
        .await;
        self.worker.clients.borrow_mut().remove(&self.number);
        self.report(ClientReport::Closed(why));
        self.socket.linger().await;
    }

    fn report(&self, report: ClientReport) {
        self.worker.reports.push(Report::Of(self.number, report));
    }

    fn follow(&self, order: ClientOrder) {
        match order {
            ClientOrder::Give(part) => self.socket.give(part),
            ClientOrder::Read(reading) => self.socket.read(reading),
            ClientOrder::GoOn => self.socket.go_on(),
            ClientOrder::End => self.socket.end(),
            ClientOrder::Close => self.socket.close(),
        }
    }

    fn flush(&self) {
        if let Some(pace) = self.socket.flush() {
            self.reads(pace);
        }
        self.measure_if_changed();
    }

    fn measure_if_changed(&self) {
        let (before, _) = self.measured.get();
        if self.socket.noted_bytes().abs_diff(before) > before / CHANGED_PART {
            self.measure();
        }
    }

    fn measure(&self) {
        let bytes = self.socket.memory_bytes();
        if self.measured.replace((self.socket.noted_bytes(), bytes)).1 != bytes {
            self.report(ClientReport::Holds(bytes));
        }
    }
}

/// Whether the count has reached this limit. If so, the count is reset.
fn is_reached(count: &Cell<usize>, limit: usize) -> bool {
    count.get() >= limit && count.take() > 0
}

impl Receiver for Forwarder {
    fn command(&self, command: SentCommand) {
        let bytes = size_of::<Report>() + command.bytes();
        self.ahead_bytes.update(|sum| sum + bytes);
        self.worker.ahead_bytes.update(|sum| sum + bytes);
        self.report(ClientReport::Command(command));
    }

    fn turn_ends(&self) {
        self.report(ClientReport::TurnEnds);
        if is_reached(&self.ahead_bytes, CLIENT_AHEAD_BYTES) {
            self.socket.pause();
            self.report(ClientReport::Pauses);
        }
        if is_reached(&self.worker.ahead_bytes, THREAD_AHEAD_BYTES) {
            self.worker.sockets.turns.pause();
            self.worker.reports.push(Report::Pauses);
        }
    }

    fn ended(&self) {
        self.report(ClientReport::Ended);
    }

    fn reads(&self, pace: Pace) {
        self.report(ClientReport::Reads(pace));
    }

    fn grows(&self) {
        // Only reset the thread's sum, because each socket reports its own memory (`ClientReport::Holds`).
        self.worker.sockets.take_growth();
    }
}
