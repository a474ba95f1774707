//! Terms, indexes, ids and entries.

use std::fmt;
use std::num::NonZeroU64;
use std::sync::Arc;

use bytes::Bytes;

use crate::membership::Membership;

/// A period with at most one leader (thesis §3.3).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Term(pub u64);

impl Term {
    /// The term before the first election. No entry has this term.
    pub const ZERO: Self = Self(0);

    /// The next term; `None` after the highest number, which only a broken peer can send.
    pub fn next(self) -> Option<Self> {
        self.0.checked_add(1).map(Self)
    }
}

/// The index of a log entry. The first entry is 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Index(pub u64);

impl Index {
    /// Before the first entry.
    pub const ZERO: Self = Self(0);

    /// The next index.
    ///
    /// # Panics
    /// After 2^64 entries.
    pub fn next(self) -> Self {
        Self(self.0.checked_add(1).expect("2^64 log entries"))
    }

    /// The previous index; `ZERO` stays `ZERO`.
    pub fn previous(self) -> Self {
        Self(self.0.saturating_sub(1))
    }

    /// The number of entries after `earlier`, up to this index; 0 if `earlier` is later.
    pub fn distance_from(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// Identifies a log entry. If two logs contain the same position, they are equal up to it (log matching,
/// thesis §3.5).
///
/// Positions are compared by term first, as elections require (thesis §3.6.1).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Position {
    /// The term in which a leader created the entry.
    pub term: Term,
    /// The index of the entry.
    pub index: Index,
}

impl Position {
    /// Before the first entry.
    pub const ZERO: Self = Self { term: Term::ZERO, index: Index::ZERO };

    /// The position of `index` in `term`.
    pub const fn new(term: Term, index: Index) -> Self {
        Self { term, index }
    }
}

/// The id of a server. Never 0, so that `Option<NodeId>` can mean none.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(NonZeroU64);

impl NodeId {
    /// Creates an id. `None` for 0.
    pub fn new(id: u64) -> Option<Self> {
        NonZeroU64::new(id).map(Self)
    }

    /// The number, 1 or more.
    pub fn get(self) -> u64 {
        self.0.get()
    }
}

/// The number of a write to disk. Each process counts from 1, and writes complete in this order. A message
/// that promises durability waits for such a number and never for a position, because a position can be
/// written twice.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WriteId(pub u64);

impl WriteId {
    /// Before the first write.
    pub const ZERO: Self = Self(0);

    /// The next number.
    ///
    /// # Panics
    /// After 2^64 writes.
    pub fn next(self) -> Self {
        Self(self.0.checked_add(1).expect("2^64 writes"))
    }
}

/// A round of heartbeats that confirms reads, counted from 1 in each term (thesis §6.4).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Round(pub u64);

impl Round {
    /// The round of a keepalive, which answers no heartbeat and so confirms no read.
    pub const NONE: Self = Self(u64::MAX);
}

/// Identifies a read. The caller chooses it and gets it back with the outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReadToken(pub u64);

/// What must survive a crash besides the log. A node that forgets its vote could vote twice, and one term
/// could have two leaders (thesis §3.8).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// The latest term that this node has entered.
    pub term: Term,
    /// The node that this node voted for in this term.
    pub vote: Option<NodeId>,
}

/// The content of an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Payload {
    /// The first entry of each leader. It has no content, but lets the leader commit something in its own
    /// term (thesis §3.6.2).
    Noop,
    /// Data for the state machine.
    Data(Bytes),
    /// The members of the cluster. They count as soon as the entry is in the log (thesis §4.1).
    Membership(Arc<Membership>),
}

impl Payload {
    /// The size in bytes, without the fixed part of an entry.
    pub fn len(&self) -> usize {
        match self {
            Self::Noop => 0,
            Self::Data(data) => data.len(),
            Self::Membership(membership) => membership.bytes_len(),
        }
    }

    /// Whether the size is 0.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// One entry of the replicated log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The entry's term and index.
    pub position: Position,
    /// The entry's content.
    pub payload: Payload,
}

impl Entry {
    /// The size of this entry in bytes, as limits count it.
    pub fn cost(&self) -> usize {
        self.payload.len() + ENTRY_OVERHEAD_BYTES
    }
}

/// The fixed part of an encoded entry in bytes: term, index, kind and length.
pub const ENTRY_OVERHEAD_BYTES: usize = 24;

impl fmt::Display for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl fmt::Display for Index {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl fmt::Display for WriteId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "w{}", self.0)
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{}", self.0)
    }
}

/// Prints `index@term`, as in the traces.
impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.index, self.term)
    }
}
