//! The logic of `quorate recover`, without its command line. Reads the data directory of a server whose group
//! has lost its majority forever, and turns that server into the only member of a new cluster.

use std::sync::Arc;

use quorate_raft::{Entry, Payload, Position};
use quorate_storage::force_recover::{self, ForceRecoverError, Recovered, Unfinished};
use quorate_storage::{ClusterId, Disk, Incarnation, ReadError, SnapshotWriter};

use super::recovery_marks::left_out;
use crate::machine::entry::{EntryPayload, amended, describe_write, parse};
use crate::machine::{CannotApply, Machine};
use crate::transfer::snapshot_worker;

/// Why the directory could not be recovered.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// The storage layer cannot read or rewrite the data directory.
    #[error(transparent)]
    Directory(#[from] ForceRecoverError),
    /// The disk failed after the log was verified.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The log contains an entry that this version does not understand.
    #[error(
        "the log entry at {} cannot be applied ({}). It may come from a newer version of Quorate: use that \
         version",
        .0.position, .0.why
    )]
    Entry(CannotApply),
}

/// What a recovery finds in a data directory.
pub enum Found {
    /// The directory of a member.
    Survivor(Box<Survivor>),
    /// A recovery of this directory has begun, but was interrupted.
    Unfinished(Unfinished),
}

/// The directory of a member, locked and unchanged, and the state after its last log entry.
pub struct Survivor {
    directory: force_recover::MemberDirectory,
    machine: Machine,
    left_out: Vec<String>,
}

/// Reads the directory and applies all log entries, committed or not, except writes that have crashed
/// servers. `machine_start` identifies the current boot of the operating system. `progress` is called with
/// the bytes read so far and their total.
///
/// # Errors
/// If a server uses the directory or would refuse it, if one of its snapshots is damaged, or if there is
/// nothing to recover.
pub fn open(
    disk: &Arc<dyn Disk>,
    machine_start: u128,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<Found, RecoverError> {
    let mut loaded = None;
    let found = force_recover::open(
        Arc::clone(disk),
        &mut |reader| {
            loaded = Some(*snapshot_worker::restore(reader)?);
            Ok(())
        },
        progress,
    )?;
    let directory = match found {
        force_recover::Found::Member(directory) => *directory,
        force_recover::Found::Unfinished(unfinished) => return Ok(Found::Unfinished(unfinished)),
    };
    let cluster = directory.identity.cluster().expect("a survivor belongs to a cluster");
    // The loop below reports an entry that cannot be read.
    let follows = || directory.entries().map_while(Result::ok).any(|entry| is_of_parent(&entry));
    let mut machine =
        loaded.map_or_else(|| Machine::new(cluster), |it| it.into_first_state_of(cluster, follows));
    let (skipped, mut marks) =
        left_out(&**disk, &directory.identity, machine_start).map_err(ForceRecoverError::from)?;
    let mut left_out = Vec::new();
    for entry in directory.entries() {
        let entry = entry?;
        let amended = amended(&entry, &skipped);
        machine.apply(amended.as_ref().unwrap_or(&entry), &mut marks).map_err(RecoverError::Entry)?;
        drop(machine.take_discarded());
        let places = skipped.iter().filter(|place| place.index == entry.position.index);
        left_out.extend(places.map(|place| describe_write(Some(&entry), *place)));
    }
    marks.finish(&**disk).map_err(ForceRecoverError::from)?;
    Ok(Found::Survivor(Box::new(Survivor { directory, machine, left_out })))
}

/// Whether this entry of a child carries an entry of its parent.
pub fn is_of_parent(entry: &Entry) -> bool {
    matches!(&entry.payload, Payload::Data(data) if matches!(parse(data), Ok(EntryPayload::Follow(_))))
}

impl Survivor {
    /// The content of the directory.
    pub fn directory(&self) -> &force_recover::MemberDirectory {
        &self.directory
    }

    /// The writes in the log that were skipped, because they have crashed servers.
    pub fn left_out(&self) -> &[String] {
        &self.left_out
    }

    /// The state after the last log entry.
    pub fn machine(&self) -> &Machine {
        &self.machine
    }

    /// Unlocks the directory, and returns the state after its last log entry.
    pub fn into_machine(self) -> Machine {
        self.machine
    }

    /// Rewrites the data directory so that this server is the only member of a new cluster. The new cluster
    /// starts with this state, but all sessions have expired. `progress` is called with the bytes of the new
    /// snapshot. The result is durable.
    ///
    /// # Errors
    /// If the disk failed or is full. The directory is then completely the old one or the new one, and the
    /// call can be retried.
    ///
    /// # Panics
    /// Unless the state [is recoverable](Machine::is_recoverable).
    pub fn found_again(
        self,
        incarnation: Incarnation,
        progress: &mut dyn FnMut(u64),
    ) -> Result<Recovered, RecoverError> {
        assert!(self.machine.is_recoverable(), "a child that follows would never serve");
        let mut machine = Some(self.machine);
        let mut write = |disk: &Arc<dyn Disk>, cluster: ClusterId, position: Position| {
            let machine = machine.take().expect("one snapshot is written").into_recovered(cluster);
            let snapshot = machine.snapshot();
            let digest = snapshot.digest();
            let mut writer = SnapshotWriter::create(Arc::clone(disk), cluster, position)?;
            for block in snapshot.blocks() {
                writer.block(&block)?;
                progress(writer.bytes());
            }
            writer.finish(digest)
        };
        Ok(self.directory.found_new_cluster(incarnation, &mut write)?)
    }
}
