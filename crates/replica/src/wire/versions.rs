//! The versions of the protocol between servers.

use quorate_raft::{Body, Message};

use super::{PeerMessage, ServiceMessage};

/// The newest version that this code supports. Two servers use the highest version that both support.
pub const PROTOCOL_VERSION: u16 = 10;
/// The oldest version that this code supports.
pub const PROTOCOL_VERSION_MIN: u16 = 5;

const _: () = assert!(PROTOCOL_VERSION_MIN <= PROTOCOL_VERSION);

/// The first version with the replicated time in heartbeat replies, and with messages between the frontends
/// of servers. There was no version 6.
pub(crate) const VERSION_WITH_CLIENTS: u16 = 7;
/// The first version with questions about quarantined writes.
pub const VERSION_WITH_HELD_WRITES: u16 = 8;
/// The first version in which a server reports that a large message is on its way.
pub(crate) const VERSION_WITH_TRANSIT: u16 = 9;
/// The first version in which a request for a read index carries the follower's term.
pub const VERSION_WITH_READ_TERMS: u16 = 10;

/// Leaves out what a server with this protocol version does not understand.
pub(crate) fn fit(message: &mut PeerMessage, version: impl FnOnce() -> Option<u16>) {
    if let PeerMessage::Raft(Message { body: Body::HeartbeatReply { clock, .. }, .. }) = message {
        if version().is_none_or(|version| version < VERSION_WITH_CLIENTS) {
            clock.replicated = 0;
        }
    } else if let PeerMessage::Service(ServiceMessage::ReadIndex { term, .. }) = message
        && version().is_none_or(|version| version < VERSION_WITH_READ_TERMS)
    {
        *term = None;
    }
}
