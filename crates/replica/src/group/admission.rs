//! Passes the requests of this server's clients to the gateway, as [`crate::admission`] allows.

use std::ops::RangeInclusive;

use bytes::Bytes;
use quorate_keyspace::view::WORK_NS;

use super::Group;
use crate::admission::charge::{Charge, Lane};
use crate::admission::{Waiting, WaitingRequest};
use crate::command::{Reply, ReplyError};
use crate::config::Config;
use crate::event::{ConnectionId, Outbox};
use crate::gateway::LongWrite;

/// The bound is this multiple of the shortest possible time for a commit. With a fixed bound, distant servers
/// would be idle for most of each round trip.
const COMMIT_TIME_FACTOR: u64 = 2;
/// A follower's lowest bound is higher by this fraction (1/n). Its writes stay in flight on their way to the
/// leader and back, during which they keep no server busy.
const FOLLOWER_PART: u64 = 2;
/// One step admits waiting writes for at most this fraction (1/n) of the bound. The writes of a step share an
/// entry, and with only one entry in flight, the servers would be idle until it is committed.
const STEP_PART: u64 = 3;
/// The estimates of work fit a slow machine. A faster machine would run out of work during each commit,
/// because its disk is not faster by as much. So for each percent by which the estimates exceed the processor
/// time, the lowest bound rises by this many percent.
const RAISE_FACTOR: u64 = 4;
/// The highest such rise, in percent. Beyond it, neighbours wait longer, and writers gain little.
const RAISE_PERCENT_MAX: u64 = 275;
/// The least processor time between two reports from which the speed of the machine is calculated.
const SPEED_SAMPLE_NS_MIN: u64 = 50_000_000;

/// The bound for the work in flight in each lane, and whether the lanes advance.
#[derive(Debug)]
pub(super) struct Lanes {
    bound_ns: u64,
    range_ns: RangeInclusive<u64>,
    /// How far the speed of this machine raises the lowest bound.
    raise_percent: u64,
    /// The processor time at the last report.
    processor_ns: u64,
    /// For each lane: when it last advanced or was idle, on the clock of requests. The time limit of a
    /// waiting request counts from then, so a request that only waits for its turn gets no error.
    advanced_ms: [u64; 2],
}

impl Lanes {
    pub(super) fn new(config: &Config) -> Self {
        let range_ns = config.work_in_flight_ns.clone();
        Self { bound_ns: *range_ns.start(), range_ns, raise_percent: 0, processor_ns: 0, advanced_ms: [0; 2] }
    }

    /// `fixed_ns` is what the writes since the last report have cost by their sizes alone. So the bound rises
    /// only while cheap writes take most of the processor time, and never because of scripts or reads.
    fn note_processor_time(&mut self, processor_ns: u64, fixed_ns: u64) {
        let used_ns = processor_ns.saturating_sub(std::mem::replace(&mut self.processor_ns, processor_ns));
        if used_ns >= SPEED_SAMPLE_NS_MIN {
            let excess_percent = fixed_ns.saturating_sub(used_ns) / (used_ns / 100);
            self.raise_percent = (RAISE_FACTOR * excess_percent).min(RAISE_PERCENT_MAX);
        }
    }

    fn set_commit_time(&mut self, time_us: u64, is_leader: bool) {
        let (start_ns, end_ns) = (*self.range_ns.start(), *self.range_ns.end());
        let of_role = if is_leader { 0 } else { start_ns / FOLLOWER_PART };
        let lowest_ns = start_ns + of_role.max(start_ns / 100 * self.raise_percent);
        self.bound_ns = time_us.saturating_mul(COMMIT_TIME_FACTOR * 1_000).max(lowest_ns).min(end_ns);
    }

    /// The work from which a write is slow. Only a few such writes fit into the bound, so the servers have
    /// nothing else to do while they wait for each other.
    pub(super) fn slow_work(&self) -> u64 {
        self.bound_ns / STEP_PART / WORK_NS
    }
}

impl Group {
    /// Learns how fast this machine is. The next [`Self::set_commit_time`] adapts the bound.
    pub(crate) fn note_processor_time(&mut self, processor_ns: u64) {
        self.lanes.note_processor_time(processor_ns, std::mem::take(&mut self.gateway.meter.fixed_write_ns));
    }

    /// Adapts the bound to the shortest possible time for a commit, and to the role of this server.
    pub(crate) fn set_commit_time(&mut self, time_us: u64) {
        self.lanes.set_commit_time(time_us, self.is_leader());
    }

    #[inline]
    pub(crate) fn in_flight_ns(&self, lane: Lane) -> u64 {
        self.gateway.in_flight().total_ns(lane) + self.reads.in_flight.total_ns(lane)
    }

    #[inline]
    fn room_ns(&self, lane: Lane) -> u64 {
        self.lanes.bound_ns.saturating_sub(self.in_flight_ns(lane))
    }

    /// Whether a new request is admitted at once.
    #[inline]
    pub(super) fn needs_no_turn(&self, connection: ConnectionId, charge: Charge) -> bool {
        let is_below_bound = self.room_ns(charge.lane) > 0;
        let database_ns = || self.gateway.in_flight().beside(charge) + self.reads.in_flight.beside(charge);
        is_below_bound && self.admission.is_empty()
            || self.admission.lets_pass(connection, charge, is_below_bound, database_ns())
    }

    /// Gives an admitted write to the gateway, with the earlier reads of its connection that still wait.
    #[inline]
    pub(super) fn start_write(
        &mut self,
        to: (ConnectionId, u64),
        encoded: Bytes,
        charge: Charge,
        arrived_ms: u64,
    ) {
        self.proposals.has_long_writes |= charge.can_be_long();
        let order = self.connections.entry(to.0).or_default();
        let mut before = Vec::new();
        if !order.reads.is_empty() {
            before.extend(order.reads.drain(..).filter_map(|id| self.reads.take(id)).map(|it| it.read));
        }
        order.last_write = Some(self.gateway.push(encoded, Some(to), before, charge, arrived_ms));
    }

    /// Admits the waiting requests for which there is room. Without a leader, they can as well wait here.
    /// Returns whether writes were left to the next step because of [`STEP_PART`].
    pub(super) fn admit_waiting(&mut self) -> bool {
        while let Some(write) = self.gateway.long_writes.pop() {
            self.rest_after(&write);
        }
        if self.admission.is_empty() || self.node.leader().is_none() {
            return false;
        }
        let kept_ns = self.room_ns(Lane::Write).saturating_sub(self.lanes.bound_ns.div_ceil(STEP_PART));
        let mut admitted = Vec::new();
        // A turn can move its connection to the other lane.
        while self.has_room()
            && Lane::BOTH.map(|lane| self.admit_turn(lane, kept_ns, &mut admitted)) != [false; 2]
        {}
        (1..=kept_ns).contains(&self.room_ns(Lane::Write)) && self.admission.has_turns(Lane::Write)
    }

    /// Returns whether there was a turn. `kept_ns` is the room for writes that is left to later steps, and
    /// `admitted` is an empty buffer.
    fn admit_turn(&mut self, lane: Lane, kept_ns: u64, admitted: &mut Vec<Waiting>) -> bool {
        let room_ns = [self.room_ns(Lane::Write).saturating_sub(kept_ns), self.room_ns(Lane::Read)];
        let Some(connection) = self.admission.take_turn(lane, room_ns, &self.gateway.meter, admitted) else {
            return false;
        };
        for Waiting { arrived_ms, request } in admitted.drain(..) {
            let arrived_ms = arrived_ms.max(self.lanes.advanced_ms[lane as usize]);
            match request {
                WaitingRequest::Read(read) => self.start_read(read, arrived_ms),
                WaitingRequest::Write { tag, encoded, charge, .. } => {
                    self.start_write((connection, tag), encoded, charge, arrived_ms);
                    for backup in
                        self.backups.asked.iter_mut().filter(|it| it.to.0 == connection && it.to.1 > tag)
                    {
                        backup.after = self.connections[&connection].last_write;
                    }
                }
            }
        }
        true
    }

    /// If other clients have written since the connection's previous long write, leaves them as much time as
    /// this write has taken.
    fn rest_after(&mut self, write: &LongWrite) {
        let Some(order) = self.connections.get_mut(&write.connection) else { return };
        if order.last_long_write.replace(write.number).is_some_and(|before| write.number > before + 1) {
            self.admission.rest(write.connection, self.uptime_ms + write.work_ms);
        }
    }

    /// Whether the reads that this step has answered have made room for waiting ones.
    pub(super) fn can_admit_reads(&self) -> bool {
        self.admission.has_turns(Lane::Read)
            && self.room_ns(Lane::Read) > 0
            && self.has_room()
            && self.node.leader().is_some()
    }

    pub(super) fn tick_admission(&mut self) {
        for lane in Lane::BOTH {
            let is_idle = self.in_flight_ns(lane) == 0 && self.node.leader().is_some() && self.has_room();
            if std::mem::take(&mut self.gateway.meter.has_advanced[lane as usize]) || is_idle {
                self.lanes.advanced_ms[lane as usize] = self.gateway.request_clock_ms();
            }
        }
        self.gateway.meter.tick();
        self.admission.tick(self.uptime_ms).into_iter().for_each(|connection| self.disconnected(connection));
    }

    /// Refuses the requests that have waited since this time, in a lane that has not advanced meanwhile.
    pub(super) fn refuse_waiting(&mut self, arrived_ms_max: u64, error: &ReplyError, out: &mut Outbox) {
        for lane in
            Lane::BOTH.into_iter().filter(|lane| self.lanes.advanced_ms[*lane as usize] <= arrived_ms_max)
        {
            for to in self.admission.take_older(lane, arrived_ms_max) {
                out.answer(to, Reply::Error(error.clone()));
            }
        }
    }

    pub(crate) fn disconnected(&mut self, connection: ConnectionId) {
        // The remaining requests of the connection must keep their order.
        if !self.admission.close(connection, self.uptime_ms) {
            self.connections.remove(&connection);
        }
        self.gateway.long_reads.abandon(connection);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::WORK_IN_FLIGHT_NS;

    fn lanes() -> Lanes {
        Lanes {
            bound_ns: 0,
            range_ns: WORK_IN_FLIGHT_NS,
            raise_percent: 0,
            processor_ns: 0,
            advanced_ms: [0; 2],
        }
    }

    #[test]
    fn the_bound_rises_only_while_writes_need_less_time_than_their_estimates() {
        let mut lanes = lanes();
        // The processor time so far, and the estimates since the report before.
        let reports_ms = [(1_000, 500), (2_000, 1_250), (2_010, 0), (2_110, 9_000), (3_110, 5), (0, 5)];
        let bounds_ms = reports_ms.map(|(processor_ms, fixed_ms)| {
            lanes.note_processor_time(processor_ms * 1_000_000, fixed_ms * 1_000_000);
            lanes.set_commit_time(500, true);
            lanes.bound_ns / 1_000_000
        });
        assert_eq!(bounds_ms, [10, 20, 20, 37, 10, 10]);
    }

    #[test]
    fn the_bound_follows_the_role_and_the_commit_time() {
        let mut lanes = lanes();
        let cases = [(500, false), (500, true), (30_000, false), (u64::MAX, true)];
        let bounds_ms = cases.map(|(time_us, is_leader)| {
            lanes.set_commit_time(time_us, is_leader);
            lanes.bound_ns / 1_000_000
        });
        assert_eq!(bounds_ms, [15, 10, 60, 250]);
    }
}
