//! What a snapshot stores of each entry since format level 14: the parts that do not follow from its key.

use quorate_search::Definition;

use super::entry::{Content, Entry, Stamp};
use crate::structures::tree::Tree;

const DOCUMENT: u8 = 255;
const OVERSIZED: u8 = 254;

/// The content of an entry (1 byte: 255 for a document, 254 for an oversized key, or else the number of the
/// field with a wrong type), and its stamp (8, little-endian).
#[derive(Clone, Copy, Debug)]
pub struct EntryMark(pub [u8; 9]);

impl EntryMark {
    fn of(entry: Entry<'_>) -> Self {
        let mut bytes = [0; 9];
        bytes[0] = match entry.content() {
            Content::Document => DOCUMENT,
            Content::Oversized => OVERSIZED,
            Content::WrongType(field) => field,
        };
        bytes[1..].copy_from_slice(&entry.stamp().0.to_le_bytes());
        Self(bytes)
    }

    /// A damaged mark can name a field that does not exist. The digest then refuses the snapshot.
    pub(super) fn content(self, definition: &Definition) -> Content {
        match self.0[0] {
            DOCUMENT => Content::Document,
            field if usize::from(field) < definition.fields.len() => Content::WrongType(field),
            _ => Content::Oversized,
        }
    }

    pub(super) fn stamp(self) -> Stamp {
        let [_, stamp @ ..] = self.0;
        Stamp(u64::from_le_bytes(stamp))
    }
}

/// The entries of one index in a snapshot, shared with the state machine.
pub struct EntriesSnapshot(pub(super) Tree);

impl EntriesSnapshot {
    /// The marks of all entries but the first `skipped`.
    pub fn marks(&self, skipped: usize) -> impl Iterator<Item = EntryMark> {
        self.0.between(skipped..self.0.len()).map(|(_, entry)| EntryMark::of(Entry(entry)))
    }
}
