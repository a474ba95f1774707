//! The replicated time between two log entries.
//!
//! TTLs depend on how much time has *passed*. So every server measures the time since the latest entry with
//! its monotonic clock, and a leader stamps its entries with the result. Wall clocks are used only if no
//! server knows how much time has passed, and to slow the replicated time down. Wall clocks never speed the
//! replicated time up, because keys and sessions would then expire early.

use quorate_raft::{ClockReading, Clocks, Entry, Payload, Term};

use super::Group;
use crate::event::{Now, TICK_MS};
use crate::machine::entry;

/// The most microseconds per tick by which the wall clocks slow the replicated time down: 0.05 %. The clock
/// of a healthy machine drifts as much.
const CORRECTION_US: u64 = TICK_MS * 1_000 / 2_000;
/// An entry that arrives late sets a follower's time back by at most this fraction (1/n) of the time since
/// the previous entry. So a follower that applies entries slowly does not lose that time, and a follower with
/// a fast clock still follows the leader.
const SETBACK_PART: u64 = 16;
/// The longest plausible downtime of all servers, in milliseconds. Wall clocks that show a longer downtime
/// are wrong, for example because all machines have started in the wrong year.
const OFF_MS_MAX: u64 = 100 * 24 * 3_600 * 1_000;

/// This server's estimate of the replicated time. Kept in microseconds, because corrections are small.
#[derive(Debug)]
pub(super) struct ReplicatedClock {
    /// The replicated time at `steady_us`; 0 before the first entry.
    time_us: u64,
    /// The highest replicated time that this server has proposed or applied, in milliseconds.
    pub(super) stamp_ms: u64,
    /// The latest reading of this machine's clocks.
    now: Now,
    /// [`Now::steady_us`] when the latest entry arrived, and its term.
    entry: (u64, Term),
    /// Whether this server knows how much time has passed since the latest entry. After a start, it does not.
    is_known: bool,
}

impl ReplicatedClock {
    /// Creates the clock after a start. `stamp_ms` is the time of the latest entry that this server has
    /// applied.
    pub(super) fn new(stamp_ms: u64, now: Now) -> Self {
        Self {
            time_us: stamp_ms.saturating_mul(1_000),
            stamp_ms,
            now,
            entry: (now.steady_us, Term::ZERO),
            is_known: false,
        }
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.time_us / 1_000
    }

    pub(super) fn pass(&mut self, now: Now) {
        if self.time_us > 0 {
            self.time_us = self.time_us.saturating_add(now.steady_us.saturating_sub(self.now.steady_us));
        }
        self.now = Now { steady_us: self.now.steady_us.max(now.steady_us), ..now };
    }

    /// The reading of this server's clocks that is reported to other servers.
    fn reading(&self) -> ClockReading {
        let replicated = if self.is_known { self.now_ms() } else { 0 };
        // Zero means "no clock known".
        ClockReading { wall: self.now.wall_ms.max(1), replicated }
    }

    /// Follows the timestamp of an entry from another server. The entry was made earlier, so the replicated
    /// time is at least that timestamp. A new leader may continue with a slightly earlier time, and then all
    /// servers adopt that time. Otherwise the next leader would let keys and sessions expire early.
    fn follow(&mut self, stamp_ms: u64, term: Term) {
        let (before_us, before) = std::mem::replace(&mut self.entry, (self.now.steady_us, term));
        let setback_us =
            if term == before { (self.now.steady_us - before_us) / SETBACK_PART } else { self.time_us };
        self.time_us = stamp_ms.saturating_mul(1_000).max(self.time_us.saturating_sub(setback_us));
    }

    /// Restarts the clock at the time of an installed snapshot, which may have been taken long ago.
    pub(super) fn installed(&mut self, stamp_ms: u64, term: Term) {
        (self.time_us, self.entry) = (stamp_ms.saturating_mul(1_000), (self.now.steady_us, term));
        (self.stamp_ms, self.is_known) = (stamp_ms, false);
    }

    /// Advances the time to at least `stamp_ms`.
    fn reach(&mut self, stamp_ms: u64) {
        self.time_us = self.time_us.max(stamp_ms.saturating_mul(1_000));
    }

    /// Learns from the voters' clocks how much time has passed. Needed if this server leads just after its
    /// start.
    fn learn(&mut self, clocks: &Clocks) {
        self.is_known = true;
        // If no server was running, only the wall clocks know the length of the downtime.
        let now_ms = if clocks.replicated > 0 { clocks.replicated } else { clocks.reached };
        if self.time_us == 0 || now_ms.saturating_sub(self.now_ms()) <= OFF_MS_MAX {
            self.reach(now_ms);
        }
    }

    /// Slows the replicated time down while the wall clocks of a majority show an earlier time. Called at
    /// every tick; `clocks` is set if this server leads.
    fn correct(&mut self, clocks: Option<Clocks>) {
        let Some(clocks) = clocks.filter(|_| self.is_known) else { return };
        let ahead_us = self.time_us.saturating_sub(clocks.not_passed.saturating_mul(1_000));
        self.time_us -= CORRECTION_US.min(ahead_us);
    }

    #[cfg(feature = "sabotage")]
    fn hurry(&mut self, clocks: &Clocks) {
        let behind_us = clocks.reached.saturating_mul(1_000).saturating_sub(self.time_us);
        self.time_us += CORRECTION_US.min(behind_us);
    }
}

impl Group {
    /// Advances the replicated time to this reading of the machine's clocks.
    pub(crate) fn pass_time(&mut self, now: Now) {
        self.clock.pass(now);
    }

    /// Gives Raft a fresh clock reading, which Raft reports to the leader. The leader must not get a reading
    /// from before this process was suspended or its time was set back. The reading has no replicated time if
    /// this server does not know that time.
    pub(crate) fn tell_time(&mut self) {
        self.node.set_clock(self.clock.reading(), self.clock.now.steady_us / 1_000);
    }

    /// The current replicated time in milliseconds. `None` if this server does not lead, or does not know yet
    /// how much time has passed since the latest entry: a session that is opened with an old time would
    /// expire too early.
    pub(super) fn time_ms(&mut self) -> Option<u64> {
        sabotage!(time_ms(self));
        // A child that follows takes the time from its parent, and makes no entries of its own.
        if !self.is_leader() || self.machine.following().is_some() {
            return None;
        }
        if !self.clock.is_known {
            // Before it has applied everything, this server does not know the latest entry.
            let has_applied_all = self.node.is_leader_ready() && !self.has_backlog();
            self.clock.learn(&self.node.clocks().filter(|_| has_applied_all)?);
        }
        Some(self.clock.now_ms())
    }

    /// The replicated time for a reply, as far as this leader knows it.
    pub(super) fn clock_ms(&mut self) -> u64 {
        self.time_ms().unwrap_or(self.clock.stamp_ms)
    }

    /// The timestamp of the next entry. `None` if [`Group::time_ms`] is `None`, or if this server must not
    /// propose.
    pub(super) fn next_stamp(&mut self) -> Option<u64> {
        // A server that has stopped at a quarantined write leads only to pass its log on. Its state is too
        // old for proposals.
        if self.is_holding() {
            return None;
        }
        self.clock.stamp_ms = self.clock.stamp_ms.max(self.time_ms()?);
        Some(self.clock.stamp_ms)
    }

    #[cfg(feature = "sabotage")]
    pub(crate) fn hurry_time(&mut self) {
        if let Some(clocks) = self.node.clocks().filter(|_| self.clock.is_known) {
            self.clock.hurry(&clocks);
        }
    }

    #[cfg(feature = "sabotage")]
    pub(crate) fn known_or_not_ms(&self) -> u64 {
        self.clock.now_ms()
    }

    #[cfg(feature = "sabotage")]
    pub(crate) fn knows_time(&self) -> bool {
        self.clock.reading().replicated > 0
    }

    /// Follows the timestamps of entries that are being written to the log.
    pub(super) fn follow_time(&mut self, entries: &[Entry]) {
        let is_own = |entry: &Entry| self.is_leader() && entry.position.term == self.node.term();
        let is_by_another = entries.last().is_some_and(|entry| !is_own(entry));
        let latest = entries.iter().rev().take_while(|entry| !is_own(entry)).find_map(|entry| {
            let Payload::Data(payload) = &entry.payload else { return None };
            Some((entry::batch_head(payload)?.0, entry.position.term, entry::is_follow(payload)))
        });
        if is_by_another {
            // Writes that this server proposed when it led may be lost now, and then their times do not
            // count.
            self.clock.stamp_ms = self.machine.now_ms();
        }
        if let Some((stamp_ms, term, is_of_parent)) = latest {
            self.clock.follow(stamp_ms, term);
            if is_of_parent {
                self.take_parents_time(stamp_ms);
            }
            self.tell_time();
        }
    }

    /// Continues the replicated time of the parent, which this child follows. The wall clocks must not
    /// decide: if they are ahead of the parent's time, keys and sessions would expire early.
    pub(super) fn take_parents_time(&mut self, clock_ms: u64) {
        sabotage!(take_parents_time());
        self.clock.reach(clock_ms);
        self.clock.is_known = true;
    }

    /// Advances the clock to the time of the state. Called after each applied entry.
    pub(super) fn note_time(&mut self) {
        let stamp_ms = self.machine.now_ms();
        self.clock.stamp_ms = self.clock.stamp_ms.max(stamp_ms);
        self.clock.reach(stamp_ms);
        self.clock.is_known |= self.gateway.has_fresh_entry();
    }

    pub(super) fn correct_time(&mut self) {
        sabotage!(correct_time(self));
        self.clock.correct(self.node.clocks());
    }
}
