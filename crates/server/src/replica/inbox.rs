//! The queue of events for the replica, and backpressure: when the main loop is behind, the connections from
//! other servers are not read, and the commands of clients wait.

use std::cell::RefCell;
use std::task::{Context, Waker};

use quorate_replica::{Event, Request};

/// The most requests that may wait for the next loop iteration. At this limit, no command of a client runs.
const REQUESTS_WAITING_MAX: usize = 16_384;
/// The most bytes of waiting requests. A loop iteration must finish long before an election timeout.
const REQUEST_BYTES_WAITING_MAX: usize = 4 << 20;
/// The most bytes of messages from other servers that may wait for the next loop iteration. At this limit,
/// the connections from other servers are not read.
const PEER_BYTES_WAITING_MAX: usize = 4 << 20;

/// Events for the replica, and the tasks that wait until it can take more.
#[derive(Default)]
pub(crate) struct Inbox {
    state: RefCell<InboxState>,
}

#[derive(Default)]
struct InboxState {
    events: Vec<Event>,
    requests: usize,
    request_bytes: usize,
    peer_bytes: usize,
    /// The replica takes no more requests for now.
    is_full: bool,
    /// The server is shutting down.
    is_closed: bool,
    /// Why the server cannot continue.
    failure: Option<String>,
    /// The task of the main loop.
    waker: Option<Waker>,
    /// Connections of other servers that wait until messages are taken again.
    waiting_peers: Vec<Waker>,
}

impl Inbox {
    pub(crate) fn takes_requests(&self) -> bool {
        let state = self.state.borrow();
        let has_room =
            state.requests < REQUESTS_WAITING_MAX && state.request_bytes < REQUEST_BYTES_WAITING_MAX;
        has_room && !state.is_full
    }

    pub(crate) fn takes_peers(&self) -> bool {
        self.state.borrow().peer_bytes < PEER_BYTES_WAITING_MAX
    }

    /// Wakes this task when [`Inbox::takes_peers`] may be true again.
    pub(crate) fn wait_as_peer(&self, context: &Context<'_>) {
        self.state.borrow_mut().waiting_peers.push(context.waker().clone());
    }

    /// Adds requests whose arguments have `bytes` bytes.
    pub(crate) fn requests(&self, requests: impl ExactSizeIterator<Item = Request>, bytes: usize) {
        let state = &mut *self.state.borrow_mut();
        state.requests += requests.len();
        state.request_bytes += bytes;
        state.events.extend(requests.map(Event::Request));
        if let Some(waker) = state.waker.take() {
            waker.wake();
        }
    }

    /// Adds a message of `bytes` bytes from another server.
    pub(crate) fn peer(&self, event: Event, bytes: usize) {
        self.state.borrow_mut().peer_bytes += bytes;
        self.event(event);
    }

    /// Adds any other event.
    pub(crate) fn event(&self, event: Event) {
        let mut state = self.state.borrow_mut();
        state.events.push(event);
        if let Some(waker) = state.waker.take() {
            waker.wake();
        }
    }

    /// Begins a loop iteration. Until [`Inbox::take`], new events do not wake the main loop, because an
    /// additional iteration would spread the writes over more and smaller entries.
    pub(crate) fn begin_turn(&self) {
        self.state.borrow_mut().waker = None;
    }

    /// Swaps the events with `empty`. If there are none, the task is woken when the next one arrives.
    pub(crate) fn take(&self, empty: &mut Vec<Event>, context: &Context<'_>) {
        assert!(empty.is_empty(), "events of the last loop iteration were not handled");
        let mut state = self.state.borrow_mut();
        std::mem::swap(&mut state.events, empty);
        if empty.is_empty() {
            state.waker = Some(context.waker().clone());
        }
    }

    /// Ends a loop iteration, and wakes the tasks that waited for it. `has_room`: the replica takes requests.
    pub(crate) fn turned(&self, has_room: bool) {
        let mut state = self.state.borrow_mut();
        state.is_full = !has_room;
        state.requests = 0;
        state.request_bytes = 0;
        state.peer_bytes = 0;
        state.waiting_peers.drain(..).for_each(Waker::wake);
    }

    /// Ends the main loop, because the server cannot continue; the text says why.
    pub(crate) fn fail(&self, reason: String) {
        let mut state = self.state.borrow_mut();
        state.failure = Some(reason);
        if let Some(waker) = state.waker.take() {
            waker.wake();
        }
    }

    /// Takes the reason given to [`Inbox::fail`].
    pub(crate) fn failure(&self) -> Option<String> {
        self.state.borrow_mut().failure.take()
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.state.borrow().failure.is_some()
    }

    /// Notes that the server is shutting down. Connections finish the commands that have begun to arrive, and
    /// read no further commands.
    pub(crate) fn close(&self) {
        self.state.borrow_mut().is_closed = true;
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.state.borrow().is_closed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_count_until_the_turn_that_handles_them_has_ended() {
        let inbox = Inbox::default();
        let context = Context::from_waker(Waker::noop());
        let mut events = Vec::new();
        inbox.peer(Event::Tick, PEER_BYTES_WAITING_MAX);
        inbox.take(&mut events, &context);
        assert!(events.len() == 1 && !inbox.takes_peers());
        inbox.turned(true);
        assert!(inbox.takes_peers());
    }
}
