//! Builds the state of a snapshot while its blocks arrive, so that little is left to do after the last one.

use quorate_storage::snapshot::ArrivingSnapshot;
use quorate_storage::{DiskError, SnapshotReceiver};

use super::{RestoreError, verified};
use crate::machine::Machine;
use crate::machine::snapshot::{LoadWorker, SnapshotParser};

/// The part of a state that is loaded.
pub(super) struct Loading {
    file: ArrivingSnapshot,
    parser: SnapshotParser,
    worker: LoadWorker,
}

impl Loading {
    pub(super) fn begin(receiver: &SnapshotReceiver, worker: LoadWorker) -> Result<Self, DiskError> {
        let parser = SnapshotParser::new(receiver.cluster(), receiver.position()).for_worker(&worker);
        Ok(Self { file: receiver.arriving()?, parser, worker })
    }

    /// Loads the next block. Returns false if the receiver has no further block.
    pub(super) fn load_block(&mut self, receiver: &SnapshotReceiver) -> Result<bool, RestoreError> {
        let Some(content) = self.file.block(receiver)? else { return Ok(false) };
        match self.parser.block(content) {
            Ok(keys) => self.worker.load(&keys, content),
            Err(error) => return Err(RestoreError::Content { name: self.file.name().to_owned(), error }),
        }
        Ok(true)
    }

    /// Returns the state of a complete snapshot, and the reader that has verified its file.
    pub(super) fn finish(
        mut self,
        receiver: &SnapshotReceiver,
    ) -> Result<(Box<Machine>, ArrivingSnapshot), RestoreError> {
        self.load_rest(receiver)?;
        match verified(self.parser.finish(vec![self.worker]), self.file.digest()) {
            Ok(machine) => Ok((machine, self.file)),
            Err(error) => Err(RestoreError::Content { name: self.file.name().to_owned(), error }),
        }
    }

    fn load_rest(&mut self, receiver: &SnapshotReceiver) -> Result<(), RestoreError> {
        sabotage!(load_rest());
        while self.load_block(receiver)? {}
        Ok(())
    }
}
