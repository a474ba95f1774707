//! The messages between nodes. `quorate-replica` encodes them.

use std::fmt;

use crate::clocks::ClockReading;
use crate::types::{Entry, Index, NodeId, Position, Round, Term};

/// A message and its receiver. The transport knows the sender.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Envelope {
    /// The receiver.
    pub to: NodeId,
    /// The message.
    pub message: Message,
}

/// A message, and the term in which it was sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// The sender's term. In `PreVote` and its granted reply, the term that the candidate **would** enter.
    pub term: Term,
    /// The content.
    pub body: Body,
}

/// All kinds of messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body {
    /// Would you vote for me in this term? Changes nothing at the receiver (thesis §9.6).
    PreVote {
        /// The last position of the sender's log.
        last: Position,
    },
    /// The answer to `PreVote`: granted in the requested term, or refused in the sender's own term.
    PreVoteReply {
        /// Whether the sender would vote for the candidate.
        granted: bool,
    },
    /// Vote for me in this term (thesis §3.4).
    Vote {
        /// The last position of the sender's log.
        last: Position,
        /// The leader asked for this election ([`Self::TimeoutNow`]), so nodes that still hear from the
        /// leader vote too (thesis §4.2.3).
        is_transfer: bool,
    },
    /// The answer to `Vote`. It is sent only after the vote is durable.
    VoteReply {
        /// Whether the sender votes for the candidate.
        granted: bool,
    },
    /// Entries that follow `run.base()`, and the commit index (thesis §3.5).
    Append {
        /// The entries; empty if the leader only asks whether the follower has the *base*, the position
        /// before the entries.
        run: LogSlice,
        /// The leader's commit index.
        commit: Index,
    },
    /// The sender's log is equal to the leader's up to `matched`, and **durable**. Answers `Append`, and
    /// `InstallSnapshot` once the snapshot is no longer needed.
    Appended {
        /// The last index that is equal and durable.
        matched: Index,
    },
    /// The answer to an `Append` if the sender's log does not contain the base.
    Rejected {
        /// The rejected base index. It identifies the append.
        base: Index,
        /// The sender's highest position whose index and term are not above those of the base. The leader can
        /// skip everything after it (thesis §5.3).
        hint: Position,
    },
    /// The next entries for the receiver are no longer in the leader's log; a snapshot covers them (thesis
    /// §5, figure 5.3). This message contains no data. The receiver's caller downloads the snapshot itself,
    /// so it can resume an interrupted download from any node that has the snapshot. The leader repeats this
    /// message until the receiver sends `Appended`.
    InstallSnapshot {
        /// The last position that the snapshot covers. It is committed.
        last: Position,
    },
    /// The leader asks the receiver to take over and campaign immediately (thesis §3.10).
    TimeoutNow,
    /// The sender is the leader of this term.
    Heartbeat {
        /// The latest read round; zero before the first.
        round: Round,
        /// The leader's commit index, but never above what the receiver's log is known to contain.
        commit: Index,
    },
    /// The answer to `Heartbeat`: the sender follows this leader.
    HeartbeatReply {
        /// The round of the heartbeat.
        round: Round,
        /// The sender's clocks; see [`crate::Node::clocks`].
        clock: ClockReading,
        /// Up to here, the sender has the same log as the leader, perhaps not on disk yet. Zero if the sender
        /// is not sure.
        received: Index,
    },
}

impl Body {
    /// Whether this is an answer. Answers count only from members.
    pub fn is_answer(&self) -> bool {
        match self {
            Self::PreVoteReply { .. }
            | Self::VoteReply { .. }
            | Self::Appended { .. }
            | Self::Rejected { .. }
            | Self::HeartbeatReply { .. } => true,
            Self::PreVote { .. }
            | Self::Vote { .. }
            | Self::Append { .. }
            | Self::InstallSnapshot { .. }
            | Self::TimeoutNow
            | Self::Heartbeat { .. } => false,
        }
    }
}

/// Entries that follow a base position without gaps, in ascending terms. Entries from a peer are checked
/// once, here, and all other code relies on that check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogSlice {
    base: Position,
    entries: Vec<Entry>,
}

/// Why entries do not form a [`LogSlice`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Malformed {
    /// An index does not follow the previous one.
    Gap,
    /// A term is lower than the previous one.
    TermRegression,
    /// An entry has term or index zero, or only one of the two is zero in the base.
    Zero,
    /// The last index has no successor.
    Overflow,
}

impl fmt::Display for Malformed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Gap => "entries with a gap between their indexes",
            Self::TermRegression => "entries whose terms fall",
            Self::Zero => "an entry or base with a zero term or index",
            Self::Overflow => "an index at the end of the number range",
        })
    }
}

impl std::error::Error for Malformed {}

impl LogSlice {
    /// Checks that `entries` follow `base`.
    ///
    /// # Errors
    /// The rule that the entries break.
    pub fn parse(base: Position, entries: Vec<Entry>) -> Result<Self, Malformed> {
        if (base.index == Index::ZERO) != (base.term == Term::ZERO) {
            return Err(Malformed::Zero);
        }
        let mut previous = base;
        for entry in &entries {
            if previous.index.0 == u64::MAX || entry.position.index.0 == u64::MAX {
                return Err(Malformed::Overflow);
            }
            if entry.position.index != previous.index.next() {
                return Err(Malformed::Gap);
            }
            if entry.position.term == Term::ZERO {
                return Err(Malformed::Zero);
            }
            if entry.position.term < previous.term {
                return Err(Malformed::TermRegression);
            }
            previous = entry.position;
        }
        Ok(Self { base, entries })
    }

    /// The position before the first entry.
    pub fn base(&self) -> Position {
        self.base
    }

    /// The entries in order.
    pub fn entries(&self) -> &[Entry] {
        &self.entries
    }

    /// The position of the last entry, or the base if there are none.
    pub fn last(&self) -> Position {
        self.entries.last().map_or(self.base, |entry| entry.position)
    }

    /// The base and the entries.
    pub fn into_parts(self) -> (Position, Vec<Entry>) {
        (self.base, self.entries)
    }
}
