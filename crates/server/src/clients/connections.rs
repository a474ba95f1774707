//! All client connections of this server, and the limit for the memory that they use together.

use std::cell::{Cell, RefCell};
use std::cmp::Reverse;
use std::collections::HashMap;
use std::net::IpAddr;
use std::rc::Rc;
use std::task::{Context, Waker};
use std::time::Instant;

use foldhash::fast::FixedState;
use quorate_basis::log_throttle::LogThrottle;
use quorate_frontend::Clients;
use quorate_replica::replica::ConnectionId;

use crate::clients::client::Client;
use crate::clients::connection::Connection;
use crate::figures::counters::Counters;

/// All client connections, by id.
pub(crate) struct Connections {
    by_id: RefCell<HashMap<ConnectionId, Rc<Connection>, FixedState>>,
    last_id: Cell<u64>,
    encrypted: Cell<usize>,
    /// The task that waits until there are no connections.
    emptied: RefCell<Option<Waker>>,
    /// `--client-memory-max`, in bytes.
    memory_bytes_max: usize,
    /// Bytes by which all connections together can still grow before their memory must be added up again.
    growth_bytes_left: Cell<usize>,
    eviction_log: LogThrottle,
}

impl Connections {
    /// Creates an empty set. All connections together may use `memory_bytes_max` bytes; 0 is no limit.
    pub(crate) fn new(memory_bytes_max: u64) -> Self {
        let limit = usize::try_from(memory_bytes_max).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
        Self {
            by_id: RefCell::default(),
            last_id: Cell::default(),
            encrypted: Cell::default(),
            emptied: RefCell::default(),
            memory_bytes_max: limit,
            growth_bytes_left: Cell::new(limit),
            eviction_log: LogThrottle::default(),
        }
    }

    /// `--client-memory-max`, in bytes.
    pub(crate) fn memory_bytes_max(&self) -> usize {
        self.memory_bytes_max
    }

    /// An id that no connection of this process had before.
    pub(crate) fn next_id(&self) -> ConnectionId {
        self.last_id.set(self.last_id.get() + 1);
        ConnectionId(self.last_id.get())
    }

    pub(crate) fn add(&self, connection: Rc<Connection>) {
        let previous = self.by_id.borrow_mut().insert(connection.id, connection);
        assert!(previous.is_none(), "two connections have the same id");
    }

    /// Counts a TLS client that has connected (`has_come`) or disconnected.
    pub(crate) fn count_encrypted(&self, has_come: bool) {
        let encrypted = self.encrypted.get();
        self.encrypted.set(if has_come { encrypted + 1 } else { encrypted - 1 });
    }

    pub(crate) fn remove(&self, id: ConnectionId) {
        let mut by_id = self.by_id.borrow_mut();
        by_id.remove(&id);
        if by_id.is_empty()
            && let Some(waker) = self.emptied.take()
        {
            waker.wake();
        }
    }

    pub(crate) fn get(&self, id: ConnectionId) -> Option<Rc<Connection>> {
        self.by_id.borrow().get(&id).cloned()
    }

    pub(crate) fn count(&self) -> usize {
        self.by_id.borrow().len()
    }

    /// How many clients use TLS.
    pub(crate) fn encrypted(&self) -> usize {
        self.encrypted.get()
    }

    /// Wakes the tasks of all sockets.
    pub(crate) fn wake_all(&self) {
        for connection in self.by_id.borrow().values() {
            connection.socket.wake();
        }
    }

    /// Whether there are no connections. If there are some, the task is woken when the last one ends.
    pub(crate) fn is_empty(&self, context: &Context<'_>) -> bool {
        let is_empty = self.by_id.borrow().is_empty();
        if !is_empty {
            *self.emptied.borrow_mut() = Some(context.waker().clone());
        }
        is_empty
    }

    /// The line of `CLIENT LIST` about this client.
    pub(crate) fn describe(&self, client: &Client, now: Instant, clients: &Clients) -> String {
        let memory_bytes = self.get(client.id).map_or(0, |connection| connection.memory_bytes(clients));
        client.describe(now, memory_bytes, clients)
    }

    /// One line of `CLIENT LIST` for each client, ordered by id. The calling client is passed as `own`,
    /// because the running command holds its mutable borrow.
    pub(crate) fn describe_all(
        &self,
        own: &Client,
        now: Instant,
        clients: &Clients,
    ) -> Vec<(ConnectionId, String)> {
        let mut lines = vec![(own.id, self.describe(own, now, clients))];
        for (id, connection) in self.by_id.borrow().iter().filter(|(id, _)| **id != own.id) {
            lines.push((*id, connection.client().describe(now, connection.memory_bytes(clients), clients)));
        }
        lines.sort_unstable();
        lines
    }

    /// Collects the results of `select` for all clients. No command of a client may be running.
    pub(crate) fn collect<T>(&self, select: impl Fn(&Client) -> Option<T>) -> Vec<T> {
        self.by_id.borrow().values().filter_map(|connection| select(&connection.client())).collect()
    }

    /// Finds another connection whose client has this id at its proxy. The newest connection wins, because
    /// the proxy may have left an older connection open.
    pub(crate) fn with_proxy_id(&self, own: &Client, proxy_id: u64) -> Option<ConnectionId> {
        let by_id = self.by_id.borrow();
        let others = by_id.iter().filter(|(id, _)| **id != own.id);
        others.filter(|(_, other)| other.client().proxy_id == Some(proxy_id)).map(|(id, _)| *id).max()
    }

    /// Closes the connections that match, and returns their ids. The client `own` must close its connection
    /// itself, because the running command holds its mutable borrow.
    pub(crate) fn kill(&self, own: &Client, matches: impl Fn(&Client) -> bool) -> Vec<ConnectionId> {
        let mut killed = Vec::new();
        if matches(own) {
            killed.push(own.id);
        }
        for (id, connection) in self.by_id.borrow().iter().filter(|(id, _)| **id != own.id) {
            if matches(&connection.client()) {
                connection.kill();
                killed.push(*id);
            }
        }
        killed
    }

    /// Bytes of memory that all connections use.
    pub(crate) fn memory_bytes(&self, clients: &Clients) -> usize {
        self.by_id.borrow().values().map(|connection| connection.memory_bytes(clients)).sum()
    }

    /// Closes the oldest connections to free file descriptors for the other servers and the write-ahead log.
    /// This happens only if the limit of open files was lowered: otherwise, the server reserves enough
    /// descriptors.
    pub(crate) fn make_room(&self, counters: &Counters) {
        /// Connections to close at once.
        const CLOSED: usize = 8;
        let by_id = self.by_id.borrow();
        let with_files = by_id.values().filter(|connection| !connection.socket.is_virtual());
        let mut ids: Vec<ConnectionId> = with_files.map(|connection| connection.id).collect();
        ids.sort_unstable();
        for connection in ids.iter().take(CLOSED).map(|id| &by_id[id]) {
            self.eviction_log.warn(format_args!(
                "closed the connection of client {}: this process has too many open files",
                connection.client().address
            ));
            connection.kill();
            Counters::count(&counters.rejected_connections);
        }
    }

    /// Counts memory that a connection has gained, and enforces the limit.
    ///
    /// Adding up the memory of all connections is slow. So the sum is computed only after the connections
    /// have gained enough to exceed the limit, and at least an eighth of the limit.
    pub(crate) fn note_growth(&self, bytes: usize, clients: &Clients, counters: &Counters) {
        match self.growth_bytes_left.get().checked_sub(bytes) {
            Some(left) => self.growth_bytes_left.set(left),
            None => {
                let left = self.memory_bytes_max.saturating_sub(self.enforce_memory_limit(clients, counters));
                self.growth_bytes_left.set(left.max(self.memory_bytes_max / 8));
            }
        }
    }

    /// Closes connections until the rest are within the limit, and returns the bytes that the rest use.
    /// Begins with the IP address whose connections use most together, so that one address with many small
    /// connections cannot harm other clients.
    fn enforce_memory_limit(&self, clients: &Clients, counters: &Counters) -> usize {
        let by_id = self.by_id.borrow();
        let mut sizes: Vec<_> = by_id.values().map(|it| (it.memory_bytes(clients), it)).collect();
        let mut total_bytes = sizes.iter().map(|(bytes, _)| bytes).sum();
        if total_bytes <= self.memory_bytes_max {
            return total_bytes;
        }
        let mut by_address: HashMap<IpAddr, usize> = HashMap::new();
        for (bytes, connection) in &sizes {
            *by_address.entry(connection.ip).or_default() += bytes;
        }
        sizes.sort_unstable_by_key(|(bytes, it)| Reverse((by_address[&it.ip], *bytes)));
        for (bytes, connection) in sizes {
            if total_bytes <= self.memory_bytes_max {
                break;
            }
            if connection.is_protected() {
                continue;
            }
            self.eviction_log.warn(format_args!(
                "closed the connection of client {}, which used {bytes} bytes: all clients together used {total_bytes} \
                 bytes, more than --client-memory-max {} bytes",
                connection.client().address,
                self.memory_bytes_max
            ));
            connection.kill();
            Counters::count(&counters.evicted_clients);
            total_bytes -= bytes;
        }
        total_bytes
    }
}
