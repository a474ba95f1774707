//! The clients of this server: who they are, their sockets, and the limits that they share. `dispatch` serves them.

pub(crate) mod client;
pub(crate) mod connection;
pub(crate) mod connections;
pub(crate) mod places;
pub(crate) mod session_shares;

use std::cell::{RefCell, RefMut};
use std::rc::Rc;
use std::time::Instant;

use bytes::BytesMut;
use connections::Connections;
use places::Places;
use quorate_basis::log_throttle::LogThrottle;
use quorate_frontend::{Clients, ConnectionId, Input, Output};
use quorate_sockets::Sockets;
use session_shares::SessionShares;

/// Messages to clients may always need this much, however low `--client-memory-max` is.
const MESSAGE_BYTES_MIN: usize = 16 << 20;
/// The largest buffer for answers that is kept.
const ANSWER_BYTES_KEPT_MAX: usize = 64 << 10;

/// All client connections, and what they share.
pub(crate) struct ClientSide {
    pub(crate) connections: Connections,
    /// Reads from them, and writes to them.
    pub(crate) sockets: Rc<Sockets>,
    pub(crate) places: Rc<Places>,
    pub(crate) session_shares: SessionShares,
    /// Warnings about connections to the port for clients that are not what they should be.
    pub(crate) log: LogThrottle,
    /// What their commands and answers do, …
    states: RefCell<Clients>,
    /// … and what follows from it.
    pub(crate) output: RefCell<Output>,
    /// The clients that were answered in this turn, …
    pub(crate) answered: RefCell<Vec<ConnectionId>>,
    /// … and the answer to the current command. Fields, so that their memory is reused.
    answer: RefCell<BytesMut>,
}

impl ClientSide {
    /// See [`Connections::new`].
    pub(crate) fn new(memory_bytes_max: u64, started: Instant) -> Self {
        let connections = Connections::new(memory_bytes_max);
        let mut states = Clients::default();
        states.limit_messages((connections.memory_bytes_max() / 8).max(MESSAGE_BYTES_MIN));
        Self {
            connections,
            sockets: Sockets::new(started),
            places: Rc::default(),
            session_shares: SessionShares::default(),
            log: LogThrottle::default(),
            states: RefCell::new(states),
            output: RefCell::default(),
            answered: RefCell::default(),
            answer: RefCell::default(),
        }
    }

    /// An empty buffer for the answer to one command.
    pub(crate) fn answer_buffer(&self) -> RefMut<'_, BytesMut> {
        let mut answer = self.answer.borrow_mut();
        if answer.capacity() > ANSWER_BYTES_KEPT_MAX {
            *answer = BytesMut::new();
        }
        answer.clear();
        answer
    }

    /// The state of all clients.
    pub(crate) fn states(&self) -> RefMut<'_, Clients> {
        self.states.borrow_mut()
    }

    /// Says what the running command has done. What follows from it happens with the answer, because until then nothing else may look
    /// at its client.
    pub(crate) fn note(&self, input: Input<'_>) {
        self.states().step(input, &mut self.output.borrow_mut());
    }
}
