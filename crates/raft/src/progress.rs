//! What a leader knows about one follower, and what it may send to it next.

use std::collections::VecDeque;

use crate::clocks::ClockReading;
use crate::limits::Limits;
#[cfg(feature = "sabotage")]
use crate::state_encoder::StateEncoder;
use crate::types::{Index, Round};

/// The most times that the timeout of a probe doubles.
const PROBE_DOUBLINGS_MAX: u32 = 5;

/// How the leader sends its log to a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProgressState {
    /// The leader does not know how much of the logs is equal. It sends one append at a time until one is
    /// accepted.
    Probe,
    /// The logs are equal up to `match_index`. Appends follow each other without waiting for answers.
    Replicate,
    /// The next entry is no longer in the leader's log. The leader offers its snapshot and sends no entries
    /// until the follower has reached the start of the leader's log.
    Snapshot,
}

/// The state of one follower.
///
/// Invariants:
/// - `match_index` < `next_index`.
/// - `match_index` never decreases: the follower has this part on disk.
/// - Only entries between the two indexes are in flight, and only in the state `Replicate`.
/// - In the state `Snapshot`, `next_index` is at most the start of the leader's log.
#[derive(Clone, Debug)]
pub struct Progress {
    match_index: Index,
    next_index: Index,
    state: ProgressState,
    /// The last index and the size in bytes of each unacknowledged append, in order.
    inflight: VecDeque<(Index, usize)>,
    inflight_bytes: usize,
    /// The follower has received everything up to this index, perhaps only in memory.
    received: Index,
    /// The first index of the entries that the leader's disk is reading for this follower.
    loading: Option<Index>,
    /// A probe or a snapshot offer has been sent and not answered.
    is_probe_out: bool,
    /// How many probes or offers in a row were lost.
    probes_lost: u32,
    sent_tick: u64,
    heard_tick: u64,
    clock: ClockReading,
    /// This leader's monotonic clock when the follower's clocks arrived.
    clock_steady: u64,
    echoed: Round,
    advertised_commit: Index,
    /// When a client last started to wait at this follower, and the last index of the log at that time.
    client_waiting: Option<(u64, Index)>,
}

impl Progress {
    /// A new follower. `last` is the last index of the leader's log.
    pub(crate) fn new(last: Index, now_tick: u64) -> Self {
        Self {
            match_index: Index::ZERO,
            next_index: last.next(),
            state: ProgressState::Probe,
            inflight: VecDeque::new(),
            inflight_bytes: 0,
            received: Index::ZERO,
            loading: None,
            is_probe_out: false,
            probes_lost: 0,
            sent_tick: now_tick,
            heard_tick: now_tick,
            clock: ClockReading::default(),
            clock_steady: 0,
            echoed: Round::default(),
            advertised_commit: Index::ZERO,
            client_waiting: None,
        }
    }

    /// The follower's log is equal to the leader's up to this index, and durable.
    pub fn match_index(&self) -> Index {
        self.match_index
    }

    /// The next index to send.
    pub fn next_index(&self) -> Index {
        self.next_index
    }

    /// How the leader sends its log to this follower.
    pub fn state(&self) -> ProgressState {
        self.state
    }

    /// Bytes of entries that are sent and not acknowledged.
    pub fn inflight_bytes(&self) -> usize {
        self.inflight_bytes
    }

    /// Append messages with entries that are sent and, as far as the leader knows, have not arrived.
    pub fn inflight_messages(&self) -> usize {
        self.inflight.len() - self.inflight.partition_point(|(last, _)| *last <= self.received)
    }

    /// When the leader last received a message from this follower, in ticks ([`crate::Node::ticks`]).
    pub fn heard_tick(&self) -> u64 {
        self.heard_tick
    }

    /// The follower's clocks in its last answer to a heartbeat.
    pub fn clock(&self) -> ClockReading {
        self.clock
    }

    /// The follower's wall clock now, if it has not jumped since the last answer; 0 before the first answer.
    /// The elapsed time comes from this leader's monotonic clock, because the leader's own wall clock may
    /// jump.
    pub(crate) fn wall_clock(&self, steady: u64) -> u64 {
        let passed = steady.saturating_sub(self.clock_steady);
        if self.clock.wall == 0 { 0 } else { self.clock.wall.saturating_add(passed) }
    }

    /// The last read round that this follower has confirmed.
    pub(crate) fn echoed(&self) -> Round {
        self.echoed
    }

    /// Records that a message has arrived in the current term.
    pub(crate) fn heard(&mut self, now_tick: u64) {
        self.heard_tick = now_tick;
    }

    /// Records the answer to a heartbeat. Answers may arrive out of order, so the round never decreases.
    pub(crate) fn echo(&mut self, round: Round) {
        self.echoed = self.echoed.max(round);
    }

    /// Records the follower's clocks.
    pub(crate) fn note_clock(&mut self, clock: ClockReading, steady: u64) {
        (self.clock, self.clock_steady) = (clock, steady);
    }

    /// Whether the follower has answered recently, and knows how much time has passed.
    pub(crate) fn knows_time(&self, now_tick: u64, heartbeat_ticks: u32) -> bool {
        now_tick - self.heard_tick <= 2 * u64::from(heartbeat_ticks) && self.clock.replicated > 0
    }

    /// Whether an append or a snapshot offer may be sent now. `last` is the last index of the leader's log.
    pub(crate) fn may_send(&self, last: Index, limits: &Limits) -> bool {
        match self.state {
            ProgressState::Probe | ProgressState::Snapshot => !self.is_probe_out,
            ProgressState::Replicate => {
                self.next_index <= last
                    && self.inflight_messages() < limits.inflight_messages_max
                    && self.inflight_bytes < limits.inflight_bytes_max
            }
        }
    }

    /// Records an append with the entries from `next_index` to `last`.
    pub(crate) fn sent(&mut self, last: Index, bytes: usize, commit: Index, now_tick: u64) {
        assert!(last >= self.next_index.previous(), "an append that does not start at next_index");
        self.sent_tick = now_tick;
        match self.state {
            ProgressState::Snapshot => panic!("an append to a follower that needs a snapshot"),
            ProgressState::Probe => self.is_probe_out = true,
            ProgressState::Replicate => {
                if last >= self.next_index {
                    self.inflight.push_back((last, bytes));
                    self.inflight_bytes += bytes;
                    self.next_index = last.next();
                }
            }
        }
        self.advertise_commit(commit.min(last));
    }

    /// Records that the next entries are read from the disk, and returns their first index. `None` if an
    /// earlier read has not ended.
    pub(crate) fn begin_load(&mut self) -> Option<Index> {
        self.loading.is_none().then(|| *self.loading.insert(self.next_index))
    }

    /// Records the end of the read that began at `first`. Returns whether its entries are to be sent now.
    pub(crate) fn end_load(&mut self, first: Index) -> bool {
        let is_awaited = self.loading.take_if(|loading| *loading == first).is_some();
        is_awaited && self.state == ProgressState::Replicate && self.next_index == first
    }

    /// Enters the state `Snapshot` without an offer. The follower's next entry is no longer in the leader's
    /// log.
    pub(crate) fn await_snapshot(&mut self) {
        if self.state != ProgressState::Snapshot {
            self.restart_probing();
            self.state = ProgressState::Snapshot;
        }
        self.check();
    }

    /// Records the offer of a snapshot.
    pub(crate) fn offered(&mut self, now_tick: u64) {
        self.await_snapshot();
        self.is_probe_out = true;
        self.sent_tick = now_tick;
        self.check();
    }

    /// Records that the follower has the log up to `matched` on disk. `start` is the start of the leader's
    /// log.
    pub(crate) fn advance(&mut self, matched: Index, start: Index) {
        let is_news = matched > self.match_index;
        self.match_index = self.match_index.max(matched);
        let is_found = match self.state {
            // An older acknowledgement does not answer the probe.
            ProgressState::Probe => matched.next() >= self.next_index,
            ProgressState::Replicate => false,
            // Entries can follow again, wherever the follower got the earlier ones from.
            ProgressState::Snapshot => self.match_index >= start,
        };
        if is_found {
            self.state = ProgressState::Replicate;
        }
        // The follower has installed an older snapshot. That is progress too, so the next offer need not
        // wait.
        if is_found || self.state == ProgressState::Snapshot && is_news {
            self.is_probe_out = false;
            self.probes_lost = 0;
        }
        self.next_index = self.next_index.max(self.match_index.next());
        while let Some(&(last, bytes)) = self.inflight.front()
            && last <= self.match_index
        {
            self.inflight.pop_front();
            self.inflight_bytes -= bytes;
        }
        self.check();
    }

    /// Records that the follower has all entries up to `last`, perhaps not on disk yet. This also answers a
    /// probe, because a follower whose disk is full sends no other answer.
    pub(crate) fn received(&mut self, last: Index) {
        sabotage!(received(self, last));
        let is_known = last > Index::ZERO;
        if is_known && self.state == ProgressState::Probe && last.next() >= self.next_index {
            self.state = ProgressState::Replicate;
            self.is_probe_out = false;
            self.probes_lost = 0;
            self.next_index = last.next();
        }
        // The bytes still count as in flight: they use the follower's memory.
        self.received = self.received.max(last);
        self.check();
    }

    /// Whether this rejection is current: an old one may arrive after the follower has moved on.
    pub(crate) fn is_rejection_current(&self, base: Index) -> bool {
        let is_above_match = base >= self.next_index_min();
        match self.state {
            ProgressState::Probe => self.is_probe_out && base == self.next_index.previous() && is_above_match,
            ProgressState::Replicate => is_above_match && base < self.next_index,
            ProgressState::Snapshot => false,
        }
    }

    /// Records that the follower has rejected `base`. The logs may be equal up to `hint`, so the next probe
    /// starts there.
    pub(crate) fn regress_next(&mut self, base: Index, hint: Index) {
        assert!(self.is_rejection_current(base), "a stale rejection");
        // Never above the rejected base, so that probing ends whatever the hint says.
        self.next_index = hint.next().min(base).max(self.next_index_min());
        self.restart_probing();
        self.check();
    }

    /// The lowest value of `next_index`. The follower never needs entries that it has acknowledged.
    fn next_index_min(&self) -> Index {
        sabotage!(next_index_min());
        self.match_index.next()
    }

    /// Returns to the state `Probe`. All appends in flight count as lost.
    fn restart_probing(&mut self) {
        self.state = ProgressState::Probe;
        self.inflight.clear();
        self.inflight_bytes = 0;
        self.received = Index::ZERO;
        self.is_probe_out = false;
        self.probes_lost = 0;
        // The follower may not have received the commit index in these appends either.
        self.advertised_commit = Index::ZERO;
    }

    /// Whether an answer is late. A probe can contain a megabyte, so a slow network or disk looks like a
    /// loss. Therefore, the timeout doubles with each probe that is lost.
    pub(crate) fn is_overdue(&self, now_tick: u64, ticks: u32) -> bool {
        let (is_out, doublings) = match self.state {
            ProgressState::Probe | ProgressState::Snapshot => {
                (self.is_probe_out, self.probes_lost.min(PROBE_DOUBLINGS_MAX))
            }
            ProgressState::Replicate => (self.match_index.next() < self.next_index, 0),
        };
        is_out && now_tick - self.sent_tick >= u64::from(ticks) << doublings
    }

    /// Counts the probe or snapshot offer as lost, so that it may be sent again.
    pub(crate) fn forget_probe(&mut self) {
        self.is_probe_out = false;
        self.probes_lost += 1;
    }

    /// The commit index for a heartbeat: only as far as the follower's log is known to be equal.
    pub(crate) fn heartbeat_commit(&self, commit: Index) -> Index {
        commit.min(self.match_index)
    }

    /// Records that a message with this commit index has been sent.
    pub(crate) fn advertise_commit(&mut self, commit: Index) {
        self.advertised_commit = self.advertised_commit.max(commit);
    }

    /// Records that a client starts to wait at this follower. `last` is the last index of the log.
    pub(crate) fn client_waits(&mut self, last: Index, now_tick: u64) {
        self.client_waiting = Some((now_tick, last));
    }

    /// Whether the follower needs the commit index in a message of its own. Such a message costs as much as
    /// an append, so only a follower with a waiting client gets one, and only after it has acknowledged all
    /// appends: one message then covers all of them.
    pub(crate) fn needs_commit_notice(&self, commit: Index, now_tick: u64, limits: &Limits) -> bool {
        self.has_waiting_client(now_tick, limits)
            && self.state == ProgressState::Replicate
            && self.inflight.is_empty()
            && self.advertised_commit < self.heartbeat_commit(commit)
    }

    /// The last index that was sent, if the follower has not been told that some of the sent entries are
    /// committed.
    pub(crate) fn untold_commit(&self, commit: Index) -> Option<Index> {
        let sent = self.next_index.previous();
        (self.state == ProgressState::Replicate && self.advertised_commit < commit.min(sent)).then_some(sent)
    }

    /// Like [`Self::untold_commit`], if a client waits at the follower and the last append left more than a
    /// tick ago.
    pub(crate) fn late_commit(&self, commit: Index, now_tick: u64, limits: &Limits) -> Option<Index> {
        let is_late = now_tick - self.sent_tick > 1 && self.has_waiting_client(now_tick, limits);
        self.untold_commit(commit).filter(|_| is_late)
    }

    /// Whether a client waits at this follower: the follower has not been told yet that the client's entries
    /// are committed, or the client started to wait recently.
    pub(crate) fn has_waiting_client(&self, now_tick: u64, limits: &Limits) -> bool {
        let has_waiting_client = |(tick, last): (u64, Index)| {
            self.advertised_commit < last || now_tick - tick < u64::from(limits.notice_ticks)
        };
        limits.notice_ticks == u32::MAX || self.client_waiting.is_some_and(has_waiting_client)
    }

    // All fields are listed, so that a new field cannot be forgotten here.
    #[cfg(feature = "sabotage")]
    pub(crate) fn encode_state(&self, now_tick: u64, limits: &Limits, out: &mut StateEncoder<'_>) {
        let Self {
            match_index,
            next_index,
            state,
            inflight,
            inflight_bytes: _,
            received: _,
            loading: _,
            is_probe_out,
            probes_lost,
            sent_tick,
            heard_tick,
            clock: ClockReading { wall, replicated },
            clock_steady,
            echoed,
            advertised_commit,
            client_waiting,
        } = self;
        let doublings = (*probes_lost).min(PROBE_DOUBLINGS_MAX);
        let sent_age = (now_tick - sent_tick).min(u64::from(limits.heartbeat_ticks) << doublings);
        let heard_age = (now_tick - heard_tick).min(u64::from(limits.election_ticks_max));
        for number in [match_index.0, next_index.0, sent_age, heard_age, u64::from(doublings)] {
            out.number(number);
        }
        for number in [*wall, *replicated, *clock_steady] {
            out.number(number);
        }
        if limits.notice_ticks != u32::MAX {
            let (tick, last) = client_waiting.map_or((0, 0), |(tick, last)| (tick, last.0));
            out.number((now_tick - tick).min(u64::from(limits.notice_ticks)));
            out.number(if advertised_commit.0 < last { last } else { 0 });
        }
        for number in [*state as u64, u64::from(*is_probe_out), echoed.0, advertised_commit.0] {
            out.number(number);
        }
        // `received` is encoded only through its effect on the appends in flight.
        out.length(inflight.len() - self.inflight_messages());
        out.length(inflight.len());
        for &(last, bytes) in inflight {
            out.number(last.0);
            out.length(bytes);
        }
    }

    fn check(&self) {
        assert!(self.match_index < self.next_index, "match {} next {}", self.match_index, self.next_index);
        assert!(
            self.state == ProgressState::Replicate || self.inflight.is_empty(),
            "in flight while not replicating"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limits() -> Limits {
        Limits {
            heartbeat_ticks: 2,
            election_ticks_min: 10,
            election_ticks_max: 20,
            election_backoff_max: 1,
            retry_ticks_min: 3,
            retry_ticks_max: 6,
            entry_bytes_max: 100,
            append_bytes_max: 100,
            load_bytes_max: 100,
            inflight_bytes_max: 50,
            inflight_messages_max: 3,
            uncommitted_bytes_max: 100,
            apply_bytes_max: 100,
            reads_waiting_max: 1,
            read_rounds_max: 1,
            notice_ticks: u32::MAX,
            defers_entries: false,
        }
    }

    /// A follower that matches up to 10; the log ends at 20.
    fn replicating() -> Progress {
        let mut progress = Progress::new(Index(10), 0);
        progress.sent(Index(10), 0, Index::ZERO, 0);
        progress.advance(Index(10), Index::ZERO);
        assert_eq!(progress.state(), ProgressState::Replicate);
        progress
    }

    #[test]
    fn a_follower_that_stores_nothing_gets_more_until_the_limit_of_bytes() {
        let mut progress = replicating();
        let mut last = Index(10);
        while progress.may_send(Index(1_000), &limits()) {
            last = last.next();
            progress.sent(last, 10, Index::ZERO, 1);
            progress.received(last);
        }
        assert_eq!((last, progress.inflight_bytes(), progress.inflight_messages()), (Index(15), 50, 0));
        progress.advance(Index(12), Index::ZERO);
        assert_eq!((progress.inflight_bytes(), progress.inflight_messages()), (30, 0));
        progress.advance(last, Index::ZERO);
        assert_eq!((progress.inflight_bytes(), progress.inflight_messages()), (0, 0));
    }

    #[test]
    fn only_the_answer_to_the_probe_ends_probing() {
        let mut progress = Progress::new(Index(10), 0);
        assert!(progress.may_send(Index(10), &limits()));
        progress.sent(Index(10), 0, Index::ZERO, 0);
        assert!(!progress.may_send(Index(20), &limits()));
        progress.advance(Index(5), Index::ZERO);
        assert_eq!((progress.state(), progress.match_index()), (ProgressState::Probe, Index(5)));
        progress.advance(Index(10), Index::ZERO);
        assert_eq!((progress.state(), progress.next_index()), (ProgressState::Replicate, Index(11)));
    }

    #[test]
    fn each_rejection_lowers_the_next_index() {
        let mut progress = Progress::new(Index(10), 0);
        progress.sent(Index(10), 0, Index::ZERO, 0);
        progress.regress_next(Index(10), Index(15));
        assert_eq!(progress.next_index(), Index(10));
        progress.sent(Index(9), 0, Index::ZERO, 0);
        assert!(!progress.is_rejection_current(Index(10)));
        progress.regress_next(Index(9), Index(3));
        assert_eq!(progress.next_index(), Index(4));
    }

    #[test]
    fn next_index_stays_above_match_index() {
        let mut progress = replicating();
        progress.sent(Index(12), 10, Index::ZERO, 0);
        assert!(!progress.is_rejection_current(Index(10)));
        assert!(!progress.is_rejection_current(Index(13)));
        progress.regress_next(Index(12), Index(1));
        assert_eq!((progress.match_index(), progress.next_index()), (Index(10), Index(11)));
    }

    #[test]
    fn messages_and_bytes_in_flight_are_limited() {
        let mut progress = replicating();
        for last in 11..=13 {
            assert!(progress.may_send(Index(20), &limits()));
            progress.sent(Index(last), 1, Index::ZERO, 0);
        }
        assert!(!progress.may_send(Index(20), &limits()));
        progress.advance(Index(12), Index::ZERO);
        assert_eq!((progress.inflight_messages(), progress.inflight_bytes()), (1, 1));
        progress.sent(Index(14), 60, Index::ZERO, 0);
        assert!(!progress.may_send(Index(20), &limits()));
    }

    #[test]
    fn snapshot_offers_end_when_the_log_can_continue() {
        let mut progress = replicating();
        progress.sent(Index(12), 10, Index(12), 0);
        progress.offered(0);
        assert_eq!((progress.state(), progress.inflight_messages()), (ProgressState::Snapshot, 0));
        assert!(!progress.may_send(Index(40), &limits()) && !progress.is_rejection_current(Index(12)));
        // First an old acknowledgement, then one for a snapshot that is not enough. The latter is progress,
        // so the next offer may be sent at once.
        progress.advance(Index(10), Index(30));
        assert!(!progress.may_send(Index(40), &limits()));
        progress.advance(Index(20), Index(30));
        assert_eq!((progress.state(), progress.next_index()), (ProgressState::Snapshot, Index(21)));
        assert!(progress.may_send(Index(40), &limits()));
        progress.offered(0);
        progress.advance(Index(30), Index(30));
        assert_eq!((progress.state(), progress.next_index()), (ProgressState::Replicate, Index(31)));
        assert!(progress.needs_commit_notice(Index(30), 0, &limits()));
    }

    #[test]
    fn each_offer_waits_twice_as_long_as_the_one_before() {
        let mut progress = replicating();
        let mut now = 0;
        let mut waits = Vec::new();
        for _ in 0..8 {
            progress.offered(now);
            let wait = (0..).find(|wait| progress.is_overdue(now + wait, 2)).unwrap();
            waits.push(wait);
            now += wait;
            progress.forget_probe();
        }
        assert_eq!(waits, [2, 4, 8, 16, 32, 64, 64, 64]);
    }

    #[test]
    fn commit_index_is_sent_after_the_last_acknowledgement() {
        let mut progress = replicating();
        assert!(progress.needs_commit_notice(Index(10), 0, &limits()));
        progress.sent(Index(12), 10, Index(5), 0);
        assert!(!progress.needs_commit_notice(Index(10), 0, &limits()));
        progress.advance(Index(12), Index::ZERO);
        assert!(progress.needs_commit_notice(Index(12), 0, &limits()));
        progress.advertise_commit(progress.heartbeat_commit(Index(20)));
        assert!(!progress.needs_commit_notice(Index(20), 0, &limits()));
    }
}
