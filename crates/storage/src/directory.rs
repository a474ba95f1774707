//! Opens a data directory in the only safe order: lock, identity, newest snapshot, log.

use std::sync::Arc;

use quorate_raft::{NodeId, Position, Restored};

use crate::disk::{DirectoryLock, Disk, DiskError};
use crate::force_recover;
use crate::identity::{self, IDENTITY_FILE, Identity, Incarnation};
use crate::known_boots::KnownBoots;
use crate::origin::Origin;
use crate::quarantine::QuarantinedWrites;
use crate::record::LogOffset;
use crate::recovery::LogError;
use crate::reinit;
use crate::restore::RESTORING_FILE;
use crate::segment::segments;
use crate::small_file::FileError;
use crate::snapshot::{self, LoadState, SnapshotError, SnapshotFile, SnapshotReader, StateError};
use crate::wal::{IfMissing, OpenError, Wal, WalConfig};

/// How to open a data directory.
#[derive(Clone, Debug)]
pub struct DirectoryConfig {
    /// The server that is starting.
    pub node: NodeId,
    /// A new random number for each boot. It identifies the boot, and becomes the incarnation of an empty
    /// directory.
    pub fresh_incarnation: Incarnation,
    /// The maximum size of a segment of the log, as in [`WalConfig::segment_bytes`].
    pub segment_bytes: u64,
    /// The most bytes of entries that are returned, as in [`WalConfig::memory_bytes`].
    pub memory_bytes: u64,
}

/// An open data directory.
pub struct DataDirectory {
    /// The owner of the directory. When the cluster is founded, store the result of [`Identity::founded`]
    /// with [`identity::store`] before the first vote.
    pub identity: Identity,
    /// The latest known boots of the other servers.
    pub boots: KnownBoots,
    /// The quarantined writes, which this server must not run.
    pub held: QuarantinedWrites,
    /// The log.
    pub wal: Wal,
    /// The content of the log.
    pub restored: Restored,
    /// The newest snapshot, which was read completely. The log continues after it.
    pub snapshot: Option<SnapshotFile>,
    /// Keep the lock as long as you use any part of the directory.
    pub lock: Box<dyn DirectoryLock>,
}

/// Why a data directory was not opened.
#[derive(Debug, thiserror::Error)]
pub enum DirectoryError {
    /// Another process uses the directory.
    #[error(
        "the data directory is in use by another server: stop that server, or give this server a directory \
         of its own"
    )]
    InUse,
    /// The disk failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// A small file cannot be read, see [`FileError`].
    #[error(transparent)]
    File(#[from] FileError),
    /// The directory belongs to another server. Start the server with the correct `--id` or `--data`.
    #[error(
        "this data directory belongs to server {}, but server {} was started on it: correct --id or \
         --data", .found.get(), .expected.get()
    )]
    OtherNode {
        /// The owner of the directory.
        found: NodeId,
        /// The server that was started.
        expected: NodeId,
    },
    /// There is a log or a snapshot, but no identity.
    #[error("the data directory contains a log or a snapshot, but the file {IDENTITY_FILE} is missing")]
    IdentityMissing,
    /// `quorate restore` was interrupted.
    #[error(
        "a restore into this data directory was interrupted, so the directory holds no server's data: run \
         the same restore command again, or delete the directory"
    )]
    RestoreUnfinished,
    /// `quorate recover` was interrupted.
    #[error(
        "the recovery of this data directory was confirmed but interrupted: start its server, or run the \
         same recover command again; either finishes it"
    )]
    RecoveryUnfinished,
    /// The backup from which the directory was restored is missing.
    #[error(
        "this data directory was restored from {origin}, which is not in it any more: restore the backup \
         again, into an empty directory"
    )]
    OriginMissing {
        /// The missing backup.
        origin: Origin,
    },
    /// The newest snapshot cannot be read.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// The snapshot file is intact, but its content is not a valid state ([`StateError::Content`]).
    #[error(transparent)]
    State(Box<dyn std::error::Error + Send + Sync>),
    /// The log cannot be opened.
    #[error(transparent)]
    Log(#[from] OpenError),
}

impl From<StateError> for DirectoryError {
    fn from(error: StateError) -> Self {
        match error {
            StateError::File(error) => Self::Snapshot(error),
            StateError::Content(error) => Self::State(error),
        }
    }
}

impl DirectoryError {
    /// Whether data that the directory held is lost. The server can then continue only with another data
    /// directory.
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Log(OpenError::Log(error)) => !matches!(error, LogError::NewerFormat { .. }),
            Self::Snapshot(error) => matches!(error, SnapshotError::Damaged { .. }),
            Self::File(error) => matches!(error, FileError::Damaged { .. }),
            Self::IdentityMissing | Self::State(_) => true,
            Self::InUse
            | Self::Disk(_)
            | Self::OtherNode { .. }
            | Self::RestoreUnfinished
            | Self::RecoveryUnfinished
            | Self::OriginMissing { .. }
            | Self::Log(OpenError::Disk(_) | OpenError::Write(_)) => false,
        }
    }

    /// Whether the content of the directory is refused, so that another start does not help.
    pub fn is_refusal(&self) -> bool {
        match self {
            Self::File(error) => !matches!(error, FileError::Disk(_)),
            Self::Snapshot(error) => !matches!(error, SnapshotError::Disk(_)),
            Self::Log(error) => matches!(error, OpenError::Log(_)),
            Self::IdentityMissing
            | Self::State(_)
            | Self::RestoreUnfinished
            | Self::OtherNode { .. }
            | Self::OriginMissing { .. } => true,
            Self::InUse | Self::Disk(_) | Self::RecoveryUnfinished => false,
        }
    }
}

impl DataDirectory {
    /// Locks and opens the directory. An empty directory gets a new identity. Verifies the newest snapshot
    /// without keeping its state.
    pub fn open(disk: Arc<dyn Disk>, config: &DirectoryConfig) -> Result<Self, DirectoryError> {
        let mut verify = |reader: &mut SnapshotReader<'_>| {
            while reader.block()?.is_some() {}
            Ok(())
        };
        Self::open_loading(disk, config, &mut verify, &mut |_, _| {})
    }

    /// Like [`Self::open`], but `load` reads the state of the newest snapshot. `load` must read the snapshot
    /// to its end, because reading verifies the snapshot. If `load` fails, nothing has changed. `progress`
    /// receives the number of bytes read so far and in total.
    pub fn open_loading(
        disk: Arc<dyn Disk>,
        config: &DirectoryConfig,
        load: &mut LoadState<'_>,
        progress: &mut dyn FnMut(u64, u64),
    ) -> Result<Self, DirectoryError> {
        let lock = lock_for_use(&*disk)?;
        force_recover::finish_replacement(&*disk)?;
        reinit::execute(&disk)?;
        let identity = match identity::load(&*disk)? {
            Some(identity) if identity.node != config.node => {
                return Err(DirectoryError::OtherNode { found: identity.node, expected: config.node });
            }
            Some(identity) => identity,
            None if !segments(&*disk)?.is_empty() || !snapshot::list(&*disk)?.is_empty() => {
                return Err(DirectoryError::IdentityMissing);
            }
            None => {
                let identity = Identity::new(config.node, config.fresh_incarnation);
                identity::store(&*disk, &identity)?;
                identity
            }
        };
        let boots = KnownBoots::load(&*disk)?;
        let held = QuarantinedWrites::load(&*disk)?;
        // The log is created after the identity and before the server joins a cluster. So only a server
        // without a cluster, which cannot have voted, may have no log.
        let if_missing = if identity.founding.is_empty() { IfMissing::Create } else { IfMissing::Refuse };
        let total = bytes_to_read(&*disk)?;
        let mut done = 0;
        // The snapshot is read before the log, because recovery of the log needs the snapshot's position. The
        // snapshot is verified completely before anything is changed.
        let snapshot = snapshot::newest(&*disk, &identity, load, &mut |bytes| progress(bytes, total))?;
        check_origin(&identity, snapshot.is_some())?;
        done += snapshot.as_ref().map_or(0, SnapshotFile::bytes);
        let nonce = config.fresh_incarnation.0;
        let config = WalConfig {
            owner: identity.incarnation,
            segment_bytes: config.segment_bytes,
            if_missing,
            snapshot: snapshot.as_ref().map_or(Position::ZERO, SnapshotFile::position),
            memory_bytes: config.memory_bytes,
        };
        let names = Arc::clone(&disk);
        let (wal, restored) = Wal::open_reporting(disk, &config, &mut |bytes| {
            done += bytes;
            progress(done, total);
        })?;
        snapshot::clean(&*names)?;
        force_recover::clean(&*names)?;
        // The boot is stored last, so that a refused directory stays unchanged. The boot must be synced
        // before the server sends a message: otherwise a power failure could take the boot number back, and
        // the number would be used twice.
        let identity = identity.booted(nonce);
        identity::store_boot(&*names, &identity)?;
        Ok(Self { identity, boots, held, wal, restored, snapshot, lock })
    }
}

/// Locks the directory. A directory in the middle of a restore must not be used.
pub(crate) fn lock_for_use(disk: &dyn Disk) -> Result<Box<dyn DirectoryLock>, DirectoryError> {
    let lock = disk.lock().map_err(|error| match error.is_in_use() {
        true => DirectoryError::InUse,
        false => DirectoryError::Disk(error),
    })?;
    if disk.exists(RESTORING_FILE)? { Err(DirectoryError::RestoreUnfinished) } else { Ok(lock) }
}

/// Checks that a restored directory still has its backup, as long as the server is in no cluster. Later,
/// recovery of the log checks whether a snapshot is missing.
pub(crate) fn check_origin(identity: &Identity, has_snapshot: bool) -> Result<(), DirectoryError> {
    match identity.origin.filter(|_| !has_snapshot && identity.founding.is_empty()) {
        None => Ok(()),
        Some(origin) => Err(DirectoryError::OriginMissing { origin }),
    }
}

/// Size of the newest snapshot and the log.
fn bytes_to_read(disk: &dyn Disk) -> Result<u64, DiskError> {
    let newest = snapshot::list(disk)?.pop().map(snapshot::file_name);
    let log = segments(disk)?.into_iter().map(|number| LogOffset::new(number, 0).file());
    newest.into_iter().chain(log).map(|name| disk.open(&name)?.size()).sum()
}
