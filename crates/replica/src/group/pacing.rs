//! Slows down the writers while a server that has just joined or started loses ground. Under full load, such
//! a server could never catch up, because it must do all the work of the others, and its backlog besides.
//! The same holds for the child of a split.
//!
//! One bad server must not slow the cluster for good. So the leader never paces for a standby, a silent
//! server, or a voter that has caught up since its start. Writers keep a part of their speed, and the leader
//! gives up on a server that gains nothing. Only the writes of gateways are paced, and no entry that the
//! leader makes itself, such as a promotion.

use std::collections::BTreeMap;

use quorate_raft::{Index, ProgressState};

use super::Group;
use super::replay::CAUGHT_UP_MS;
use crate::event::{PeerReport, TICK_MS};
use crate::status::{Laggard, Pace};

/// Writers get this percentage of the speed at which the server applies the log.
const TAKEN_PERCENT: u64 = 80;
/// Writers keep this fraction (1/n) of the speed that they had before.
const KEPT_PART: u64 = 3;
/// Writers that need longer than this many seconds for a usual backlog are too slow to cause a larger one.
const USUAL_BACKLOG_S: u64 = 32;
/// The shortest time between two reports from which speeds are computed.
const MEASURED_MS_MIN: u64 = 800;
/// A child is late if its backlog is what clients write in this time. Its reports pass two supervisors, so
/// even a child that keeps up can seem to be a second behind.
const CHILD_LATE_MS: u64 = 2_000;
/// A server is silent after this time without a report.
const SILENT_MS: u64 = 2_500;
/// Once a server has gained no ground for this time, writers get only the part that they keep. Bytes are only
/// an estimate of work, so a limit below the server's speed can still be too high.
const STALLED_MS: u64 = 2_000;
/// The leader gives up on a server that has gained no ground for this time, and then ignores that server for
/// `BACKOFF_MS`.
const PATIENCE_MS: u64 = 30_000;
const BACKOFF_MS: u64 = 300_000;
/// For this time, the transfer of a snapshot counts as a gain. A transfer is given the speed to end within
/// ten minutes.
const TRANSFER_MS_MAX: u64 = 900_000;
/// The most time for which unused speed is saved.
const CREDIT_MS_MAX: u64 = 100;
/// The most time for which entries delay the next one. It exceeds the time that the slowest script takes.
const DELAY_MS_MAX: u64 = 1_000;

/// What the leader has seen when a report of a server arrived.
#[derive(Clone, Copy, Debug)]
struct Sighting {
    at_ms: u64,
    applied: Index,
    last: Index,
}

/// How a server has fared between two reports. The speeds are in bytes of the log per second.
#[derive(Clone, Copy, Debug)]
struct Race {
    written: u64,
    taken: u64,
    behind_bytes: u64,
    behind_entries: u64,
    /// The server is receiving a snapshot, and the log that is kept for it may outgrow its room.
    is_transferring: bool,
}

impl Race {
    /// Whether the server applies the log, but gains little or no ground on the writers.
    fn is_close(&self) -> bool {
        self.taken > 0 && self.written * 100 > self.taken * TAKEN_PERCENT
    }

    /// Whether the server is too far behind to count as caught up. The backlog is measured in the time of
    /// the writers, because a few kilobytes of slow scripts can be many seconds of work.
    fn is_late(&self) -> bool {
        sabotage!(is_late());
        self.behind_bytes > self.written * CAUGHT_UP_MS / 1_000
    }
}

#[derive(Debug)]
struct Paced {
    pace: Pace,
    bytes_per_second_min: u64,
    since_ms: u64,
    least_behind_bytes: u64,
    least_behind_entries: u64,
    gained_ms: u64,
    heard_ms: u64,
}

/// The leader's decision about pacing. It paces for one laggard at a time.
#[derive(Debug, Default)]
pub(super) struct Pacing {
    is_allowed: bool,
    sightings: BTreeMap<Laggard, Sighting>,
    ignored_until_ms: BTreeMap<Laggard, u64>,
    paced: Option<Paced>,
    /// When the speed allows the next entry, in microseconds of uptime.
    free_at_us: u64,
}

impl Pacing {
    pub(super) fn new(is_allowed: bool) -> Self {
        Self { is_allowed, ..Self::default() }
    }

    /// The current limit, if there is one.
    pub(super) fn pace(&self, now_ms: u64) -> Option<Pace> {
        sabotage!(pace(self.paced.as_ref().map(|paced| paced.pace)));
        self.paced.as_ref().filter(|paced| now_ms - paced.heard_ms < SILENT_MS).map(|paced| paced.pace)
    }

    /// Whether the staged writes must wait. None times out: a write waits for at most a second behind other
    /// staged writes, and for [`DELAY_MS_MAX`] behind earlier entries.
    pub(super) fn holds(&self, staged_bytes: usize, now_ms: u64) -> bool {
        self.pace(now_ms).is_some_and(|pace| {
            self.free_at_us > (now_ms + TICK_MS) * 1_000 && staged_bytes as u64 <= pace.bytes_per_second
        })
    }

    /// Records an entry with writes.
    pub(super) fn spend(&mut self, bytes: usize, now_ms: u64) {
        let Some(pace) = self.pace(now_ms) else { return };
        let from_us = self.free_at_us.max(now_ms.saturating_sub(CREDIT_MS_MAX) * 1_000);
        let until_us = from_us + bytes as u64 * 1_000_000 / pace.bytes_per_second;
        self.free_at_us = until_us.min((now_ms + delay_ms_max()) * 1_000);
    }

    fn is_for(&self, laggard: Laggard) -> bool {
        self.paced.as_ref().is_some_and(|paced| paced.pace.laggard == laggard)
    }

    fn begin(&mut self, laggard: Laggard, written: u64, now_ms: u64) {
        if self.paced.is_none() && !self.ignored_until_ms.contains_key(&laggard) {
            self.paced = Some(Paced {
                pace: Pace { laggard, bytes_per_second: written },
                bytes_per_second_min: written.div_ceil(KEPT_PART),
                since_ms: now_ms,
                least_behind_bytes: u64::MAX,
                least_behind_entries: u64::MAX,
                gained_ms: now_ms,
                heard_ms: now_ms,
            });
        }
    }

    fn adjust(&mut self, laggard: Laggard, race: Race, now_ms: u64) {
        let Some(paced) = self.paced.as_mut().filter(|paced| paced.pace.laggard == laggard) else { return };
        paced.heard_ms = now_ms;
        if race.is_transferring && now_ms - paced.since_ms < TRANSFER_MS_MAX {
            paced.gained_ms = now_ms;
        } else if race.behind_bytes < paced.least_behind_bytes
            || race.behind_entries < paced.least_behind_entries
        {
            // Bytes alone would mislead, because the leader cannot count the entries that it has deleted.
            paced.least_behind_bytes = paced.least_behind_bytes.min(race.behind_bytes);
            paced.least_behind_entries = paced.least_behind_entries.min(race.behind_entries);
            paced.gained_ms = now_ms;
        }
        let allowed = if is_stalled(now_ms - paced.gained_ms) { 0 } else { race.taken * TAKEN_PERCENT / 100 };
        paced.pace.bytes_per_second = allowed.max(paced.bytes_per_second_min);
    }

    pub(super) fn tick(&mut self, is_leader: bool, now_ms: u64) {
        if !is_leader {
            self.sightings.clear();
            self.paced = None;
        }
        if let Some(hopeless) = self.paced.take_if(|paced| now_ms - paced.gained_ms > PATIENCE_MS) {
            self.ignored_until_ms.insert(hopeless.pace.laggard, now_ms + BACKOFF_MS);
        }
        // The reports of a child end with its split.
        self.paced
            .take_if(|it| matches!(it.pace.laggard, Laggard::Child(_)) && now_ms - it.heard_ms >= SILENT_MS);
        self.ignored_until_ms.retain(|_, until_ms| now_ms < *until_ms);
        self.sightings.retain(|_, seen| now_ms - seen.at_ms < SILENT_MS);
    }
}

fn is_stalled(without_gain_ms: u64) -> bool {
    sabotage!(is_stalled());
    without_gain_ms > STALLED_MS
}

fn delay_ms_max() -> u64 {
    sabotage!(delay_ms_max(CREDIT_MS_MAX));
    DELAY_MS_MAX
}

impl Group {
    /// The limit for the speed of writers, if this leader has one.
    pub(crate) fn pace(&self) -> Option<Pace> {
        self.pacing.pace(self.uptime_ms)
    }

    /// Begins, adjusts or ends the pacing for the server of this report.
    pub(crate) fn pace_for(&mut self, report: &PeerReport) {
        let server = report.node;
        let laggard = Laggard::Server(server);
        let Some(progress) = self.node.progress().and_then(|all| all.get(&server)) else { return };
        let kept_bytes =
            self.catch_ups.transfer_to(server).map_or(0, |it| self.node.outline().bytes_after(it));
        let is_transferring =
            progress.state() == ProgressState::Snapshot && kept_bytes > self.log_room_bytes() / 2;
        let Some(race) = self.measure_race(laggard, report.applied) else { return };
        let race = Race { is_transferring, ..race };
        let usual_bytes = self.usual_backlog_bytes();
        let is_joining = self.node.membership().joining().contains_key(&server);
        let is_voter = self.node.membership().is_voter(server);
        let is_far_behind = race.behind_bytes > usual_bytes;
        let is_late = report.is_starting && race.is_late();
        let is_outrun = is_far_behind
            && (race.is_transferring || race.is_close())
            && race.written > usual_bytes / USUAL_BACKLOG_S;
        if self.pacing.is_for(laggard) && !is_joining && !(is_voter && (is_far_behind || is_late)) {
            self.pacing.paced = None;
        } else if (is_joining || is_voter && report.is_starting) && (is_outrun || is_late && race.is_close())
        {
            self.pacing.begin(laggard, race.written, self.uptime_ms);
        }
        self.pacing.adjust(laggard, race, self.uptime_ms);
    }

    /// Begins or adjusts the pacing for a child. It lasts until the commit of the split, which needs a moment
    /// in which the child has no backlog at all.
    pub(crate) fn pace_for_child(&mut self, attempt: Index, applied: Index) {
        sabotage!(pace_for_child());
        let laggard = Laggard::Child(attempt);
        let Some(race) = self.measure_race(laggard, applied) else { return };
        if race.behind_bytes > race.written * CHILD_LATE_MS / 1_000 && race.is_close() {
            self.pacing.begin(laggard, race.written, self.uptime_ms);
        }
        self.pacing.adjust(laggard, race, self.uptime_ms);
    }

    /// `None` if this server does not pace, or if the last report is too recent.
    fn measure_race(&mut self, laggard: Laggard, applied: Index) -> Option<Race> {
        if !self.pacing.is_allowed || !self.is_leader() {
            return None;
        }
        let now = Sighting { at_ms: self.uptime_ms, applied, last: self.node.last().index };
        let before = *self.pacing.sightings.entry(laggard).or_insert(now);
        let elapsed_ms = Some(now.at_ms - before.at_ms).filter(|ms| *ms >= MEASURED_MS_MIN)?;
        self.pacing.sightings.insert(laggard, now);
        let outline = self.node.outline();
        let behind_bytes = outline.bytes_after(now.applied);
        let written_bytes = outline.bytes_after(before.last);
        let taken_bytes = if before.applied < self.node.start().index {
            // The server applies entries that this leader has deleted. They count like the latest entries.
            // The cap keeps an installed snapshot from overflowing the product.
            let written_entries = now.last.distance_from(before.last);
            let taken_entries = now.applied.distance_from(before.applied).min(2 * written_entries);
            taken_entries * written_bytes / written_entries.max(1)
        } else {
            outline.bytes_after(before.applied).saturating_sub(behind_bytes)
        };
        Some(Race {
            written: written_bytes * 1_000 / elapsed_ms,
            taken: taken_bytes * 1_000 / elapsed_ms,
            behind_bytes,
            behind_entries: now.last.distance_from(now.applied),
            is_transferring: false,
        })
    }
}

#[cfg(test)]
mod tests {
    use quorate_raft::NodeId;

    use super::*;

    fn newcomer() -> Laggard {
        Laggard::Server(NodeId::new(4).unwrap())
    }

    /// Writers that want 90,000 bytes a second, beside a server that takes this much. Returns what they write
    /// in each second.
    fn written_beside(taken: u64, seconds: u64, silent_from_s: u64) -> Vec<u64> {
        let server = newcomer();
        let mut pacing = Pacing::new(true);
        let mut race = Race {
            written: 90_000,
            taken,
            behind_bytes: 10_000_000,
            behind_entries: 0,
            is_transferring: false,
        };
        let second = |number: u64| {
            if number < silent_from_s {
                pacing.begin(server, race.written, number * 1_000);
                pacing.adjust(server, race, number * 1_000);
            }
            race.written = 0;
            for now_ms in (0..100).map(|tick| number * 1_000 + tick * TICK_MS) {
                pacing.tick(true, now_ms);
                if !pacing.holds(900, now_ms) {
                    pacing.spend(900, now_ms);
                    race.written += 900;
                }
            }
            race.behind_bytes = race.behind_bytes + race.written - taken;
            race.written
        };
        (0..seconds).map(second).collect()
    }

    #[test]
    fn writers_stay_below_a_server_for_as_long_as_it_gains_and_reports() {
        let written = written_beside(50_000, 110, 100);
        assert!(written[1..100].iter().all(|bytes| bytes.abs_diff(40_000) <= 900), "{written:?}");
        assert_eq!(written[102..], [90_000; 8]);
    }

    #[test]
    fn an_entry_delays_the_next_one_by_its_size_but_for_at_most_a_second() {
        let delays_ms = [50, 600, 60_000].map(|entry_bytes| {
            let mut pacing = Pacing::new(true);
            pacing.begin(newcomer(), 1_000, 0);
            pacing.spend(entry_bytes, 0);
            (0..).find(|now_ms| !pacing.holds(100, *now_ms)).unwrap() + TICK_MS
        });
        assert_eq!(delays_ms, [50, 600, 1_000]);
    }

    /// After a snapshot of the leader, the bytes begin again at 0, although the server is far behind.
    #[test]
    fn a_server_that_gains_only_in_entries_is_not_given_up() {
        let server = newcomer();
        let mut pacing = Pacing::new(true);
        pacing.begin(server, 900, 0);
        for second in 0..100 {
            let race = Race {
                written: 300,
                taken: 900,
                behind_bytes: 300 * second,
                behind_entries: 1_000 - second,
                is_transferring: false,
            };
            pacing.adjust(server, race, second * 1_000);
            pacing.tick(true, second * 1_000);
            assert!(pacing.is_for(server), "given up after {second} s");
        }
    }

    #[test]
    fn writers_keep_only_a_third_while_a_server_gains_nothing() {
        let server = newcomer();
        let mut pacing = Pacing::new(true);
        pacing.begin(server, 900, 0);
        let paces = [(0, 50), (1, 50), (2, 51), (3, 50), (4, 50), (5, 49)].map(|(second, behind)| {
            let race = Race {
                written: 900,
                taken: 900,
                behind_bytes: 100 * behind,
                behind_entries: behind,
                is_transferring: false,
            };
            pacing.adjust(server, race, second * 1_000);
            pacing.pace(second * 1_000).unwrap().bytes_per_second
        });
        assert_eq!(paces, [720, 720, 720, 300, 300, 720]);
    }

    #[test]
    fn a_hopeless_server_leaves_writers_a_third_and_is_given_up() {
        let written = written_beside(1_000, 300, u64::MAX);
        assert!(written[1..30].iter().all(|bytes| bytes.abs_diff(30_000) <= 900), "{written:?}");
        assert_eq!(written[31..], [90_000; 269]);
    }
}
