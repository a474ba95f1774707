//! Opens and closes virtual connections.

use super::{Multiplexer, Remote, Virtual};
use crate::frame::{FrameKind, VirtualId};

impl Multiplexer {
    pub(super) fn next_id(&self) -> Option<VirtualId> {
        self.last_id.0.checked_add(1).map(VirtualId)
    }

    pub(super) fn add(&mut self, id: VirtualId, name_bytes: u8) {
        self.last_id = id;
        self.open.insert(id, Virtual::new(self.window_bytes, name_bytes));
    }

    /// Whether a proxy can open another virtual connection. If not, it needs another shared connection.
    pub fn can_open(&self) -> bool {
        !self.is_lost && !self.is_refused && self.next_id().is_some()
    }

    /// Opens a virtual connection, if [`Self::can_open`] allows it.
    pub fn open(&mut self) -> Option<VirtualId> {
        self.open_named(0)
    }

    /// Like [`Self::open`], for a client whose certificate names a user. The caller must write that name
    /// first, and `name_bytes` is its length.
    pub fn open_named(&mut self, name_bytes: u8) -> Option<VirtualId> {
        let id = self.next_id().filter(|_| self.can_open())?;
        self.add(id, name_bytes);
        self.output.put_header(FrameKind::Open, name_bytes.into(), id);
        Some(id)
    }

    /// The length of the user's name with which the data of this virtual connection begins; 0 if it has none.
    pub fn name_bytes(&self, id: VirtualId) -> usize {
        self.open[&id].name_bytes.into()
    }

    /// The next virtual connection that the proxy has opened. The caller must close or refuse it in the end.
    pub fn accept(&mut self) -> Option<VirtualId> {
        self.unaccepted.pop_front()
    }

    /// Whether no virtual connection is open.
    pub fn is_unused(&self) -> bool {
        self.open.is_empty()
    }

    /// Tells the server that the client has left, ahead of the commands that still wait for credit.
    pub fn leave(&mut self, id: VirtualId) {
        sabotage!(leave());
        self.say(id, FrameKind::Leaving, Remote::Leaving);
    }

    /// Tells the other end that no more data follows.
    pub fn end(&mut self, id: VirtualId) {
        self.say(id, FrameKind::End, Remote::Ended);
    }

    /// Forgets a virtual connection. The other end can still read the data that was written.
    pub fn close(&mut self, id: VirtualId) {
        self.say(id, FrameKind::Close, Remote::Closed);
        self.forget(id);
    }

    /// Forgets a virtual connection that was just accepted, and tells the proxy to open no more.
    pub fn refuse(&mut self, id: VirtualId) {
        self.say(id, FrameKind::Refuse, Remote::Refused);
        self.forget(id);
    }

    fn say(&mut self, id: VirtualId, kind: FrameKind, own: Remote) {
        let open = self.open.get_mut(&id).expect("the caller has not closed it");
        if open.own < own && open.remote < Remote::Closed && !self.is_lost {
            self.output.put_header(kind, 0, id);
        }
        open.own = open.own.max(own);
    }

    fn forget(&mut self, id: VirtualId) {
        self.output.stop_waiting(self.open.remove(&id).and_then(|open| open.ticket));
    }
}
