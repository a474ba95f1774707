//! What another thread sends for a replica that works on one write for long.

use quorate_raft::{Envelope, Keepalive, Node, NodeId, Position};
use quorate_storage::{Boot, ClusterId, Incarnation};

use crate::event::Outbox;
use crate::replica::Replica;
use crate::wire::{PeerEnvelope, PeerMessage};

/// See [`Keepalive`].
#[derive(Clone, Debug)]
pub struct KeepaliveMessages {
    /// From which all messages follow. While this is the same, the others are, too.
    pub of: Keepalive,
    cluster: Option<ClusterId>,
    from: NodeId,
    incarnation: Incarnation,
    boot: Boot,
}

impl KeepaliveMessages {
    /// The messages while this log entry is being applied.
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
    /// What another thread may send while this replica works.
    pub fn signs(&self) -> KeepaliveMessages {
        let Outbox { cluster, id: from, incarnation, boot, .. } = self.outbox;
        let of = self.raft().map(Node::keepalive).unwrap_or_default();
        KeepaliveMessages { of, cluster, from, incarnation, boot }
    }
}
