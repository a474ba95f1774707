//! How the default limits divide the memory of the machine or control group.
//!
//! | memory for | below 2 GiB | from 2 GiB on |
//! |---|---|---|
//! | data: its accounted memory, plus a tenth | 55% | 73% |
//! | clients, the latest entries and changes, the binary, and old versions that a snapshot keeps | 32.5% | 14.5% |
//! | a reserve that is never used | 12.5% | 12.5% or less |
//!
//! The limits of the second row add up to more than their share. If they are all used at once, the data stops
//! growing early, and snapshots slow down writes.

use std::sync::LazyLock;

use quorate_basis::file_disk::{bytes_in, free_bytes_for};
use quorate_basis::groups::directory_of;
use quorate_keyspace::slots::GROUPS_MAX;
use quorate_replica::config::{LOG_BYTES_MAX, LOG_MEMORY_BYTES};
use quorate_replica::replica::Raise;

use super::ServeConfig;
use crate::system_memory::SystemMemory;

/// The default of `--client-memory-max` on a large machine.
const CLIENT_BYTES_MAX: u64 = 1 << 30;
/// From this memory on, the data may take more than half. A smaller machine needs the other half for costs
/// that do not shrink with the data.
const RAISED_FROM_BYTES: u64 = 2 << 30;
/// The disk holds a snapshot, a log of the same size, and the next snapshot.
const DISK_COPIES: u64 = 3;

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

/// What the default limit for the data of a machine gains after an upgrade is finished: up to two thirds of
/// the memory instead of half, as far as this disk space holds the data.
fn raise_bytes(available: u64, disk_bytes: u64) -> u64 {
    let raised = (available / 3 * 2).min(disk_bytes / DISK_COPIES) >> 20 << 20;
    if available < RAISED_FROM_BYTES { 0 } else { raised.saturating_sub(Defaults::of(available).data) }
}

impl ServeConfig {
    /// [`raise_bytes`] for this machine, and for the space that its groups use or can use at present.
    pub(crate) fn memory_raise_of_machine(&self) -> Raise {
        let is_below = self.group.is_some_and(|group| self.data.ends_with(directory_of(group)));
        let top = self.data.parent().filter(|_| is_below).unwrap_or(&self.data);
        let of_groups: u64 = (1..=GROUPS_MAX).map(|group| bytes_in(&top.join(directory_of(group)))).sum();
        let space = free_bytes_for(top).unwrap_or(0).saturating_add(bytes_in(top) + of_groups);
        let logs = self.log_max.map_or(LOG_BYTES_MAX, |bytes| bytes.saturating_mul(self.groups.into()));
        let fixed = logs.saturating_mul(DISK_COPIES).saturating_add(self.disk_reserve);
        let on_disk = |disk_bytes| raise_bytes(*AVAILABLE_BYTES, disk_bytes);
        Raise { bytes: on_disk(space.saturating_sub(fixed)), bytes_max: on_disk(u64::MAX) }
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
    fn the_limit_rises_to_two_thirds_of_a_large_machine_as_far_as_the_disk_holds_the_data() {
        let limit =
            |available: u64, disk: u64| available / 2 + (raise_bytes(available << 20, disk << 20) >> 20);
        assert_eq!([2_047, 2_048, 6_000].map(|available| limit(available, 1 << 20)), [1_023, 1_365, 4_000]);
        assert_eq!([0, 9_000, 10_500, 12_000].map(|disk| limit(6_000, disk)), [3_000, 3_000, 3_500, 4_000]);
    }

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
