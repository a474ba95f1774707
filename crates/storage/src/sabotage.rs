//! Deliberate bugs of the log, the snapshots and the identity. See `sabotage.rs` in `quorate-raft`. Bugs that
//! need no knowledge of the log are [`crate::DiskBug`]s.

use quorate_raft::sabotage::is_on;
use quorate_raft::{HardState, Position, Restored};

use crate::disk::{Disk, DiskError};
use crate::identity::{self, Identity, Incarnation};
use crate::quarantine::WritePlace;
use crate::record::{self, HEAD_BYTES, NoRecord, Record};
use crate::snapshot::{self, LoadState, SnapshotError, SnapshotFile, StateError};
use crate::wal::{Wal, WriteError};

pub(crate) fn sync_file(is_sealed: bool) -> Option<Result<(), DiskError>> {
    (is_on("segment-not-synced") && is_sealed).then_some(Ok(()))
}

pub(crate) fn sync_header() -> Option<Result<(), WriteError>> {
    is_on("segments-before-header").then_some(Ok(()))
}

/// Keeps a log that does not contain the position of the snapshot.
pub(crate) fn follow_snapshot(
    wal: &mut Wal,
    snapshot: Position,
    restored: &mut Restored,
) -> Option<Result<(), WriteError>> {
    is_on("snapshot-and-log-disagree").then(|| {
        wal.keep_log(snapshot, restored);
        Ok(())
    })
}

/// The term and the vote are given up with the segments that are deleted because of damage.
pub(crate) fn repeated_in() -> Option<HardState> {
    is_on("vote-dropped-with-segment").then(HardState::default)
}

/// A write that replaces entries gets no mark, so that a read finds the replaced entries.
pub(crate) fn note_place(replaces: bool) -> Option<()> {
    (replaces && (is_on("replaced-entry-read") || is_on("replaced-entry-used"))).then_some(())
}

/// Accepts a record with any checksum.
pub(crate) fn decode_read(
    bytes: &[u8],
    owner: Incarnation,
    segment: u64,
) -> Option<Result<Record, NoRecord>> {
    (is_on("damaged-entry-read") && bytes.len() >= HEAD_BYTES).then(|| {
        let checksum = record::checksum(owner, bytes).to_le_bytes();
        record::decode(&[&bytes[..4], &checksum, &bytes[8..]].concat(), owner, segment)
    })
}

pub(crate) fn sync_content() -> Option<Result<(), DiskError>> {
    is_on("snapshot-content-not-synced").then_some(Ok(()))
}

pub(crate) fn sync_name() -> Option<Result<(), DiskError>> {
    is_on("snapshot-name-not-synced").then_some(Ok(()))
}

/// Falls back to an older snapshot if the newest one is damaged.
pub(crate) fn newest(
    disk: &dyn Disk,
    owner: &Identity,
    load: &mut LoadState<'_>,
    progress: &mut dyn FnMut(u64),
) -> Option<Result<Option<SnapshotFile>, StateError>> {
    if !is_on("damaged-snapshot-skipped") {
        return None;
    }
    for position in snapshot::list(disk).ok()?.into_iter().rev() {
        match snapshot::load(disk, owner, position, load, progress) {
            Err(StateError::File(SnapshotError::Damaged { .. })) => {}
            loaded => return Some(loaded.map(Some)),
        }
    }
    Some(Ok(None))
}

/// Records the first write of an entry, whichever write runs.
pub(crate) fn recorded(place: WritePlace) -> Option<WritePlace> {
    is_on("first-write-blamed").then_some(WritePlace { ordinal: 1, ..place })
}

/// Does not sync the directory, so that a power failure can undo the increase of the boot number.
pub(crate) fn store_boot(disk: &dyn Disk, identity: &Identity) -> Option<Result<(), DiskError>> {
    is_on("start-not-synced").then(|| identity::FILE.rename_new(disk, &identity::encode(identity)))
}
