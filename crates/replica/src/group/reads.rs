//! Reads of clients. A read is attached to a write of its connection, or waits for a read index
//! ([`crate::gateway::pending`]).

use std::collections::BTreeMap;

use quorate_keyspace::{Command, PREFETCHED_MAX};
use quorate_raft::{Index, Input, NodeId, ReadOutcome, ReadToken, Reader, Term};

use super::Group;
use crate::admission::charge::Lane;
use crate::admission::{Waiting, WaitingRequest};
use crate::cluster::member_info::{incarnation_of, prefix};
use crate::command::{Reply, ReplyError};
use crate::event::{ConnectionId, Outbox, TICK_MS};
use crate::gateway::pending::WaitingRead;
use crate::gateway::{AttachedRead, Retry, Timeouts};
use crate::machine::users::Caller;
use crate::wire::ServiceMessage;

/// For how many milliseconds after the deadline of a key a read may still show that key. After that, reads
/// wait until the replicated time has passed the deadline.
const EXPIRY_DELAY_MS: u64 = 2 * TICK_MS;
/// The work of reads after which a step answers no more of them. Between two steps, the server sends its
/// heartbeats, and notices how much memory its clients use. Each byte of a reply counts one nanosecond.
const READ_NS_PER_STEP: u64 = 16_000_000;
/// The most requests for a read index from other servers that wait until the replicated time advances.
/// Further requests are dropped, and the servers ask again.
const DELAYED_READS_MAX: usize = 4_096;
/// The most milliseconds that reads wait for the replicated time. If nothing can be written, for example
/// because the disks are full, the replicated time does not advance. Then no server can remove the expired
/// keys, and reads show them.
const READ_DELAY_MAX_MS: u64 = 1_000;

/// A request for a read index that waits, because keys have expired that the replicated state still shows.
struct DelayedRead {
    token: ReadToken,
    arrived_ms: u64,
    /// The replicated time when the request arrived. A new leader may not know the time yet, and then fills
    /// this in as soon as it does.
    clock_ms: Option<u64>,
}

/// The request of another server to this leader for a read index.
struct RemoteRead {
    from: NodeId,
    start: u64,
    counter: u64,
    /// The sender's term and incarnation when it asked. `None` if the request had no term.
    reader: Option<Reader>,
}

/// The requests for a read index that this server is handling.
#[derive(Default)]
pub(super) struct IndexRequests {
    last_token: u64,
    /// Reads of other servers that wait until this leader has confirmed its leadership.
    remote: BTreeMap<ReadToken, RemoteRead>,
    /// Requests that wait until this leader has advanced the replicated time.
    delayed: Vec<DelayedRead>,
    /// The deadline of a key that reads show although it has expired, because the replicated time does not
    /// advance.
    overdue_ms: Option<u64>,
}

impl IndexRequests {
    fn take_token(&mut self) -> ReadToken {
        self.last_token += 1;
        ReadToken(self.last_token)
    }

    /// Drops the delayed requests after a change of leader. The servers ask the new leader.
    pub(super) fn forget_delayed(&mut self) {
        for read in self.delayed.drain(..) {
            self.remote.remove(&read.token);
        }
    }
}

impl Group {
    pub(crate) fn queue_read(
        &mut self,
        to: (ConnectionId, u64),
        caller: Caller,
        command: Command,
        retry: Retry,
    ) {
        let can_be_long = command.calls().iter().any(|call| call.spec.can_be_long());
        let mut charge = self.gateway.meter.charge(Lane::Read, Some(&command), command.bytes(), can_be_long);
        charge.follows_scripts =
            self.gateway.key_uses.note_command(self.machine.keyspace(), &caller, &command);
        let read = AttachedRead { connection: to.0, tag: to.1, caller, command, retry, charge };
        let arrived_ms = self.gateway.request_clock_ms();
        if self.needs_no_turn(to.0, charge) {
            self.start_read(read, arrived_ms);
        } else {
            self.admission.push(to.0, Waiting { arrived_ms, request: WaitingRequest::Read(read) });
        }
    }

    /// Lets an admitted read wait for a write of its connection, or for a read index.
    #[inline(always)]
    pub(super) fn start_read(&mut self, read: AttachedRead, arrived_ms: u64) {
        let connection = read.connection;
        let order = self.connections.entry(connection).or_default();
        // A read is normally attached to the connection's last write if that write is unsent. But it must not
        // overtake an earlier read that still waits. Such a read can exist, because a new gateway session
        // makes sent writes unsent again.
        let is_behind_read = order.reads.iter().any(|id| self.reads.holds(*id));
        order.last_write = order.last_write.and_then(|last| self.gateway.last_awaited(connection, last));
        match order.last_write {
            Some(ticket) if !is_behind_read && self.gateway.is_unsent(ticket) => {
                self.gateway.attach_read(ticket, read);
            }
            unresolved => {
                if unresolved.is_none() && order.reads.first().is_some_and(|first| !self.reads.holds(*first))
                {
                    // Reads are answered in order, so all before the first waiting one are done.
                    order.reads.retain(|id| self.reads.holds(*id));
                }
                order.reads.push(self.reads.push(WaitingRead { read, arrived_ms, after: unresolved }));
            }
        }
    }

    /// How many milliseconds a request may wait if it has certainly not run, and the error that it gets after
    /// that.
    pub(super) fn patience(&self, left_behind: Option<ReplyError>) -> (u64, ReplyError) {
        let Timeouts { election_hold_ms, request_timeout_ms: limit_ms } = self.gateway.timeouts;
        if let Some(error) = self.replaying() {
            // The request arrived before this server knew how much of its log it must apply.
            (0, error)
        } else if let Some(why) = self.founding_obstacle() {
            (election_hold_ms.min(limit_ms), ReplyError::NotServing(format!("starting: {why}")))
        } else if self.node.leader().is_some() {
            let left_behind = left_behind.filter(|_| !self.is_leader());
            (limit_ms, left_behind.unwrap_or(ReplyError::TooSlow { limit_ms }))
        } else {
            (election_hold_ms.min(limit_ms), ReplyError::ClusterDown)
        }
    }

    /// Refuses the reads that arrived up to `arrived_ms_max`. A read has no effect, so the error can say "not
    /// executed".
    pub(super) fn refuse_reads(&mut self, arrived_ms_max: u64, error: &ReplyError, out: &mut Outbox) {
        for WaitingRead { read: AttachedRead { connection, tag, .. }, .. } in
            self.reads.take_older(arrived_ms_max)
        {
            self.backups.forget((connection, tag));
            out.answer((connection, tag), Reply::Error(error.clone()));
        }
    }

    pub(super) fn settle_read(&mut self, read: ReadOutcome, out: &mut Outbox) {
        match read {
            ReadOutcome::Confirmed { token, index } => {
                let clock_ms = self.clock_ms();
                if let Some(RemoteRead { from, start, counter, .. }) =
                    self.index_requests.remote.remove(&token)
                {
                    out.send(from, ServiceMessage::ReadIndexReply { start, counter, index, clock_ms });
                } else {
                    self.gateway.set_clock(clock_ms);
                    self.reads.confirm(token, index);
                }
            }
            ReadOutcome::Refused { token, .. } => {
                if self.index_requests.remote.remove(&token).is_none() {
                    self.reads.forget_requests();
                }
            }
        }
    }

    /// Asks for a read index. One request covers all reads that have come so far.
    pub(super) fn request_read_index(&mut self, out: &mut Outbox) {
        let Some(leader) = self.node.leader() else { return };
        if !self.reads.needs_request() {
            return;
        }
        let token = self.index_requests.take_token();
        self.reads.ask(token, self.uptime_ms);
        if leader == out.id {
            self.confirm_read(token, out);
        } else {
            let term = Some(self.node.term());
            out.send(leader, ServiceMessage::ReadIndex { start: self.start, counter: token.0, term });
        }
    }

    /// Handles the request of another server to this leader for a read index.
    pub(super) fn asked_for_index(
        &mut self,
        from: NodeId,
        (start, counter): (u64, u64),
        term: Option<Term>,
        out: &mut Outbox,
    ) {
        let token = self.index_requests.take_token();
        // The request was accepted because the membership has the sender's incarnation.
        let info = incarnation_of(self.node.membership(), from).map(prefix);
        let reader = term.zip(info).map(|(term, info)| Reader { id: from, term, info });
        self.index_requests.remote.insert(token, RemoteRead { from, start, counter, reader });
        self.step(Input::ClientWaiting { to: from }, out);
        self.confirm_read(token, out);
    }

    /// Confirms a read index as the leader. If a key should have expired by now, the replicated time has to
    /// advance first. Otherwise a client could still see the key.
    fn confirm_read(&mut self, token: ReadToken, out: &mut Outbox) {
        self.proposals.has_read = true;
        let clock_ms = self.time_ms();
        let read = DelayedRead { token, arrived_ms: self.uptime_ms, clock_ms };
        let is_own = !self.index_requests.remote.contains_key(&token);
        if self.is_time_reached(&read) {
            self.step_read(token, out);
        } else if is_own || self.index_requests.delayed.len() < DELAYED_READS_MAX {
            self.index_requests.delayed.push(read);
        } else {
            self.index_requests.remote.remove(&token);
        }
    }

    /// Hands a request to consensus. Only now, after any wait for the replicated time, is it decided whether
    /// the request needs a round of heartbeats.
    fn step_read(&mut self, token: ReadToken, out: &mut Outbox) {
        let reader = self.index_requests.remote.get_mut(&token).and_then(|read| read.reader.take());
        self.step(reader.map_or(Input::Read { token }, |reader| Input::ReadFor { token, reader }), out);
    }

    /// Whether the replicated time has passed the deadlines of all keys that had expired when this read
    /// arrived.
    fn is_time_reached(&self, read: &DelayedRead) -> bool {
        let Some(due_ms) = self.machine.keyspace().next_expiry_ms() else { return true };
        let is_shown = |clock_ms| due_ms.saturating_add(EXPIRY_DELAY_MS) > clock_ms;
        read.clock_ms.is_some_and(is_shown) || self.index_requests.overdue_ms == Some(due_ms)
    }

    /// Confirms the reads that have waited for the replicated time.
    pub(super) fn confirm_delayed_reads(&mut self, out: &mut Outbox) {
        if self.index_requests.delayed.is_empty() || !self.is_leader() {
            return;
        }
        let clock_ms = self.time_ms();
        if self.uptime_ms - self.index_requests.delayed[0].arrived_ms >= READ_DELAY_MAX_MS {
            self.index_requests.overdue_ms = self.machine.keyspace().next_expiry_ms();
        }
        for mut read in std::mem::take(&mut self.index_requests.delayed) {
            read.clock_ms = read.clock_ms.or(clock_ms);
            if self.is_time_reached(&read) {
                self.step_read(read.token, out);
            } else {
                self.index_requests.delayed.push(read);
            }
        }
        if !self.index_requests.delayed.is_empty() {
            self.propose_time_entry(out);
        }
    }

    /// Handles a read index that the leader has confirmed. `start` names the process that has asked for the
    /// index: replies to an earlier process of this server do not count.
    pub(super) fn receive_read_index(&mut self, start: u64, token: ReadToken, index: Index, clock_ms: u64) {
        sabotage!(receive_read_index(&mut self.reads, token, index));
        if start == self.start {
            self.gateway.set_clock(clock_ms);
            self.reads.confirm(token, index);
        }
    }

    /// Answers the reads that are ready. Returns whether some are left for the next step.
    pub(super) fn answer_reads(&mut self) -> bool {
        let end_ns = self.gateway.meter.read_ns + READ_NS_PER_STEP;
        while self.gateway.meter.read_ns <= end_ns && !self.gateway.read_time.is_used_up() {
            let ready = self.reads.ready(self.machine.applied(), PREFETCHED_MAX);
            if ready.is_empty() {
                return false;
            }
            let mut ready = ready.into_iter();
            while ready.len() > 0 {
                let commands = ready.as_slice().iter().map(|waiting| waiting.read.command.calls());
                let fetched = self.machine.keyspace().prefetch(commands);
                ready.by_ref().take(fetched).for_each(|read| self.answer_read(read));
            }
        }
        true
    }

    pub(crate) fn input_ended(&mut self, connection: ConnectionId) {
        self.connections.entry(connection).or_default().has_input_ended = true;
        self.gateway.input_ended(connection);
    }

    pub(super) fn serve_long_reads(&mut self, out: &mut Outbox) {
        // A client may have left while its read waited for its turn or for the read index.
        let mut ended = Vec::new();
        for connection in self.gateway.long_reads.take_newcomers() {
            match self.connections.get(&connection) {
                Some(order) => ended.extend(order.has_input_ended.then_some(connection)),
                None => self.gateway.long_reads.abandon(connection),
            }
        }
        self.gateway.serve_long_reads(&self.machine);
        ended.into_iter().for_each(|connection| self.gateway.input_ended(connection));
        out.actions.long_reads.append(&mut self.gateway.long_reads.to_run);
    }

    fn answer_read(&mut self, WaitingRead { read, after, .. }: WaitingRead) {
        if self.backups.confirm((read.connection, read.tag)) {
            return;
        }
        match after.filter(|ticket| self.gateway.is_unresolved(*ticket)) {
            Some(ticket) => self.gateway.attach_read(ticket, read),
            None => self.gateway.answer(read, &self.machine),
        }
    }
}
