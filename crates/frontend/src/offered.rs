//! Delays reads that must not see an element which a blocked client gets.
//!
//! For example, `RPUSH` gives its element to a client in `BLPOP`, and no client may see that element in the
//! list afterwards. In Quorate, taking the element is a separate request, which starts when `RPUSH` is
//! answered. So the reads of this server's clients wait for that request.

use std::collections::{BTreeMap, BTreeSet};

use quorate_keyspace::{Call, Keys};
use quorate_replica::replica::{ConnectionId, Request};

use crate::clients::ById;
use crate::messages::Output;
use crate::waiting::Waiting;

/// The delayed requests. After a delayed read, all later commands of the same client wait too.
#[derive(Debug, Default)]
pub(crate) struct Offered {
    requests: Vec<Request>,
    /// The clients that have delayed requests.
    clients: BTreeSet<ConnectionId>,
}

/// The state that decides whether a read must wait.
pub(crate) struct Around<'a> {
    pub(crate) waiting: &'a Waiting,
    pub(crate) clients: &'a ById,
    /// Whether `CLIENT PAUSE` is in effect. During a pause, no blocked client can take an element.
    pub(crate) is_paused: bool,
}

impl Offered {
    pub(crate) fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// Removes the requests that must wait from `out.requests`, starting at the index `from`.
    pub(crate) fn hold(&mut self, from: usize, around: &Around<'_>, out: &mut Output) {
        if self.clients.is_empty() && !around.waiting.has_queues() {
            return;
        }
        let mut writes = BTreeMap::new();
        let mut is_held = |request: &Request, clients: &BTreeSet<ConnectionId>| {
            clients.contains(&request.connection) || around.must_wait(request, &mut writes)
        };
        let Some(first) = out.requests[from..].iter().position(|request| is_held(request, &self.clients))
        else {
            return;
        };
        for request in out.requests.split_off(from + first) {
            if is_held(&request, &self.clients) {
                self.clients.insert(request.connection);
                self.requests.push(request);
            } else {
                out.requests.push(request);
            }
        }
    }

    /// Sends the requests that need not wait any longer.
    pub(crate) fn send(&mut self, around: &Around<'_>, out: &mut Output) {
        if !self.requests.is_empty() {
            self.clients.clear();
            let from = out.requests.len();
            out.requests.append(&mut self.requests);
            self.hold(from, around, out);
        }
    }

    /// Drops the delayed requests of a client that has disconnected.
    pub(crate) fn forget(&mut self, client: ConnectionId) {
        if self.clients.remove(&client) {
            self.requests.retain(|request| request.connection != client);
        }
    }
}

impl Around<'_> {
    /// Whether this request must wait. `writes` caches the tag (the running number on the connection) of each
    /// client's first unanswered write.
    fn must_wait(&self, request: &Request, writes: &mut BTreeMap<ConnectionId, Option<u64>>) -> bool {
        let Some(command) = request.operation.read() else { return false };
        if !self.waiting.has_queues() || self.is_paused || self.waiting.has_client(request.connection) {
            return false;
        }
        // An earlier, unanswered write of the same client may still add an element that a blocked client
        // gets.
        let mut first_write = || {
            let client = self.clients.get(&request.connection);
            client.and_then(|client| client.outbox.first_write())
        };
        let writes = *writes.entry(request.connection).or_insert_with(&mut first_write);
        let is_after_write = writes.is_some_and(|tag| tag < request.tag);
        let is_taking = self.waiting.is_taking();
        (is_taking || is_after_write) && command.calls().iter().any(|call| self.sees(call, is_after_write))
    }

    /// Whether a client may be about to take something that this command reads.
    fn sees(&self, call: &Call, is_after_write: bool) -> bool {
        // Reading a stream does not remove its entries.
        if call.spec.group == "stream" {
            return false;
        }
        let arguments = call.arguments();
        let mut keys = call.spec.keys_in(&arguments);
        let is_taken = |key: &&[u8]| self.waiting.is_taken_from((call.database, key), is_after_write);
        call.spec.keys == Keys::NONE && self.waiting.is_taking() || keys.any(is_taken)
    }
}
