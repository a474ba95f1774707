//! What the caller must do after a step.

use crate::message::Envelope;
use crate::types::{Entry, HardState, Index, NodeId, Position, ReadToken, WriteId};

/// What the caller must do after one [`crate::Node::step`], in the order of the fields:
///
/// 1. Send `send_now`. These messages do not depend on a write.
/// 2. Queue `persist` behind all earlier writes. Once it is **synced**, send its `send_after` and step
///    [`crate::Input::Persisted`] with its number. 1 and 2 may overlap.
/// 3. Replace the state machine by the snapshot of `install`.
/// 4. Apply the entries of `apply`. If `more_to_apply` is set, step [`crate::Input::ApplyMore`] afterwards.
/// 5. Answer `reads` once the state machine has applied the index that each read names.
/// 6. Download the snapshot of `fetch`, and step [`crate::Input::Install`] once it is durable.
/// 7. Read the entries of each `load` from the disk, and step [`crate::Input::Loaded`].
#[must_use = "dropping effects loses votes and acknowledgements"]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Effects {
    /// Messages that can be sent immediately.
    pub send_now: Vec<Envelope>,
    /// One write, with the messages that must wait for its sync.
    pub persist: Option<Persist>,
    /// Replace the whole state machine by this snapshot, which came with [`crate::Input::Install`]. The
    /// snapshot is ahead of all applied entries. Later entries follow the snapshot.
    pub install: Option<Position>,
    /// Committed entries in order. Each is returned only once while the process runs. Their total size is
    /// limited by [`crate::Limits::apply_bytes_max`].
    pub apply: Vec<Entry>,
    /// More committed entries wait to be applied, and the next one is in memory. Only
    /// [`crate::Input::ApplyMore`] returns more of them: if every incoming message returned more entries, a
    /// busy server would answer nothing meanwhile.
    pub more_to_apply: bool,
    /// The result of the proposal in this step.
    pub proposed: Option<Result<Position, Refusal>>,
    /// Reads that are confirmed or refused.
    pub reads: Vec<ReadOutcome>,
    /// A snapshot that this node needs from the leader.
    pub fetch: Option<Fetch>,
    /// Entries that this node needs from its own disk.
    pub load: Vec<Load>,
}

/// A request for entries that are only on disk. All of them are durable. Each request must be answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Load {
    /// The first entry to read.
    pub first: Position,
    /// Read no entry after this index. The answer may end earlier.
    pub last: Index,
    /// The most bytes of entries to read. A single entry may be larger.
    pub bytes_max: usize,
    /// The follower that needs the entries; `None` if this node needs them itself.
    pub to: Option<NodeId>,
}

/// A snapshot that the leader offers.
///
/// The leader repeats the offer as long as the snapshot is needed, so ignore the offer if the download is
/// already running. A newer offer replaces an older offer, but an older download may still be completed and
/// installed. A download is no longer needed once [`crate::Node::commit`] has reached `last`; installing the
/// snapshot then does nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fetch {
    /// The node that offers the snapshot.
    pub from: NodeId,
    /// The last position that the snapshot covers.
    pub last: Position,
}

/// A write to the disk, and the messages that depend on that write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Persist {
    /// The number of this write: one more than that of the previous write.
    pub write: WriteId,
    /// Term and vote, if they changed.
    pub hard_state: Option<HardState>,
    /// Remove all entries from the log on disk and start it again at this position. A durable snapshot covers
    /// everything before. `entries` follow the position.
    pub reset_to: Option<Position>,
    /// Entries to append, without gaps. If the first one is not after the end of the log on disk, truncate
    /// the log there first. If `hard_state`, `reset_to` and `entries` are all empty, the messages only wait
    /// for earlier writes.
    pub entries: Vec<Entry>,
    /// Messages to send after the sync, in this order.
    pub send_after: Vec<Envelope>,
}

/// The result of an [`crate::Input::Read`] or an [`crate::Input::ReadFor`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadOutcome {
    /// Answer the read from a state machine that has applied `index`.
    Confirmed {
        /// The read.
        token: ReadToken,
        /// The read index.
        index: Index,
    },
    /// The read was refused.
    Refused {
        /// The read.
        token: ReadToken,
        /// The reason.
        refusal: Refusal,
    },
}

/// Why a proposal or a read was refused. The refused request had no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// Ask `leader` if it is known, or retry after a pause.
    NotLeader {
        /// The leader, if this node knows it.
        leader: Option<NodeId>,
    },
    /// Too many bytes are uncommitted or too many reads are waiting, or leadership is being transferred.
    /// Retry after a commit.
    Busy,
    /// The payload is larger than the limit for one entry.
    TooLarge,
    /// Another change of members is running. Retry when it is done ([`crate::Node::is_change_pending`]).
    ChangePending,
    /// This leader has not committed an entry of its own term yet, so it may not know of an earlier change.
    /// Retry shortly.
    NotReady,
}
