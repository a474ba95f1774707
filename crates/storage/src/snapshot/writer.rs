//! Writes a snapshot under a temporary name, one block at a time. Nothing may depend on the snapshot before
//! [`SnapshotWriter::finish`] returns.

use std::sync::Arc;

use quorate_raft::Position;

use super::format::{Walk, is_possible};
use super::syncs::Syncs;
use super::{SnapshotError, SnapshotFile, complete, taken_name};
use crate::disk::{Disk, DiskError, DiskFile};
use crate::identity::ClusterId;

/// A snapshot that is being written. If the writer is dropped, its file stays until the next start, or until
/// another snapshot of this position is written; see [`SnapshotWriter::abandon`].
pub struct SnapshotWriter {
    disk: Arc<dyn Disk>,
    file: Box<dyn DiskFile>,
    name: String,
    walk: Walk,
    syncs: Syncs,
    buffer: Vec<u8>,
}

impl SnapshotWriter {
    /// Creates the file for the state at this position.
    ///
    /// # Panics
    /// If no log entry can have this position.
    pub fn create(
        disk: Arc<dyn Disk>,
        cluster: ClusterId,
        position: Position,
    ) -> Result<Self, SnapshotError> {
        assert!(is_possible(position), "a snapshot of nothing");
        let name = taken_name(position);
        if disk.exists(&name)? {
            disk.remove(&name)?;
        }
        let file = disk.create(&name)?;
        let mut walk = Walk::new(cluster, position);
        let mut buffer = Vec::new();
        walk.write_header(&mut buffer);
        let mut writer = Self { disk, file, name, walk, syncs: Syncs::default(), buffer };
        match writer.write() {
            Ok(()) => Ok(writer),
            Err(error) => Err(writer.give_up(error)),
        }
    }

    /// Adds a block.
    ///
    /// # Panics
    /// If the block is empty or larger than [`super::BLOCK_BYTES_MAX`].
    pub fn block(&mut self, content: &[u8]) -> Result<(), SnapshotError> {
        self.walk.write_block(&mut self.buffer, content);
        self.write()?;
        Ok(self.syncs.written(&mut *self.file, self.walk.at())?)
    }

    /// Makes syncs rarer from now on. That is faster, but would delay the syncs of a log.
    pub fn hurry(&mut self) {
        self.syncs.hurry();
    }

    /// The number of written bytes.
    pub fn bytes(&self) -> u64 {
        self.walk.at()
    }

    /// Completes the snapshot, and deletes old snapshots. The result is durable on return.
    pub fn finish(mut self, digest: u64) -> Result<SnapshotFile, SnapshotError> {
        self.walk.write_trailer(&mut self.buffer, digest);
        if let Err(error) = self.write().and_then(|()| self.sync_content()) {
            return Err(self.give_up(error));
        }
        drop(self.file);
        complete(&self.disk, self.walk.cluster(), self.walk.position(), &self.name)
    }

    /// Syncs the file before it gets its final name, so that a file with this name is always complete.
    fn sync_content(&mut self) -> Result<(), DiskError> {
        sabotage!(sync_content());
        self.file.sync_data()
    }

    /// Deletes the file.
    pub fn abandon(self) -> Result<(), DiskError> {
        drop(self.file);
        self.disk.remove(&self.name)
    }

    /// Frees the space of an incomplete snapshot if the disk is full.
    fn give_up(self, error: DiskError) -> SnapshotError {
        if !error.is_full() {
            return error.into();
        }
        match self.abandon() {
            Ok(()) => error.into(),
            Err(failure) => failure.into(),
        }
    }

    fn write(&mut self) -> Result<(), DiskError> {
        let at = self.walk.at() - self.buffer.len() as u64;
        self.file.write_at(at, &self.buffer)?;
        self.buffer.clear();
        Ok(())
    }
}
