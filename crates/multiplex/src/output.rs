//! The bytes that wait for the socket of a shared connection, and the virtual connections that wait for room
//! among those bytes.

use std::collections::BTreeMap;
use std::task::Waker;

use crate::frame::{FrameKind, Header, VirtualId};

/// A place in the queue of the virtual connections that wait for room. Lower tickets come first.
pub(crate) type Ticket = u64;

#[derive(Debug)]
pub(crate) struct Output {
    bytes: Vec<u8>,
    /// No data is added beyond this size. Other frames are always added.
    data_bytes_max: usize,
    /// A writer keeps its place until it has written something, so that a large value cannot starve the
    /// others.
    waiting: BTreeMap<Ticket, VirtualId>,
    last_ticket: Ticket,
    /// The number of frames in `bytes`, if they all carry data, and none is partly sent.
    pub(crate) data_frames: Option<usize>,
    /// The task that writes to the socket. It is woken when the output stops being empty.
    pub(crate) sender: Option<Waker>,
}

impl Output {
    pub(crate) fn new(data_bytes_max: usize) -> Self {
        Self {
            bytes: Vec::new(),
            data_bytes_max,
            waiting: BTreeMap::new(),
            last_ticket: 0,
            data_frames: Some(0),
            sender: None,
        }
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// How many bytes of data may be added.
    pub(crate) fn room(&self) -> usize {
        self.data_bytes_max.saturating_sub(self.bytes.len())
    }

    /// Whether the frames without data have filled the output a second time.
    pub(crate) fn is_overfull(&self) -> bool {
        self.bytes.len() > 2 * self.data_bytes_max
    }

    pub(crate) fn put(&mut self, bytes: &[u8]) {
        if self.bytes.is_empty() {
            self.sender.iter().for_each(Waker::wake_by_ref);
        }
        self.bytes.extend_from_slice(bytes);
    }

    pub(crate) fn put_header(&mut self, kind: FrameKind, amount: usize, id: VirtualId) {
        self.data_frames = self.data_frames.filter(|_| kind == FrameKind::Data).map(|count| count + 1);
        self.put(&Header { kind, amount, id }.encode());
    }

    /// Removes the first `count` bytes.
    pub(crate) fn sent(&mut self, count: usize) {
        self.bytes.drain(..count);
        self.data_frames = self.bytes.is_empty().then_some(0);
        if self.bytes.is_empty() {
            self.bytes.shrink_to(2 * self.data_bytes_max);
        }
    }

    pub(crate) fn wait(&mut self, id: VirtualId) -> Ticket {
        self.last_ticket += 1;
        self.waiting.insert(self.last_ticket, id);
        self.last_ticket
    }

    pub(crate) fn stop_waiting(&mut self, ticket: Option<Ticket>) {
        if let Some(ticket) = ticket {
            self.waiting.remove(&ticket);
        }
    }

    /// The writers that wait for room, the longest waiting first.
    pub(crate) fn waiting(&self) -> impl Iterator<Item = VirtualId> {
        self.waiting.values().copied()
    }
}
