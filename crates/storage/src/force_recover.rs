//! Creates a new cluster from the directory of one member, after a majority of the old cluster was lost for
//! good.
//!
//! The new files are written under temporary names, synced and verified. Then the file [`RECOVERING_FILE`] is
//! created, which lists the old files. From then on, the recovery is *confirmed*, and the new files are
//! authoritative. Finally, the old files and then the new files are renamed. If this is interrupted, the next
//! start finishes it.

mod plan;

use std::sync::Arc;

use quorate_raft::{Entry, HardState, Position};

use crate::directory::{DirectoryError, check_origin, lock_for_use};
use crate::disk::{DirectoryLock, Disk, DiskError, LOCK_FILE};
use crate::identity::{self, ClusterId, Founder, Identity, Incarnation};
use crate::known_boots::KnownBoots;
use crate::log_reader::{LogReader, ReadError};
use crate::prefixed_disk::PrefixedDisk;
use crate::recovery::Outcome;
use crate::segment::segments;
use crate::snapshot::{self, LoadState, SnapshotError, SnapshotFile};
use crate::verify;
use crate::wal::{IfMissing, OpenError, SEGMENT_BYTES_DEFAULT, Wal, WalConfig, read_log};
use plan::Plan;

/// Exists while new files replace old ones.
pub const RECOVERING_FILE: &str = "recovering";
/// Prefix of the new files. They are ignored unless [`RECOVERING_FILE`] exists.
pub(crate) const NEW_PREFIX: &str = "recovered-";
/// Prefix of the replaced files, followed by the old incarnation.
const OLD_PREFIX: &str = "before-";

/// Why a directory could not be recovered.
#[derive(Debug, thiserror::Error)]
pub enum ForceRecoverError {
    /// A server would not start on this directory either, see [`DirectoryError`].
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    /// The directory is empty.
    #[error("it is empty: no server was ever started on it")]
    Empty,
    /// The server was in no cluster.
    #[error(
        "its server was never a member of a founded cluster: there is nothing in it to recover; start the \
         server with the members that it waits for, or remove the directory and start again"
    )]
    NotFounded,
    /// There are no entries and no snapshot.
    #[error(
        "its log holds nothing, and there is no snapshot: there is nothing in it to recover; remove the \
         directory and start again"
    )]
    Nothing,
}

impl From<DiskError> for ForceRecoverError {
    fn from(error: DiskError) -> Self {
        Self::Directory(error.into())
    }
}

impl From<SnapshotError> for ForceRecoverError {
    fn from(error: SnapshotError) -> Self {
        Self::Directory(error.into())
    }
}

impl From<OpenError> for ForceRecoverError {
    fn from(error: OpenError) -> Self {
        Self::Directory(error.into())
    }
}

/// The state of a directory.
pub enum Found {
    /// The intact directory of a member.
    Member(Box<MemberDirectory>),
    /// The recovery was confirmed, but interrupted.
    Unfinished(Unfinished),
}

/// The directory of a member, locked and unchanged.
pub struct MemberDirectory {
    disk: Arc<dyn Disk>,
    lock: Box<dyn DirectoryLock>,
    /// The owner of the directory.
    pub identity: Identity,
    /// The current term and vote.
    pub hard_state: HardState,
    /// The position of the newest snapshot; (0, 0) if there is none.
    pub snapshot: Position,
    last: Position,
    reader: LogReader,
    /// The state in which the log ends.
    pub outcome: Outcome,
}

/// A directory with an interrupted recovery.
pub struct Unfinished {
    disk: Arc<dyn Disk>,
    lock: Box<dyn DirectoryLock>,
}

/// The directory of the new cluster.
pub struct Recovered {
    /// The new identity.
    pub identity: Identity,
    /// Prefix of the old files, which can be deleted.
    pub old_files: String,
    /// Keeps the directory locked.
    pub lock: Box<dyn DirectoryLock>,
}

/// Reads and verifies the whole directory without changing it. `load` reads the state of the newest snapshot.
/// `progress` receives the number of bytes read so far and in total.
///
/// # Errors
/// If a server is using the directory or would refuse it, if any snapshot is damaged, or if there is nothing
/// to recover.
pub fn open(
    disk: Arc<dyn Disk>,
    load: &mut LoadState<'_>,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<Found, ForceRecoverError> {
    let lock = lock_for_use(&*disk)?;
    if disk.exists(RECOVERING_FILE)? {
        return Ok(Found::Unfinished(Unfinished { disk, lock }));
    }
    let positions = snapshot::list(&*disk)?;
    let numbers = segments(&*disk)?;
    let Some(identity) = identity::load(&*disk).map_err(DirectoryError::from)? else {
        let is_empty = positions.is_empty() && numbers.is_empty();
        return Err(if is_empty { ForceRecoverError::Empty } else { DirectoryError::IdentityMissing.into() });
    };
    if identity.founding.is_empty() {
        return Err(ForceRecoverError::NotFounded);
    }
    KnownBoots::load(&*disk).map_err(DirectoryError::from)?;
    let total = verify::bytes_to_read(&*disk, &positions, &numbers)?;
    let mut done = 0;
    if let Some((_, older)) = positions.split_last() {
        for position in older {
            let file = snapshot::open_of(&*disk, &identity, *position)?;
            snapshot::verify_of(&file, &identity, &mut |bytes, _| progress(done + bytes, total))?;
            done += file.bytes();
        }
    }
    let newest = snapshot::newest(&*disk, &identity, load, &mut |bytes| progress(done + bytes, total));
    let newest = newest.map_err(DirectoryError::from)?;
    check_origin(&identity, newest.is_some())?;
    done += newest.as_ref().map_or(0, SnapshotFile::bytes);
    let snapshot = newest.map_or(Position::ZERO, |file| file.position());
    let config = WalConfig {
        owner: identity.incarnation,
        segment_bytes: SEGMENT_BYTES_DEFAULT,
        if_missing: IfMissing::Refuse,
        snapshot,
        memory_bytes: 0,
    };
    let log = read_log(&*disk, &config, &mut |bytes| {
        done += bytes;
        progress(done, total);
    })?;
    let log = log.expect("a log that must be there is there");
    // At startup, a server drops a log that does not hold the snapshot, because the snapshot is ahead of that
    // log.
    let last = if log.holds_snapshot { log.last } else { snapshot };
    if last == Position::ZERO {
        return Err(ForceRecoverError::Nothing);
    }
    let (hard_state, outcome) = (log.hard_state, log.outcome);
    let reader = LogReader::new(Arc::clone(&disk), identity.incarnation, log.places);
    let directory = MemberDirectory { disk, lock, identity, hard_state, snapshot, last, reader, outcome };
    Ok(Found::Member(Box::new(directory)))
}

impl MemberDirectory {
    /// The position at which the new cluster starts.
    pub fn last(&self) -> Position {
        self.last
    }

    /// The number of entries after the snapshot.
    pub fn entry_count(&self) -> u64 {
        self.last.index.distance_from(self.snapshot.index)
    }

    /// Reads the entries after the snapshot, committed or not.
    pub fn entries(&self) -> impl Iterator<Item = Result<Entry, ReadError>> {
        self.reader.entries(self.snapshot.index, self.last.index)
    }

    /// Turns the directory into that of a new cluster with this server as its only member. `incarnation` must
    /// be random. `write` must write a complete snapshot of the state. The result is durable on return.
    ///
    /// # Errors
    /// If the disk failed or is full. The directory is then completely the old one or the new one, and you
    /// can try again.
    pub fn found_new_cluster(
        self,
        incarnation: Incarnation,
        write: &mut WriteState<'_>,
    ) -> Result<Recovered, ForceRecoverError> {
        let (disk, last) = (&self.disk, self.last());
        clean(&**disk)?;
        match self.make(incarnation, last, write).and_then(|identity| Ok((identity, self.decide()?))) {
            Ok((identity, plan)) => {
                let old_files = execute(&**disk, &plan)?;
                Ok(Recovered { identity, old_files, lock: self.lock })
            }
            Err(error) => {
                // Frees the space of the unfinished files, unless the recovery is confirmed. The first error
                // is the important one.
                if matches!(disk.exists(RECOVERING_FILE), Ok(false)) {
                    let _ = clean(&**disk);
                }
                Err(error)
            }
        }
    }

    /// Confirms the recovery. From then on, the new files are authoritative.
    fn decide(&self) -> Result<Plan, ForceRecoverError> {
        let names = self.disk.list()?.into_iter().filter(|name| !is_kept(name)).collect();
        let plan = Plan { before: self.identity.incarnation, names };
        plan.store(&*self.disk)?;
        Ok(plan)
    }

    /// Writes and verifies the new files.
    fn make(
        &self,
        incarnation: Incarnation,
        last: Position,
        write: &mut WriteState<'_>,
    ) -> Result<Identity, ForceRecoverError> {
        let new_directory: Arc<dyn Disk> = Arc::new(PrefixedDisk::new(Arc::clone(&self.disk), NEW_PREFIX));
        let node = self.identity.node;
        let identity = Identity::new(node, incarnation).founded(&[Founder { id: node, incarnation }]);
        let cluster = identity.cluster().expect("it was founded");
        write(&new_directory, cluster, last)?;
        let config = WalConfig {
            owner: incarnation,
            segment_bytes: SEGMENT_BYTES_DEFAULT,
            if_missing: IfMissing::Create,
            snapshot: last,
            memory_bytes: 0,
        };
        drop(Wal::open(Arc::clone(&new_directory), &config)?);
        identity::store(&*new_directory, &identity)?;
        let verified = verify::directory(&*new_directory, &mut |_, _| {})?;
        let verified = verified.map(|found| (found.identity, found.snapshots.last().map(|(at, _)| *at)));
        assert_eq!(verified, Some((identity.clone(), Some(last))), "what was written is what is read");
        Ok(identity)
    }
}

/// Writes a snapshot of this cluster and position.
pub type WriteState<'a> =
    dyn FnMut(&Arc<dyn Disk>, ClusterId, Position) -> Result<SnapshotFile, SnapshotError> + 'a;

impl Unfinished {
    /// Finishes the recovery.
    ///
    /// # Errors
    /// If the disk failed. You can try again.
    pub fn finish(self) -> Result<Recovered, ForceRecoverError> {
        let old_files = finish_replacement(&*self.disk)?.expect("no one else has the directory");
        let identity = identity::load(&*self.disk).map_err(DirectoryError::from)?;
        let identity = identity.ok_or(DirectoryError::IdentityMissing)?;
        Ok(Recovered { identity, old_files, lock: self.lock })
    }
}

/// Finishes a confirmed replacement of files, and returns the prefix of the old files. Call this before
/// anything of the directory is read.
pub(crate) fn finish_replacement(disk: &dyn Disk) -> Result<Option<String>, DirectoryError> {
    match Plan::load(disk)? {
        Some(plan) => Ok(Some(execute(disk, &plan)?)),
        None => Ok(None),
    }
}

/// Removes the files of a recovery that was not confirmed.
pub(crate) fn clean(disk: &dyn Disk) -> Result<(), DiskError> {
    let names = disk.list()?;
    let left_over =
        names.iter().filter(|name| name.starts_with(NEW_PREFIX) || **name == plan::FILE.new_name());
    left_over.into_iter().try_for_each(|name| disk.remove(name))
}

/// Replaces all files by the new ones. Returns the prefix of the old files.
pub(crate) fn replace_files(disk: &dyn Disk, before: Incarnation) -> Result<String, DiskError> {
    let names = disk.list()?.into_iter().filter(|name| !is_kept(name)).collect();
    let plan = Plan { before, names };
    plan.store(disk)?;
    execute(disk, &plan)
}

/// Whether the file keeps its name.
fn is_kept(name: &str) -> bool {
    [LOCK_FILE, RECOVERING_FILE].contains(&name)
        || name == plan::FILE.new_name()
        || name.starts_with(NEW_PREFIX)
        || name.starts_with(OLD_PREFIX)
}

fn execute(disk: &dyn Disk, plan: &Plan) -> Result<String, DiskError> {
    // The directory entry of the file `recovering` may exist only in the cache. A power failure must not
    // remove that file in the middle of the replacement.
    disk.sync_directory()?;
    let prefix = format!("{OLD_PREFIX}{}-", plan.before);
    for name in &plan.names {
        let old = format!("{prefix}{name}");
        // If `old` exists, the file was renamed before, and `name` belongs to a new file.
        if !disk.exists(&old)? && disk.exists(name)? {
            disk.rename(name, &old)?;
        }
    }
    // All old files are renamed before the first new one, so that each name is free.
    disk.sync_directory()?;
    for name in disk.list()? {
        if let Some(place) = name.strip_prefix(NEW_PREFIX) {
            disk.rename(&name, place)?;
        }
    }
    disk.sync_directory()?;
    disk.remove(RECOVERING_FILE)?;
    // Without this sync, the file `recovering` could come back after a power failure, and the new files would
    // be taken for old ones.
    disk.sync_directory()?;
    Ok(prefix)
}
