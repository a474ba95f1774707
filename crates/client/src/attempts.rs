//! Tracks the sends of one request, and whether the request may have run. A send is one attempt to transmit
//! the request to a server. This module does not know the request's content.

use crate::cause::Causes;
use crate::event::AttemptId;

/// The phase of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Phase {
    /// The request waits for a session, or for room in the session's window, which limits the writes in
    /// flight.
    #[default]
    Waiting,
    /// The request waits for the answer to a send, until `until_ms`.
    Trying { attempt: AttemptId, until_ms: u64 },
    /// The request waits for its next attempt after a failure.
    Pausing { until_ms: u64 },
}

/// All attempts of one request under one sequence number.
#[derive(Debug, Default)]
pub(crate) struct Attempts {
    pub(crate) phase: Phase,
    /// The number of sends that may have left this machine.
    sends: u32,
    /// Sends without an answer, in the order sent.
    open: Vec<AttemptId>,
    /// Whether a send ended without a clear answer.
    pub(crate) doubtful: bool,
    pub(crate) failures: u32,
    pub(crate) silences: u32,
    pub(crate) redirects: u32,
    pub(crate) causes: Causes,
    /// The time of this request's entry in the Clerk's list of timers.
    pub(crate) armed_ms: Option<u64>,
}

impl Attempts {
    pub(crate) fn begin(&mut self, attempt: AttemptId, until_ms: u64) {
        self.sends = self.sends.saturating_add(1);
        self.open.push(attempt);
        self.phase = Phase::Trying { attempt, until_ms };
    }

    /// Ends a send; returns whether it was the latest one.
    pub(crate) fn settle(&mut self, attempt: AttemptId) -> bool {
        let sends_before = self.open.len();
        self.open.retain(|open| *open != attempt);
        assert!(self.open.len() + 1 == sends_before, "a send ends once");
        matches!(self.phase, Phase::Trying { attempt: current, .. } if current == attempt)
    }

    /// Stops counting a send that has ended without leaving this machine.
    pub(crate) fn revoke(&mut self) {
        assert!(self.sends > 0, "a send that never began");
        self.sends -= 1;
    }

    /// Whether the request may have run although its latest send was refused: there was another send, or one
    /// without a clear answer.
    pub(crate) fn may_have_run(&self) -> bool {
        self.sends > 1 || self.doubtful || !self.open.is_empty()
    }

    pub(crate) fn open_sends(&self) -> &[AttemptId] {
        &self.open
    }
}
