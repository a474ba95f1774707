//! Reads that would block a leader for so long that its followers would start an election. Such a read runs
//! on another thread, on a frozen view of the state from the time when the read was due.

use std::fmt;
use std::sync::Arc;

use quorate_keyspace::{Command, Context, Keyspace, Limits, Permissions};

use crate::request::{Answer, ConnectionId};

/// The maximum number of long reads that one server runs at a time. Further long reads are refused.
pub(crate) const LONG_READS_MAX: usize = 64;

/// A read, with the frozen keyspace on which another thread runs it.
pub struct LongRead {
    pub(crate) to: (ConnectionId, u64),
    pub(crate) command: Command,
    pub(crate) keyspace: Keyspace,
    pub(crate) limits: Limits,
    pub(crate) clock_ms: u64,
    pub(crate) seed: u64,
    pub(crate) permissions: Option<Arc<dyn Permissions>>,
}

impl LongRead {
    /// Runs the read. Pass the result to [`Event::Read`](crate::Event::Read).
    #[must_use]
    pub fn run(self) -> Answer {
        let context = Context::new(self.limits, self.clock_ms, self.seed)
            .in_group_at(self.keyspace.level())
            .permitted(self.permissions);
        let (connection, tag) = self.to;
        Answer { connection, tag, reply: self.keyspace.read(&self.command, &context).into() }
    }
}

impl fmt::Debug for LongRead {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a long read for {:?}", self.to)
    }
}
