//! Which pieces of a snapshot a follower requests. Several pieces are in flight at the same time. With one
//! request after another, a server on another continent would receive only a few pieces per second, and the
//! leader's log would never reach back to the snapshot.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::ASK_AGAIN_MS;

/// The most pieces in flight to one server. With pieces of 256 KiB and a round trip of 0.1 s, this is enough
/// for 40 MiB/s.
pub(super) const PIECES_MAX: usize = 16;
/// After a missing piece, one more piece may be in flight each time that this many pieces have arrived.
const PIECES_PER_RECOVERY: u64 = 64;

/// A part of a snapshot file.
#[derive(Debug)]
pub(crate) struct Piece {
    pub(crate) offset: u64,
    /// Bytes of the whole file.
    pub(crate) total: u64,
    pub(crate) bytes: Bytes,
}

/// Offsets in the file of a snapshot: `stored <= arrived <= asked`.
#[derive(Debug)]
pub(super) struct Pieces {
    /// The bytes before this offset are stored.
    stored: u64,
    /// The bytes before this offset have arrived.
    arrived: u64,
    /// The bytes before this offset are requested.
    asked: u64,
    /// Pieces that have arrived before an earlier one.
    early: BTreeMap<u64, Bytes>,
    /// Pieces that are being stored.
    storing: usize,
    /// The sender chooses the size of its pieces; 0 until the first one has arrived.
    piece_bytes: u64,
    /// The size of the file; 0 until the first piece has arrived.
    total: u64,
    /// How many pieces may be requested and not yet stored. Starts small and grows with each piece, so that a
    /// slow network is not flooded.
    ahead: usize,
    /// The limit for `ahead`. It shrinks when a piece is missing: the network may be too slow, or the sender
    /// may ignore a request while it reads for the previous one.
    ahead_max: usize,
    /// Pieces that have arrived since `ahead_max` last changed.
    arrivals: u64,
    /// When a piece was last requested, or has arrived.
    moved_ms: u64,
    /// Milliseconds after which a missing piece is requested again.
    ask_again_ms: u64,
}

impl Pieces {
    /// Starts a download of which `stored` bytes are stored already.
    pub(super) fn new(stored: u64, now_ms: u64) -> Self {
        Self {
            stored,
            arrived: stored,
            asked: stored,
            early: BTreeMap::new(),
            storing: 0,
            piece_bytes: 0,
            total: 0,
            ahead: 1,
            ahead_max: PIECES_MAX,
            arrivals: 0,
            moved_ms: now_ms,
            ask_again_ms: ASK_AGAIN_MS,
        }
    }

    /// Waits longer for each piece, by [`Config::distance_ms`](crate::Config::distance_ms).
    pub(super) fn at_distance(self, distance_ms: u64) -> Self {
        Self { ask_again_ms: ASK_AGAIN_MS + distance_ms, ..self }
    }

    pub(super) fn stored(&self) -> u64 {
        self.stored
    }

    pub(super) fn is_storing(&self) -> bool {
        self.storing > 0
    }

    /// Whether the byte at this offset is missing.
    pub(super) fn lacks(&self, offset: u64) -> bool {
        offset >= self.arrived
    }

    /// The offset of the next piece to request.
    pub(super) fn ask(&mut self, now_ms: u64) -> Option<u64> {
        if self.asked > self.arrived && now_ms.saturating_sub(self.moved_ms) >= self.ask_again_ms {
            // A transfer that continues gets its first piece late, because the sender verifies the file up to
            // that piece.
            if self.total > 0 {
                (self.ahead_max, self.arrivals) = ((self.ahead / 2).max(1), 0);
                self.ahead = self.ahead_max;
            }
            self.begin_again(self.arrived);
        }
        let ahead_bytes = self.ahead as u64 * self.piece_bytes;
        let goes_on = self.asked < self.total && self.asked - self.stored < ahead_bytes;
        if self.asked > self.stored && !goes_on {
            return None;
        }
        let offset = self.asked;
        self.asked += self.piece_bytes.max(1);
        self.moved_ms = now_ms;
        Some(offset)
    }

    /// Takes a piece that has arrived, and returns the pieces that can now be stored, in their order. A piece
    /// that was not requested is dropped.
    pub(super) fn arrive(&mut self, piece: Piece, now_ms: u64) -> Vec<(u64, Bytes)> {
        let Piece { offset, total, bytes } = piece;
        let is_requested = (self.arrived..self.asked).contains(&offset);
        if !is_requested || offset > self.arrived && self.early.len() >= PIECES_MAX {
            return Vec::new();
        }
        (self.total, self.moved_ms) = (total, now_ms);
        self.early.insert(offset, bytes);
        let mut ready = Vec::new();
        while let Some(bytes) = self.early.remove(&self.arrived) {
            let (offset, length) = (self.arrived, bytes.len() as u64);
            self.arrived += length;
            self.asked = self.asked.max(self.arrived);
            if length != self.piece_bytes && self.arrived < total {
                // The pieces of this sender have another size, so the requests in flight have the wrong
                // offsets.
                self.piece_bytes = length;
                self.begin_again(self.arrived);
            }
            self.arrivals += 1;
            if self.arrivals == PIECES_PER_RECOVERY {
                (self.ahead_max, self.arrivals) = (PIECES_MAX.min(self.ahead_max + 1), 0);
            }
            self.ahead = self.ahead_max.min(self.ahead + 1);
            self.storing += 1;
            ready.push((offset, bytes));
        }
        ready
    }

    /// Records that a piece was stored, and that the file now has `stored` bytes. That number is lower than
    /// expected if the piece was damaged.
    pub(super) fn store(&mut self, stored: u64) {
        self.storing = self.storing.saturating_sub(1);
        self.stored = stored;
        if self.storing == 0 && self.arrived != stored || self.arrived < stored {
            self.arrived = stored;
            self.begin_again(stored);
        }
    }

    fn begin_again(&mut self, at: u64) {
        self.asked = at;
        self.early.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PIECE: u64 = 100;
    const TOTAL: u64 = 3_050;

    fn piece(offset: u64) -> Piece {
        sized(offset, PIECE.min(TOTAL - offset))
    }

    fn sized(offset: u64, bytes: u64) -> Piece {
        Piece { offset, total: TOTAL, bytes: Bytes::from(vec![0; bytes as usize]) }
    }

    fn ask_all(pieces: &mut Pieces, now_ms: u64) -> Vec<u64> {
        std::iter::from_fn(|| pieces.ask(now_ms)).collect()
    }

    /// Delivers these pieces and stores what is ready.
    fn deliver(pieces: &mut Pieces, offsets: &[u64], now_ms: u64) {
        for offset in offsets {
            for (offset, bytes) in pieces.arrive(piece(*offset), now_ms) {
                pieces.store(offset + bytes.len() as u64);
            }
        }
    }

    #[test]
    fn more_pieces_are_on_their_way_after_each_round() {
        let mut pieces = Pieces::new(0, 0);
        let mut rounds = Vec::new();
        while pieces.stored() < TOTAL {
            let offsets = ask_all(&mut pieces, 0);
            rounds.push(offsets.len());
            deliver(&mut pieces, &offsets, 0);
        }
        assert_eq!(rounds, [1, 2, 4, 8, 16]);
    }

    #[test]
    fn pieces_may_overtake_each_other() {
        let mut pieces = Pieces::new(0, 0);
        while pieces.stored() < TOTAL {
            let mut offsets = ask_all(&mut pieces, 0);
            assert!(!offsets.is_empty());
            offsets.reverse();
            deliver(&mut pieces, &offsets, 0);
        }
    }

    #[test]
    fn a_sender_that_answers_one_request_at_a_time_is_asked_for_one_at_a_time() {
        let mut pieces = Pieces::new(0, 0);
        let (mut now_ms, mut waits) = (0, 0);
        while pieces.stored() < TOTAL {
            match *ask_all(&mut pieces, now_ms) {
                [first, ..] => deliver(&mut pieces, &[first], now_ms),
                [] => {
                    now_ms += ASK_AGAIN_MS;
                    waits += 1;
                }
            }
        }
        assert_eq!(waits, 1);
    }

    #[test]
    fn a_late_first_piece_does_not_slow_the_transfer_down() {
        let mut pieces = Pieces::new(0, 0);
        assert_eq!([ask_all(&mut pieces, 0), ask_all(&mut pieces, ASK_AGAIN_MS)], [[0], [0]]);
        deliver(&mut pieces, &[0], ASK_AGAIN_MS);
        assert_eq!(ask_all(&mut pieces, ASK_AGAIN_MS), [100, 200]);
    }

    #[test]
    fn a_long_transfer_recovers_from_a_pause() {
        let mut pieces = Pieces::new(0, 0);
        let mut round = |now_ms, is_lost: bool| {
            let offsets = ask_all(&mut pieces, now_ms);
            for offset in offsets.iter().filter(|_| !is_lost) {
                pieces.arrive(Piece { total: u64::MAX, ..sized(*offset, PIECE) }, now_ms);
                pieces.store(offset + PIECE);
            }
            offsets.len()
        };
        assert_eq!([round(0, false), round(0, true), round(ASK_AGAIN_MS, false)], [1, 2, 1]);
        assert_eq!((0..300).map(|_| round(ASK_AGAIN_MS, false)).last(), Some(PIECES_MAX));
    }

    #[test]
    fn a_damaged_piece_is_requested_again() {
        let mut pieces = Pieces::new(0, 0);
        assert_eq!(ask_all(&mut pieces, 0), [0]);
        deliver(&mut pieces, &[0], 0);
        assert_eq!(ask_all(&mut pieces, 0), [100, 200]);
        assert_eq!(pieces.arrive(piece(100), 0).len(), 1);
        assert_eq!(pieces.arrive(piece(200), 0).len(), 1);
        pieces.store(100);
        pieces.store(100);
        assert_eq!(ask_all(&mut pieces, 0)[0], 100);
    }

    #[test]
    fn another_sender_may_have_pieces_of_another_size() {
        let mut pieces = Pieces::new(0, 0);
        for offset in [0, 100] {
            assert_eq!(ask_all(&mut pieces, 0)[0], offset);
            deliver(&mut pieces, &[offset], 0);
        }
        for (offset, _) in pieces.arrive(sized(200, 70), 0) {
            pieces.store(offset + 70);
        }
        assert_eq!(ask_all(&mut pieces, 0)[..2], [270, 340]);
    }

    /// If such pieces were kept, a sender could fill the memory of a server with a slow disk.
    #[test]
    fn pieces_that_nobody_has_requested_are_dropped() {
        let mut pieces = Pieces::new(0, 0);
        assert_eq!(ask_all(&mut pieces, 0), [0]);
        let ready: usize = (0..30).map(|number| pieces.arrive(piece(number * PIECE), 0).len()).sum();
        assert_eq!(ready, 1);
    }
}
