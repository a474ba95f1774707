//! A snapshot worker for tests that keep their log elsewhere.

use std::sync::Arc;

use quorate_raft::Position;
use quorate_replica::transfer::snapshot_worker::SnapshotWorker;
use quorate_storage::{Disk, IfMissing, Incarnation, SEGMENT_BYTES_MIN, SimDisk, Wal, WalConfig};

/// A worker for the snapshots on this disk, with an empty log.
pub(crate) fn worker_on(disk: Arc<dyn Disk>) -> SnapshotWorker {
    let config = WalConfig {
        owner: Incarnation(1),
        segment_bytes: SEGMENT_BYTES_MIN,
        if_missing: IfMissing::Create,
        snapshot: Position::ZERO,
        memory_bytes: 0,
    };
    let (wal, _) = Wal::open(Arc::new(SimDisk::new()), &config).expect("an empty disk");
    SnapshotWorker::new(disk, wal.reader())
}
