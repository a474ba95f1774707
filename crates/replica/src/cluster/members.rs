//! The `MEMBERS` command: its requests and replies. This module depends neither on Raft's messages nor on the
//! Redis protocol.

use std::collections::BTreeMap;
use std::fmt;

use quorate_raft::NodeId;
use quorate_storage::Incarnation;

mod plan;
mod roster;

pub(crate) use plan::{Planned, Refused, View, Waiting, plan};
pub use roster::Roster;

/// The most voters of a cluster. A majority of them must sync each write.
pub const VOTERS_MAX: usize = 7;
/// The most learners of a cluster. The leader sends the whole log to each of them.
pub const LEARNERS_MAX: usize = 7;

/// A `MEMBERS` command, with what the receiving server knows about the others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MembersCall {
    /// The request.
    pub ask: MembersAsk,
    /// This server and all others that it knows.
    pub neighbours: BTreeMap<NodeId, Neighbour>,
}

/// The request of a `MEMBERS` command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MembersAsk {
    /// `MEMBERS LIST`.
    List,
    /// `MEMBERS FINISH-UPGRADE`: the servers may use all formats that they support. After that, a downgrade
    /// to the older binary is impossible.
    FinishUpgrade {
        /// The newest format level that all members support, if their versions are known. The replica fills
        /// in this field.
        level: Option<u16>,
    },
    /// All other subcommands.
    Change {
        /// The requested change.
        change: Change,
        /// Make the change even if no majority of the new voters is alive and caught up.
        is_forced: bool,
        /// Make the change only if the latest membership still has this log index.
        planned_at: Option<u64>,
    },
}

/// A change of the members, or of the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Adds a voter. It is a learner until it has caught up.
    Add {
        /// The new server.
        id: NodeId,
        /// The server's address for the other members.
        address: Box<str>,
    },
    /// Adds a learner that does not become a voter, such as a standby.
    AddLearner {
        /// The new server.
        id: NodeId,
        /// The server's address for the other members.
        address: Box<str>,
    },
    /// Removes a member.
    Remove {
        /// The member.
        id: NodeId,
    },
    /// Replaces a voter by a new server in a single step, once the new server has caught up.
    Replace {
        /// The member to remove.
        old: NodeId,
        /// The new server.
        new: NodeId,
        /// The address of the new server for the other members.
        address: Box<str>,
    },
    /// Accepts a member with a new data directory.
    Rebuild {
        /// The member.
        id: NodeId,
    },
    /// Makes a learner a voter, once it has caught up.
    Promote {
        /// The learner.
        id: NodeId,
    },
    /// Makes a voter a learner.
    Demote {
        /// The voter.
        id: NodeId,
    },
    /// Transfers leadership.
    Transfer {
        /// The new leader; `None` for the voter with the longest log.
        to: Option<NodeId>,
    },
    /// Changes the address of a member.
    SetAddress {
        /// The member.
        id: NodeId,
        /// The member's new address for the other members.
        address: Box<str>,
    },
}

/// Information about a server besides the membership in the log. Unknown texts are empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Neighbour {
    /// The address at which the local server connects to this neighbour.
    pub dialled: Box<str>,
    /// The server's address for clients.
    pub client: Box<str>,
    /// The version of its binary.
    pub version: Box<str>,
    /// The newest format level that its binary supports, from the greeting that the server sends when it
    /// connects; 0 if it has sent no greeting.
    pub level_max: u16,
}

/// The reply to a `MEMBERS` command that succeeds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MembersReply {
    /// The reply to `MEMBERS LIST`.
    Report(Box<MembersReport>),
    /// The reply to a change.
    Change {
        /// The progress of the change.
        stage: ChangeStage,
        /// The log index of the latest membership, which includes the change if it has begun.
        index: u64,
        /// Sentences for the operator: what changes, and the quorum before and after.
        says: Vec<String>,
    },
}

/// The progress of a change when the command returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeStage {
    /// Nothing to do: the members are already as requested, and that is committed.
    Done,
    /// An earlier command has begun the same change.
    UnderWay,
    /// This command has begun the change. The change is in the leader's log, but a new leader may still drop
    /// it.
    Begun,
}

/// The health of a member, as the leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Health {
    /// The member is alive, and has all of the log except the newest entries.
    Up,
    /// The member is silent.
    Down,
    /// The member is alive, but lacks much of the log.
    Behind,
    /// The member runs on another data directory than the one that the cluster knows.
    Refused,
}

/// Whether a member votes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VoteStatus {
    /// The member votes.
    Voter,
    /// The member votes until the current change is committed.
    Outgoing,
    /// The member receives the log, and will vote once it has caught up.
    Joining,
    /// The member receives the log and does not vote.
    Learner,
}

/// The reply to `MEMBERS LIST`, as the leader sees the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MembersReport {
    /// The leader, which gives this reply.
    pub leader: NodeId,
    /// The leader's term.
    pub term: u64,
    /// The leader's commit index.
    pub commit: u64,
    /// The log index of the latest membership; 0 for the founding one.
    pub index: u64,
    /// The number of votes in a majority.
    pub quorum: u64,
    /// The number of voters.
    pub voters: u64,
    /// The number of voters that may fail before the cluster stops.
    pub faults: u64,
    /// The current change, as a sentence; empty if there is none.
    pub change: String,
    /// The next leader, during a transfer of leadership.
    pub transfer: Option<NodeId>,
    /// The members, by ascending id.
    pub members: Vec<MemberRow>,
    /// The servers that wait to be added or rebuilt, by ascending id.
    pub waiting: Vec<WaitingRow>,
    /// Further sentences for the operator.
    pub notes: Vec<String>,
}

/// One member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberRow {
    /// The member's id.
    pub id: NodeId,
    /// The incarnation of its data directory.
    pub incarnation: Incarnation,
    /// Whether the member is the leader.
    pub is_leader: bool,
    /// Whether the member votes.
    pub standing: VoteStatus,
    /// The member that this member replaces after catching up.
    pub replaces: Option<NodeId>,
    /// Whether the member is alive and caught up.
    pub health: Health,
    /// The last index that is known to be durable on the member.
    pub matched: u64,
    /// The number of committed entries that the member lacks.
    pub lag: u64,
    /// Milliseconds since its last message.
    pub seen_ms: u64,
    /// If the member is receiving a snapshot from the leader: the bytes sent so far, and the size.
    pub snapshot: Option<(u64, u64)>,
    /// The member's address for the other members.
    pub address: Box<str>,
    /// The member's address for clients.
    pub client: Box<str>,
    /// The version of its binary.
    pub version: Box<str>,
    /// The newest format level that its binary supports; 0 if unknown.
    pub level_max: u16,
}

/// A server that is not a member, or not with its current data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WaitingRow {
    /// The server's id.
    pub id: NodeId,
    /// The incarnation of its data directory.
    pub incarnation: Incarnation,
    /// The server's address for the other members, according to itself.
    pub address: Box<str>,
    /// Milliseconds since its last message.
    pub seen_ms: u64,
    /// The command that adds or rebuilds the server.
    pub command: String,
}

/// The `--servers` flag for the commands in messages, so that an operator can copy them as they are. Empty if
/// the client address is not known.
pub(crate) fn servers_flag(client_address: &str) -> String {
    if client_address.is_empty() { String::new() } else { format!(" --servers {client_address}") }
}

/// The size of a majority.
pub fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

/// The number of voters that may fail before the cluster stops.
pub fn failures_tolerated(voters: usize) -> usize {
    voters.saturating_sub(1) / 2
}

impl fmt::Display for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Up => "up",
            Self::Down => "down",
            Self::Behind => "behind",
            Self::Refused => "refused",
        })
    }
}

impl fmt::Display for VoteStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Voter => "voter",
            Self::Outgoing => "outgoing",
            Self::Joining => "joining",
            Self::Learner => "learner",
        })
    }
}

impl fmt::Display for ChangeStage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Done => "done",
            Self::UnderWay => "under-way",
            Self::Begun => "begun",
        })
    }
}
