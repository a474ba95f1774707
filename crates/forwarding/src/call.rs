//! The commands that a client would send again if it gave up now, and how long it has waited for them.
//!
//! A *call* is what a library sends again as a whole: one command, or a pipeline, of which some commands may
//! have been answered. The proxy cannot see where a pipeline ends. So a call ends when the client has all its
//! answers, unless more of a large pipeline may be on its way.

use std::collections::VecDeque;

use crate::doubts::LONG_WAIT_MS;

/// Libraries write a long pipeline in pieces of at least this size.
const PIECE_BYTES_MIN: usize = 4 << 10;
/// A client that always has commands in flight, or sends one large pipeline after another, never ends its
/// call. Its answered commands are forgotten after once to twice this time.
const WINDOW_MS: u64 = 5_000;
/// Commands that arrive within this time count as arriving with the first of them.
const ARRIVAL_MS: u64 = 50;
/// An idle client keeps the room for this many hashes.
const KEPT_HASHES_MAX: usize = 16;

/// Commands that have arrived at about the same time.
#[derive(Debug, Clone, Copy)]
struct Arrival {
    time_ms: u64,
    /// How many commands the client had sent up to the last of them.
    end: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Call {
    pub(crate) hashes: Vec<u64>,
    /// When the present window has begun: the time, the number of commands, and the number of hashes.
    window: (u64, u64, usize),
    /// How many commands the client has sent on this connection.
    received: u64,
    /// The arrivals that may have unanswered commands, oldest first.
    arrivals: VecDeque<Arrival>,
    /// When the latest commands have arrived.
    pub(crate) arrived_ms: u64,
    /// The bytes that have arrived since the client last had all its answers.
    bytes: usize,
    /// More commands of the same pipeline may follow.
    continues: bool,
    /// A command has waited for [`LONG_WAIT_MS`].
    pub(crate) has_waited: bool,
    /// The call has a command that libraries do not send just to connect.
    pub(crate) is_beyond_setup: bool,
}

impl Call {
    /// Reports that commands are arriving, while this many earlier commands have no answer. Returns whether
    /// they begin a new call.
    #[inline]
    pub(crate) fn arrive(&mut self, unanswered: usize, now_ms: u64) -> bool {
        let continues = self.continues && now_ms < self.arrived_ms + LONG_WAIT_MS;
        let begins = unanswered == 0 && !continues;
        (self.arrived_ms, self.has_waited) = (now_ms, false);
        if unanswered == 0 {
            self.bytes = 0;
        }
        if begins {
            self.hashes.clear();
            self.hashes.shrink_to(KEPT_HASHES_MAX);
            self.arrivals.clear();
            (self.window, self.is_beyond_setup) = ((now_ms, self.received, 0), false);
            return true;
        }
        self.look(unanswered, now_ms);
        let (since_ms, received, older) = self.window;
        if now_ms >= since_ms + WINDOW_MS && self.received - received >= unanswered as u64 {
            self.hashes.drain(..older);
            self.window = (now_ms, self.received, self.hashes.len());
        }
        false
    }

    /// Reports how many commands have arrived, in how many bytes, and whether a part of a further command
    /// has.
    #[inline]
    pub(crate) fn arrived(&mut self, count: u64, bytes: usize, has_part: bool) {
        self.received += count;
        self.bytes = self.bytes.saturating_add(bytes);
        self.continues = has_part || self.bytes >= PIECE_BYTES_MIN;
        let (time_ms, end) = (self.arrived_ms, self.received);
        match self.arrivals.back_mut().filter(|last| time_ms < last.time_ms + ARRIVAL_MS) {
            Some(last) => last.end = end,
            None => self.arrivals.push_back(Arrival { time_ms, end }),
        }
    }

    /// Finds out whether a command has waited long.
    pub(crate) fn look(&mut self, unanswered: usize, now_ms: u64) {
        let answered = self.received.saturating_sub(unanswered as u64);
        while self.arrivals.pop_front_if(|arrival| arrival.end <= answered).is_some() {}
        self.has_waited |= self.long_wait_at_ms().is_some_and(|time_ms| now_ms >= time_ms);
    }

    /// When the oldest command will have waited long, unless it has its answer by then.
    #[inline]
    pub(crate) fn long_wait_at_ms(&self) -> Option<u64> {
        self.arrivals.front().map(|arrival| arrival.time_ms + LONG_WAIT_MS)
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.hashes.capacity() * size_of::<u64>() + self.arrivals.capacity() * size_of::<Arrival>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One command with its time as its hash.
    fn send(call: &mut Call, unanswered: usize, bytes: usize, now_ms: u64) {
        call.arrive(unanswered, now_ms);
        call.hashes.push(now_ms);
        call.arrived(1, bytes, false);
    }

    #[test]
    fn a_large_pipeline_stays_one_call_although_its_first_piece_is_answered() {
        let mut call = Call::default();
        [(6_000, 1), (100, 2)].into_iter().for_each(|(bytes, now_ms)| send(&mut call, 0, bytes, now_ms));
        assert_eq!(call.hashes, [1, 2]);
        send(&mut call, 0, 6_000, 3);
        assert_eq!(call.hashes, [3]);
        send(&mut call, 0, 100, 503);
        assert_eq!(call.hashes, [503]);
    }

    #[test]
    fn a_busy_client_has_not_waited_and_needs_little_memory() {
        let mut call = Call::default();
        (0..60_000).for_each(|now_ms| send(&mut call, now_ms.min(10) as usize, 100, now_ms));
        assert!(!call.has_waited && call.hashes.len() <= 10_000 && call.arrivals.len() <= 2);
        call.look(10, 60_600);
        assert!(call.has_waited);
    }
}
