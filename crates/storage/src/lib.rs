//! The data directory of a server: its identity, a write-ahead log, and snapshots.
//!
//! This crate knows nothing about Raft's rules, time, threads or async code. It uses the disk only through
//! [`Disk`]. Each module describes its format, byte by byte. `docs/internals/storage.md` says what a disk
//! must guarantee.
//!
//! | module | content |
//! |---|---|
//! | [`disk`] | access to a disk; for tests, there is a simulated one in memory (`SimDisk`) |
//! | [`identity`], [`known_boots`] | the owner of the directory, and the latest known boots of the other servers |
//! | [`quarantine`], [`process_record`] | which writes have crashed servers, and must not run |
//! | `small_file`, `fields`, `start_reserve` | the format of these small files, and the disk space that is reserved for them |
//! | [`entry_bytes`] | the layout of log entries |
//! | `record`, `recovery`, [`Wal`] | format, recovery and writing of the log |
//! | [`LogReader`], `log_places` | reading entries back from the log, and finding them in its files |
//! | `segment`, `usage` | preparing the next segment, and tracking which segments can be deleted |
//! | [`snapshot`] | snapshots, which replace the beginning of the log |
//! | [`restore`], [`force_recover`], [`reinit`] | replacing the content of a data directory |
//! | `origin`, `prefixed_disk` | the backup from which a directory was restored, and the staging of replacement files |
//! | [`verify`] | checks every byte of a stopped server's directory |
//! | [`DataDirectory`] | opens everything in the correct order |
//! | `sim_disk`, `sim_file`, `sabotage` | the simulated disk, and deliberate bugs |
//!
//! # Why each fsync is needed
//!
//! | fsync of | without it, a power failure could cause |
//! |---|---|
//! | the log after a write | a forgotten vote or acknowledgement |
//! | the zeros of a new segment | a wrong length, or old data in the segment |
//! | the directory after creating a segment | the loss of the whole segment |
//! | a segment before the next one is created or begun | a false *claim*: a record that says that more of the log is synced than really is |
//! | a marker, which is written when the log has been idle for 10 ms | a missing claim, so damage looks like a torn end |
//! | rewritten records during recovery | promises based on data that is only in the cache |
//! | a segment header before older segments are deleted | the loss of the vote |
//! | a snapshot before and after it is renamed | an incomplete snapshot, or none, although the log was deleted |
//! | `identity.new` and the directory | a server that forgets its cluster, or uses a boot number twice |
//! | `boots.new` and the directory | trust in an old copy of another server's directory |
//! | `held-writes.new` and the directory | a write that one server skips and another one runs |
//! | `process` at the start, and at a clean shutdown | a wrong claim that no one has seen a write |
//!
//! The commit index is not stored, because the leader sends it again.
#![forbid(unsafe_code)]

#[macro_use(sabotage)]
extern crate quorate_raft;

mod directory;
pub mod disk;
pub mod entry_bytes;
mod fields;
pub mod force_recover;
pub mod identity;
pub mod known_boots;
mod log_places;
mod log_reader;
mod origin;
mod prefixed_disk;
pub mod process_record;
pub mod quarantine;
mod record;
mod recovery;
pub mod reinit;
pub mod restore;
#[cfg(feature = "sabotage")]
mod sabotage;
mod segment;
#[cfg(any(test, feature = "testing"))]
mod sim_disk;
#[cfg(any(test, feature = "testing"))]
mod sim_file;
mod small_file;
pub mod snapshot;
mod start_reserve;
mod usage;
pub mod verify;
mod wal;

pub use directory::{DataDirectory, DirectoryConfig, DirectoryError};
pub use disk::{DirectoryLock, Disk, DiskError, DiskFile, DiskOperation};
pub use identity::{ClusterId, Founder, Identity, Incarnation};
pub use known_boots::{Boot, KnownBoots};
pub use log_reader::{LogReader, ReadError};
pub use origin::Origin;
pub use process_record::{Past, ProcessRecord};
pub use quarantine::{QuarantinedWrites, WritePlace};
pub use record::{ENTRY_BYTES_MAX, LogOffset, RECORD_PAYLOAD_BYTES_MAX};
pub use recovery::{Cut, Damage, LogError, Outcome};
#[cfg(any(test, feature = "testing"))]
pub use sim_disk::{DiskBug, SimDisk};
pub use small_file::FileError;
pub use snapshot::{
    SnapshotCheck, SnapshotError, SnapshotFile, SnapshotReader, SnapshotReceiver, SnapshotWriter, StateError,
    StreamCheck,
};
pub use wal::{
    IfMissing, OpenError, PREPARE_STEP_BYTES, SEGMENT_BYTES_DEFAULT, SEGMENT_BYTES_MIN, Wal, WalConfig,
    WriteError,
};
