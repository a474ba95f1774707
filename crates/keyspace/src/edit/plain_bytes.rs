//! How a command changes a JSON document or a Bloom filter.
//!
//! The values of these types are *plain bytes*. They are stored like strings, and have the size limit of a
//! string that is changed in place. Only the commands of a type know what its bytes mean.

use super::Edit;
use crate::collection::Kind;
use crate::costs::{CHUNK_NS, charge_for, paid};
use crate::error::CommandError;
use crate::record::Record;
use crate::value::Meta;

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
        self.charge_change(key.bytes)?;
        paid(charge_for(CHUNK_NS, bytes.len()))?;
        self.charge_gap(offset.saturating_sub(old))?;
        self.change_for(0, key, |slot, version| slot.write(Some(kind), offset, bytes, version))
    }
}

#[cfg(test)]
mod tests;
