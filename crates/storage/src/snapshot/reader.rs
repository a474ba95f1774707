//! Reads and verifies a snapshot, one block at a time.

use std::ops::Range;

use quorate_raft::Position;

use super::format::{HEADER_BYTES, PART_HEAD_BYTES, Part, Walk};
use super::{SYNC_STEP_BYTES, SnapshotError, SnapshotFile, SnapshotReceiver};
use crate::identity::ClusterId;

/// A loaded snapshot is rarely read again, so only this many of the loaded bytes stay in the cache of the
/// operating system. A receiver has synced all earlier bytes.
const CACHED_BYTES: u64 = 4 * SYNC_STEP_BYTES;

/// Receives the number of verified bytes.
pub(super) type Progress<'a> = &'a mut dyn FnMut(u64);

/// Reads a snapshot from its beginning.
pub struct SnapshotReader<'a> {
    file: &'a SnapshotFile,
    walk: Walk,
    part: Vec<u8>,
    progress: Option<Progress<'a>>,
}

impl<'a> SnapshotReader<'a> {
    pub(super) fn new(file: &'a SnapshotFile, progress: Option<Progress<'a>>) -> Self {
        Self { file, walk: Walk::new(file.cluster, file.position), part: Vec::new(), progress }
    }

    /// The next block; `None` after the trailer has confirmed all blocks. Until then, the state built from
    /// the blocks must not be used.
    pub fn block(&mut self) -> Result<Option<&[u8]>, SnapshotError> {
        let mut part = std::mem::take(&mut self.part);
        let content = self.block_into(&mut part);
        self.part = part;
        Ok(content?.map(|content| &self.part[content]))
    }

    /// Like [`Self::block`], but reads into the caller's buffer and returns the range of the block's content.
    pub fn block_into(&mut self, part: &mut Vec<u8>) -> Result<Option<Range<usize>>, SnapshotError> {
        let is_there = next_block(self.file, &mut self.walk, part)?;
        if let Some(progress) = &mut self.progress {
            progress(self.walk.at());
        }
        Ok(is_there.then_some(PART_HEAD_BYTES..part.len()))
    }

    /// Lets the growing state have the memory in which the operating system caches the earlier blocks.
    pub fn evict_loaded(&self) {
        evict_loaded(self.file, &self.walk);
    }

    /// The cluster of the snapshot.
    pub fn cluster(&self) -> ClusterId {
        self.file.cluster
    }

    /// The position of the snapshot.
    pub fn position(&self) -> Position {
        self.file.position
    }

    /// The name of the file.
    pub fn name(&self) -> &str {
        &self.file.name
    }

    /// The size of the file.
    pub fn bytes(&self) -> u64 {
        self.file.bytes
    }

    /// The number of verified bytes.
    pub fn offset(&self) -> u64 {
        self.walk.at()
    }

    /// The digest of the state, once [`SnapshotReader::block`] has returned `None`.
    pub fn digest(&self) -> Option<u64> {
        self.walk.digest()
    }
}

/// Verifies a snapshot one block at a time, so that the caller can do other work in between.
pub struct SnapshotCheck {
    file: SnapshotFile,
    walk: Walk,
    part: Vec<u8>,
}

impl SnapshotCheck {
    /// Starts a check at the beginning of the file.
    pub fn new(file: SnapshotFile) -> Self {
        let walk = Walk::new(file.cluster, file.position);
        Self { file, walk, part: Vec::new() }
    }

    /// Verifies the next block; returns false at the end.
    pub fn goes_on(&mut self) -> Result<bool, SnapshotError> {
        next_block(&self.file, &mut self.walk, &mut self.part)
    }

    /// The position of the snapshot.
    pub fn position(&self) -> Position {
        self.file.position
    }

    /// Whether the bytes before this offset are verified. The end of the file is verified with the trailer.
    pub fn has_verified(&self, end: u64) -> bool {
        self.walk.digest().is_some() || end <= self.walk.at() && end < self.file.bytes
    }

    /// Forgets what was verified.
    pub fn rewind(&mut self) {
        self.walk = Walk::new(self.file.cluster, self.file.position);
    }

    /// The file.
    pub fn file(&self) -> &SnapshotFile {
        &self.file
    }
}

/// Reads a snapshot while it is received, and verifies each block as the disk returns it.
pub struct ArrivingSnapshot(SnapshotCheck);

impl ArrivingSnapshot {
    pub(super) fn new(file: SnapshotFile) -> Self {
        Self(SnapshotCheck::new(file))
    }

    /// The content of the next block; `None` if the receiver has stored no further block.
    pub fn block(&mut self, receiver: &SnapshotReceiver) -> Result<Option<&[u8]>, SnapshotError> {
        let check = &mut self.0;
        check.file.bytes = receiver.stored();
        if check.file.bytes <= check.walk.at().max(HEADER_BYTES as u64) {
            return Ok(None);
        }
        evict_loaded(&check.file, &check.walk);
        Ok(check.goes_on()?.then(|| &check.part[PART_HEAD_BYTES..]))
    }

    /// The name of the file.
    pub fn name(&self) -> &str {
        &self.0.file.name
    }

    /// The digest of the state, once the whole snapshot was read.
    pub fn digest(&self) -> Option<u64> {
        self.0.walk.digest()
    }

    /// The size of the snapshot, once all of it was read.
    pub(super) fn verified_bytes(&self) -> Option<u64> {
        self.digest().map(|_| self.0.walk.at())
    }
}

fn evict_loaded(file: &SnapshotFile, walk: &Walk) {
    file.file.evict(0, walk.at().saturating_sub(CACHED_BYTES));
}

/// Reads and verifies up to the end of the next block; returns false after the trailer has confirmed all
/// blocks.
fn next_block(file: &SnapshotFile, walk: &mut Walk, part: &mut Vec<u8>) -> Result<bool, SnapshotError> {
    let damaged = |walk: &Walk, what| SnapshotError::of(super::Fault::Damaged(what), &file.name, walk);
    while walk.digest().is_none() {
        if !read_part(file, walk, part)? {
            return Err(damaged(walk, "it ends in the middle"));
        }
        match walk.take(part) {
            Ok(Part::Block(_)) => return Ok(true),
            Ok(Part::Header) => {}
            Ok(Part::Trailer) if walk.at() == file.bytes => {}
            Ok(Part::Trailer) => return Err(damaged(walk, "something follows its end")),
            Err(fault) => return Err(SnapshotError::of(fault, &file.name, walk)),
        }
    }
    Ok(false)
}

/// Reads the next part (the header, a block or the trailer); returns false if the file ends within it. An
/// invalid length is an error.
pub(super) fn read_part(file: &SnapshotFile, walk: &Walk, part: &mut Vec<u8>) -> Result<bool, SnapshotError> {
    part.clear();
    loop {
        let needed = walk.part_bytes(part).map_err(|fault| SnapshotError::of(fault, &file.name, walk))?;
        let had = part.len();
        if needed == had {
            return Ok(true);
        }
        if walk.at() + needed as u64 > file.bytes {
            return Ok(false);
        }
        part.resize(needed, 0);
        file.file.read_at(walk.at() + had as u64, &mut part[had..])?;
    }
}
