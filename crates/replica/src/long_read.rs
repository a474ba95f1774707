//! Reads that would block a leader for so long that its followers would start an election. Such a read runs
//! on another thread, on a frozen view of the state.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_keyspace::scripts::trace;
use quorate_keyspace::{Call, Command, Keyspace, Limits, Permissions};

use crate::admission::charge::Charge;
use crate::machine::ClockAndSeed;
use crate::request::{Answer, ConnectionId};

/// A read, with the frozen keyspace on which another thread runs it.
pub struct LongRead {
    pub(crate) to: (ConnectionId, u64),
    pub(crate) command: Command,
    pub(crate) keyspace: Keyspace,
    pub(crate) limits: Limits,
    pub(crate) clock_and_seed: ClockAndSeed,
    pub(crate) permissions: Option<Arc<dyn Permissions>>,
    pub(crate) charge: Charge,
    /// Set when the client is gone, or the server has no memory for the old values of the view.
    pub(crate) is_abandoned: Arc<AtomicBool>,
}

/// The result of a [`LongRead`].
#[derive(Debug)]
pub struct FinishedRead {
    pub(crate) answer: Answer,
    pub(crate) charge: Charge,
    pub(crate) work: u64,
    /// The commands that its scripts have run, if their keys count for eviction.
    pub(crate) calls: Vec<Call>,
}

impl LongRead {
    /// Runs the read. Pass the result to [`Event::Read`](crate::Event::Read).
    #[must_use]
    pub fn run(self) -> FinishedRead {
        self.run_while(|| true)
    }

    /// Like [`Self::run`], but the read ends with an error soon after `has_time` returns false.
    #[must_use]
    pub fn run_while(self, has_time: impl Fn() -> bool + 'static) -> FinishedRead {
        let is_abandoned = self.is_abandoned;
        let may_go_on = Box::new(move || !is_abandoned.load(Ordering::Relaxed) && has_time());
        let context = self
            .clock_and_seed
            .context(self.limits)
            .in_group_at(self.keyspace.level())
            .permitted(self.permissions);
        let (connection, tag) = self.to;
        if self.charge.follows_scripts {
            trace::begin();
        }
        let reply = self.keyspace.read_while(&self.command, &context, may_go_on).into();
        let calls = trace::take().map(|trace| trace.calls).unwrap_or_default();
        FinishedRead {
            answer: Answer { connection, tag, reply },
            charge: self.charge,
            work: context.done(),
            calls,
        }
    }
}

impl fmt::Debug for LongRead {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a long read for {:?}", self.to)
    }
}
