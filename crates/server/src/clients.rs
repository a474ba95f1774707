//! The clients of this server: their identities, their sockets, and the limits that they share. `dispatch`
//! runs their commands.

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

/// The limit for the memory of push messages, such as those of Pub/Sub, is at least this high, however low
/// `--client-memory-max` is.
const MESSAGE_BYTES_MIN: usize = 16 << 20;
/// The buffer for answers is reused only up to this size.
const ANSWER_BYTES_KEPT_MAX: usize = 64 << 10;

/// All client connections, and what they share.
pub(crate) struct ClientSide {
    pub(crate) connections: Connections,
    /// Reads from the connections, and writes to them.
    pub(crate) sockets: Rc<Sockets>,
    pub(crate) places: Rc<Places>,
    pub(crate) session_shares: SessionShares,
    /// Limits the rate of warnings about clients that misbehave.
    pub(crate) log: LogThrottle,
    /// The state of all connections, as `quorate-frontend` keeps it.
    states: RefCell<Clients>,
    /// The effects that `states` has produced, and that the server must still perform.
    pub(crate) output: RefCell<Output>,
    /// The clients that were answered in this loop iteration. It is a field, so that its memory is reused.
    pub(crate) answered: RefCell<Vec<ConnectionId>>,
    /// The answer to the current command. It is a field, so that its memory is reused.
    answer: RefCell<BytesMut>,
}

impl ClientSide {
    /// All connections together may use `memory_bytes_max` bytes; 0 is no limit.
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

    /// Tells `states` what the running command has done. The effects are performed together with the answer,
    /// because the command holds the mutable borrow of its `Client` until then.
    pub(crate) fn note(&self, input: Input<'_>) {
        self.states().step(input, &mut self.output.borrow_mut());
    }
}
