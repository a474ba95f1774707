//! Reads that wait for a confirmed read index, and the unanswered commands of each connection, which must
//! keep their order. This module does not confirm read indexes itself.

use std::collections::VecDeque;

use foldhash::fast::FixedState;
use hashbrown::HashMap;
use quorate_keyspace::Command;
use quorate_raft::{Index, ReadToken};

use crate::admission::charge::InFlight;
use crate::command::{Seq, SessionKey};
use crate::gateway::AttachedRead;
use crate::machine::entry::LoggedWrite;
use crate::request::{ConnectionId, Ticket};

/// The most reads that wait at one server. At this limit, the server stops reading from its clients.
pub const READS_WAITING_MAX: usize = 65_536;
/// The most bytes of the reads that wait at one server.
pub const READS_BYTES_MAX: usize = 64 << 20;
/// Milliseconds without an answer after which the server asks the leader again for a read index. Doubles with
/// each unanswered request, because a distant leader looks like a lost message.
const ASK_AGAIN_MS: u64 = 200;
const ASK_AGAIN_DOUBLINGS_MAX: usize = 5;

#[derive(Clone, Debug)]
pub(crate) struct WaitingRead {
    pub(crate) read: AttachedRead,
    /// On the clock of [`Gateway::request_clock_ms`](super::Gateway::request_clock_ms).
    pub(crate) arrived_ms: u64,
    /// An earlier write of the same connection that was already sent and had no reply when the read came. The
    /// read is answered after that write.
    pub(crate) after: Option<Ticket>,
}

/// The memory that a waiting read takes, in bytes.
pub(crate) fn read_bytes(command: &Command) -> usize {
    const OVERHEAD_BYTES: usize = 128;
    OVERHEAD_BYTES + command.bytes()
}

/// Identifies a read within this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ReadId(u64);

/// A request to the leader for a read index.
#[derive(Debug)]
struct IndexRequest {
    token: ReadToken,
    /// The request covers the reads whose numbers are below `end`, unless an earlier request covers them.
    end: u64,
    asked_ms: u64,
}

/// Reads in the order of their arrival. One request for a read index covers all reads that came before it.
#[derive(Debug, Default)]
pub(crate) struct Reads {
    /// The waiting reads. `None` replaces a read that was answered, or attached to a write.
    waiting: VecDeque<Option<WaitingRead>>,
    /// The number of the first read in `waiting`.
    front: u64,
    asked: VecDeque<IndexRequest>,
    /// All reads before this number are covered by a request.
    asked_end: u64,
    /// (number, index): the reads before this number may be answered when this index is applied. Numbers and
    /// indexes both increase along the queue.
    confirmed: VecDeque<(u64, Index)>,
    /// The last request was probably lost, so another one is due even without new reads.
    is_renewal_due: bool,
    /// Whether the state has reached a read index that this process has asked for.
    pub(crate) has_reached_index: bool,
    /// Bytes of the waiting reads.
    bytes: usize,
    pub(crate) in_flight: InFlight,
}

impl Reads {
    pub(crate) fn has_room(&self) -> bool {
        self.waiting.len() < READS_WAITING_MAX && self.bytes < READS_BYTES_MAX
    }

    pub(crate) fn is_empty(&self) -> bool {
        !self.waiting.iter().any(Option::is_some)
    }

    pub(crate) fn push(&mut self, waiting: WaitingRead) -> ReadId {
        let id = ReadId(self.end());
        self.bytes += read_bytes(&waiting.read.command);
        self.in_flight.add(waiting.read.charge);
        self.waiting.push_back(Some(waiting));
        id
    }

    pub(crate) fn holds(&self, id: ReadId) -> bool {
        let offset = id.0.checked_sub(self.front).and_then(|offset| usize::try_from(offset).ok());
        offset.and_then(|offset| self.waiting.get(offset)).is_some_and(Option::is_some)
    }

    /// Removes a read, if it still waits.
    pub(crate) fn take(&mut self, id: ReadId) -> Option<WaitingRead> {
        let offset = usize::try_from(id.0.checked_sub(self.front)?).ok()?;
        self.waiting.get_mut(offset)?.take().inspect(|waiting| self.subtract(&waiting.read))
    }

    fn subtract(&mut self, read: &AttachedRead) {
        self.bytes -= read_bytes(&read.command);
        self.in_flight.remove(read.charge);
    }

    /// Whether another request for a read index is due.
    pub(crate) fn needs_request(&self) -> bool {
        self.is_renewal_due || self.has_uncovered()
    }

    fn has_uncovered(&self) -> bool {
        let offset = usize::try_from(self.asked_end.saturating_sub(self.front)).unwrap_or(usize::MAX);
        self.waiting.iter().skip(offset).any(Option::is_some)
    }

    /// Records a request with this token, which covers all reads that have come so far.
    pub(crate) fn ask(&mut self, token: ReadToken, now_ms: u64) {
        self.is_renewal_due = false;
        self.asked_end = self.end();
        self.asked.push_back(IndexRequest { token, end: self.asked_end, asked_ms: now_ms });
    }

    /// Records a read index that the leader has confirmed. The index also holds for the reads of earlier
    /// requests, because those reads came earlier.
    pub(crate) fn confirm(&mut self, token: ReadToken, index: Index) {
        let Some(at) = self.asked.iter().position(|ask| ask.token == token) else { return };
        let end = self.asked[at].end;
        self.asked.drain(..=at);
        // Another server may have answered an earlier request with a higher index. Waiting for the higher one
        // is always safe.
        let index = self.confirmed.back().map_or(index, |(_, last)| index.max(*last));
        self.confirmed.push_back((end, index));
    }

    /// Forgets the open requests, which will not be answered. Their reads need a new request.
    pub(crate) fn forget_requests(&mut self) {
        self.asked.clear();
        self.is_renewal_due = false;
        self.asked_end = self.confirmed.back().map_or(self.front, |(end, _)| *end).max(self.front);
    }

    /// Asks again if the last request has waited too long. A late answer to an earlier request still counts.
    pub(crate) fn renew(&mut self, now_ms: u64) {
        let patience_ms = ASK_AGAIN_MS << self.asked.len().saturating_sub(1).min(ASK_AGAIN_DOUBLINGS_MAX);
        let is_late = |ask: &IndexRequest| now_ms.saturating_sub(ask.asked_ms) >= patience_ms;
        self.is_renewal_due |= self.asked.back().is_some_and(is_late);
    }

    /// Takes up to `count_max` of the reads that may be answered when everything up to `applied` is applied,
    /// in order.
    pub(crate) fn ready(&mut self, applied: Index, count_max: usize) -> Vec<WaitingRead> {
        let mut ready = Vec::new();
        while ready.len() < count_max
            && let Some((end, _)) = self.confirmed.front().copied().filter(|(_, index)| *index <= applied)
        {
            self.has_reached_index = true;
            if self.front < end {
                ready.reserve((count_max - ready.len()).min((end - self.front) as usize));
                ready.extend(self.pop());
            } else {
                self.confirmed.pop_front();
            }
        }
        ready
    }

    pub(crate) fn take_older(&mut self, arrived_ms_max: u64) -> Vec<WaitingRead> {
        let mut old = Vec::new();
        while self
            .waiting
            .front()
            .is_some_and(|read| read.as_ref().is_none_or(|read| read.arrived_ms <= arrived_ms_max))
        {
            old.extend(self.pop());
        }
        self.asked_end = self.asked_end.max(self.front);
        old
    }

    fn pop(&mut self) -> Option<WaitingRead> {
        self.front += 1;
        self.waiting.pop_front().expect("a read in the queue").inspect(|waiting| self.subtract(&waiting.read))
    }

    fn end(&self) -> u64 {
        self.front + self.waiting.len() as u64
    }
}

/// The unanswered commands of one connection.
#[derive(Debug, Default)]
pub(crate) struct ConnectionOrder {
    /// The connection's last write.
    pub(crate) last_write: Option<Ticket>,
    /// The reads that came after the last write. Some may already be answered.
    pub(crate) reads: Vec<ReadId>,
    /// [`LongWrite::number`](super::LongWrite::number) of its last long write.
    pub(crate) last_long_write: Option<u64>,
    /// The client has closed its side of the connection.
    pub(crate) has_input_ended: bool,
    /// The last command for the log that a server has numbered, and that the client may have to retry.
    numbered: Option<(SessionKey, Seq)>,
}

impl ConnectionOrder {
    /// Records the connection's next write, and returns its value for `follows` in [`LoggedWrite::Once`].
    pub(crate) fn follow(&mut self, write: &LoggedWrite) -> u32 {
        let (LoggedWrite::Once { session, seq, is_counted: true, .. }
        | LoggedWrite::DiscardOnce { session, seq, is_counted: true, .. }) = write
        else {
            return 0;
        };
        let previous = self.numbered.filter(|(other, _)| other == session);
        // A session stores no reply for a blocking command that finds nothing.
        if !write.command().is_some_and(Command::may_wait) {
            self.numbered = Some((*session, *seq));
        }
        previous.and_then(|(_, previous)| u32::try_from(seq.0.checked_sub(previous.0)?).ok()).unwrap_or(0)
    }
}

/// The unanswered commands by connection. Use the map only for lookups, because its order is not
/// deterministic.
pub(crate) type Connections = HashMap<ConnectionId, ConnectionOrder, FixedState>;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admission::charge::Charge;
    use crate::machine::users::Caller;

    fn read(tag: u64) -> WaitingRead {
        let command = Command::of(&[&b"get"[..], b""]).unwrap();
        let caller = Caller::default();
        let charge = Charge::default();
        let read = AttachedRead { connection: ConnectionId(1), tag, caller, command, retry: None, charge };
        WaitingRead { read, arrived_ms: tag, after: None }
    }

    fn tags(reads: &[WaitingRead]) -> Vec<u64> {
        reads.iter().map(|it| it.read.tag).collect()
    }

    #[test]
    fn a_read_needs_a_read_index_requested_after_it_came() {
        let mut reads = Reads::default();
        reads.push(read(1));
        reads.ask(ReadToken(1), 0);
        reads.push(read(2));
        assert!(reads.has_uncovered());
        reads.confirm(ReadToken(1), Index(5));
        assert!(reads.ready(Index(4), usize::MAX).is_empty());
        assert_eq!(tags(&reads.ready(Index(9), usize::MAX)), [1]);
        reads.ask(ReadToken(2), 0);
        reads.confirm(ReadToken(2), Index(9));
        assert_eq!(tags(&reads.ready(Index(9), usize::MAX)), [2]);
    }

    #[test]
    fn a_later_read_index_also_answers_earlier_reads() {
        let mut reads = Reads::default();
        reads.push(read(1));
        reads.ask(ReadToken(1), 0);
        reads.push(read(2));
        reads.ask(ReadToken(2), 0);
        reads.confirm(ReadToken(2), Index(7));
        reads.confirm(ReadToken(1), Index(3));
        assert_eq!(tags(&reads.ready(Index(7), usize::MAX)), [1, 2]);
    }

    #[test]
    fn only_unconfirmed_reads_need_a_new_request_after_a_leader_change() {
        let mut reads = Reads::default();
        reads.push(read(1));
        reads.ask(ReadToken(1), 0);
        reads.confirm(ReadToken(1), Index(5));
        reads.push(read(2));
        reads.ask(ReadToken(2), 0);
        assert!(!reads.has_uncovered());
        reads.forget_requests();
        assert!(reads.has_uncovered());
        reads.confirm(ReadToken(2), Index(5));
        assert_eq!(tags(&reads.ready(Index(5), usize::MAX)), [1]);
    }

    /// A distant leader answers late. If its late answers did not count, the reads would wait forever.
    #[test]
    fn a_late_answer_counts_even_after_a_second_request() {
        let mut reads = Reads::default();
        reads.push(read(1));
        reads.ask(ReadToken(1), 0);
        reads.renew(ASK_AGAIN_MS - 1);
        assert!(!reads.needs_request());
        reads.renew(ASK_AGAIN_MS);
        assert!(reads.needs_request());
        reads.ask(ReadToken(2), ASK_AGAIN_MS);
        reads.renew(2 * ASK_AGAIN_MS);
        assert!(!reads.needs_request(), "the second request is given more time");
        reads.confirm(ReadToken(1), Index(3));
        assert_eq!(tags(&reads.ready(Index(3), usize::MAX)), [1]);
        assert_eq!(reads.bytes, 0);
    }

    #[test]
    fn a_read_that_was_attached_to_a_write_no_longer_waits() {
        let mut reads = Reads::default();
        let id = reads.push(read(1));
        assert_eq!(reads.take(id).map(|it| it.read.tag), Some(1));
        assert!(reads.take(id).is_none());
        assert!(!reads.has_uncovered());
        assert_eq!(tags(&reads.take_older(10)), [] as [u64; 0]);
    }
}
