//! What it costs to change a part of a string, or of other plain bytes.
//!
//! A large value consists of chunks. A transaction or script keeps the old value for undoing, so the first
//! change of each chunk has to copy that chunk.
//!
//! **The costs and thresholds in this file are part of the log format.**

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::{CHANGE_WORK, CHUNK_LIST_PART, Edit, is_changed};
use crate::basics::costs::{CHUNK_NS, charge_for, charged};
use crate::basics::data_budget::{charge_bytes, charge_ns};
use crate::basics::error::CommandError;
use crate::cluster::levels::LEVEL_OF_CHEAPER_WORK;
use crate::values::record::Record;
use crate::values::value::SMALL_BYTES_MAX;
use crate::values::value::large::CHUNK_BYTES;

/// Bytes of a chunk that are copied in one nanosecond.
const COPIED_BYTES_PER_NS: usize = 4;
/// The cost of looking up one chunk in [`OwnChunks`], and of reaching a chunk that is in no cache.
const OWN_CHUNK_NS: u64 = 250;
/// A *short* change of a large value has at most this many bytes, and does not read the rest of its chunk.
const SHORT_BYTES_MAX: usize = 16;
const SHORT_CHANGE_NS: u64 = 800;
/// Any other change reads its chunk for the checksum. The chunk of a long string is in no cache.
const FAR_CHUNK_NS: u64 = 6_000;

/// The chunks for whose copies a transaction was charged already. For the hash of each key, the set has pairs
/// of a database and the number of a chunk.
pub(super) type OwnChunks = BTreeMap<u64, BTreeSet<(u8, usize)>>;

/// The numbers of the chunks that have these bytes.
fn chunks_of(bytes: Range<usize>) -> Range<usize> {
    bytes.start / CHUNK_BYTES..bytes.end.div_ceil(CHUNK_BYTES)
}

/// The cost of copying this number of chunks of a value with `length` bytes.
pub(super) fn copying_ns(chunks: usize, length: usize) -> u64 {
    (chunks * length.min(CHUNK_BYTES) / COPIED_BYTES_PER_NS) as u64
}

impl Edit<'_> {
    /// Charges for overwriting these bytes of a value, and for the checksums of their chunks.
    pub(super) fn charge_write(&mut self, key: &[u8], bytes: Range<usize>) -> Result<(), CommandError> {
        if !self.is_transaction {
            // A `BITFIELD` with many changes may copy the whole string. Programs rely on its success.
            return charged(charge_for(CHUNK_NS, bytes.len()));
        }
        self.charge_change(key, chunks_of(bytes.clone()))?;
        let change_ns = match self.with_chunks(key).map(Record::len) {
            Some(_) if bytes.len() <= SHORT_BYTES_MAX => SHORT_CHANGE_NS,
            Some(length) if self.context.is_long(length) && bytes.start < length => FAR_CHUNK_NS,
            _ => CHUNK_NS,
        };
        charged(charge_for(change_ns, bytes.len()))
    }

    /// The value of this key, if the format level charges for its chunks one by one.
    fn with_chunks(&self, key: &[u8]) -> Option<Record<'_>> {
        let state = self.state.as_ref().filter(|_| self.context.has_level(LEVEL_OF_CHEAPER_WORK))?;
        state.get(self.database, key).filter(|value| value.len() > SMALL_BYTES_MAX)
    }

    /// Whether a change is charged for copies. From [`LEVEL_OF_CHEAPER_WORK`] on, that includes a single
    /// command with undo records, such as a `BF.MADD` with many items.
    fn keeps_old_chunks(&self) -> bool {
        self.is_transaction || self.undo.is_some() && self.context.has_level(LEVEL_OF_CHEAPER_WORK)
    }

    /// Charges for the copies that a change of these chunks causes. Returns whether each chunk was
    /// considered, as it is for large values from [`LEVEL_OF_CHEAPER_WORK`] on.
    pub(super) fn charge_change(
        &mut self,
        key: &[u8],
        chunks: impl Iterator<Item = usize>,
    ) -> Result<bool, CommandError> {
        let (true, Some(state)) = (self.keeps_old_chunks(), &self.state) else { return Ok(false) };
        self.context.charge(CHANGE_WORK)?;
        let Some(old) = state.find(self.database, key) else { return Ok(false) };
        let (length, is_first) = (old.len(), !is_changed(old, state));
        // The first change copies the list of chunks.
        let list = if is_first { length / CHUNK_LIST_PART } else { 0 };
        if self.with_chunks(key).is_some() {
            let stored = chunks.filter(|chunk| chunk * CHUNK_BYTES < length);
            let copied = self.own(key, stored);
            let bytes = list + length.min(copied * CHUNK_BYTES);
            charged(charge_for(copying_ns(copied, length), list) && charge_bytes(bytes))?;
            return Ok(true);
        }
        if self.context.is_long(length) {
            charged(charge_for(copying_ns(1, length), list) && charge_bytes(list + CHUNK_BYTES))?;
        } else if is_first && self.is_transaction {
            self.context.charge_bytes(length)?;
        }
        Ok(false)
    }

    /// Notes that the transaction is charged for these chunks. Returns how many of them are new.
    fn own(&mut self, key: &[u8], chunks: impl Iterator<Item = usize>) -> usize {
        let Some(state) = &self.state else { return 0 };
        let own = self.own_chunks.get_or_insert_default().entry(state.hash(key)).or_default();
        chunks.filter(|chunk| charge_ns(OWN_CHUNK_NS) && own.insert((self.database, *chunk))).count()
    }

    /// Notes that the zeros in this range were charged. A long gap is charged only in part, because its zeros
    /// share their memory.
    pub(super) fn note_gap(&mut self, key: &[u8], gap: Range<usize>) {
        if !self.keeps_old_chunks() || !self.context.has_level(LEVEL_OF_CHEAPER_WORK) {
            return;
        }
        if self.context.is_long(gap.len()) {
            self.share_chunks(key);
        } else if gap.len() >= CHUNK_BYTES {
            self.own(key, gap.start.div_ceil(CHUNK_BYTES)..gap.end.div_ceil(CHUNK_BYTES));
        }
    }

    /// Notes that this key shares its chunks again, so that their next changes are charged for copies.
    pub(super) fn share_chunks(&mut self, key: &[u8]) {
        if let (Some(own), Some(state)) = (&mut self.own_chunks, &self.state) {
            own.remove(&state.hash(key));
        }
    }
}
