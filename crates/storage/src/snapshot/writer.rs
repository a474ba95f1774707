//! Writes a snapshot under a temporary name, one block at a time. Nothing may depend on the snapshot before
//! [`SnapshotWriter::finish`] returns.

use std::sync::Arc;

use quorate_raft::Position;

use super::format::{Walk, is_possible};
use super::{SYNC_STEP_BYTES, SnapshotError, SnapshotFile, complete, taken_name};
use crate::disk::{Disk, DiskError, DiskFile};
use crate::identity::ClusterId;

/// A process cannot end during a sync, so even a slow disk must write this much within seconds.
const HURRIED_SYNC_STEP_BYTES: u64 = 64 << 20;

/// A snapshot that is being written. If the writer is dropped, its file stays until the next start, or until
/// another snapshot of this position is written; see [`SnapshotWriter::abandon`].
pub struct SnapshotWriter {
    disk: Arc<dyn Disk>,
    file: Box<dyn DiskFile>,
    name: String,
    walk: Walk,
    /// The file is synced up to here.
    synced: u64,
    /// After [`Self::hurry`]: the drive was asked to write the file up to here.
    started: Option<u64>,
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
        let mut writer = Self { disk, file, name, walk, synced: 0, started: None, buffer };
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
        let end = self.walk.at();
        if self.started.is_some_and(|started| end - started >= SYNC_STEP_BYTES) {
            // A drive that keeps up leaves nothing in the cache, so the same pages serve again. What a slower
            // drive writes only during the sync stays there, and the next start need not read it.
            self.file.evict(self.synced, end - self.synced);
            self.started = Some(end);
        }
        if end - self.synced >= self.started.map_or(SYNC_STEP_BYTES, |_| HURRIED_SYNC_STEP_BYTES) {
            self.file.sync_data()?;
            self.synced = end;
        }
        Ok(())
    }

    /// From now on, the drive writes while the next blocks are made, and syncs are rarer. That is faster, but
    /// would delay the syncs of a log.
    pub fn hurry(&mut self) {
        self.started = Some(self.synced);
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
