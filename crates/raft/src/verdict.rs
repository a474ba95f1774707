//! Why a message from a peer was dropped. A wrong message is dropped and counted, and never stops a node.

use std::collections::BTreeMap;
use std::fmt;

/// Whether a message was accepted.
pub(crate) type Verdict = Result<(), DropReason>;

/// Why a message was dropped. Some reasons are normal, such as an old term after an election. Other reasons
/// mean that a peer is broken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DropReason {
    /// An answer from a server that is not a member, or a message from this node itself.
    UnknownSender,
    /// The message is from an earlier term.
    StaleTerm,
    /// A request of a candidate, while this node still hears from its leader (thesis §4.2.3).
    LeaderIsAlive,
    /// An answer that this node, in its current role, did not ask for.
    NotAsked,
    /// The rejection of an append that is no longer current.
    StaleRejection,
    /// Another node is the leader of this term. The sender is broken.
    SecondLeader,
    /// The message contradicts a committed entry. The sender is broken.
    ContradictsCommitted,
    /// The message names an index or a read round that does not exist yet. The sender is broken.
    BeyondLog,
    /// The entries are from a later term than the message. The sender is broken.
    TermAhead,
}

impl fmt::Display for DropReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::UnknownSender => "unknown sender",
            Self::StaleTerm => "stale term",
            Self::LeaderIsAlive => "the leader is alive",
            Self::NotAsked => "not asked",
            Self::StaleRejection => "stale rejection",
            Self::SecondLeader => "a second leader in one term",
            Self::ContradictsCommitted => "contradicts a committed entry",
            Self::BeyondLog => "beyond the log",
            Self::TermAhead => "entries of a later term than the message",
        })
    }
}

/// The number of dropped messages since the start of the process, by reason.
pub type Dropped = BTreeMap<DropReason, u64>;
