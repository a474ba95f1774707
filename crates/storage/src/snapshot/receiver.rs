//! Receives a snapshot from another server, in pieces of any size. Only verified blocks are written to the
//! disk.

use std::sync::Arc;

use quorate_raft::Position;

use super::format::{Walk, is_possible};
use super::reader::{ArrivingSnapshot, read_part};
use super::syncs::Syncs;
use super::{Fault, SnapshotError, SnapshotFile, complete, positions, received_name};
use crate::disk::{Disk, DiskError, DiskFile};
use crate::identity::ClusterId;

/// A snapshot that is being received. If the receiver is dropped, the file stays, and the next process
/// continues the transfer.
pub struct SnapshotReceiver {
    disk: Arc<dyn Disk>,
    file: Box<dyn DiskFile>,
    name: String,
    walk: Walk,
    syncs: Syncs,
    /// The bytes that have arrived of the next part (the header, a block or the trailer).
    buffer: Vec<u8>,
    /// The offset in the file at which a part was last rejected.
    refused_at: Option<u64>,
}

impl SnapshotReceiver {
    /// Starts to receive a snapshot, or continues a partly received snapshot of the same position. Deletes
    /// partly received snapshots of other positions.
    ///
    /// # Panics
    /// If no log entry can have this position.
    pub fn open(disk: Arc<dyn Disk>, cluster: ClusterId, position: Position) -> Result<Self, SnapshotError> {
        assert!(is_possible(position), "a snapshot of nothing");
        let name = received_name(position);
        for other in positions(&*disk, received_name)? {
            if other != position {
                disk.remove(&received_name(other))?;
            }
        }
        let is_there = disk.exists(&name)?;
        let file = if is_there { disk.open(&name)? } else { disk.create(&name)? };
        let walk = Walk::new(cluster, position);
        let mut receiver =
            Self { disk, file, name, walk, syncs: Syncs::default(), buffer: Vec::new(), refused_at: None };
        if is_there {
            receiver.resume()?;
        }
        Ok(receiver)
    }

    /// Verifies the existing blocks and writes them again. After a failed sync, they may exist only in the
    /// cache, and another sync would not write them.
    fn resume(&mut self) -> Result<(), SnapshotError> {
        let (cluster, position) = (self.walk.cluster(), self.walk.position());
        let found = SnapshotFile::open_as(&*self.disk, cluster, position, self.name.clone())?;
        let mut part = Vec::new();
        while self.walk.digest().is_none() {
            match read_part(&found, &self.walk, &mut part) {
                Ok(true) => {}
                Err(SnapshotError::Disk(error)) => return Err(error.into()),
                // The file ends within a block.
                Ok(false) | Err(_) => break,
            }
            let at = self.walk.at();
            if self.walk.take(&part).is_err() {
                break;
            }
            self.file.write_at(at, &part)?;
            self.syncs.written(&mut *self.file, self.walk.at())?;
        }
        Ok(())
    }

    /// The position of the snapshot.
    pub fn position(&self) -> Position {
        self.walk.position()
    }

    /// The offset of the next missing byte.
    pub fn received(&self) -> u64 {
        self.walk.at() + self.buffer.len() as u64
    }

    /// The end of the verified parts in the file.
    pub(super) fn stored(&self) -> u64 {
        self.walk.at()
    }

    /// A reader that follows this receiver from the beginning of the file. It must not be used after the
    /// receiver has dropped its blocks.
    pub fn arriving(&self) -> Result<ArrivingSnapshot, DiskError> {
        let (cluster, position) = (self.walk.cluster(), self.walk.position());
        SnapshotFile::open_as(&*self.disk, cluster, position, self.name.clone()).map(ArrivingSnapshot::new)
    }

    /// The cluster of the snapshot.
    pub fn cluster(&self) -> ClusterId {
        self.walk.cluster()
    }

    /// Whether all bytes have arrived. Then call [`SnapshotReceiver::finish`].
    pub fn is_complete(&self) -> bool {
        self.walk.digest().is_some()
    }

    /// Takes the bytes at `offset` and returns the offset of the next missing byte. Ignores bytes that are
    /// already known, or that would leave a gap.
    ///
    /// After [`SnapshotError::Damaged`], the verified blocks stay, and [`SnapshotReceiver::received`] says
    /// where to continue. If the same place is rejected twice, everything is dropped, because the blocks may
    /// come from different files. After [`SnapshotError::Disk`], the receiver must not be used again.
    pub fn chunk(&mut self, offset: u64, bytes: &[u8]) -> Result<u64, SnapshotError> {
        let known = self.received().checked_sub(offset).and_then(|known| usize::try_from(known).ok());
        let Some(mut rest) = known.and_then(|known| bytes.get(known..)) else { return Ok(self.received()) };
        while !rest.is_empty() {
            let needed = match self.walk.part_bytes(&self.buffer) {
                Ok(needed) => needed,
                Err(fault) => return Err(self.refuse(fault)),
            };
            let (now, later) = rest.split_at(rest.len().min(needed - self.buffer.len()));
            self.buffer.extend_from_slice(now);
            rest = later;
            self.take_part()?;
        }
        Ok(self.received())
    }

    /// Takes the part in the buffer if it is complete.
    fn take_part(&mut self) -> Result<(), SnapshotError> {
        match self.walk.part_bytes(&self.buffer) {
            Ok(needed) if needed > self.buffer.len() => return Ok(()),
            Ok(_) => {}
            Err(fault) => return Err(self.refuse(fault)),
        }
        let at = self.walk.at();
        if let Err(fault) = self.walk.take(&self.buffer) {
            return Err(self.refuse(fault));
        }
        self.file.write_at(at, &self.buffer)?;
        self.buffer.clear();
        self.syncs.written(&mut *self.file, self.walk.at())?;
        Ok(())
    }

    fn refuse(&mut self, fault: Fault) -> SnapshotError {
        let error = SnapshotError::of(fault, &self.name, &self.walk);
        self.buffer.clear();
        let at = self.walk.at();
        if self.refused_at.replace(at) == Some(at) {
            // The file is overwritten from its start. Leftover bytes at the end are detected when the file is
            // verified.
            self.walk = Walk::new(self.walk.cluster(), self.walk.position());
            self.syncs = Syncs::default();
            self.refused_at = None;
        }
        error
    }

    /// The complete file before it gets its final name, to check that its state can be loaded.
    ///
    /// # Panics
    /// If the snapshot is not complete.
    pub fn file(&self) -> Result<SnapshotFile, SnapshotError> {
        assert!(self.is_complete(), "a snapshot is used before it is complete");
        let (cluster, position) = (self.walk.cluster(), self.walk.position());
        Ok(SnapshotFile::open_as(&*self.disk, cluster, position, self.name.clone())?)
    }

    /// Verifies the file as the disk returns it, renames it, and deletes old snapshots. The result is durable
    /// on return. If the file is damaged, it is deleted.
    ///
    /// # Panics
    /// If the snapshot is not complete.
    pub fn finish(self) -> Result<SnapshotFile, SnapshotError> {
        self.finish_with(None)
    }

    /// Like [`Self::finish`], but does not read the file again if this reader has verified all of it.
    pub fn finish_after(self, reader: &ArrivingSnapshot) -> Result<SnapshotFile, SnapshotError> {
        self.finish_with(reader.verified_bytes())
    }

    fn finish_with(mut self, verified_bytes: Option<u64>) -> Result<SnapshotFile, SnapshotError> {
        assert!(self.is_complete(), "a snapshot is used before it is complete");
        if let Err(error) = self.file.sync_data() {
            if error.is_full() {
                self.abandon()?;
            }
            return Err(error.into());
        }
        let (cluster, position) = (self.walk.cluster(), self.walk.position());
        let found = self.file()?;
        match (verified_bytes != Some(found.bytes())).then(|| found.verify(&mut |_, _| {})) {
            None | Some(Ok(_)) => {}
            Some(Err(SnapshotError::Disk(error))) => return Err(error.into()),
            Some(Err(error)) => {
                self.abandon()?;
                return Err(error);
            }
        }
        drop((self.file, found));
        complete(&self.disk, cluster, position, &self.name)
    }

    /// Deletes the file.
    pub fn abandon(self) -> Result<(), DiskError> {
        drop(self.file);
        self.disk.remove(&self.name)
    }
}
