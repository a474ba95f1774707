//! How the default limits divide the memory of the machine or control group.
//!
//! | memory for | at most |
//! |---|---|
//! | data: its accounted memory, plus a tenth | 55% |
//! | clients | 14% |
//! | the latest entries of the log, and the cache of its files | 13% |
//! | the latest changes, the binary, and old values that a snapshot keeps while clients write | 5%, and what the rows above leave unused |
//! | a reserve that is never used | 12.5% |

use std::sync::LazyLock;

use quorate_replica::config::{LOG_BYTES_MAX, LOG_MEMORY_BYTES};

use crate::system_memory::SystemMemory;

/// The default of `--client-memory-max` on a large machine.
const CLIENT_BYTES_MAX: u64 = 1 << 30;

/// [`available_bytes`], read once, so that the default limits do not change while a server runs.
pub(super) static AVAILABLE_BYTES: LazyLock<u64> = LazyLock::new(available_bytes);

/// The default limits, in bytes.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Defaults {
    pub(super) data: u64,
    pub(super) clients: u64,
    pub(super) log: u64,
    pub(super) log_in_memory: u64,
}

impl Defaults {
    pub(super) fn of(available: u64) -> Self {
        let known = if available == 0 { u64::MAX } else { available };
        // The limits are rounded down to whole MiB, so that they are easy to read.
        let part = |part: u64, most: u64| ((known / part) >> 20 << 20).clamp(1 << 20, most);
        Self {
            data: available / 2,
            clients: part(8, CLIENT_BYTES_MAX),
            log: part(16, LOG_BYTES_MAX),
            log_in_memory: part(32, LOG_MEMORY_BYTES),
        }
    }
}

/// The memory of the machine or control group; 0 if it is unknown.
pub(super) fn available_bytes() -> u64 {
    SystemMemory::read().total_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_limits_follow_a_small_machine() {
        let mebibytes = |available| {
            let Defaults { data, clients, log, log_in_memory } = Defaults::of(available);
            [data, clients, log, log_in_memory].map(|bytes| bytes >> 20)
        };
        assert_eq!(mebibytes(256 << 20), [128, 32, 16, 8]);
        assert_eq!(mebibytes(2 << 30), [1_024, 256, 128, 32]);
        assert_eq!(mebibytes(64 << 30), [32_768, 1_024, 1_024, 32]);
        assert_eq!(mebibytes(0), [0, 1_024, 1_024, 32]);
    }
}
