//! Why a log is not usable.

use quorate_raft::{Index, Position};

use crate::identity::Incarnation;
use crate::record::{self, LogOffset};

/// The log is not usable. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LogError {
    /// Synced data is missing or changed.
    #[error(
        "{} is not readable, although the log was synced up to {}: it is damaged. {}",
        .0.at, .0.synced, lost(.0.index)
    )]
    Damaged(Damage),
    /// The file of a segment is missing, and no snapshot covers its entries.
    #[error("the file {file} of the log is missing, and no snapshot makes up for it. {}", lost(*.index))]
    MissingSegment {
        /// The file's name.
        file: String,
        /// The first index that may be lost.
        index: Index,
    },
    /// The snapshot at which the log was restarted is missing.
    #[error(
        "the log begins at {at} after the snapshot of index {}, and no snapshot in the directory reaches \
         that index: the snapshot is missing. {}", .snapshot.index.0, snapshot_lost()
    )]
    MissingSnapshot {
        /// The start of the log.
        at: LogOffset,
        /// The position that the snapshot covers at least.
        snapshot: Position,
    },
    /// The file of a segment has the wrong size.
    #[error("{file} has {found} bytes and was made with {expected}: it is damaged. {}", lost(*.index))]
    WrongLength {
        /// The file's name.
        file: String,
        /// The correct size.
        expected: u64,
        /// The actual size.
        found: u64,
        /// The first index that may be lost.
        index: Index,
    },
    /// A newer version of Quorate wrote the log.
    #[error(
        "{at} has format {found}, this binary reads up to {}: start a newer version",
        record::FORMAT_VERSION
    )]
    NewerFormat {
        /// The location of the record.
        at: LogOffset,
        /// The log's format version.
        found: u8,
    },
    /// The file belongs to another data directory.
    #[error(
        "{file} belongs to another data directory: its incarnation is {found}, this directory's is \
         {expected}. The file was copied here: keep the directory for examination, and do not start a server \
         on it"
    )]
    Foreign {
        /// The file's name.
        file: String,
        /// The incarnation that was found in the file.
        found: Incarnation,
        /// The incarnation of this directory.
        expected: Incarnation,
    },
    /// A valid record contradicts earlier records: a bug of the binary that wrote it.
    #[error("the log makes no sense at {at}: {what}. {}", lost(*.index))]
    Senseless {
        /// The location of the record.
        at: LogOffset,
        /// The contradiction.
        what: &'static str,
        /// The first affected index.
        index: Index,
    },
}

/// The sentence about the consequences that ends each error message about lost data.
fn lost(index: Index) -> String {
    format!(
        "Entries from index {index} on may be lost, and votes with them, so no server may start on this \
         directory"
    )
}

/// The advice that ends each error message about a lost snapshot. Unlike the log, a snapshot is equal on all
/// servers.
pub(crate) fn snapshot_lost() -> &'static str {
    "No server may start on this directory as it is: keep a copy of it. An intact snapshot of the same \
     cluster with the same or a higher index, from another server or from a copy of this directory, may be \
     put beside the unusable snapshot or in its place. The votes are in the log, which must stay as it is"
}

/// Synced data that cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Damage {
    /// The first invalid place.
    pub at: LogOffset,
    /// The log was synced up to this offset.
    pub synced: LogOffset,
    /// The first index that may be lost.
    pub index: Index,
}
