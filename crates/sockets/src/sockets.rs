//! What all sockets of clients share.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Instant;

use crate::buffers::Buffers;
use crate::socket::{Reading, Socket};
use crate::stream::ClientStream;
use crate::turns::Turns;

/// See the module.
#[derive(Debug)]
pub struct Sockets {
    pub(crate) buffers: Buffers,
    pub(crate) turns: Turns,
    /// When the server started.
    pub(crate) started: Instant,
    /// See [`Sockets::leave`].
    pub(crate) is_leaving: Cell<bool>,
    /// See [`Sockets::take_growth`].
    pub(crate) growth_bytes: Cell<usize>,
    pub(crate) received_bytes: Cell<u64>,
    pub(crate) sent_bytes: Cell<u64>,
}

impl Sockets {
    /// No sockets yet.
    pub fn new(started: Instant) -> Rc<Self> {
        Rc::new(Self {
            buffers: Buffers::default(),
            turns: Turns::default(),
            started,
            is_leaving: Cell::default(),
            growth_bytes: Cell::default(),
            received_bytes: Cell::default(),
            sent_bytes: Cell::default(),
        })
    }

    /// A client has come. [`Socket::serve`] must follow.
    pub fn open(self: &Rc<Self>, stream: ClientStream, reading: Reading) -> Rc<Socket> {
        Rc::new(Socket::new(Rc::clone(self), stream, reading))
    }

    /// Whether commands must wait for the next turn of the main loop.
    pub fn must_wait(&self) -> bool {
        self.turns.is_overdue()
    }

    /// A command has perhaps taken long.
    pub fn look_at_clock(&self) {
        self.turns.look();
    }

    /// The main loop has ended a turn.
    pub fn turned(&self, now: Instant) {
        self.turns.ended(now);
    }

    /// The server is shutting down: commands that have begun to arrive are still read, and no others. [`Socket::wake`] must follow for each.
    pub fn leave(&self) {
        self.is_leaving.set(true);
    }

    /// Bytes of memory that sockets have gained since the last call.
    pub fn take_growth(&self) -> usize {
        self.growth_bytes.take()
    }

    /// Bytes from clients, and to them, since the last [`Sockets::reset_counts`].
    pub fn counts(&self) -> (u64, u64) {
        (self.received_bytes.get(), self.sent_bytes.get())
    }

    /// Counts from zero again.
    pub fn reset_counts(&self) {
        self.received_bytes.set(0);
        self.sent_bytes.set(0);
    }
}
