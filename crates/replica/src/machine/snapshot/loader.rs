//! Decodes a state machine from its blocks. They come from a disk or from another server, so everything is
//! checked, and memory is allocated only for data that has arrived.

use quorate_raft::Position;
use quorate_storage::ClusterId;

use super::MACHINE_SNAPSHOT_FORMAT;
use super::load_worker::LoadWorker;
use super::parser::SnapshotParser;
use crate::machine::Machine;

/// Why the blocks do not contain the expected state. The [`Loader`] cannot be used any more.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LoadError {
    /// The blocks are damaged.
    #[error("block {block} of the snapshot cannot be read: {what}")]
    Malformed {
        /// The number of the block, starting at 1.
        block: u64,
        /// The problem.
        what: &'static str,
    },
    /// A newer version wrote the snapshot.
    #[error(
        "the state in the snapshot has format {found}, but this binary reads only format \
         {MACHINE_SNAPSHOT_FORMAT}: use a newer version"
    )]
    NewerFormat {
        /// The format version in the snapshot.
        found: u64,
    },
    /// The snapshot belongs to another cluster or position than expected.
    #[error("the snapshot contains the state of {found}, not that of {expected}")]
    Other {
        /// Cluster and position in the snapshot.
        found: String,
        /// Cluster and position that were expected.
        expected: String,
    },
    /// All blocks are readable, but the state is not the one that was written.
    #[error("the digest of the state in the snapshot is {computed:016x}, but should be {recorded:016x}")]
    OtherDigest {
        /// The digest in the snapshot.
        recorded: u64,
        /// The digest of the state that was read.
        computed: u64,
    },
}

/// Decodes the blocks of a snapshot in order, on one thread.
pub struct Loader {
    parser: SnapshotParser,
    worker: LoadWorker,
}

impl Loader {
    /// The group whose state this is. It is known after the first blocks.
    pub fn placement(&self) -> Option<quorate_keyspace::Placement> {
        self.parser.placement()
    }

    /// Expects the state of this cluster at this position.
    pub fn new(cluster: ClusterId, position: Position) -> Self {
        Self { parser: SnapshotParser::new(cluster, position), worker: LoadWorker::default() }
    }

    /// Decodes the next block.
    ///
    /// # Errors
    /// If this cannot be the next block of the expected state.
    pub fn block(&mut self, content: &[u8]) -> Result<(), LoadError> {
        let keys = self.parser.block(content)?;
        self.worker.load(&keys, content);
        Ok(())
    }

    /// Returns the state machine. Call this after the last block.
    ///
    /// # Errors
    /// If a block is missing, or the digest is wrong.
    pub fn finish(self) -> Result<Machine, LoadError> {
        self.parser.finish(vec![self.worker])
    }

    /// Bytes kept of an incomplete record.
    #[cfg(test)]
    pub(super) fn carried(&self) -> usize {
        self.parser.carried()
    }
}
