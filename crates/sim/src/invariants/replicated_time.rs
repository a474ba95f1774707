//! Replicated time passes as true time does, whatever the wall clocks show. A deadline is the timestamp of an
//! entry plus a TTL. So no deadline comes early, and none is late by more than the duration of an election,
//! the time that messages need, and the drift of one clock. Wall clocks may slow the time down a little, but
//! never speed it up.
//!
//! The exception: if a majority of the servers has just started, only the wall clocks know for how long the
//! servers were down. Then the time may jump, but not beyond what a majority of these clocks has reached, so
//! that one clock that is years ahead cannot expire all sessions.

use std::collections::BTreeMap;

use quorate_raft::{Entry, Membership, Position, Term};
use quorate_replica::replica::TICK_MS;

use super::members::Members;
use super::{Violation, violation};
use crate::world::host::host_of;
use crate::world::network::HostIndex;
use crate::world::schedule::{MS, Micros};

/// The allowance for rounding: timestamps are whole milliseconds, and a check compares two timestamps.
const ROUNDING: Micros = 2 * MS;
/// How far the timestamps may run ahead of true time, which makes a deadline early. Keys expire one
/// millisecond after their deadline.
const EARLY_MAX: Micros = MS;
/// How much the wall clocks may slow the replicated time down, in microseconds per second.
const CORRECTION_PPM: u64 = 500;
/// The largest error with which a leader knows the wall clocks of the other servers.
const COMPARED_MS: u64 = 2 * TICK_MS;
/// The maximum amount of true time that the replicated time may lose at a change of the leader, besides the
/// time for which the latest entry and the followers' reports of the time were on their way.
const ELECTION: Micros = 1_000 * MS;

/// Compares the timestamps of committed entries with true time and with the servers' wall clocks.
#[derive(Debug)]
pub struct ReplicatedTime {
    /// The most by which the servers' monotonic clocks differ from true time, in microseconds per second.
    drift_ppm: u64,
    /// The highest time that each server's wall clock has shown, and the true time at which it did. A clock
    /// keeps running while the server is off. The highest time matters even after a clock has jumped back,
    /// because the server may already have reported it.
    shown: Vec<(u64, Micros)>,
    /// Each server's wall clock at its last step: the time that it reports to a leader. 0 before the server's
    /// first step.
    stepped_ms: Vec<u64>,
    /// The servers that know how much time has passed since the latest entry.
    knows: Vec<bool>,
    /// Whether a majority does not know the elapsed time.
    is_unknown: bool,
    /// When a majority last did not know the elapsed time.
    unknown_at: Micros,
    /// The beginning of each term since the latest committed timestamp.
    terms: BTreeMap<Term, Began>,
    /// For each uncommitted entry: when its leader wrote it, in the step that created the entry, and when
    /// another server last wrote it.
    made: BTreeMap<Position, (Micros, Micros)>,
    latest: Option<Stamp>,
    /// The lowest value of replicated time minus true time that was seen. True time counts here as the
    /// fastest clock measures it.
    lowest_lead: i64,
}

/// The clocks at the beginning of a term.
#[derive(Clone, Copy, Debug)]
struct Began {
    at: Micros,
    /// The lowest wall-clock time that any server can have reported since the term began.
    lowest_ms: u64,
    /// For how long the leader of the term had to wait for a follower's report of the time. The report can be
    /// that old, for example if it was queued behind a large message on a slow link.
    waited: Micros,
}

#[derive(Clone, Copy, Debug)]
struct Stamp {
    position: Position,
    made: Micros,
    /// When a server last wrote the entry.
    arrived: Micros,
    stamp_ms: u64,
}

impl ReplicatedTime {
    pub fn new(hosts: usize) -> Self {
        Self {
            drift_ppm: 0,
            shown: vec![(0, 0); hosts],
            stepped_ms: vec![0; hosts],
            knows: vec![false; hosts],
            is_unknown: true,
            unknown_at: 0,
            terms: BTreeMap::new(),
            made: BTreeMap::new(),
            latest: None,
            lowest_lead: i64::MAX,
        }
    }

    /// Sets the most by which the monotonic clocks of the servers drift, in microseconds per second.
    pub fn drifts_by(&mut self, ppm: u64) {
        self.drift_ppm = ppm;
    }

    pub fn shown(&mut self, host: HostIndex, wall_ms: u64, now: Micros) {
        if wall_ms >= self.latest_shown(host, now) {
            self.shown[host] = (wall_ms, now);
        }
    }

    /// The latest time that this wall clock can show now.
    fn latest_shown(&self, host: HostIndex, now: Micros) -> u64 {
        let (wall_ms, at) = self.shown[host];
        if wall_ms == 0 { 0 } else { wall_ms + now.saturating_sub(at) / MS }
    }

    /// Records a server's wall clock after a step.
    pub fn stepped(&mut self, host: HostIndex, wall_ms: u64) {
        self.stepped_ms[host] = wall_ms;
        self.terms.values_mut().for_each(|began| began.lowest_ms = wall_ms.min(began.lowest_ms));
    }

    /// Records whether this server knows how much time has passed since the latest entry. A server that has
    /// just started does not know.
    pub fn knows(&mut self, host: HostIndex, knows: bool, now: Micros, members: &Members) {
        let is_lost = |knows: &[bool], membership: &Membership| {
            membership.reached(|id| knows.get(host_of(id)).is_none_or(|knows| !knows))
        };
        // A membership that is not committed may take effect after a crash. So it counts too, with one
        // exception: if a majority knew the elapsed time until that membership was written, the new
        // membership does not justify a jump.
        let latest = members.written().last();
        let latest = latest.filter(|latest| self.is_unknown || !is_lost(&self.knows, latest));
        self.knows[host] = knows;
        let memberships = [Some(members.committed().1), latest];
        self.is_unknown =
            memberships.into_iter().flatten().any(|membership| is_lost(&self.knows, membership));
        if self.is_unknown {
            self.unknown_at = now;
        }
    }

    /// Records that a server is in this term.
    pub fn entered(&mut self, term: Term, now: Micros) {
        if self.terms.last_key_value().is_none_or(|(last, _)| *last < term) {
            let stepped = self.stepped_ms.iter().copied().filter(|stepped| *stepped > 0);
            let lowest_ms = stepped.min().unwrap_or_default();
            self.terms.insert(term, Began { at: now, lowest_ms, waited: 0 });
        }
    }

    /// Records that the leader of this term does not know the time yet.
    pub fn awaits_report(&mut self, term: Term, now: Micros) {
        if let Some(began) = self.terms.get_mut(&term) {
            began.waited = now - began.at;
        }
    }

    /// Records that a server writes these entries.
    pub fn wrote(&mut self, entries: &[Entry], now: Micros) {
        for entry in entries {
            self.made.entry(entry.position).or_insert((now, now)).1 = now;
            if let Some(latest) = self.latest.as_mut().filter(|latest| latest.position == entry.position) {
                latest.arrived = now;
            }
        }
    }

    /// Checks the timestamp of an entry that was just committed.
    ///
    /// # Errors
    /// If the replicated time was faster or slower than it may be.
    pub fn stamped(&mut self, position: Position, stamp_ms: u64, members: &Members) -> Result<(), Violation> {
        // Leaders since the latest timestamp may have consulted the wall clocks, although none of their
        // timestamps was committed. The time continues from the time that those leaders chose.
        let latest = self.latest.map_or(Position::default(), |latest| latest.position);
        // An entry of an earlier term with a higher index is lost.
        let is_since = |other: &Position| latest < *other && other.index <= position.index;
        let first_term = self.made.keys().filter(|other| is_since(other)).map(|other| other.term).min();
        let made = self.made.remove(&position);
        self.made.retain(|other, _| other.index > position.index);
        let began = first_term.and_then(|term| self.terms.get(&term).copied());
        let waited: Micros =
            self.terms.range_mut(..=position.term).map(|(_, began)| std::mem::take(&mut began.waited)).sum();
        self.terms = self.terms.split_off(&position.term);
        let (Some((made, arrived)), Some(began)) = (made, began) else {
            return Ok(());
        };
        let stamp = Stamp { position, made, arrived, stamp_ms };
        let true_time = |ppm: i64| made as i64 + made as i64 * ppm / 1_000_000;
        let lead = stamp_ms as i64 * 1_000 - true_time(self.drift_ppm as i64);
        let is_by_wall_clocks = self.unknown_at >= began.at;
        let before = self.latest.replace(stamp);
        let late = before.map_or(0, |before| {
            let passed = made.saturating_sub(before.made);
            let least = passed.saturating_sub(passed * (self.drift_ppm + CORRECTION_PPM) / 1_000_000);
            least.saturating_sub(stamp_ms.saturating_sub(before.stamp_ms) * MS)
        });
        let late_max = match before {
            Some(before) if before.position.term == position.term => ROUNDING,
            Some(before) => ELECTION + (before.arrived - before.made) + waited,
            None => ELECTION,
        };
        let is_late = late > late_max;
        if is_by_wall_clocks {
            // The time may have jumped.
            self.lowest_lead = lead;
            if stamp_ms + COMPARED_MS < began.lowest_ms && (is_late || before.is_none()) {
                let details = format!(
                    "entry {position} has the time {stamp_ms} ms, but all clocks showed at least {} ms when its term began",
                    began.lowest_ms
                );
                return violation("replicated time", details);
            }
            return self.check_wall_clocks(stamp, (before, began), members);
        }
        let early = lead.saturating_sub(self.lowest_lead);
        self.lowest_lead = self.lowest_lead.min(lead);
        if early > EARLY_MAX as i64 {
            let details = format!(
                "entry {position} has the time {stamp_ms} ms, {early} µs more than true time since an earlier entry: deadlines \
                 are early"
            );
            return violation("replicated time", details);
        }
        if is_late {
            let details = format!(
                "entry {position} has the time {stamp_ms} ms, {late} µs less than true time since the entry before: deadlines are \
                 late"
            );
            return violation("replicated time", details);
        }
        Ok(())
    }

    /// Checks that the time continues as before, or has jumped to a value that the wall clocks of a majority
    /// have reached. A majority of any membership that was ever written suffices, because an earlier
    /// membership may have chosen the time, and the clocks of newer members may be behind.
    fn check_wall_clocks(
        &self,
        stamp: Stamp,
        (before, began): (Option<Stamp>, Began),
        members: &Members,
    ) -> Result<(), Violation> {
        let Stamp { made, stamp_ms, .. } = stamp;
        let continued_ms = before.map_or(0, |before| {
            let passed = made.saturating_sub(before.made);
            before.stamp_ms + (passed + passed * self.drift_ppm / 1_000_000 + ROUNDING) / MS
        });
        let reached = members
            .written()
            .iter()
            .map(|members| members.reached(|id| self.latest_shown(host_of(id), made)));
        let reached_ms = reached.max().unwrap_or_default();
        // A leader that waits at a quarantined write reads the wall clocks long before its next entry. Its
        // monotonic clock may have been fast since then, and the clocks of the majority slow.
        let drifted_ms = made.saturating_sub(began.at) * 2 * self.drift_ppm / 1_000_000 / MS;
        if stamp_ms > continued_ms.max(reached_ms + COMPARED_MS + drifted_ms) {
            let details = format!(
                "the log says {stamp_ms} ms, but the clocks of a majority have only reached {reached_ms} ms"
            );
            return violation("replicated time", details);
        }
        Ok(())
    }
}
