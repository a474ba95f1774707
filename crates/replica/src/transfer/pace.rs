//! How fast this server sends snapshots. A transfer slows down the sender's clients, so its speed is limited.
//! But the sender must keep the log that clients write during the transfer, so the limit follows the rate of
//! their writes. It also rises as far as the server finds that its clients are not delayed.

use crate::event::TICK_MS;

/// A transfer may be this many times as fast as the log grows. So the log grows by a quarter of the
/// snapshot's size meanwhile.
const WRITES_FACTOR: u64 = 4;
/// However large the data is, the limit allows a transfer within this many seconds.
const TRANSFER_SECONDS_MAX: u64 = 600;
/// Faster than any network; prevents overflows.
const BYTES_PER_SECOND_MAX: u64 = 1 << 40;
const TICKS_PER_SECOND: u64 = 1_000 / TICK_MS;

/// The speed limit of all transfers together, as a credit of bytes that is refilled at every tick.
#[derive(Debug, Default)]
pub(super) struct Pace {
    /// The limit while the data is small and clients write little.
    bytes_per_second_min: u64,
    /// The latest [`Event::SpareSpeed`](crate::Event::SpareSpeed).
    pub(super) spare_bytes_per_second: u64,
    /// Bytes of the entries that were applied in about the last second.
    written: u64,
    /// Bytes that may be sent now. Negative if the last piece was larger than what was left.
    credit: i64,
}

impl Pace {
    pub(super) fn new(bytes_per_second_min: u64) -> Self {
        Self { bytes_per_second_min, ..Self::default() }
    }

    /// Records that an entry of this size was applied.
    pub(super) fn applied(&mut self, bytes: u64) {
        self.written += bytes;
    }

    /// Refills the credit. `data_bytes` is the accounted memory.
    pub(super) fn tick(&mut self, data_bytes: u64) {
        self.written -= self.written.div_ceil(TICKS_PER_SECOND);
        let needed = (self.written * WRITES_FACTOR).max(data_bytes / TRANSFER_SECONDS_MAX);
        let allowed = self.bytes_per_second_min.max(self.spare_bytes_per_second);
        let bytes_per_second = needed.max(allowed).min(BYTES_PER_SECOND_MAX);
        let tick_bytes = (bytes_per_second / TICKS_PER_SECOND).max(1).cast_signed();
        // Unused credit expires. Otherwise, a burst would follow each pause.
        self.credit = (self.credit + tick_bytes).min(tick_bytes);
    }

    /// Whether another piece may be sent.
    pub(super) fn allows_more(&self) -> bool {
        self.credit > 0
    }

    /// Deducts a piece of this size from the credit.
    pub(super) fn spend(&mut self, bytes: usize) {
        self.credit -= i64::try_from(bytes).unwrap_or(i64::MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Bytes sent in one second, if a request is always waiting.
    fn second(pace: &mut Pace, piece: usize, written: u64, data_bytes: u64) -> usize {
        let mut bytes = 0;
        for _ in 0..TICKS_PER_SECOND {
            pace.applied(written / TICKS_PER_SECOND);
            pace.tick(data_bytes);
            while pace.allows_more() {
                pace.spend(piece);
                bytes += piece;
            }
        }
        bytes
    }

    #[test]
    fn the_speed_does_not_depend_on_the_size_of_the_pieces() {
        for piece in [1, 1_000, 10_000, 64_000, 300_000] {
            let mut pace = Pace::new(1_000_000);
            let bytes = second(&mut pace, piece, 0, 0) + second(&mut pace, piece, 0, 0);
            assert!((2_000_000..=2_000_000 + piece).contains(&bytes), "{bytes} in pieces of {piece}");
        }
    }

    #[test]
    fn the_speed_follows_the_writes_and_the_size_of_the_data() {
        let megabytes = |written, data_bytes| {
            let mut pace = Pace::new(1_000_000);
            let seconds: Vec<_> = (0..6).map(|_| second(&mut pace, 1_000, written, data_bytes)).collect();
            (seconds[5] + 500_000) / 1_000_000
        };
        assert_eq!([megabytes(100_000, 0), megabytes(2_000_000, 0), megabytes(0, 3_000_000_000)], [1, 8, 5]);
    }

    #[test]
    fn a_spare_speed_raises_the_limit_and_never_lowers_it() {
        let bytes = [0, 500_000, 3_000_000].map(|spare_bytes_per_second| {
            second(&mut Pace { spare_bytes_per_second, ..Pace::new(1_000_000) }, 1_000, 0, 0)
        });
        assert_eq!(bytes, [1_000_000, 1_000_000, 3_000_000]);
    }

    #[test]
    fn any_configured_speed_works() {
        for rate in [0, 1, u64::MAX] {
            let mut pace = Pace::new(rate);
            pace.tick(u64::MAX);
            assert!(pace.allows_more());
        }
    }
}
