//! The keepalives that a second thread sends while the replica applies a long write.

use quorate_raft::{Envelope, Keepalive, Node, NodeId, Position};
use quorate_storage::{Boot, ClusterId, Incarnation};

use crate::event::Outbox;
use crate::replica::Replica;
use crate::wire::{PeerEnvelope, PeerMessage};

/// For how many milliseconds a server sends keepalives during one write. That is five times the budget of a
/// command, because a slow processor needs three times the budget, and may be shared.
pub const KEEPALIVES_MS_MAX: u64 = 3_000;

/// Raft's [`Keepalive`], with the sender's identity that turns it into messages to other servers.
#[derive(Clone, Debug)]
pub struct KeepaliveMessages {
    /// The node's relation to its peers, which determines all messages. The other fields do not change while
    /// this value stays equal.
    pub of: Keepalive,
    cluster: Option<ClusterId>,
    from: NodeId,
    incarnation: Incarnation,
    boot: Boot,
}

impl KeepaliveMessages {
    /// The keepalives to send while the log entry at `running` is being applied.
    pub fn while_applying(&self, running: Position) -> Vec<PeerEnvelope> {
        let Self { cluster, from, incarnation, boot, .. } = *self;
        let envelope = |Envelope { to, message }| PeerEnvelope {
            cluster,
            from,
            to,
            incarnation,
            boot,
            message: PeerMessage::Raft(message),
        };
        self.of.while_applying(running).into_iter().map(envelope).collect()
    }
}

impl Replica {
    /// The keepalives that a second thread may send while this replica is busy.
    pub fn signs(&self) -> KeepaliveMessages {
        let Outbox { cluster, id: from, incarnation, boot, .. } = self.outbox;
        let of = self.raft().map(Node::keepalive).unwrap_or_default();
        KeepaliveMessages { of, cluster, from, incarnation, boot }
    }
}
