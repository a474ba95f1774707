//! The inputs of a replica ([`Event`]) and its outputs ([`Actions`]), which the server must perform. Plain
//! data.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_keyspace::levels::LEVEL_OF_HARD_LIMITS;
use quorate_keyspace::scripts::trace::Trace;
use quorate_keyspace::{DatabaseSet, Published, Wanted};
use quorate_raft::{Entry, HardState, Index, NodeId, Position, WriteId};
use quorate_storage::{Boot, ClusterId, Identity, Incarnation, KnownBoots, QuarantinedWrites, WritePlace};

use crate::cluster::member_info::MemberInfo;
use crate::cluster::versions::Greeted;
use crate::command::Reply;
use crate::long_read::{FinishedRead, LongRead};
use crate::transfer::jobs::{SnapshotJob, SnapshotNews};
use crate::wire::{PeerEnvelope, PeerMessage};
use crate::{EvictionPolicy, WorkSample};

pub use crate::request::{Answer, ConnectionId, Request};

/// Milliseconds between two [`Event::Tick`]s.
pub const TICK_MS: u64 = 10;

/// The clocks of this machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// Milliseconds since 1970. May be wrong, and may jump.
    pub wall_ms: u64,
    /// The monotonic clock: microseconds since an arbitrary point in time before the start of the process.
    /// Never jumps, and also counts while the machine sleeps.
    pub steady_us: u64,
}

/// Everything that can happen to a replica.
#[derive(Debug)]
pub enum Event {
    /// [`TICK_MS`] milliseconds have passed.
    Tick,
    /// The last tick was late by [`TICK_MS`] or more. The ticks of that time are never delivered.
    TicksMissed,
    /// A request of a client. Do not send more requests while [`Replica::has_room`](crate::Replica::has_room)
    /// is false.
    Request(Request),
    /// A client connection is closed. Its requests may still take effect.
    Disconnected(ConnectionId),
    /// A message from another server: decoded, but not trusted.
    Peer(PeerEnvelope),
    /// Bytes have arrived on a connection that is always in the middle of a message. Repeated every
    /// [`ARRIVING_EVERY_MS`](crate::replica::ARRIVING_EVERY_MS) while that lasts.
    Arriving {
        /// The sender.
        from: NodeId,
        /// Milliseconds since the first bytes of the current message arrived.
        message_ms: u64,
    },
    /// The connection to this server works again. Earlier messages may be lost.
    LinkUp(NodeId),
    /// A client that lacks answers has closed its side of the connection. It has probably given up, but it
    /// may still read.
    InputEnded(ConnectionId),
    /// Another server has connected and has reported the version of its binary.
    Greeted(Greeted),
    /// The connection to this server is broken. Messages to it are lost until it works again.
    LinkDown(NodeId),
    /// This server should stop: it transfers the leadership and finishes the requests of its clients. Accept
    /// no new connections. [`Actions::left`] says when the process may end.
    Leave,
    /// The write with this number is synced, and so are all writes before it.
    Persisted(WriteId),
    /// The identity in [`Actions::store_identity`] is synced.
    IdentityStored,
    /// The boots in [`Actions::store_boots`] are synced.
    BootsStored,
    /// The quarantined writes in [`Actions::store_held`] are synced.
    HeldStored,
    /// The operator has decided that all servers skip this quarantined write, at which this server has
    /// stopped.
    SkipWrite(WritePlace),
    /// The operator wants a snapshot of the current state.
    TakeSnapshot,
    /// New values for [`Config::memory_bytes_max`](crate::Config) and [`Config::eviction`](crate::Config).
    LimitMemory {
        /// The limit.
        limit: OwnLimit,
        /// Which keys are removed when the limit is reached.
        policy: EvictionPolicy,
    },
    /// Bytes by which this process can grow before it risks running out of memory. Arrives several times per
    /// second; `None` if the figure is unknown or does not matter.
    MemoryLeft(Option<u64>),
    /// Whether this server must stop applying the log, because the old versions that its snapshot keeps have
    /// used up their memory. The pause ends with that snapshot at the latest.
    PauseApplying(bool),
    /// The bytes in a second at which this server can send snapshots without delaying its clients. Arrives
    /// several times per second during a transfer.
    SpareSpeed(u64),
    /// The result of one of the [`Actions::snapshot_jobs`].
    Snapshot(SnapshotNews),
    /// The result of one of the [`Actions::long_reads`].
    Read(FinishedRead),
    /// The microseconds that network and disk need for a write of this server's clients if nothing is queued.
    /// Arrives about once per second.
    CommitTime(u64),
    /// The nanoseconds of processor time that this process has used since its start. Arrives about once per
    /// second.
    ProcessorTime(u64),
    /// Begins or ends the collection of [`Actions::samples`].
    SampleWork(bool),
    /// The status report of another server, about once per second.
    Reported(PeerReport),
    /// How far the slowest server of a child has followed this group. Arrives at the leader about once per
    /// second, until the split is committed.
    ChildFollowed {
        /// The attempt to split this group.
        attempt: Index,
        /// The last entry of this group that the child has applied.
        applied: Index,
    },
    /// A message from this server's frontend to the frontend of another server. It may be lost.
    Tell(NodeId, Bytes),
    /// Sets which details of applied writes this server collects for its clients, such as the changed keys.
    Want(Wanted),
    /// The free space on the disk, about once per second, and more often while there is little.
    DiskSpace(DiskSpace),
}

/// The memory limit that one server wants. The leader chooses between both of its values, because a server
/// that has just started may not know the format level yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OwnLimit {
    /// The limit in bytes; 0 = none.
    pub bytes: u64,
    /// What a default limit gains once all servers bound the memory that they need beside the data.
    pub raise: Raise,
}

/// By how many bytes a default limit rises.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Raise {
    /// As far as the disk had room when the server started.
    pub bytes: u64,
    /// As far as the memory allows.
    pub bytes_max: u64,
}

impl OwnLimit {
    /// A limit that is the same at each format level.
    pub fn fixed(bytes: u64) -> Self {
        Self { bytes, raise: Raise::default() }
    }

    /// The limit at this format level, in bytes.
    pub fn at(self, level: u16) -> u64 {
        self.raised_by(self.raise.bytes, level)
    }

    /// What [`Self::at`] would be on a larger disk.
    pub(crate) fn of_memory_at(self, level: u16) -> u64 {
        self.raised_by(self.raise.bytes_max, level)
    }

    fn raised_by(self, bytes: u64, level: u16) -> u64 {
        self.bytes.saturating_add(if level >= LEVEL_OF_HARD_LIMITS { bytes } else { 0 })
    }
}

/// The status that a server reports to the others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerReport {
    /// The server.
    pub node: NodeId,
    /// The server's `--memory-max`.
    pub memory_limit: OwnLimit,
    /// The server's latest [`Event::MemoryLeft`].
    pub memory_left_bytes: Option<u64>,
    /// Whether the server has applied its log since its start. Until then, it should not lead.
    pub has_caught_up: bool,
    /// Whether the server has not been up to date since its start, for example because it needs a snapshot.
    /// False if its version does not report this.
    pub is_starting: bool,
    /// The last entry that it has applied.
    pub applied: Index,
    /// Whether its disk is slow to sync.
    pub has_slow_disk: bool,
    /// Whether the server is in the zone in which the leader should be.
    pub is_preferred_leader: bool,
    /// The servers that the reporting server has heard from recently and is connected to.
    pub reaches: BTreeSet<NodeId>,
}

/// The state of this server's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    /// Bytes that can still be written.
    pub free_bytes: u64,
    /// Bytes of log entries that wait for free space.
    pub held_bytes: u64,
    /// Whether writes wait for free space.
    pub is_held: bool,
}

/// What the server must do after one [`Replica::step`](crate::Replica::step).
///
/// `send` and `persist` may run in parallel, and answers may leave at any time. The order within each field
/// matters.
#[must_use = "dropping actions loses votes, acknowledgements and answers"]
#[derive(Debug, Default)]
pub struct Actions {
    /// Messages to send now. Each of them may be lost.
    pub send: Vec<PeerEnvelope>,
    /// Messages to send to every server that can be reached; the sender fills in `to`.
    pub announce: Vec<PeerEnvelope>,
    /// The other members of the cluster with their data directories and addresses, if that has changed. The
    /// server keeps a connection to each member.
    pub routes: Option<BTreeMap<NodeId, MemberInfo>>,
    /// Writes to the log, in this order, after all earlier ones.
    pub persist: Vec<DiskWrite>,
    /// The part of the log that may be deleted once all writes handed over so far are written.
    pub compact: Option<Compaction>,
    /// Work on snapshots, to be done in order on another thread. Each job ends with an [`Event::Snapshot`].
    pub snapshot_jobs: Vec<SnapshotJob>,
    /// Store this identity and sync it, then step [`Event::IdentityStored`].
    pub store_identity: Option<Identity>,
    /// Store these known boots (process starts) of other servers and sync them, then step
    /// [`Event::BootsStored`].
    pub store_boots: Option<KnownBoots>,
    /// Store these quarantined writes and sync them, then step [`Event::HeldStored`].
    pub store_held: Option<QuarantinedWrites>,
    /// The content of the data directory is obsolete: reset the directory to this identity
    /// ([`quorate_storage::reinit`]), and start a new process on it in place of this process.
    pub begin_again: Option<Identity>,
    /// Answers to clients.
    pub answers: Vec<Answer>,
    /// Reads for another thread. Each ends with an [`Event::Read`].
    pub long_reads: Vec<LongRead>,
    /// Messages to subscribers. Pass them on before the answers.
    pub published: Published,
    /// The keys that this step has changed. `None` if any key may have changed, which is always the case
    /// without [`Event::Want`].
    pub changed: Option<Vec<ChangedKey>>,
    /// The commands that the scripts of this server's clients have run, each with the connection and the tag
    /// (the identifying number) of its request. Filled only if [`Event::Want`] asks for these commands. Pass
    /// them on before `changed`.
    pub scripted: Vec<(ConnectionId, u64, Trace)>,
    /// Some of the requests in `answers`, after [`Event::SampleWork`].
    pub samples: Vec<WorkSample>,
    /// The databases in which many requests wait for their turn. A client of these databases must get its
    /// answers before it sends another request.
    pub crowded: DatabaseSet,
    /// News about the other servers for this server's frontend.
    pub heard: Vec<Heard>,
    /// Lines for the server's log output.
    pub notices: Vec<Notice>,
    /// There is more work than fits into one step: step again soon, even without events.
    pub has_more_work: bool,
    /// Set after [`Event::Leave`] once the process may exit. Says whether the shutdown is clean.
    pub left: Option<Shutdown>,
    /// An internal invariant is broken: stop the process. The text says what is wrong.
    pub halt: Option<String>,
}

/// The result of [`Event::Leave`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shutdown {
    /// Another server leads, and all requests are answered.
    Clean,
    /// No other server could take over in time, or requests are unanswered. Waiting longer would not help.
    Incomplete,
}

/// One write to the log. Writes complete in the order of their numbers.
#[derive(Debug)]
pub struct DiskWrite {
    /// The write's number, for [`Event::Persisted`].
    pub write: WriteId,
    /// Term and vote, if they have changed.
    pub hard_state: Option<HardState>,
    /// If set, the whole log is dropped and starts again at this position, that of a durable snapshot.
    pub reset_to: Option<Position>,
    /// New entries. The first one may replace a suffix of the log.
    pub entries: Vec<Entry>,
    /// Messages to send only after this write is synced: they promise that it is durable.
    pub send_after: Vec<PeerEnvelope>,
}

/// A part of the log that is no longer needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Compaction {
    /// The position of a durable snapshot.
    pub snapshot: Position,
    /// The last entry that may be deleted; never after the snapshot.
    pub through: Index,
}

/// News from another server, for `quorate-frontend`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Heard {
    /// The connection to that server works, and that server understands messages between frontends. The
    /// number counts the starts of this server.
    Connected(NodeId, u64),
    /// The connection to that server is broken.
    Disconnected(NodeId),
    /// A message from the frontend of that server.
    Message(NodeId, Bytes),
}

/// A key that has changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangedKey {
    /// The number of its database, and its name.
    pub key: (u8, Bytes),
    /// The connection of this server that has changed the key, and the tag of its request. The answer comes
    /// in the same step.
    pub by: Option<(ConnectionId, u64)>,
}

/// A line for the server's log output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// For information.
    Info(String),
    /// The operator should look at this.
    Warn(String),
}

/// Collects the actions of one step, and adds this server's identity to each message.
pub(crate) struct Outbox {
    pub(crate) id: NodeId,
    pub(crate) cluster: Option<ClusterId>,
    pub(crate) incarnation: Incarnation,
    pub(crate) boot: Boot,
    pub(crate) actions: Actions,
}

impl Outbox {
    pub(crate) fn envelope(&self, to: NodeId, message: PeerMessage) -> PeerEnvelope {
        let Self { cluster, id: from, incarnation, boot, .. } = *self;
        PeerEnvelope { cluster, from, to, incarnation, boot, message }
    }

    pub(crate) fn send(&mut self, to: NodeId, message: impl Into<PeerMessage>) {
        let envelope = self.envelope(to, message.into());
        self.actions.send.push(envelope);
    }

    pub(crate) fn answer(&mut self, (connection, tag): (ConnectionId, u64), reply: Reply) {
        self.actions.answers.push(Answer { connection, tag, reply });
    }

    pub(crate) fn warn(&mut self, text: String) {
        self.actions.notices.push(Notice::Warn(text));
    }

    pub(crate) fn inform(&mut self, text: String) {
        self.actions.notices.push(Notice::Info(text));
    }
}
