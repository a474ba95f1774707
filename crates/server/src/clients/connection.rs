//! One client connection.

use std::cell::{Cell, Ref, RefCell, RefMut};
use std::net::IpAddr;
use std::sync::Arc;

use quorate_frontend::{Backlog, Clients};
use quorate_replica::command::ReplyError;
use quorate_replica::replica::ConnectionId;
use quorate_sockets::{ClientSocket, Reading};

use super::client::Client;
use crate::users::passwords::HashJob;

/// What the main loop knows about a connection, besides what is in `quorate-frontend`.
pub(crate) struct Connection {
    /// Unique in this process.
    pub(crate) id: ConnectionId,
    /// The address of the client.
    pub(crate) ip: IpAddr,
    pub(crate) socket: ClientSocket,
    client: RefCell<Client>,
    /// The results that the client's next command has waited for.
    pub(crate) known: RefCell<Known>,
    /// What the socket may read.
    reading: Cell<Reading>,
    /// The connection is being closed, and none of its commands runs any more.
    is_killed: Cell<bool>,
    /// Memory of commands that wait, and of subscriptions.
    state_bytes: Cell<usize>,
    /// Memory at the last [`Connection::take_growth`].
    reported_bytes: Cell<usize>,
}

/// The results that the next command of a client has waited for. The command runs again when a result
/// arrives.
#[derive(Debug, Default)]
pub(crate) struct Known {
    /// Passwords with their hashes.
    pub(crate) hashes: Vec<(HashJob, Arc<str>)>,
    /// `Ok` if this server has seen all changes to users that were acknowledged before the command. An error
    /// says why the server cannot know that.
    pub(crate) has_latest_users: Option<Result<(), ReplyError>>,
}

impl Known {
    /// Whether the command has waited for nothing.
    pub(crate) fn is_empty(&self) -> bool {
        self.hashes.is_empty() && self.has_latest_users.is_none()
    }
}

impl Connection {
    pub(crate) fn new(client: Client, socket: ClientSocket, reading: Reading) -> Self {
        Self {
            id: client.id,
            ip: client.address.ip(),
            socket,
            client: RefCell::new(client),
            known: RefCell::default(),
            reading: Cell::new(reading),
            is_killed: Cell::default(),
            state_bytes: Cell::default(),
            reported_bytes: Cell::default(),
        }
    }

    /// The attributes of the client. A running command holds the mutable borrow of these attributes, so it
    /// must not call this function for its own connection.
    pub(crate) fn client(&self) -> Ref<'_, Client> {
        self.client.borrow()
    }

    /// Borrows the attributes of the client for the command that runs now.
    pub(crate) fn client_mut(&self) -> RefMut<'_, Client> {
        self.client.borrow_mut()
    }

    /// Whether the client has asked not to be disconnected for lack of memory. The client whose command runs
    /// now cannot be borrowed, and counts as not protected.
    pub(crate) fn is_protected(&self) -> bool {
        self.client.try_borrow().is_ok_and(|client| client.is_protected)
    }

    /// Tells the socket what it may read, given the backlog of commands. `allowed` returns what the client
    /// may send if it has no backlog.
    pub(crate) fn limit_reading(&self, backlog: Backlog, allowed: impl FnOnce(&mut Client) -> Reading) {
        let reading = match backlog {
            Backlog::None => allowed(&mut self.client_mut()),
            Backlog::Small if self.reading.get() == Reading::Nothing => {
                match allowed(&mut self.client_mut()) {
                    Reading::All => Reading::All,
                    Reading::One | Reading::Nothing => return,
                }
            }
            Backlog::Small | Backlog::Medium => return,
            Backlog::Large => Reading::Nothing,
        };
        if self.reading.replace(reading) != reading || reading == Reading::One {
            self.socket.read(reading);
        }
    }

    /// Closes the connection without sending the answers that are left.
    pub(crate) fn kill(&self) {
        self.is_killed.set(true);
        self.socket.close();
    }

    pub(crate) fn is_killed(&self) -> bool {
        self.is_killed.get()
    }

    /// Memory in bytes: commands that are not finished, unsent answers, subscriptions.
    pub(crate) fn memory_bytes(&self, clients: &Clients) -> usize {
        if self.is_killed() {
            // The task of the connection is about to free all this memory.
            return 0;
        }
        let outbox = clients.get(self.id).map_or(0, |client| client.outbox().memory_bytes());
        self.state_bytes.get() + outbox + self.socket.memory_bytes()
    }

    /// Bytes of memory that this connection has gained since the last call, besides those of its socket.
    pub(crate) fn take_growth(&self, clients: &Clients) -> usize {
        let outbox = clients.get(self.id).map_or(0, |client| client.outbox().memory_bytes_max());
        let bytes = self.state_bytes.get() + outbox;
        bytes.saturating_sub(self.reported_bytes.replace(bytes))
    }

    /// Updates `state_bytes`, the memory that only a command of this client changes.
    pub(crate) fn measure(&self, clients: &Clients) {
        self.state_bytes.set(clients.state_bytes(self.id));
    }
}
