//! How fast a snapshot is requested. Transfers are slow at first, because they slow down the sender's
//! clients. But if a transfer is so slow that the sender's log no longer reaches back to the snapshot when it
//! is complete, the follower needs another one, and at the same speed that would end the same way. So each
//! repeated transfer is twice as fast.

use crate::event::TICK_MS;

/// If another transfer is needed within this time after the last one, the last one was too slow.
const TOO_SLOW_WITHIN_MS: u64 = 60_000;
/// Limits the speed to 1,024 times the configured one.
const DOUBLINGS_MAX: u32 = 10;
/// Faster than any network; prevents overflows.
const BYTES_PER_SECOND_MAX: u64 = 1 << 40;

/// The speed limit of a transfer, as a credit of bytes that is refilled at every tick.
#[derive(Debug, Default)]
pub(super) struct Pace {
    bytes_per_second: u64,
    doublings: u32,
    /// Bytes that may be requested now. Negative if the last piece was larger than what was left.
    credit: i64,
    /// When the last transfer ended, successfully or not.
    ended_ms: Option<u64>,
}

impl Pace {
    pub(super) fn new(bytes_per_second: u64) -> Self {
        Self { bytes_per_second, ..Self::default() }
    }

    pub(super) fn begin(&mut self, now_ms: u64) {
        let is_again = self.ended_ms.take().is_some_and(|ended| now_ms - ended < TOO_SLOW_WITHIN_MS);
        self.doublings = if is_again { DOUBLINGS_MAX.min(self.doublings + 1) } else { 0 };
        self.credit = self.tick_bytes();
    }

    pub(super) fn end(&mut self, now_ms: u64) {
        self.ended_ms = Some(now_ms);
    }

    pub(super) fn tick(&mut self) {
        // Unused credit expires. Otherwise, a burst would follow each pause.
        self.credit = (self.credit + self.tick_bytes()).min(self.tick_bytes());
    }

    /// Whether another piece may be requested.
    pub(super) fn allows_more(&self) -> bool {
        self.credit > 0
    }

    /// Deducts a piece of this size from the credit.
    pub(super) fn spend(&mut self, bytes: usize) {
        self.credit -= i64::try_from(bytes).unwrap_or(i64::MAX);
    }

    fn tick_bytes(&self) -> i64 {
        let bytes = self.bytes_per_second.min(BYTES_PER_SECOND_MAX) * TICK_MS / 1_000;
        (bytes << self.doublings).max(1).cast_signed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Bytes received in one second, if each piece arrives as soon as it is requested.
    fn second(pace: &mut Pace, piece: usize) -> usize {
        let mut bytes = 0;
        for _ in 0..1_000 / TICK_MS {
            pace.tick();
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
            pace.begin(0);
            let bytes = second(&mut pace, piece) + second(&mut pace, piece);
            assert!(
                (1_900_000..=2_000_000 + piece + 10_000).contains(&bytes),
                "{bytes} in pieces of {piece}"
            );
        }
    }

    #[test]
    fn a_repeated_transfer_is_twice_as_fast() {
        let mut pace = Pace::new(1_000_000);
        pace.begin(0);
        let mut bytes = vec![second(&mut pace, 1_000)];
        for now_ms in [10_000, 20_000] {
            pace.end(now_ms);
            pace.begin(now_ms + 1_000);
            bytes.push(second(&mut pace, 1_000));
        }
        pace.end(30_000);
        pace.begin(30_000 + TOO_SLOW_WITHIN_MS);
        bytes.push(second(&mut pace, 1_000));
        let about = |bytes: usize| (bytes + 50_000) / 100_000;
        assert_eq!(bytes.into_iter().map(about).collect::<Vec<_>>(), [10, 20, 40, 10]);
    }

    #[test]
    fn any_configured_speed_works() {
        for rate in [0, 1, u64::MAX] {
            let mut pace = Pace::new(rate);
            for _ in 0..100 {
                pace.begin(0);
                pace.tick();
                assert!(pace.allows_more());
                pace.end(0);
            }
        }
    }
}
