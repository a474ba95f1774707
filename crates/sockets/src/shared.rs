//! A shared connection of a proxy, and the virtual connections in it. `quorate-multiplex` explains both.
//!
//! A shared connection stays on the main thread, because it needs few system calls. Its task only moves bytes
//! between the socket and the [`Multiplexer`]. Each virtual connection has a task like any other client.

use std::cell::{Cell, OnceCell, RefCell};
use std::future::poll_fn;
use std::io;
use std::rc::Rc;
use std::task::{Context, Poll, Waker, ready};

use bytes::{BufMut, BytesMut};
use quorate_multiplex::{Multiplexer, Side, Violation, VirtualId};

use crate::sockets::Sockets;
use crate::stream::ClientStream;

/// The most bytes of one read.
const READ_BYTES: usize = 64 << 10;
/// The most bytes that are read in one poll, before the clients get their commands.
const READ_BYTES_PER_TURN: usize = 256 << 10;
/// The most bytes that [`SharedSocket::catch_up`] reads between two polls of the task. This is more than
/// Linux holds for one socket by default.
const CATCH_UP_BYTES_MAX: usize = 8 << 20;

/// The socket of a shared connection.
pub struct SharedSocket {
    all: Rc<Sockets>,
    stream: ClientStream,
    multiplexer: RefCell<Multiplexer>,
    /// Whether [`Sockets::turned`] will write the output.
    is_listed: Cell<bool>,
    caught_up_bytes: Cell<usize>,
    violation: Cell<Option<Violation>>,
    task: OnceCell<Waker>,
}

impl SharedSocket {
    /// Wraps a stream whose first byte has announced a shared connection.
    pub fn new(all: Rc<Sockets>, stream: ClientStream) -> Rc<Self> {
        Rc::new(Self {
            all,
            stream,
            multiplexer: RefCell::new(Multiplexer::new(Side::Server)),
            is_listed: Cell::default(),
            caught_up_bytes: Cell::default(),
            violation: Cell::default(),
            task: OnceCell::new(),
        })
    }

    /// Reads and writes until the connection has ended, and passes each new virtual connection to `accept`.
    ///
    /// # Errors
    /// If the other end has broken the protocol.
    pub async fn serve(self: Rc<Self>, mut accept: impl FnMut(VirtualStream)) -> Result<(), Violation> {
        let task = poll_fn(|context| Poll::Ready(context.waker().clone())).await;
        self.multiplexer.borrow_mut().wake_for_output(self.task.get_or_init(|| task).clone());
        poll_fn(|context| self.poll(context, &mut accept)).await;
        if self.violation.get() == Some(Violation::Greeting) {
            // The proxy of a later version then uses separate connections. If this fails, it is gone already.
            let _ = self.stream.try_write(b"-ERR unknown version of shared connections\r\n", &[]);
        }
        // The clients keep the socket until their last commands have ended, but the proxy must not wait for
        // that.
        let _ = rustix::net::shutdown(self.stream.socket(), rustix::net::Shutdown::Both);
        self.violation.get().map_or(Ok(()), Err)
    }

    fn poll(self: &Rc<Self>, context: &mut Context<'_>, accept: &mut impl FnMut(VirtualStream)) -> Poll<()> {
        if self.all.turns.must_wait(context) {
            return Poll::Pending;
        }
        self.caught_up_bytes.set(0);
        let mut bytes = 0;
        loop {
            while let Some(id) = self.accepted() {
                accept(VirtualStream { shared: Rc::clone(self), id, is_refused: false });
            }
            while !self.write() && self.stream.poll_write_ready(context).is_ready() {}
            let multiplexer = self.multiplexer.borrow();
            if multiplexer.is_lost() {
                return Poll::Ready(());
            }
            if multiplexer.is_backed_up() {
                return Poll::Pending;
            }
            drop(multiplexer);
            if bytes >= READ_BYTES_PER_TURN {
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            match ready!(self.stream.poll_read_ready(context)) {
                Ok(()) => bytes += self.read(|input| self.stream.try_read_buf(input)),
                Err(_) => self.lose(),
            }
        }
    }

    fn accepted(&self) -> Option<VirtualId> {
        self.multiplexer.borrow_mut().accept()
    }

    /// Reads once with this function, and returns the number of bytes.
    fn read(&self, read: impl FnOnce(&mut BytesMut) -> io::Result<usize>) -> usize {
        let mut input = self.all.buffers.frames(READ_BYTES);
        match read(&mut input) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Ok(0) | Err(_) => self.lose(),
            Ok(_) => {
                let received = self.multiplexer.borrow_mut().receive(&input);
                if let Err(violation) = received {
                    self.violation.set(Some(violation));
                    self.lose();
                }
            }
        }
        input.len()
    }

    /// Takes everything that the kernel has received, even if the runtime has not heard of it yet.
    fn catch_up(&self) {
        while !self.multiplexer.borrow().is_lost() && self.caught_up_bytes.get() < CATCH_UP_BYTES_MAX {
            let bytes = self.read(|input| self.stream.read_now(input));
            if bytes == 0 {
                return;
            }
            self.caught_up_bytes.update(|sum| sum + bytes);
            // The task accepts the virtual connections that were opened in these bytes.
            self.wake();
        }
    }

    /// Writes as much output as the socket takes. Returns whether nothing is left.
    fn write(&self) -> bool {
        let mut multiplexer = self.multiplexer.borrow_mut();
        let result = loop {
            match multiplexer.output() {
                _ if multiplexer.is_lost() => return true,
                [] => break self.stream.try_flush(),
                output => match self.stream.try_write(output, &[]) {
                    Ok(0) => break Err(io::ErrorKind::WriteZero.into()),
                    Ok(bytes) => multiplexer.sent(bytes),
                    Err(error) => break Err(error),
                },
            }
        };
        drop(multiplexer);
        match result {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return false,
            Err(_) => self.lose(),
        }
        true
    }

    /// Writes the output at the end of a loop iteration. The task writes what is left.
    pub(crate) fn flush(&self) {
        self.is_listed.set(false);
        self.write();
    }

    fn lose(&self) {
        self.multiplexer.borrow_mut().lose();
        self.wake();
    }

    fn wake(&self) {
        self.task.get().into_iter().for_each(Waker::wake_by_ref);
    }
}

/// A virtual connection. Dropping this value closes it.
pub struct VirtualStream {
    shared: Rc<SharedSocket>,
    id: VirtualId,
    is_refused: bool,
}

impl VirtualStream {
    /// Closes the virtual connection, and tells the proxy to use another shared connection from now on.
    pub fn refuse(mut self) {
        self.is_refused = true;
    }

    /// Reads the name of the user with which the proxy has opened this virtual connection. `None` if it has
    /// named none. The name is empty if the connection ends before all of it has arrived.
    pub async fn named_user(&self) -> Option<Vec<u8>> {
        let length = Some(self.shared.multiplexer.borrow().name_bytes(self.id)).filter(|bytes| *bytes > 0)?;
        let mut name = Vec::with_capacity(length).limit(length);
        poll_fn(|context| {
            self.wakes(context.waker());
            while name.has_remaining_mut() {
                match self.try_read_buf(&mut name) {
                    Ok(0) => return Poll::Ready(Some(Vec::new())),
                    Ok(_) => {}
                    Err(_) => return Poll::Pending,
                }
            }
            Poll::Ready(Some(std::mem::take(name.get_mut())))
        })
        .await
    }

    /// Writes as much of the two pieces as the flow control allows. The bytes leave together with those of
    /// other clients.
    pub fn try_write(&self, first: &[u8], second: &[u8]) -> io::Result<usize> {
        let shared = &self.shared;
        if !shared.is_listed.replace(true) {
            shared.all.unflushed.borrow_mut().push(Rc::clone(shared));
        }
        if shared.multiplexer.borrow().is_output_full() {
            shared.write();
        }
        match shared.multiplexer.borrow_mut().write(self.id, first, second) {
            Ok(0) => Err(io::ErrorKind::WouldBlock.into()),
            Ok(bytes) => Ok(bytes),
            Err(_) => Err(io::ErrorKind::BrokenPipe.into()),
        }
    }

    /// Makes each change of the virtual connection wake this task.
    pub(crate) fn wakes(&self, task: &Waker) {
        self.shared.multiplexer.borrow_mut().wake_for(self.id, task);
    }

    pub(crate) fn poll_write_ready(&self) -> Poll<()> {
        if self.shared.multiplexer.borrow().is_writable(self.id) { Poll::Ready(()) } else { Poll::Pending }
    }

    pub(crate) fn poll_read_ready(&self) -> Poll<()> {
        if self.shared.multiplexer.borrow().is_readable(self.id) { Poll::Ready(()) } else { Poll::Pending }
    }

    /// Reads into a buffer. Returns 0 at the end of the connection.
    pub(crate) fn try_read_buf(&self, buffer: &mut impl BufMut) -> io::Result<usize> {
        match self.shared.multiplexer.borrow_mut().read(self.id, buffer) {
            Ok(0) => Err(io::ErrorKind::WouldBlock.into()),
            Ok(bytes) => Ok(bytes),
            Err(_) => Ok(0),
        }
    }

    pub(crate) fn unread_bytes(&self) -> usize {
        self.shared.multiplexer.borrow().unread_bytes(self.id)
    }

    /// Whether unread bytes have arrived, also if they are still in the kernel.
    pub(crate) fn has_unread(&self) -> bool {
        self.shared.catch_up();
        self.unread_bytes() > 0
    }

    /// Whether the client has left, also if that news is still in the kernel.
    pub(crate) fn is_gone(&self) -> bool {
        self.shared.catch_up();
        self.shared.multiplexer.borrow().has_left(self.id)
    }

    /// Closes the sending side, and discards what arrives until the proxy closes its side. By then, the proxy
    /// has all answers.
    pub(crate) async fn linger(&self) {
        self.shared.multiplexer.borrow_mut().end(self.id);
        poll_fn(|_| {
            loop {
                match self.shared.multiplexer.borrow_mut().take(self.id, &mut BytesMut::new()) {
                    Ok(0) => return Poll::Pending,
                    Ok(_) => {}
                    Err(_) => return Poll::Ready(()),
                }
            }
        })
        .await;
    }
}

impl Drop for VirtualStream {
    fn drop(&mut self) {
        let mut multiplexer = self.shared.multiplexer.borrow_mut();
        if self.is_refused { multiplexer.refuse(self.id) } else { multiplexer.close(self.id) }
    }
}
