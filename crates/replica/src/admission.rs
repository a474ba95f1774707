//! Admission control: a client that asks for too much work waits itself, before its requests reach the log.
//!
//! Committed work cannot be reordered. So a server bounds the estimated work of its clients' requests that
//! are *in flight*: admitted, but not yet executed. Reads and writes have a bound each, because reads must
//! continue while writes wait for a disk. At a bound, requests wait here. Databases then take turns by their
//! work, and so do the connections of each database.
//!
//! 1. The requests of a connection are admitted in their order.
//! 2. A request that waits here was never sent, so it can be refused as "not executed".
//! 3. Below the bound, the next request is admitted, however large it is.
//! 4. A database or connection gains no credit while it is idle.
//!
//! `group/admission.rs` connects this module with the gateway.

pub(crate) mod charge;
mod fair_queue;
pub(crate) mod meter;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use quorate_keyspace::{DATABASES, DatabaseSet};

use crate::gateway::AttachedRead;
use crate::gateway::pending::read_bytes;
use crate::request::ConnectionId;
use charge::{Charge, Lane};
use fair_queue::FairQueue;
use meter::Meter;

/// One turn of a connection is this fraction (1/n) of the lowest bound. A database may have that much in
/// flight even at the bound, so a quiet application does not wait for a turn.
const TURN_PART: u64 = 20;
/// The memory of waiting requests that the databases share. A database with more than its part is *crowded*.
const WAITING_BYTES_MAX: usize = 32 << 20;
/// How long the requests of a closed connection still get turns, in milliseconds. A client may send its last
/// commands without waiting for their replies.
const CLOSED_MS: u64 = 1_000;

/// A request that waits for its turn.
#[derive(Debug)]
pub(crate) struct Waiting {
    /// On the clock of [`Gateway::request_clock_ms`](crate::gateway::Gateway::request_clock_ms).
    pub(crate) arrived_ms: u64,
    pub(crate) request: WaitingRequest,
}

#[derive(Debug)]
pub(crate) enum WaitingRequest {
    Write { tag: u64, encoded: Bytes, charge: Charge, is_blocking: bool },
    Read(AttachedRead),
}

impl Waiting {
    fn tag(&self) -> u64 {
        let (WaitingRequest::Write { tag, .. } | WaitingRequest::Read(AttachedRead { tag, .. })) =
            self.request;
        tag
    }

    fn charge(&mut self) -> &mut Charge {
        let (WaitingRequest::Write { charge, .. } | WaitingRequest::Read(AttachedRead { charge, .. })) =
            &mut self.request;
        charge
    }

    fn bytes(&self) -> usize {
        size_of::<Self>()
            + match &self.request {
                WaitingRequest::Write { encoded, .. } => encoded.len(),
                WaitingRequest::Read(read) => read_bytes(&read.command),
            }
    }
}

/// The waiting requests of one database.
#[derive(Clone, Copy, Debug, Default)]
struct Backlog {
    requests: usize,
    bytes: usize,
}

#[derive(Debug, Default)]
struct Backlogs([Backlog; DATABASES]);

impl Backlogs {
    fn add(&mut self, waiting: &mut Waiting) {
        let backlog = &mut self.0[waiting.charge().place()];
        backlog.requests += 1;
        backlog.bytes += waiting.bytes();
    }

    fn remove(&mut self, waiting: &mut Waiting) {
        let backlog = &mut self.0[waiting.charge().place()];
        backlog.requests -= 1;
        backlog.bytes -= waiting.bytes();
    }
}

/// The connections whose next request belongs to one lane.
#[derive(Debug, Default)]
struct Turns {
    /// The databases that have connections.
    databases: FairQueue<usize>,
    connections: [FairQueue<ConnectionId>; DATABASES],
}

/// The requests that wait, and whose turn comes next.
#[derive(Debug)]
pub(crate) struct Admission {
    turn_ns: u64,
    /// Each of these connections is either in `turns` or in `rests`. Only a resting or a closed one can be
    /// without requests.
    queues: BTreeMap<ConnectionId, VecDeque<Waiting>>,
    turns: Box<[Turns; 2]>,
    backlogs: Backlogs,
    /// When each rest ends, as the server's uptime.
    rests: BTreeSet<(u64, ConnectionId)>,
    /// When the requests of each closed connection are dropped, as the server's uptime.
    closed: VecDeque<(u64, ConnectionId)>,
}

impl Admission {
    pub(crate) fn new(bound_ns_min: u64) -> Self {
        Self {
            turn_ns: bound_ns_min / TURN_PART,
            queues: BTreeMap::new(),
            turns: Box::default(),
            backlogs: Backlogs::default(),
            rests: BTreeSet::new(),
            closed: VecDeque::new(),
        }
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    pub(crate) fn has_turns(&self, lane: Lane) -> bool {
        !self.turns[lane as usize].databases.is_empty()
    }

    /// The number of waiting requests.
    pub(crate) fn waiting(&self) -> usize {
        self.backlogs.0.iter().map(|backlog| backlog.requests).sum()
    }

    /// The databases whose waiting requests take more than their part of the memory.
    pub(crate) fn crowded(&self) -> DatabaseSet {
        if self.is_empty() {
            return DatabaseSet::NONE;
        }
        let count = self.backlogs.0.iter().filter(|backlog| backlog.requests > 0).count();
        DatabaseSet::ALL.filter(|it| self.backlogs.0[usize::from(it)].bytes * count > WAITING_BYTES_MAX)
    }

    /// Whether a request with a lower tag waits on this connection.
    pub(crate) fn has_earlier(&self, (connection, tag): (ConnectionId, u64)) -> bool {
        self.queues.get(&connection).and_then(VecDeque::front).is_some_and(|first| first.tag() < tag)
    }

    /// Whether a new request needs no turn. `database_ns` is what its database has in flight in its lane.
    pub(crate) fn lets_pass(
        &self,
        connection: ConnectionId,
        charge: Charge,
        is_below_bound: bool,
        database_ns: u64,
    ) -> bool {
        sabotage!(lets_pass(charge.lane));
        let turns = &self.turns[charge.lane as usize];
        let is_quiet =
            turns.connections[charge.place()].is_empty() && database_ns + charge.ns() <= self.turn_ns;
        (is_quiet || is_below_bound && turns.databases.is_empty()) && !self.queues.contains_key(&connection)
    }

    /// Lets a request wait.
    pub(crate) fn push(&mut self, connection: ConnectionId, mut waiting: Waiting) {
        self.backlogs.add(&mut waiting);
        if let Some(queue) = self.queues.get_mut(&connection) {
            return queue.push_back(waiting);
        }
        self.queues.insert(connection, VecDeque::from([waiting]));
        self.enter(connection);
    }

    /// Gives a connection a place in the turns of its next request, or forgets it if it has none.
    fn enter(&mut self, connection: ConnectionId) {
        let Some(next) = self.queues.get_mut(&connection).and_then(VecDeque::front_mut) else {
            self.queues.remove(&connection);
            return;
        };
        let charge = *next.charge();
        // Small requests keep the order of their arrival, on which the order of blocked clients depends.
        let cost_ns = if charge.ns() > self.turn_ns { charge.ns() } else { 0 };
        let turns = &mut self.turns[charge.lane as usize];
        if turns.connections[charge.place()].is_empty() {
            turns.databases.enter(charge.place(), cost_ns);
        }
        turns.connections[charge.place()].enter(connection, cost_ns);
    }

    /// Moves the requests of the next turn into `admitted`, and returns their connection. `room_ns` is the
    /// work by which each lane is below its bound.
    pub(crate) fn take_turn(
        &mut self,
        lane: Lane,
        mut room_ns: [u64; 2],
        meter: &Meter,
        admitted: &mut Vec<Waiting>,
    ) -> Option<ConnectionId> {
        let turns = Some(&mut self.turns[lane as usize]).filter(|_| room_ns[lane as usize] > 0)?;
        let database = turns.databases.first()?;
        let connections = &mut turns.connections[database];
        let connection = connections.first().expect("a database in the turns has connections");
        let queue = self.queues.get_mut(&connection).expect("a connection in the turns has a queue");
        sabotage!(take_turn(
            lane,
            queue.front_mut().map_or(0, |it| it.charge().ns()),
            room_ns[lane as usize]
        ));
        let mut used_ns = 0;
        // A pipeline that mixes reads and writes needs no new turn at each change.
        while used_ns <= self.turn_ns
            && let Some(mut next) = queue
                .pop_front_if(|it| it.charge().place() == database && room_ns[it.charge().lane as usize] > 0)
        {
            self.backlogs.remove(&mut next);
            let charge = next.charge();
            meter.revise(charge);
            used_ns += charge.ns();
            room_ns[charge.lane as usize] = room_ns[charge.lane as usize].saturating_sub(charge.ns());
            admitted.push(next);
        }
        let stays =
            queue.front_mut().is_some_and(|it| it.charge().lane == lane && it.charge().place() == database);
        let next_ns = used_ns.max(self.turn_ns);
        connections.end_turn(used_ns, stays.then_some(next_ns));
        turns.databases.end_turn(used_ns, (!connections.is_empty()).then_some(next_ns));
        if !stays {
            self.enter(connection);
        }
        Some(connection)
    }

    /// Makes a connection wait until this uptime. Turns cannot share the time with clients that send one
    /// short write after the other, because such a client has no request waiting when the next long write
    /// arrives.
    pub(crate) fn rest(&mut self, connection: ConnectionId, until_ms: u64) {
        if let Entry::Vacant(queue) = self.queues.entry(connection) {
            queue.insert(VecDeque::new());
            self.rests.insert((until_ms, connection));
        }
    }

    /// Handles the end of a connection. Returns whether [`Self::tick`] will report the connection later,
    /// because it still has requests.
    pub(crate) fn close(&mut self, connection: ConnectionId, now_ms: u64) -> bool {
        let crowded = self.crowded();
        let Some(queue) = self.queues.get_mut(&connection) else { return false };
        // A blocking command would take an element that no client gets. And nothing else limits the memory
        // of closed connections.
        let is_dropped = |it: &mut Waiting| {
            matches!(it.request, WaitingRequest::Write { is_blocking: true, .. })
                || crowded.contains(it.charge().database)
        };
        let kept = queue.iter_mut().position(is_dropped).unwrap_or(queue.len());
        queue.drain(kept..).for_each(|mut dropped| self.backlogs.remove(&mut dropped));
        queue.shrink_to_fit();
        self.closed.push_back((now_ms + CLOSED_MS, connection));
        true
    }

    /// Ends the rests that are over. Returns the closed connections that have no requests from now on.
    pub(crate) fn tick(&mut self, now_ms: u64) -> Vec<ConnectionId> {
        while let Some((_, connection)) = self.rests.first().copied().filter(|(end_ms, _)| *end_ms <= now_ms)
        {
            self.rests.pop_first();
            self.enter(connection);
        }
        let mut ended = Vec::new();
        while let Some((_, connection)) = self.closed.pop_front_if(|(end_ms, _)| *end_ms <= now_ms) {
            let dropped = self.queues.remove(&connection).into_iter().flatten();
            dropped.for_each(|mut dropped| self.backlogs.remove(&mut dropped));
            ended.push(connection);
        }
        if !ended.is_empty() {
            self.forget_turns();
        }
        ended
    }

    /// Takes the requests that arrived up to this time, from the connections that wait for this lane.
    pub(crate) fn take_older(&mut self, lane: Lane, arrived_ms_max: u64) -> Vec<(ConnectionId, u64)> {
        let mut taken = Vec::new();
        self.queues.retain(|connection, queue| {
            if queue.front_mut().is_none_or(|first| first.charge().lane != lane) {
                return true;
            }
            while let Some(mut old) = queue.pop_front_if(|it| it.arrived_ms <= arrived_ms_max) {
                self.backlogs.remove(&mut old);
                taken.push((*connection, old.tag()));
            }
            !queue.is_empty()
        });
        if !taken.is_empty() {
            self.forget_turns();
        }
        taken
    }

    /// Removes the connections that have left `queues`.
    fn forget_turns(&mut self) {
        self.rests.retain(|(_, connection)| self.queues.contains_key(connection));
        for Turns { databases, connections } in self.turns.iter_mut() {
            connections.iter_mut().for_each(|all| all.retain(|it| self.queues.contains_key(&it)));
            databases.retain(|database| !connections[database].is_empty());
        }
    }
}
