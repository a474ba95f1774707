//! A busy application, and quiet clients beside it, for the checks of admission control and pacing.
//!
//! Waiting is measured in the busy writes that the same server answers meanwhile, and not in time. So the
//! bounds hold under all faults.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_keyspace::{Call, Command, commands};
use quorate_raft::Index;
use quorate_replica::command::{Operation, Reply};
use quorate_replica::machine::entry::LoggedWrite;
use quorate_replica::machine::users::Caller;
use quorate_replica::{ConnectionId, Event, Laggard, Request};

use crate::invariants::{Violation, violation};
use crate::world::host::{Process, host_of, node_id};
use crate::world::network::HostIndex;
use crate::world::schedule::{MS, Micros};
use crate::world::{Phase, SimEvent, World};

/// The servers' bound for the work in flight. A write counts at least 3,000.
pub(super) const BOUND_NS: u64 = 60_000;
const WRITES_IN_FLIGHT_MAX: u64 = BOUND_NS / 3_000;
/// The time between two bursts.
pub(super) const BURST_EVERY: Micros = 700 * MS;
/// The connections of the busy application, and the writes of each in one burst.
const BUSY_CONNECTIONS: u64 = 4;
const PIPELINE: u64 = 40;
const BUSY_DATABASE: u8 = 14;
const QUIET_DATABASE: u8 = 15;
/// A write of this size alone exceeds the bound.
const LARGE_BYTES: usize = 16_000;
/// No other client gets a connection from this number on.
const FIRST_CONNECTION: u64 = 1 << 62;
/// A leader must not pace for a server from which it has had no report for this many ticks.
const SILENT_TICKS: u64 = 300;
/// The most ticks in which a leader may append paced writes instead of a check that is due.
const CHECK_OVERTAKEN_MAX: usize = 10;
/// The most answers to other requests that restart the time limit of a request that waits for its turn.
const ANSWERS_BEFORE_TURN_MAX: u64 = 2_000;

/// A write beside the busy application.
#[derive(Clone, Copy, Debug)]
struct QuietWrite {
    database: u8,
    bytes: usize,
    /// The most busy writes that may be answered before it.
    overtaken_max: u64,
}

/// A small write waits for the work in flight, and for a few turns. Before a large write, the busy
/// application gets as much work as that write has.
const QUIET_WRITES: [QuietWrite; 3] = [
    QuietWrite { database: QUIET_DATABASE, bytes: 1, overtaken_max: WRITES_IN_FLIGHT_MAX + 4 },
    QuietWrite {
        database: BUSY_DATABASE,
        bytes: 1,
        overtaken_max: WRITES_IN_FLIGHT_MAX + 3 * BUSY_CONNECTIONS,
    },
    QuietWrite { database: QUIET_DATABASE, bytes: LARGE_BYTES, overtaken_max: 2 * WRITES_IN_FLIGHT_MAX + 8 },
];

/// The burst in progress at one process.
#[derive(Debug, Default)]
pub(super) struct Neighbours {
    /// The connection of the quiet write. The busy ones come just before it.
    last_connection: u64,
    unanswered: u64,
    quiet: Option<QuietWrite>,
    overtaken: u64,
    /// The answers to any client since the last tick.
    answers: u64,
    /// The ticks in which the log has grown since a check became due, each with the last index.
    check_overtaken: Vec<(u64, Index)>,
    /// The tick in which the latest report of each other server has arrived.
    pub(super) reported_ticks: BTreeMap<HostIndex, u64>,
}

/// The key does not exist, so the state stays as it is.
fn write(connection: u64, tag: u64, database: u8, bytes: usize) -> Event {
    let words = ["set".into(), "absent".into(), Bytes::from(vec![b'x'; bytes]), "xx".into()];
    let call = Call::new(database, commands::find(&words).expect("a valid command"), &words[1..]);
    let operation = Operation::Write(LoggedWrite::Plain(Command::Single(call)));
    let connection = ConnectionId(FIRST_CONNECTION + connection);
    Event::Request(Request { connection, tag, caller: Caller::default(), operation })
}

impl Process {
    /// A request that only waits for its turn has no time limit, because the turns of an overloaded server
    /// can take any time. But the server must keep answering, and must not starve the request.
    pub(super) fn restart_time_limits_before_turns(&mut self) {
        let answers = std::mem::take(&mut self.neighbours.answers);
        for (connection, accepted) in self.accepted.iter_mut().filter(|_| answers > 0) {
            if let Some(asked_tick) = accepted.asked_ticks.front_mut()
                && self.replica.waits_for_turn(ConnectionId(*connection), accepted.answered + 1)
            {
                accepted.answers_before_turn += answers;
                if accepted.answers_before_turn <= ANSWERS_BEFORE_TURN_MAX {
                    *asked_tick = self.ticks;
                }
            }
        }
    }
}

impl World {
    /// Sends a burst and then one quiet write to any server, unless its last burst is still in progress.
    pub(super) fn send_burst(&mut self) {
        if self.phase != Phase::Faulty {
            return;
        }
        self.schedule.after(BURST_EVERY, SimEvent::Burst);
        let host = self.random.links.index(self.hosts.len());
        let quiet = QUIET_WRITES[self.random.links.index(QUIET_WRITES.len())];
        let process =
            self.hosts[host].process.as_mut().filter(|it| !it.is_leaving && it.neighbours.unanswered == 0);
        let Some(own) = process.map(|it| &mut it.neighbours) else { return };
        let first = own.last_connection + 1;
        own.last_connection = first + BUSY_CONNECTIONS;
        own.unanswered = BUSY_CONNECTIONS * PIPELINE + 1;
        own.quiet = Some(quiet);
        own.overtaken = 0;
        for connection in first..first + BUSY_CONNECTIONS {
            (0..PIPELINE).for_each(|tag| self.give(host, write(connection, tag, BUSY_DATABASE, 1)));
        }
        self.give(host, write(first + BUSY_CONNECTIONS, 0, quiet.database, quiet.bytes));
    }

    /// Checks the bound on waiting, if this reply belongs to a burst.
    pub(super) fn burst_answered(
        &mut self,
        host: HostIndex,
        to: ConnectionId,
        reply: &Reply,
    ) -> Result<(), Violation> {
        let Some(own) = self.hosts[host].process.as_mut().map(|it| &mut it.neighbours) else { return Ok(()) };
        own.answers += 1;
        let Some(connection) = to.0.checked_sub(FIRST_CONNECTION).filter(|it| *it <= own.last_connection)
        else {
            return Ok(());
        };
        own.unanswered -= 1;
        own.quiet.take_if(|_| connection == own.last_connection);
        own.overtaken += u64::from(*reply == Reply::NIL);
        match own.quiet.filter(|quiet| own.overtaken > quiet.overtaken_max) {
            Some(quiet) => violation("bounded waiting", format!("at n{}, {quiet:?} still waits", host + 1)),
            None => Ok(()),
        }
    }

    /// Checks what must hold after each step of a server.
    pub(super) fn check_admission(&mut self, host: HostIndex) -> Result<(), Violation> {
        let process = self.hosts[host].process.as_mut().filter(|_| self.options.workload.neighbours);
        let Some(process) = process else { return Ok(()) };
        if let Some(fault) = process.replica.admission_fault() {
            return violation("admission", format!("n{}: {fault}", host + 1));
        }
        let overtaken = &mut process.neighbours.check_overtaken;
        if !process.replica.is_check_due() {
            overtaken.clear();
        }
        let Some((pace, raft)) = process.replica.pace().zip(process.replica.raft()) else { return Ok(()) };
        // Raft may refuse a check while other entries are in progress.
        if raft.commit() == raft.last().index
            && overtaken.last().is_none_or(|(tick, index)| process.ticks > *tick && raft.commit() > *index)
        {
            overtaken.push((process.ticks, raft.commit()));
        }
        if overtaken.len() > CHECK_OVERTAKEN_MAX {
            return violation("only writes are paced", format!("{} holds back a check", node_id(host)));
        }
        let Laggard::Server(server) = pace.laggard else { return Ok(()) };
        let reported = process.neighbours.reported_ticks.get(&host_of(server));
        if reported.is_none_or(|tick| process.ticks - tick > SILENT_TICKS) {
            return violation(
                "pacing ends",
                format!("{} slows down writers for the silent {server}", node_id(host)),
            );
        }
        Ok(())
    }
}
