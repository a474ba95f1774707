//! How a command changes a JSON document or a Bloom filter.
//!
//! The values of these types are *plain bytes*. They are stored like strings, and have the size limit of a
//! string that is changed in place. Only the commands of a type know what its bytes mean.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use quorate_json::Splices;

use super::chunks::copying_ns;
use super::{Edit, is_changed};
use crate::basics::costs::charged;
use crate::basics::data_budget::{charge_bytes, charge_ns, seal};
use crate::basics::error::CommandError;
use crate::values::collection::Kind;
use crate::values::record::Record;
use crate::values::value::large::CHUNK_BYTES;
use crate::values::value::{Flips, Meta};

/// The cost of changing one byte, and the checksum of its chunk.
const FLIP_NS: u64 = 150;

/// The cost of building a chunk of a document with its checksum, and of freeing the chunk that it replaces.
const REWRITTEN_CHUNK_NS: u64 = 15_000;
/// Bytes of memory that the process takes into use in one nanosecond.
const FRESH_BYTES_PER_NS: usize = 2;

impl Edit<'_> {
    /// Replaces all bytes of a key of this type, or creates the key. The key keeps its deadline.
    ///
    /// # Errors
    /// If the key has another type, or the value is too large.
    pub fn set_bytes(&mut self, key: &[u8], kind: Kind, bytes: &[u8]) -> Result<(), CommandError> {
        debug_assert!(!kind.is_collection());
        self.check_string(bytes.len())?;
        let (key, _) = self.view().hashed_of_kind(key, kind)?;
        self.change_for(bytes.len() as u64, key, |slot, version| {
            let deadline_ms = slot.get().map_or(0, |old| old.meta.deadline_ms);
            slot.set_bytes(Some(kind), bytes, Meta { version, deadline_ms });
        })
    }

    /// Changes a JSON document whose text is `old`, and has more than one chunk before and after the change.
    /// Only the chunks that change are written. The key keeps its deadline.
    pub(crate) fn splice(&mut self, key: &[u8], old: &[u8], splices: &Splices) -> Result<(), CommandError> {
        let (length, changed) = (splices.bytes(), splices.changed());
        assert!(old.len().min(length) > CHUNK_BYTES, "a short document may not be stored in chunks");
        self.check_string(length)?;
        let view = self.view();
        let (key, record) = view.hashed_of_kind(key, Kind::Json)?;
        let state = view.state()?;
        if !record.is_some_and(|record| is_changed(record, state)) {
            // An undo record keeps the old chunks, and this change and later ones may replace them all.
            charged(charge_ns((old.len() / FRESH_BYTES_PER_NS) as u64) && charge_bytes(old.len()))?;
        }
        let numbers = changed.start / CHUNK_BYTES..changed.end.div_ceil(CHUNK_BYTES);
        let work_ns = numbers.len() as u64 * REWRITTEN_CHUNK_NS;
        self.change_for(work_ns, key, |slot, version| {
            slot.change_large(version, |large| large.rewrite(length, numbers, splices.parts(old)));
        })
    }

    /// Overwrites the bytes of a key of this type from `offset` on, and extends the value if necessary. A gap
    /// is filled with zeros, and a missing key counts as empty. The key keeps its deadline. Of a long value,
    /// only the chunks that change are copied.
    ///
    /// # Errors
    /// If the key has another type, or the value would be too large.
    pub fn overwrite(
        &mut self,
        key: &[u8],
        kind: Kind,
        offset: usize,
        bytes: &[u8],
    ) -> Result<(), CommandError> {
        debug_assert!(!kind.is_collection());
        self.check_string(offset.saturating_add(bytes.len()))?;
        let (key, old) = {
            let (key, old) = self.view().hashed_of_kind(key, kind)?;
            (key, old.map_or(0, Record::len))
        };
        self.charge_write(key.bytes, offset..offset + bytes.len())?;
        self.charge_gap(offset.saturating_sub(old))?;
        self.note_gap(key.bytes, old..offset);
        self.change_for(0, key, |slot, version| slot.write(Some(kind), offset, bytes, version))
    }

    /// Flips bits in a key of this type. A missing key counts as empty, and the key keeps its deadline. This
    /// must be the last step of its command, because the command is sealed afterwards.
    pub(crate) fn flip(&mut self, key: &[u8], kind: Kind, flips: &Flips) -> Result<(), CommandError> {
        self.check_string(flips.length)?;
        let (key, old) = {
            let (key, old) = self.view().hashed_of_kind(key, kind)?;
            (key, old.map_or(0, Record::len))
        };
        let mut last = None;
        let chunks = flips.masks.keys().map(|at| at / CHUNK_BYTES);
        let chunks = chunks.filter(move |chunk| last.replace(*chunk) != Some(*chunk));
        let is_charged = self.charge_change(key.bytes, chunks.clone())? && flips.length == old;
        self.charge_gap(flips.length - old)?;
        self.note_gap(key.bytes, old..flips.length);
        // A change copies each chunk that something else shares, such as a snapshot.
        let copied = if is_charged { 0 } else { chunks.count() };
        charged(charge_ns(flips.masks.len() as u64 * FLIP_NS + copying_ns(copied, flips.length)))?;
        charged(!self.context.is_long(flips.length) || charge_bytes(copied * CHUNK_BYTES))?;
        if self.undo.is_none() {
            // Everything is charged, so nothing can fail. With an undo record, each chunk would be copied.
            self.has_changed = true;
            seal();
        }
        self.change_for(0, key, |slot, version| slot.flip(kind, flips.length, &flips.masks, version))
    }
}

#[cfg(test)]
mod tests;
