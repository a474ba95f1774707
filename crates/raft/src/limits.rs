//! Timeouts and limits of a node.

/// Timeouts in ticks and limits in bytes. All members should use the same values, but safety does not depend
/// on equal values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Ticks between two heartbeats.
    pub heartbeat_ticks: u32,
    /// The shortest election timeout.
    pub election_ticks_min: u32,
    /// The longest election timeout. Each timeout is a random value between `election_ticks_min` and this
    /// value.
    pub election_ticks_max: u32,
    /// Election timeouts double with each failed election, up to this factor.
    pub election_backoff_max: u32,
    /// The lower bound for an election timeout that was cut short. A node cuts its timeout short if waiting
    /// is probably useless: if the leader's connection was closed ([`crate::Input::Unreachable`]) or the
    /// votes were split. The value is longer than a heartbeat interval, so that a leader that is alive is
    /// heard first.
    pub retry_ticks_min: u32,
    /// The upper bound for an election timeout that was cut short. The remaining time is a random value
    /// between `retry_ticks_min` and this value.
    pub retry_ticks_max: u32,
    /// The most bytes of one proposal.
    pub entry_bytes_max: usize,
    /// The most bytes of entries in one append message. A single entry may be larger.
    pub append_bytes_max: usize,
    /// The most bytes of entries in one read from the disk. A single entry may be larger.
    pub load_bytes_max: usize,
    /// The most bytes of entries that may be sent to one follower without an acknowledgement.
    pub inflight_bytes_max: usize,
    /// The most append messages that may be on their way to one follower.
    pub inflight_messages_max: usize,
    /// The most bytes of uncommitted entries. Further proposals get `Busy`.
    pub uncommitted_bytes_max: usize,
    /// The most bytes of committed entries in the effects of one step. A single entry may be larger.
    pub apply_bytes_max: usize,
    /// The most reads without an answer. Further reads get `Busy`.
    pub reads_waiting_max: usize,
    /// The most read rounds that run at the same time. Further reads share the next round.
    pub read_rounds_max: usize,
    /// For how many ticks after an [`crate::Input::ClientWaiting`] the leader sends each new commit index to
    /// that follower immediately. Otherwise, the follower gets it with the next append or heartbeat.
    /// `u32::MAX` means always.
    pub notice_ticks: u32,
    /// Whether followers that are not needed for a majority get new entries only once per tick.
    pub defers_entries: bool,
}

impl Limits {
    /// Panics if the limits contradict each other.
    pub(crate) fn check(&self) {
        assert!(self.heartbeat_ticks > 0, "heartbeat_ticks must not be 0");
        assert!(
            self.heartbeat_ticks < self.election_ticks_min,
            "an election timeout must be longer than a heartbeat interval"
        );
        assert!(
            self.election_ticks_min <= self.election_ticks_max,
            "election_ticks_min is above election_ticks_max"
        );
        assert!(self.election_backoff_max > 0, "election_backoff_max must not be 0");
        assert!(
            (1..=self.retry_ticks_max).contains(&self.retry_ticks_min),
            "retry_ticks_min must be between 1 and retry_ticks_max"
        );
        assert!(
            self.append_bytes_max > 0 && self.inflight_bytes_max > 0,
            "append_bytes_max and inflight_bytes_max must not be 0"
        );
        assert!(self.load_bytes_max > 0, "load_bytes_max must not be 0");
        assert!(self.apply_bytes_max > 0, "apply_bytes_max must not be 0");
        assert!(self.inflight_messages_max > 0, "inflight_messages_max must not be 0");
        assert!(self.reads_waiting_max > 0, "reads_waiting_max must not be 0");
        assert!(self.read_rounds_max > 0, "read_rounds_max must not be 0");
    }
}
