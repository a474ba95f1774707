//! Finds out how fast this server can send a snapshot without delaying its clients. Whether the processor,
//! the disk or the network runs short, the effect is the same: commits or ticks take longer than usual. So
//! the speed rises while they do not, and falls when they do.

use std::time::{Duration, Instant};

use quorate_replica::config::SNAPSHOT_BYTES_PER_SECOND;

/// The period for which the longest delay is taken.
const WINDOW: Duration = Duration::from_millis(100);
/// Each window without work on snapshots has this share (1/n) in the usual delay.
const USUAL_PART: u32 = 32;
/// A window is slow if its delay exceeds the usual delay by this factor.
const SLOW_FACTOR: u32 = 2;
/// The speed grows by the first fraction (1/n) after a quick window, and shrinks by the second after a slow
/// one.
const RISE_PART: u64 = 8;
const FALL_PART: u64 = 4;
/// The pieces in flight allow no more.
const BYTES_PER_SECOND_MAX: u64 = 400 << 20;

/// What the server does with snapshots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SnapshotWork {
    None,
    /// Delays are not usual then. A transfer often follows.
    Writing,
    Sending,
}

/// The usual delay of this server, and the speed that has been found.
#[derive(Debug)]
pub(super) struct SpareSpeed {
    window_begun: Instant,
    longest: Duration,
    /// The average of `longest` without work on snapshots.
    usual: Duration,
    bytes_per_second: u64,
}

impl SpareSpeed {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            window_begun: now,
            longest: Duration::ZERO,
            usual: Duration::ZERO,
            bytes_per_second: SNAPSHOT_BYTES_PER_SECOND,
        }
    }

    /// Takes the longest delay since the last tick. Returns the speed if it has changed.
    pub(super) fn tick(&mut self, now: Instant, delay: Duration, work: SnapshotWork) -> Option<u64> {
        self.longest = self.longest.max(delay);
        if now - self.window_begun < WINDOW {
            return None;
        }
        self.window_begun = now;
        let longest = std::mem::take(&mut self.longest);
        let before = self.bytes_per_second;
        let slow = self.usual * SLOW_FACTOR;
        let speed = match work {
            SnapshotWork::None => {
                // One long pause must not make long delays usual.
                let counted = longest.min(slow + Duration::from_millis(1));
                self.usual = self.usual - self.usual / USUAL_PART + counted / USUAL_PART;
                0
            }
            SnapshotWork::Writing => 0,
            SnapshotWork::Sending if longest > slow => before - before / FALL_PART,
            SnapshotWork::Sending => before + before / RISE_PART,
        };
        self.bytes_per_second = speed.clamp(SNAPSHOT_BYTES_PER_SECOND, BYTES_PER_SECOND_MAX);
        (self.bytes_per_second != before).then_some(self.bytes_per_second)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The speed in MiB a second during a transfer, and after its end. A long pause and a snapshot precede
    /// it.
    fn speeds(usual_ms: u64, link_mebibytes: u64) -> [u64; 2] {
        let mut now = Instant::now();
        let mut spare = SpareSpeed::new(now);
        let mut run = |work| {
            for window in 0..300 {
                now += WINDOW;
                let factor = match work {
                    SnapshotWork::None if window == 299 => 100,
                    SnapshotWork::Writing => 3,
                    SnapshotWork::Sending if spare.bytes_per_second > link_mebibytes << 20 => 3,
                    SnapshotWork::None | SnapshotWork::Sending => 1,
                };
                spare.tick(now, Duration::from_millis(factor * usual_ms), work);
            }
            spare.bytes_per_second >> 20
        };
        run(SnapshotWork::None);
        run(SnapshotWork::Writing);
        [run(SnapshotWork::Sending), run(SnapshotWork::None)]
    }

    #[test]
    fn the_speed_settles_where_delays_begin() {
        for usual_ms in [1, 40] {
            assert_eq!([speeds(usual_ms, 10), speeds(usual_ms, 1_000)], [[32, 32], [400, 32]]);
            assert!(matches!(speeds(usual_ms, 100), [75..=113, 32]));
        }
    }
}
