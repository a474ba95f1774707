//! The inputs of a node: everything that the caller can tell it.

use std::sync::Arc;

use bytes::Bytes;

use crate::effects::Load;
use crate::membership::Membership;
use crate::message::Message;
use crate::types::{Entry, Index, NodeId, Position, ReadToken, Term, WriteId};

/// A follower that asks for a read index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reader {
    /// The follower. The caller has verified that it has sent the request.
    pub id: NodeId,
    /// The follower's term at some time after the read began.
    pub term: Term,
    /// The first bytes of the follower's member info, as in [`crate::Config::own_info`].
    pub info: Bytes,
}

/// Everything that can happen to a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// The caller's timer has ticked.
    Tick,
    /// The caller was too busy to deliver one or more ticks. No timeout advances, but a leader sends its
    /// heartbeats now, because the timeouts of its followers have kept running.
    TicksMissed,
    /// A message has arrived. The caller has verified its sender.
    Message {
        /// The sender.
        from: NodeId,
        /// The message.
        message: Message,
    },
    /// This write and all earlier ones are synced.
    Persisted {
        /// The number of the write.
        write: WriteId,
    },
    /// Append the payload to the log, if this node is the leader.
    Propose {
        /// Data for the state machine, at most [`crate::Limits::entry_bytes_max`].
        payload: Bytes,
    },
    /// The state machine can take more committed entries; see [`crate::Effects::more_to_apply`].
    ApplyMore,
    /// The state machine has worked for so long that the next tick is late. The state machine takes entries
    /// only after [`Input::ApplyMore`], and the followers of this node hear that the node is alive.
    ApplyLater,
    /// The next entries take long to apply, so the followers should apply them at the same time. A leader
    /// tells them its commit index. The state machine takes entries only after [`Input::ApplyMore`].
    AnnounceCommit,
    /// Confirm a read index, if this node is the leader.
    Read {
        /// Identifies the read in its outcome.
        token: ReadToken,
    },
    /// Confirm a read index for a follower, if this node is the leader. If the two are a majority, that
    /// normally needs no round of heartbeats.
    ReadFor {
        /// Identifies the read in its outcome.
        token: ReadToken,
        /// The follower that has asked.
        reader: Reader,
    },
    /// The caller has a durable snapshot of its state machine, so entries can be removed. The input is
    /// ignored if the snapshot is older than [`crate::Node::snapshot`].
    Compact {
        /// The position that the state machine had applied when the snapshot was taken. The leader offers
        /// this snapshot to followers that need removed entries, so it must remain readable until the next
        /// `Compact` or `Install`.
        snapshot: Position,
        /// Remove the entries up to here, at most up to `snapshot.index`. If some entries remain, a follower
        /// that is behind need not download the whole snapshot. The log on disk may be shortened
        /// only after all writes that were issued before this step, because those writes may still replace
        /// entries on disk.
        through: Index,
    },
    /// Remove entries from memory that are committed and on this node's disk. If the node needs one of them
    /// again, it asks for the entry with a [`Load`].
    Forget {
        /// Remove the entries up to here, at most up to [`crate::Node::commit`] and
        /// [`crate::Node::durable`].
        through: Index,
    },
    /// The answer to a [`Load`]. It may arrive at any later time. If it has no entry that the node can use,
    /// and the node still needs the entries, the node asks again.
    Loaded {
        /// The request.
        load: Load,
        /// The entries that the disk has returned.
        entries: Vec<Entry>,
    },
    /// The disk has damaged an entry, so the log must start after that entry. A follower that still needs it
    /// gets a snapshot. If the newest snapshot ends before the new start, the caller must take a new
    /// snapshot.
    Unreadable {
        /// Remove the entries up to here, at most up to [`crate::Node::applied`].
        through: Index,
    },
    /// The snapshot of [`crate::Effects::fetch`] is complete, verified and durable: this node would start
    /// from it after a crash. [`crate::Effects::install`] says whether the state machine must load the
    /// snapshot. Loading is not necessary if the log has caught up in the meantime.
    Install {
        /// The last position that the snapshot covers.
        last: Position,
        /// The membership in the snapshot, if it is not the founding one.
        membership: Option<Arc<Membership>>,
    },
    /// Change the membership, if this node is the leader. If the voters change, a joint configuration comes
    /// first (thesis §4.3). All later steps happen automatically, under any leader.
    /// [`crate::Effects::proposed`] contains the position of the first entry. The change is done only when
    /// its entries are committed.
    Reconfigure {
        /// A simple configuration, derived from [`crate::Node::membership`].
        target: Membership,
    },
    /// A client waits at this server for entries to be committed. The leader then sends the commit index
    /// immediately, until everything now in the log is committed, and for at least
    /// [`crate::Limits::notice_ticks`].
    ClientWaiting {
        /// The server.
        to: NodeId,
    },
    /// Transfer leadership, if this node is the leader (thesis §3.10). Proposals get [`crate::Refusal::Busy`]
    /// meanwhile. [`crate::Node::transfer`] names the new leader. The transfer is given up after the longest
    /// election timeout.
    Transfer {
        /// A voter; `None` for the one with the longest log.
        to: Option<NodeId>,
    },
    /// Make the leader step down, if this node is a follower that may lead. This node stays in its term until
    /// the leader's answer arrives, so it still accepts the entries that the leader has sent before.
    Depose,
    /// Campaign as in a transfer, if this node is a follower that may lead. Follows [`Input::Depose`].
    Campaign,
    /// Another node has closed its connection, for example because its process died. If that node was the
    /// leader, the election timeout becomes shorter. This is only a hint: followers that still hear from the
    /// leader reject the pre-vote.
    Unreachable {
        /// The node at the other end.
        node: NodeId,
    },
    /// The caller no longer trusts its state machine, so this node must not lead until the process restarts.
    /// It still stores the log, votes and acknowledges entries, because its log is correct and the other
    /// nodes may need that log. If it is the only live node with the newest entries, no leader can be
    /// elected.
    Withdraw,
    /// The state machine must not apply entries after this index, whatever is committed; `None` removes the
    /// limit. Meanwhile, this node leads only if no other node can, and can install a later snapshot although
    /// its log contains the entries.
    ApplyUntil {
        /// The last index that may be applied.
        index: Option<Index>,
    },
}
