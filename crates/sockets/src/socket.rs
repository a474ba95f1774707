//! The socket of one client, on the thread that reads from it and writes to it.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io;
use std::rc::Rc;
use std::task::Waker;
use std::time::Duration;

use quorate_frontend::{MESSAGES_UNREAD_BYTES_MAX, Page, Part};
use tokio::time::timeout;

use crate::reader::Reader;
use crate::receiver::{Closed, Pace, Receiver};
use crate::sockets::Sockets;
use crate::transport::Transport;

/// The most bytes written in one poll. A client that reads fast must not delay other clients or the main
/// loop.
const WRITE_BYTES_PER_TURN: usize = 512 << 10;
/// How long a client may take to read a protocol error before its connection is closed. Closing a socket
/// with unread input resets the connection, and the client could then lose the error.
const LINGER: Duration = Duration::from_secs(1);
/// How long a client may take to read its last answers when the server shuts down.
const SHUTDOWN_LINGER: Duration = Duration::from_millis(100);

/// What may be read from a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reading {
    /// Nothing.
    Nothing,
    /// The next command. It must be small, because the client has not logged in.
    One,
    /// Everything.
    All,
}

/// The socket of one client, with its unsent output.
pub(crate) struct Socket {
    pub(crate) all: Rc<Sockets>,
    pub(crate) stream: Transport,
    page: RefCell<Page>,
    pub(crate) reading: Cell<Reading>,
    /// Nothing is read until [`Socket::go_on`], whatever `reading` says.
    pub(crate) is_paused: Cell<bool>,
    pub(crate) state: Cell<State>,
    pub(crate) taking: Cell<Taking>,
    /// The pace that was last reported to the receiver.
    pace: Cell<Pace>,
    /// Memory of the unfinished command, and of bytes that were not read yet.
    pub(crate) input_bytes: Cell<usize>,
    /// Memory at the last [`Socket::note_growth`].
    noted_bytes: Cell<usize>,
    /// The client has broken the protocol.
    pub(crate) is_out_of_step: Cell<bool>,
    waker: RefCell<Option<Waker>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    Open,
    /// Nothing more is read, but answers are still written.
    Ended,
    /// Nothing more is read, and the connection ends when everything was written.
    Ending,
    /// The connection ends at once.
    Closed(Closed),
}

/// Whether the client reads its answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Taking {
    Lately,
    /// Many answers are unread, and the client has read nothing since the reader's timer started.
    NotYet,
    /// The client has read nothing during a whole period of that timer (`NOT_READING_AFTER`).
    Nothing,
}

/// Why writing stopped.
pub(crate) enum Written {
    /// Everything was written.
    All,
    /// The socket takes no more for now.
    Blocked,
    /// There is more to write, but other tasks come first.
    TurnOver,
    /// The client has closed the connection.
    Gone,
}

impl Socket {
    pub(crate) fn new(all: Rc<Sockets>, stream: Transport, reading: Reading) -> Self {
        Self {
            all,
            stream,
            page: RefCell::default(),
            reading: Cell::new(reading),
            is_paused: Cell::default(),
            state: Cell::new(State::Open),
            taking: Cell::new(Taking::Lately),
            pace: Cell::new(Pace::Fast),
            input_bytes: Cell::default(),
            noted_bytes: Cell::default(),
            is_out_of_step: Cell::default(),
            waker: RefCell::default(),
        }
    }

    /// Appends to the client's output. [`Socket::flush`] must follow.
    pub(crate) fn give(&self, part: Part) {
        let mut page = self.page.borrow_mut();
        if matches!(part, Part::Message(_)) && page.unsent_bytes() > MESSAGES_UNREAD_BYTES_MAX {
            // Close the connection, because nothing else limits the memory of unread messages.
            self.state.set(State::Closed(Closed::LeavesMessages(page.unsent_bytes())));
            return;
        }
        self.all.buffers.lend(page.buffer());
        page.put(part);
    }

    /// Sends as much as possible. The task of this socket does the rest. Returns how the client reads, if
    /// that has changed.
    #[must_use]
    pub(crate) fn flush(&self) -> Option<Pace> {
        let is_done = matches!(self.write(), Written::All) && self.state.get() == State::Open;
        self.note_growth();
        if !is_done {
            self.wake();
        }
        self.new_pace()
    }

    /// Sets how many commands may be read from the client.
    pub(crate) fn read(&self, reading: Reading) {
        if self.reading.replace(reading) != Reading::All {
            self.wake();
        }
    }

    pub(crate) fn pause(&self) {
        self.is_paused.set(true);
    }

    pub(crate) fn go_on(&self) {
        self.is_paused.set(false);
        self.wake();
    }

    /// Ends the connection after all output is written.
    pub(crate) fn end(&self) {
        if matches!(self.state.get(), State::Open | State::Ended) {
            self.state.set(State::Ending);
            self.wake();
        }
    }

    /// The connection ends at once.
    pub(crate) fn close(&self) {
        self.state.set(State::Closed(Closed::Regularly));
        self.wake();
    }

    /// Memory of the unfinished command and of unread answers, in bytes. The size of a shared value is
    /// divided among its holders.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.input_bytes.get() + self.page.borrow().memory_bytes()
    }

    /// The memory after the last poll or flush, with shared values counted in full. Faster than
    /// [`Socket::memory_bytes`].
    pub(crate) fn noted_bytes(&self) -> usize {
        self.noted_bytes.get()
    }

    pub(crate) fn note_growth(&self) {
        let bytes = self.input_bytes.get() + self.page.borrow().memory_bytes_max();
        let growth = bytes.saturating_sub(self.noted_bytes.replace(bytes));
        self.all.growth_bytes.set(self.all.growth_bytes.get() + growth);
    }

    /// Wakes the task of this socket.
    pub(crate) fn wake(&self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    pub(crate) fn wakes_by(&self, task: &Waker) {
        let mut waker = self.waker.borrow_mut();
        if !waker.as_ref().is_some_and(|waker| waker.will_wake(task)) {
            *waker = Some(task.clone());
        }
    }

    pub(crate) fn write(&self) -> Written {
        let mut page = self.page.borrow_mut();
        let written = self.write_page(&mut page);
        self.all.buffers.give_back(page.buffer());
        written
    }

    /// How the client reads, if that has changed.
    pub(crate) fn new_pace(&self) -> Option<Pace> {
        let pace = match (self.page.borrow().is_long(), self.taking.get()) {
            (false, _) => Pace::Fast,
            (true, Taking::Nothing) => Pace::Never,
            (true, Taking::Lately | Taking::NotYet) => Pace::Slow,
        };
        (self.pace.replace(pace) != pace).then_some(pace)
    }

    fn write_page(&self, page: &mut Page) -> Written {
        let mut budget = WRITE_BYTES_PER_TURN;
        loop {
            let (first, second) = page.pieces();
            if first.is_empty() && second.is_empty() {
                return match self.stream.try_flush() {
                    Ok(()) => Written::All,
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => Written::Blocked,
                    Err(_) => Written::Gone,
                };
            }
            match self.stream.try_write(first, second) {
                Ok(0) => return Written::Gone,
                Ok(bytes) => {
                    page.written(bytes);
                    self.all.counts.sent.add(bytes);
                    self.taking.set(Taking::Lately);
                    budget = budget.saturating_sub(bytes);
                    if budget == 0 {
                        return Written::TurnOver;
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Written::Blocked,
                Err(_) => return Written::Gone,
            }
        }
    }

    /// Whether many answers are unread, and the client is reading some.
    pub(crate) fn is_slow(&self) -> bool {
        self.pace.get() == Pace::Slow
    }

    pub(crate) fn is_all_sent(&self) -> bool {
        self.page.borrow().is_empty() && self.stream.is_flushed()
    }

    /// Reads and writes until the connection has ended.
    pub(crate) async fn serve(&self, receiver: &impl Receiver) -> Closed {
        let mut reader = Reader::new(self, receiver);
        self.stream.begin().await;
        poll_fn(|context| reader.poll(context)).await;
        drop(reader);
        *self.page.borrow_mut() = Page::default();
        self.input_bytes.set(0);
        self.stream.say_goodbye();
        if let State::Closed(why) = self.state.get() {
            return why;
        }
        if self.all.is_leaving.get() {
            // Linger before reporting the end, because the process exits as soon as all connections have
            // ended.
            let _ = timeout(SHUTDOWN_LINGER, self.stream.linger()).await;
        }
        Closed::Regularly
    }

    /// After a protocol error, gives the client time to read the error. Must follow [`Socket::serve`].
    pub(crate) async fn linger(&self) {
        if self.is_out_of_step.get() && !matches!(self.state.get(), State::Closed(_)) {
            // The result does not matter: the connection ends.
            let _ = timeout(LINGER, self.stream.linger()).await;
        }
    }
}
